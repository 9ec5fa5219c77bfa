//! Scenarios in which Raft and Kafka differ; the invariants are checked in all of them.

use ottla_quorum::{Voter, VoterChange};
use ottla_sim::{HashChain, NetworkConditions, RunPlan, TraceDetail, Violation, VoterMode, World};
use ottla_testkit::scaled;

type Result = std::result::Result<(), Violation>;

fn cluster(voters: usize, voter_mode: VoterMode) -> World {
    seeded_cluster(11, voters, voter_mode)
}

fn seeded_cluster(seed: u64, voters: usize, voter_mode: VoterMode) -> World {
    let plan = RunPlan {
        voters,
        voter_mode,
        conditions: NetworkConditions::RELIABLE,
        machine: HashChain::create,
        arguments: "",
    };
    let mut world = World::new(seed, plan);
    world.trace.detail = TraceDetail::Lines;
    world.start().unwrap();
    world
}

fn dynamic_cluster() -> World {
    cluster(3, VoterMode::Dynamic { spares: 2 })
}

// Runs until there is an active leader, and returns it.
fn wait_for_leader(world: &mut World) -> usize {
    for _ in 0..100 {
        world.run(100, None).unwrap();
        if let Some(leader) = world.leader() {
            return leader;
        }
    }
    panic!("no leader within ten seconds\n{}", world.trace.text());
}

fn count_acknowledgements(world: &mut World, millis: u64) -> u64 {
    let before = world.acknowledgements();
    world.run(millis, None).unwrap();
    world.acknowledgements() - before
}

fn other_nodes(world: &World, leader: usize) -> Vec<usize> {
    (0..world.len()).filter(|node| *node != leader).collect()
}

fn voter_ids(world: &World, at: usize) -> Vec<u32> {
    world.voters_at(at).unwrap().keys().map(|key| key.node.0).collect()
}

#[test]
fn sole_voter_becomes_leader_within_two_writes() -> Result {
    let mut world = cluster(1, VoterMode::Static);
    world.run(20, None)?;
    assert_eq!(world.leader(), Some(0));
    Ok(())
}

#[test]
fn isolated_leader_steps_down_and_its_offsets_are_reused() -> Result {
    let mut world = cluster(3, VoterMode::Static);
    let old = wait_for_leader(&mut world);
    let nodes = world.len();
    world.network().isolate(old, nodes);
    // The old leader keeps proposing for a while, but none of its proposals is acknowledged.
    world.run(6_000, None)?;
    let new = wait_for_leader(&mut world);
    assert_ne!(old, new);
    assert!(count_acknowledgements(&mut world, 2_000) > 0);
    world.network().heal();
    world.run(3_000, None)?;
    assert!(
        world.log_end(old) + 50 > world.log_end(new),
        "the old leader must catch up as a follower"
    );
    Ok(())
}

#[test]
fn acknowledged_batches_survive_restart_of_all_voters() -> Result {
    let mut world = cluster(3, VoterMode::Static);
    wait_for_leader(&mut world);
    world.run(2_000, None)?;
    let acknowledged = world.acknowledged_end();
    assert!(acknowledged > 0);
    for node in 0..3 {
        world.crash(node);
    }
    for node in 0..3 {
        world.start_node(node)?;
    }
    let leader = wait_for_leader(&mut world);
    assert!(world.log_end(leader) >= acknowledged);
    Ok(())
}

#[test]
fn leader_exit_triggers_election_before_fetch_timeout() -> Result {
    let (mut deposed, mut late) = (0, 0);
    let seeds = scaled(300);
    for seed in 0..seeds {
        let mut world = seeded_cluster(seed, 3, VoterMode::Static);
        wait_for_leader(&mut world);
        world.run(2_000, None)?;
        let old = wait_for_leader(&mut world);
        // A false report that a running leader has exited has no effect.
        world.notify_peers_of_exit(old)?;
        world.run(1_000, None)?;
        deposed += usize::from(world.leader() != Some(old));
        let old = wait_for_leader(&mut world);
        world.crash(old);
        world.notify_peers_of_exit(old)?;
        // The followers' fetch timeout is two seconds.
        world.run(800, None)?;
        late += usize::from(world.leader().is_none());
    }
    assert!(
        deposed == 0 && late < scaled(30).max(5),
        "of {seeds} leaders, {deposed} were deposed and {late} replaced late"
    );
    Ok(())
}

/// All voters learn of a leader's exit at the same time. Two leaders of a five-voter quorum exit in turn, so the last
/// election needs the votes of all three remaining voters.
#[test]
fn simultaneous_leader_exit_notice_rarely_splits_the_vote() -> Result {
    let mut late = 0;
    let seeds = scaled(100);
    for seed in 0..seeds {
        let mut world = seeded_cluster(seed, 5, VoterMode::Static);
        for _ in 0..2 {
            let old = wait_for_leader(&mut world);
            world.run(1_000, None)?;
            world.crash(old);
            // Let the leader's last messages arrive first.
            world.run(10, None)?;
            world.notify_peers_of_exit(old)?;
            world.run(400, None)?;
            late += usize::from(world.leader().is_none());
        }
    }
    assert!(late < 5, "{late} of {} elections needed a second round", 2 * seeds);
    Ok(())
}

#[test]
fn vote_survives_a_crash() -> Result {
    let mut world = cluster(3, VoterMode::Static);
    wait_for_leader(&mut world);
    world.trace.detail = TraceDetail::Messages;
    (0..3).for_each(|node| world.crash(node));
    for candidate in [0, 1, 0] {
        world.start_node(2)?;
        world.send_vote_request(2, candidate, 99);
        world.run(100, None)?;
        world.crash(2);
    }
    let text = world.trace.text();
    let responses: Vec<_> = text.lines().filter(|line| line.contains("type 6 term 99 ")).collect();
    let granted: Vec<_> = responses.iter().map(|line| !line.ends_with(" rejected")).collect();
    assert_eq!(granted, [true, false, true], "{responses:?}");
    Ok(())
}

#[test]
fn far_behind_node_installs_a_snapshot() -> Result {
    let mut world = cluster(3, VoterMode::Static);
    let leader = wait_for_leader(&mut world);
    let lagging = other_nodes(&world, leader)[0];
    world.crash(lagging);
    // Write far more than the leader retains for lagging peers.
    world.run(20_000, None)?;
    world.start_node(lagging)?;
    world.run(10_000, None)?;
    let installed = format!("node {} installs", lagging + 1);
    assert!(world.trace.text().contains(&installed));
    let leader = wait_for_leader(&mut world);
    assert!(world.log_end(lagging) + 50 > world.log_end(leader));
    Ok(())
}

#[test]
fn bootstrap_checkpoint_voters_are_written_to_the_log() -> Result {
    let mut world = dynamic_cluster();
    let leader = wait_for_leader(&mut world);
    assert_eq!(voter_ids(&world, leader), [1, 2, 3]);
    // A spare node does not know the voters: they are stored only in the log, which it receives once it is a learner.
    assert!(voter_ids(&world, 3).is_empty());
    Ok(())
}

#[test]
fn new_voter_catches_up_first_and_is_not_a_majority_alone() -> Result {
    let mut world = dynamic_cluster();
    let leader = wait_for_leader(&mut world);
    world.run(2_000, None)?;
    let new_voter = world.replica_key(3);
    assert!(world.change_voters(VoterChange::Add(Voter::new(new_voter, Vec::new())))?);
    world.run(3_000, None)?;
    for node in 0..4 {
        assert_eq!(voter_ids(&world, node), [1, 2, 3, 4], "node {}", node + 1);
    }
    // With the leader down, a majority of the four voters must include the new one.
    world.crash(leader);
    assert!(count_acknowledgements(&mut world, 10_000) > 0);
    // The new voter alone is not a majority.
    for node in (0..3).filter(|node| *node != leader) {
        world.crash(node);
    }
    assert_eq!(count_acknowledgements(&mut world, 10_000), 0);
    assert_eq!(world.leader(), None);
    Ok(())
}

#[test]
fn observer_follows_the_leader_after_its_handshake() -> Result {
    let mut world = dynamic_cluster();
    let leader = wait_for_leader(&mut world);
    world.run(2_000, None)?;
    assert_eq!(world.log_end(3), 0);
    world.send_handshake(3)?;
    world.run(2_000, None)?;
    assert!(world.log_end(3) + 50 > world.log_end(leader));
    assert_eq!(voter_ids(&world, 3), [1, 2, 3]);
    // A new leader does not replicate to the observer until the observer sends it a handshake too.
    world.crash(leader);
    let next = wait_for_leader(&mut world);
    world.run(5_000, None)?;
    assert!(world.log_end(3) + 50 < world.log_end(next));
    world.send_handshake(3)?;
    world.run(2_000, None)?;
    assert!(world.log_end(3) + 50 > world.log_end(next));
    Ok(())
}

#[test]
fn removed_voter_learns_of_its_removal() -> Result {
    let mut world = dynamic_cluster();
    let leader = wait_for_leader(&mut world);
    let removed = other_nodes(&world, leader)[0];
    let key = world.replica_key(removed);
    assert!(world.change_voters(VoterChange::Remove(key))?);
    world.run(3_000, None)?;
    assert_eq!(voter_ids(&world, removed).len(), 2);
    assert!(world.log_end(removed) + 50 > world.log_end(leader));
    Ok(())
}

#[test]
fn adding_an_unreachable_voter_leaves_the_quorum_unchanged() -> Result {
    let mut world = dynamic_cluster();
    wait_for_leader(&mut world);
    let new_voter = world.replica_key(3);
    world.crash(3);
    assert!(world.change_voters(VoterChange::Add(Voter::new(new_voter, Vec::new())))?);
    // Only one voter change may be in progress.
    let second = world.replica_key(4);
    assert!(!world.change_voters(VoterChange::Add(Voter::new(second, Vec::new())))?);
    world.run(65_000, None)?;
    let leader = wait_for_leader(&mut world);
    assert_eq!(voter_ids(&world, leader), [1, 2, 3]);
    assert!(world.change_voters(VoterChange::Add(Voter::new(second, Vec::new())))?);
    world.run(5_000, None)?;
    assert_eq!(voter_ids(&world, leader), [1, 2, 3, 5]);
    Ok(())
}

#[test]
fn removed_leader_steps_down_once_the_removal_is_committed() -> Result {
    let mut world = dynamic_cluster();
    let old = wait_for_leader(&mut world);
    let key = world.replica_key(old);
    assert!(world.change_voters(VoterChange::Remove(key))?);
    world.run(500, None)?;
    assert_ne!(world.leader(), Some(old));
    let new = wait_for_leader(&mut world);
    assert_ne!(new, old);
    assert!(!voter_ids(&world, new).contains(&key.node.0));
    // The removed node does not disrupt the others.
    assert!(count_acknowledgements(&mut world, 10_000) > 0);
    assert_eq!(world.leader(), Some(new));
    Ok(())
}

#[test]
fn wiped_voter_does_not_count_toward_a_majority() -> Result {
    let mut world = dynamic_cluster();
    let leader = wait_for_leader(&mut world);
    world.run(2_000, None)?;
    let others = other_nodes(&world, leader);
    let (lagging, wiped) = (others[0], others[1]);
    // One voter misses records that the other two acknowledge. Then one of those two loses its disk, and the other is
    // down. The remaining nodes are a majority by node id, but not by directory id.
    world.crash(lagging);
    world.run(2_000, None)?;
    let lost = world.replica_key(wiped);
    world.wipe_disk(wiped);
    world.start_node(wiped)?;
    world.crash(leader);
    world.start_node(lagging)?;
    assert_eq!(count_acknowledgements(&mut world, 15_000), 0);
    assert_eq!(world.leader(), None);
    // Once the old leader is back there is a majority, and the lost disk is replaced: remove the voter, then add it.
    world.start_node(leader)?;
    wait_for_leader(&mut world);
    assert!(world.change_voters(VoterChange::Remove(lost))?);
    world.run(3_000, None)?;
    let fresh = world.replica_key(wiped);
    wait_for_leader(&mut world);
    assert!(world.change_voters(VoterChange::Add(Voter::new(fresh, Vec::new())))?);
    world.run(5_000, None)?;
    let leader = wait_for_leader(&mut world);
    assert!(world.voters_at(leader).unwrap().is_voter(fresh));
    assert!(count_acknowledgements(&mut world, 2_000) > 0);
    Ok(())
}

#[test]
fn endpoint_update_keeps_the_voters_and_the_leader() -> Result {
    let mut world = dynamic_cluster();
    let leader = wait_for_leader(&mut world);
    let key = world.replica_key(leader);
    let endpoint = ottla_quorum::Endpoint {
        name: "CONTROLLER".to_owned(),
        host: "elsewhere".to_owned(),
        port: 9093,
    };
    assert!(world.change_voters(VoterChange::Update(Voter::new(key, vec![endpoint.clone()])))?);
    world.run(1_000, None)?;
    for node in 0..3 {
        let voters = world.voters_at(node).unwrap();
        assert_eq!(voters.get(key.node).unwrap().endpoints, std::slice::from_ref(&endpoint));
    }
    assert_eq!(world.leader(), Some(leader));
    Ok(())
}

#[test]
fn static_voters_become_dynamic_without_an_election() -> Result {
    let mut world = cluster(3, VoterMode::Static);
    let leader = wait_for_leader(&mut world);
    let voters = (0..3).map(|node| Voter::new(world.replica_key(node), Vec::new()));
    let voters = ottla_quorum::VoterSet::new(voters);
    assert!(world.change_voters(VoterChange::Upgrade(voters.clone()))?);
    world.run(1_000, None)?;
    assert_eq!(world.leader(), Some(leader));
    for node in 0..3 {
        assert_eq!(world.voters_at(node).unwrap(), voters);
    }
    world.crash(leader);
    world.run(500, None)?;
    world.start_node(leader)?;
    assert!(count_acknowledgements(&mut world, 10_000) > 0);
    Ok(())
}
