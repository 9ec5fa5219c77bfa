//! Mutants in transactions. The transaction simulation must detect each of them.

use super::Mutant;

pub(crate) const MUTANTS: [Mutant; 13] = [
    Mutant {
        name: "a coordinator responds before its decision is committed",
        file: "coordinator/src/journal.rs",
        find: "pop_front_if(|oldest| oldest.end <= high_watermark)?",
        replace: "pop_front_if(|oldest| oldest.end <= high_watermark.plus(1 << 32))?",
        test: "it",
    },
    Mutant {
        name: "a marker has the epoch of the transaction that it ends",
        file: "txn/src/transaction.rs",
        find: "            Producer { next_id, ..self.producer.with_bumped_epoch(true) }\n        } else {",
        replace: "            Producer { next_id, ..self.producer.with_same_epoch() }\n        } else {",
        test: "it",
    },
    Mutant {
        name: "a fenced producer keeps its epoch",
        file: "txn/src/transaction.rs",
        find: "..self.producer.with_bumped_epoch(bumps)\n",
        replace: "..self.producer.with_same_epoch()\n",
        test: "it",
    },
    Mutant {
        name: "InitProducerId does not bump the epoch",
        file: "txn/src/transaction.rs",
        find: "(None, _) => self.producer.with_bumped_epoch(false),",
        replace: "(None, _) => self.producer.with_same_epoch(),",
        test: "it",
    },
    Mutant {
        name: "a new coordinator does not resume prepared transactions",
        file: "txn/src/shard.rs",
        find: "let ids: Vec<_> = self.ids.keys().cloned().collect();",
        replace: "let ids: Vec<TransactionalId> = Vec::new();",
        test: "it",
    },
    Mutant {
        name: "a transaction completes after its first marker",
        file: "txn/src/shard/commit.rs",
        find: "if ending.state.partitions.is_empty() && !self.completion_retries.contains(id) {",
        replace: "if !self.completion_retries.contains(id) {",
        test: "it",
    },
    Mutant {
        name: "an aborted transaction gets commit markers",
        file: "txn/src/shard/commit.rs",
        find: "outcome: ending.state.outcome,",
        replace: "outcome: crate::types::Outcome::Commit,",
        test: "it",
    },
    Mutant {
        name: "AddPartitionsToTxn does not store the partitions",
        file: "txn/src/shard/partitions.rs",
        find: "Ok(RequestOutcome::Change(TransactionMetadata::Open(next), Response::AddPartitions(Ok(()))))",
        replace: "Ok(RequestOutcome::Respond(Response::AddPartitions(Ok(drop(next)))))",
        test: "it",
    },
    Mutant {
        name: "a delayed EndTxn ends the next transaction",
        file: "txn/src/shard/end.rs",
        find: "if (producer.id, producer.epoch) != request.producer {",
        replace: "if producer.id != id {",
        test: "it",
    },
    Mutant {
        name: "the last stable offset passes an open transaction",
        file: "log/src/producer/mod.rs",
        find: "self.first_open_transaction_offset().into_iter().chain(unreplicated).min()",
        replace: "unreplicated",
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
        name: "a follower does not update producer state",
        file: "log/src/partition/follower.rs",
        find: "            self.update_producer_state(header, *marker);\n",
        replace: "            let _ = marker;\n",
        test: "it",
    },
    Mutant {
        name: "offsets of an aborted transaction are committed",
        file: "group/src/offsets.rs",
        find: "if commit && self.apply_transactional_commit(&key, entry) {",
        replace: "if (commit || !commit) && self.apply_transactional_commit(&key, entry) {",
        test: "it",
    },
];

/// Mutants that the short simulation runs in the regular tests do not detect.
pub(crate) const RARE: [Mutant; 1] = [Mutant {
    name: "OffsetFetch ignores pending transactional offsets",
    file: "group/src/shard/fetch.rs",
    find: "return Err(GroupError::UnstableOffsetCommit);",
    replace: "return Ok(value);",
    test: "it",
}];
