//! Mutants in the cluster code. The simulation must detect each of them.

use super::Mutant;

pub(crate) const MUTANTS: [Mutant; 16] = [
    Mutant {
        name: "records that a follower has read ahead count as durable",
        file: "replica/src/leader.rs",
        find: "follower.end = Some(fetched.offset);",
        replace: "follower.end = Some(received);",
        test: "it",
    },
    Mutant {
        name: "a replica acknowledges records before fsync",
        file: "replica/src/role.rs",
        find: "            Self::Fsync => flushed,",
        replace: "            Self::Fsync => end,",
        test: "it",
    },
    Mutant {
        name: "Raft messages are sent before their state is persisted",
        file: "quorum/src/ready.rs",
        find: "        let persist = self.push_persist(writes);\n",
        replace: "        self.send_all(held_messages);\n        let held_messages = Vec::new();\n        let persist = self.push_persist(writes);\n",
        test: "it",
    },
    Mutant {
        name: "a leader shrinks the ISR without the controller",
        file: "replica/src/leader.rs",
        find: "            self.propose(remaining);",
        replace: "            self.isr = remaining;",
        test: "it",
    },
    Mutant {
        name: "the high watermark ignores a follower that has not fetched",
        file: "replica/src/leader.rs",
        find: "committed = committed.min(follower.end?);",
        replace: "committed = committed.min(follower.end.unwrap_or(leader_end));",
        test: "it",
    },
    Mutant {
        name: "records are committed below min.insync.replicas",
        file: "replica/src/leader.rs",
        find: "        if self.is_under_min_isr(rules) {\n            return None;\n        }\n",
        replace: "        let _ = rules;\n",
        test: "it",
    },
    Mutant {
        name: "a follower does not truncate to the leader's epoch end offset",
        file: "replica/src/follower.rs",
        find: "=> local.end.min(diverging.end),",
        replace: "=> local.end,",
        test: "it",
    },
    Mutant {
        name: "a broker stays in the ISR after an unclean shutdown",
        file: "metadata/src/controller/brokers.rs",
        find: "        self.update_leaders_and_isrs(BrokerEvent::UncleanShutdown(node), in_isr);\n",
        replace: "        drop(in_isr);\n",
        test: "it",
    },
    Mutant {
        name: "a group's offset is acknowledged before it is committed",
        file: "coordinator/src/journal.rs",
        find: "pop_front_if(|oldest| oldest.end <= high_watermark)?",
        replace: "pop_front_if(|oldest| oldest.end <= high_watermark.plus(1 << 32))?",
        test: "it",
    },
    Mutant {
        name: "a restarted broker leads with stale metadata",
        file: "metadata/src/image/mod.rs",
        find: "is_some_and(|broker| broker.incarnation == incarnation)",
        replace: "is_some_and(|_| incarnation == incarnation)",
        test: "it",
    },
    Mutant {
        name: "a follower joins the ISR below the high watermark",
        file: "replica/src/leader.rs",
        find: "let needed = Some(high_watermark.max(self.epoch_start));",
        replace: "let needed = Some(high_watermark.min(Offset::ZERO));",
        test: "it",
    },
    Mutant {
        name: "the high watermark ignores a pending ISR expansion",
        file: "replica/src/leader.rs",
        find: "self.isr.contains(&node) || self.pending.iter().flatten().any(|(it, _)| *it == node)",
        replace: "self.isr.contains(&node)",
        test: "it",
    },
    Mutant {
        name: "the controller lets fenced brokers into the ISR",
        file: "metadata/src/controller/partitions.rs",
        find: "            if !eligible {",
        replace: "            if !eligible && isr.is_empty() {",
        test: "it",
    },
    Mutant {
        name: "the controller accepts an ISR with a stale partition epoch",
        file: "metadata/src/controller/partitions.rs",
        find: "        if requested.partition_epoch < epoch {",
        replace: "        if requested.partition_epoch < 0 {",
        test: "it",
    },
    Mutant {
        name: "a voter loses its epoch in a crash",
        file: "quorum/src/quorum.rs",
        find: "        term: opened.state.term,\n",
        replace: "        term: opened.applied.term,\n",
        test: "it",
    },
    Mutant {
        name: "a voter loses its vote in a crash",
        file: "quorum/src/quorum.rs",
        find: "        vote: opened.state.vote.map_or(0, RaftId::to_wire),\n",
        replace: "        vote: 0,\n",
        test: "it",
    },
];

/// Mutants that make crash detection wrong or slow.
pub(crate) const FAILOVER: [Mutant; 3] = [
    Mutant {
        name: "a probe that times out counts as a crash",
        file: "metadata/src/controller/crash_detector.rs",
        find: "ProbeOutcome::Refused if is_suspect",
        replace: "ProbeOutcome::Refused | ProbeOutcome::Inconclusive if is_suspect",
        test: "failover",
    },
    Mutant {
        name: "a wrongly fenced broker can be fenced again at once",
        file: "metadata/src/controller/crash_detector.rs",
        find: "now.after(DISTRUST_PERIOD);\n            self.events",
        replace: "now.after(DISTRUST_PERIOD * 0);\n            self.events",
        test: "failover",
    },
    Mutant {
        name: "a new active controller suspects no broker",
        file: "metadata/src/controller/core/crashes.rs",
        find: "crashes.on_activation(now, self.config.idle_interval);",
        replace: "crashes.on_activation(now, None);",
        test: "failover",
    },
];

/// Mutants left to unit tests, because the simulation detects them only about once in 2,000 simulated hours.
pub(crate) const RARE: [Mutant; 1] = [Mutant {
    name: "a follower keeps old-epoch records below the leader's log start",
    file: "replica/src/follower.rs",
    find: "log.start < log.end && log.end == leader_log_start",
    replace: "log.end < log.start && log.end == leader_log_start",
    test: "lib",
}];

/// The simulations never combine a corrupt replica with a dead leader, so a test with real nodes must detect this.
pub(crate) const REPAIRS: [Mutant; 1] = [Mutant {
    name: "a corrupt replica truncates without the leader's confirmation",
    file: "partitions/src/directories/leader_checks.rs",
    find: "        if let Some(end) = leader_end {",
    replace: "        if let Some(end) = leader_end.or(Some(Offset::ZERO)) {",
    test: "log_sizes",
}];
