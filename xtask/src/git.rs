//! Queries about the repository's history.

use std::process::Command;

use anyhow::Result;

use crate::{process, workspace};

/// Runs git in the repository, and returns its output without the final newline.
pub(crate) fn output(arguments: &[&str]) -> Result<String> {
    let mut command = Command::new("git");
    let text = process::capture_stdout(command.current_dir(workspace::root()).args(arguments))?;
    Ok(text.trim_end().to_owned())
}

/// Returns the files that differ from a revision or are untracked, relative to the repository.
pub(crate) fn changed_files(revision: &str) -> Result<Vec<String>> {
    let tracked = output(&["diff", "-z", "--name-only", "--no-renames", revision, "--"])?;
    let untracked = output(&["ls-files", "-z", "--others", "--exclude-standard"])?;
    Ok((tracked + &untracked).split_terminator('\0').map(str::to_owned).collect())
}
