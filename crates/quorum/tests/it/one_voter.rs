//! A quorum of one voter: start, commit, crash, trim, upgrade.
//!
//! Each test is a script with its expected outputs.

use crate::node::{TestNode, bootstrap_checkpoint, static_voters};
use ottla_quorum::{ControlState, KRaftVersion, SnapshotBuilder, SnapshotId, VoterSet, read_wal};
use ottla_types::{Offset, Timestamp};

#[track_caller]
fn check(node: &mut TestNode, script: &str, expected: &str) {
    let got = node.run(script);
    assert!(got == expected, "got\n{got}\nexpected\n{expected}");
}

/// A sole voter elects itself without a timer, and each proposal is written and committed at once.
#[test]
fn new_static_sole_voter_leads_immediately() {
    check(
        &mut TestNode::new(static_voters(&[1])),
        "start\ntimer\npropose 9\npropose 1",
        "\
start
  epoch 1 is led by 1
  persist 1: state 1: term 1 vote 2 behind 0 at 0; quorum-state epoch 1 leader Some(1); new wal 1@1 0..0 2@1 0..1
  append 0..1 epoch 1 LeaderChange(1)
  became leader of 1
timer
  none
propose 9
  persist 2: wal 3@1 1..10
  append 1..10 epoch 1
propose 1
  persist 3: wal 4@1 10..11
  append 10..11 epoch 1
",
    );
}

/// The voters from the bootstrap checkpoint are written at the start of the first epoch, but not of later epochs.
#[test]
fn new_dynamic_node_writes_voters_to_log() {
    let mut node = TestNode::new(VoterSet::default());
    node.files.snapshot = Some(bootstrap_checkpoint(&[1]));
    check(
        &mut node,
        "start\ncrash\nstart",
        "\
start
  epoch 1 is led by 1
  persist 1: state 1: term 1 vote 2 behind 0 at 0; quorum-state epoch 1 leader Some(1); new wal 1@1 0..0 2@1 0..3
  append 0..3 epoch 1 LeaderChange(1) KRaftVersion(1) KRaftVoters(1)
  became leader of 1
crash
start
  epoch 2 is led by 1
  persist 1: state 1: term 2 vote 2 behind 0 at 0; quorum-state epoch 2 leader Some(1); wal 3@2 3..3 4@2 3..4
  append 3..4 epoch 2 LeaderChange(1)
  became leader of 2
",
    );
}

/// While a write is in progress, proposals accumulate for the next write.
#[test]
fn pending_proposals_share_one_write() {
    check(
        &mut TestNode::new(static_voters(&[1])),
        "start\nhold\npropose 1\npropose 2\npropose 3\nrelease",
        "\
start
  epoch 1 is led by 1
  persist 1: state 1: term 1 vote 2 behind 0 at 0; quorum-state epoch 1 leader Some(1); new wal 1@1 0..0 2@1 0..1
  append 0..1 epoch 1 LeaderChange(1)
  became leader of 1
hold
propose 1
  persist 2: wal 3@1 1..2
propose 2
propose 3
release
  append 1..2 epoch 1
  persist 3: wal 4@1 2..4 5@1 4..7
  append 2..4 epoch 1
  append 4..7 epoch 1
",
    );
}

/// A new leader rejects proposals until the first batch of its epoch is on disk.
#[test]
fn proposals_are_rejected_until_epoch_start_is_committed() {
    let mut node = TestNode::new(static_voters(&[1]));
    node.run("hold");
    check(
        &mut node,
        "start\npropose 1\nrelease\npropose 1",
        "\
start
  epoch 1 is led by 1
  persist 1: state 1: term 1 vote 2 behind 0 at 0; quorum-state epoch 1 leader Some(1); new wal 1@1 0..0 2@1 0..1
propose 1
  refused: not the leader of epoch 1
release
  append 0..1 epoch 1 LeaderChange(1)
  became leader of 1
propose 1
  persist 2: wal 3@1 1..2
  append 1..2 epoch 1
",
    );
}

/// A crash loses unsynced batches from the metadata log; the next start appends them again.
#[test]
fn lost_batches_are_replayed_from_write_ahead_log() {
    let mut node = TestNode::new(static_voters(&[1]));
    node.run("start\npropose 2\npropose 3\ncrash\nlose-log 1");
    check(
        &mut node,
        "start",
        "\
start
  epoch 2 is led by 1
  persist 1: state 1: term 2 vote 2 behind 0 at 0; quorum-state epoch 2 leader Some(1); wal 5@2 6..6 6@2 6..7
  append 1..3 epoch 1
  append 3..6 epoch 1
  append 6..7 epoch 2 LeaderChange(1)
  became leader of 2
",
    );
}

/// A crash tears the last write before it was acknowledged; the next start rewrites the write-ahead log without it.
#[test]
fn unacknowledged_torn_write_is_truncated() {
    let mut node = TestNode::new(static_voters(&[1]));
    node.run("start\npropose 2\npropose 3\ncrash\nlose-log 2\ntear 5");
    check(
        &mut node,
        "start",
        "\
start
  epoch 2 is led by 1
  persist 1: state 1: term 2 vote 2 behind 0 at 0; quorum-state epoch 2 leader Some(1); new wal 1@1 0..0 2@1 0..1 3@1 1..3 4@2 3..3 5@2 3..4
  append 3..4 epoch 2 LeaderChange(1)
  became leader of 2
",
    );
}

/// A crash loses batches that a snapshot covers; the metadata log restarts at the snapshot's end offset.
#[test]
fn snapshot_is_installed_after_covered_batches_are_lost() {
    let mut node = TestNode::new(static_voters(&[1]));
    node.run("start\npropose 2\npropose 3\nsnapshot\npropose 1\ncrash\nlose-log 1");
    check(
        &mut node,
        "start",
        "\
start
  InstallSnapshot(SnapshotId { end: Offset(6), epoch: LeaderEpoch(1) })
  epoch 2 is led by 1
  persist 1: state 1: term 2 vote 2 behind 0 at 0; quorum-state epoch 2 leader Some(1); wal 6@2 7..7 7@2 7..8
  append 6..7 epoch 1
  append 7..8 epoch 2 LeaderChange(1)
  became leader of 2
",
    );
}

/// Entries are trimmed from the write-ahead log once the metadata log has synced them. If the metadata log is lost
/// afterwards, the node refuses to start.
#[test]
fn the_write_ahead_log_is_trimmed_once_the_log_is_synced() {
    let mut node = TestNode::new(static_voters(&[1]));
    node.config.trim_from = 600;
    check(
        &mut node,
        "start\npropose 50\npropose 1\ncrash\nstart",
        "\
start
  epoch 1 is led by 1
  persist 1: state 1: term 1 vote 2 behind 0 at 0; quorum-state epoch 1 leader Some(1); new wal 1@1 0..0 2@1 0..1
  append 0..1 epoch 1 LeaderChange(1)
  became leader of 1
propose 50
  persist 2: wal 3@1 1..51
  append 1..51 epoch 1
  sync the log up to 51
  persist 3: state 1: term 1 vote 2 behind 3 at 51; new wal
propose 1
  persist 4: wal 4@1 51..52
  append 51..52 epoch 1
crash
start
  epoch 2 is led by 1
  persist 1: state 1: term 2 vote 2 behind 3 at 51; quorum-state epoch 2 leader Some(1); wal 5@2 52..52 6@2 52..53
  append 52..53 epoch 2 LeaderChange(1)
  became leader of 2
",
    );
    node.run("crash\nlose-log 0");
    check(
        &mut node,
        "start",
        "\
start
  refused: the metadata log ends at offset 0, but had been synced up to offset 51
",
    );
}

/// After a trim, write sequence numbers restart at 1. Otherwise a reader could not infer the number of a torn first
/// write, and would report it as corruption.
#[test]
fn write_numbers_restart_after_trim() {
    let mut node = TestNode::new(static_voters(&[1]));
    node.config.trim_from = 600;
    node.run("start\npropose 50");
    let last_write =
        |node: &TestNode| read_wal(node.files.wal.as_ref().unwrap()).unwrap().last_write;
    assert_eq!(last_write(&node), 0, "the write-ahead log was trimmed");
    node.run("propose 1");
    assert_eq!(last_write(&node), 1);
}

/// Upgrading `kraft.version` writes the voters to the log; a second upgrade is rejected.
#[test]
fn upgrade_to_dynamic_quorum_keeps_raft_id() {
    let mut node = TestNode::new(static_voters(&[1]));
    check(
        &mut node,
        "start\nupgrade\nupgrade\ncrash\nstart",
        "\
start
  epoch 1 is led by 1
  persist 1: state 1: term 1 vote 2 behind 0 at 0; quorum-state epoch 1 leader Some(1); new wal 1@1 0..0 2@1 0..1
  append 0..1 epoch 1 LeaderChange(1)
  became leader of 1
upgrade
  Ok(())
  VoterChangeAppended
  persist 2: wal 3@1 1..3
  append 1..3 epoch 1 KRaftVersion(1) KRaftVoters(1)
  voters 1-AAAAAAAAEAAAAAAAAAAAAQ at Dynamic
  VoterChangeDone(Ok(()))
  persist 3: state 1: term 1 vote 2 behind 0 at 0
upgrade
  Err(Static)
crash
start
  epoch 2 is led by 1
  persist 1: state 1: term 2 vote 2 behind 0 at 0; quorum-state epoch 2 leader Some(1); wal 4@2 3..3 5@2 3..4
  append 3..4 epoch 2 LeaderChange(1)
  became leader of 2
",
    );
}

/// Proposals with the wrong offset, the wrong epoch or a truncated batch are rejected.
#[test]
fn invalid_proposals_are_rejected() {
    let mut node = TestNode::new(static_voters(&[1]));
    node.run("start\npropose 1");
    let quorum = node.quorum.as_mut().unwrap();
    let (now, epoch) = (node.now, quorum.epoch());
    let mut propose_error =
        |bytes: &bytes::Bytes, epoch| quorum.propose(now, epoch, bytes).unwrap_err().to_string();
    let batch = crate::node::batch;
    assert_eq!(
        propose_error(&batch(Offset(1), 1), epoch),
        "the batch has base offset 1, but the next offset is 2"
    );
    assert_eq!(propose_error(&batch(Offset(2), 1), epoch.next()), "not the leader of epoch 2");
    let short = batch(Offset(2), 1);
    let short = short.slice(..short.len() - 1);
    assert!(propose_error(&short, epoch).starts_with("invalid batch for the metadata log: "));
}

#[test]
fn voter_added_to_static_config_is_rejected() {
    let mut node = TestNode::new(static_voters(&[1]));
    node.run("start\ncrash");
    node.config.static_voters = static_voters(&[1, 2]);
    let got = node.run("start");
    assert!(got.contains("refused: node 2 is listed as a voter, but is not a member"), "{got}");
}

#[test]
fn initial_voter_with_zero_directory_id_is_rejected() {
    let mut node = TestNode::new(VoterSet::default());
    // An unknown directory is encoded as the all-zero id.
    let voters = Some(static_voters(&[1]));
    let control = ControlState { kraft_version: KRaftVersion::Dynamic, voters, in_log: false };
    let id = SnapshotId::BOOTSTRAP;
    let checkpoint = SnapshotBuilder::new(id, node.now.wall, Timestamp(0), &control).finish();
    node.files.snapshot = Some((id, checkpoint));
    let got = node.run("start");
    assert!(got.contains("refused: voter 1 of the dynamic quorum has the reserved"), "{got}");
}
