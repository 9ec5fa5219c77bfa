//! The state file: what the live cluster cannot report while a node is down, or once Kafka is gone.

use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

use ottla_client::HostPort;
use ottla_metadata::features::MetadataVersion;
use ottla_types::NodeId;
use serde::{Deserialize, Serialize};

use super::inventory::{FeatureRanges, InspectedNode, Inventory, Software};
use super::obstacles::features_of_release;
use crate::cluster::nodes::ClusterNode;
use crate::{Exit, Failure, Reporter};

const VERSION: u32 = 1;

/// What a migration remembers between commands.
pub struct StateOptions {
    /// The state file, which may be missing.
    pub path: PathBuf,
    /// The Kafka release to go back to, instead of the one that the cluster ran.
    pub kafka_version: Option<MetadataVersion>,
}

#[derive(Debug, Default, Deserialize, PartialEq, Serialize)]
pub(super) struct State {
    version: u32,
    cluster_id: String,
    /// The nodes, for a time when there is no controller to list them.
    nodes: Vec<StoredNode>,
    /// The step that has started, until its node has caught up.
    pub(super) pending: Option<PendingStep>,
    /// The feature levels that the Kafka nodes support.
    kafka_features: Option<FeatureRanges>,
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
struct StoredNode {
    id: u32,
    broker: bool,
    voter: bool,
    address: Option<(String, u16)>,
    /// What it ran when it last responded.
    software: Option<Software>,
}

/// A replacement that has started, and whose node has not caught up yet.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub struct PendingStep {
    /// The node id.
    pub node: u32,
    /// What the node is to run.
    pub target: Software,
}

#[derive(Deserialize)]
struct Header {
    version: u32,
}

impl State {
    /// Reads the state file, which may be missing.
    pub(super) fn read(path: &Path, cluster_id: String) -> Result<Self, Failure> {
        let bytes = match ottla_cli_support::read_state_file(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return Ok(Self { version: VERSION, cluster_id, ..Self::default() });
            }
            read => read.map_err(|error| state_error(path, error))?,
        };
        let text =
            ottla_cli_support::decode_text(&bytes).map_err(|error| state_error(path, error))?;
        let header: Header =
            serde_json::from_str(&text).map_err(|error| state_error(path, error))?;
        if header.version > VERSION {
            return Err(state_error(path, "it was written by a newer release"));
        }
        let state: Self = serde_json::from_str(&text).map_err(|error| state_error(path, error))?;
        if state.cluster_id != cluster_id {
            return Err(state_error(path, format!("it belongs to cluster {}", state.cluster_id)));
        }
        Ok(state)
    }

    /// Replaces the state file atomically.
    pub(super) fn write(&self, path: &Path) -> Result<(), Failure> {
        let text = serde_json::to_string_pretty(self).map_err(|error| state_error(path, error))?;
        let temp_path = path.with_added_extension("tmp");
        let written = std::fs::File::create(&temp_path).and_then(|mut file| {
            writeln!(file, "{text}")?;
            file.sync_all()?;
            std::fs::rename(&temp_path, path)
        });
        written.map_err(|error| state_error(path, error))
    }

    pub(super) fn nodes(&self) -> Vec<ClusterNode> {
        let restore = |it: &StoredNode| ClusterNode {
            id: NodeId(it.id),
            is_broker: it.broker,
            is_voter: it.voter,
            is_quorum_leader: false,
            address: it.address.clone().map(|(host, port)| HostPort::new(host, port)),
        };
        self.nodes.iter().map(restore).collect()
    }

    pub(super) fn last_software(&self, id: NodeId) -> Option<Software> {
        self.nodes.iter().find(|it| it.id == id.0)?.software
    }

    /// Warns if the state file is missing although the migration seems to have begun. Call it before [`Self::record`].
    pub(super) fn warn_if_missing(
        &self,
        path: &Path,
        inventory: &Inventory,
        reporter: &dyn Reporter,
    ) {
        if self.nodes.is_empty() && !inventory.steps(Software::Kafka).is_empty() {
            let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
            reporter.warn(&format!(
                "there is no state file {}; if a migration has begun, pass its --state",
                path.display()
            ));
        }
    }

    /// Records the nodes, and what Kafka supports if any of them runs it.
    pub(super) fn record(&mut self, inventory: &Inventory) {
        let store = |InspectedNode { node, report }: &InspectedNode| StoredNode {
            software: report
                .as_ref()
                .map_or_else(|_| self.last_software(node.id), |it| Some(it.software)),
            id: node.id.0,
            broker: node.is_broker,
            voter: node.is_voter,
            address: node.address.as_ref().map(|it| (it.host.clone(), it.port)),
        };
        self.nodes = inventory.nodes.iter().map(store).collect();
        self.kafka_features = inventory.kafka_features().or_else(|| self.kafka_features.take());
    }

    /// Keeps `--kafka-version`, so that a later command does not need it.
    pub(super) fn record_release(&mut self, options: &StateOptions) {
        self.kafka_features = self.kafka_features(options);
    }

    /// The feature levels of the Kafka release to go back to.
    pub(super) fn kafka_features(&self, options: &StateOptions) -> Option<FeatureRanges> {
        options.kafka_version.map(features_of_release).or_else(|| self.kafka_features.clone())
    }
}

pub(super) fn state_error(path: &Path, reason: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Conflict, format!("cannot use state file {}: {reason}", path.display()))
        .with_hint("Use --state to choose another file. Nodes that were already replaced are not restarted again.")
}

#[cfg(test)]
mod tests {
    use ottla_testkit::TempDir;

    use super::*;

    const VERSION_1: &str = r#"{"version": 1, "cluster_id": "c", "kafka_features": {"group.version": [0, 1]},
        "nodes": [{"id": 2, "broker": true, "voter": false, "address": ["b2", 9092]}],
        "pending": {"node": 2, "target": "ottla"}}"#;

    fn read(text: &str) -> Result<State, String> {
        let dir = TempDir::new("state").unwrap();
        let path = dir.path().join("state.json");
        std::fs::write(&path, text).unwrap();
        let state = State::read(&path, "c".to_owned()).map_err(|failure| failure.message)?;
        state.write(&path).unwrap();
        assert_eq!(State::read(&path, "c".to_owned()).unwrap(), state);
        Ok(state)
    }

    #[test]
    fn version_1_opens_also_after_a_windows_editor_has_saved_it() {
        let state = read(VERSION_1).unwrap();
        assert_eq!(state.pending, Some(PendingStep { node: 2, target: Software::Ottla }));
        assert_eq!(state.nodes()[0].address, Some(HostPort::new("b2", 9092)));
        assert_eq!(read(&format!("\u{feff}{}", VERSION_1.replace('\n', "\r\n"))), Ok(state));
    }

    #[test]
    fn file_of_a_newer_release_or_another_cluster_is_rejected() {
        assert!(read(r#"{"version": 2}"#).unwrap_err().ends_with("written by a newer release"));
        assert!(
            read(&VERSION_1.replace("\"c\"", "\"d\""))
                .unwrap_err()
                .ends_with("belongs to cluster d")
        );
    }
}
