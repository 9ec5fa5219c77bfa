//! The parts of `cargo xtask bench` that `ottla load` cannot provide: a baseline server, a delay line and custom clients.
//!
//! `bench-driver NAME ...` runs one of the modules below, each of which documents its arguments. A client prints its
//! result to stdout as one JSON object.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "the program prints its result")]

mod baseline;
mod client;
mod delay_line;
mod group_joins;
mod overload;
mod remote_segments;
mod saturate;
mod share_groups;

use anyhow::{Result, bail};

fn main() -> Result<()> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match &arguments[..] {
        ["baseline", rest @ ..] => baseline::run(rest),
        ["delay", rest @ ..] => delay_line::run(rest),
        ["joins", rest @ ..] => group_joins::run(rest),
        ["overload", rest @ ..] => overload::run(rest),
        ["queues", rest @ ..] => share_groups::run(rest),
        ["remote-segments", rest @ ..] => remote_segments::run(rest),
        ["saturate", rest @ ..] => saturate::run(rest),
        _ => bail!(
            "usage: bench-driver baseline|delay|joins|overload|queues|remote-segments|saturate ..."
        ),
    }
}
