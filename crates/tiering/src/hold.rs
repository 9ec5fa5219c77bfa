//! Keeps remote segments whose deletion the operator has not requested, or has had no time to prevent.

use std::time::Duration;

use ottla_config::TopicTieringConfig;
use ottla_metadata::ConfigResource;
use ottla_tier::{Mode, PartitionSegments, Policy, TopicIdPartition};
use ottla_types::MonoTime;

use crate::context::Context;

/// Longer than it takes to record a deletion, or to learn of a new topic.
const FIRST_WARNING_DELAY: Duration = Duration::from_secs(60);
const WARNING_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// How long a broker keeps the segments of a topic that was already disabled at its start. A quorum recovery, which restarts
/// all brokers, may have lost the change that enabled tiering.
const UNSEEN_DISABLE_DELAY: Duration = Duration::from_secs(24 * 3600);

/// The state of one partition.
#[derive(Debug, Default)]
pub(crate) struct Hold {
    /// Whether the topic has had `remote.log.delete.on.disable=true` since tiering was disabled.
    deletes_on_disable: bool,
    /// Whether this broker has seen the topic with tiering enabled.
    was_enabled: bool,
    warn_at: Option<MonoTime>,
}

impl Hold {
    /// Removes from `policy` the deletions that must wait: retention just after startup, and the deletion of a disabled
    /// or unknown topic's segments until the operator has asked for it.
    pub(crate) fn restrict(
        &mut self,
        policy: &mut Policy,
        context: &Context,
        partition: &TopicIdPartition,
        segments: &PartitionSegments,
    ) {
        let node = &context.node;
        let now = node.clock.now();
        if now.since(context.started) < node.config.load().logs.initial_task_delay {
            policy.retention = None;
            policy.retention_bytes = None;
        }

        if policy.mode != Mode::Disabled {
            *self = Self { was_enabled: true, ..Self::default() };
            return;
        }

        let image = node.image.load();
        let is_known = image.topic_by_id(partition.topic_id).is_some();
        if is_known
            && let Some(configs) =
                image.config(&ConfigResource::topic(partition.name.topic.as_str()))
        {
            self.deletes_on_disable |= TopicTieringConfig::deletes_on_disable(configs);
        }

        let may_delete = if is_known {
            self.deletes_on_disable
                && (self.was_enabled || now.since(context.started) >= UNSEEN_DISABLE_DELAY)
        } else {
            segments.is_partition_deleted()
        };
        policy.holds_segments = !may_delete;

        if may_delete {
            return;
        }

        let warn_at = *self.warn_at.get_or_insert_with(|| now.after(FIRST_WARNING_DELAY));
        if warn_at <= now {
            self.warn_at = Some(now.after(WARNING_INTERVAL));
            tracing::warn!(%partition, topic_id = %partition.topic_id, "keeping the remote segments of a topic that is unknown or not tiered, \
                because this broker has seen no request to delete them; see \"Deletion\" in docs/operate/tiered-storage.md");
        }
    }
}
