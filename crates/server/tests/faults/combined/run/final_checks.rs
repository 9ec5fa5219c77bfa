//! The end of a run: checks of the idle cluster, of each replica after a crash, and of the files after a shutdown.

use std::time::Duration;

use anyhow::{Context as _, Result};
use ottla_types::TopicId;

use super::{RECOVERY_TIMEOUT, Run};
use crate::combined::broker_client::{Assignment, BrokerClient, assignments};
use crate::combined::feature::Feature;
use crate::combined::plan::TOPICS;
use crate::combined::tiering::{self, LocalStarts};
use crate::combined::violation::ViolationKind;
use crate::combined::workload::admin::TIER_METADATA_TOPIC;
use crate::combined::workload::group_churn;
use crate::combined::{alarms, cleanup, imports, metrics, operator, recovery, replicas, resources};

/// A check of the store can race with a copy or deletion, so it is repeated for this long.
const STORE_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

/// Longer than a broker takes to notice a changed topic, and to write the backup in the object store.
const BACKUP_DELAY: Duration = Duration::from_secs(7);

impl Run {
    pub(super) fn finish(&mut self, mut assignments: Vec<Assignment>) -> Result<()> {
        let context = self.context.clone();

        // A restart or an election would hide stalls and leaks.
        self.check_registry()?;
        self.await_tiering()?;
        if context.plan.has(Feature::FinalCleanup) {
            self.await_cleanup(&assignments)?;
        }
        if context.plan.has(Feature::GroupChurn) {
            self.retry("reusing the group ids", async || {
                group_churn::ensure_reusable(&context).await
            })?;
        }
        self.check_resources(&assignments)?;
        self.check_metrics()?;

        if context.plan.is_simulated() {
            self.crash_all_nodes()?;
            assignments = self.recover()?;
        }
        self.replay_compacted_schemas()?;
        self.forbid_losses();
        self.check_coordinators()?;

        self.read_each_replica()?;
        if context.plan.has(Feature::GroupChurn) {
            self.retry("listing the groups", async || group_churn::ensure_deleted(&context).await)?;
        }

        let local_starts = self.await_tiering()?;
        self.check_store()?;

        if context.plan.has(Feature::TierRebuild) {
            self.rebuild_tier_metadata()?;
            self.await_tiering()?;
            self.read_each_replica()?;
        }

        let backup =
            context.plan.has(Feature::TierRestore).then(|| self.await_backup()).transpose()?;

        context.log("final shutdown");
        self.shut_down(&self.nodes.ids())?;
        self.check_files(&assignments)?;

        if let Some(backup) = backup {
            self.restore_from_store(backup, &local_starts)?;
        }
        Ok(())
    }

    fn await_tiering(&mut self) -> Result<LocalStarts> {
        let context = self.context.clone();
        if !context.plan.has_store() {
            return Ok(LocalStarts::new());
        }

        let starts =
            self.retry("tiering", async || tiering::ensure_caught_up(&context, None).await)?;
        if context.plan.has(Feature::ReadOnlyTopic) {
            self.retry("reading the read-only topic", async || {
                imports::verify(&context, &starts).await
            })?;
        }
        Ok(starts)
    }

    fn await_cleanup(&mut self, assignments: &[Assignment]) -> Result<()> {
        let context = self.context.clone();

        self.retry("lowering the retention", async || cleanup::request(&context).await)?;
        self.retry("cleaning the replicas", async || {
            cleanup::ensure_replicas_cleaned(&context, assignments)
        })?;

        let check_store = |run: &Self| {
            let keys = &run.nodes.store.keys() - &run.nodes.store.allowed_orphans();
            cleanup::ensure_store_cleaned(&context, assignments, &keys)
        };
        self.watch_until(RECOVERY_TIMEOUT, |run| check_store(run).is_ok())?;
        check_store(self)
    }

    fn check_metrics(&mut self) -> Result<()> {
        let context = self.context.clone();
        let running =
            self.nodes.ids().into_iter().filter(|node| self.nodes.processes.pid(*node).is_some());
        let addresses: Vec<_> =
            running.map(|node| self.nodes.http_address(node)).collect::<Result<_>>()?;

        self.retry("checking the metrics", async || {
            let pages: Vec<_> =
                addresses.iter().map(|address| metrics::scrape(address)).collect::<Result<_>>()?;
            metrics::ensure_healthy(&context.plan, &pages)
        })
    }

    fn check_resources(&mut self, assignments: &[Assignment]) -> Result<()> {
        let context = self.context.clone();

        for broker in context.members() {
            let pid = self.nodes.processes.pid(broker).context("the broker is not running")?;
            self.retry("releasing resources", async || {
                resources::ensure_released(&context, assignments, broker, pid)
            })?;
        }
        Ok(())
    }

    /// Shows what was only in memory, such as pages whose writeback has failed. Some runs without such faults skip it.
    pub(super) fn crash_all_nodes(&mut self) -> Result<()> {
        let mut nodes = self.nodes.ids();
        nodes.retain(|node| !self.context.absent_brokers().contains(node));

        if self.context.plan.features.iter().any(|it| it.loses_unsynced_data()) {
            self.context.log("final power cut");
            self.nodes.cut_power(&nodes)?;
        } else if self.context.plan.brokers == 1 || self.random.once_in(3) {
            self.context.log("final kill");
            self.nodes.kill(&nodes)?;
        } else {
            return Ok(());
        }

        self.start(&nodes)
    }

    /// From now on, all replicas must keep whatever unclean elections and the disabling of tiering have left.
    fn forbid_losses(&self) {
        let mut checker = self.context.checker();

        for topic in TOPICS {
            let policy = checker.policy_mut(topic);
            policy.may_lose_records = false;
            // Only a simulation has read the topics since tiering was enabled.
            policy.may_drop_remote_records &= !self.context.plan.is_simulated();
        }
    }

    fn read_each_replica(&mut self) -> Result<()> {
        let context = self.context.clone();
        if !context.plan.is_simulated() || context.plan.brokers == 1 {
            return Ok(());
        }

        let assignments = &self.retry("listing the replicas", async || {
            recovery::all_assignments(&context, context.members()[0]).await
        })?;

        for position in 0..context.members().len().min(3) {
            self.retry("electing other replicas", async || {
                recovery::elect_replica(&context, assignments, position).await
            })?;

            // The new leader may have deleted records that are in the old one's active segment.
            if context.counter("tier_rebuilds") > 0 {
                self.run_rebuild_command()?;
            }
            self.retry("reading all partitions", async || recovery::verify_all(&context).await)?;

            self.check_coordinators()?;
            self.check_registry()?;
            if context.plan.has(Feature::ReadOnlyTopic) {
                self.await_tiering()?;
            }
        }
        Ok(())
    }

    /// Fails if an object is missing, corrupt, overwritten or orphaned, or an offset is in no segment.
    fn check_store(&mut self) -> Result<()> {
        let context = self.context.clone();
        if !context.plan.has_store() {
            return Ok(());
        }

        self.nodes.store.check_no_overwrites()?;

        let allowed_orphans = self.nodes.store.allowed_orphans();
        let mut check =
            operator::online_command(&context, &self.nodes, "tier check --checksums --json");
        check.arg(self.nodes.processes.properties_file(context.members()[0]));
        self.retry_for(STORE_CHECK_TIMEOUT, "checking the store", async || {
            tiering::run_check(&context, &mut check, &allowed_orphans)
        })
    }

    /// Returns the backup's id, which is the topic id of the remote log metadata.
    fn await_backup(&mut self) -> Result<TopicId> {
        let context = self.context.clone();
        self.watch_until(BACKUP_DELAY, |_| false)?;

        self.retry("finding the backup", async || {
            let metadata = BrokerClient::new(&context, context.members()[0]).metadata().await?;
            let found = assignments(&metadata, &[TIER_METADATA_TOPIC]).pop();

            Ok(found.context("the remote log metadata topic is missing")?.partition.topic_id)
        })
    }

    fn check_files(&self, assignments: &[Assignment]) -> Result<()> {
        let context = &self.context;
        replicas::check_all(context, assignments)?;
        replicas::check_metadata_logs(&self.nodes)?;

        for broker in context.members() {
            alarms::check(&context.plan, &self.nodes.read_node_log(broker))?;

            for log_dir in &context.log_dirs[&broker] {
                operator::verify_logs(log_dir)
                    .map_err(|error| ViolationKind::CorruptBatch.with_detail(error.to_string()))?;
            }
        }
        Ok(())
    }
}
