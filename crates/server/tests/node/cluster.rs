//! Several nodes on this machine: a quorum over the network, and `ottla dev --nodes` with faults.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Cluster, ottla_at, wait_for, wait_until};

use crate::support::{binary, check_failure, metric, ottla};

const LIMIT: Duration = Duration::from_secs(60);

fn three() -> Result<Cluster> {
    binary();
    // A dead broker is fenced after three seconds instead of nine.
    Cluster::start(3, &["broker.session.timeout.ms=3000", "broker.heartbeat.interval.ms=500"])
}

/// The quorum leader. A node that has just started needs a moment to discover it.
fn led(cluster: &Cluster, asked: u64) -> Result<u64> {
    wait_for("a leader", LIMIT, || cluster.quorum_leader(asked))
}

/// Waits until node `asked` reports a quorum leader other than `not`.
fn next_leader(cluster: &Cluster, asked: u64, not: u64) -> Result<u64> {
    wait_for("another leader", LIMIT, || cluster.quorum_leader(asked).filter(|now| *now != not))
}

fn has_topic(cluster: &Cluster, node: u64, name: &str) -> bool {
    let listed = ottla_at(cluster.bootstrap_of(node), &["topic", "list"], "");
    listed.is_ok_and(|text| text.contains(name))
}

#[test]
fn three_nodes_agree_on_metadata_over_the_death_of_any() -> Result<()> {
    let cluster = three()?;
    cluster.ottla(&["topic", "create", "first", "--partitions", "6"], "")?;
    for node in cluster.ids() {
        wait_until("the topic on each node", LIMIT, || has_topic(&cluster, node, "first"))?;
    }
    cluster.ottla(&["produce", "first"], "a\nb\nc\n")?;
    let read = cluster.ottla(&["consume", "first", "--from-beginning", "--exit-at-end"], "")?;
    ensure!(read.lines().count() == 3, "{read}");

    // The leader is killed and restarted.
    for round in 0..3 {
        let led = led(&cluster, round + 1)?;
        cluster.kill9(led)?;
        let other = led % 3 + 1;
        next_leader(&cluster, other, led)?;
        let name = format!("after-{round}");
        ottla_at(cluster.bootstrap_of(other), &["topic", "create", &name], "")?;
        cluster.start_node(led)?;
        wait_until("the restarted node to catch up", LIMIT, || has_topic(&cluster, led, &name))?;
    }
    cluster.stop()
}

#[test]
fn all_nodes_have_the_same_metadata_at_an_offset() -> Result<()> {
    binary();
    // Without the periodic no-op records, so that the offsets do not change.
    let cluster = Cluster::start_apart(2, 1, &["metadata.max.idle.interval.ms=0"])?;
    cluster.ottla(&["topic", "create", "t", "--partitions", "6", "-r", "2"], "")?;
    let offset = "kafka_server_brokermetadatametrics_last_applied_record_offset";
    let of = |series: &str| -> Vec<_> {
        cluster.ids().into_iter().map(|node| metric(&cluster, node, series)).collect()
    };
    let mut seen = Vec::new();
    wait_until("the same hash", LIMIT, || {
        seen = vec![of(offset), of("ottla_metadata_hash"), of(offset)];
        let equal =
            |all: &Vec<Option<f64>>| all[0].is_some() && all.iter().all(|one| *one == all[0]);
        // The offsets did not change while they were read.
        equal(&seen[0]) && seen[0] == seen[2]
    })
    .with_context(|| format!("{seen:?}"))?;
    let hashes = &seen[1];
    ensure!(hashes[0] > Some(0.0) && hashes.iter().all(|one| *one == hashes[0]), "{seen:?}");
    cluster.stop()
}

#[test]
fn a_leader_that_is_cut_off_or_stands_still_is_replaced() -> Result<()> {
    let cluster = three()?;
    for (fault, repair) in
        [("cut", "heal"), ("mute", "heal"), ("break", "heal"), ("pause", "continue")]
    {
        let led = led(&cluster, 1)?;
        let other = led % 3 + 1;
        cluster.order(&format!("{fault}/{led}"))?;
        next_leader(&cluster, other, led)?;
        ottla_at(cluster.bootstrap_of(other), &["topic", "create", fault], "")?;
        let repair = if repair == "heal" { repair.to_owned() } else { format!("{repair}/{led}") };
        cluster.order(&repair)?;
        wait_until("the old leader to follow", LIMIT, || has_topic(&cluster, led, fault))?;
    }
    cluster.stop()
}

#[test]
fn nodes_end_with_the_process_that_started_them() -> Result<()> {
    let mut cluster = three()?;
    // A paused node cannot handle SIGTERM.
    let state = cluster.order("pause/2")?;
    let nodes = state["nodes"].as_array().context("nodes")?;
    let pids: Vec<u64> = nodes.iter().filter_map(|node| node["pid"].as_u64()).collect();
    ensure!(pids.len() == 3 && nodes[1]["state"] == "paused", "{state}");
    cluster.kill9_parent()?;
    let is_alive = |pid: &u64| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z'))
    };
    wait_until("the nodes to exit", LIMIT, || !pids.iter().any(is_alive))
}

#[test]
fn what_each_node_has_for_itself_cannot_be_overridden() -> Result<()> {
    let ran = ottla(&["dev", "--nodes", "3", "--override", "node.id=7"])?;
    check_failure("dev", &ran, 2, &["node.id", "each node of a cluster has its own"])
}

#[test]
fn the_ports_of_a_killed_node_are_not_given_to_others() -> Result<()> {
    /// Ports are allocated in blocks, whose first port stays bound (see the dev cluster's `ports.rs`).
    const BLOCK: u16 = 64;
    let cluster = three()?;
    let address = cluster.bootstrap_of(2).to_owned();
    let port: u16 = address.rsplit_once(':').context("no port")?.1.parse()?;
    cluster.kill9(2)?;
    let first = std::net::TcpListener::bind(("127.0.0.1", port / BLOCK * BLOCK));
    ensure!(first.is_err(), "another process could bind the port block of {port}");
    cluster.stop()
}

#[test]
fn acknowledged_records_survive_the_death_of_their_leader() -> Result<()> {
    let cluster = three()?;
    let create = ["topic", "create", "kept", "--replication-factor", "3"];
    cluster.ottla(&[&create[..], &["--config", "min.insync.replicas=2"]].concat(), "")?;
    let mut expected = String::new();
    for round in 0..3 {
        let lines: String = (0..100).map(|n| format!("{round}-{n}\n")).collect();
        cluster.ottla(&["produce", "kept", "--acks", "all"], &lines)?;
        expected += &lines;
        let led = cluster.partitions("kept")?[0].leader.context("no leader")?;
        cluster.kill9(led)?;
        // Clients wait for the new leader.
        let read = cluster.ottla(&["consume", "kept", "--from-beginning", "--exit-at-end"], "")?;
        ensure!(read == expected, "round {round}: {} lines", read.lines().count());
        cluster.start_node(led)?;
        cluster.wait_in_sync("kept")?;
    }
    cluster.stop()
}
