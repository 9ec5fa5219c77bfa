//! Execution: concurrency limits, lost requests, restarts, and changes by other clients.

use ottla_planner::{Cluster, Goal, MoveState, Scheduler, plan};
use ottla_types::{TopicId, Uuid};

use crate::model::*;

#[test]
fn limit_holds_and_balance_is_reached_despite_lost_requests_and_restarts() {
    for_each_seed(|random| {
        let (mut cluster, limit) = (random_cluster(random, 2, 2, skewed_size), 1 + random.index(4));
        let mut scheduler = Scheduler::new(Vec::new(), None);
        for second in 0..5000 {
            if scheduler.progress().is_finished() || random.once_in(40) {
                assert_eq!(scheduler.progress().failed, 0);
                let moves = plan(&cluster, &Goal::Balance).moves;
                if moves.is_empty() {
                    return;
                }
                scheduler = Scheduler::new(moves, Some(limit));
            }
            let actions = scheduler.step(at(second), &cluster);
            if random.once_in(8) {
                continue;
            }
            perform(&mut cluster, &actions);
            for (name, _) in &actions.reassign {
                assert!(
                    cluster.partitions[name].adding.is_empty()
                        || actions.throttle.iter().any(|it| it.partition == *name)
                );
                if !random.once_in(8) {
                    scheduler.confirm(name);
                }
            }
            for id in cluster.brokers.keys() {
                let copying = cluster.partitions.values().filter(|it| !it.adding.is_empty());
                assert!(
                    copying.filter(|it| it.adding.contains(id) || it.leader == Some(*id)).count()
                        <= limit
                );
            }
            cluster.partitions.values_mut().filter(|_| random.once_in(2)).for_each(complete);
        }
        panic!("the cluster is still not balanced: {:?}", scheduler.progress());
    });
}

/// The final state of a move from broker 1 to broker 2, if `change` happens before or after it starts.
fn outcome(is_started: bool, change: fn(&mut Cluster)) -> MoveState {
    let mut cluster = example(3, &[&[1]]);
    let mut scheduler = Scheduler::new(plan(&cluster, &Goal::Drain(ids(&[1]))).moves, Some(1));
    if is_started {
        let actions = scheduler.step(at(0), &cluster);
        perform(&mut cluster, &actions);
        scheduler.confirm(&name(0, 0));
    }
    change(&mut cluster);
    for second in 1..100 {
        assert_eq!(scheduler.step(at(second), &cluster).reassign, []);
        assert!(
            1 < second || !scheduler.progress().is_finished(),
            "one stale snapshot ended the move"
        );
    }
    scheduler.moves().next().unwrap().1
}

#[test]
fn changes_by_others_are_never_overwritten() {
    let redirect = |cluster: &mut Cluster| *cluster = example(3, &[&[3, 1]]);
    assert_eq!(outcome(false, redirect), MoveState::Outdated);
    assert_eq!(outcome(true, redirect), MoveState::Cancelled);
    assert_eq!(outcome(false, |it| broker(it, 2).is_draining = true), MoveState::Outdated);
    assert_eq!(outcome(false, |it| set_up(it, 1, false)), MoveState::Outdated);
    assert_eq!(outcome(true, |it| set_up(it, 2, false)), MoveState::Running);
    assert_eq!(outcome(true, |it| it.partitions.clear()), MoveState::Done);
    let recreate = |cluster: &mut Cluster| {
        *cluster = example(3, &[&[1]]);
        cluster.partitions.values_mut().for_each(|it| it.topic_id = TopicId(Uuid([7; 16])));
    };
    assert_eq!([outcome(false, recreate), outcome(true, recreate)], [MoveState::Done; 2]);
}

#[test]
fn cancelling_a_move_also_cancels_the_pending_moves_of_its_topic() {
    let mut cluster = example(2, &[&[1], &[1], &[1]]);
    add(&mut cluster, name(1, 0), ids(&[1]), GIB);
    let mut scheduler = Scheduler::new(plan(&cluster, &Goal::Drain(ids(&[1]))).moves, Some(1));
    // The first move is accepted, and is cancelled before the next snapshot.
    assert_eq!(scheduler.step(at(0), &cluster).reassign[0].0, name(0, 0));
    scheduler.confirm(&name(0, 0));
    let next = (1..100).find_map(|second| scheduler.step(at(second), &cluster).reassign.pop());
    assert_eq!((next.unwrap().0, scheduler.progress().failed), (name(1, 0), 3));
}

#[test]
fn log_directory_move_is_not_repeated_once_it_is_cancelled_or_redirected() {
    for (is_cancelled, expected) in [(true, MoveState::Misplaced), (false, MoveState::Done)] {
        let mut cluster = brokers(1, 1, 3);
        (0..2).for_each(|index| add(&mut cluster, name(0, index), ids(&[1]), GIB));
        let mut scheduler = Scheduler::new(plan(&cluster, &Goal::Balance).moves, None);
        let actions = scheduler.step(at(0), &cluster);
        perform(&mut cluster, &actions);
        scheduler.step(at(1), &cluster);
        let logs = &mut cluster.partitions.get_mut(&actions.place[0].0).unwrap().logs;
        logs[1].disk = 3 - logs[1].disk;
        logs.truncate(if is_cancelled { 1 } else { 2 });
        (2..100).for_each(|second| assert_eq!(scheduler.step(at(second), &cluster).place, []));
        assert_eq!(scheduler.moves().next().unwrap().1, expected);
    }
}
