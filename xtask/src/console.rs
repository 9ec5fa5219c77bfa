//! `cargo xtask console`: builds the web console's front end into the committed assets, or checks both.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::workspace::{self, Workspace};
use crate::{peers, process};

/// The peer with the npm packages.
pub(crate) const PEER: &str = "console";
pub(crate) const SOURCES: &str = "crates/console/ui";
const ASSETS: &str = "crates/console/assets";

/// Formats and lints the sources, checks their types, and builds them. With `check`, it changes nothing, and fails if
/// the assets differ from a fresh build.
pub(crate) fn run(check: bool) -> Result<()> {
    let workspace = workspace::load()?;
    peers::require(&workspace, PEER)?;
    let sources = workspace.root.join(SOURCES);
    let tool = |name: &str| {
        let mut command = Command::new(sources.join("node_modules/.bin").join(name));
        command.current_dir(&sources);
        command
    };
    process::run(
        tool("biome").args(["check", "--error-on-warnings"]).args((!check).then_some("--write")),
    )?;
    process::run(&mut tool("tsc"))?;
    let built = build(&workspace)?;
    for entry in std::fs::read_dir(&built)? {
        let name = entry?.file_name();
        let (fresh, committed) =
            (std::fs::read(built.join(&name))?, workspace.root.join(ASSETS).join(&name));
        if std::fs::read(&committed).ok().as_ref() != Some(&fresh) {
            ensure!(!check, "{} is out of date; run `cargo xtask console`", committed.display());
            std::fs::write(&committed, fresh)
                .with_context(|| format!("failed to write {}", committed.display()))?;
        }
    }
    Ok(())
}

fn build(workspace: &Workspace) -> Result<PathBuf> {
    let output = workspace.target.join("console");
    if output.is_dir() {
        std::fs::remove_dir_all(&output)?;
    }
    process::run(
        Command::new("node")
            .current_dir(workspace.root.join(SOURCES))
            .arg("build.mjs")
            .arg(&output),
    )?;
    Ok(output)
}
