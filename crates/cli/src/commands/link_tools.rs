//! `ottla link-tools`: creates symlinks to this binary, named after Kafka's tools.

use std::fs;
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use clap::Args;
use ottla_admin::{Exit, Failure};
use serde::Serialize;

use crate::output::{Render, Text};
use crate::terminal::Terminal;

/// Arguments of `ottla link-tools`.
#[derive(Clone, Debug, Args)]
pub struct LinkArgs {
    /// Directory for the links; created if missing
    directory: PathBuf,
    /// Show the links without creating them
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Serialize)]
struct LinkReport {
    target: PathBuf,
    links: Vec<Link>,
}

#[derive(Debug, Serialize)]
struct Link {
    path: PathBuf,
    outcome: &'static str,
}

impl Render for LinkReport {
    fn text(&self, text: &mut Text) {
        for link in &self.links {
            text.line(format!("{} {}", link.outcome, link.path.display()));
        }
    }
}

/// Creates a link `NAME.sh` for each of `names`.
///
/// # Errors
/// Fails if another file has such a name, or if a link cannot be created.
pub fn link_tools(args: &LinkArgs, names: &[&str], terminal: Terminal) -> Result<Exit, Failure> {
    let target = std::env::current_exe()?;
    let mut links = Vec::new();
    for name in names {
        let path = args.directory.join(format!("{name}.sh"));
        // Check all names before creating any link, so that a conflict leaves no partial result.
        let outcome = match inspect_path(&path, &target)? {
            PathState::LinkToTarget => "is there",
            PathState::Missing if args.dry_run => "would make",
            PathState::Missing => "made",
            PathState::Occupied => {
                let message = format!(
                    "{} already exists and is not a link to {}",
                    path.display(),
                    target.display()
                );
                return Err(Failure::new(Exit::Conflict, message)
                    .with_hint("Remove it, or choose another directory."));
            }
        };
        links.push(Link { path, outcome });
    }

    if !args.dry_run {
        fs::create_dir_all(&args.directory)?;
        for link in links.iter().filter(|link| link.outcome == "made") {
            symlink(&target, &link.path)?;
        }
    }

    terminal.print(&LinkReport { target, links })?;
    Ok(Exit::Ok)
}

enum PathState {
    Missing,
    LinkToTarget,
    Occupied,
}

fn inspect_path(path: &Path, target: &Path) -> Result<PathState, Failure> {
    match fs::symlink_metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(PathState::Missing),
        Err(error) => Err(error.into()),
        Ok(metadata)
            if metadata.is_symlink() && fs::canonicalize(path).is_ok_and(|to| to == target) =>
        {
            Ok(PathState::LinkToTarget)
        }
        Ok(_) => Ok(PathState::Occupied),
    }
}
