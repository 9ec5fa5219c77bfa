//! Three voters and the messages between them. The scripts in `testdata/` contain their expected output: an unindented
//! line is a command, and the indented lines below it show what each node does. `UPDATE_EXPECT=1` rewrites them.
//!
//! In the output, `3@1 5..7` is entry 3 of term 1 with offsets 5 and 6. Votes show the raft id (node id + 1).
#![allow(clippy::disallowed_methods, reason = "golden files are read and written")]

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Write as _;
use std::path::PathBuf;

use bytes::Bytes;
use ottla_quorum::{
    ControlState, Endpoint, Input, KRaftVersion, PeerError, PeerHello, PeerMessage, ReplicaKey,
    SnapshotBuilder, SnapshotId, Voter, VoterChange, VoterSet,
};
use ottla_types::{LeaderEpoch, NodeId, Offset, Timestamp};

use crate::node::{Files, TestNode, bootstrap_checkpoint, directory, dynamic_voters, key};

/// The initial voters of the formatted cluster; any other node starts with an empty disk.
const VOTERS: [u32; 3] = [1, 2, 3];

macro_rules! scripts {
    ($($name:ident)*) => {
        $(
            #[test]
            fn $name() {
                check(stringify!($name));
            }
        )*
    };
}

scripts! {
    a_leader_is_elected
    a_vote_is_refused
    a_leader_is_lost
    a_voter_is_added
}

#[test]
fn leader_does_not_sync_for_every_commit_while_a_voter_is_down() {
    let mut cluster = Cluster::default();
    cluster.start(1);
    cluster.nodes.get_mut(&1).unwrap().config.trim_from = 2_000;
    cluster.crash(1);
    cluster.elect(1);
    cluster.crash(3);
    for _ in 0..100 {
        cluster.run_command("propose 1 1");
        cluster.deliver();
    }
    let count = |text| cluster.transcript.matches(text).count();
    assert_eq!(count("1: append"), 100);
    assert!((1..20).contains(&count("1: sync the log")), "{}", cluster.transcript);
}

#[test]
fn observer_that_becomes_a_voter_is_listed_once() {
    // Records a Fetch from node 4, and returns the leader's numbers of voters and observers.
    let fetch_and_count = |cluster: &mut Cluster| {
        let leader = cluster.nodes.get_mut(&1).unwrap();
        let quorum = leader.quorum.as_mut().unwrap();
        quorum.record_observer_fetch(leader.now, key(4), Offset::ZERO);
        let view = quorum.describe(leader.now).unwrap();
        assert_eq!(quorum.stats().observers, view.observers.len());
        (view.voters.len(), view.observers.len())
    };
    let mut cluster = Cluster::default();
    cluster.elect(1);
    assert_eq!(fetch_and_count(&mut cluster), (3, 1));
    cluster.start(4);
    cluster.add_voter(1, 4);
    cluster.deliver();
    assert_eq!(fetch_and_count(&mut cluster), (4, 0));
}

#[test]
fn voter_that_lost_its_metadata_log_is_at_most_one_voter_change_behind() {
    let mut cluster = Cluster::default();
    cluster.elect(1);
    for id in 4..=6 {
        cluster.start(id);
        cluster.add_voter(1, id);
        cluster.deliver();
    }

    cluster.crash(2);
    cluster.nodes.get_mut(&2).unwrap().files.log.clear();
    cluster.start(2);

    // Two of the first three voters, and the other four of all six, would be disjoint majorities.
    assert_eq!(cluster.nodes[&2].quorum.as_ref().unwrap().voters().len(), 5);
}

#[test]
fn wiped_voter_catches_up_with_an_idle_leader() {
    let mut cluster = Cluster::default();
    cluster.elect(1);
    cluster.run_command("propose 1 3");
    cluster.deliver();

    cluster.nodes.remove(&2);
    cluster.start(2);
    for _ in 0..15 {
        cluster.advance_until_output(1);
        cluster.deliver();
    }

    let high_watermark = |id| cluster.nodes[&id].quorum.as_ref().unwrap().high_watermark();
    assert_eq!(high_watermark(2), high_watermark(1), "{}", cluster.transcript);
}

#[test]
fn leader_overtakes_the_later_epoch_of_a_kafka_voter() {
    let mut cluster = Cluster::default();
    cluster.elect(1);
    let leader = cluster.nodes.get_mut(&1).unwrap();
    leader.quorum.as_mut().unwrap().overtake_epoch(leader.now, LeaderEpoch(7));
    cluster.deliver();
    let quorum = cluster.nodes[&1].quorum.as_ref().unwrap();
    assert_eq!((quorum.epoch(), quorum.next_offset().is_some()), (LeaderEpoch(8), true));
}

#[test]
fn no_message_crosses_a_forced_recovery() {
    let mut cluster = Cluster::default();
    cluster.elect(1);
    cluster.crash(1);
    let node = cluster.nodes.get_mut(&1).unwrap();
    let log = node.files.disk().log;
    let id = SnapshotId { end: log.end, epoch: log.last_epoch.unwrap() }.after_recovery().unwrap();
    let control = ControlState {
        kraft_version: KRaftVersion::Dynamic,
        voters: Some(dynamic_voters(&[1])),
        in_log: true,
    };
    let snapshot = SnapshotBuilder::new(id, node.now.wall, Timestamp(0), &control).finish();
    node.files = Files { snapshot: Some((id, snapshot)), log_start: id.end, ..Files::default() };
    cluster.start(1);
    cluster.advance_until_output(2);
    assert_eq!(cluster.in_flight.len(), 2);
    for (to, bytes) in std::mem::take(&mut cluster.in_flight) {
        // The recovered node gets a vote request of the old quorum, and the old voter one of the recovered quorum.
        let mut message = PeerMessage::parse(bytes).unwrap();
        if to == NodeId(3) {
            message.term = id.epoch.0.into();
        }
        let node = cluster.nodes.get_mut(&to.0).unwrap();
        let quorum = node.quorum.as_mut().unwrap();
        let result = quorum.handle(node.now, Input::Message(message.encode()));
        assert!(
            matches!(result, Err(PeerError::Superseded(old)) if old != NodeId(1)),
            "{result:?}"
        );
        assert_eq!(quorum.poll_output(), None);
    }
}

#[test]
fn new_leader_with_a_new_endpoint_keeps_an_uncommitted_voter_change() {
    let mut cluster = Cluster::default();
    cluster.elect(1);
    let leader = cluster.nodes.get_mut(&1).unwrap();
    leader.quorum.as_mut().unwrap().change_voters(leader.now, VoterChange::Remove(key(3))).unwrap();
    cluster.execute_outputs(1);
    cluster.in_flight.clear();
    cluster.crash(1);
    let leader = cluster.nodes.get_mut(&1).unwrap();
    assert_eq!(leader.files.disk().entries_after_log().unwrap().len(), 1);
    let endpoints = vec![Endpoint { name: "CONTROLLER".into(), host: "moved".into(), port: 1 }];
    leader.config.endpoints.clone_from(&endpoints);
    cluster.start(1);
    cluster.advance_until_output(1);
    cluster.deliver();
    let voters = cluster.nodes[&1].quorum.as_ref().unwrap().voters();
    assert_eq!(voters.keys().collect::<Vec<_>>(), [key(1), key(2)]);
    assert_eq!(voters.get(NodeId(1)).unwrap().endpoints, endpoints);
}

#[test]
fn only_another_voter_of_the_cluster_may_announce_an_address() {
    let mut cluster = Cluster::default();
    cluster.start(1);
    let quorum = cluster.nodes[&1].quorum.as_ref().unwrap();
    let accepts = |cluster_id, key| {
        quorum
            .voter_of_hello(PeerHello::new(cluster_id, &Voter::new(key, Vec::new())).encode())
            .is_some()
    };
    assert!(accepts("cluster", key(2)) && !accepts("other", key(2)));
    for key in
        [key(1), key(4), ReplicaKey::of_node(NodeId(2)), ReplicaKey::new(NodeId(2), directory(9))]
    {
        assert!(!accepts("cluster", key), "{key}");
    }
}

#[track_caller]
fn check(name: &str) {
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join(format!("tests/testdata/{name}.txt"));
    let expected = std::fs::read_to_string(&path).unwrap();
    let mut cluster = Cluster::default();
    for line in expected.lines().filter(|line| !line.starts_with(' ')) {
        writeln!(cluster.transcript, "{line}").unwrap();
        if !line.starts_with('#') {
            cluster.run_command(line);
            cluster.deliver();
        }
    }
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(&path, cluster.transcript).unwrap();
    } else {
        let got = cluster.transcript;
        assert!(got == expected, "{name}: UPDATE_EXPECT=1 shows the difference; got\n{got}");
    }
}

#[derive(Default)]
struct Cluster {
    nodes: BTreeMap<u32, TestNode>,
    /// Messages in flight, with their receivers.
    in_flight: VecDeque<(NodeId, Bytes)>,
    transcript: String,
}

impl Cluster {
    fn run_command(&mut self, line: &str) {
        let mut words = line.split(' ');
        let command = words.next().unwrap();
        let numbers: Vec<u32> = words.map(|word| word.parse().unwrap()).collect();
        let node = numbers[0];
        match command {
            "start" => numbers.into_iter().for_each(|node| self.start(node)),
            "elect" => self.elect(node),
            "timeout" => self.advance_until_output(node),
            "propose" => {
                let node = self.nodes.get_mut(&node).unwrap();
                node.run_command(command, &numbers[1].to_string());
            }
            "crash" => self.crash(node),
            "add" => self.add_voter(node, numbers[1]),
            _ => panic!("unknown command {command}"),
        }
    }

    fn start(&mut self, id: u32) {
        let node = self.nodes.entry(id).or_insert_with(|| {
            let mut node = TestNode::new(VoterSet::default());
            (node.config.own, node.config.seed) = (key(id), u64::from(id).into());
            let formatted = VOTERS.contains(&id).then(|| bootstrap_checkpoint(&VOTERS));
            node.files.snapshot = formatted;
            node
        });
        node.run_command("start", "");
        self.execute_outputs(id);
    }

    /// Starts the voters and elects `leader`, discarding the output.
    fn elect(&mut self, leader: u32) {
        let before = self.transcript.len();
        VOTERS.into_iter().for_each(|node| self.start(node));
        self.advance_until_output(leader);
        self.deliver();
        self.transcript.truncate(before);
    }

    /// Advances one node's clock until the node produces output; the other nodes' clocks are paused.
    fn advance_until_output(&mut self, id: u32) {
        let node = self.nodes.get_mut(&id).unwrap();
        while node.transcript.is_empty() {
            let quorum = node.quorum.as_mut().unwrap();
            node.now.mono = quorum.poll_timeout().expect("the node has a pending timer");
            quorum.handle_timeout(node.now);
            node.drain_outputs();
        }
        self.execute_outputs(id);
    }

    /// Stops a node's process. The other nodes are notified, as if its connections had closed.
    fn crash(&mut self, id: u32) {
        self.nodes.get_mut(&id).unwrap().run_command("crash", "");
        for other in self.running_node_ids() {
            let node = self.nodes.get_mut(&other).unwrap();
            node.quorum.as_mut().unwrap().on_peer_exited(node.now, NodeId(id));
            self.execute_outputs(other);
        }
    }

    fn add_voter(&mut self, leader: u32, id: u32) {
        let node = self.nodes.get_mut(&leader).unwrap();
        let change = VoterChange::Add(Voter::new(key(id), Vec::new()));
        node.quorum.as_mut().unwrap().change_voters(node.now, change).unwrap();
        self.execute_outputs(leader);
    }

    fn running_node_ids(&self) -> Vec<u32> {
        let running = self.nodes.iter().filter(|(_, node)| node.quorum.is_some());
        running.map(|(id, _)| *id).collect()
    }

    /// Executes a node's outputs, and appends them to the transcript.
    fn execute_outputs(&mut self, id: u32) {
        let node = self.nodes.get_mut(&id).unwrap();
        node.drain_outputs();
        self.in_flight.extend(node.sent.drain(..));
        for line in std::mem::take(&mut node.transcript).lines() {
            writeln!(self.transcript, "  {id}: {}", line.trim_start()).unwrap();
        }
    }

    /// Delivers messages in order until none is left; messages to a stopped node are dropped.
    fn deliver(&mut self) {
        for id in self.running_node_ids() {
            self.execute_outputs(id);
        }
        while let Some((to, message)) = self.in_flight.pop_front() {
            let node = self.nodes.get_mut(&to.0).unwrap();
            if node.quorum.is_some() {
                node.handle_input(Input::Message(message));
                self.execute_outputs(to.0);
            }
        }
    }
}
