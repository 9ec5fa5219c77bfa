//! Crash detection: how soon a crashed broker is fenced, what must not fence one, and safety after wrong verdicts.

use ottla_sim::{NetworkConditions, RunPlan, Violation, World, failover_plan};
use ottla_testkit::{case_count, scaled, seed};

use crate::seeds::run_plan;

type Result = std::result::Result<(), Violation>;

const SEEDS: u64 = 10;

/// A healthy cluster on a reliable network, with its active controller and another node.
fn cluster(seed: u64) -> (World, usize, usize) {
    let plan = RunPlan { conditions: NetworkConditions::RELIABLE, ..failover_plan(seed) };
    let mut world = World::new(seed, plan);
    world.start().unwrap();
    world.run(15_000 + seed * 137, None).unwrap();
    assert!((0..3).all(|node| world.is_unfenced(node)), "seed {seed}");
    let controller = world.leader().unwrap();
    (world, controller, (controller + 1) % 3)
}

/// Runs for `millis`, and returns how many times the broker was fenced.
fn count_fencings(world: &mut World, node: usize, millis: u64) -> u64 {
    let mut fencings = 0;
    for _ in 0..millis / 20 {
        let was_unfenced = world.is_unfenced(node);
        world.run(20, None).unwrap();
        fencings += u64::from(was_unfenced && !world.is_unfenced(node));
    }
    fencings
}

#[test]
fn killed_broker_is_fenced_within_half_a_second() -> Result {
    for seed in 0..scaled(SEEDS) {
        let (mut world, _, broker) = cluster(seed);
        world.kill(broker);
        world.run(500, None)?;
        assert!(!world.is_unfenced(broker), "seed {seed}");
    }
    Ok(())
}

#[test]
fn killed_active_controller_is_fenced_within_1300_ms() {
    for seed in 0..scaled(SEEDS) {
        let (mut world, controller, broker) = cluster(seed);
        world.kill(controller);
        assert_eq!(count_fencings(&mut world, broker, 1_300), 0, "seed {seed}");
        assert!(!world.is_unfenced(controller), "seed {seed}: {}", world.trace.text());
    }
}

#[test]
fn restarted_broker_registers_before_its_session_expires() -> Result {
    for seed in 0..scaled(SEEDS) {
        let (mut world, _, broker) = cluster(seed);
        world.kill(broker);
        world.start_node(broker)?;
        assert_eq!(count_fencings(&mut world, broker, 3_000), 1, "seed {seed}");
        assert!(world.trace.text().contains("Restarted"), "seed {seed}");
    }
    Ok(())
}

#[test]
fn silent_broker_is_fenced_only_by_the_session_timeout() {
    for seed in 0..scaled(SEEDS) {
        let (mut world, _, broker) = cluster(seed);
        world.close_connections(broker);
        world.network().isolate(broker, 3);
        assert_eq!(count_fencings(&mut world, broker, 3_000), 0, "seed {seed}");
        assert_eq!(count_fencings(&mut world, broker, 3_000), 1, "seed {seed}");
    }
}

#[test]
fn dropped_connections_fence_no_broker() {
    let (mut world, _, broker) = cluster(1);
    for round in 0..100 {
        world.close_connections(broker);
        assert_eq!(count_fencings(&mut world, broker, 20 * (1 + round % 30)), 0);
    }
}

#[test]
fn rejecting_firewall_fences_a_broker_only_once() {
    for seed in 0..scaled(SEEDS) {
        let (mut world, _, broker) = cluster(seed);
        let mut fencings = 0;
        for _ in 0..5 {
            world.reject_connections(broker);
            fencings += count_fencings(&mut world, broker, 1_000);
            world.heal_network();
            fencings += count_fencings(&mut world, broker, 6_000);
        }
        assert_eq!((fencings, world.is_unfenced(broker)), (1, true), "seed {seed}");
    }
}

#[test]
fn invariants_hold_with_wrong_crash_verdicts() {
    let first = seed(1);
    for seed in first..first + case_count(6) {
        run_plan(seed, scaled(600_000), failover_plan(seed));
    }
}
