//! Bugs in the schema registry's use of `_schemas`.

use super::table::{Detector, StorageMutant, SwitchableMutation};

pub(super) const MUTANTS: &[StorageMutant] = &[
    StorageMutant {
        name: "a conditional append ignores the log end offset",
        switches: &[SwitchableMutation {
            file: "partitions/src/partition/append.rs",
            find: "expected_end.is_some_and(|expected| expected != old_end)",
            replace: "!$on && $found",
        }],
        detector: Detector::Scenario("registrations_resume_after_the_leader_is_killed"),
    },
    StorageMutant {
        name: "a deposed leader tells a registry where the log ends",
        switches: &[SwitchableMutation {
            file: "broker/src/api/list_offsets.rs",
            find: "!is_registry_client(ctx.client_id_or_empty())",
            replace: "$on || $found",
        }],
        detector: Detector::Scenario("deposed_leader_does_not_deny_the_schema_of_its_successor"),
    },
    StorageMutant {
        name: "the highest schema id is compacted away",
        switches: &[SwitchableMutation {
            file: "registry/src/state/spellings.rs",
            find: "records.extend(self.highest_ids_record());",
            replace: "if !$on { $found }",
        }],
        detector: Detector::Plan("--brokers 1 --only schema-registry,kill"),
    },
];
