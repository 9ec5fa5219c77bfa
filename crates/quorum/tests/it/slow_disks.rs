//! Elections among three nodes whose disks take time, in some tests longer than the election timeout.

use std::collections::BTreeMap;

use bytes::Bytes;
use ottla_quorum::{
    DiskContents, FileWrite, Input, Now, Output, PersistRequest, Quorum, QuorumConfig,
};
use ottla_types::{MonoTime, NodeId, Offset, WallTime};

use crate::node::{key, static_voters};

/// Simulation step in milliseconds; delivering a message takes one step.
const STEP_MS: u64 = 10;

/// A node that blocks while it writes, like the driver thread.
struct SlowDiskNode {
    quorum: Quorum,
    sync_ms: u64,
    writes: Option<(u64, PersistRequest)>,
    inbox: Vec<Bytes>,
}

fn at(millis: u64) -> Now {
    let wall = WallTime::from_millis(i64::try_from(millis).unwrap());
    Now { mono: MonoTime::from_millis(millis), wall }
}

/// Number of syncs for a write: replacing a file needs two, one for the file and one for its directory.
fn sync_count(write: &FileWrite) -> u64 {
    if matches!(write, FileWrite::Wal(_)) { 1 } else { 2 }
}

impl SlowDiskNode {
    fn new(node: u32, seed: u64, sync_ms: u64) -> Self {
        let seed = seed * 10 + u64::from(node);
        let config = QuorumConfig::new("cluster", key(node), static_voters(&[1, 2, 3]), seed);
        let quorum = Quorum::open(config, &DiskContents::default(), at(0)).unwrap();
        Self { quorum, sync_ms, writes: None, inbox: Vec::new() }
    }

    /// Runs one step; returns the messages that the node sends.
    fn step(&mut self, now: u64) -> Vec<(NodeId, Bytes)> {
        let mut sent = Vec::new();
        if self.writes.as_ref().is_some_and(|(until, _)| now < *until) {
            return sent;
        }
        if let Some((_, persist)) = self.writes.take() {
            self.quorum.handle(at(now), Input::Persisted(persist.number)).unwrap();
        } else {
            for message in std::mem::take(&mut self.inbox) {
                self.quorum.handle(at(now), Input::Message(message)).unwrap();
            }
            self.quorum.handle_timeout(at(now));
        }
        while let Some(output) = self.quorum.poll_output() {
            match output {
                Output::Send { to, message } => sent.push((to.node, message)),
                Output::Persist(persist) => {
                    let syncs: u64 = persist.writes.iter().map(sync_count).sum();
                    self.writes = Some((now + syncs * self.sync_ms, persist));
                    return sent;
                }
                _ => {}
            }
        }
        sent
    }
}

type Nodes = BTreeMap<u32, SlowDiskNode>;

fn start_nodes(seed: u64, sync_ms: u64) -> Nodes {
    (1..=3).map(|node| (node, SlowDiskNode::new(node, seed, sync_ms))).collect()
}

/// Runs from `start` until the high watermark of all nodes is above `offset`; returns that time, in milliseconds.
fn run_until_committed(nodes: &mut Nodes, start: u64, offset: Offset) -> u64 {
    for now in (start..start + 600_000).step_by(usize::try_from(STEP_MS).unwrap()) {
        let sent: Vec<_> = nodes.values_mut().flat_map(|node| node.step(now)).collect();
        for (to, message) in sent {
            nodes.entry(to.0).and_modify(|node| node.inbox.push(message));
        }
        if nodes.values().all(|node| offset < node.quorum.high_watermark()) {
            return now;
        }
    }
    panic!("nothing was committed within ten minutes");
}

fn time_to_first_commit(seed: u64, sync_ms: u64) -> u64 {
    run_until_committed(&mut start_nodes(seed, sync_ms), 0, Offset::ZERO)
}

/// Ends the leader's process. Returns the time until the next commit, and whether a vote was split.
fn fail_over(seed: u64, sync_ms: u64) -> (u64, bool) {
    let mut nodes = start_nodes(seed, sync_ms);
    let start = run_until_committed(&mut nodes, 0, Offset::ZERO);
    let leader = nodes[&1].quorum.leader().unwrap().node;
    let old = nodes.remove(&leader.0).unwrap().quorum;
    for node in nodes.values_mut() {
        node.inbox.clear();
        node.quorum.on_peer_exited(at(start), leader);
    }
    let end = run_until_committed(&mut nodes, start, old.high_watermark());
    (end - start, nodes.values().all(|node| old.epoch().0 + 1 < node.quorum.epoch().0))
}

#[test]
fn split_vote_after_the_leader_exits_costs_less_than_an_election_timeout() {
    let results = (0..1_000).map(|seed| fail_over(seed, 10));
    let mut times = Vec::from_iter(results.filter_map(|(time, is_split)| is_split.then_some(time)));
    times.sort_unstable();
    assert!(10 <= times.len() && times[times.len() * 3 / 4] < 1_000, "{times:?}");
}

#[test]
fn leader_that_exits_is_replaced_although_disks_are_slow() {
    for (sync_ms, limit_ms) in [(100, 10_000), (300, 20_000), (1_000, 60_000)] {
        let mut times = Vec::from_iter((0..40).map(|seed| fail_over(seed, sync_ms).0));
        times.sort_unstable();
        println!("{sync_ms} ms per sync: median {} ms, max {} ms", times[20], times[39]);
        assert!(times[39] <= limit_ms, "{sync_ms} ms per sync: {times:?}");
    }
}

#[test]
fn leader_is_elected_when_disks_are_slower_than_timeouts() {
    for (sync_ms, limit_ms) in [(0, 5_000), (300, 10_000), (1_000, 40_000), (2_000, 60_000)] {
        let mut times: Vec<u64> = (0..40).map(|seed| time_to_first_commit(seed, sync_ms)).collect();
        times.sort_unstable();
        println!("{sync_ms} ms per sync: median {} ms, max {} ms", times[20], times[39]);
        assert!(times[39] <= limit_ms, "{sync_ms} ms per sync: {times:?}");
    }
}
