//! The trait that connects a coordinator state machine (group, transaction or share) to the broker.

use std::sync::Arc;

use ottla_coordinator::{Machine, SkippedRecords};
use ottla_record::Compression;

use super::Shard;

/// A kind of coordinator: its topic, its settings and its specific side effects.
pub(crate) trait CoordinatorKind: Sized + Send + Sync + 'static {
    /// The internal topic that stores the coordinator's state.
    const TOPIC: &'static str;
    /// Describes the topic's contents in log messages.
    const SUBJECT: &'static str;

    /// The state machine for one partition.
    type Machine: Machine;

    /// Creates a state machine that is not loaded yet.
    fn new_machine(&self) -> Self::Machine;

    /// Number of bytes to read at a time while loading a partition.
    fn load_buffer_size(&self) -> usize;

    /// The records that `machine` skipped while it replayed the log.
    fn skipped_records(machine: &Self::Machine) -> &SkippedRecords;

    /// Compression codec for the topic's records.
    fn compression(&self) -> Compression {
        Compression::None
    }

    /// The response to send when this broker is not the coordinator.
    fn not_coordinator_response(request: Request<Self>) -> Response<Self>;

    /// Executes an effect. Must not block: the shard is locked.
    fn execute_effect(shard: &Arc<Shard<Self>>, effect: <Self::Machine as Machine>::Effect);

    /// Called when a shard is removed, so that the broker-wide totals can keep its counters.
    fn on_shard_removed(&self, _machine: &Self::Machine) {}
}

pub(crate) type Request<K> = <<K as CoordinatorKind>::Machine as Machine>::Request;
pub(crate) type Response<K> = <<K as CoordinatorKind>::Machine as Machine>::Response;
