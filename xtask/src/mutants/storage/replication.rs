//! Bugs in replication and crash detection.

use super::table::{Detector, StorageMutant, SwitchableMutation};

pub(super) const MUTANTS: &[StorageMutant] = &[
    StorageMutant {
        name: "records that a follower has read ahead count as durable",
        switches: &[SwitchableMutation {
            file: "replica/src/leader.rs",
            find: "follower.end = Some(fetched.offset);",
            replace: "$found if $on { follower.end = Some(received); }",
        }],
        detector: Detector::Scenario(
            "commit_waits_for_the_first_fetch_and_each_sync_of_a_follower",
        ),
    },
    StorageMutant {
        name: "a replica acknowledges records before fsync",
        switches: &[SwitchableMutation {
            file: "replica/src/role.rs",
            find: "Self::Fsync => flushed,",
            replace: "Self::Fsync if $on => end, $found",
        }],
        detector: Detector::Plan("--brokers 1 --only power-cut"),
    },
    StorageMutant {
        name: "a leader shrinks the ISR without the controller",
        switches: &[SwitchableMutation {
            file: "replica/src/leader.rs",
            find: "self.propose(remaining);",
            replace: "if $on { self.isr = remaining; } else { $found }",
        }],
        detector: Detector::Scenario("commit_waits_for_a_follower_while_its_isr_change_is_pending"),
    },
    StorageMutant {
        name: "the high watermark ignores a follower that has not fetched",
        switches: &[SwitchableMutation {
            file: "replica/src/leader.rs",
            find: "committed = committed.min(follower.end?);",
            replace: "if $on && follower.end.is_none() { continue; } $found",
        }],
        detector: Detector::Scenario(
            "commit_waits_for_the_first_fetch_and_each_sync_of_a_follower",
        ),
    },
    StorageMutant {
        name: "records are committed below min.insync.replicas",
        switches: &[SwitchableMutation {
            file: "replica/src/leader.rs",
            find: "self.is_under_min_isr(rules) {\n            return None;",
            replace: "!$on && $found",
        }],
        detector: Detector::Scenario("nothing_is_committed_below_min_isr"),
    },
    StorageMutant {
        name: "a follower does not truncate to the leader's epoch end offset",
        switches: &[SwitchableMutation {
            file: "replica/src/follower.rs",
            find: "local.end.min(diverging.end)",
            replace: "(if $on { local.end } else { $found })",
        }],
        detector: Detector::Scenario("deposed_leader_truncates_its_uncommitted_records"),
    },
    StorageMutant {
        name: "a broker stays in the ISR after an unclean shutdown",
        switches: &[SwitchableMutation {
            file: "metadata/src/controller/brokers.rs",
            find: "self.update_leaders_and_isrs(BrokerEvent::UncleanShutdown(node), in_isr);",
            replace: "if !$on { $found }",
        }],
        detector: Detector::Scenario("crashed_broker_leaves_the_isr_when_it_registers"),
    },
    StorageMutant {
        name: "a restarted broker leads with stale metadata",
        switches: &[SwitchableMutation {
            file: "metadata/src/image/mod.rs",
            find: "is_some_and(|broker| broker.incarnation == incarnation)",
            replace: "is_some_and(|broker| $on || broker.incarnation == incarnation)",
        }],
        detector: Detector::Plan(
            "--brokers 2 --controllers 1 --only reassignments,recreate-topics,replace-metadata,power-cut",
        ),
    },
    StorageMutant {
        name: "a follower joins the ISR below the high watermark",
        switches: &[SwitchableMutation {
            file: "replica/src/leader.rs",
            find: "high_watermark.max(self.epoch_start)",
            replace: "(if $on { Offset::ZERO } else { $found })",
        }],
        detector: Detector::Scenario("follower_joins_the_isr_only_with_all_committed_records"),
    },
    StorageMutant {
        name: "the high watermark ignores a pending ISR expansion",
        switches: &[SwitchableMutation {
            file: "replica/src/leader.rs",
            find: "self.isr.contains(&node) || self.pending.iter().flatten().any(|(it, _)| *it == node)",
            replace: "$found && !$on",
        }],
        detector: Detector::Scenario("commit_waits_for_a_follower_while_its_isr_change_is_pending"),
    },
    StorageMutant {
        name: "the controller lets fenced brokers into the ISR",
        switches: &[SwitchableMutation {
            file: "metadata/src/controller/partitions.rs",
            find: "if !eligible {",
            replace: "if !eligible && !$on {",
        }],
        detector: Detector::Scenario(
            "controller_rejects_an_isr_with_a_stale_epoch_or_a_fenced_broker",
        ),
    },
    StorageMutant {
        name: "the controller accepts an ISR with a stale partition epoch",
        switches: &[SwitchableMutation {
            file: "metadata/src/controller/partitions.rs",
            find: "requested.partition_epoch < epoch",
            replace: "(!$on && $found)",
        }],
        detector: Detector::Scenario(
            "controller_rejects_an_isr_with_a_stale_epoch_or_a_fenced_broker",
        ),
    },
    StorageMutant {
        name: "a probe that times out counts as a crash",
        switches: &[SwitchableMutation {
            file: "metadata/src/controller/crash_detector.rs",
            find: "ProbeOutcome::Refused if is_suspect",
            replace: "ProbeOutcome::Refused | ProbeOutcome::Inconclusive if is_suspect && ($on || outcome == ProbeOutcome::Refused)",
        }],
        detector: Detector::Scenario("resets_and_silence_fence_no_broker_and_a_firewall_only_once"),
    },
    StorageMutant {
        name: "a wrongly fenced broker can be fenced again at once",
        switches: &[SwitchableMutation {
            file: "metadata/src/controller/crash_detector.rs",
            find: "watched.distrusted_until = now.after(DISTRUST_PERIOD);",
            replace: "if !$on { $found }",
        }],
        detector: Detector::Scenario("resets_and_silence_fence_no_broker_and_a_firewall_only_once"),
    },
    StorageMutant {
        name: "a new active controller suspects no broker",
        switches: &[SwitchableMutation {
            file: "metadata/src/controller/core/crashes.rs",
            find: "crashes.on_activation(now, self.config.idle_interval);",
            replace: "if !$on { $found }",
        }],
        detector: Detector::Scenario(
            "killed_broker_is_fenced_within_seconds_even_if_it_was_the_controller",
        ),
    },
];
