//! Prepares the metadata directory of a broker that has been given the controller role.
//!
//! Raft cannot continue from an observer's log, because the log has no Raft indexes. The log is renamed, never deleted,
//! and the node replicates the metadata again as a non-voting controller. A voter that has lost its quorum files leaves
//! similar files but must not start, so any sign that the node has been a controller prevents the rename.

use std::path::Path;

use ottla_log::{FsStorage, Storage as _};
use ottla_metadata::ClusterImage;
use ottla_quorum::{DiskContents, QuorumConfig, QuorumState};

use super::replace::stray_path;
use super::{MetadataDisk, MetadataDiskError, io_error, snapshot};

impl MetadataDisk {
    /// Renames the metadata log to a `-stray` directory if this node wrote it as a broker-only node of a dynamic
    /// quorum. Call it before a controller opens the quorum. Returns `None` if the log was renamed, and the caller must
    /// then open the directory again.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn set_aside_observer_log(
        self,
        contents: &DiskContents,
        config: &QuorumConfig,
    ) -> Result<Option<Self>, MetadataDiskError> {
        if !is_observer_log(&self.storage, &self.root, &self.image, contents, config)? {
            return Ok(Some(self));
        }
        let stray = stray_path(&self.root, "observer");
        let Self { storage, root, directory, space, log, .. } = self;
        drop(log);
        // The rename is atomic: after a crash, the node finds either the whole log or none.
        space.write_using_reserve(|| {
            storage.rename(&directory, &stray).map_err(|source| io_error(&directory, source))
        })?;
        storage.sync_dir(&root).map_err(|source| io_error(&root, source))?;
        tracing::info!(
            path = %stray.display(),
            "this broker now has the controller role and replicates the metadata again; its previous metadata log \
             was renamed, and can be deleted once the node has caught up"
        );
        Ok(None)
    }
}

/// Whether [`MetadataDisk::set_aside_observer_log`] would rename the metadata log in `root`.
///
/// # Errors
/// Fails on an I/O error.
pub fn is_observer_log(
    storage: &FsStorage,
    root: &Path,
    image: &ClusterImage,
    contents: &DiskContents,
    config: &QuorumConfig,
) -> Result<bool, MetadataDiskError> {
    let node = config.own.node;
    // A controller's registration remains in the metadata after the controller is removed from the voters.
    let was_only_a_broker =
        image.broker(node).is_some() && !image.controllers().contains_key(&node);
    // If the renamed log exists, the node has already been started as a controller once.
    Ok(was_only_a_broker
        && !may_have_voted(contents, config)
        && snapshot::list_directory(storage, &stray_path(root, "observer"))?.is_empty())
}

/// Whether the files or the config leave open that this node is or was a voter. That is always so in a static quorum,
/// whose log does not record the voters.
fn may_have_voted(contents: &DiskContents, config: &QuorumConfig) -> bool {
    let node = config.own.node;
    let has_raft_files = contents.state.is_some() || contents.wal.is_some();
    let may_be_voter = !config.static_voters.is_empty()
        || contents.control.voters.as_ref().is_none_or(|voters| voters.get(node).is_some());
    // `Quorum::open` reports a file that does not parse.
    let may_record_vote = contents.quorum_state.as_ref().is_some_and(|text| {
        QuorumState::parse(text)
            .ok()
            .is_none_or(|state| state.voted.is_some() || state.leader == Some(node))
    });
    has_raft_files || may_be_voter || may_record_vote
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ottla_quorum::{ControlState, KRaftVersion, ReplicaKey, Voter, VoterSet};
    use ottla_types::{LeaderEpoch, NodeId};

    use super::*;

    fn key(node: u32) -> ReplicaKey {
        ReplicaKey::of_node(NodeId(node))
    }

    fn voters(nodes: &[u32]) -> VoterSet {
        VoterSet::new(nodes.iter().map(|node| Voter::new(key(*node), Vec::new())))
    }

    fn quorum_state(leader: u32, voted: Option<u32>) -> Option<Bytes> {
        let (leader, voted) = (Some(NodeId(leader)), voted.map(key));
        let state = QuorumState { epoch: LeaderEpoch(3), leader, voted, voters: Vec::new() };
        Some(state.render(KRaftVersion::Dynamic).into())
    }

    #[test]
    fn any_sign_of_a_voter_keeps_the_log_in_place() {
        let config = |nodes: &[u32]| QuorumConfig::new("cluster", key(2), voters(nodes), 7_u64);
        let control = |nodes: &[u32]| ControlState {
            kraft_version: KRaftVersion::Dynamic,
            voters: Some(voters(nodes)),
            in_log: true,
        };
        let observer = || DiskContents {
            quorum_state: quorum_state(1, None),
            control: control(&[1]),
            ..DiskContents::default()
        };
        assert!(!may_have_voted(&observer(), &config(&[])));
        assert!(may_have_voted(&observer(), &config(&[1, 2])));
        for contents in [
            DiskContents { state: Some(Bytes::new()), ..observer() },
            DiskContents { wal: Some(Bytes::new()), ..observer() },
            DiskContents { control: ControlState::default(), ..observer() },
            DiskContents { control: control(&[1, 2]), ..observer() },
            DiskContents { quorum_state: quorum_state(1, Some(1)), ..observer() },
            DiskContents { quorum_state: quorum_state(2, None), ..observer() },
            DiskContents { quorum_state: Some(Bytes::from_static(b"{")), ..observer() },
        ] {
            assert!(may_have_voted(&contents, &config(&[])), "{contents:?}");
        }
    }
}
