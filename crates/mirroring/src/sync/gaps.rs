//! Deletes `ottla.mirror.gap` once a topic has skipped its offsets. A partition whose records have all expired could not
//! tell that it has.

use std::time::Duration;

use ottla_client::{AlterOp, ConfigAlteration, ConfigResource, ResourceType};
use ottla_metadata::mirror::GAP;
use ottla_mirror::{PartitionState, PartitionStatus};
use ottla_types::BoxFuture;

use super::{LocalTopics, Syncer};
use crate::context::{Error, error_text, local_admin};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

impl Syncer {
    /// Needs nothing from the source.
    pub(super) fn remove_committed_gaps(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let now = self.context.node.clock.now();
            if now < self.next_gap_check {
                return;
            }
            self.next_gap_check = now.after(CHECK_INTERVAL);

            let mut topics = self.local_topics();
            topics.retain(|_, it| it.mirror.gap > 0);
            if !topics.is_empty()
                && let Err(error) = self.remove_gaps(&topics).await
            {
                tracing::warn!(mirror = %self.mirror.name, error = error_text(&error), "failed to delete {GAP}; will retry");
            }
        })
    }

    async fn remove_gaps(&self, topics: &LocalTopics) -> Result<(), Error> {
        let target = local_admin(&self.context.node)?;
        let statuses = self.partition_statuses(&target).await;
        let is_committed = |it: &PartitionStatus| {
            it.state == PartitionState::Promoted
                && it.promotion_offset.map_or(it.log_end, |offset| offset + 1) <= it.high_watermark
        };

        for (name, topic) in topics {
            let mut indexes = topic.metadata.partitions.keys();
            if indexes.all(|it| statuses.get(&(name.clone(), *it)).is_some_and(is_committed)) {
                let resource = ConfigResource::new(ResourceType::Topic, name.as_str());
                let change =
                    ConfigAlteration { name: GAP.to_owned(), op: AlterOp::Delete, value: None };
                target.alter_configs(&resource, &[change], false).await?;
            }
        }
        Ok(())
    }
}
