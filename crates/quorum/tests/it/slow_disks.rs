//! Three nodes whose disks are slower than the election timeouts.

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

/// Time until a record is committed on all nodes, in milliseconds.
fn time_to_first_commit(seed: u64, sync_ms: u64) -> u64 {
    let mut nodes: BTreeMap<u32, SlowDiskNode> =
        (1..=3).map(|node| (node, SlowDiskNode::new(node, seed, sync_ms))).collect();
    for now in (0..600_000).step_by(usize::try_from(STEP_MS).unwrap()) {
        let sent: Vec<_> = nodes.values_mut().flat_map(|node| node.step(now)).collect();
        for (to, message) in sent {
            nodes.get_mut(&to.0).unwrap().inbox.push(message);
        }
        if nodes.values().all(|node| Offset::ZERO < node.quorum.high_watermark()) {
            return now;
        }
    }
    panic!("seed {seed}: nothing was committed within ten minutes");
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
