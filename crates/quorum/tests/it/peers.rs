//! Peer messages that contradict this node's log are rejected, and no message causes a panic.

use bytes::Bytes;
use ottla_quorum::{
    DiskContents, Input, Now, Output, PeerEntry, PeerHello, PeerMessage, Quorum, QuorumConfig,
    ReplicaKey, Voter,
};
use ottla_record::{BatchBuilder, Compression};
use ottla_testkit::scaled;
use ottla_types::{LeaderEpoch, MonoTime, NodeId, Offset, Timestamp, WallTime};
use proptest::prelude::*;
use prost::Message as _;

use crate::node::{key, static_voters};

const APPEND: u32 = 3;
const APPEND_RESPONSE: u32 = 4;
const VOTE: u32 = 5;
const HEARTBEAT: u32 = 8;

fn time_at_millis(millis: u64) -> Now {
    let wall = WallTime::from_millis(i64::try_from(millis).unwrap());
    Now { mono: MonoTime::from_millis(millis), wall }
}

fn batch(base: u64, epoch: u32) -> Bytes {
    let builder = BatchBuilder::new(Compression::None).base_offset(Offset(base));
    let mut builder = builder.leader_epoch(LeaderEpoch(epoch));
    builder.push_pair(Timestamp(0), None, Some(b"x"));
    builder.build().unwrap()
}

fn entry(index: u64, epoch: u32, base: u64) -> PeerEntry {
    let batch = batch(base, epoch);
    PeerEntry { index, term: epoch.into(), batch, ..PeerEntry::default() }
}

// From node 2 (raft id 3) to node 1 (raft id 2), in term 2.
fn message(kind: u32) -> PeerMessage {
    PeerMessage {
        cluster_id: "cluster".to_owned(),
        from: 3,
        from_node: 2,
        to: 2,
        kind,
        term: 2,
        ..PeerMessage::default()
    }
}

fn deliver(quorum: &mut Quorum, message: &PeerMessage) -> Result<Vec<Output>, String> {
    let input = Input::Message(message.encode_to_vec().into());
    quorum.handle(time_at_millis(1), input).map_err(|error| error.to_string())?;
    Ok(drain(quorum))
}

fn drain(quorum: &mut Quorum) -> Vec<Output> {
    let mut outputs = Vec::new();
    while let Some(output) = quorum.poll_output() {
        if let Output::Persist(persist) = &output {
            quorum.handle(time_at_millis(1), Input::Persisted(persist.number)).unwrap();
        }
        outputs.push(output);
    }
    outputs
}

// A follower of node 2 in epoch 2 with three batches, two of them committed.
fn follower() -> Quorum {
    let config = QuorumConfig::new("cluster", key(1), static_voters(&[1, 2, 3]), 5);
    let mut quorum = Quorum::open(config, &DiskContents::default(), time_at_millis(0)).unwrap();
    let entries = vec![
        PeerEntry { index: 1, term: 2, ..PeerEntry::default() },
        entry(2, 2, 0),
        entry(3, 2, 1),
        entry(4, 2, 2),
    ];
    let outputs =
        deliver(&mut quorum, &PeerMessage { entries, commit: 3, ..message(APPEND) }).unwrap();
    let appended = outputs.iter().filter(|output| matches!(output, Output::Append(_))).count();
    assert_eq!((appended, quorum.high_watermark()), (2, Offset(2)));
    quorum
}

#[track_caller]
fn assert_rejected(message: &PeerMessage, expected: &str) {
    let mut quorum = follower();
    assert_eq!(deliver(&mut quorum, message).unwrap_err(), expected);
    // The state is unchanged: the leader's messages are still accepted.
    let good = PeerMessage { commit: 4, ..append_request_after(4) };
    deliver(&mut quorum, &good).unwrap();
    assert_eq!(quorum.high_watermark(), Offset(3));
}

fn append_request_after(index: u64) -> PeerMessage {
    PeerMessage { index, log_term: 2, ..message(APPEND) }
}

#[test]
fn added_voter_that_lost_its_log_does_not_vote() {
    let config = QuorumConfig::new("cluster", key(1), static_voters(&[]), 5);
    let mut quorum = Quorum::open(config, &DiskContents::default(), time_at_millis(0)).unwrap();
    let request = PeerMessage { to: quorum.raft_id().to_wire(), ..message(VOTE) };
    let error = deliver(&mut quorum, &request).unwrap_err();
    assert!(error.ends_with("as a voter, but its log is empty"), "{error}");
}

#[test]
fn message_of_another_raft_log_is_rejected() {
    let mut quorum = follower();
    let mut bytes = PeerMessage { commit: 4, ..append_request_after(4) }.encode_to_vec();
    prost::encoding::uint64::encode(17, &(1 << 22), &mut bytes);
    let error = quorum.handle(time_at_millis(1), Input::Message(bytes.into())).unwrap_err();
    assert!(error.to_string().contains("raft log"), "{error}");
    drain(&mut quorum);
    assert_eq!(quorum.high_watermark(), Offset(2));
}

#[test]
fn wrong_cluster_sender_receiver_or_term_is_rejected() {
    let cluster_id = "other".to_owned();
    assert_rejected(
        &PeerMessage { cluster_id, ..message(HEARTBEAT) },
        "quorum message is from a different cluster, \"other\"",
    );
    let expected = "quorum message is addressed to raft id 9, not to this replica";
    assert_rejected(&PeerMessage { to: 9, ..message(HEARTBEAT) }, expected);
    // Node 3 uses node 2's raft id.
    let expected = "quorum message contradicts the local log: raft id #3 belongs to replica 2, but the sender is 3";
    assert_rejected(&PeerMessage { from_node: 3, ..message(HEARTBEAT) }, expected);
    assert_rejected(
        &PeerMessage { from: 0, ..message(HEARTBEAT) },
        "quorum message has an invalid sender",
    );
    let expected = "quorum message has an invalid term";
    assert_rejected(&PeerMessage { term: 0, ..message(HEARTBEAT) }, expected);
    assert_rejected(&PeerMessage { term: 1 << 31, ..message(HEARTBEAT) }, expected);
}

#[test]
fn indexes_beyond_log_end_are_rejected() {
    let expected = "quorum message contradicts the local log: entry 5 is beyond last local entry 4";
    assert_rejected(&PeerMessage { commit: 5, ..message(HEARTBEAT) }, expected);
    assert_rejected(&PeerMessage { index: 5, ..message(APPEND_RESPONSE) }, expected);
}

#[test]
fn inconsistent_entries_are_rejected() {
    let after = |entry| PeerMessage { entries: vec![entry], ..append_request_after(4) };
    assert_rejected(
        &after(entry(6, 2, 3)),
        "quorum message contradicts the local log: entry 6 of term 2 cannot follow entry 4 of term 2",
    );
    assert_rejected(
        &after(entry(5, 3, 3)),
        "quorum message contradicts the local log: entry 5 of term 3 cannot follow entry 4 of term 2",
    );
    assert_rejected(
        &after(entry(5, 2, 4)),
        "quorum message contradicts the local log: entry 5 starts at offset 4, but the log end offset is 3",
    );
    let other_epoch = PeerEntry { batch: batch(3, 1), ..entry(5, 2, 3) };
    assert_rejected(
        &after(other_epoch),
        "quorum message contradicts the local log: entry 5 of term 2 contains a batch from a different epoch",
    );
    let torn = PeerEntry { batch: batch(3, 2).slice(..60), ..entry(5, 2, 3) };
    assert_rejected(
        &after(torn),
        "quorum message contradicts the local log: entry 5 has a corrupt batch",
    );
}

#[test]
fn forwarded_proposals_are_rejected() {
    let entries = vec![entry(0, 2, 3)];
    let expected = "quorum messages of type 2 are not accepted from peers";
    assert_rejected(&PeerMessage { entries, ..message(2) }, expected);
}

#[test]
fn a_leader_describes_its_voters_and_observers() {
    let config = QuorumConfig::new("cluster", key(1), static_voters(&[1]), 5);
    let mut quorum = Quorum::open(config, &DiskContents::default(), time_at_millis(0)).unwrap();
    deliver(&mut quorum, &message(VOTE)).unwrap();
    let broker = ReplicaKey::of_node(NodeId(7));
    quorum.record_observer_fetch(time_at_millis(1_000), broker, Offset(1));
    quorum.record_observer_fetch(time_at_millis(2_000), broker, Offset(0));
    let view = quorum.describe(time_at_millis(5_000)).unwrap();
    let observer = view.observers[0];
    assert_eq!(
        (view.leader, view.epoch, view.high_watermark),
        (NodeId(1), LeaderEpoch(1), Offset(1))
    );
    assert_eq!(view.voters[0].end, Some(Offset(1)));
    let millis = |at: Option<WallTime>| at.map(WallTime::as_millis);
    let times = (millis(observer.last_fetch), millis(observer.last_caught_up));
    assert_eq!(
        (observer.key, observer.end, times),
        (broker, Some(Offset(0)), (Some(2_000), Some(1_000)))
    );
    assert!(quorum.describe(time_at_millis(400_000)).unwrap().observers.is_empty());
    assert_eq!(follower().describe(time_at_millis(5)), None);
}

#[test]
fn controller_that_restarts_as_a_broker_is_described_by_its_fetches() {
    let config = QuorumConfig::new("cluster", key(1), static_voters(&[1]), 5);
    let mut quorum = Quorum::open(config, &DiskContents::default(), time_at_millis(0)).unwrap();
    deliver(&mut quorum, &message(VOTE)).unwrap();

    let hello = PeerHello::new("cluster", &Voter::new(key(2), Vec::new())).encode();
    assert!(quorum.handle_hello(time_at_millis(1_000), hello).unwrap().is_some());
    quorum.record_observer_fetch(time_at_millis(20_000), key(2), Offset(1));

    let observers = quorum.describe(time_at_millis(21_000)).unwrap().observers;
    let caught_up = Vec::from_iter(observers.iter().map(|it| (it.key, it.last_caught_up)));
    assert_eq!(caught_up, [(key(2), Some(WallTime::from_millis(20_000)))]);
}

prop_compose! {
    fn any_entry()(
        index in 0..8_u64,
        term in 0..5_u64,
        added in prop_oneof![Just(0_u64), 1..5_u64],
        removed in prop_oneof![Just(0_u64), 1..5_u64],
        base in 0..6_u64,
        epoch in 1..4_u32,
        empty: bool,
    ) -> PeerEntry {
        let batch = if empty { Bytes::new() } else { batch(base, epoch) };
        PeerEntry { index, term, added, removed, batch }
    }
}

prop_compose! {
    fn any_message()(
        kind in prop_oneof![Just(3_u32), Just(4), Just(5), Just(6), Just(7), Just(8), Just(9), Just(14), Just(17), Just(18)],
        from in 1..5_u64,
        term in 1..5_u64,
        log_term in 0..4_u64,
        index in 0..8_u64,
        commit in 0..8_u64,
        commit_term in 0..4_u64,
        reject: bool,
        reject_hint in 0..8_u64,
        entries in prop::collection::vec(any_entry(), 0..4),
        transfer: bool,
        snapshot in prop::option::of((1..8_u64, 0..5_u64, 0..8_u64)),
    ) -> PeerMessage {
        let snapshot = snapshot.map(|(index, term, end)| ottla_quorum::PeerSnapshot {
            index,
            term,
            end,
            epoch: 2,
            voters: vec![2, 3, 4],
            ids: Vec::new(),
        });
        let from_node = u32::try_from(from - 1).unwrap();
        PeerMessage {
            from, from_node, term, log_term, index, commit, commit_term, reject, reject_hint,
            entries, transfer, snapshot, ..message(kind)
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(scaled(2000)))]

    #[test]
    fn no_message_panics_a_node(
        ticks in prop_oneof![Just(0_u64), 30..60_u64],
        messages in prop::collection::vec(any_message(), 1..16),
    ) {
        let mut quorum = follower();
        // After enough ticks the node starts an election, and the votes below may make it leader.
        for tick in 1..=ticks {
            quorum.handle_timeout(time_at_millis(tick * 100));
            let _ = drain(&mut quorum);
        }
        for message in &messages {
            // Only check for panics. The result is ignored, because raft trusts its peers: a random but well-formed
            // message may change votes and entries, or contradict earlier ones.
            let _ = deliver(&mut quorum, message);
        }
    }
}
