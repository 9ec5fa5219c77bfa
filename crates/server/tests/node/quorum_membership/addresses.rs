//! A dynamic quorum whose recorded endpoints are wrong.

use anyhow::{Context as _, Result};
use ottla_testkit::{Node, free_port, wait_until};

use super::TIMEOUT;
use super::support::{BOOTSTRAP_SERVERS, format_quorum, launch, prepare, set, wait_for_output};
use crate::brokers::describe_quorum;
use crate::support::run_ok;

const ROLES: [&str; 4] = ["controller", "controller", "controller", "broker"];

#[test]
fn quorum_returns_after_controllers_swap_addresses_or_some_move() -> Result<()> {
    let nodes = prepare(&ROLES, 3)?;
    format_quorum(&nodes, 3)?;
    let [a, b, c] = [0, 1, 2].map(|index| nodes[index].controller_address());
    run_at(&nodes, "formatted", [a, b, c])?;
    run_at(&nodes, "swapped", [b, c, a])?;
    run_at(&nodes, "two-moved", [b, &new_address()?, &new_address()?])
}

#[test]
fn secured_quorum_returns_after_all_controllers_move() -> Result<()> {
    let nodes = prepare(&ROLES, 3)?;
    let secrets = nodes[0].dir().join("secure");
    run_ok(&["security", "init", &secrets.display().to_string()], "")?;
    let generated = std::fs::read_to_string(secrets.join("node-1/server.properties"))?;
    let prefixes =
        ["ssl.", "listener.name.controller.", "sasl.mechanism.controller", "authorizer."];
    for node in &nodes {
        for (key, value) in generated.lines().filter_map(|line| line.split_once('=')) {
            if prefixes.iter().any(|prefix| key.starts_with(prefix)) {
                set(node, key, value)?;
            } else if key == "super.users" {
                set(node, key, &format!("{value};User:ANONYMOUS"))?;
            }
        }
        set(node, "listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_SSL")?;
    }
    format_quorum(&nodes, 3)?;
    run_at(&nodes, "formatted", [0, 1, 2].map(|index| nodes[index].controller_address()))?;
    run_at(&nodes, "moved", [&new_address()?, &new_address()?, &new_address()?])
}

fn new_address() -> Result<String> {
    Ok(format!("127.0.0.1:{}", free_port()?))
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
    wait_for_output(&processes[3], " ready")
        .and_then(|()| wait_until("the new endpoints", TIMEOUT, is_recorded))
        .with_context(|| {
            processes.iter().fold(step.to_owned(), |all, it| all + &it.output_tail())
        })?;
    processes[3].terminate()?;
    processes[3].wait(TIMEOUT).map(drop)
}
