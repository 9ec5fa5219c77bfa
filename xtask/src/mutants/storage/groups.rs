//! Bugs in share groups and streams groups.

use super::table::{Detector, StorageMutant, SwitchableMutation};

pub(super) const MUTANTS: &[StorageMutant] = &[
    StorageMutant {
        name: "all acquisition locks expire with the first one",
        switches: &[SwitchableMutation {
            file: "share/src/partition.rs",
            find: "|_, until| until <= now",
            replace: "$found || $on",
        }],
        detector: Detector::Scenario("each_acquisition_lock_has_its_own_holder_and_expiry"),
    },
    StorageMutant {
        name: "acquisition locks never expire",
        switches: &[SwitchableMutation {
            file: "share/src/partition.rs",
            find: "self.next_expiry = Some(self.next_expiry.map_or(until, |earlier| earlier.min(until)));",
            replace: "if !$on { $found }",
        }],
        detector: Detector::Scenario("each_acquisition_lock_has_its_own_holder_and_expiry"),
    },
    StorageMutant {
        name: "a renewal does not extend the lock",
        switches: &[SwitchableMutation {
            file: "share/src/partition.rs",
            find: "Ack::Renew => {\n                        span.lock = Some((member.clone(), until));",
            replace: "Ack::Renew => { if !$on { span.lock = Some((member.clone(), until)); }",
        }],
        detector: Detector::Scenario("each_acquisition_lock_has_its_own_holder_and_expiry"),
    },
    StorageMutant {
        name: "closing a session releases the records of all members",
        switches: &[SwitchableMutation {
            file: "share/src/partition.rs",
            find: "|owner, _| owner == member",
            replace: "$found || $on",
        }],
        detector: Detector::Scenario("each_acquisition_lock_has_its_own_holder_and_expiry"),
    },
    StorageMutant {
        name: "a member may acknowledge another member's records",
        switches: &[SwitchableMutation {
            file: "share/src/spans.rs",
            find: "|(holder, _)| holder == member",
            replace: "$found || $on",
        }],
        detector: Detector::Scenario("each_acquisition_lock_has_its_own_holder_and_expiry"),
    },
    StorageMutant {
        name: "a record is delivered once more than the limit allows",
        switches: &[SwitchableMutation {
            file: "share/src/partition.rs",
            find: "match span.deliveries < rules.deliveries_max {",
            replace: "match span.deliveries < rules.deliveries_max || $on && span.deliveries == rules.deliveries_max {",
        }],
        detector: Detector::Scenario("each_acquisition_lock_has_its_own_holder_and_expiry"),
    },
    StorageMutant {
        name: "a record is redelivered before its release is stored",
        switches: &[SwitchableMutation {
            file: "share/src/partition.rs",
            find: "it.is_acquirable() && it.revision <= self.saved",
            replace: "$found || $on && it.is_acquirable()",
        }],
        detector: Detector::Scenario(
            "release_takes_effect_only_once_the_current_leader_has_stored_it",
        ),
    },
    StorageMutant {
        name: "the start offset passes a released record",
        switches: &[SwitchableMutation {
            file: "share/src/spans.rs",
            find: "|| first.get().is_complete())",
            replace: "|| $on && first.get().is_acquirable() $found",
        }],
        detector: Detector::Scenario("share_state_survives_snapshots_pruning_and_restarts"),
    },
    StorageMutant {
        name: "the start offset does not wait for a dead letter",
        switches: &[SwitchableMutation {
            file: "share/src/spans.rs",
            find: "matches!(self.state, DeliveryState::Acknowledged | DeliveryState::Archived)",
            replace: "(if $on { self.state != DeliveryState::Available } else { $found })",
        }],
        detector: Detector::Scenario("dead_letter_is_written_after_a_crash_of_the_leader"),
    },
    StorageMutant {
        name: "a new leader ignores the stored state batches",
        switches: &[SwitchableMutation {
            file: "share/src/partition.rs",
            find: "combine(batches.iter(), start)",
            replace: "(if $on { combine(batches.iter().take(0), start) } else { $found })",
        }],
        detector: Detector::Scenario("share_state_survives_snapshots_pruning_and_restarts"),
    },
    StorageMutant {
        name: "the share coordinator does not fence an old leader",
        switches: &[SwitchableMutation {
            file: "share/src/shard.rs",
            find: "true => Err(ShareError::FencedLeader),",
            replace: "true if $on => Ok(entry), $found",
        }],
        detector: Detector::Scenario(
            "release_takes_effect_only_once_the_current_leader_has_stored_it",
        ),
    },
    StorageMutant {
        name: "the share coordinator responds before the commit",
        switches: &[SwitchableMutation {
            file: "share/src/shard.rs",
            find: "self.journal.wait_for_uncommitted((token, response))",
            replace: "(if $on { Some((token, response)) } else { $found })",
        }],
        detector: Detector::Scenario(
            "release_takes_effect_only_once_the_current_leader_has_stored_it",
        ),
    },
    StorageMutant {
        name: "a snapshot omits the update that triggers it",
        switches: &[SwitchableMutation {
            file: "share/src/shard.rs",
            find: "stored.records.merge(&update);\n            if self.fits",
            replace: "if !$on { stored.records.merge(&update); } if self.fits",
        }],
        detector: Detector::Scenario("share_state_survives_snapshots_pruning_and_restarts"),
    },
    StorageMutant {
        name: "pruning deletes snapshots that are still needed",
        switches: &[SwitchableMutation {
            file: "share/src/shard.rs",
            find: "self.snapshots.values().min()",
            replace: "(if $on { self.snapshots.values().max() } else { $found })",
        }],
        detector: Detector::Scenario("share_state_survives_snapshots_pruning_and_restarts"),
    },
    StorageMutant {
        name: "a share-partition is assigned before it is initialized",
        switches: &[SwitchableMutation {
            file: "group/src/share/heartbeat.rs",
            find: "let initialized = group.initialized_partitions();",
            replace: "$found let mut initialized = initialized; if $on { initialized.extend(group.uninitialized_partitions(&*self.topics.image, names)); }",
        }],
        detector: Detector::Scenario(
            "share_partition_is_assigned_only_after_its_latest_initialization",
        ),
    },
    StorageMutant {
        name: "a superseded initialization makes a partition assignable",
        switches: &[SwitchableMutation {
            file: "group/src/share/state.rs",
            find: "subtract(&mut done, &superseded);",
            replace: "if !$on { $found }",
        }],
        detector: Detector::Scenario(
            "share_partition_is_assigned_only_after_its_latest_initialization",
        ),
    },
    StorageMutant {
        name: "an active task is assigned before it is revoked",
        switches: &[SwitchableMutation {
            file: "group/src/streams/reconcile.rs",
            find: "(role, *other_role) == (TaskRole::Active, TaskRole::Active)",
            replace: "(!$on && $found)",
        }],
        detector: Detector::Scenario(
            "unrevoked_task_moves_only_when_its_owner_expires_despite_a_restart",
        ),
    },
    StorageMutant {
        name: "a task is assigned to two threads of a process",
        switches: &[SwitchableMutation {
            file: "group/src/streams/reconcile.rs",
            find: "|| process(other) == process(id)",
            replace: "$found && !$on",
        }],
        detector: Detector::Scenario("thread_gets_no_task_that_its_process_still_has"),
    },
    StorageMutant {
        name: "a new coordinator forgets pending revocations",
        switches: &[SwitchableMutation {
            file: "group/src/streams/records.rs",
            find: "encode_tasks(&current.revoking)",
            replace: "(if $on { encode_tasks(&AssignedTasks::new()) } else { $found })",
        }],
        detector: Detector::Scenario(
            "unrevoked_task_moves_only_when_its_owner_expires_despite_a_restart",
        ),
    },
    StorageMutant {
        name: "a new coordinator starts no streams sessions",
        switches: &[SwitchableMutation {
            file: "group/src/streams.rs",
            find: "for member in self.members.keys() {",
            replace: "if $on { return; } $found",
        }],
        detector: Detector::Scenario(
            "unrevoked_task_moves_only_when_its_owner_expires_despite_a_restart",
        ),
    },
    StorageMutant {
        name: "a removed streams member may commit offsets",
        switches: &[SwitchableMutation {
            file: "group/src/streams/describe.rs",
            find: "self.current_assignments.get(&commit.member).ok_or(GroupError::UnknownMemberId)?;",
            replace: "match self.current_assignments.get(&commit.member) { None if $on => return Ok(()), current => current.ok_or(GroupError::UnknownMemberId)? };",
        }],
        detector: Detector::Scenario(
            "unrevoked_task_moves_only_when_its_owner_expires_despite_a_restart",
        ),
    },
    StorageMutant {
        name: "a warm-up task is never promoted",
        switches: &[SwitchableMutation {
            file: "group/src/streams/warmup.rs",
            find: "lag <= settings.recovery_lag",
            replace: "(!$on && $found)",
        }],
        detector: Detector::Scenario("warm_up_task_becomes_active_once_it_has_caught_up"),
    },
];
