//! Watches the source for records after the offsets at which partitions were promoted.

use ottla_metadata::mirror::SOURCE;
use ottla_mirror::LateWrite;

use super::topics::{describe_configs, is_recreated};
use super::{Clusters, LocalTopics, Syncer, groups};
use crate::context::Error;

impl Syncer {
    pub(super) async fn find_late_writes(
        &mut self,
        clusters: &Clusters,
        local: &LocalTopics,
    ) -> Result<(), Error> {
        let promoted = local.iter().filter(|(_, it)| it.mirror.is_promoted());
        let names = Vec::from_iter(promoted.map(|(name, _)| name.as_str()));
        if names.is_empty() {
            self.report.status.late_writes.clear();
            return Ok(());
        }

        let mut topics = clusters.source.client().metadata(Some(&names), false).await?.topics;
        topics.retain(|it| {
            it.error.is_none()
                && local.get(&it.name).is_some_and(|known| !is_recreated(&known.mirror.link, it))
        });

        // After `ottla mirror reverse`, the source's new records are this cluster's.
        let configs =
            describe_configs(&clusters.source, topics.iter().map(|it| it.name.clone()).collect())
                .await?;
        topics.retain(|topic| !configs.get(&topic.name).is_some_and(|it| it.contains_key(SOURCE)));

        let ends = groups::read_ends(&clusters.source, topics).await;
        let statuses = self.partition_statuses(&clusters.target).await;

        let mut late_writes = Vec::new();
        for (name, end) in ends {
            let promoted_at = statuses.get(&name).and_then(|it| it.promotion_offset);
            let Some(offsets) =
                end.ok().zip(promoted_at).and_then(|(end, at)| end.0.checked_sub(at))
            else {
                continue;
            };

            if offsets > 0 {
                let mut late = LateWrite::default();
                late.topic = name.0;
                late.partition = name.1.0;
                late.offsets = offsets;
                late_writes.push(late);
            }
        }

        if self.report.status.late_writes.is_empty()
            && let Some(first) = late_writes.first()
        {
            tracing::warn!(mirror = %self.mirror.name, topic = first.topic, "the source has records that are missing from a promoted topic; see `ottla mirror status`");
        }
        self.report.status.late_writes = late_writes;
        Ok(())
    }
}
