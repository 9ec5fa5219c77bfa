//! The pages on mirrors, whose commands need two clusters.

use anyhow::{Context as _, Result};
use ottla_testkit::{Node, NodeKind, NodeOptions};

use super::{Terminal, check_page};

fn check_with_source(page: &str) -> Result<()> {
    let source = Node::start(NodeKind::Ottla, NodeOptions::default().for_other_cluster())?;
    let port = source.bootstrap().rsplit(':').next().context("port")?.parse()?;

    let mut terminal = Terminal::with_node()?;
    terminal.ports.push((9192, port));
    check_page(page, terminal)
}

#[test]
fn mirroring_page_matches_actual_output() -> Result<()> {
    check_with_source("../../docs/operate/mirroring.md")
}

#[test]
fn standby_page_matches_actual_output() -> Result<()> {
    check_with_source("../../docs/operate/standby.md")
}

/// Replaces ages, such as `3 s`, with `0 s`.
pub(super) fn mask_seconds(line: &str) -> String {
    let mut words = Vec::from_iter(line.split(' '));

    for at in 1..words.len() {
        let is_age = matches!(words[at], "s" | "s,") && words[at - 1].len() == 1;
        if is_age && words.get(at + 1) != Some(&"and") {
            words[at - 1] = "0";
        }
    }
    words.join(" ")
}
