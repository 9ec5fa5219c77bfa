//! The load generator of `cargo xtask bench`: clients that put a broker, or a cluster, under a load and measure it.
//!
//! `load NAME ...` runs one of the modules below, each of which says what its arguments are. The result is one JSON
//! object on stdout. Clients use threads and blocking sockets, because their timing is finer than that of an async
//! runtime; members of share groups are those of Ottla's client.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "the result is what it prints")]

mod client;
mod cluster;
mod copies;
mod floor;
mod joins;
mod overload;
mod queues;
mod tails;
mod transactions;

use anyhow::{Result, bail};

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match &words[..] {
        ["cluster", words @ ..] => cluster::run(words),
        ["copies", words @ ..] => copies::run(words),
        ["floor", words @ ..] => floor::run(words),
        ["joins", words @ ..] => joins::run(words),
        ["overload", words @ ..] => overload::run(words),
        ["queues", words @ ..] => queues::run(words),
        ["tails", words @ ..] => tails::run(words),
        ["transactions", words @ ..] => transactions::run(words),
        _ => bail!("load cluster|copies|floor|joins|overload|queues|tails|transactions ..."),
    }
}
