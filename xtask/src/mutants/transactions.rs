//! Mutants in transactions. The transaction simulation must detect each of them.

use super::Mutant;

pub(crate) const MUTANTS: [Mutant; 13] = [
    Mutant {
        name: "a coordinator answers before its decision is committed",
        file: "coordinator/src/journal.rs",
        find: "pop_front_if(|oldest| oldest.end <= high_watermark)?",
        replace: "pop_front_if(|oldest| oldest.end <= high_watermark.plus(1 << 32))?",
        test: "it",
    },
    Mutant {
        name: "a marker has the epoch of the transaction that it ends",
        file: "txn/src/transaction.rs",
        find: "            Producer { next_id, ..self.producer.bumped(true) }\n        } else {",
        replace: "            Producer { next_id, ..self.producer.same() }\n        } else {",
        test: "it",
    },
    Mutant {
        name: "a fenced producer keeps its epoch",
        file: "txn/src/transaction.rs",
        find: "..self.producer.bumped(bumps) };",
        replace: "..self.producer.same() };",
        test: "it",
    },
    Mutant {
        name: "a process takes a transactional id over in the same epoch",
        file: "txn/src/transaction.rs",
        find: "(None, _) => self.producer.bumped(false),",
        replace: "(None, _) => self.producer.same(),",
        test: "it",
    },
    Mutant {
        name: "a new coordinator forgets what is being ended",
        file: "txn/src/shard.rs",
        find: "let ids: Vec<_> = self.ids.keys().cloned().collect();",
        replace: "let ids: Vec<TransactionalId> = Vec::new();",
        test: "it",
    },
    Mutant {
        name: "a transaction is over when its first partition knows",
        file: "txn/src/shard/commit.rs",
        find: "if ending.state.partitions.is_empty() && !self.unfinished.contains(id) {",
        replace: "if !self.unfinished.contains(id) {",
        test: "it",
    },
    Mutant {
        name: "an aborted transaction gets markers that commit it",
        file: "txn/src/shard/commit.rs",
        find: "outcome: ending.state.outcome,",
        replace: "outcome: crate::names::Outcome::Commit,",
        test: "it",
    },
    Mutant {
        name: "a partition is not written down as part of the transaction",
        file: "txn/src/shard/partitions.rs",
        find: "Ok(Step::Change(Stage::Open(next), Response::AddPartitions(Ok(()))))",
        replace: "Ok(Step::Answer(Response::AddPartitions(Ok(drop(next)))))",
        test: "it",
    },
    Mutant {
        name: "an end that is late ends the next transaction",
        file: "txn/src/shard/end.rs",
        find: "if (producer.id, producer.epoch) != request.producer {",
        replace: "if producer.id != id {",
        test: "it",
    },
    Mutant {
        name: "the last stable offset passes an open transaction",
        file: "log/src/producer/mod.rs",
        find: "self.first_open().into_iter().chain(ended).min()",
        replace: "ended",
        test: "it",
    },
    Mutant {
        name: "an aborted transaction is not listed",
        file: "log/src/producer/mod.rs",
        find: "marker.aborts.then_some(aborted)",
        replace: "(!marker.aborts).then_some(aborted)",
        test: "it",
    },
    Mutant {
        name: "a follower does not follow transactions",
        file: "log/src/partition/given.rs",
        find: "            self.note_producer(header, *marker);\n",
        replace: "            let _ = marker;\n",
        test: "it",
    },
    Mutant {
        name: "offsets of an aborted transaction count",
        file: "group/src/offsets.rs",
        find: "if commit && self.settle(&key, entry) {",
        replace: "if (commit || !commit) && self.settle(&key, entry) {",
        test: "it",
    },
];

/// Mutants that the tests' simulations are too short to detect.
pub(crate) const RARE: [Mutant; 1] = [Mutant {
    name: "a member does not wait for offsets in a transaction",
    file: "group/src/shard/fetch.rs",
    find: "return Err(GroupError::UnstableOffsetCommit);",
    replace: "return Ok(value);",
    test: "it",
}];
