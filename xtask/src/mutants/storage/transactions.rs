//! Bugs in transactions.

use super::table::{Detector, StorageMutant, SwitchableMutation};

pub(super) const MUTANTS: &[StorageMutant] = &[
    StorageMutant {
        name: "a coordinator responds before its decision is committed",
        switches: &[SwitchableMutation {
            file: "coordinator/src/journal.rs",
            find: "oldest.end <= high_watermark",
            replace: "($on || $found)",
        }],
        detector: Detector::Plan("--brokers 1 --only stored-entries,power-cut"),
    },
    StorageMutant {
        name: "a marker has the epoch of the transaction that it ends",
        switches: &[SwitchableMutation {
            file: "txn/src/transaction.rs",
            find: "Producer { next_id, ..self.producer.with_bumped_epoch(true) }\n        } else {",
            replace: "if $on { Producer { next_id, ..self.producer.with_same_epoch() } } else { Producer { next_id, ..self.producer.with_bumped_epoch(true) } } } else {",
        }],
        detector: Detector::Scenario(
            "initialization_commit_and_timeout_each_fence_the_previous_epoch",
        ),
    },
    StorageMutant {
        name: "a fenced producer keeps its epoch",
        switches: &[SwitchableMutation {
            file: "txn/src/transaction.rs",
            find: "self.producer.with_bumped_epoch(bumps)",
            replace: "(if $on { self.producer.with_same_epoch() } else { $found })",
        }],
        detector: Detector::Scenario(
            "initialization_commit_and_timeout_each_fence_the_previous_epoch",
        ),
    },
    StorageMutant {
        name: "InitProducerId does not bump the epoch",
        switches: &[SwitchableMutation {
            file: "txn/src/transaction.rs",
            find: "(None, _) => self.producer.with_bumped_epoch(false),",
            replace: "(None, _) if $on => self.producer.with_same_epoch(), $found",
        }],
        detector: Detector::Scenario(
            "initialization_commit_and_timeout_each_fence_the_previous_epoch",
        ),
    },
    StorageMutant {
        name: "a new coordinator does not resume prepared transactions",
        switches: &[SwitchableMutation {
            file: "txn/src/shard.rs",
            find: "let ids: Vec<_> = self.ids.keys().cloned().collect();",
            replace: "if $on { return; } $found",
        }],
        detector: Detector::Scenario("restarted_coordinator_writes_the_missing_marker"),
    },
    StorageMutant {
        name: "a transaction completes after its first marker",
        switches: &[SwitchableMutation {
            file: "txn/src/shard/commit.rs",
            find: "ending.state.partitions.is_empty() && !self.completion_retries",
            replace: "($on || ending.state.partitions.is_empty()) && !self.completion_retries",
        }],
        detector: Detector::Scenario("restarted_coordinator_writes_the_missing_marker"),
    },
    StorageMutant {
        name: "an aborted transaction gets commit markers",
        switches: &[SwitchableMutation {
            file: "txn/src/shard/commit.rs",
            find: "outcome: ending.state.outcome,",
            replace: "outcome: if $on { crate::types::Outcome::Commit } else { ending.state.outcome },",
        }],
        detector: Detector::Plan("--brokers 1 --only transactions"),
    },
    StorageMutant {
        name: "AddPartitionsToTxn does not store the partitions",
        switches: &[SwitchableMutation {
            file: "txn/src/shard/partitions.rs",
            find: "Ok(RequestOutcome::Change(TransactionMetadata::Open(next), Response::AddPartitions(Ok(()))))",
            replace: "(if $on { Ok(RequestOutcome::Respond(Response::AddPartitions(Ok(())))) } else { $found })",
        }],
        detector: Detector::Plan("--brokers 1 --only transactions"),
    },
    StorageMutant {
        name: "a delayed EndTxn ends the next transaction",
        switches: &[SwitchableMutation {
            file: "txn/src/shard/end.rs",
            find: "(producer.id, producer.epoch) != request.producer",
            replace: "(if $on { producer.id != id } else { $found })",
        }],
        detector: Detector::Scenario(
            "initialization_commit_and_timeout_each_fence_the_previous_epoch",
        ),
    },
    StorageMutant {
        name: "the last stable offset passes an open transaction",
        switches: &[SwitchableMutation {
            file: "log/src/producer/mod.rs",
            find: "self.first_open_transaction_offset().into_iter().chain(unreplicated).min()",
            replace: "(if $on { unreplicated } else { $found })",
        }],
        detector: Detector::Plan("--brokers 1 --only transactions"),
    },
    StorageMutant {
        name: "an aborted transaction is not listed",
        switches: &[SwitchableMutation {
            file: "log/src/producer/mod.rs",
            find: "marker.aborts.then_some(aborted)",
            replace: "(marker.aborts != $on).then_some(aborted)",
        }],
        detector: Detector::Plan("--brokers 1 --only transactions"),
    },
    StorageMutant {
        name: "a follower does not update producer state",
        switches: &[SwitchableMutation {
            file: "log/src/partition/follower.rs",
            find: "self.update_producer_state(header, *marker);",
            replace: "if !$on { $found }",
        }],
        detector: Detector::Plan("--brokers 2 --controllers 1 --only transactions"),
    },
    StorageMutant {
        name: "offsets of an aborted transaction are committed",
        switches: &[SwitchableMutation {
            file: "group/src/offsets.rs",
            find: "commit && self.apply_transactional_commit(",
            replace: "($on || commit) && self.apply_transactional_commit(",
        }],
        detector: Detector::Plan("--brokers 1 --only transactions,consumer-groups"),
    },
];
