//! Voters switch between Kafka and Ottla at random, under crashes, partitions, and lost and delayed messages.
//!
//! A Raft voter always exports before it is started as Kafka. Skipping that is a known limit: see
//! `docs/decisions/migration.md`. A failing run prints each node's state changes.
#![allow(clippy::print_stderr, reason = "prints the trace of a failing run")]

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use ottla_quorum::{PeerState, QuorumConfig};
use ottla_testkit::{Random, ReplayHint, case_count, seed};
use ottla_types::{LeaderEpoch, MonoTime, NodeId, Offset};

use super::kafka::Kafka;
use super::network::{Message, Network, SECOND, TICK_MS};
use super::ottla::{Ottla, export};
use crate::node::{TestNode, key, static_voters};

#[test]
fn three_voters_stay_safe_and_live_across_handovers() {
    check(3, 200);
}

#[test]
fn five_voters_stay_safe_and_live_across_handovers() {
    check(5, 100);
}

fn check(voters: u32, cases: u64) {
    for seed in (seed(1)..).take(usize::try_from(case_count(cases)).unwrap()) {
        let command =
            format!("OTTLA_SEED={seed} OTTLA_CASES=1 cargo test -p ottla-quorum across_handovers");
        let _hint = ReplayHint::new(command);
        let mut cluster = Cluster::new(voters, seed);
        cluster.expect_commit();
        cluster.run_with_faults();
        cluster.stop_faults();
        cluster.expect_commit();
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Program {
    Kafka,
    Ottla,
}

enum Process {
    Kafka(Kafka),
    Ottla(Ottla),
}

struct Voter {
    node: TestNode,
    process: Option<Process>,
    /// The program that runs, or that ran last.
    program: Program,
    /// The state at the last check.
    state: PeerState,
    epoch: LeaderEpoch,
    committed: Offset,
}

struct Cluster {
    net: Network,
    voters: Vec<Voter>,
    leaders: BTreeMap<LeaderEpoch, NodeId>,
    committed: Vec<Bytes>,
    trace: Vec<String>,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.trace.join("\n"));
        }
    }
}

impl Cluster {
    fn new(count: u32, seed: u64) -> Self {
        let (ids, mut random): (Vec<u32>, _) = ((0..count).collect(), Random::new(seed));
        let voters = ids.iter().map(|id| {
            let mut node = TestNode::new(static_voters(&ids));
            node.config =
                QuorumConfig::new("cluster", key(*id), static_voters(&ids), random.next_u64());
            let (epoch, committed) = Default::default();
            Voter {
                node,
                process: None,
                program: Program::Kafka,
                state: PeerState::Kafka,
                epoch,
                committed,
            }
        });
        let voters = voters.collect();
        let net = Network {
            now: 0,
            random,
            voters: ids.into_iter().map(NodeId).collect(),
            is_faulty: false,
            isolated: Vec::new(),
            queue: BTreeMap::new(),
            sequence: 0,
            snapshots: BTreeMap::new(),
        };
        let (leaders, committed, trace) = Default::default();
        let mut cluster = Self { net, voters, leaders, committed, trace };
        (0..cluster.voters.len()).for_each(|at| cluster.restart(at, Program::Kafka));
        cluster
    }

    fn run_with_faults(&mut self) {
        self.net.is_faulty = true;
        let (mut target, mut next_fault, mut new_leader) = (Program::Ottla, 0, None);
        let (pause_max, downtime) = (*self.net.random.choose(&[SECOND, 4 * SECOND]), SECOND / 2);
        for _ in 0..60 * SECOND {
            let elections = self.leaders.len();
            self.tick();
            let (now, random) = (self.net.now, &mut self.net.random);
            if random.once_in(10 * SECOND) {
                target = if target == Program::Kafka { Program::Ottla } else { Program::Kafka };
            }
            let (mut at, mut fault) = (random.index(self.voters.len()), random.below(9));
            let leader = self.leaders.values().next_back().unwrap().0 as usize;
            // A leader that is cut off at the start of its epoch leaves logs that diverge.
            if elections < self.leaders.len() && random.once_in(2) {
                (new_leader, next_fault) = (Some(leader), now + random.below(5));
            }
            if now < next_fault {
                if self.voters[at].process.is_none() && random.once_in(downtime) {
                    self.restart(at, target);
                }
                continue;
            }
            next_fault = now + random.below(pause_max);
            if let Some(leader) = new_leader.take() {
                (at, fault) = (leader, random.below(3));
            }
            match fault {
                0 => self.kill(at),
                1 | 2 => {
                    self.net.isolate(self.net.voters[at]);
                    self.log(format!("isolate {:?}", self.net.isolated));
                }
                3..=5 => {
                    self.net.isolated.clear();
                    self.log("reconnect".to_owned());
                }
                6 => self.restart(at, self.voters[at].program),
                _ => self.restart(at, target),
            }
        }
    }

    /// Makes a majority run one program. The other voters stay as they are.
    fn stop_faults(&mut self) {
        self.log("stop the faults".to_owned());
        (self.net.is_faulty, self.net.isolated) = (false, Vec::new());
        let mut order: Vec<usize> = (0..self.voters.len()).collect();
        self.net.random.shuffle(&mut order);
        let program = self.voters[order[0]].program;
        for at in order.into_iter().take(self.net.majority()) {
            if self.voters[at].process.is_none() || self.voters[at].program != program {
                self.restart(at, program);
            }
        }
    }

    /// Liveness: every running voter learns that a new record is committed.
    fn expect_commit(&mut self) {
        let end = self.voters.iter().map(|it| it.node.files.end().end).max().unwrap().plus(3);
        let is_done = |it: &Voter| it.process.is_none() || end < it.committed;
        for _ in 0..120 * SECOND {
            self.tick();
            if self.voters.iter().all(is_done) {
                return;
            }
        }
        let committed: Vec<_> = self.voters.iter().map(|it| it.committed.0).collect();
        panic!("offset {end} is not committed on every running voter: {committed:?}");
    }

    fn log(&mut self, event: String) {
        self.trace.push(format!("{} ms: {event}", self.net.now * TICK_MS));
    }

    fn kill(&mut self, at: usize) {
        self.log(format!("kill {at}"));
        self.voters[at].node.run("crash");
        self.voters[at].process = None;
    }

    fn restart(&mut self, at: usize, program: Program) {
        self.log(format!("restart {at} as {program:?}"));
        let Voter { node, process, .. } = &mut self.voters[at];
        node.run("crash");
        *process = Some(match program {
            Program::Kafka => {
                export(&mut node.files);
                Process::Kafka(Kafka::start(node.config.own.node, &mut node.files, &mut self.net))
            }
            Program::Ottla => Process::Ottla(Ottla::start(node)),
        });
        self.voters[at].program = program;
        self.check_invariants(at);
    }

    fn tick(&mut self) {
        self.net.now += 1;
        for at in 0..self.voters.len() {
            let (Voter { node, process, .. }, net) = (&mut self.voters[at], &mut self.net);
            node.now.mono = MonoTime::ZERO.after(Duration::from_millis(net.now * TICK_MS));
            let proposes = net.random.once_in(SECOND / 2);
            match process {
                Some(Process::Kafka(kafka)) if proposes && kafka.is_leader() => {
                    kafka.propose(&mut node.files)
                }
                Some(Process::Kafka(kafka)) => kafka.tick(&mut node.files, net),
                Some(Process::Ottla(ottla)) if proposes && node.quorum.is_some() => {
                    node.run_command("propose", "1");
                    ottla.flush(node, net);
                }
                Some(Process::Ottla(ottla)) => ottla.tick(node, net),
                None => {}
            }
            self.check_invariants(at);
        }
        while let Some(entry) = self.net.queue.first_entry().filter(|it| it.key().0 <= self.net.now)
        {
            let (header, message) = entry.remove();
            let at = header.to.0 as usize;
            let (Voter { node, process, .. }, net) = (&mut self.voters[at], &mut self.net);
            match process {
                Some(Process::Kafka(kafka)) => kafka.handle(header, message, &mut node.files, net),
                Some(Process::Ottla(ottla)) => ottla.handle(header, message, node, net),
                None if matches!(message, Message::Inquiry(_) | Message::Fetch { .. }) => {
                    net.respond(header, Message::ConnectionRefused);
                }
                None => {}
            }
            self.check_invariants(at);
        }
    }

    fn check_invariants(&mut self, at: usize) {
        let voter = &mut self.voters[at];
        let (state, (epoch, leader, committed)) = match &voter.process {
            Some(Process::Kafka(it)) => {
                (PeerState::Kafka, (it.election.epoch, it.election.leader, it.high_watermark))
            }
            Some(Process::Ottla(it)) => (Ottla::state(&voter.node), it.status(&voter.node)),
            None => return,
        };
        if (state, epoch, committed) != (voter.state, voter.epoch, voter.committed) {
            let (time, end) = (self.net.now * TICK_MS, voter.node.files.end());
            self.trace.push(format!(
                "{time} ms:   {at} is {state:?} in epoch {epoch}, leader {leader:?}, end {}@{}, committed {committed}",
                end.end, end.epoch
            ));
        }
        assert!(voter.epoch <= epoch, "the epoch of voter {at} went back from {}", voter.epoch);
        if let Some(leader) = leader {
            let first = *self.leaders.entry(epoch).or_insert(leader);
            assert_eq!(first, leader, "epoch {epoch} has two leaders");
        }
        assert!(committed <= voter.node.files.end().end, "voter {at} truncated a committed record");
        if committed != voter.committed {
            let log = voter.node.files.prefix(committed);
            let changed = log.iter().zip(&self.committed).position(|(own, first)| own != first);
            assert_eq!(changed, None, "voter {at} has another committed record at this offset");
            self.committed.extend(log.iter().skip(self.committed.len()).cloned());
        }
        (voter.state, voter.epoch, voter.committed) = (state, epoch, committed);
    }
}
