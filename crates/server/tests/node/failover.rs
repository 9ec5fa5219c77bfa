//! Crash detection and heartbeats. In the tests of crash detection, the session timeout is longer than they wait, so it
//! cannot be what fences a broker.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_client::{
    Client, ClientOptions, Connection, ConnectionOptions, HostPort, OutgoingRecord, Producer,
    ProducerOptions,
};
use ottla_protocol::offset_fetch_request::{OffsetFetchRequest, OffsetFetchRequestGroup};
use ottla_protocol::{EndTxnRequest, FindCoordinatorRequest};
use ottla_testkit::{Cluster, Node, NodeKind, NodeOptions, Signal, wait_until};
use ottla_types::ErrorCode;

use crate::brokers::{formatted_broker, start_broker, start_controllers};
use crate::support::{binary, check_failure, create_assigned_topic, metric, run_ok, run_ottla};

const TIMEOUT: Duration = Duration::from_secs(60);
const LONG_SESSION: (&str, &str) = ("broker.session.timeout.ms", "600000");
const CRASHES: &str = "ottla_controller_crashed_brokers_total";

fn start_cluster() -> Result<Cluster> {
    binary();
    let cluster = Cluster::start(3, &[&format!("{}={}", LONG_SESSION.0, LONG_SESSION.1)])?;
    cluster.create_topic("t", 3, 3)?;
    cluster.wait_in_sync("t")?;
    Ok(cluster)
}

fn produce_to_all_partitions(cluster: &Cluster) -> Result<()> {
    ["0", "1", "2"].into_iter().try_for_each(|partition| {
        cluster.run_ottla(&["produce", "t", "--partition", partition], "record\n").map(drop)
    })
}

#[test]
fn writes_resume_after_a_broker_or_the_active_controller_is_killed() -> Result<()> {
    let cluster = start_cluster()?;
    for kills_controller in [false, true] {
        let controller = cluster.quorum_leader(1).context("no active controller")?;
        let victim = if kills_controller { controller } else { controller % 3 + 1 };
        cluster.kill9(victim)?;
        produce_to_all_partitions(&cluster)?;
        let controller = cluster.quorum_leader(victim % 3 + 1).context("no active controller")?;
        ensure!(metric(&cluster, controller, CRASHES) == Some(1.0));
        cluster.start_node(victim)?;
        cluster.wait_ready()?;
        cluster.wait_in_sync("t")?;
    }
    cluster.stop()
}

#[test]
fn broken_connections_and_a_pause_fence_no_broker() -> Result<()> {
    simulated!();

    let cluster = start_cluster()?;
    let controller = cluster.quorum_leader(1).context("no active controller")?;
    let victim = controller % 3 + 1;
    let offset = "kafka_controller_kafkacontroller_lastcommittedrecordoffset";
    let committed = || metric(&cluster, controller, offset).unwrap_or_default();
    for is_paused in [false, true] {
        if is_paused {
            cluster.pause(victim)?;
        }
        cluster.inject_fault(&format!("break/{victim}"))?;
        // An idle controller commits a record every 500 ms, so this outlasts the grace period.
        let start = committed();
        wait_until("the controller's no-op records", TIMEOUT, || start + 4.0 <= committed())?;
        cluster.inject_fault("heal")?;
        if is_paused {
            cluster.resume(victim)?;
        }
        produce_to_all_partitions(&cluster)?;
    }
    ensure!(cluster.node_ids().iter().all(|node| metric(&cluster, *node, CRASHES) == Some(0.0)));
    cluster.stop()
}

#[test]
fn restarted_broker_registers_at_once_but_a_copy_of_a_running_one_does_not() -> Result<()> {
    simulated!();

    let options = NodeOptions::default().with_property(LONG_SESSION.0, LONG_SESSION.1);
    let controllers = start_controllers(1, &options)?;
    let mut broker = start_broker(11, &controllers[0], options.clone())?;
    broker.kill9()?;
    broker.start_with_timeout(NodeKind::Ottla, TIMEOUT)?;

    let impatient = options.with_property("initial.broker.registration.timeout.ms", "3000");
    let mut copy = formatted_broker(11, &controllers[0], impatient)?;
    let meta = "meta.properties";
    std::fs::copy(broker.data_dir().join(meta), copy.data_dir().join(meta))?;
    broker.process()?.signal(Signal::STOP)?;
    let error = copy.start_as(NodeKind::Ottla).err().context("the copy has registered")?;
    ensure!(format!("{error:#}").contains("two brokers have the same node.id"), "{error:#}");
    broker.process()?.signal(Signal::CONT)?;
    broker.ottla("topic create t", "").map(drop)
}

#[test]
fn forwarded_request_times_out_with_an_error_response() -> Result<()> {
    simulated!();

    let mut controllers = start_controllers(1, &NodeOptions::default())?;
    let broker = start_broker(11, &controllers[0], NodeOptions::default())?;
    controllers[0].kill9()?;
    let result = run_ottla(&["-b", broker.bootstrap(), "--timeout", "27", "topic", "create", "t"])?;
    check_failure("topic create", &result, 4, &["timed out waiting for the active controller"])
}

#[test]
fn stable_offsets_and_fatal_transaction_errors_need_the_controller_or_the_followers() -> Result<()>
{
    simulated!();

    let options = NodeOptions::default().with_property(LONG_SESSION.0, LONG_SESSION.1);

    let mut controllers = start_controllers(1, &options)?;
    let broker = start_broker(11, &controllers[0], options.clone())?;
    let mut follower = start_broker(12, &controllers[0], options)?;
    for topic in ["__consumer_offsets", "__transaction_state"] {
        create_assigned_topic(broker.bootstrap(), topic, "11:12", "")?;
    }

    broker.ottla("topic create t", "")?;
    let commit = ["group", "reset-offsets", "g", "-t", "t", "--to-earliest", "--yes"];
    run_ok(&[&["-b", broker.bootstrap()], &commit[..]].concat(), "")?;
    let runtime = tokio::runtime::Runtime::new()?;
    let address = broker.bootstrap().parse()?;
    let connection = runtime.block_on(Connection::open(address, &ConnectionOptions::default()))?;
    let fetch = |require_stable| {
        let group =
            OffsetFetchRequestGroup { group_id: "g".into(), topics: None, ..Default::default() };
        let request =
            OffsetFetchRequest { groups: vec![group], require_stable, ..Default::default() };
        let response = runtime.block_on(connection.send(&request)).ok()?;
        ErrorCode::from_code(response.groups[0].error_code)
    };
    let commit_unknown_transaction = || {
        let coordinator_keys = vec!["id".into()];
        let find = FindCoordinatorRequest { key_type: 1, coordinator_keys, ..Default::default() };
        runtime.block_on(connection.send(&find)).ok()?;
        let request = EndTxnRequest { transactional_id: "id".into(), ..Default::default() };
        ErrorCode::from_code(runtime.block_on(connection.send(&request)).ok()?.error_code)
    };
    wait_until("the transaction coordinator", TIMEOUT, || {
        commit_unknown_transaction() == Some(ErrorCode::InvalidProducerIdMapping)
    })?;
    let mut transactional = ProducerOptions::default();
    transactional.transactional_id = Some("valid".to_owned());
    let mut producer = runtime.block_on(async {
        let client = Client::new(ClientOptions::new(HostPort::parse_list(broker.bootstrap())?));
        let mut producer = Producer::new(client, transactional);
        producer.send("t", OutgoingRecord::default()).await?.await??;
        anyhow::Ok(producer)
    })?;
    ensure!(fetch(true) == Some(ErrorCode::None));
    controllers[0].process()?.signal(Signal::STOP)?;
    follower.process()?.signal(Signal::STOP)?;
    wait_until("the lease to expire", TIMEOUT, || fetch(true) == Some(ErrorCode::NotCoordinator))?;
    ensure!(fetch(false) == Some(ErrorCode::None));
    ensure!(commit_unknown_transaction() == Some(ErrorCode::NotCoordinator));

    follower.process()?.signal(Signal::CONT)?;
    wait_until("the follower's fetches", TIMEOUT, || fetch(true) == Some(ErrorCode::None))?;
    ensure!(
        (0..3).all(|_| fetch(true) == Some(ErrorCode::None)),
        "an idle follower must confirm too"
    );
    wait_until("the fatal error", TIMEOUT, || {
        commit_unknown_transaction() == Some(ErrorCode::InvalidProducerIdMapping)
    })?;
    runtime.block_on(producer.commit())?;

    follower.process()?.signal(Signal::STOP)?;
    controllers[0].process()?.signal(Signal::CONT)?;
    wait_until("a new lease", TIMEOUT, || fetch(true) == Some(ErrorCode::None))
}

/// Forwards connections to a controller, and can discard what a broker sends on its heartbeat connections.
#[derive(Default)]
struct HeartbeatProxy {
    heartbeat_connections: AtomicUsize,
    /// The heartbeat connections up to this number are silenced.
    silenced: AtomicUsize,
}

impl HeartbeatProxy {
    fn start(listener: TcpListener, controller: String) -> Arc<Self> {
        let proxy = Arc::new(Self::default());
        let shared = proxy.clone();
        std::thread::spawn(move || {
            for broker in listener.incoming().map_while(Result::ok) {
                let Ok(controller) = TcpStream::connect(&controller) else { continue };
                let proxy = shared.clone();
                std::thread::spawn(move || proxy.forward(&broker, &controller));
            }
        });
        proxy
    }

    fn forward(&self, mut broker: &TcpStream, mut controller: &TcpStream) {
        std::thread::scope(|scope| {
            scope.spawn(move || std::io::copy(&mut controller, &mut broker));
            let (mut buffer, mut number) = ([0; 4096], None);
            while let Ok(length @ 1..) = broker.read(&mut buffer) {
                let sent = &buffer[..length];
                if number.is_none() && String::from_utf8_lossy(sent).contains("-heartbeat") {
                    number = Some(self.heartbeat_connections.fetch_add(1, Ordering::SeqCst) + 1);
                }
                let is_silenced =
                    number.is_some_and(|it| it <= self.silenced.load(Ordering::SeqCst));
                if !is_silenced && controller.write_all(sent).is_err() {
                    break;
                }
            }
            controller.shutdown(Shutdown::Both).ok();
        });
    }
}

#[test]
fn silently_dropped_heartbeat_connection_fences_no_broker() -> Result<()> {
    simulated!();

    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?;
    let advertised = format!("CONTROLLER://{address}");
    let voters = format!("1@{address}");
    let options = NodeOptions::default()
        .with_property("broker.session.timeout.ms", "9000")
        .with_property("controller.quorum.voters", &voters);
    binary();
    let role = |name, id| {
        options.clone().with_property("process.roles", name).with_property("node.id", id)
    };
    let mut controller =
        Node::prepare(role("controller", "1").with_property("advertised.listeners", &advertised))?;
    let proxy = HeartbeatProxy::start(listener, controller.controller_address().to_owned());
    let mut broker = Node::prepare(role("broker", "11"))?;
    for node in [&mut controller, &mut broker] {
        node.format(NodeKind::Ottla)?;
        node.start_as(NodeKind::Ottla)?;
    }
    let connections = || proxy.heartbeat_connections.load(Ordering::SeqCst);
    let before = connections();
    proxy.silenced.store(before, Ordering::SeqCst);
    wait_until("a new heartbeat connection", TIMEOUT, || before < connections())?;
    broker.ottla("topic create t", "")?;
    let log = broker.process()?.output();
    ensure!(log.matches("has been unfenced").count() == 1, "{log}");
    Ok(())
}
