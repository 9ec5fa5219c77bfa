//! Scenarios in which Raft and Kafka differ; the invariants are checked in all of them.

use ottla_quorum::{Voter, VoterChange};
use ottla_sim::{Chain, Detail, Plan, Violation, Voters, Weather, World};

type Result = std::result::Result<(), Violation>;

fn cluster(voters: usize, kind: Voters) -> World {
    seeded(11, voters, kind)
}

fn seeded(seed: u64, voters: usize, kind: Voters) -> World {
    let plan = Plan {
        voters,
        kind,
        weather: Weather::CALM,
        machine: Chain::make,
        brokers: None,
        arguments: "",
    };
    let mut world = World::new(seed, plan);
    world.trace.detail = Detail::Lines;
    world.start().unwrap();
    world
}

fn dynamic() -> World {
    cluster(3, Voters::Dynamic { spares: 2 })
}

// Runs until there is an active leader, and returns it.
fn led(world: &mut World) -> usize {
    for _ in 0..100 {
        world.run(100, None).unwrap();
        if let Some(leader) = world.leader() {
            return leader;
        }
    }
    panic!("no leader within ten seconds\n{}", world.trace.text());
}

fn progress(world: &mut World, millis: u64) -> u64 {
    let before = world.acknowledgements();
    world.run(millis, None).unwrap();
    world.acknowledgements() - before
}

fn others(world: &World, leader: usize) -> Vec<usize> {
    (0..world.len()).filter(|node| *node != leader).collect()
}

fn names(world: &World, at: usize) -> Vec<u32> {
    world.voters_at(at).unwrap().keys().map(|key| key.node.0).collect()
}

#[test]
fn a_sole_voter_serves_within_two_writes() -> Result {
    let mut world = cluster(1, Voters::Static);
    world.run(20, None)?;
    assert_eq!(world.leader(), Some(0));
    Ok(())
}

#[test]
fn a_leader_that_hears_no_follower_steps_down_and_its_offsets_are_used_again() -> Result {
    let mut world = cluster(3, Voters::Static);
    let old = led(&mut world);
    let nodes = world.len();
    world.network().isolate(old, nodes);
    // The old leader keeps proposing for a while, but none of its proposals is acknowledged.
    world.run(6_000, None)?;
    let new = led(&mut world);
    assert_ne!(old, new);
    assert!(progress(&mut world, 2_000) > 0);
    world.network().mend();
    world.run(3_000, None)?;
    assert!(
        world.log_end(old) + 50 > world.log_end(new),
        "the old leader must catch up as a follower"
    );
    Ok(())
}

#[test]
fn a_majority_that_restarts_keeps_everything() -> Result {
    let mut world = cluster(3, Voters::Static);
    led(&mut world);
    world.run(2_000, None)?;
    let acknowledged = world.acknowledged();
    assert!(acknowledged > 0);
    for node in 0..3 {
        world.crash(node);
    }
    for node in 0..3 {
        world.start_node(node)?;
    }
    let leader = led(&mut world);
    assert!(world.log_end(leader) >= acknowledged);
    Ok(())
}

#[test]
fn nobody_waits_for_a_leader_whose_process_has_ended() -> Result {
    let mut world = cluster(3, Voters::Static);
    let old = led(&mut world);
    world.run(2_000, None)?;
    // A false report that a running leader has exited has no effect.
    world.tell_of_end(old)?;
    world.run(1_000, None)?;
    assert_eq!(world.leader(), Some(old));
    world.crash(old);
    world.tell_of_end(old)?;
    // Less than the followers' fetch timeout.
    world.run(800, None)?;
    assert!(world.leader().is_some_and(|new| new != old));
    Ok(())
}

/// All voters learn of the leader's exit at the same moment, and the last three of five voters must all agree.
#[test]
fn who_hears_of_an_end_at_once_does_not_stand_at_once() -> Result {
    let mut late = 0;
    for seed in 0..100 {
        let mut world = seeded(seed, 5, Voters::Static);
        for _ in 0..2 {
            let old = led(&mut world);
            world.run(1_000, None)?;
            world.crash(old);
            // Let the leader's last messages arrive first.
            world.run(10, None)?;
            world.tell_of_end(old)?;
            world.run(400, None)?;
            late += usize::from(world.leader().is_none());
        }
    }
    assert!(late < 5, "{late} of 200 elections needed a second round");
    Ok(())
}

#[test]
fn a_vote_outlives_a_crash() -> Result {
    let mut world = cluster(3, Voters::Static);
    led(&mut world);
    world.trace.detail = Detail::Messages;
    (0..3).for_each(|node| world.crash(node));
    for candidate in [0, 1, 0] {
        world.start_node(2)?;
        world.ask_for_vote(2, candidate, 99);
        world.run(100, None)?;
        world.crash(2);
    }
    let text = world.trace.text();
    let answers: Vec<_> = text.lines().filter(|line| line.contains("type 6 term 99 ")).collect();
    let granted: Vec<_> = answers.iter().map(|line| !line.ends_with(" rejected")).collect();
    assert_eq!(granted, [true, false, true], "{answers:?}");
    Ok(())
}

#[test]
fn a_node_that_is_far_behind_reads_a_snapshot() -> Result {
    let mut world = cluster(3, Voters::Static);
    let leader = led(&mut world);
    let away = others(&world, leader)[0];
    world.crash(away);
    // Write far more than the leader retains for lagging peers.
    world.run(20_000, None)?;
    world.start_node(away)?;
    world.run(10_000, None)?;
    let installed = format!("node {} installs", away + 1);
    assert!(world.trace.text().contains(&installed));
    let leader = led(&mut world);
    assert!(world.log_end(away) + 50 > world.log_end(leader));
    Ok(())
}

#[test]
fn voters_of_the_bootstrap_checkpoint_come_into_the_log() -> Result {
    let mut world = dynamic();
    let leader = led(&mut world);
    assert_eq!(names(&world, leader), [1, 2, 3]);
    // Spare nodes learn the voter set only from the log, which they receive only once they are learners.
    assert!(names(&world, 3).is_empty());
    Ok(())
}

#[test]
fn a_joiner_catches_up_first_and_never_counts_itself_alone() -> Result {
    let mut world = dynamic();
    let leader = led(&mut world);
    world.run(2_000, None)?;
    let joiner = world.key(3);
    assert!(world.change_voters(VoterChange::Add(Voter::new(joiner, Vec::new())))?);
    world.run(3_000, None)?;
    for node in 0..4 {
        assert_eq!(names(&world, node), [1, 2, 3, 4], "node {}", node + 1);
    }
    // A majority of four voters is three, so the new voter is needed.
    world.crash(leader);
    assert!(progress(&mut world, 10_000) > 0);
    // The new voter alone is no majority.
    for node in (0..3).filter(|node| *node != leader) {
        world.crash(node);
    }
    assert_eq!(progress(&mut world, 10_000), 0);
    assert_eq!(world.leader(), None);
    Ok(())
}

#[test]
fn a_controller_without_a_vote_follows_the_leader_once_it_has_greeted() -> Result {
    let mut world = dynamic();
    let leader = led(&mut world);
    world.run(2_000, None)?;
    assert_eq!(world.log_end(3), 0);
    world.greet(3)?;
    world.run(2_000, None)?;
    assert!(world.log_end(3) + 50 > world.log_end(leader));
    assert_eq!(names(&world, 3), [1, 2, 3]);
    // The next leader does not know the observer until it also receives a handshake.
    world.crash(leader);
    let next = led(&mut world);
    world.run(5_000, None)?;
    assert!(world.log_end(3) + 50 < world.log_end(next));
    world.greet(3)?;
    world.run(2_000, None)?;
    assert!(world.log_end(3) + 50 > world.log_end(next));
    Ok(())
}

#[test]
fn a_controller_that_is_removed_learns_of_it() -> Result {
    let mut world = dynamic();
    let leader = led(&mut world);
    let removed = others(&world, leader)[0];
    let key = world.key(removed);
    assert!(world.change_voters(VoterChange::Remove(key))?);
    world.run(3_000, None)?;
    assert_eq!(names(&world, removed).len(), 2);
    assert!(world.log_end(removed) + 50 > world.log_end(leader));
    Ok(())
}

#[test]
fn a_joiner_that_is_cut_off_does_not_change_the_quorum() -> Result {
    let mut world = dynamic();
    led(&mut world);
    let joiner = world.key(3);
    world.crash(3);
    assert!(world.change_voters(VoterChange::Add(Voter::new(joiner, Vec::new())))?);
    // Only one voter change may be in progress.
    let second = world.key(4);
    assert!(!world.change_voters(VoterChange::Add(Voter::new(second, Vec::new())))?);
    world.run(65_000, None)?;
    let leader = led(&mut world);
    assert_eq!(names(&world, leader), [1, 2, 3]);
    assert!(world.change_voters(VoterChange::Add(Voter::new(second, Vec::new())))?);
    world.run(5_000, None)?;
    assert_eq!(names(&world, leader), [1, 2, 3, 5]);
    Ok(())
}

#[test]
fn a_leader_that_is_removed_steps_down_once_that_is_committed() -> Result {
    let mut world = dynamic();
    let old = led(&mut world);
    let key = world.key(old);
    assert!(world.change_voters(VoterChange::Remove(key))?);
    world.run(500, None)?;
    assert_ne!(world.leader(), Some(old));
    let new = led(&mut world);
    assert_ne!(new, old);
    assert!(!names(&world, new).contains(&key.node.0));
    // The removed node does not disrupt the others.
    assert!(progress(&mut world, 10_000) > 0);
    assert_eq!(world.leader(), Some(new));
    Ok(())
}

#[test]
fn an_empty_disk_never_outvotes_data() -> Result {
    let mut world = dynamic();
    let leader = led(&mut world);
    world.run(2_000, None)?;
    let others = others(&world, leader);
    let (behind, wiped) = (others[0], others[1]);
    // One voter misses records that the other two acknowledge. Then one of those two loses its disk, and the other is
    // down. The remaining nodes are a majority by node id, but not by directory id.
    world.crash(behind);
    world.run(2_000, None)?;
    let lost = world.key(wiped);
    world.wipe(wiped);
    world.start_node(wiped)?;
    world.crash(leader);
    world.start_node(behind)?;
    assert_eq!(progress(&mut world, 15_000), 0);
    assert_eq!(world.leader(), None);
    // Once the old leader is back there is a majority, and the lost disk is replaced: remove the voter, then add it.
    world.start_node(leader)?;
    led(&mut world);
    assert!(world.change_voters(VoterChange::Remove(lost))?);
    world.run(3_000, None)?;
    let fresh = world.key(wiped);
    led(&mut world);
    assert!(world.change_voters(VoterChange::Add(Voter::new(fresh, Vec::new())))?);
    world.run(5_000, None)?;
    let leader = led(&mut world);
    assert!(world.voters_at(leader).unwrap().is_voter(fresh));
    assert!(progress(&mut world, 2_000) > 0);
    Ok(())
}

#[test]
fn a_change_of_endpoints_is_no_change_of_voters() -> Result {
    let mut world = dynamic();
    let leader = led(&mut world);
    let key = world.key(leader);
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
    let mut world = cluster(3, Voters::Static);
    let leader = led(&mut world);
    let voters = (0..3).map(|node| Voter::new(world.key(node), Vec::new()));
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
    assert!(progress(&mut world, 10_000) > 0);
    Ok(())
}
