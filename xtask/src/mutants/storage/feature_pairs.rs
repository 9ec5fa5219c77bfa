//! Bugs from Ottla 0.1.2 that lose data or cause an outage where two features meet, expressed as changes to the current
//! code. Each mutant disables all the checks that now prevent its bug.

use super::table::{Detector, StorageMutant, SwitchableMutation};

/// Otherwise the producer's next transaction would abort the one that a bug has left open.
const KEEP_HANGING_TRANSACTION: SwitchableMutation = SwitchableMutation {
    file: "log/src/partition/append.rs",
    find: "self.producers.abort_marker_before(write, guard)",
    replace: "if $on { return None; } $found",
};

/// Otherwise a follower that fetches a gap could replicate its diverged log again.
const SKIP_TOMBSTONE_CHECK: SwitchableMutation = SwitchableMutation {
    file: "partitions/src/fetcher.rs",
    find: "partition.needs_tombstone_check(self.leader, sent, &fetched)",
    replace: "(!$on && $found)",
};

const DECLARE_PANIC_FLAG: SwitchableMutation = SwitchableMutation {
    file: "sys/src/essential.rs",
    find: "static HANDLER: OnceLock<fn(&str)> = OnceLock::new();",
    replace: "$found #[doc(hidden)] pub static PANICKED: OnceLock<()> = OnceLock::new();",
};

const SURVIVE_PANIC: SwitchableMutation = SwitchableMutation {
    file: "sys/src/essential.rs",
    find: "if let Some(handler) = HANDLER.get() {",
    replace: "if $on { PANICKED.get_or_init(|| ()); } else $found",
};

/// A dead quorum thread counts as blocked. The flag limits this switch to panics, so a hung disk is still detected.
const KEEP_STATUS_AFTER_PANIC: SwitchableMutation = SwitchableMutation {
    file: "metadata-service/src/quorum/handle.rs",
    find: "let since = self.busy_period().map(MonoTime::from_nanos);",
    replace: "if $on && ottla_sys::essential::PANICKED.get().is_some() { return Duration::ZERO; } $found",
};

pub(super) const MUTANTS: &[StorageMutant] = &[
    StorageMutant {
        name: "a restart after a failed fsync loses acknowledged records",
        switches: &[SwitchableMutation {
            file: "log/src/storage/fs.rs",
            find: "disk_call(|| ottla_sys::drop_page_cache(self, position))",
            replace: "if $on { return Ok(()); } $found",
        }],
        detector: Detector::Plan("--brokers 1 --only failed-fsync"),
    },
    StorageMutant {
        name: "a crash reopens a compacted transaction",
        switches: &[
            KEEP_HANGING_TRANSACTION,
            SwitchableMutation {
                file: "log/src/recovery/producers.rs",
                find: "!has_compacted_open_transaction(location, segments, &producers)?",
                replace: "($on || $found)",
            },
            SwitchableMutation {
                file: "log/src/recovery/producers.rs",
                find: "&& open < from",
                replace: "$found && !$on",
            },
        ],
        detector: Detector::Scenario(
            "crash_does_not_reopen_a_transaction_whose_marker_was_compacted",
        ),
    },
    StorageMutant {
        name: "replicas of a compacted log diverge after a crash",
        switches: &[
            SKIP_TOMBSTONE_CHECK,
            SwitchableMutation {
                file: "log/src/recovery/planner.rs",
                find: "boundary.assign(epochs, self.stored_epochs.as_ref()",
                replace: "$found.filter(|_| !$on)",
            },
        ],
        detector: Detector::Plan("--brokers 1 --only compaction,kill"),
    },
    StorageMutant {
        name: "a returning follower brings back deleted and aborted records",
        switches: &[
            KEEP_HANGING_TRANSACTION,
            SKIP_TOMBSTONE_CHECK,
            SwitchableMutation {
                file: "partitions/src/cleaner.rs",
                find: "is_fully_replicated(&cleaner.node, partition)",
                replace: "($on || $found)",
            },
        ],
        detector: Detector::Scenario("deleted_key_stays_deleted_on_a_follower_that_was_down"),
    },
    StorageMutant {
        name: "an election prefers a stale replica to an intact one",
        switches: &[SwitchableMutation {
            file: "metadata/src/controller/recovery.rs",
            find: "let complete = intact.filter(",
            replace: "if $on { return None; } $found",
        }],
        detector: Detector::Scenario("intact_replica_wins_against_a_stale_one_with_a_newer_epoch"),
    },
    StorageMutant {
        name: "closed segments are never flushed with os durability",
        switches: &[
            SwitchableMutation {
                file: "partitions/src/partition/housekeeping.rs",
                find: "if log.flushed_to() < log.active_segment_base()",
                replace: "$found && !$on",
            },
            SwitchableMutation {
                file: "partitions/src/partition/housekeeping.rs",
                find: "|| log.flushed_to() < log.active_segment_base()",
                replace: "$found && !$on",
            },
        ],
        detector: Detector::Plan("--brokers 1 --only pause"),
    },
    StorageMutant {
        name: "a corrupt last leader keeps its partition offline",
        switches: &[SwitchableMutation {
            file: "partitions/src/directories/incomplete_replicas.rs",
            find: "self.committed_end_of_unreadable_log(id)",
            replace: "$found.filter(|_| !$on)",
        }],
        detector: Detector::Scenario("intact_follower_is_elected_if_the_last_leader_is_corrupt"),
    },
    StorageMutant {
        name: "tiering does not resume on a full disk",
        switches: &[
            SwitchableMutation {
                file: "partitions/src/config.rs",
                find: "topic == ottla_tier::METADATA_TOPIC",
                replace: "(!$on && $found)",
            },
            SwitchableMutation {
                file: "partitions/src/partition/append.rs",
                find: "let is_tier_metadata =",
                replace: "$found !$on &&",
            },
        ],
        detector: Detector::Scenario("segments_are_copied_from_a_full_disk"),
    },
    StorageMutant {
        name: "remote log metadata expires if a client created its topic",
        switches: &[
            SwitchableMutation {
                file: "broker/src/topic_creation.rs",
                find: "topic == ottla_tiering::METADATA_TOPIC",
                replace: "(!$on && $found)",
            },
            SwitchableMutation {
                file: "partitions/src/config.rs",
                find: "overrides.contains_key(\"retention.ms\")",
                replace: "($on || $found)",
            },
            SwitchableMutation {
                file: "partitions/src/config.rs",
                find: "overrides.contains_key(\"retention.bytes\")",
                replace: "($on || $found)",
            },
            SwitchableMutation {
                file: "partitions/src/config.rs",
                find: "config.cleanup.compact = false;",
                replace: "if !$on { $found }",
            },
        ],
        detector: Detector::Scenario("remote_records_outlive_the_default_and_a_delayed_retention"),
    },
    StorageMutant {
        name: "remote records expire while retention is delayed",
        switches: &[SwitchableMutation {
            file: "tiering/src/hold.rs",
            find: "now.since(context.started) < node.config.load().logs.initial_task_delay",
            replace: "(!$on && $found)",
        }],
        detector: Detector::Scenario("remote_records_outlive_the_default_and_a_delayed_retention"),
    },
    StorageMutant {
        name: "a quorum recovery deletes remote segments",
        switches: &[
            SwitchableMutation {
                file: "tiering/src/hold.rs",
                find: "policy.holds_segments = !may_delete;",
                replace: "let may_delete = $on || may_delete; $found",
            },
            SwitchableMutation {
                file: "tier/src/planner.rs",
                find: "plan.earlier_start = first",
                replace: "$found.filter(|_| !$on)",
            },
        ],
        detector: Detector::Scenario("quorum_recovery_deletes_no_remote_segment"),
    },
    StorageMutant {
        name: "one rejected topic stalls all tiering",
        switches: &[
            SwitchableMutation {
                file: "tier/src/scheduler/outage.rs",
                find: "self.failed_at(topic).is_none()",
                replace: "(!$on && $found)",
            },
            SwitchableMutation {
                file: "tier/src/scheduler/queues.rs",
                find: "let failures = match kind {",
                replace: "$found _ if $on => Failures::default(),",
            },
        ],
        detector: Detector::Scenario("topic_that_the_store_rejects_does_not_stall_another"),
    },
    StorageMutant {
        name: "a clean election drops records after tiering was toggled",
        switches: &[SwitchableMutation {
            file: "log/src/partition/tiering.rs",
            find: "pub fn lower_log_start_offset(&mut self, start: Offset) {",
            replace: "$found if $on { return; }",
        }],
        detector: Detector::Scenario(
            "election_keeps_the_log_start_after_tiering_was_disabled_and_enabled",
        ),
    },
    StorageMutant {
        name: "a hung disk on the active controller fences all brokers",
        switches: &[
            SwitchableMutation {
                file: "metadata-service/src/quorum/handle.rs",
                find: "fn elapsed(&self) -> Duration {",
                replace: "$found if $on { return Duration::ZERO; }",
            },
            SwitchableMutation {
                file: "broker/src/api/controller/fetch.rs",
                find: "self.quorum.log().try_lock_for(LOG_LOCK_TIMEOUT)",
                replace: "(if $on { Some(self.quorum.log().lock()) } else { $found })",
            },
        ],
        detector: Detector::Plan("--brokers 1 --controllers 3 --only hung-disk"),
    },
    StorageMutant {
        name: "a false crash verdict loses acknowledged records",
        switches: &[
            SwitchableMutation {
                file: "metadata/src/controller/crash_detector.rs",
                find: "self.are_most_brokers_unreachable()",
                replace: "(!$on && $found)",
            },
            SwitchableMutation {
                file: "metadata/src/controller/crash_detector.rs",
                find: "was_open && outcome == ProbeOutcome::Refused",
                replace: "(!$on && $found)",
            },
            SwitchableMutation {
                file: "broker/src/api/produce.rs",
                find: "replicas.node.may_be_fenced_early()",
                replace: "(!$on && $found)",
            },
            SwitchableMutation {
                file: "metadata/src/controller/election_hints.rs",
                find: "self.crash_verdicts.insert(node, (epoch, session_end));",
                replace: "if !$on { $found }",
            },
            SwitchableMutation {
                file: "metadata/src/controller/brokers.rs",
                find: "if delay.is_none() {",
                replace: "if $on { delay = None; } $found",
            },
        ],
        detector: Detector::Plan("--brokers 2 --controllers 1 --only proxy-restart --steps 0"),
    },
    StorageMutant {
        name: "a controller added after the upgrade to a dynamic quorum panics",
        switches: &[SwitchableMutation {
            file: "quorum/src/quorum.rs",
            find: "records none.\n        if self.voters.is_empty()",
            replace: "$found && !$on",
        }],
        detector: Detector::Scenario("controller_joins_from_a_snapshot_of_the_static_quorum"),
    },
    StorageMutant {
        name: "a node stays up after its quorum thread panics",
        switches: &[DECLARE_PANIC_FLAG, SURVIVE_PANIC, KEEP_STATUS_AFTER_PANIC],
        detector: Detector::Plan("--brokers 1 --only panic"),
    },
    StorageMutant {
        name: "consumer groups stop without a controller",
        switches: &[SwitchableMutation {
            file: "broker/src/coordinator_check.rs",
            find: "let by_followers = async {",
            replace: "$found if $on { return false; }",
        }],
        detector: Detector::Plan("--brokers 1 --controllers 1 --only consumer-groups,kill"),
    },
    StorageMutant {
        name: "a single replica rejects writes during its reassignment",
        switches: &[SwitchableMutation {
            file: "partitions/src/manager.rs",
            find: "joining.retain(|node|",
            replace: "$found !$on &&",
        }],
        detector: Detector::Plan("--brokers 2 --controllers 1 --only reassignments"),
    },
    StorageMutant {
        name: "removing a voter leaves the quorum without a majority",
        switches: &[
            SwitchableMutation {
                file: "cli/src/commands/quorum.rs",
                find: "confirm_majority_without(&admin, &quorum.voters, NodeId(args.id)).await?;",
                replace: "if !$on { $found }",
            },
            SwitchableMutation {
                file: "broker/src/api/controller/voters.rs",
                find: "let requested = node.clock.wall()",
                replace: "if $on { return Ok(()); } $found",
            },
            SwitchableMutation {
                file: "quorum/src/lead.rs",
                find: "voters.len() <= 2 * down.len()",
                replace: "(!$on && $found)",
            },
        ],
        detector: Detector::Plan(
            "--brokers 1 --controllers 3 --only kill,voter-changes,dynamic-quorum",
        ),
    },
    StorageMutant {
        name: "brokers splice the metadata of two quorum recoveries",
        switches: &[SwitchableMutation {
            file: "broker/src/storage/recovery.rs",
            find: ".after_recovery_on_branch(branch)",
            replace: ".after_recovery_on_branch(if $on { 0 } else { branch })",
        }],
        detector: Detector::Scenario("nodes_reject_a_second_recovery_until_it_is_repeated"),
    },
    StorageMutant {
        name: "the last stable offset falls below the log start offset",
        switches: &[SwitchableMutation {
            file: "log/src/partition/mod.rs",
            find: "Some(first.max(self.log_start_offset()))",
            replace: "if $on { return Some(first); } $found",
        }],
        detector: Detector::Plan("--brokers 1 --only transactions,delete-records"),
    },
    StorageMutant {
        name: "a clean restart hides a power loss from the election",
        switches: &[SwitchableMutation {
            file: "partitions/src/directories.rs",
            find: "dir.lost_power",
            replace: "(!$on && $found)",
        }],
        detector: Detector::Scenario("clean_restart_does_not_hide_a_power_loss_without_fsync"),
    },
    StorageMutant {
        name: "a restore after a rollback mixes two histories",
        switches: &[SwitchableMutation {
            file: "tiering/src/rollback.rs",
            find: "self.checked.lock().contains(&partition.id())",
            replace: "($on || $found)",
        }],
        detector: Detector::Scenario("restore_skips_the_records_that_a_rollback_has_discarded"),
    },
    StorageMutant {
        name: "the only copy of a segment goes to the wrong store",
        switches: &[
            SwitchableMutation {
                file: "tiering/src/store_check.rs",
                find: "let Some(first) = keys.first() else",
                replace: "if $on { return Ok(()); } $found",
            },
            SwitchableMutation {
                file: "tier/src/scheduler/partition.rs",
                find: "self.copy_check.found_to(is_low_on_space)",
                replace: "$found.filter(|_| !$on)",
            },
        ],
        detector: Detector::Scenario(
            "broker_copies_and_deletes_nothing_in_a_store_without_the_segments_of_its_cluster",
        ),
    },
    StorageMutant {
        name: "restored records expire under a shorter default retention",
        switches: &[SwitchableMutation {
            file: "admin/src/tier/restore/plan.rs",
            find: "let mut configs = if is_tiered",
            replace: "$found && !$on",
        }],
        detector: Detector::Scenario("restored_topic_keeps_the_retention_that_it_inherited"),
    },
    StorageMutant {
        name: "remote log metadata in another cluster is ignored",
        switches: &[SwitchableMutation {
            file: "config/src/tiering.rs",
            find: "metadata_cluster::reject_other_cluster(&r, &mut metadata);",
            replace: "if !$on { $found }",
        }],
        detector: Detector::Scenario("broker_rejects_remote_log_metadata_in_another_cluster"),
    },
];
