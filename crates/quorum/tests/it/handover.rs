//! A directory that is used by Ottla, then by a Java controller, then by Ottla again (one voter).
//! The submodules simulate the same with several voters.

mod kafka;
mod network;
mod ottla;
mod simulation;
mod standby;

use crate::node::{TestNode, batch, key, static_voters};
use bytes::Bytes;
use ottla_quorum::SnapshotId;
use ottla_types::{LeaderEpoch, Offset};

#[track_caller]
fn check(node: &mut TestNode, script: &str, expected: &str) {
    let got = node.run(script);
    assert!(got == expected, "got\n{got}\nexpected\n{expected}");
}

// Simulates a Java controller's writes: an election in `epoch`, and optionally a batch.
fn simulate_java_controller(node: &mut TestNode, epoch: u32, appended: bool) {
    let text = format!(
        "{{\"clusterId\":\"\",\"leaderId\":1,\"leaderEpoch\":{epoch},\"votedId\":-1,\
         \"appliedOffset\":0,\"currentVoters\":[{{\"voterId\":1}}],\"data_version\":0}}"
    );
    node.files.quorum_state = Some(text.into());
    if appended {
        let mut bytes = batch(node.files.disk().log.end, 5).to_vec();
        bytes[12..16].copy_from_slice(&epoch.to_be_bytes());
        node.files.log.push(Bytes::from(bytes));
    }
}

/// On its first start, Ottla syncs the Java controller's log and becomes leader in a later epoch; on the second, it
/// resumes from its own files.
#[test]
fn adopts_directory_written_by_java_controller() {
    let mut node = TestNode::new(static_voters(&[1]));
    simulate_java_controller(&mut node, 4, true);
    check(
        &mut node,
        "start\ncrash\nstart",
        "\
start
  sync the log up to 5
  epoch 5 is led by 1
  persist 1: state 1: term 5 vote 2 behind 5 at 5; quorum-state epoch 5 leader Some(1); new wal 6@5 5..5 7@5 5..6
  append 5..6 epoch 5 LeaderChange(1)
  became leader of 5
crash
start
  epoch 6 is led by 1
  persist 1: state 1: term 6 vote 2 behind 5 at 5; quorum-state epoch 6 leader Some(1); wal 8@6 6..6 9@6 6..7
  append 6..7 epoch 6 LeaderChange(1)
  became leader of 6
",
    );
}

/// A Java controller has appended to Ottla's log, so the write-ahead log is obsolete, and a new one starts at the log
/// end.
#[test]
fn readopts_directory_after_java_controller_appended() {
    let mut node = TestNode::new(static_voters(&[1]));
    node.run("start\npropose 2\ncrash");
    simulate_java_controller(&mut node, 2, true);
    check(
        &mut node,
        "start",
        "\
start
  sync the log up to 8
  epoch 3 is led by 1
  persist 1: state 2: term 3 vote 2 behind 8 at 8; quorum-state epoch 3 leader Some(1); new wal 9@3 8..8 10@3 8..9
  append 8..9 epoch 3 LeaderChange(1)
  became leader of 3
",
    );
}

/// A Java controller was elected but appended nothing; the next epoch must still be higher than its epoch.
#[test]
fn java_election_without_append_triggers_adoption() {
    let mut node = TestNode::new(static_voters(&[1]));
    node.run("start\npropose 2\ncrash");
    simulate_java_controller(&mut node, 7, false);
    let got = node.run("start");
    assert!(got.contains("epoch 8 is led by 1"), "{got}");
    assert!(got.contains("state 2: term 8"), "{got}");
}

/// A voter in a quorum of three refuses to adopt a Java controller's directory: the others' logs would differ.
#[test]
fn only_a_sole_voter_adopts_a_java_directory() {
    let mut node = TestNode::new(static_voters(&[1, 2, 3]));
    simulate_java_controller(&mut node, 4, true);
    check(
        &mut node,
        "start",
        "\
start
  refused: the metadata log was last written by another implementation, or quorum files were lost (there is no ottla-quorum.state); raft cannot resume from it in a quorum with several voters
",
    );
}

/// The node's `quorum-state` lists only node 1 as a voter, as on a broker that followed that node.
#[test]
fn broker_added_to_static_voters_is_rejected() {
    let mut node = TestNode::new(static_voters(&[1, 2]));
    node.config.own = key(2);
    simulate_java_controller(&mut node, 4, true);
    let got = node.run("start");
    assert!(got.contains("refused: node 2 is listed as a voter, but is not a member"), "{got}");
}

/// Without the state file the node does not know how it has voted, so it does not start.
#[test]
fn a_write_ahead_log_without_its_state_is_rejected() {
    let mut node = TestNode::new(static_voters(&[1]));
    node.run("start\ncrash");
    node.files.state = None;
    let expected = "start\n  refused: ottla-quorum.wal exists without its ottla-quorum.state\n";
    check(&mut node, "start", expected);
}

/// The metadata log is empty, but a snapshot covers its former records. The log restarts at the snapshot's end offset.
#[test]
fn adopts_empty_log_covered_by_snapshot() {
    let mut node = TestNode::new(static_voters(&[1]));
    let id = SnapshotId { end: Offset(40), epoch: LeaderEpoch(3) };
    let control = ottla_quorum::ControlState::default();
    let now = node.now.wall;
    let builder = ottla_quorum::SnapshotBuilder::new(id, now, ottla_types::Timestamp(0), &control);
    node.files.snapshot = Some((id, builder.finish()));
    check(
        &mut node,
        "start",
        "\
start
  InstallSnapshot(SnapshotId { end: Offset(40), epoch: LeaderEpoch(3) })
  sync the log up to 40
  epoch 4 is led by 1
  persist 1: state 1: term 4 vote 2 behind 40 at 40; quorum-state epoch 4 leader Some(1); new wal 41@4 40..40 42@4 40..41
  append 40..41 epoch 4 LeaderChange(1)
  became leader of 4
",
    );
}
