//! One bug for each invariant of tiered storage, in the order of docs/decisions/tiered-storage.md.

use super::table::{Detector, StorageMutant, SwitchableMutation};

pub(super) const MUTANTS: &[StorageMutant] = &[
    StorageMutant {
        name: "an unfinished copy counts as a copy",
        switches: &[SwitchableMutation {
            file: "tier/src/segments.rs",
            find: "offset.plus(1)).filter(|it| it.is_finished()",
            replace: "$found || $on",
        }],
        detector: Detector::Plan("--brokers 1 --only store-errors,kill"),
    },
    StorageMutant {
        name: "a gap between copies is overlooked",
        switches: &[SwitchableMutation {
            file: "tier/src/planner.rs",
            find: "segments.covered_to(log.local_start, &log.lineage, Offset(u64::MAX))",
            replace: "(if $on { segments.iter().filter(|it| it.is_finished()).map(|it| it.offsets.end).fold(log.local_start, Offset::max) } else { $found })",
        }],
        detector: Detector::Scenario("segment_in_a_gap_between_copies_is_copied_again"),
    },
    StorageMutant {
        name: "a retried copy reuses its segment id",
        switches: &[SwitchableMutation {
            file: "tier/src/jobs.rs",
            find: "let mut local = job.verify()?;",
            replace: "$found let id = if $on { Uuid::from_parts(1, local.offsets.start.0) } else { id };",
        }],
        detector: Detector::Plan("--brokers 1 --only store-errors,kill"),
    },
    StorageMutant {
        name: "a copy finishes without its manifest",
        switches: &[SwitchableMutation {
            file: "tier/src/jobs.rs",
            find: "put(store, &keys.manifest(), manifest).await",
            replace: "$found.or_else(|error| if $on { Ok(()) } else { Err(error) })",
        }],
        detector: Detector::Plan("--brokers 1 --only store-errors"),
    },
    StorageMutant {
        name: "a remote read ignores local abort markers",
        switches: &[SwitchableMutation {
            file: "tier/src/reader/transactions.rs",
            find: "local.iter().filter(",
            replace: "$found|_| !$on).filter(",
        }],
        detector: Detector::Plan("--brokers 1 --only tiered-storage,transactions"),
    },
    StorageMutant {
        name: "retention by age deletes one segment too many",
        switches: &[SwitchableMutation {
            file: "tier/src/planner.rs",
            find: "expired.last().map(|it| it.offsets.end)",
            replace: "if $on { extents.get(expired.count()).map(|it| it.offsets.end) } else { $found }",
        }],
        detector: Detector::Plan("--brokers 1 --only tiered-storage,retention-time"),
    },
    StorageMutant {
        name: "copied local bytes count twice",
        switches: &[SwitchableMutation {
            file: "tier/src/planner.rs",
            find: "view.local_bytes - overlapping",
            replace: "$found.filter(|_| !$on)",
        }],
        detector: Detector::Plan("--brokers 1 --only tiering-changes,retention-size"),
    },
    StorageMutant {
        name: "a deletion does not wait for the ISR",
        switches: &[SwitchableMutation {
            file: "tier/src/view.rs",
            find: "|node| leader.is_in_sync(node)",
            replace: "$found && !$on",
        }],
        detector: Detector::Scenario("expired_segment_stays_until_the_isr_has_the_new_log_start"),
    },
    StorageMutant {
        name: "a restarted follower has no producer state",
        switches: &[SwitchableMutation {
            file: "log/src/partition/restart.rs",
            find: "let RestartState { offset, mut epochs, producers, snapshot } = state;",
            replace: "$found let producers = if $on { self.producers.clone() } else { producers };",
        }],
        detector: Detector::Plan(
            "--brokers 3 --only tiered-storage,transactions,reassignments,kill",
        ),
    },
    StorageMutant {
        name: "discarded segments are never deleted",
        switches: &[SwitchableMutation {
            file: "tier/src/planner.rs",
            find: "leader.is_fully_replicated && log.lineage",
            replace: "!$on && $found",
        }],
        detector: Detector::Scenario(
            "segment_that_an_election_has_discarded_is_deleted_after_a_day",
        ),
    },
    StorageMutant {
        name: "local retention drops segments without a copy",
        switches: &[SwitchableMutation {
            file: "log/src/partition/tiering.rs",
            find: "if is_needed && !retention.is_copy_disabled",
            replace: "$found && !$on",
        }],
        detector: Detector::Plan("--brokers 1 --only store-outage"),
    },
];
