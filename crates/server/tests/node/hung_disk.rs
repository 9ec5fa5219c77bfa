//! A disk that stops responding: the broker stays registered, and its other disks keep working.

use std::io::Read as _;
use std::net::TcpStream;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_client::{
    Client, ClientOptions, Connection, ConnectionOptions, HostPort, OutgoingRecord, Producer,
    ProducerOptions,
};
use ottla_protocol::alter_replica_log_dirs_request::{
    AlterReplicaLogDir, AlterReplicaLogDirTopic, AlterReplicaLogDirsRequest,
};
use ottla_protocol::offset_fetch_request::{OffsetFetchRequest, OffsetFetchRequestGroup};
use ottla_testkit::{
    DiskCall, Node, NodeOptions, TempDir, free_address, responds_to_api_versions, run_with_timeout,
    wait_for, wait_until,
};
use ottla_types::{ErrorCode, PartitionIndex};
use serde_json::Value;

use crate::brokers::{start_broker, start_controllers};
use crate::disk_hang::DiskHang;
use crate::support::{command, create_assigned_topic, http_get, run_json, run_ok};

const TIMEOUT: Duration = Duration::from_secs(60);
/// Broker 11 has the hung disk. It leads the first half of the partitions, and follows the others.
const ASSIGNMENT: &str = "11:12,11:12,11:12,11:12,12:11,12:11,12:11,12:11";
const PARTITIONS: usize = 8;
/// One group for each of the two offsets partitions, which broker 11 leads and keeps on different disks.
const GROUPS: [&str; 2] = ["a", "b"];
const COMMIT: [&str; 6] = ["group", "reset-offsets", "-t", "t", "--to-earliest", "--yes"];

struct HungDiskScenario {
    controller: Node,
    broker: Node,
    peer: Node,
    /// The first log directory of `broker`.
    bad_dir: PathBuf,
    http: String,
    _disks: TempDir,
}

impl HungDiskScenario {
    fn start(log_dirs: &[&str], session_timeout_ms: &str) -> Result<Self> {
        let options = NodeOptions::default()
            .with_property("broker.session.timeout.ms", session_timeout_ms)
            .with_property("broker.heartbeat.interval.ms", "500")
            .with_property("ottla.log.dir.hang.timeout.ms", "4000")
            // A lagging follower must not be what ends a stall.
            .with_property("replica.lag.time.max.ms", "600000");
        let mut controllers = start_controllers(1, &options)?;
        let disks = TempDir::new("disks")?;
        let path = |name: &&str| disks.path().join(name).display().to_string();
        let http = free_address()?;
        let mut own = options
            .clone()
            .with_property("log.dirs", &Vec::from_iter(log_dirs.iter().map(path)).join(","))
            .with_property("metadata.log.dir", &path(&"metadata"))
            .with_property("ottla.http.listener", &http);
        own.environment.push(("TOKIO_WORKER_THREADS".to_owned(), "2".to_owned()));
        let broker = start_broker(11, &controllers[0], own)?;
        let peer = start_broker(12, &controllers[0], options)?;
        let bad_dir = disks.path().join(log_dirs[0]);
        let cluster =
            Self { controller: controllers.remove(0), broker, peer, bad_dir, http, _disks: disks };
        cluster.create_topic("t", ASSIGNMENT)?;
        (0..PARTITIONS).try_for_each(|partition| cluster.produce(partition, "before\n"))?;
        cluster.create_topic("__consumer_offsets", "11:12,11:12")?;
        cluster.commit_offsets()?;
        Ok(cluster)
    }

    fn run(&self, arguments: &[&str], stdin: &str) -> Result<String> {
        run_ok(&[&["-b", self.peer.bootstrap(), "--timeout", "25"], arguments].concat(), stdin)
    }

    fn create_topic(&self, topic: &str, assignment: &str) -> Result<()> {
        create_assigned_topic(self.peer.bootstrap(), topic, assignment, "")
    }

    fn produce(&self, partition: usize, line: &str) -> Result<()> {
        self.run(&["produce", "t", "--partition", &partition.to_string()], line).map(drop)
    }

    fn commit_offsets(&self) -> Result<()> {
        GROUPS
            .iter()
            .try_for_each(|group| self.run(&[&COMMIT[..], &[group]].concat(), "").map(drop))
    }

    /// Moves an idle follower replica of broker 11 from the good disk to the bad one.
    fn move_follower_to_bad_disk(&self) -> Result<()> {
        let mut on_good_disk = (PARTITIONS / 2..PARTITIONS).filter(|it| !self.is_on_bad_disk(*it));
        let (moved, other) =
            on_good_disk.next().zip(on_good_disk.next()).context("no followers")?;
        let partitions = vec![i32::try_from(moved)?];
        let topics = vec![AlterReplicaLogDirTopic { name: "t".into(), partitions }];
        let path = self.bad_dir.to_string_lossy().as_ref().into();
        let request =
            AlterReplicaLogDirsRequest { dirs: vec![AlterReplicaLogDir { path, topics }] };
        tokio::runtime::Runtime::new()?.block_on(async {
            let (address, options) =
                (self.broker.bootstrap().parse()?, ConnectionOptions::default());
            anyhow::Ok(Connection::open(address, &options).await?.send(&request).await?)
        })?;
        wait_until("the move", TIMEOUT, || self.is_on_bad_disk(moved))?;
        // The fetcher of the good disk notices the move between two fetches.
        (0..2).try_for_each(|_| self.produce(other, "moved\n"))
    }

    fn is_on_bad_disk(&self, partition: usize) -> bool {
        self.bad_dir.join(format!("t-{partition}")).exists()
    }

    /// The partitions in whose ISR broker 11 is.
    fn in_sync(&self) -> Option<Vec<usize>> {
        let described = run_json(&["-b", self.peer.bootstrap(), "topic", "describe", "t"]).ok()?;
        let partitions = described.get(0).unwrap_or(&described)["partitions"].as_array()?;
        let has_broker =
            |it: &Value| it["isr"].as_array().is_some_and(|isr| isr.contains(&11.into()));
        Some((0..PARTITIONS).filter(|index| has_broker(&partitions[*index])).collect())
    }

    /// Starts a hang, and writes to each partition on that disk, ignoring the results.
    fn hang(&mut self, calls: &'static [DiskCall]) -> Result<DiskHang> {
        let hang = DiskHang::start(self.broker.process()?.pid(), &self.bad_dir, calls)?;
        let bootstrap = self.peer.bootstrap();
        std::thread::scope(|scope| {
            for group in GROUPS {
                let options = ["-b", bootstrap, "--timeout", "3"];
                let mut commit = command(&[&options[..], &COMMIT, &[group]].concat());
                scope.spawn(move || run_with_timeout(&mut commit, "", TIMEOUT));
            }
            for partition in (0..PARTITIONS).filter(|partition| self.is_on_bad_disk(*partition)) {
                let partition = partition.to_string();
                let arguments = ["-b", bootstrap, "--timeout", "3", "produce", "t", "--partition"];
                let mut produce = command(&[&arguments[..], &[&partition]].concat());
                scope.spawn(move || run_with_timeout(&mut produce, "unknown\n", TIMEOUT));
            }
        });
        wait_until("a blocked thread", TIMEOUT, || 0 < hang.blocked_threads())?;
        Ok(hang)
    }

    /// Ends the hang, and checks that broker 11 catches up and was never fenced.
    fn recover(mut self, hang: DiskHang) -> Result<()> {
        hang.end()?;
        wait_until("all replicas to be in sync", TIMEOUT, || {
            self.in_sync().is_some_and(|partitions| partitions.len() == PARTITIONS)
        })
        .with_context(|| self.broker.output_tail())?;
        let log = self.broker.process()?.output();
        ensure!(log.matches("has been unfenced").count() == 1, "{log}");
        ensure!(log.contains("the log directory responds again"), "{log}");
        // Broker 11 must have every acknowledged record.
        self.peer.stop()?;
        let records = self.broker.consume("t")?;
        let count = |text| records.lines().filter(|line| *line == text).count();
        ensure!((count("before"), count("during")) == (PARTITIONS, PARTITIONS), "{records}");
        self.broker.stop()?;
        self.controller.stop().map(drop)
    }
}

fn check_one_of_two_disks(calls: &'static [DiskCall]) -> Result<()> {
    let mut cluster = HungDiskScenario::start(&["bad", "good"], "9000")?;
    cluster.move_follower_to_bad_disk()?;
    let healthy = Vec::from_iter((0..PARTITIONS).filter(|it| !cluster.is_on_bad_disk(*it)));
    ensure!(healthy.len() == PARTITIONS / 2 - 1, "{healthy:?}");
    let hang = cluster.hang(calls)?;
    healthy.iter().try_for_each(|partition| cluster.produce(*partition, "during\n"))?;
    wait_until("the replicas on the hung disk to leave the ISR", TIMEOUT, || {
        cluster.in_sync().as_ref() == Some(&healthy)
    })
    .with_context(|| cluster.broker.output_tail())?;
    let mut moved = (0..PARTITIONS).filter(|partition| !healthy.contains(partition));
    moved.try_for_each(|partition| cluster.produce(partition, "during\n"))?;
    // The broker still applies metadata, and creates the new partition on the healthy disk.
    cluster.create_topic("new", "11")?;
    cluster.run(&["produce", "new"], "record\n")?;
    cluster.commit_offsets()?;
    let (status, health) = http_get(&cluster.http, "/healthz")?;
    ensure!(status != 200 && health.contains("hung log directories: 1"), "{status} {health}");
    let (_, metrics) = http_get(&cluster.http, "/metrics")?;
    let hung = metrics.lines().filter(|line| line.starts_with("ottla_log_directory_hung{"));
    ensure!(hung.filter(|line| line.ends_with(" 1")).count() == 1);
    cluster.recover(hang)
}

#[test]
fn healthy_disk_keeps_working_while_all_calls_on_another_hang() -> Result<()> {
    check_one_of_two_disks(&DiskCall::ALL)
}

#[test]
fn healthy_disk_keeps_working_while_syncs_on_another_hang() -> Result<()> {
    simulated!();

    check_one_of_two_disks(&[DiskCall::Sync])
}

#[test]
fn broker_stays_registered_while_all_request_threads_are_blocked() -> Result<()> {
    simulated!();

    let mut cluster = HungDiskScenario::start(&["bad"], "3000")?;
    let hang = cluster.hang(&DiskCall::ALL)?;
    // This takes the hang timeout, which is longer than the session timeout.
    wait_for("the broker to leave every ISR", TIMEOUT, || cluster.in_sync().filter(Vec::is_empty))
        .with_context(|| cluster.broker.output_tail())?;
    ensure!(2 <= hang.blocked_threads());
    (0..PARTITIONS).try_for_each(|partition| cluster.produce(partition, "during\n"))?;
    cluster.recover(hang)
}

#[test]
fn broker_is_fenced_while_its_metadata_disk_hangs() -> Result<()> {
    simulated!();

    let mut cluster = HungDiskScenario::start(&["data"], "3000")?;
    let metadata_dir = cluster.bad_dir.with_file_name("metadata");
    let mut idle_client = TcpStream::connect(cluster.broker.bootstrap())?;
    idle_client.set_read_timeout(Some(TIMEOUT))?;
    let hang = DiskHang::start(cluster.broker.process()?.pid(), &metadata_dir, &DiskCall::ALL)?;
    wait_for("the broker to leave every ISR", TIMEOUT, || cluster.in_sync().filter(Vec::is_empty))?;
    let log = cluster.broker.process()?.output();
    ensure!(log.contains("keeps this broker from applying cluster metadata"), "{log}");
    ensure!(idle_client.read(&mut [0])? == 0, "the connection must be closed");
    ensure!(!responds_to_api_versions(cluster.broker.bootstrap(), TIMEOUT));
    hang.end()?;
    wait_until("all replicas to be in sync", TIMEOUT, || {
        cluster.in_sync().is_some_and(|partitions| partitions.len() == PARTITIONS)
    })
}

#[test]
fn producer_whose_write_is_blocked_does_not_wait_for_its_request_timeout() -> Result<()> {
    simulated!();

    let cluster = HungDiskScenario::start(&["bad", "good"], "9000")?;
    let mut options = ClientOptions::new(HostPort::parse_list(cluster.peer.bootstrap())?);
    options.connection.request_timeout = 10 * TIMEOUT;
    let _hang = DiskHang::start(cluster.broker.pid()?, &cluster.bad_dir, &DiskCall::ALL)?;

    tokio::runtime::Runtime::new()?.block_on(async {
        let mut producer = Producer::new(Client::new(options), ProducerOptions::default());
        tokio::time::timeout(TIMEOUT, send_to_all_partitions(&mut producer, "during")).await?
    })
}

/// Sends one record to each partition, in the producer's current transaction.
async fn send_to_all_partitions(producer: &mut Producer, value: &'static str) -> Result<()> {
    for index in 0..u32::try_from(PARTITIONS)? {
        let (value, partition) = (Some(value.into()), Some(PartitionIndex(index)));
        producer
            .send("t", OutgoingRecord { value, partition, ..Default::default() })
            .await?
            .await??;
    }
    Ok(())
}

#[test]
fn transactions_complete_while_their_markers_and_one_coordinator_hang() -> Result<()> {
    simulated!();

    let mut cluster = HungDiskScenario::start(&["bad", "good"], "9000")?;
    // As with the groups, the two ids have their coordinators on different disks of broker 11.
    cluster.create_topic("__transaction_state", "11:12,11:12")?;
    let runtime = tokio::runtime::Runtime::new()?;
    let mut producers = Vec::new();
    for id in GROUPS {
        let _entered = runtime.enter();
        let mut options = ClientOptions::new(HostPort::parse_list(cluster.peer.bootstrap())?);
        options.connection.request_timeout = Duration::from_secs(5);
        options.api_timeout = TIMEOUT;
        let mut transactional = ProducerOptions::default();
        transactional.transactional_id = Some(id.to_owned());
        let mut producer = Producer::new(Client::new(options), transactional);
        runtime.block_on(send_to_all_partitions(&mut producer, "first"))?;
        producers.push(producer);
    }
    let hang = DiskHang::start(cluster.broker.process()?.pid(), &cluster.bad_dir, &DiskCall::ALL)?;
    let tasks = producers.into_iter().map(|mut producer| {
        runtime.spawn(async move {
            producer.commit().await?;
            send_to_all_partitions(&mut producer, "second").await?;
            anyhow::Ok(producer.commit().await?)
        })
    });
    for task in Vec::from_iter(tasks) {
        runtime.block_on(task)?.with_context(|| cluster.broker.output_tail())?;
    }
    let consume = ["consume", "t", "--from-beginning", "--exit-at-end", "--read-committed"];
    let is_complete = || {
        let records = cluster.run(&consume, "").unwrap_or_default();
        let count = |text| records.lines().filter(|line| *line == text).count();
        (count("first"), count("second")) == (2 * PARTITIONS, 2 * PARTITIONS)
    };
    wait_until("all records to be committed", TIMEOUT, is_complete)?;
    hang.end()
}

#[test]
fn resigned_coordinator_serves_no_offsets_while_it_cannot_apply_metadata() -> Result<()> {
    simulated!();

    let mut cluster = HungDiskScenario::start(&["bad", "good"], "600000")?;
    cluster.create_topic("deleted", "11:12,11:12")?;
    let runtime = tokio::runtime::Runtime::new()?;
    let address = cluster.broker.bootstrap().parse()?;
    let connection = runtime.block_on(Connection::open(address, &ConnectionOptions::default()))?;
    let hang = DiskHang::start(cluster.broker.process()?.pid(), &cluster.bad_dir, &DiskCall::ALL)?;
    cluster.run(&["topic", "delete", "deleted", "--yes"], "")?;
    wait_until("the deletion to block", TIMEOUT, || 0 < hang.blocked_threads())?;
    // This write makes the directory count as hung.
    let partition =
        (0..PARTITIONS).find(|it| cluster.is_on_bad_disk(*it)).context("no partition")?;
    let arguments = ["--timeout", "3", "produce", "t", "--partition", &partition.to_string()];
    let mut produce = command(&[&["-b", cluster.peer.bootstrap()], &arguments[..]].concat());
    run_with_timeout(&mut produce, "unknown\n", TIMEOUT)?;
    wait_until("new leaders", TIMEOUT, || {
        cluster.in_sync().is_some_and(|it| it.len() < PARTITIONS)
    })?;
    let group = |id: &str| OffsetFetchRequestGroup { group_id: id.into(), ..Default::default() };
    let groups = Vec::from(GROUPS.map(group));
    let request = OffsetFetchRequest { groups, require_stable: true, ..Default::default() };
    let response = runtime.block_on(connection.send(&request))?;
    let mut codes = Vec::from_iter(response.groups.iter().map(|group| group.error_code));
    codes.sort_unstable();
    ensure!(codes == [0, ErrorCode::NotCoordinator.code()], "{codes:?}");
    hang.end()
}
