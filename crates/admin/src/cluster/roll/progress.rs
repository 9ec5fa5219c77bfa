//! The state file that records which nodes a rolling restart has completed.

use std::io::ErrorKind;
use std::path::Path;

use ottla_types::NodeId;
use serde::{Deserialize, Serialize};

use crate::{Exit, Failure};

const VERSION: u32 = 1;

#[derive(Deserialize, Serialize)]
pub(super) struct Progress {
    version: u32,
    cluster_id: String,
    /// IDs of the restarted nodes, in restart order.
    pub(super) done: Vec<u32>,
}

impl Progress {
    /// Reads the state file; a missing file means that no node has been restarted.
    pub(super) fn read(path: &Path, cluster_id: String) -> Result<Self, Failure> {
        let bytes = match ottla_cli_support::read_state_file(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Ok(Self { version: VERSION, cluster_id, done: Vec::new() });
            }
            read => read.map_err(|error| state_file_error(path, error))?,
        };

        let text = ottla_cli_support::decode_text(&bytes)
            .map_err(|error| state_file_error(path, error))?;
        let progress: Self =
            serde_json::from_str(&text).map_err(|error| state_file_error(path, error))?;

        if progress.version > VERSION {
            return Err(state_file_error(
                path,
                "it was written by a newer release; finish the roll with that release",
            ));
        }
        if progress.cluster_id != cluster_id {
            return Err(state_file_error(
                path,
                format!("it belongs to a roll of cluster {}", progress.cluster_id),
            ));
        }
        Ok(progress)
    }

    /// Saves the progress, replacing the state file atomically.
    pub(super) fn write(&self, path: &Path) -> Result<(), Failure> {
        let text = serde_json::to_string(self).map_err(|error| state_file_error(path, error))?;
        let temp_path = path.with_added_extension("tmp");
        let written =
            std::fs::write(&temp_path, text).and_then(|()| std::fs::rename(&temp_path, path));
        written.map_err(|error| state_file_error(path, error))
    }

    pub(super) fn is_restarted(&self, node: NodeId) -> bool {
        self.done.contains(&node.0)
    }
}

fn state_file_error(path: &Path, reason: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Conflict, format!("cannot use state file {}: {reason}", path.display()))
        .with_hint("Use --state to choose another file; with a new file, the roll starts from the first node.")
}
