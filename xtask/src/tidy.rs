//! `cargo xtask tidy`: the project rules that a text search can check.
//!
//! Module `rules` checks single source files, `repository_rules` the whole repository, and `links` the manual.

mod links;
mod repository_rules;
mod rules;

use anyhow::{Result, bail};

use crate::source;
use crate::workspace;

pub(crate) struct Violation {
    /// `path:line`, or a path.
    pub(crate) location: String,
    pub(crate) problem: String,
    pub(crate) advice: &'static str,
}

/// Prints the violations, and fails if there are any.
pub(crate) fn run() -> Result<()> {
    let workspace = workspace::load()?;
    let sources = source::read_sources(&workspace.root)?;
    let mut violations = Vec::new();
    for source in &sources {
        rules::check(source, &mut violations);
    }
    rules::check_unused_exceptions(&sources, &mut violations);
    repository_rules::check(&workspace, &sources, &mut violations)?;
    links::check(&workspace.root, &sources, &mut violations)?;
    for Violation { location, problem, advice } in &violations {
        println!("{location}: {problem}; {advice}");
    }
    if !violations.is_empty() {
        bail!("{} tidy violations", violations.len());
    }
    eprintln!("tidy: {} source files pass", sources.len());
    Ok(())
}
