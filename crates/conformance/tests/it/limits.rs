//! Hostile clients against a node's limits. The node keeps serving a well-behaved client, its memory stays bounded, and
//! it logs one useful line per offender.
//!
//! No test here measures latency. Each checks that requests complete while the hostile connections are still open.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::TcpStream;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::{WellBehavedClient, encode_frame};
use ottla_protocol::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use ottla_protocol::{ApiKey, IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse};
use ottla_testkit::{Node, NodeKind, NodeOptions};

/// How much resident memory hostile clients may add on top of the request memory budget.
const MEMORY_SLACK: u64 = 48 << 20;
const TIMEOUT: Duration = Duration::from_secs(30);

/// A node, a well-behaved client, and the node's baseline resident memory with only that client.
struct Fixture {
    node: Node,
    well_behaved: WellBehavedClient,
    round: i64,
    baseline_memory: u64,
}

impl Fixture {
    fn start(options: NodeOptions) -> Result<Self> {
        let node = Node::start(NodeKind::Ottla, options)?;
        let well_behaved = WellBehavedClient::start(&node)?;
        let mut fixture = Self { node, well_behaved, round: 0, baseline_memory: 0 };
        for _ in 0..30 {
            fixture.check_serving()?;
        }
        fixture.baseline_memory = fixture.node.usage()?.resident;
        Ok(fixture)
    }

    /// Checks that the well-behaved client can produce and fetch.
    fn check_serving(&mut self) -> Result<()> {
        self.round += 1;
        self.well_behaved.produce_and_fetch(self.round).with_context(|| self.node.output_tail())
    }

    fn connect(&self) -> Result<TcpStream> {
        let stream = TcpStream::connect(self.node.bootstrap())?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(stream)
    }

    fn memory_growth(&self) -> Result<u64> {
        Ok(self.node.usage()?.resident.saturating_sub(self.baseline_memory))
    }

    /// Checks that resident memory has grown by at most `max_growth` bytes, and that the node shuts down cleanly.
    fn check_memory_and_stop(mut self, max_growth: u64) -> Result<()> {
        self.check_serving()?;
        let growth = self.memory_growth()?;
        ensure!(
            growth <= max_growth,
            "resident memory grew by {growth} bytes, but the limit is {max_growth}"
        );
        let output = self.node.process()?.output();
        ensure!(!output.contains("panicked"), "{}", self.node.output_tail());
        self.node.stop().map(drop)
    }

    fn set_configs(&mut self, configs: &[(&str, &str)]) -> Result<()> {
        let configs = configs.iter().map(|(name, value)| AlterableConfig {
            name: (*name).into(),
            config_operation: 0,
            value: Some((*value).into()),
        });
        // An empty name selects the cluster-wide default.
        let resource = AlterConfigsResource {
            resource_type: 4,
            resource_name: "".into(),
            configs: configs.collect(),
        };
        let request = IncrementalAlterConfigsRequest {
            resources: vec![resource],
            ..IncrementalAlterConfigsRequest::default()
        };
        let response: IncrementalAlterConfigsResponse =
            self.well_behaved.client.call(ApiKey::IncrementalAlterConfigs, 1, &request)?;
        let result = response.responses.first().context("the response is empty")?;
        ensure!(result.error_code == 0, "{:?}", result.error_message);
        Ok(())
    }
}

/// Returns an ApiVersions request, which a broker accepts at any time and which has a small response.
fn api_versions_frame() -> Result<Vec<u8>> {
    encode_frame(ApiKey::ApiVersions, 0, 1, &[])
}

fn receives_response(stream: &mut TcpStream) -> Result<bool> {
    let mut byte = [0];
    match stream.read(&mut byte) {
        Ok(read) => Ok(read == 1),
        Err(error) if error.kind() == ErrorKind::ConnectionReset => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Writes until the node stops reading or all bytes are written.
fn write_until_blocked(stream: &mut TcpStream, bytes: &[u8]) -> Result<()> {
    stream.set_nonblocking(true)?;
    let mut remaining = bytes;
    while !remaining.is_empty() {
        match stream.write(remaining) {
            Ok(written) => remaining = remaining.get(written..).unwrap_or_default(),
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            Err(error) => return Err(error.into()),
        }
    }
    stream.set_nonblocking(false)?;
    Ok(())
}

#[test]
fn byte_by_byte_requests_do_not_block_other_clients() -> Result<()> {
    let mut fixture = Fixture::start(NodeOptions::default())?;
    let request = api_versions_frame()?;
    let mut slow: Vec<_> = (0..300).map(|_| fixture.connect()).collect::<Result<_>>()?;
    for byte in &request {
        for stream in &mut slow {
            stream.write_all(std::slice::from_ref(byte))?;
        }
        fixture.check_serving()?;
    }
    for stream in &mut slow {
        ensure!(receives_response(stream)?, "a slow request got no response");
    }
    fixture.check_memory_and_stop(MEMORY_SLACK)
}

#[test]
fn thousands_of_partial_frames_use_little_memory() -> Result<()> {
    let mut fixture = Fixture::start(NodeOptions::default())?;
    let request = api_versions_frame()?;
    let half = request.get(..9).context("the frame is too short")?;
    let mut open = Vec::new();
    for round in 0..3000 {
        let mut stream = fixture.connect()?;
        stream.write_all(half)?;
        open.push(stream);
        if round % 500 == 0 {
            fixture.check_serving()?;
        }
    }
    fixture.check_serving()?;
    println!("3000 half-open connections: {} KiB", fixture.memory_growth()? >> 10);
    let held = fixture.memory_growth()?;
    ensure!(held <= 3000 * (16 << 10), "{held} bytes for 3000 connections");
    drop(open);
    fixture.check_memory_and_stop(3000 * (24 << 10))
}

#[test]
fn huge_frames_allocate_only_received_bytes_within_the_budget() -> Result<()> {
    const BUDGET: u64 = 16 << 20;
    let options = NodeOptions::default()
        .with_property("queued.max.request.bytes", &BUDGET.to_string())
        .with_property("socket.request.max.bytes", &BUDGET.to_string());
    let mut fixture = Fixture::start(options)?;
    let mut open = Vec::new();
    for round in 0..500 {
        let mut stream = fixture.connect()?;
        stream.write_all(&16_000_000_i32.to_be_bytes())?;
        open.push(stream);
        if round % 100 == 0 {
            fixture.check_serving()?;
        }
    }
    // Each client now sends part of its frame, until the node stops reading. The parts add up to ten times the budget.
    let part = vec![0; 320 << 10];
    for (round, stream) in open.iter_mut().enumerate() {
        write_until_blocked(stream, &part)?;
        if round % 50 == 0 {
            fixture.check_serving()?;
        }
    }
    for _ in 0..50 {
        fixture.check_serving()?;
    }
    println!("500 giant frames: {} KiB", fixture.memory_growth()? >> 10);
    ensure!(
        fixture.memory_growth()? <= BUDGET + MEMORY_SLACK,
        "{} bytes",
        fixture.memory_growth()?
    );
    drop(open);
    fixture.check_memory_and_stop(BUDGET + MEMORY_SLACK)
}

#[test]
fn clients_that_never_read_responses_are_muted() -> Result<()> {
    let mut fixture = Fixture::start(NodeOptions::default())?;
    let requests = api_versions_frame()?.repeat(20_000);
    let mut non_reading: Vec<_> = (0..50).map(|_| fixture.connect()).collect::<Result<_>>()?;
    for _ in 0..5 {
        for stream in &mut non_reading {
            write_until_blocked(stream, &requests)?;
        }
        fixture.check_serving()?;
    }
    // The node has stopped reading from these clients, so further requests stay in the socket buffers.
    let stuck = |stream: &mut TcpStream| write_until_blocked(stream, &requests).is_ok();
    ensure!(non_reading.iter_mut().all(stuck), "the node closed a connection");
    println!("50 non-reading clients: {} KiB", fixture.memory_growth()? >> 10);
    ensure!(fixture.memory_growth()? <= MEMORY_SLACK, "{} bytes", fixture.memory_growth()?);
    drop(non_reading);
    fixture.check_memory_and_stop(MEMORY_SLACK)
}

#[test]
fn malformed_request_logs_one_line() -> Result<()> {
    const REPEATS: usize = 20;
    let mut fixture = Fixture::start(NodeOptions::default())?;
    let malformed: [&[u8]; 5] = [
        &0_i32.to_be_bytes(),
        &(-1_i32).to_be_bytes(),
        &i32::MAX.to_be_bytes(),
        // An unknown API key, and a Metadata request that is truncated within its topics.
        &[0, 0, 0, 10, 0x7f, 0, 0, 0, 0, 0, 0, 1, 0xff, 0xff],
        &[0, 0, 0, 14, 0, 3, 0, 1, 0, 0, 0, 1, 0xff, 0xff, 0x7f, 0xff, 0xff, 0xff],
    ];
    for bytes in malformed {
        for _ in 0..REPEATS {
            let mut stream = fixture.connect()?;
            stream.write_all(bytes)?;
            ensure!(!receives_response(&mut stream)?, "{bytes:?} got a response");
        }
        fixture.check_serving()?;
    }
    let output = fixture.node.process()?.output();
    let lines = output.lines().filter(|line| line.contains("connection closed")).count();
    ensure!(lines == REPEATS * malformed.len(), "{lines} lines\n{}", fixture.node.output_tail());
    fixture.check_memory_and_stop(MEMORY_SLACK)
}

#[test]
fn connections_over_the_limit_wait_until_others_close() -> Result<()> {
    let mut fixture =
        Fixture::start(NodeOptions::default().with_property("max.connections", "20"))?;
    let request = api_versions_frame()?;
    let mut open: Vec<_> = (0..60).map(|_| fixture.connect()).collect::<Result<_>>()?;
    for stream in &mut open {
        stream.write_all(&request)?;
    }
    fixture.check_serving()?;
    // The well-behaved client uses one of the 20 connections, so the first 19 of the others are served.
    for (at, stream) in open.iter_mut().enumerate().take(19) {
        ensure!(receives_response(stream)?, "connection {at}");
    }
    let next = open.get_mut(19).context("fewer than 20 connections")?;
    next.set_read_timeout(Some(Duration::from_millis(20)))?;
    ensure!(receives_response(next).is_err(), "the node served more than 20 connections");
    next.set_read_timeout(Some(TIMEOUT))?;
    for stream in open.drain(..19).collect::<Vec<_>>() {
        drop(stream);
        fixture.check_serving()?;
    }
    for (at, stream) in open.iter_mut().enumerate().take(19) {
        ensure!(receives_response(stream)?, "waiting connection {at}");
    }
    // A higher limit takes effect immediately.
    fixture.set_configs(&[("max.connections", "200")])?;
    for stream in open.iter_mut().skip(19) {
        ensure!(
            receives_response(stream)?,
            "a connection was not served after the limit was raised"
        );
    }
    fixture.check_memory_and_stop(MEMORY_SLACK)
}

#[test]
fn connections_over_the_per_ip_limit_are_rejected() -> Result<()> {
    let mut fixture =
        Fixture::start(NodeOptions::default().with_property("max.connections.per.ip", "5"))?;
    let request = api_versions_frame()?;
    let open_connections = |fixture: &Fixture, count: usize| -> Result<(Vec<TcpStream>, usize)> {
        let (mut open, mut rejected) = (Vec::new(), 0);
        for _ in 0..count {
            let mut stream = fixture.connect()?;
            // The node may close the connection before the request is written.
            let sent = stream.write_all(&request);
            match sent.is_ok() && receives_response(&mut stream)? {
                true => open.push(stream),
                false => rejected += 1,
            }
        }
        Ok((open, rejected))
    };
    let (open, rejected) = open_connections(&fixture, 10)?;
    ensure!((open.len(), rejected) == (4, 6), "{} open, {rejected} rejected", open.len());
    fixture.check_serving()?;
    fixture.set_configs(&[("max.connections.per.ip.overrides", "127.0.0.1:8")])?;
    let (more, rejected) = open_connections(&fixture, 4)?;
    ensure!((more.len(), rejected) == (3, 1), "{} more, {rejected} rejected", more.len());
    // Lowering the limit does not close open connections.
    fixture.set_configs(&[("max.connections.per.ip.overrides", "")])?;
    for mut stream in open.into_iter().chain(more) {
        stream.write_all(&request)?;
        ensure!(receives_response(&mut stream)?, "the node closed an open connection");
    }
    fixture.check_memory_and_stop(MEMORY_SLACK)
}

#[test]
fn listener_connection_limit_applies_immediately() -> Result<()> {
    let name = "listener.name.plaintext.max.connections";
    let mut fixture = Fixture::start(NodeOptions::default().with_property(name, "3"))?;
    let request = api_versions_frame()?;
    let mut open: Vec<_> = (0..3).map(|_| fixture.connect()).collect::<Result<_>>()?;
    for stream in &mut open {
        stream.write_all(&request)?;
    }
    let mut last = open.pop().context("no connections")?;
    ensure!(
        open.iter_mut().all(|stream| receives_response(stream).unwrap_or(false)),
        "the first two connections should be served"
    );
    last.set_read_timeout(Some(Duration::from_millis(20)))?;
    ensure!(
        receives_response(&mut last).is_err(),
        "the fourth connection was served despite the limit"
    );
    last.set_read_timeout(Some(TIMEOUT))?;
    fixture.set_configs(&[(name, "4")])?;
    ensure!(
        receives_response(&mut last)?,
        "the connection was not served after the limit was raised"
    );
    // As in Kafka, lowering the broker-wide limit closes the least recently used connections.
    fixture.set_configs(&[("max.connections", "2")])?;
    let closed = |stream: &mut TcpStream| -> Result<bool> {
        let mut rest = Vec::new();
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(stream.read_to_end(&mut rest).is_ok())
    };
    ensure!(
        open.iter_mut().all(|stream| closed(stream).unwrap_or(false)),
        "the least recently used connections should be closed"
    );
    fixture.check_memory_and_stop(MEMORY_SLACK)
}

#[test]
fn connection_creation_rate_is_limited() -> Result<()> {
    let mut fixture = Fixture::start(NodeOptions::default())?;
    fixture.set_configs(&[("max.connection.creation.rate", "1")])?;
    let request = api_versions_frame()?;
    let mut open: Vec<_> = (0..40).map(|_| fixture.connect()).collect::<Result<_>>()?;
    for stream in &mut open {
        stream.write_all(&request)?;
        // Half the delay of a throttled connection.
        stream.set_read_timeout(Some(Duration::from_millis(500)))?;
    }
    // As in Kafka, the connection rate is averaged over ten seconds, so an initial burst is accepted without delay.
    // After that, one connection per second is accepted.
    let first_throttled =
        open.iter_mut().position(|stream| !receives_response(stream).unwrap_or(false));
    let unthrottled = first_throttled.context("no connection was throttled")?;
    ensure!(
        (5..35).contains(&unthrottled),
        "{unthrottled} connections were accepted without throttling"
    );
    fixture.check_serving()?;
    fixture.set_configs(&[("max.connection.creation.rate", "1000000")])?;
    for stream in open.iter_mut().skip(unthrottled) {
        stream.set_read_timeout(Some(TIMEOUT))?;
        ensure!(
            receives_response(stream)?,
            "a connection was not served after the rate was raised"
        );
    }
    fixture.check_memory_and_stop(MEMORY_SLACK)
}

#[test]
fn rejected_connections_do_not_flood_the_log() -> Result<()> {
    // Connections rejected by the per-IP limit are not logged individually, because there may be millions.
    let mut fixture = Fixture::start(NodeOptions::default())?;
    fixture.set_configs(&[("max.connections.per.ip", "1")])?;
    for _ in 0..200 {
        let mut stream = fixture.connect()?;
        ensure!(!receives_response(&mut stream)?, "the connection should be rejected");
    }
    let lines = fixture.node.process()?.output().lines().count();
    ensure!(lines < 100, "{lines} lines\n{}", fixture.node.output_tail());
    fixture.check_memory_and_stop(MEMORY_SLACK)
}
