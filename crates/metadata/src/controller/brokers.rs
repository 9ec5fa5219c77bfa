//! Registration, heartbeats, fencing and removal of brokers and controllers.
//!
//! Source: Kafka's `ClusterControlManager` and the broker part of `ReplicationControlManager`.

use std::collections::BTreeSet;

use ottla_types::{BrokerEpoch, DirectoryId, ErrorCode, NodeId, Offset, PartitionIndex, TopicId};

use super::op::ControllerOperation;
use super::partition_change::{Election, LeaderFilter, PartitionChangeBuilder};
use super::request::{
    ApiError, Heartbeat, HeartbeatReply, RegisterBroker, RegisterController, Response,
};
use super::session::BrokerState;
use crate::features::{Feature, METADATA_VERSION, VersionRange};
use crate::generated::{BrokerRegistrationChangeRecord, UnregisterBrokerRecord};
use crate::image::{BrokerRegistration, ControllerRegistration};
use crate::record::Record;

/// The broker event that triggers leader and ISR changes.
#[derive(Clone, Copy, Debug)]
pub(super) enum BrokerEvent {
    /// The broker leaves the ISR: it was fenced, is shutting down, or lost a log directory.
    LeftIsr(NodeId),
    /// The broker shut down uncleanly and may have lost unflushed records (KIP-966).
    UncleanShutdown(NodeId),
    /// The broker was unfenced and can lead again.
    Unfenced(NodeId),
}

impl ControllerOperation<'_> {
    /// BrokerRegistration.
    pub(super) fn register_broker(
        &mut self,
        request: RegisterBroker,
    ) -> Result<Response, ApiError> {
        let node = request.node;
        if request.cluster_id != self.config.cluster_id {
            let text = format!(
                "Expected cluster ID {}, but got cluster ID {}",
                self.config.cluster_id, request.cluster_id
            );
            return Err(ApiError::new(ErrorCode::InconsistentClusterId, text));
        }

        let existing = self.image.broker(node).cloned();
        let same_incarnation =
            existing.as_ref().is_some_and(|old| old.incarnation == request.incarnation);
        if let Some(old) = &existing
            && !same_incarnation
            && self.sessions.is_valid(node, old.epoch, self.now)
        {
            let text = "Another broker is registered with that broker id. If the broker was \
                            recently restarted this should self-resolve once the heartbeat \
                            manager expires the broker's session.";
            return Err(ApiError::new(ErrorCode::DuplicateBrokerRegistration, text));
        }

        if request.migrating_zk {
            let text = "Controller does not support registering ZK brokers.";
            return Err(ApiError::new(ErrorCode::BrokerIdNotRegistered, text));
        }
        if self.version.supports_directory_assignment() {
            self.check_directories(node, &request.log_dirs)?;
        }
        self.check_registered_features(&request)?;

        if !same_incarnation {
            self.handle_previous_shutdown(&request);
        }

        // A repeated registration keeps its epoch and state. A new process starts fenced, with a new epoch.
        let current = if same_incarnation { existing.as_ref() } else { None };
        let epoch = current.map_or(BrokerEpoch(self.base_offset.0), |current| current.epoch);
        let mut directories = request.log_dirs;
        if !self.version.supports_directory_assignment() {
            directories.clear();
        }

        let registration = BrokerRegistration {
            id: node,
            epoch,
            incarnation: request.incarnation,
            listeners: request.listeners,
            features: request.features,
            rack: request.rack,
            fenced: current.is_none_or(|current| current.fenced),
            in_controlled_shutdown: current.is_some_and(|current| current.in_controlled_shutdown),
            migrating_zk: false,
            directories,
            cordoned: None,
        };

        if !same_incarnation {
            self.sessions.reset_for_new_incarnation(node, registration.fenced);
        }
        self.push(registration.to_record(self.version));
        Ok(Response::BrokerRegistered(epoch))
    }

    fn check_directories(&self, node: NodeId, dirs: &[DirectoryId]) -> Result<(), ApiError> {
        let invalid = |text: String| ApiError::new(ErrorCode::InvalidRegistration, text);
        if dirs.is_empty() {
            return Err(invalid("No directories specified in request".to_owned()));
        }
        if dirs.iter().any(|dir| dir.0.is_reserved()) {
            return Err(invalid("Reserved directory ID in request".to_owned()));
        }
        if dirs.iter().collect::<BTreeSet<_>>().len() != dirs.len() {
            return Err(invalid("Duplicate directory ID in request".to_owned()));
        }

        for dir in dirs {
            let owner =
                self.image.brokers().values().find(|broker| {
                    broker.id != node && broker.directories.binary_search(dir).is_ok()
                });
            if let Some(owner) = owner {
                let owner = owner.id;
                let text = format!("Broker {owner} is already registered with directory {dir}");
                return Err(invalid(text));
            }
        }

        Ok(())
    }

    /// Checks that the broker supports every finalized feature level.
    fn check_registered_features(&self, request: &RegisterBroker) -> Result<(), ApiError> {
        let kraft = (Feature::Kraft.name().to_owned(), self.kraft_version);
        let finalized: Vec<(String, i16)> = self
            .image
            .features()
            .iter()
            .map(|(name, level)| (name.clone(), *level))
            .chain([kraft])
            .collect();

        for (name, range) in &request.features {
            check_finalized_level(&finalized, name, *range)?;
        }
        if !request.features.contains_key(METADATA_VERSION) {
            let text = format!("Request features do not contain '{METADATA_VERSION}'");
            return Err(ApiError::new(ErrorCode::InvalidRegistration, text));
        }

        // A broker supports only level 0 of a feature that it does not list.
        for (name, level) in &finalized {
            if *level != 0 && !request.features.contains_key(name) {
                check_finalized_level(&finalized, name, VersionRange::DISABLED)?;
            }
        }
        Ok(())
    }

    /// Removes a broker from all leaderships and ISRs because a new incarnation has registered with its id. After an
    /// unclean shutdown, also removes it from all ELRs.
    fn handle_previous_shutdown(&mut self, request: &RegisterBroker) {
        let node = request.node;
        let registered = self.image.broker(node).map(|broker| broker.epoch);
        // If the broker was unregistered, nothing shows that its disks are from its last run.
        if request.previous_epoch.is_some_and(|epoch| registered.is_none_or(|last| epoch < last)) {
            self.record_restored_replicas(node);
        }

        // Its disks may have been replaced since.
        for key in self.hints.partitions_with_formerly_eligible(node) {
            self.record_formerly_eligible(key, node, &request.log_dirs);
        }

        let clean = request.knows_clean_shutdown
            && registered.is_some()
            && registered == request.previous_epoch;
        self.update_dropped_elr_member(node, &request.log_dirs, clean);

        let in_isr = self.image.partitions_with_isr_member(node);
        if clean || !self.image.elr_enabled() {
            self.update_leaders_and_isrs(BrokerEvent::LeftIsr(node), in_isr);
            return;
        }
        let in_elr = self.image.partitions_with_elr_member(node);
        for key in in_isr.iter().chain(&in_elr) {
            self.record_formerly_eligible(*key, node, &request.log_dirs);
        }

        self.update_leaders_and_isrs(BrokerEvent::UncleanShutdown(node), in_isr);
        self.update_leaders_and_isrs(BrokerEvent::UncleanShutdown(node), in_elr);
    }

    /// Covers the partitions in which an election might take the broker's log for complete.
    fn record_restored_replicas(&mut self, node: NodeId) {
        let has_replica = |(topic, index): &(TopicId, PartitionIndex)| {
            let state =
                self.image.topic_by_id(*topic).and_then(|topic| topic.partitions.get(index));
            state.is_some_and(|state| state.replicas.contains(&node))
        };

        let mut keys = self.image.partitions_with_isr_member(node);
        keys.extend(self.image.partitions_with_elr_member(node));
        keys.extend(self.hints.partitions_with_formerly_eligible(node));
        keys.extend(self.image.indexes().leaderless().iter().copied().filter(has_replica));

        for key in keys {
            self.hints.record_restored(key, node);
        }
    }

    /// ControllerRegistration.
    pub(super) fn register_controller(
        &mut self,
        request: RegisterController,
    ) -> Result<Response, ApiError> {
        if !self.version.supports_controller_registration() {
            let text =
                "The current MetadataVersion is too old to support controller registrations.";
            return Err(ApiError::new(ErrorCode::UnsupportedVersion, text));
        }
        let registration = ControllerRegistration {
            id: request.node,
            incarnation: request.incarnation,
            zk_migration_ready: false,
            listeners: request.listeners,
            features: request.features,
        };
        self.push(registration.to_record());
        Ok(Response::Done)
    }

    /// BrokerHeartbeat.
    pub(super) fn heartbeat(&mut self, request: &Heartbeat) -> Result<Response, ApiError> {
        let node = request.node;
        let Some(registered_at) = self.image.registered_at(node) else {
            let text = format!("Receive a heartbeat from broker {node} before registration");
            return Err(ApiError::new(ErrorCode::StaleBrokerEpoch, text));
        };
        self.check_broker_epoch(node, request.epoch)?;
        let is_first_heartbeat = self.hints.heartbeat_senders.insert(node);

        let has_leaderships = self.image.indexes().has_leaderships(node);
        let state = self.sessions.state(node);
        let next = self.sessions.next_state(request, registered_at, has_leaderships);
        if next != state {
            match next {
                BrokerState::Fenced | BrokerState::ShutdownNow => self.fence(node),
                BrokerState::Unfenced => self.unfence(node, request.epoch),
                BrokerState::ControlledShutdown => {
                    self.begin_controlled_shutdown(node, request.epoch)
                }
            }
        }
        self.sessions.record_heartbeat(node, next.is_fenced(), request.metadata_offset);
        self.update_directories(request);

        // A broker without log reports may be the last known leader that an election has waited for.
        if is_first_heartbeat && next == state && self.image.is_active(node) {
            let leaderless = self.image.indexes().leaderless().iter().copied().collect();
            self.update_leaders_and_isrs(BrokerEvent::Unfenced(node), leaderless);
        }
        self.run_unclean_recovery();
        self.enforce_maintenance(node);

        // The broker may stop once the others have applied all records of the heartbeat that begins its shutdown, so
        // this comes last.
        let in_controlled_shutdown = next == BrokerState::ControlledShutdown;
        if in_controlled_shutdown {
            let end = self.base_offset.plus(self.records.len() as u64);
            let last_offset = Offset(end.0.saturating_sub(1));
            self.sessions.enter_controlled_shutdown(node, last_offset);
        }
        if next == BrokerState::ShutdownNow {
            self.sessions.end(node, request.epoch);
        }

        Ok(Response::Heartbeat(HeartbeatReply {
            caught_up: request.metadata_offset >= Some(registered_at),
            fenced: next.is_fenced(),
            in_controlled_shutdown,
            should_shut_down: next == BrokerState::ShutdownNow,
        }))
    }

    /// Applies the failed and cordoned log directories of a heartbeat, if the metadata version supports them.
    fn update_directories(&mut self, request: &Heartbeat) {
        if self.version.supports_directory_assignment() {
            self.handle_failed_directories(request.node, request.epoch, &request.offline_dirs);
        }
        if self.version.supports_cordoned_directories()
            && let Some(cordoned) = &request.cordoned_dirs
        {
            self.handle_cordoned_directories(request.node, request.epoch, cordoned);
        }
    }

    pub(super) fn unregister_broker(&mut self, node: NodeId) -> Result<Response, ApiError> {
        let Some(broker) = self.image.broker(node).cloned() else {
            let text = format!("Broker ID {node} is not currently registered");
            return Err(ApiError::new(ErrorCode::BrokerIdNotRegistered, text));
        };
        let in_isr = self.image.partitions_with_isr_member(node);
        self.update_leaders_and_isrs(BrokerEvent::LeftIsr(node), in_isr);
        let in_elr = self.image.partitions_with_elr_member(node);
        self.update_leaders_and_isrs(BrokerEvent::LeftIsr(node), in_elr);
        self.push_v0(UnregisterBrokerRecord {
            broker_id: node.to_wire(),
            broker_epoch: broker.epoch.to_wire(),
        });
        self.clear_broker_modes(node);
        Ok(Response::Done)
    }

    /// Fences a broker and removes it from all leaderships and ISRs.
    pub(super) fn fence(&mut self, node: NodeId) {
        let Some(epoch) = self.image.broker(node).map(|broker| broker.epoch) else { return };
        let in_isr = self.image.partitions_with_isr_member(node);
        self.update_leaders_and_isrs(BrokerEvent::LeftIsr(node), in_isr);
        self.change_registration(node, epoch, 0, |record| record.fenced = 1);
        assert!(
            !self.image.indexes().has_leaderships(node),
            "a fenced broker must not lead any partition"
        );
    }

    fn unfence(&mut self, node: NodeId, epoch: BrokerEpoch) {
        self.change_registration(node, epoch, 0, |record| record.fenced = -1);
        let leaderless = self.image.indexes().leaderless().iter().copied().collect();
        self.update_leaders_and_isrs(BrokerEvent::Unfenced(node), leaderless);
    }

    fn begin_controlled_shutdown(&mut self, node: NodeId, epoch: BrokerEpoch) {
        if !self.image.broker(node).is_some_and(|broker| broker.in_controlled_shutdown) {
            self.change_registration(node, epoch, 1, |record| record.in_controlled_shutdown = 1);
        }
        let in_isr = self.image.partitions_with_isr_member(node);
        self.update_leaders_and_isrs(BrokerEvent::LeftIsr(node), in_isr);
    }

    fn handle_failed_directories(
        &mut self,
        node: NodeId,
        epoch: BrokerEpoch,
        offline: &[DirectoryId],
    ) {
        let Some(broker) = self.image.broker(node).cloned() else { return };
        let failed: Vec<DirectoryId> =
            broker.directories.iter().filter(|dir| offline.contains(dir)).copied().collect();
        if failed.is_empty() {
            return;
        }

        let mut affected = self.image.partitions_with_isr_member(node);
        affected.extend(self.image.partitions_with_elr_member(node));
        affected.retain(|(topic, partition)| {
            let topic = self.image.topic_by_id(*topic);
            let state = topic.and_then(|topic| topic.partitions.get(partition));
            let dir = state.and_then(|state| state.directory(node));
            dir.is_some_and(|dir| failed.contains(&dir))
        });
        self.update_leaders_and_isrs(BrokerEvent::LeftIsr(node), affected);

        self.change_registration(node, epoch, 2, |record| {
            let online = broker.directories.iter().filter(|dir| !failed.contains(dir));
            record.log_dirs = online.map(|dir| dir.0).collect();
        });
    }

    fn handle_cordoned_directories(
        &mut self,
        node: NodeId,
        epoch: BrokerEpoch,
        dirs: &[DirectoryId],
    ) {
        let Some(broker) = self.image.broker(node) else { return };
        let same_as = |current: &Vec<DirectoryId>| {
            let sorted = |list: &[DirectoryId]| list.iter().copied().collect::<BTreeSet<_>>();
            sorted(current) == sorted(dirs)
        };
        if !broker.cordoned.as_ref().is_some_and(same_as) {
            self.change_registration(node, epoch, 3, |record| {
                record.cordoned_log_dirs = Some(dirs.iter().map(|dir| dir.0).collect());
            });
        }
    }

    fn change_registration(
        &mut self,
        node: NodeId,
        epoch: BrokerEpoch,
        version: i16,
        set: impl FnOnce(&mut BrokerRegistrationChangeRecord),
    ) {
        let mut record = BrokerRegistrationChangeRecord {
            broker_id: node.to_wire(),
            broker_epoch: epoch.to_wire(),
            ..Default::default()
        };
        set(&mut record);
        self.push(Record::versioned(record, version));
    }

    /// Updates the leaders and ISRs of `partitions` after a broker event.
    pub(super) fn update_leaders_and_isrs(
        &mut self,
        event: BrokerEvent,
        partitions: Vec<(TopicId, PartitionIndex)>,
    ) {
        for (topic, partition) in partitions {
            // Borrow the topic: a clone would make `push` copy the topic's map nodes for every partition.
            let Some(image) = self.image.topic_by_id(topic) else { continue };
            let Some(state) = image.partitions.get(&partition) else { continue };
            let mut change = PartitionChangeBuilder::new(state, topic, partition);
            let mut filter = LeaderFilter::default();
            match event {
                BrokerEvent::LeftIsr(node) => {
                    change.isr.retain(|member| *member != node);
                    filter.excluded = Some(node);
                }
                BrokerEvent::UncleanShutdown(node) => {
                    change.isr.retain(|member| *member != node);
                    change.unclean_shutdown = Some(node);
                    filter.excluded_unclean = Some(node);
                }
                BrokerEvent::Unfenced(node) => filter.included = Some(node),
            }

            // An unclean election may have to wait. It is then deferred, if the change leaves the partition leaderless.
            let mut delay = None;
            if self.allows_unclean_election(&image.name, state) {
                let leaving = filter.excluded.or(filter.excluded_unclean);
                delay = self.unclean_election_delay((topic, partition), state, leaving);
                if delay.is_none() {
                    change.election = Election::Unclean;
                }
            }

            if let Some(record) = change.build(self, filter) {
                self.push(record);
            }
            if let Some(until) = delay
                && self.image.indexes().leaderless().contains(&(topic, partition))
            {
                self.hints.defer((topic, partition), until);
            }
        }
    }
}

/// Checks that the `range` that a broker supports includes the feature's finalized level, which is 0 by default.
fn check_finalized_level(
    finalized: &[(String, i16)],
    name: &str,
    range: VersionRange,
) -> Result<(), ApiError> {
    let level =
        finalized.iter().find(|(feature, _)| feature == name).map_or(0, |(_, level)| *level);
    if range.contains(level) {
        return Ok(());
    }

    let text = format!(
        "Unable to register because the broker does not support finalized version \
         {level} of {name}. The broker wants a version between {} and {}, inclusive.",
        range.min, range.max
    );
    Err(ApiError::new(ErrorCode::UnsupportedVersion, text))
}
