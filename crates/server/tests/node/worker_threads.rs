//! A node's worker threads: many more of them than cores, and a single disk that would block them all.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ottla_client::{
    Client, ClientOptions, Connection, ConnectionOptions, HostPort, OutgoingRecord, Producer,
    ProducerOptions,
};
use ottla_protocol::{FindCoordinatorRequest, HeartbeatRequest};
use ottla_testkit::{
    DiskCall, HungDisk, Node, NodeOptions, TempDir, free_address, responds_to_api_versions,
    run_ottla_at, run_with_timeout, wait_until,
};
use ottla_types::{ErrorCode, PartitionIndex};
use tokio::runtime::Runtime;
use tokio::task::JoinHandle;

use crate::support::{command, http_get, running_node};

const TIMEOUT: Duration = Duration::from_secs(60);

const MIXED_LOAD: &str = "
setup:
  topics:
    grouped: {partitions: 16}
    unsynced: {partitions: 16, configs: {ottla.durability: os, segment.bytes: 1048576}}
    transactional: {partitions: 4}
    queue: {partitions: 4}
client: {linger.ms: 0}
scenarios:
  grouped: {action: e2e, topic: grouped, vus: 16, producers: 8, consumers: 4, group: g, duration: 3s}
  unsynced: {action: e2e, topic: unsynced, vus: 16, producers: 8, subscriptions: 2, duration: 3s, value: {size: 16KiB}}
  transactions: {action: txn, topic: transactional, vus: 4, records: 5, abortRate: 0.2, duration: 3s}
  jobs: {topic: queue, vus: 4, duration: 3s}
  workers: {action: share, topic: queue, vus: 8, duration: 5s}
  metadata: {action: admin, call: metadata, vus: 1, duration: 3s}
";

/// Starts a node with this many workers, and returns it with its HTTP address.
fn start_node(workers: usize, options: NodeOptions) -> Result<(Node, String)> {
    let http = free_address()?;
    let options = options
        .with_property("ottla.worker.threads", &workers.to_string())
        .with_property("ottla.http.listener", &http);
    Ok((running_node(options)?, http))
}

#[test]
fn mixed_load_on_32_workers_passes_all_checks() -> Result<()> {
    // Kafka's sample values must not limit the workers.
    let options = NodeOptions::default()
        .with_property("num.io.threads", "8")
        .with_property("num.network.threads", "3");
    let (mut node, http) = start_node(32, options)?;
    let workers = http_get(&http, "/metrics")?.1.matches("_processor_idle_percent{").count();
    ensure!(workers == 32, "{workers} workers");
    let plan = node.dir().join("mixed.yaml");
    std::fs::write(&plan, MIXED_LOAD)?;
    let mut load = command(&["-b", node.bootstrap(), "load", "run"]);
    let result = run_with_timeout(load.arg(plan), "", 3 * TIMEOUT)?;
    ensure!(result.code == Some(0), "{}{}{}", result.stdout, result.stderr, node.output_tail());
    node.stop().map(drop)
}

/// A broker with one log directory, and twice as many producers as workers.
struct SingleDiskBroker {
    node: Node,
    http: String,
    workers: usize,
    runtime: Runtime,
    _metadata_dir: TempDir,
}

impl SingleDiskBroker {
    fn start(workers: usize) -> Result<Self> {
        let metadata_dir = TempDir::new("metadata")?;
        let options = NodeOptions::default()
            .with_property("metadata.log.dir", &metadata_dir.path().display().to_string())
            // Without a flusher that writes, every blocked thread is one that serves a request.
            .with_property("ottla.durability", "os")
            .with_property("ottla.log.dir.hang.timeout.ms", "600000");
        let (node, http) = start_node(workers, options)?;
        let partitions = (2 * workers).to_string();
        run_ottla_at(node.bootstrap(), &["topic", "create", "t", "--partitions", &partitions], "")?;
        run_ottla_at(node.bootstrap(), &["topic", "create", "idle"], "")?;
        run_ottla_at(node.bootstrap(), &["produce", "idle"], "cached\n")?;
        let runtime = Runtime::new()?;
        let broker = Self { node, http, workers, runtime, _metadata_dir: metadata_dir };
        wait_until("the group coordinator", TIMEOUT, || broker.heartbeat().is_ok())?;
        Ok(broker)
    }

    /// Succeeds if the heartbeat reaches the group coordinator.
    fn heartbeat(&self) -> Result<()> {
        self.runtime.block_on(async {
            let (address, options) = (self.node.bootstrap().parse()?, ConnectionOptions::default());
            let connection = Connection::open(address, &options).await?;
            let coordinator_keys = vec!["g".into()];
            connection
                .send(&FindCoordinatorRequest { coordinator_keys, ..Default::default() })
                .await?;
            let request = HeartbeatRequest {
                group_id: "g".into(),
                member_id: "m".into(),
                ..Default::default()
            };
            let code = connection.send(&request).await?.error_code;
            ensure!(code == ErrorCode::UnknownMemberId.code(), "error code {code}");
            Ok(())
        })
    }

    /// Blocks all writes, and sends a record to each of the first `partitions`, each on its own connection.
    fn block_writes(
        &mut self,
        partitions: usize,
    ) -> Result<(HungDisk, Vec<JoinHandle<Result<()>>>)> {
        let (pid, dir) = (self.node.process()?.pid(), self.node.data_dir());
        let hang = HungDisk::start(pid, &dir, &[DiskCall::Write])?;
        let options = ClientOptions::new(HostPort::parse_list(self.node.bootstrap())?);
        let write = |index| {
            let options = options.clone();
            self.runtime.spawn(async move {
                let mut producer = Producer::new(Client::new(options), ProducerOptions::default());
                let (value, partition) = (Some("record".into()), Some(PartitionIndex(index)));
                let record = OutgoingRecord { value, partition, ..Default::default() };
                producer.send("t", record).await?.await??;
                Ok(())
            })
        };
        Ok((hang, (0..u32::try_from(partitions)?).map(write).collect()))
    }

    fn finish_writes(&self, hang: HungDisk, writes: Vec<JoinHandle<Result<()>>>) -> Result<()> {
        hang.end()?;
        writes.into_iter().try_for_each(|write| self.runtime.block_on(write)?)
    }

    fn check_responds_while_writes_are_blocked(mut self) -> Result<()> {
        let (hang, writes) = self.block_writes(2 * self.workers)?;
        wait_until("more blocked writes than workers", TIMEOUT, || {
            self.workers < hang.blocked_threads()
        })
        .with_context(|| format!("{} blocked", hang.blocked_threads()))?;
        let bootstrap = self.node.bootstrap();
        ensure!(responds_to_api_versions(bootstrap, TIMEOUT));
        ensure!(http_get(&self.http, "/readyz")?.0 == 200);
        self.heartbeat()?;
        let consume = ["consume", "idle", "--from-beginning", "--exit-at-end"];
        ensure!(run_ottla_at(bootstrap, &consume, "")? == "cached\n");
        self.finish_writes(hang, writes)?;
        self.node.stop().map(drop)
    }
}

#[test]
fn large_broker_responds_while_its_only_disk_hangs() -> Result<()> {
    SingleDiskBroker::start(8)?.check_responds_while_writes_are_blocked()
}

#[test]
fn small_broker_responds_while_its_writes_stall_repeatedly() -> Result<()> {
    const STALL: Duration = Duration::from_millis(200);
    let mut broker = SingleDiskBroker::start(2)?;
    let (hang, writes) = broker.block_writes(1)?;
    wait_until("a blocked write", TIMEOUT, || 0 < hang.blocked_threads())?;
    let blocked_since = Instant::now();
    wait_until("the write to count as stalled", TIMEOUT, || STALL < blocked_since.elapsed())?;
    broker.finish_writes(hang, writes)?;
    broker.check_responds_while_writes_are_blocked()
}
