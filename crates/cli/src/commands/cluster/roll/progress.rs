//! The file in which a roll notes the nodes that it has restarted.

use std::io::ErrorKind;
use std::path::Path;

use ottla_types::NodeId;
use serde::{Deserialize, Serialize};

use crate::exit::{Exit, Failure};

const VERSION: u32 = 1;

#[derive(Deserialize, Serialize)]
pub(super) struct Progress {
    version: u32,
    cluster_id: String,
    /// In the order of their restarts.
    pub(super) done: Vec<u32>,
}

impl Progress {
    /// Without a file no node is done.
    pub(super) fn read(path: &Path, cluster_id: String) -> Result<Self, Failure> {
        let bytes = match std::fs::read(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Ok(Self { version: VERSION, cluster_id, done: Vec::new() });
            }
            read => read.map_err(|error| unusable(path, error))?,
        };
        let text = ottla_console::text_of(&bytes).map_err(|error| unusable(path, error))?;
        let found: Self = serde_json::from_str(&text).map_err(|error| unusable(path, error))?;
        if VERSION < found.version {
            return Err(unusable(path, "a newer release wrote it, and can finish its roll"));
        }
        if found.cluster_id != cluster_id {
            return Err(unusable(
                path,
                format!("it is of a roll of the cluster {}", found.cluster_id),
            ));
        }
        Ok(found)
    }

    /// Replaces the file as a whole.
    pub(super) fn write(&self, path: &Path) -> Result<(), Failure> {
        let text = serde_json::to_string(self).map_err(|error| unusable(path, error))?;
        let beside = path.with_added_extension("tmp");
        let written = std::fs::write(&beside, text).and_then(|()| std::fs::rename(&beside, path));
        written.map_err(|error| unusable(path, error))
    }

    pub(super) fn has(&self, node: NodeId) -> bool {
        self.done.contains(&node.0)
    }
}

fn unusable(path: &Path, why: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Conflict, format!("{} cannot be used: {why}", path.display()))
        .with_hint("--state names another file; with a new one the roll begins at the first node.")
}
