//! The procedures of docs/operate/quorum.md, docs/operate/backup.md and docs/operate/tiered-storage.md, on a cluster that has survived faults.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result};
use ottla_log::storage::if_exists;
use ottla_sim_os::LinkState;
use ottla_testkit::Random;
use ottla_types::{NodeId, TopicId};
use serde_json::Value;
use tokio::task::JoinSet;

use super::Run;
use crate::combined::broker_client::BrokerClient;
use crate::combined::checker::Checker;
use crate::combined::disk::Disk;
use crate::combined::feature::Feature;
use crate::combined::operator::run_offline;
use crate::combined::recovery;
use crate::combined::schedule::{LoadPattern, Procedure};
use crate::combined::store::{Objects, Store};
use crate::combined::tampering::copy_log_dir;
use crate::combined::tiering::{self, LocalStarts};
use crate::combined::workload::admin::TIER_METADATA_TOPIC;
use crate::combined::workload::writer::{self, Acks};

const NEW_CLUSTER_ID: &str = "b3R0bGEtbmV3LWNsdXN0ZQ";

/// Longer than crash detection takes, and a third of the session timeout.
const PROXY_DOWNTIME: Duration = Duration::from_millis(800);

/// The clients run for this long after a procedure.
const LOAD_TIME: Duration = Duration::from_secs(2);

/// What a restore of the whole cluster rolls back, apart from the disks.
#[derive(Default)]
pub(super) struct ClusterBackup {
    checker: Checker,
    objects: Objects,
    has_dynamic_quorum: bool,
}

impl Run {
    /// Makes the cold backup that a procedure needs, if any.
    pub(super) fn prepare(&mut self, procedure: Procedure) -> Result<()> {
        let nodes = match procedure {
            Procedure::RestoreBroker(node) | Procedure::RecoverStaleQuorum(node) => vec![node],
            Procedure::RestoreCluster => self.nodes.ids(),
            _ => return Ok(()),
        };

        self.context.log(format!("cold backup of {nodes:?}"));
        self.shut_down(&nodes)?;

        for (disk, copy) in nodes.iter().flat_map(|node| self.backup_paths(*node)) {
            if_exists(std::fs::remove_dir_all(&copy))?;
            copy_log_dir(&disk.log_dir(), &copy)?;
        }

        self.backup.checker = self.context.checker().clone();
        self.backup.has_dynamic_quorum = self.nodes.has_dynamic_quorum;
        if let Store::S3(server) = &self.nodes.store {
            self.backup.objects = server.bucket().objects.clone();
        }

        self.start(&nodes)?;
        self.recover().map(drop)
    }

    pub(super) fn perform(&mut self, procedure: Procedure) -> Result<()> {
        self.context.log(format!("{procedure:?}"));
        self.context.set_load(LoadPattern::Wide);

        // A rollback needs new clients, and their reassignments may lose records with `acks=1`.
        match procedure {
            Procedure::RestoreCluster => self.restore_cluster()?,
            Procedure::RestartProxy => self.restart_proxy()?,
            _ => {}
        }

        let clients = self.start_clients()?;
        match procedure {
            Procedure::ReplaceMetadata(node) => {
                self.nodes.kill(&[node])?;
                self.start_without_metadata(node)?;
            }
            Procedure::ReplaceBroker(broker) => self.replace_broker(broker)?,
            Procedure::RecoverQuorum(controller) => self.recover_quorum(controller, false)?,
            Procedure::RecoverStaleQuorum(controller) => self.recover_quorum(controller, true)?,
            Procedure::RestoreBroker(broker) => self.restore_broker(broker)?,
            _ => {}
        }

        self.watch_until(LOAD_TIME, |_| false)?;
        self.context.add_to_counter("procedures", 1);
        self.stop_clients(clients)
    }

    fn backup_paths(&self, node: NodeId) -> impl Iterator<Item = (&Disk, PathBuf)> {
        let parent = self.nodes.directory(node);
        self.nodes
            .all_disks(node)
            .zip((0..).map(move |index| parent.join(format!("backup-{index}"))))
    }

    fn unpack_backup(&self, node: NodeId) -> Result<()> {
        for (disk, copy) in self.backup_paths(node) {
            std::fs::remove_dir_all(disk.log_dir())?;
            copy_log_dir(&copy, &disk.log_dir())?;
            disk.sync()?;
        }
        Ok(())
    }

    /// Starts an empty machine with the id of a lost one.
    fn replace_broker(&mut self, broker: NodeId) -> Result<()> {
        self.kill_or_shut_down(broker)?;

        self.nodes.all_disks(broker).try_for_each(Disk::wipe)?;
        self.nodes.format(broker)?;
        self.start_without_metadata(broker)
    }

    /// The operator's changes must survive a power cut, and the first start after them a crash.
    fn start_with_faults(&mut self, node: NodeId) -> Result<()> {
        if self.context.plan.has(Feature::PowerCut) && self.random.once_in(2) {
            self.context.log(format!("PowerCut of node {node} before its start"));
            self.nodes.cut_power(&[node])?;
        }

        self.nodes.start(node)?;
        self.injector.interrupt_startup(node, &mut self.nodes, &self.context)
    }

    fn kill_or_shut_down(&mut self, node: NodeId) -> Result<()> {
        if self.random.once_in(2) { self.nodes.kill(&[node]) } else { self.shut_down(&[node]) }
    }

    fn restore_broker(&mut self, broker: NodeId) -> Result<()> {
        self.kill_or_shut_down(broker)?;
        self.unpack_backup(broker)?;

        if self.context.plan.controller_ids().contains(&broker) {
            return self.start_without_metadata(broker);
        }
        self.start_with_faults(broker)
    }

    fn restore_cluster(&mut self) -> Result<()> {
        let nodes = self.nodes.ids();
        self.nodes.kill(&nodes)?;
        nodes.iter().try_for_each(|node| self.unpack_backup(*node))?;

        let backup = std::mem::take(&mut self.backup);
        *self.context.checker() = backup.checker;
        self.nodes.set_dynamic_quorum(backup.has_dynamic_quorum)?;

        if let Store::S3(server) = &self.nodes.store {
            server.bucket().undelete(backup.objects);
        }

        self.start(&nodes)?;
        self.recover().map(drop)
    }

    /// "Recover one node" in docs/operate/quorum.md.
    fn start_without_metadata(&mut self, node: NodeId) -> Result<()> {
        let is_controller = self.context.plan.controller_ids().contains(&node);
        let needs_new_directory_id = is_controller && self.nodes.has_dynamic_quorum;

        if is_controller {
            let admin = self.context.admin();
            self.retry("finding the quorum's leader", async || {
                Ok(admin.describe_quorum().await?)
            })?;
        }

        let disk = self.nodes.metadata_disk(node);
        let remove = |name| if_exists(std::fs::remove_file(disk.log_dir().join(name)));
        if_exists(std::fs::remove_dir_all(disk.log_dir().join("__cluster_metadata-0")))?;
        remove("ottla-quorum.state")?;
        remove("ottla-quorum.wal")?;

        if needs_new_directory_id {
            remove("meta.properties")?;
            remove("bootstrap.checkpoint")?;
            self.nodes.format(node)?;
        }
        disk.sync()?;
        self.start_with_faults(node)?;

        if needs_new_directory_id {
            self.change_voter(node, false, &format!("quorum remove {node}"))?;
            self.add_all_voters()?;
        }
        Ok(())
    }

    /// "Recover from a lost majority" in docs/operate/quorum.md.
    fn recover_quorum(&mut self, first_voter: NodeId, uses_backup: bool) -> Result<()> {
        let nodes = self.nodes.ids();
        self.nodes.kill(&nodes)?;
        self.nodes.set_dynamic_quorum(true)?;

        let mut copies = Vec::new();
        for node in &nodes {
            let report: Value =
                serde_json::from_str(&self.run_quorum_command(*node, "recover --dry-run --json")?)?;
            let number =
                |name| report["copies"][0][name].as_u64().with_context(|| report.to_string());
            copies.push((number("epoch")?, number("end_offset")?, self.random.next_u64(), *node));
        }

        let (.., newest) = copies.into_iter().max().context("there are no nodes")?;
        let mut recover = "recover --yes".to_owned();
        if uses_backup {
            let mut backups = self.backup_paths(first_voter).map(|(_, copy)| copy);
            let backup = backups.find(|copy| copy.join("__cluster_metadata-0").exists());
            recover += &format!(
                " --ignore-local --from {}",
                backup.context("the backup has no metadata")?.display()
            );
        } else if newest != first_voter {
            recover += &format!(" --from {}", self.nodes.metadata_disk(newest).log_dir().display());
        }
        self.context.log_operation(self.run_quorum_command(first_voter, &recover)?);

        let controllers = self.context.plan.controller_ids();
        let (others, first): (Vec<_>, Vec<_>) =
            nodes.into_iter().partition(|node| *node != first_voter && controllers.contains(node));
        first.into_iter().rev().try_for_each(|node| self.start_with_faults(node))?;
        self.await_readiness_of(first_voter)?;

        for controller in others {
            self.run_quorum_command(controller, "rejoin --yes")?;
            self.start_with_faults(controller)?;
        }
        self.add_all_voters()
    }

    fn run_quorum_command(&self, node: NodeId, line: &str) -> Result<String> {
        run_offline(&format!(
            "quorum {line} --config {}",
            self.nodes.processes.properties_file(node).display()
        ))
    }

    /// Resets all connections between the nodes. No broker fails, so the writes with `acks=1` meanwhile must survive.
    fn restart_proxy(&mut self) -> Result<()> {
        // Otherwise the controller might move a leader during the writes.
        self.run_command("partition elect")?;
        self.watch_until(PROXY_DOWNTIME, |_| false)?;

        self.set_all_links(LinkState::Rejecting)?;
        self.watch_until(PROXY_DOWNTIME / 2, |_| false)?;

        let mut writers = JoinSet::new();
        for broker in self.context.members() {
            let context = self.context.clone();
            let mut random = Random::new(self.random.next_u64());

            let write = async move {
                let client = &mut BrokerClient::new(&context, broker);
                let led = client.led_partitions().await?;
                writer::write(&context, client, &led, Acks::LeaderWithoutLoss, &mut random).await
            };
            writers.spawn_on(write, self.runtime.handle());
        }

        self.watch_until(PROXY_DOWNTIME / 2, |_| false)?;
        self.set_all_links(LinkState::Open)?;
        self.block_on(writers.join_all())?;
        self.recover().map(drop)
    }

    fn set_all_links(&self, state: LinkState) -> Result<()> {
        for from in self.nodes.ids() {
            for to in self.nodes.ids().into_iter().filter(|to| *to != from) {
                self.nodes.set_link(from, to, state)?;
            }
        }
        Ok(())
    }

    /// "Rebuild the metadata" in docs/operate/tiered-storage.md. The copies that the leaders repeat leave orphans.
    pub(super) fn rebuild_tier_metadata(&mut self) -> Result<()> {
        let context = self.context.clone();
        let brokers = context.members();

        self.retry("deleting the remote log metadata", async || {
            Ok(context.admin().delete_topics(&[TIER_METADATA_TOPIC]).await?.remove(0)?)
        })?;
        self.watch_until(LOAD_TIME, |_| false)?;

        if self.random.once_in(2) {
            self.shut_down(&brokers)?;
            self.start(&brokers)?;
            self.await_readiness()?;
        }

        self.run_rebuild_command()?;

        context.add_to_counter("tier_rebuilds", 1);
        self.recover().map(drop)
    }

    pub(super) fn run_rebuild_command(&mut self) -> Result<()> {
        let config = self.nodes.processes.properties_file(self.context.members()[0]);
        self.run_command(&format!("tier rebuild {}", config.display()))
    }

    /// Replaces the stopped cluster with an empty one, and restores that from the object store.
    pub(super) fn restore_from_store(&mut self, backup: TopicId, lost: &LocalStarts) -> Result<()> {
        let context = self.context.clone();
        let nodes = self.nodes.ids();

        context.log("formatting a new cluster");
        nodes.iter().flat_map(|node| self.nodes.all_disks(*node)).try_for_each(Disk::wipe)?;
        self.nodes.cluster_id = NEW_CLUSTER_ID;
        self.nodes.format_cluster()?;

        self.start(&nodes)?;
        self.await_readiness()?;

        let config = self.nodes.processes.properties_file(nodes[0]);
        let restore = format!("tier restore {} --backup {backup} --yes", config.display());

        if self.random.once_in(2) {
            self.run_command(&format!("{restore} --read-only"))?;
        }
        if self.random.once_in(2) {
            self.start_command(restore.clone())?;
            self.command = None;

            self.nodes.kill(&nodes[..1])?;
            self.nodes.start(nodes[0])?;
            self.await_readiness()?;
        }

        self.run_command(&restore)?;
        self.retry("reading the restored topics", async || {
            tiering::verify_restored(&context, lost).await
        })?;

        let mut random = Random::new(self.random.next_u64());
        for _ in 0..2 {
            self.retry("writing to the restored topics", async || {
                let all = recovery::agreed_assignments(&context).await?;
                recovery::write_to_all(&context, &all, &mut random).await
            })?;
            self.watch_until(LOAD_TIME, |_| false)?;
        }

        self.crash_all_nodes()?;
        self.retry("reading the old and new records", async || {
            tiering::verify_restored(&context, lost).await
        })?;

        self.await_readiness()?;
        self.shut_down(&nodes)
    }
}
