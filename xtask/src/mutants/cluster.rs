//! Mutants in the cluster code. The simulation must detect each of them.

use super::Mutant;

pub(crate) const MUTANTS: [Mutant; 15] = [
    Mutant {
        name: "a replica counts before it has synced",
        file: "replica/src/role.rs",
        find: "            Self::Fsync => flushed,",
        replace: "            Self::Fsync => end,",
        test: "it",
    },
    Mutant {
        name: "messages leave before what they promise is written",
        file: "quorum/src/ready.rs",
        find: "        let persist = self.push_persist(writes);\n",
        replace: "        self.send_all(held);\n        let held = Vec::new();\n        let persist = self.push_persist(writes);\n",
        test: "it",
    },
    Mutant {
        name: "a leader shrinks the ISR without the controller",
        file: "replica/src/leader.rs",
        find: "            self.pending = Some(stay);",
        replace: "            self.isr = stay;",
        test: "it",
    },
    Mutant {
        name: "the high watermark does not wait for a follower without a fetch",
        file: "replica/src/leader.rs",
        find: "committed = committed.min(follower.end?);",
        replace: "committed = committed.min(follower.end.unwrap_or(own));",
        test: "it",
    },
    Mutant {
        name: "records are committed by fewer than min.insync.replicas",
        file: "replica/src/leader.rs",
        find: "        if self.is_under_min_isr(rules) {\n            return None;\n        }\n",
        replace: "        let _ = rules;\n",
        test: "it",
    },
    Mutant {
        name: "a follower keeps what its leader lacks of an epoch",
        file: "replica/src/follower.rs",
        find: "=> own.end.min(diverging.end),",
        replace: "=> own.end,",
        test: "it",
    },
    Mutant {
        name: "a broker that returns uncleanly stays in the ISR",
        file: "metadata/src/controller/brokers.rs",
        find: "        self.update_leaders_and_isrs(Cause::StoppedUncleanly(node), in_isr);\n",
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
        name: "a broker that comes back leads on by old metadata",
        file: "metadata/src/image/mod.rs",
        find: "is_some_and(|broker| broker.incarnation == process)",
        replace: "is_some_and(|_| process == process)",
        test: "it",
    },
    Mutant {
        name: "a follower joins the ISR without all that is committed",
        file: "replica/src/leader.rs",
        find: "let needed = Some(high_watermark.max(self.epoch_start));",
        replace: "let needed = Some(high_watermark.min(Offset::ZERO));",
        test: "it",
    },
    Mutant {
        name: "an ISR that was asked for does not count yet",
        file: "replica/src/leader.rs",
        find: "self.isr.contains(&node) || self.pending.as_ref().is_some_and(|isr| isr.contains(&node))",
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
        name: "the controller takes an ISR that builds on an older one",
        file: "metadata/src/controller/partitions.rs",
        find: "        if wanted.partition_epoch < epoch {",
        replace: "        if wanted.partition_epoch < 0 {",
        test: "it",
    },
    Mutant {
        name: "an epoch is forgotten in a crash",
        file: "quorum/src/quorum.rs",
        find: "        term: opened.state.term,\n",
        replace: "        term: opened.applied.term,\n",
        test: "it",
    },
    Mutant {
        name: "a vote is forgotten in a crash",
        file: "quorum/src/quorum.rs",
        find: "        vote: opened.state.vote.map_or(0, RaftId::to_wire),\n",
        replace: "        vote: 0,\n",
        test: "it",
    },
];

/// Mutants that the simulation detects too rarely: about once in 2,000 simulated hours.
pub(crate) const RARE: [Mutant; 1] = [Mutant {
    name: "a follower keeps what its leader has forgotten",
    file: "replica/src/follower.rs",
    find: "log.start < log.end && log.end == leaders_start",
    replace: "log.end < log.start && log.end == leaders_start",
    test: "lib",
}];
