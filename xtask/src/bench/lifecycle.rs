//! The `lifecycle` suite: startup, idle resource usage, recovery and shutdown of one node with default durability.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use ottla_testkit::{Node, NodeKind, free_port, run_ottla_at, wait_until};

use super::compare::Arguments;
use super::contestant::{Broker, NODE_TIMEOUT, node_options};
use super::driver::Driver;
use super::results::Results;

pub(super) const SUITE: &str = "lifecycle";

const EMPTY_NODE: &str = "Empty node";
const MANY_PARTITIONS: &str = "10,000 idle partitions";
const TOPICS: usize = 10;
const PARTITIONS_PER_TOPIC: usize = 1000;
const CONNECTIONS: u32 = 5000;
/// How long a node is left idle before a measurement.
const SETTLE_TIME: Duration = Duration::from_secs(3);

pub(super) fn measure(arguments: &Arguments, _: &Driver, results: &mut Results) -> Result<()> {
    arguments.brokers_in_turn_order().iter().try_for_each(|broker| measure_broker(broker, results))
}

#[allow(clippy::cast_precision_loss, reason = "measurements")]
fn measure_broker(broker: &Broker, results: &mut Results) -> Result<()> {
    let mut add =
        |scenario, metric, value| results.add([SUITE, scenario, metric], broker.name, Some(value));
    let http = format!("127.0.0.1:{}", free_port()?);
    let mut nodes = broker.prepare(1, node_options(&[("ottla.http.listener", &http)]))?;
    let mut node = nodes.pop().context("no node")?;
    add(EMPTY_NODE, "startup, ms", node.start_as(broker.kind())?.as_secs_f64() * 1e3);
    std::thread::sleep(SETTLE_TIME);
    add(EMPTY_NODE, "resident memory, MB", node.usage()?.resident as f64 / 1e6);

    let start = Instant::now();
    let partitions = PARTITIONS_PER_TOPIC.to_string();
    for number in 0..TOPICS {
        let create = ["topic", "create", &format!("many-{number}"), "--partitions", &partitions];
        run_ottla_at(node.bootstrap(), &create, "")?;
    }
    while count_partition_dirs(&node)? < TOPICS * PARTITIONS_PER_TOPIC
        && start.elapsed() < NODE_TIMEOUT
    {
        std::thread::sleep(Duration::from_millis(50));
    }
    produce_to_every_topic(&node)?;
    add(MANY_PARTITIONS, "creation, s", start.elapsed().as_secs_f64());
    std::thread::sleep(SETTLE_TIME);
    let usage = node.usage()?;
    add(MANY_PARTITIONS, "resident memory, MB", usage.resident as f64 / 1e6);
    add(MANY_PARTITIONS, "open files", usage.open_files as f64);

    node.kill9()?;
    let start = Instant::now();
    node.start_with_timeout(broker.kind(), NODE_TIMEOUT)?;
    produce_to_every_topic(&node)?;
    add(MANY_PARTITIONS, "recovery from kill -9, s", start.elapsed().as_secs_f64());
    std::thread::sleep(SETTLE_TIME);
    add(MANY_PARTITIONS, "clean shutdown, s", node.stop_with_timeout(NODE_TIMEOUT)?.as_secs_f64());

    // Ottla only: Kafka has no HTTP metrics endpoint, and its fixed-size JVM heap hides per-connection memory.
    if broker.kind() == NodeKind::Ottla {
        node.restart()?;
        let bytes = measure_memory_per_connection(&node)?;
        add(
            MANY_PARTITIONS,
            "CPU per scrape, ms",
            measure_scrape_cpu(&node, &http)?.as_secs_f64() * 1e3,
        );
        add("5,000 idle connections", "memory per connection, kB", bytes as f64 / 1e3);
    }
    Ok(())
}

fn count_partition_dirs(node: &Node) -> Result<usize> {
    let entries = std::fs::read_dir(node.data_dir())?.filter_map(Result::ok);
    Ok(entries.filter(|entry| entry.file_name().to_string_lossy().starts_with("many-")).count())
}

/// Produces one record to each topic, and retries until it is acknowledged.
fn produce_to_every_topic(node: &Node) -> Result<()> {
    (0..TOPICS).try_for_each(|number| {
        let produce = ["produce", &format!("many-{number}"), "--timeout", "2"];
        wait_until("a record to be acknowledged", NODE_TIMEOUT, || {
            run_ottla_at(node.bootstrap(), &produce, "x\n").is_ok()
        })
    })
}

/// The growth of resident memory per connection that has sent one request.
fn measure_memory_per_connection(node: &Node) -> Result<u64> {
    // ApiVersions v0 with correlation id 1 and an empty client id.
    const REQUEST: [u8; 14] = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 1, 0, 0];
    std::thread::sleep(SETTLE_TIME);
    let (before, mut connections) = (node.usage()?.resident, Vec::new());
    for _ in 0..CONNECTIONS {
        let mut stream = TcpStream::connect(node.bootstrap()).context("raise `ulimit -n`")?;
        stream.write_all(&REQUEST)?;
        stream.read_exact(&mut [0; 4])?;
        connections.push(stream);
    }
    let after = node.usage()?.resident;
    drop(connections);
    Ok(after.saturating_sub(before) / u64::from(CONNECTIONS))
}

/// The mean CPU time of a request for `/metrics`.
fn measure_scrape_cpu(node: &Node, http: &str) -> Result<Duration> {
    const SCRAPES: u32 = 30;
    std::thread::sleep(SETTLE_TIME);
    let before = node.usage()?.cpu;
    for _ in 0..SCRAPES {
        let mut stream = TcpStream::connect(http)?;
        stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: node\r\nConnection: close\r\n\r\n")?;
        std::io::copy(&mut stream, &mut std::io::sink())?;
    }
    Ok((node.usage()?.cpu - before) / SCRAPES)
}
