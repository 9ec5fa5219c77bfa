//! The steps of a phase in which a topic fills a disk.

use anyhow::{Result, ensure};

use super::Run;
use crate::combined::reclaim::{self, BulkTopic};
use crate::combined::recovery;
use crate::combined::schedule::{Fault, FullDiskScenario, Phase, Shutdown};
use crate::combined::violation::ViolationKind;

impl Run {
    pub(super) fn write_bulk_topic(&mut self, reclaim: FullDiskScenario) -> Result<BulkTopic> {
        let context = self.context.clone();
        let bulk = self.retry("creating the bulk topic", async || {
            BulkTopic::create(&context, reclaim).await
        })?;
        let mut written = 0;
        let write =
            async || bulk.write(&context, &mut written, reclaim::topic_bytes(&context)).await;
        self.retry("writing the bulk topic", write)?;
        Ok(bulk)
    }

    /// Fills the disk: a ballast file takes most of the free space, and writes to the bulk topic take the rest.
    pub(super) fn fill_disk(&mut self, reclaim: FullDiskScenario, bulk: &BulkTopic) -> Result<()> {
        let context = self.context.clone();
        context.log(format!("{reclaim:?}: filling disk {}", bulk.disk));
        self.nodes.disk_mut(reclaim.broker, bulk.disk).fill(reclaim::HEADROOM_BYTES as u64)?;
        let rejected = self.block_on(bulk.write(&context, &mut 0, 16 * reclaim::HEADROOM_BYTES))?;
        context.log(format!("result of filling the bulk topic: {rejected:?}"));
        context.add_to_counter("faults", 1);
        Ok(())
    }

    /// Checks that the remedy frees space and that the cluster recovers, both before the ballast file is removed.
    pub(super) fn reclaim_space(
        &mut self,
        phase: &Phase,
        reclaim: FullDiskScenario,
        bulk: &BulkTopic,
    ) -> Result<()> {
        let context = self.context.clone();
        // Take any space that became free during the steps, so that the remedy has to work on a completely full disk.
        self.nodes.disk_mut(reclaim.broker, bulk.disk).fill(0)?;
        self.retry("changing configs on a full disk", async || {
            reclaim::change_configs(&context).await
        })?;
        // Skip the read after a power cut: a partition may be unreadable until there is space to replay the journal.
        let is_power_cut =
            |it: &Fault| matches!(it, Fault::Outage { shutdown: Shutdown::PowerCut, .. });
        if !phase.faults().any(is_power_cut) {
            self.retry("reading on a full disk", async || {
                recovery::ensure_readable(&context).await
            })?;
        }
        let log_dir = &context.log_dirs[&reclaim.broker][bulk.disk];
        self.retry("freeing space", async || {
            let applied = bulk.apply_remedy(&context).await;
            let free = ottla_testkit::free_bytes(log_dir)?;
            let detail =
                format!("{free} bytes are free in {log_dir:?} after {reclaim:?}: {applied:?}");
            ensure!(
                reclaim::topic_bytes(&context) as u64 / 2 <= free,
                ViolationKind::SpaceNotFreed.with_detail(detail)
            );
            Ok(())
        })?;
        self.recover()?;
        self.nodes.disk_mut(reclaim.broker, bulk.disk).remove_ballast();
        self.retry("deleting the bulk topic", async || reclaim::delete_topic(&context).await)
    }
}
