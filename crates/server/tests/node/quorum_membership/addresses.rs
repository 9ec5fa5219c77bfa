//! A dynamic quorum whose recorded endpoints are wrong.

use std::net::TcpListener;

use anyhow::{Context as _, Result, ensure};
use ottla_client::{Connection, ConnectionOptions};
use ottla_protocol::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use ottla_testkit::{Node, Role, free_address, wait_until};
use ottla_types::Uuid;

use super::TIMEOUT;
use super::support::{BOOTSTRAP_SERVERS, cluster, set};
use crate::brokers::{describe_quorum, quorum_leader};
use crate::support::{launch, run_ok};

#[test]
fn quorum_returns_after_controllers_swap_addresses_or_some_move() -> Result<()> {
    simulated!();

    let nodes = cluster(3, Role::Controller, 1).format()?;
    let [a, b, c] = [0, 1, 2].map(|index| nodes[index].controller_address());
    run_at(&nodes, "formatted", [a, b, c])?;
    run_at(&nodes, "swapped", [b, c, a])?;
    run_at(&nodes, "two-moved", [b, &free_address()?, &free_address()?])
}

#[test]
fn secured_quorum_returns_after_all_controllers_move() -> Result<()> {
    simulated!();

    let nodes = cluster(3, Role::Controller, 1).prepare()?;
    let secrets = nodes[0].dir().join("secure");
    run_ok(&["security", "init", &secrets.display().to_string()], "")?;
    let generated = std::fs::read_to_string(secrets.join("node-1/server.properties"))?;
    let prefixes =
        ["ssl.", "listener.name.controller.", "sasl.mechanism.controller", "authorizer."];
    for node in nodes.iter() {
        for (key, value) in generated.lines().filter_map(|line| line.split_once('=')) {
            if prefixes.iter().any(|prefix| key.starts_with(prefix)) {
                set(node, key, value)?;
            } else if key == "super.users" {
                set(node, key, &format!("{value};User:ANONYMOUS"))?;
            }
        }
        set(node, "listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_SSL")?;
    }
    nodes.format_all()?;
    run_at(&nodes, "formatted", [0, 1, 2].map(|index| nodes[index].controller_address()))?;
    run_at(&nodes, "moved", [&free_address()?, &free_address()?, &free_address()?])
}

#[test]
fn moved_leader_is_named_only_with_its_new_address() -> Result<()> {
    let nodes = cluster(3, Role::Controller, 0).format()?;
    let addresses = [free_address()?, free_address()?, free_address()?];
    for (node, address) in nodes.iter().zip(&addresses) {
        set(node, "listeners", &format!("CONTROLLER://{address}"))?;
        set(node, BOOTSTRAP_SERVERS, &addresses.join(","))?;
    }
    let runtime = tokio::runtime::Runtime::new()?;
    let _processes = nodes.iter().map(|node| launch(node, "log")).collect::<Result<Vec<_>>>()?;
    let mut named = Vec::new();
    wait_until("a leader on every controller", TIMEOUT, || {
        let before = named.len();
        named.extend(addresses.iter().filter_map(|at| runtime.block_on(fetch_leader(at))));
        named.len() == before + addresses.len()
    })?;
    for (leader, address) in named {
        ensure!(address.as_ref() == Some(&addresses[leader - 1]), "{leader} at {address:?}");
    }
    Ok(())
}

#[test]
fn unreachable_advertised_address_is_not_committed() -> Result<()> {
    simulated!();

    let mut nodes = cluster(3, Role::Controller, 1).start()?;
    let leader = quorum_leader(&nodes[3]).context("no leader")? - 1;
    let (mistyped, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let silent = TcpListener::bind("127.0.0.1:0")?;
    nodes[mistyped].stop()?;
    set(
        &nodes[mistyped],
        "advertised.listeners",
        &format!("CONTROLLER://{}", silent.local_addr()?),
    )?;
    nodes[mistyped].restart()?;
    nodes[leader].process()?.wait_for_output("rejected a voter's unreachable address", TIMEOUT)?;
    // The leader needs the voter with the mistyped address for a majority.
    nodes[other].kill9()?;
    nodes[3].create_topic("orders", 1)?;
    let quorum = describe_quorum(&nodes[3])?;
    ensure!(
        quorum["endpoints"][mistyped]["address"] == nodes[mistyped].controller_address(),
        "{quorum}"
    );
    Ok(())
}

/// The leader that a controller names in a Fetch response, and the address that it gives.
async fn fetch_leader(address: &str) -> Option<(usize, Option<String>)> {
    let connection =
        Connection::open(address.parse().ok()?, &ConnectionOptions::default()).await.ok()?;
    let partition =
        FetchPartition { current_leader_epoch: 0, last_fetched_epoch: 0, ..Default::default() };
    let topic =
        FetchTopic { topic_id: Uuid::ONE, partitions: [partition].into(), ..Default::default() };
    let request = FetchRequest { topics: [topic].into(), ..Default::default() };
    let response = connection.send(&request).await.ok()?;
    let leader = response.responses.first()?.partitions.first()?.current_leader.leader_id;
    let address = response.node_endpoints.first().map(|it| format!("{}:{}", it.host, it.port));
    Some((usize::try_from(leader).ok()?, address))
}

/// Runs the controllers at these addresses until the broker is served and the voter set has the addresses.
fn run_at(nodes: &[Node], step: &str, addresses: [&str; 3]) -> Result<()> {
    for (node, address) in nodes.iter().zip(addresses) {
        set(node, "listeners", &format!("CONTROLLER://{address}"))?;
    }
    nodes.iter().try_for_each(|node| set(node, BOOTSTRAP_SERVERS, &addresses.join(",")))?;
    let mut processes = nodes.iter().map(|node| launch(node, step)).collect::<Result<Vec<_>>>()?;
    let is_recorded = || {
        let quorum = describe_quorum(&nodes[3]).unwrap_or_default();
        (0..3).all(|index| quorum["endpoints"][index]["address"] == addresses[index])
    };
    processes[3]
        .wait_for_output(" ready", TIMEOUT)
        .and_then(|()| wait_until("the new endpoints", TIMEOUT, is_recorded))
        .with_context(|| {
            processes.iter().fold(step.to_owned(), |all, it| all + &it.output_tail())
        })?;
    processes[3].terminate()?;
    processes[3].wait(TIMEOUT).map(drop)
}
