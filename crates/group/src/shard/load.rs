//! Loading: rebuilds the state from the records of the partition.

use bytes::Bytes;
use ottla_coordinator::{SkipReason, SkippedRecords};
use ottla_types::{Offset, ProducerId};

use super::{GroupShard, Phase};
use crate::classic::ClassicGroup;
use crate::consumer::ConsumerGroup;
use crate::records::{self, ReplayedRecord};
use crate::registry::Group;
use crate::share::ShareGroup;
use crate::streams::StreamsGroup;
use crate::types::{GroupId, Now};

/// A record read from the partition's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoggedRecord {
    /// The record's offset.
    pub offset: Offset,
    /// The producer, if the record belongs to a transaction.
    pub transaction_of: Option<ProducerId>,
    /// The record's key. A record without a key is skipped.
    pub key: Option<Bytes>,
    /// The record's value; `None` for a tombstone.
    pub value: Option<Bytes>,
}

impl GroupShard {
    /// Applies a record from the log. A record that cannot be applied is added to [`Self::skipped_records`].
    ///
    /// # Panics
    /// Panics if the shard is not loading.
    pub fn replay(&mut self, record: &LoggedRecord) {
        assert!(
            self.phase == Phase::Loading,
            "records can only be replayed while the shard is loading"
        );
        match records::read(record.key.as_ref(), record.value.as_ref()) {
            Ok(replayed) => self.apply(record, replayed),
            Err(reason) => self.skip_record(record, reason),
        }
    }

    /// The records that were not applied during the load.
    pub fn skipped_records(&self) -> &SkippedRecords {
        &self.fx.skipped
    }

    pub(super) fn skip_record(&mut self, record: &LoggedRecord, reason: SkipReason) {
        self.fx.counters.skipped_records += 1;
        self.fx.skipped.push(record.offset, reason);
    }

    fn apply(&mut self, record: &LoggedRecord, replayed: ReplayedRecord) {
        match replayed {
            ReplayedRecord::Offset { group, topic, partition, value } => {
                if value.is_some() {
                    self.ensure_group(&group);
                }
                let producer = record.transaction_of;
                self.offsets.replay(&group, &topic, partition, value, record.offset, producer);
            }
            ReplayedRecord::Group(group) => {
                self.groups.replay_set(group.id.clone(), Group::Classic(group));
            }
            ReplayedRecord::GroupTombstone(group) => {
                if let Some(Group::Classic(_)) = self.groups.get(&group) {
                    self.groups.replay_remove(&group);
                }
            }
            ReplayedRecord::Consumer { group, change } => {
                self.replay_change::<ConsumerGroup>(&group, change, record)
            }
            ReplayedRecord::Share { group, change } => {
                self.replay_change::<ShareGroup>(&group, change, record)
            }
            ReplayedRecord::Streams { group, change } => {
                self.replay_change::<StreamsGroup>(&group, change, record)
            }
        }
    }

    /// Creates a simple group (offsets only, no members and no group metadata record) if the group does not exist.
    pub(super) fn ensure_group(&mut self, id: &GroupId) {
        if self.groups.get(id).is_none() {
            let group = ClassicGroup::from_record(id.clone(), None);
            self.groups.replay_set(id.clone(), Group::Classic(Box::new(group)));
        }
    }

    /// Applies a marker that ends a producer's transaction.
    ///
    /// # Panics
    /// Panics if the shard is not loading.
    pub fn replay_marker(&mut self, producer: ProducerId, committed: bool) {
        assert!(
            self.phase == Phase::Loading,
            "markers can only be replayed while the shard is loading"
        );
        let marked_at = self.offsets.next_marker_position();
        for group in self.offsets.end_transaction(producer, committed, marked_at) {
            self.ensure_group(&group);
        }
    }

    /// Starts serving requests once the log has been replayed up to `end`, all of which is committed. Restarts the
    /// sessions of all members.
    ///
    /// # Panics
    /// Panics if the shard is not loading.
    pub fn on_loaded(&mut self, now: Now, end: Offset) {
        assert!(self.phase == Phase::Loading, "a shard can only be loaded once");
        self.phase = Phase::Active;
        self.high_watermark = end;
        let Self { groups, fx, .. } = self;
        for group in groups.all_of_type_mut::<ClassicGroup>() {
            group.start_all_sessions(fx, now);
            // If `group.max.size` was lowered below the group's size, rebalance so that the excess members are
            // rejected.
            if fx.config.group_size_max < group.members().len() {
                group.prepare_rebalance(fx, now);
            }
        }
        self.finish_loading::<ConsumerGroup>(now);
        self.finish_loading::<ShareGroup>(now);
        self.finish_loading::<StreamsGroup>(now);
        self.schedule_retention_check(now);
        let deleted = std::mem::take(&mut self.deleted_topics);
        self.topics_deleted(&deleted);
    }
}
