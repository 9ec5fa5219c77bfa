//! Several nodes on this machine: a quorum over the network, and `ottla dev --nodes` with faults.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Cluster, run_ottla_at, wait_for, wait_until};

use crate::support::{binary, check_failure, metric, run_ottla};

const TIMEOUT: Duration = Duration::from_secs(60);

fn start_three_nodes() -> Result<Cluster> {
    binary();
    // A dead broker is fenced after three seconds instead of nine.
    Cluster::start(3, &["broker.session.timeout.ms=3000", "broker.heartbeat.interval.ms=500"])
}

/// The quorum leader. A node that has just started needs a moment to discover it.
fn wait_for_quorum_leader(cluster: &Cluster, via_node: u64) -> Result<u64> {
    wait_for("a leader", TIMEOUT, || cluster.quorum_leader(via_node))
}

/// Waits until node `via_node` reports a quorum leader other than `old_leader`.
fn wait_for_new_leader(cluster: &Cluster, via_node: u64, old_leader: u64) -> Result<u64> {
    wait_for("another leader", TIMEOUT, || {
        cluster.quorum_leader(via_node).filter(|current| *current != old_leader)
    })
}

fn has_topic(cluster: &Cluster, node: u64, name: &str) -> bool {
    let listed = run_ottla_at(cluster.bootstrap_of(node), &["topic", "list"], "");
    listed.is_ok_and(|text| text.contains(name))
}

#[test]
fn three_nodes_agree_on_metadata_after_leader_kills() -> Result<()> {
    simulated!();

    let cluster = start_three_nodes()?;
    cluster.run_ottla(&["topic", "create", "first", "--partitions", "6"], "")?;
    for node in cluster.node_ids() {
        wait_until("the topic on each node", TIMEOUT, || has_topic(&cluster, node, "first"))?;
    }
    cluster.run_ottla(&["produce", "first"], "a\nb\nc\n")?;
    let read = cluster.run_ottla(&["consume", "first", "--from-beginning", "--exit-at-end"], "")?;
    ensure!(read.lines().count() == 3, "{read}");

    for round in 0..3 {
        let leader_id = wait_for_quorum_leader(&cluster, round + 1)?;
        cluster.kill9(leader_id)?;
        let other = leader_id % 3 + 1;
        wait_for_new_leader(&cluster, other, leader_id)?;
        let name = format!("after-{round}");
        run_ottla_at(cluster.bootstrap_of(other), &["topic", "create", &name], "")?;
        cluster.start_node(leader_id)?;
        wait_until("the restarted node to catch up", TIMEOUT, || {
            has_topic(&cluster, leader_id, &name)
        })?;
    }
    cluster.stop()
}

#[test]
fn all_nodes_have_the_same_metadata_at_an_offset() -> Result<()> {
    binary();
    // Disable the periodic no-op records, so that the offsets do not change.
    let cluster = Cluster::start_with_separate_roles(2, 1, &["metadata.max.idle.interval.ms=0"])?;
    cluster.create_topic("t", 6, 2)?;
    let offset = "kafka_server_brokermetadatametrics_last_applied_record_offset";
    let values_of = |series: &str| -> Vec<_> {
        cluster.node_ids().into_iter().map(|node| metric(&cluster, node, series)).collect()
    };
    let mut samples = Vec::new();
    wait_until("the same hash", TIMEOUT, || {
        samples = vec![values_of(offset), values_of("ottla_metadata_hash"), values_of(offset)];
        let equal =
            |all: &Vec<Option<f64>>| all[0].is_some() && all.iter().all(|value| *value == all[0]);
        // The offsets must not have changed while the hashes were read.
        equal(&samples[0]) && samples[0] == samples[2]
    })
    .with_context(|| format!("{samples:?}"))?;
    let hashes = &samples[1];
    ensure!(hashes[0] > Some(0.0) && hashes.iter().all(|value| *value == hashes[0]), "{samples:?}");
    cluster.stop()
}

#[test]
fn partitioned_or_paused_leader_is_replaced() -> Result<()> {
    simulated!();

    let cluster = start_three_nodes()?;
    for (fault, repair) in
        [("cut", "heal"), ("mute", "heal"), ("break", "heal"), ("pause", "continue")]
    {
        let leader_id = wait_for_quorum_leader(&cluster, 1)?;
        let other = leader_id % 3 + 1;
        cluster.inject_fault(&format!("{fault}/{leader_id}"))?;
        wait_for_new_leader(&cluster, other, leader_id)?;
        run_ottla_at(cluster.bootstrap_of(other), &["topic", "create", fault], "")?;
        let repair =
            if repair == "heal" { repair.to_owned() } else { format!("{repair}/{leader_id}") };
        cluster.inject_fault(&repair)?;
        wait_until("the old leader to follow", TIMEOUT, || has_topic(&cluster, leader_id, fault))?;
    }
    cluster.stop()
}

#[test]
fn nodes_exit_with_their_parent_process() -> Result<()> {
    let mut cluster = start_three_nodes()?;
    // A paused node cannot handle SIGTERM.
    let state = cluster.inject_fault("pause/2")?;
    let nodes = state["nodes"].as_array().context("nodes")?;
    let pids: Vec<u64> = nodes.iter().filter_map(|node| node["pid"].as_u64()).collect();
    ensure!(pids.len() == 3 && nodes[1]["state"] == "paused", "{state}");
    cluster.kill9_parent()?;
    let is_alive = |pid: &u64| {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with('Z'))
    };
    wait_until("the nodes to exit", TIMEOUT, || !pids.iter().any(is_alive))
}

#[test]
fn per_node_configs_cannot_be_overridden() -> Result<()> {
    let result = run_ottla(&["dev", "--nodes", "3", "--override", "node.id=7"])?;
    check_failure("dev", &result, 2, &["node.id", "it is set separately for each node"])
}

#[test]
fn ports_of_a_killed_node_stay_reserved() -> Result<()> {
    /// Ports are allocated in blocks, whose first port stays bound (see the dev cluster's `ports.rs`).
    const PORT_BLOCK_SIZE: u16 = 64;
    let cluster = start_three_nodes()?;
    let address = cluster.bootstrap_of(2).to_owned();
    let port: u16 = address.rsplit_once(':').context("no port")?.1.parse()?;
    cluster.kill9(2)?;
    let first =
        std::net::TcpListener::bind(("127.0.0.1", port / PORT_BLOCK_SIZE * PORT_BLOCK_SIZE));
    ensure!(first.is_err(), "another process could bind the port block of {port}");
    cluster.stop()
}

#[test]
fn acknowledged_records_survive_leader_kill() -> Result<()> {
    let cluster = start_three_nodes()?;
    let create = ["topic", "create", "kept", "--replication-factor", "3"];
    cluster.run_ottla(&[&create[..], &["--config", "min.insync.replicas=2"]].concat(), "")?;
    let mut expected = String::new();
    for round in 0..3 {
        let lines: String = (0..100).map(|n| format!("{round}-{n}\n")).collect();
        cluster.run_ottla(&["produce", "kept", "--acks", "all"], &lines)?;
        expected += &lines;
        let leader_id = cluster.partitions("kept")?[0].leader.context("no leader")?;
        cluster.kill9(leader_id)?;
        // Clients wait for the new leader.
        let read =
            cluster.run_ottla(&["consume", "kept", "--from-beginning", "--exit-at-end"], "")?;
        ensure!(read == expected, "round {round}: {} lines", read.lines().count());
        cluster.start_node(leader_id)?;
        cluster.wait_in_sync("kept")?;
    }
    cluster.stop()
}
