//! Rules of replication, crash detection and the coordinators that random faults rarely test. The scenarios hold back a
//! link or a disk, and send single requests.

mod crash_detection;
mod hung_metadata;
mod hung_moves;
mod isr;
mod share_groups;
mod streams_groups;
mod transactions;

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_client::{Connection, ConnectionOptions, Request};
use ottla_protocol::metadata_response::MetadataResponseTopic;
use ottla_protocol::{MetadataRequest, MetadataResponse};
use ottla_sim_os::{Control, DiskState, LinkState};
use ottla_testkit::{
    Node, NodeKind, NodeOptions, Role, free_address, http_get, wait_for, wait_until,
};
use ottla_types::ErrorCode;
use tokio::runtime::Runtime;

use crate::support::node_set;

const TIMEOUT: Duration = Duration::from_secs(30);

/// Far longer than the nodes need to react to anything.
const REACTION_TIME: Duration = Duration::from_secs(1);

/// The id of the controller. Each node's id is also that of its simulated host.
const CONTROLLER: u32 = 1;

/// The member epoch with which a member leaves its group.
const LEAVE_EPOCH: i32 = -1;

/// No session expires, and no disk counts as hung. `settings` are further `KEY=VALUE` pairs, separated by spaces.
fn options(settings: &str) -> NodeOptions {
    let patient = "broker.session.timeout.ms=600000 ottla.log.dir.hang.timeout.ms=600000";
    let pairs = patient.split(' ').chain(settings.split(' ')).filter_map(|it| it.split_once('='));

    pairs.fold(NodeOptions::default(), |options, (key, value)| options.with_property(key, value))
}

/// Starts the controller, and brokers 11 and 12.
fn start_cluster(settings: &str) -> Result<[Node; 3]> {
    let mut controller = node_set(1, Role::Controller, &options(settings)).prepare()?.remove(0);
    format_and_start(&mut controller, CONTROLLER)?;

    let first = start_broker(11, &controller, settings)?;
    let second = start_broker(12, &controller, settings)?;
    Ok([controller, first, second])
}

fn start_broker(id: u32, controller: &Node, settings: &str) -> Result<Node> {
    let options = options(settings).for_broker_of(controller);
    let mut broker = Node::prepare(options.with_property("node.id", &id.to_string()))?;

    format_and_start(&mut broker, id)?;
    Ok(broker)
}

/// Gives the node a disk and an HTTP listener.
fn format_and_start(node: &mut Node, host: u32) -> Result<()> {
    node.set_property("ottla.http.listener", &free_address()?)?;
    std::fs::create_dir_all(node.data_dir())?;
    Control::Mount(host, node.data_dir(), 64 << 20).apply()?;

    node.format(NodeKind::Ottla)?;
    start_on_host(node, host)
}

/// The value of the first series with this name.
pub(crate) fn metric(node: &Node, name: &str) -> Result<f64> {
    let config = std::fs::read_to_string(node.properties_file())?;
    let address = config.lines().find_map(|line| line.strip_prefix("ottla.http.listener="));

    let (_, page) = http_get(address.context("no HTTP listener")?, "/metrics")?;
    let value = page.lines().find_map(|line| line.strip_prefix(name)?.rsplit(' ').next());
    Ok(value.with_context(|| format!("{name} is missing"))?.parse()?)
}

fn start_on_host(node: &mut Node, host: u32) -> Result<()> {
    Control::SpawnOn(host).apply()?;
    node.start_as(NodeKind::Ottla)?;
    Control::SpawnOn(0).apply()
}

fn set_link(from: u32, to: u32, state: LinkState) -> Result<()> {
    Control::SetLink(from, to, state).apply()
}

fn set_disk(node: &Node, state: DiskState) -> Result<()> {
    Control::SetDisk(node.data_dir(), state).apply()
}

/// Lets the nodes run for this much simulated time.
fn advance(time: Duration) {
    assert!(ottla_sim_os::is_simulated());
    std::thread::park_timeout(time);
}

fn ensure_code(actual: i16, expected: ErrorCode) -> Result<()> {
    let actual = ErrorCode::from_code(actual);

    ensure!(actual == Some(expected), "got {actual:?} instead of {expected:?}");
    Ok(())
}

struct BlockingConnection {
    connection: Connection,
    runtime: Runtime,
}

impl BlockingConnection {
    fn open(node: &Node) -> Result<Self> {
        let mut options = ConnectionOptions::default();
        options.request_timeout = 3 * REACTION_TIME;

        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let connection = runtime.block_on(Connection::open(node.bootstrap().parse()?, &options))?;
        Ok(Self { connection, runtime })
    }

    fn send<Q: Request>(&self, request: &Q) -> Result<Q::Response> {
        Ok(self.runtime.block_on(self.connection.send(request))?)
    }

    /// Repeats a request while its response has a retriable error.
    fn retry<Q: Request>(
        &self,
        request: &Q,
        code_of: fn(&Q::Response) -> i16,
    ) -> Result<Q::Response> {
        let is_retriable = |response: &Q::Response| {
            ErrorCode::from_code(code_of(response))
                .is_some_and(|code| code.retriable() || code == ErrorCode::ConcurrentTransactions)
        };

        wait_for("a final response", TIMEOUT, || match self.send(request) {
            Ok(response) if is_retriable(&response) => None,
            result => Some(result),
        })?
    }

    fn metadata(&self) -> Result<MetadataResponse> {
        self.send(&MetadataRequest { topics: None, ..Default::default() })
    }

    /// The metadata of topic `t`.
    fn topic(&self) -> Result<MetadataResponseTopic> {
        let mut topics = self.metadata()?.topics.into_iter();
        topics.find(|topic| topic.name.as_deref() == Some("t")).context("topic t is unknown")
    }

    fn wait_for_isr_size(&self, size: usize) -> Result<()> {
        wait_until(&format!("an ISR of {size}"), TIMEOUT, || {
            self.topic().is_ok_and(|topic| topic.partitions[0].isr_nodes.len() == size)
        })
    }
}
