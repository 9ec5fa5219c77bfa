//! How soon a crashed broker is fenced, and what must not fence one.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_sim_os::LinkState;
use ottla_testkit::{Node, Role};

use super::{
    BlockingConnection, CONTROLLER, REACTION_TIME, advance, options, set_link, start_cluster,
};
use crate::brokers::quorum_leader;
use crate::support::node_set;

fn unfenced_count(observer: &Node) -> Result<usize> {
    Ok(BlockingConnection::open(observer)?.metadata()?.brokers.len())
}

fn set_controller_links(state: LinkState) -> Result<()> {
    set_link(12, CONTROLLER, state)?;
    set_link(CONTROLLER, 12, state)
}

#[test]
fn killed_broker_is_fenced_within_seconds_even_if_it_was_the_controller() -> Result<()> {
    simulated!(only);

    let mut nodes = node_set(3, Role::Combined, &options("")).start()?;
    let active = quorum_leader(&nodes[0]).context("no active controller")? - 1;

    for (victim, limit) in [((active + 1) % 3, REACTION_TIME), (active, 3 * REACTION_TIME)] {
        advance(2 * REACTION_TIME);
        nodes[victim].kill9()?;

        advance(limit);
        ensure!(unfenced_count(&nodes[(active + 2) % 3])? == 2);
        nodes[victim].restart()?;
    }
    Ok(())
}

#[test]
fn resets_and_silence_fence_no_broker_and_a_firewall_only_once() -> Result<()> {
    simulated!(only);

    let [mut controller, observer, _victim] = start_cluster("")?;
    let mut fencings = || anyhow::Ok(controller.process()?.output().matches("fencing a").count());

    for round in 1..20 {
        advance(Duration::from_millis(20 * round));
        set_controller_links(LinkState::Rejecting)?;
        set_controller_links(LinkState::Open)?;
    }

    for (state, expected) in
        [(LinkState::Dropping, 0), (LinkState::Rejecting, 1), (LinkState::Rejecting, 1)]
    {
        advance(5 * REACTION_TIME);
        ensure!(unfenced_count(&observer)? == 2);

        set_controller_links(LinkState::Rejecting)?;
        set_controller_links(state)?;
        advance(4 * REACTION_TIME);

        ensure!(fencings()? == expected);
        set_controller_links(LinkState::Open)?;
    }
    Ok(())
}
