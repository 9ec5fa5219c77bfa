//! Storage faults on two Ottla brokers under Apache Kafka's controller, whose election rules differ from Ottla's.
#![allow(clippy::print_stderr, reason = "reports a skipped test")]

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_conformance::ensure_java;
use ottla_conformance::script::{self, ScriptRunner};
use ottla_testkit::{
    DiskFiller, Node, NodeKind, NodeOptions, NodeSet, Signal, SmallDisk, TempDir, wait_until,
};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(60);

const RECORDS: &str = "one\ntwo\n";

struct MixedCluster {
    // Fields are dropped in declaration order. The brokers come first because they hold files on the disks.
    brokers: NodeSet,
    controller: Node,
    disks: Vec<SmallDisk>,
    log_dirs: Vec<PathBuf>,
    _dir: TempDir,
}

impl MixedCluster {
    /// Starts the nodes. Topic `t` has two partitions, each replicated on both brokers; partition 0 holds [`RECORDS`].
    fn start(min_isr: u32) -> Result<Self> {
        // Use a short session timeout: even after a clean shutdown, Kafka waits for it before re-registering a broker.
        Self::with_session_timeout(min_isr, "2500")
    }

    fn with_session_timeout(min_isr: u32, timeout_ms: &str) -> Result<Self> {
        let options = NodeOptions::default()
            .with_property("process.roles", "controller")
            .with_property("remote.log.storage.system.enable", "true")
            .with_property("broker.session.timeout.ms", timeout_ms);
        let (controller, dir) = (Node::start(NodeKind::Kafka, options)?, TempDir::new("disks")?);

        let mut brokers = NodeSet::default();
        let mut disks = Vec::new();
        let mut log_dirs = Vec::new();
        for id in ["2", "3"] {
            let mount_point = dir.path().join(id);
            std::fs::create_dir(&mount_point)?;
            disks.extend(SmallDisk::mount(&mount_point, 32));
            let [data, metadata] =
                [mount_point.join("data"), mount_point.with_extension("metadata")];
            let options = NodeOptions::default()
                .with_property("node.id", id)
                .with_property("broker.heartbeat.interval.ms", "200")
                .with_property("replica.fetch.wait.max.ms", "100")
                .with_property("log.dirs", &data.display().to_string())
                .with_property("metadata.log.dir", &metadata.display().to_string());
            brokers.push(Node::start_broker(NodeKind::Ottla, &controller, options)?);
            log_dirs.push(data);
        }
        let cluster = Self { brokers, controller, disks, log_dirs, _dir: dir };
        let create = format!("topic create t -p 2 -r 2 -c min.insync.replicas={min_isr}");
        wait_until("both brokers", TIMEOUT, || cluster.brokers.ottla(&create, "").is_ok())?;
        cluster.wait_until_in_sync()?;
        cluster.brokers.ottla("produce t --partition 0 --acks all", RECORDS)?;
        Ok(cluster)
    }

    fn partitions(&self) -> Vec<Value> {
        let listed = self.brokers.ottla("partition list t --json", "").unwrap_or_default();
        serde_json::from_str(&listed).unwrap_or_default()
    }

    fn wait_for_partitions(&self, what: &str, condition: impl Fn(&Value) -> bool) -> Result<()> {
        let mut seen = Vec::new();
        wait_until(what, TIMEOUT, || {
            seen = self.partitions();
            seen.len() == 2 && seen.iter().all(&condition)
        })
        .with_context(|| format!("{seen:?}\n{}", self.brokers.log_tails()))
    }

    fn wait_until_in_sync(&self) -> Result<()> {
        self.wait_for_partitions("both replicas to be in sync", |partition| {
            partition["leader"].is_u64() && partition["isr"][1].is_u64()
        })
    }

    fn check_records(&self) -> Result<()> {
        let read =
            self.brokers.ottla("consume t --partition 0 --from-beginning --exit-at-end", "")?;
        ensure!(read.starts_with(RECORDS), "{read:.100}");
        Ok(())
    }
}

fn only_second_partition_has_leader(partition: &Value) -> bool {
    partition["leader"].is_u64() == (partition["partition"] == 1)
}

/// After a broker's clean shutdown, Kafka's controller keeps its replica eligible (in the ELR) even if the log is lost.
#[test]
fn an_eligible_replica_with_a_missing_or_corrupt_log_does_not_lead_and_rejoins() -> Result<()> {
    ensure_java!();
    let mut cluster = MixedCluster::start(2)?;
    for (is_removed, is_other_down) in [(true, false), (false, false), (true, true), (false, true)]
    {
        cluster.brokers[0].stop()?;
        let directory = cluster.log_dirs[0].join("t-0");
        if is_removed {
            std::fs::remove_dir_all(directory)?;
        } else {
            let segment = directory.join("00000000000000000000.log");
            std::fs::File::options().write(true).open(segment)?.set_len(30)?;
        }
        if is_other_down {
            cluster.brokers[1].stop()?;
        }
        cluster.brokers[0].restart()?;
        if is_other_down {
            // The intact partition gets a leader once the broker is unfenced.
            cluster.wait_for_partitions(
                "only the intact replica to lead",
                only_second_partition_has_leader,
            )?;
            cluster.brokers[1].restart()?;
        }
        cluster.wait_until_in_sync()?;
        cluster.check_records()?;
    }
    cluster.brokers[1].stop()?;
    cluster.wait_for_partitions("a new leader", |partition| partition["leader"] == 2)?;
    cluster.check_records()
}

#[test]
fn a_restored_replica_leads_unless_it_was_still_catching_up() -> Result<()> {
    ensure_java!();
    let mut cluster = MixedCluster::start(2)?;
    let has_leader = |partition: &Value| partition["leader"].is_u64();
    let directory = cluster.log_dirs[0].join("t-0");
    let backup = cluster.log_dirs[0].with_file_name("backup");
    cluster.brokers.iter_mut().rev().try_for_each(|broker| broker.stop().map(drop))?;
    std::fs::rename(&directory, &backup)?;
    cluster.brokers[0].restart()?;
    cluster
        .wait_for_partitions("only the intact replica to lead", only_second_partition_has_leader)?;
    cluster.brokers[0].stop()?;
    std::fs::rename(&backup, &directory)?;
    cluster.brokers[0].restart()?;
    cluster.wait_for_partitions("the restored replica to lead", has_leader)?;
    cluster.check_records()?;
    cluster.brokers[1].restart()?;
    cluster.wait_until_in_sync()?;

    // Delete the replica and delay its first fetch, so that it is still empty when the broker shuts down again.
    cluster.brokers[0].stop()?;
    std::fs::remove_dir_all(&directory)?;
    let file = cluster.brokers[0].properties_file();
    let properties = std::fs::read_to_string(&file)?;
    let slow = "replica.fetch.min.bytes=1000000\nreplica.fetch.wait.max.ms=29000\n";
    std::fs::write(&file, format!("{properties}{slow}"))?;
    cluster.brokers[0].restart()?;
    wait_until("an empty replica", TIMEOUT, || directory.exists())?;
    cluster.brokers[0].stop()?;
    let marker = std::fs::read_to_string(cluster.log_dirs[0].join(".kafka_cleanshutdown"))?;
    ensure!(marker.contains("-1"), "the broker would stay in the ELR: {marker}");
    std::fs::write(&file, properties)?;
    cluster.brokers[0].restart()?;
    cluster.wait_until_in_sync()?;
    cluster.check_records()
}

/// The first broker has lost its log. With `min.insync.replicas=1` it is not in the ELR, but an unclean election could
/// still choose it, because it is the first replica in the assignment.
#[test]
fn an_unclean_election_skips_a_missing_log() -> Result<()> {
    ensure_java!();
    let mut cluster = MixedCluster::start(1)?;
    cluster.brokers.ottla("partition move t --to 2,3 --partition 0", "")?;
    cluster.brokers.stop_all()?;
    std::fs::remove_dir_all(cluster.log_dirs[0].join("t-0"))?;
    cluster.brokers[0].restart()?;
    wait_until("an election", TIMEOUT, || {
        // Ignore the result: the election must fail for partition 0, whose log is missing.
        drop(cluster.brokers.ottla("partition elect --unclean t --yes", ""));
        cluster.partitions().iter().any(|partition| partition["leader"].is_u64())
    })?;
    cluster
        .wait_for_partitions("only the intact replica to lead", only_second_partition_has_leader)?;
    cluster.brokers[1].restart()?;
    cluster.wait_until_in_sync()?;
    cluster.check_records()
}

/// Follows the steps in docs/runbook/OttlaPartitionsOffline.md.
#[test]
fn operator_can_elect_one_of_several_truncated_logs() -> Result<()> {
    ensure_java!();
    let mut cluster = MixedCluster::start(2)?;
    let segment = |log_dir: &PathBuf| log_dir.join("t-0/00000000000000000000.log");
    cluster.brokers.stop_all()?;
    let original_len = segment(&cluster.log_dirs[0]).metadata()?.len();
    cluster.brokers.iter_mut().try_for_each(|broker| broker.restart().map(drop))?;
    cluster.wait_until_in_sync()?;
    cluster.brokers.ottla("produce t --partition 0 --acks all", "lost\n")?;
    cluster.brokers.stop_all()?;
    for log_dir in &cluster.log_dirs {
        std::fs::File::options().write(true).open(segment(log_dir))?.set_len(original_len)?;
    }
    cluster.brokers.iter_mut().try_for_each(|broker| broker.restart().map(drop))?;
    cluster.brokers.iter().try_for_each(|it| it.wait_for_log("the replica has lost records", 1))?;
    cluster.wait_for_partitions(
        "only the intact replicas to lead",
        only_second_partition_has_leader,
    )?;
    cluster.brokers[0].stop()?;
    for name in ["recovery-point-offset-checkpoint", "replication-offset-checkpoint"] {
        std::fs::write(cluster.log_dirs[0].join(name), "0\n1\nt 1 0\n")?;
    }
    cluster.brokers[0].restart()?;
    wait_until("an election", TIMEOUT, || {
        cluster.brokers.ottla("partition elect --unclean t --yes", "").is_ok()
    })?;
    cluster.wait_until_in_sync()?;
    cluster.check_records()
}

/// Both disks fill up at once, so each broker hands its leadership to the other without knowing that the other's disk
/// is full too.
#[test]
fn partitions_stay_readable_when_all_disks_fill_up_at_once() -> Result<()> {
    ensure_java!();
    let mut cluster = MixedCluster::with_session_timeout(1, "60000")?;
    if cluster.disks.len() < 2 {
        eprintln!("SKIPPED full disks under Kafka's controller: a tmpfs cannot be mounted here");
        return Ok(());
    }
    cluster.controller.process()?.signal(Signal::STOP)?;
    let mut ballasts = Vec::new();
    for disk in &cluster.disks {
        ballasts.push(DiskFiller::create(disk.path())?);
        ballasts.iter().try_for_each(|ballast| ballast.fill_until_free(0))?;
    }
    let large = "x".repeat(900_000);
    for partition in 0..2 {
        let produce = format!("--timeout 1 produce t --partition {partition} --acks 1");
        ensure!(
            cluster.brokers.ottla(&produce, &large).is_err(),
            "the write to partition {partition} succeeded on a full disk"
        );
    }
    cluster.brokers.iter().try_for_each(|it| it.wait_for_log("No space left on device", 1))?;
    cluster.controller.process()?.signal(Signal::CONT)?;
    cluster.wait_for_partitions("a leader after the handover", |partition| {
        partition["leader"].is_u64() && partition["isr"][1].is_null()
    })?;
    cluster.check_records()?;
    drop(ballasts);
    cluster.wait_until_in_sync()?;
    cluster.brokers.ottla("produce t --acks all", &large).map(drop)
}

#[test]
fn a_broker_without_a_store_for_a_tiered_topic_refuses_to_start_and_changes_nothing() -> Result<()>
{
    ensure_java!();
    let mut cluster = MixedCluster::start(1)?;
    cluster.brokers[0].stop()?;
    let enable = r#"IncrementalAlterConfigs 1 {"resources": [{"resourceType": 2, "resourceName": "t", "configs": [{"name": "remote.storage.enable", "configOperation": 0, "value": "true"}]}]}"#;
    let response =
        ScriptRunner::connect(&cluster.controller)?.execute(&script::parse(enable)?[0], 1)?;
    ensure!(response["responses"][0]["errorCode"] == 0, "{response}");
    let files = ["t-0/00000000000000000000.log", "log-start-offset-checkpoint"];
    let read = |cluster: &MixedCluster| {
        files.map(|name| std::fs::read(cluster.log_dirs[0].join(name)).ok())
    };
    let before = read(&cluster);
    let output = match cluster.brokers[0].restart() {
        Ok(_) => {
            let process = cluster.brokers[0].process()?;
            ensure!(!process.wait(TIMEOUT)?.success());
            process.output()
        }
        Err(error) => format!("{error:#}"),
    };
    ensure!(output.contains("topic t has remote.storage.enable=true"), "{output}");
    ensure!(before[0].is_some() && before == read(&cluster));
    Ok(())
}
