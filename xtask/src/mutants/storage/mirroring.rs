//! Bugs in mirrors.

use super::table::{Detector, StorageMutant, SwitchableMutation};

pub(super) const MUTANTS: &[StorageMutant] = &[
    StorageMutant {
        name: "a mirror accepts a producer's records",
        switches: &[
            SwitchableMutation {
                file: "partitions/src/partition/import.rs",
                find: "self.is_import() || self.is_mirror()",
                replace: "self.is_import() || (!$on && self.is_mirror())",
            },
            SwitchableMutation {
                file: "replica/src/replica/leading.rs",
                find: "epoch < self.log.first_own_epoch()",
                replace: "!$on && $found",
            },
            SwitchableMutation {
                file: "partitions/src/partition/import.rs",
                find: "replica.role().epoch() < config.first_own_epoch()",
                replace: "!$on && $found",
            },
        ],
        detector: Detector::Scenario("mirror_keeps_its_guarantees_under_random_faults"),
    },
    StorageMutant {
        name: "a mirror continues after its source has diverged",
        switches: &[SwitchableMutation {
            file: "mirror/src/copier/verify.rs",
            find: "Some(local) => compare_batches(local, first),",
            replace: "Some(_) if $on => Comparison::Identical, $found",
        }],
        detector: Detector::Scenario(
            "other_record_at_a_mirrored_offset_stops_the_mirror_until_a_resync",
        ),
    },
    StorageMutant {
        name: "a new leader forgets why a mirror has stopped",
        switches: &[SwitchableMutation {
            file: "mirror/src/copier/progress.rs",
            find: "!self.has_matched && checkpoint.stop.is_some()",
            replace: "!$on && $found",
        }],
        detector: Detector::Scenario(
            "shorter_source_stops_the_mirror_also_after_it_has_grown_again",
        ),
    },
    StorageMutant {
        name: "mirrored batches leave producer state",
        switches: &[
            SwitchableMutation {
                file: "log/src/producer/mod.rs",
                find: "None if is_mirrored => self.apply_mirrored_batch(header),",
                replace: "None if is_mirrored && !$on => self.apply_mirrored_batch(header),",
            },
            SwitchableMutation {
                file: "log/src/partition/mirror.rs",
                find: "        // A tool that lacks the topic's configs",
                replace: "if $on { return; } $found",
            },
        ],
        detector: Detector::Scenario("mirror_keeps_its_guarantees_under_random_faults"),
    },
    StorageMutant {
        name: "a failover commits the open transactions",
        switches: &[SwitchableMutation {
            file: "partitions/src/partition/import.rs",
            find: "committed: false,",
            replace: "committed: $on,",
        }],
        detector: Detector::Scenario(
            "open_transaction_prevents_a_promotion_and_is_aborted_by_a_failover",
        ),
    },
    StorageMutant {
        name: "group offsets do not wait for the mirrored records",
        switches: &[SwitchableMutation {
            file: "mirror/src/offsets.rs",
            find: "!it.is_halted && it.last_stable < *end",
            replace: "!$on && $found",
        }],
        detector: Detector::Scenario(
            "pipeline_skips_no_record_after_a_failover_within_a_transaction",
        ),
    },
    StorageMutant {
        name: "group offsets do not wait while the whole mirror is paused",
        switches: &[SwitchableMutation {
            file: "mirroring/src/sync/commits.rs",
            find: "range.is_detached || is_paused",
            replace: "$found || ($on && status.state == PartitionState::Paused)",
        }],
        detector: Detector::Scenario("pause_of_the_whole_mirror_releases_no_offsets"),
    },
];
