//! The `follower` suite: replication throughput with a slow network and, for Ottla, slow fsyncs.
//!
//! Node 1 is the only controller, so that restarting a follower causes no election. The brokers replicate through a
//! listener of their own, which they advertise at a delay line. Clients and the controller are not delayed.

use std::net::TcpStream;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use ottla_testkit::{Node, NodeSet, Process, Role, free_port, wait_until};

use super::compare::Arguments;
use super::contestant::{
    Broker, Contestant, KAFKA, NODE_TIMEOUT, cluster_options, node_options, run_load,
};
use super::driver::Driver;
use super::failover::{is_in_sync, run_ottla_json};
use super::results::Results;
use super::scenarios::{BYTE_RATE, WRITE_CPU, measure_scenario, warm_up};

pub(super) const SUITE: &str = "follower";
pub(super) const SCENARIOS: [&str; 2] = [PRODUCE, CATCH_UP];

const PRODUCE: &str = "batches-1m";
const CATCH_UP: &str = "catch-up";

const ROUND_TRIP: Duration = Duration::from_millis(2);
const SYNC_DELAY: Duration = Duration::from_millis(2);
const LISTENER: &str = "REPLICATION";
const WARM_UP_ROUNDS: u32 = 2;
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(120);

pub(super) fn measure(arguments: &Arguments, driver: &Driver, results: &mut Results) -> Result<()> {
    let start = |broker| start_cluster(&broker, driver);
    let mut clusters = arguments.brokers().into_iter().map(start).collect::<Result<Vec<_>>>()?;
    for kafka in clusters.iter().filter(|it| it.name == KAFKA) {
        warm_up(kafka, &[PRODUCE, PRODUCE], arguments.warm_up_rounds(WARM_UP_ROUNDS));
    }
    // All of these rounds come first, because a restart undoes a JVM's warm-up.
    for _ in (0..arguments.rounds()).filter(|_| arguments.selects(SUITE, PRODUCE)) {
        for cluster in &clusters {
            measure_scenario(SUITE, (PRODUCE, &[WRITE_CPU, BYTE_RATE]), cluster, results)?;
        }
        clusters.reverse();
    }
    for _ in (0..arguments.slow_suite_rounds()).filter(|_| arguments.selects(SUITE, CATCH_UP)) {
        for brokers in &mut clusters {
            let rate = measure_catch_up(brokers).with_context(|| brokers.name.clone())?;
            let key = [SUITE, "A restarted follower catches up", "MB/s"];
            results.add(key, &brokers.name, Some(rate / 1e6));
        }
        clusters.reverse();
    }
    Ok(())
}

fn start_cluster(broker: &Broker, driver: &Driver) -> Result<Contestant> {
    let protocols = format!("PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,{LISTENER}:PLAINTEXT");
    let mut options = cluster_options(
        3,
        node_options(&[
            ("listener.security.protocol.map", &protocols),
            ("inter.broker.listener.name", LISTENER),
        ]),
    );
    options.listeners = vec![LISTENER];

    let mut nodes = NodeSet::builder(1, Role::Combined, &options)
        .nodes(2, Role::Broker, &options)
        .program(broker.kind(), broker.binary.clone())
        .prepare()?;
    let mut delay_lines = Vec::new();
    for node in nodes.iter_mut() {
        delay_lines.push(start_delay_line(node, driver)?);
        node.delay_syncs(SYNC_DELAY);
        node.format(broker.kind())?;
        node.start_with_timeout(broker.kind(), NODE_TIMEOUT)?;
    }

    let mut cluster = Contestant::of_running_nodes(broker, nodes)?;
    cluster.delay_lines = delay_lines;
    Ok(cluster)
}

/// Starts a delay line to the node's replication listener, and makes the node advertise it.
fn start_delay_line(node: &mut Node, driver: &Driver) -> Result<Process> {
    let (port, micros) = (free_port()?.to_string(), (ROUND_TRIP / 2).as_micros().to_string());
    let mut command = driver.command(&["delay", &port, node.listener(LISTENER)?, &micros]);
    let process = Process::start(&mut command, &node.dir().join("delay-line.log"))?;
    let address = format!("127.0.0.1:{port}");
    wait_until("the delay line to listen", Duration::from_secs(30), || {
        TcpStream::connect(&address).is_ok()
    })
    .with_context(|| process.output_tail())?;
    let advertised = format!("PLAINTEXT://{},{LISTENER}://{address}", node.bootstrap());
    node.set_property("advertised.listeners", &advertised)?;
    Ok(process)
}

/// Writes a backlog while a follower is stopped, and returns the bytes per second at which it then catches up.
fn measure_catch_up(cluster: &mut Contestant) -> Result<f64> {
    let bootstrap = cluster.nodes[0].bootstrap().to_owned();
    cluster.create_replicated_topic()?;
    wait_until("all replicas to be in sync", CATCH_UP_TIMEOUT, || is_in_sync(&bootstrap))?;
    let described = run_ottla_json(&bootstrap, &["topic", "describe", "bench"])?;
    let leader_id = described.get(0).unwrap_or(&described)["partitions"][0]["leader"].as_u64();
    let leader = usize::try_from(leader_id.context("no leader")?)? - 1;
    let leader_dir = cluster.nodes[leader].data_dir();
    let follower = &mut cluster.nodes[if leader == 2 { 1 } else { 2 }];
    follower.stop()?;
    run_load(std::slice::from_ref(&bootstrap), "backlog", |_| Ok(()))?;
    let (bytes, follower_dir) = (log_size(&leader_dir), follower.data_dir());
    // A follower may start to fetch before it responds to clients.
    let rate = std::thread::scope(|scope| {
        let watcher = scope.spawn(|| measure_growth(&follower_dir, bytes));
        follower.restart()?;
        watcher.join().ok().context("a thread panicked")?
    })?;
    wait_until("the follower to rejoin the ISR", CATCH_UP_TIMEOUT, || is_in_sync(&bootstrap))?;
    cluster.delete_topic()?;
    Ok(rate)
}

/// The bytes per second at which a log grows to `bytes`. The first quarter is not timed: it includes the node's
/// startup, and warms up a restarted JVM.
#[allow(clippy::cast_precision_loss, reason = "measurements")]
fn measure_growth(data_dir: &Path, bytes: u64) -> Result<f64> {
    let deadline = Instant::now() + CATCH_UP_TIMEOUT;
    let wait_for_size = |wanted: u64| loop {
        let (size, now) = (log_size(data_dir), Instant::now());
        if wanted <= size {
            return Ok((size, now));
        }
        ensure!(now < deadline, "the follower has only {size} of {bytes} bytes");
        std::thread::sleep(Duration::from_millis(5));
    };
    let ((from, start), (to, end)) = (wait_for_size(bytes / 4)?, wait_for_size(bytes)?);
    ensure!(from < to, "the backlog of {bytes} bytes is too small to time");
    Ok((to - from) as f64 / (end - start).as_secs_f64())
}

/// The size of the partition's segments; 0 if it has no directory.
fn log_size(data_dir: &Path) -> u64 {
    let entries = std::fs::read_dir(data_dir.join("bench-0")).into_iter().flatten().flatten();
    let segments = entries.filter(|it| it.path().extension().is_some_and(|end| end == "log"));
    segments.filter_map(|it| it.metadata().ok()).map(|it| it.len()).sum()
}
