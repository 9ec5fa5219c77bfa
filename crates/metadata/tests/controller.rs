//! Runs scripts of requests, and compares the records and responses with golden files.

#![allow(clippy::unwrap_used, reason = "an unparsable script fails the test")]
#![allow(clippy::disallowed_methods, reason = "golden files are read and written")]

mod script;

use std::collections::BTreeMap;

use ottla_metadata::controller::{CrashEvent, ProbeOutcome};
use ottla_types::{MonoTime, NodeId};
use script::ScriptRunner;

#[test]
fn bootstrap_records_match_kafka() {
    assert_eq!(
        run("activate 1"),
        "\
activate 1
  1 BeginTransaction
  2 FeatureLevel metadata.version=30
  3 FeatureLevel eligible.leader.replicas.version=1
  4 FeatureLevel group.version=1
  5 FeatureLevel share.version=1
  6 FeatureLevel streams.version=1
  7 FeatureLevel transaction.version=2
  8 Config 4: min.insync.replicas=1
  9 EndTransaction
"
    );
}

#[test]
fn broker_lifecycle_matches_golden_file() {
    check_golden("broker_life", &run(include_str!("testdata/broker_life.script")));
}

#[test]
fn elections_keep_the_most_committed_records() {
    check_golden("committed_records", &run(include_str!("testdata/committed_records.script")));
}

#[test]
fn redirected_reassignment_keeps_the_original_replicas() {
    check_golden("redirected_moves", &run(include_str!("testdata/redirected_moves.script")));
}

#[test]
fn topic_requests_match_golden_file() {
    check_golden("topics", &run(include_str!("testdata/topics.script")));
}

#[test]
fn mutation_quota_matches_golden_file() {
    check_golden("mutation_quota", &run(include_str!("testdata/mutation_quota.script")));
}

#[test]
fn elections_with_elr_match_golden_file() {
    check_golden("elections_with_elr", &run(include_str!("testdata/elections_with_elr.script")));
}

#[test]
fn elections_without_elr_match_golden_file() {
    let levels = BTreeMap::from([("eligible.leader.replicas.version".to_owned(), 0)]);
    let script = include_str!("testdata/elections_without_elr.script");
    check_golden("elections_without_elr", &run_with_features(script, &levels));
}

#[test]
fn managed_schemas_topic_elects_only_a_log_that_is_known_to_be_complete() {
    // Broker 3 leaves the ISR, and then all restart. The logs are those of the last leader, broker 2, and of broker 1,
    // of which a new controller does not know that it was in sync.
    const FAILOVER: &str = "resign\nactivate 2\n";

    for (is_managed, failover, logs, expected) in [
        (true, FAILOVER, ["epochs=0:9", "incomplete"], Some(2)),
        (true, "", ["incomplete", "epochs=0:9"], Some(1)),
        (true, FAILOVER, ["incomplete", "epochs=0:9"], None),
        (true, "", ["incomplete", "incomplete"], None),
        (true, "", ["epochs=0:7 uncertain", "incomplete"], None),
        (false, "", ["incomplete", "incomplete"], Some(3)),
    ] {
        let [second, first] = logs;
        let script = format!(
            "activate 1\nregister 1\nregister 2\nregister 3\nheartbeat 1\nheartbeat 2\nheartbeat 3\n\
             create _schemas assign=1,2,3 set:cleanup.policy=compact set:min.insync.replicas=2 \
             set:ottla.schema.registry.managed={is_managed}\n\
             heartbeat 3 fence\nat 20000\nregister 2 as=2\nregister 1 as=2\nregister 3 as=2\n{failover}\
             log _schemas-0 by=1 {first}\nheartbeat 1\nlog _schemas-0 by=2 {second}\nheartbeat 2\n\
             log _schemas-0 by=3 epochs=0:5\nheartbeat 3"
        );

        let mut runner = ScriptRunner::new(&BTreeMap::new());
        script.lines().for_each(|line| runner.run_line(line));

        let state = runner.committed.topic("_schemas").unwrap().partitions.values().next().unwrap();
        assert_eq!(state.leader, expected.map(NodeId), "{}", runner.transcript);
    }
}

#[test]
fn offline_partitions_stay_electable_when_elrs_are_cleared_or_toggled() {
    const OUTAGE: &str = "heartbeat 1 fence\nheartbeat 2 fence";
    const RESTART: &str = "at 60000\nregister 2 as=2";
    const ENABLE: &str = "feature eligible.leader.replicas.version to=1";
    const DISABLE: &str = "feature eligible.leader.replicas.version to=0 type=2";
    const LOWER: &str = "config topic:t min.insync.replicas=1";

    let cases: [(&str, &[&str], u32); 7] = [
        ("2", &[OUTAGE, LOWER], 2),
        ("1,2", &[OUTAGE, "unregister 2", LOWER], 1),
        ("1,2", &[OUTAGE, "unregister 2", DISABLE], 1),
        ("1,2", &[OUTAGE, "config broker: min.insync.replicas=1", LOWER], 2),
        ("1,2", &[OUTAGE, DISABLE], 2),
        ("2", &[OUTAGE, RESTART, DISABLE], 2),
        ("1,2", &[DISABLE, OUTAGE, ENABLE, RESTART], 2),
    ];
    for (replicas, steps, leader) in cases {
        let script = format!(
            "activate 1\nregister 1\nregister 2\nheartbeat 1\nheartbeat 2\n\
             create t assign={replicas} set:min.insync.replicas=2\n{}\nheartbeat {leader}",
            steps.join("\n")
        );

        let mut runner = ScriptRunner::new(&BTreeMap::new());
        script.lines().for_each(|line| runner.run_line(line));

        let topic = runner.committed.topics().values().next().unwrap();
        let state = topic.partitions.values().next().unwrap();
        assert!(
            state.leader == Some(NodeId(leader)) && state.elr.is_empty(),
            "{}",
            runner.transcript
        );
    }
}

#[test]
fn dropped_elr_member_leads_only_while_it_has_all_committed_records() {
    let cases = [
        ("log t-0 by=1 epochs=0:5", Some(NodeId(1))),
        ("at 60000\nregister 1 as=2 dirs=10 after=10\nlog t-0 by=1 epochs=0:5", Some(NodeId(1))),
        ("log t-0 by=1 epochs=0:5 incomplete", None),
        ("log t-0 by=1", None),
        (
            "at 60000\nregister 1 as=2 dirs=11 after=10
             assign 1 replica=t-0 dir=11\nlog t-0 by=1 epochs=0:1",
            None,
        ),
        ("at 60000\nregister 1 as=2 dirs=10\nlog t-0 by=1 epochs=0:5", None),
        ("heartbeat 2\nheartbeat 2 fence\nlog t-0 by=1 epochs=0:5", None),
    ];

    for request in [
        "config topic:t min.insync.replicas=1",
        "feature eligible.leader.replicas.version to=0 type=2",
    ] {
        for (steps, leader) in cases {
            let script = format!(
                "activate 1\nregister 1 dirs=10\nregister 2 dirs=20\nheartbeat 1\nheartbeat 2
                 create t assign=1,2 set:min.insync.replicas=2
                 heartbeat 1 fence\nheartbeat 2 fence
                 {request}\n{steps}\nheartbeat 1"
            );

            let mut runner = ScriptRunner::new(&BTreeMap::new());
            script.lines().for_each(|line| runner.run_line(line.trim()));

            let state = runner.committed.topic("t").unwrap().partitions.values().next().unwrap();
            assert_eq!(state.leader, leader, "{}", runner.transcript);
            assert_eq!(state.isr.len() + state.elr.len(), 1, "{}", runner.transcript);
        }
    }
}

#[test]
fn elr_can_be_disabled_with_more_offline_partitions_than_a_batch_holds() {
    let script = "activate 1\nregister 1\nheartbeat 1
                  create t partitions=10000 rf=1
                  heartbeat 1 fence
                  feature eligible.leader.replicas.version to=0 type=2";

    let mut runner = ScriptRunner::new(&BTreeMap::new());
    script.lines().for_each(|line| runner.run_line(line.trim()));

    let partitions = &runner.committed.topic("t").unwrap().partitions;
    assert_eq!(partitions.values().filter(|it| it.isr == [NodeId(1)]).count(), 10_000);
}

#[test]
fn dropped_elr_member_is_formerly_eligible_after_a_crash_in_the_same_leader_epoch() {
    for (steps, is_elected) in [("at 1", true), ("heartbeat 2\nheartbeat 2 fence", false)] {
        let transcript = run(&format!(
            "activate 1\nregister 1 dirs=10\nregister 2 dirs=20
             heartbeat 1\nheartbeat 2
             create t assign=1,2 set:min.insync.replicas=2
             heartbeat 1 fence\nheartbeat 2 fence
             config topic:t min.insync.replicas=1\n{steps}
             at 60000\nregister 1 as=2 dirs=10\nregister 2 as=2 dirs=20
             log t-0 by=1 epochs=0:5
             heartbeat 1
             log t-0 by=2 incomplete unreadable emptied=9223372036854775807
             heartbeat 2"
        ));

        let last_step = transcript.rsplit("\nlog ").next().unwrap();
        assert_eq!(last_step.contains("leader=1"), is_elected, "{transcript}");
    }
}

#[test]
fn dropped_elr_member_that_once_crashed_leads_after_a_clean_restart() {
    let mut runner = ScriptRunner::new(&BTreeMap::new());
    let script = "activate 1\nregister 1 dirs=10\nregister 2 dirs=20\nregister 3 dirs=30
         heartbeat 1\nheartbeat 2\nheartbeat 3
         create t assign=2,1,3 set:min.insync.replicas=3
         heartbeat 3 fence\nheartbeat 1 fence
         at 8000\nheartbeat 2\nat 16000\nheartbeat 2
         register 1 as=2 dirs=10\nheartbeat 1
         isr t-0 by=2 to=2,1
         heartbeat 1 fence\nheartbeat 2 fence
         feature eligible.leader.replicas.version to=0 type=2\nat 60000";
    script.lines().for_each(|line| runner.run_line(line.trim()));

    let epoch = runner.committed.broker(NodeId(1)).unwrap().epoch;
    runner.run_line(&format!("register 1 as=3 dirs=10 after={}", epoch.0));
    runner.run_line("log t-0 by=1 epochs=0:5");
    runner.run_line("heartbeat 1");

    let state = runner.committed.topic("t").unwrap().partitions.values().next().unwrap();
    assert_eq!(state.leader, Some(NodeId(1)), "{}", runner.transcript);
}

#[test]
fn formerly_eligible_replica_is_not_trusted_after_its_disk_was_restored_or_replaced() {
    let elects = |second_start: &str| {
        let transcript = run(&format!(
            "activate 1\nregister 1 dirs=10\nregister 2 dirs=20\nheartbeat 1\nheartbeat 2
             create t assign=2,1 set:min.insync.replicas=2
             heartbeat 1 fence
             at 8000\nheartbeat 2\nat 16000\nheartbeat 2
             register 1 as=2 dirs=10
             at 24000\nheartbeat 2\nat 32000\nheartbeat 2
             register 1 as=3 {second_start}
             at 90000
             register 2 as=2 dirs=20
             log t-0 by=1 epochs=0:5
             heartbeat 1
             log t-0 by=2 incomplete unreadable emptied=9223372036854775807
             heartbeat 2"
        ));
        transcript.rsplit("\nlog ").next().unwrap().contains("leader=")
    };

    assert_eq!(["dirs=10", "dirs=10 after=3", "dirs=11"].map(elects), [true, false, false]);
}

#[test]
fn log_comparison_keeps_its_evidence_across_admin_requests() {
    let setup = "activate 1\nregister 1 dirs=10\nregister 2 dirs=20\nheartbeat 1\nheartbeat 2\n\
                 create t assign=2,1 set:min.insync.replicas=2\nheartbeat 1 fence\nat 60000";
    let elects = |steps: &str| {
        run(&format!("{setup}\n{steps}")).rsplit("\nlog ").next().unwrap().contains("leader=")
    };

    assert!(elects(
        "register 1 as=2 dirs=10
         config topic:t min.insync.replicas=1
         register 2 as=2 dirs=20
         log t-0 by=1 epochs=0:5
         heartbeat 1
         log t-0 by=2 incomplete unreadable emptied=9223372036854775807
         heartbeat 2"
    ));
    assert!(!elects(
        "register 1 as=2 dirs=10
         at 120000
         unregister 2
         register 2 as=2 dirs=20 after=3
         log t-0 by=2 epochs=0:1
         heartbeat 2"
    ));
}

#[test]
fn reassignments_match_golden_file() {
    check_golden("reassignments", &run(include_str!("testdata/reassignments.script")));
}

#[test]
fn partitions_added_during_a_reassignment_keep_the_replication_factor() {
    let setup = "activate 1\nregister 1\nregister 2\nheartbeat 1\nheartbeat 2\ncreate t assign=1\nmove t-0 to=2";
    let output = run(&format!("{setup}\ngrow t to=2\ngrow t to=3 assign=2"));
    assert!(
        [1, 2].iter().any(|id| output.contains(&format!("Partition 1 replicas=[{id}]"))),
        "{output}"
    );
    assert!(output.contains("Partition 2 replicas=[2]"), "{output}");
}

#[test]
fn cordoned_broker_keeps_its_replicas_but_gets_no_new_ones() {
    let brokers =
        "activate 1\nregister 1\nregister 2\nregister 3\nheartbeat 1\nheartbeat 2\nheartbeat 3";
    let setup = format!("{brokers}\ncreate t assign=1,2;2,3\nheartbeat 1 cordoned=10");
    for (command, is_rejected) in [("move t-0 to=1,3", false), ("move t-1 to=2,1", true)] {
        let output = run(&format!("{setup}\n{command}"));
        assert_eq!(output.contains("log directories are cordoned"), is_rejected, "{output}");
    }
}

#[test]
fn maintenance_mode_and_draining_match_golden_file() {
    check_golden("broker_modes", &run(include_str!("testdata/broker_modes.script")));
}

#[test]
fn periodic_elections_match_golden_file() {
    check_golden("periodic_elections", &run(include_str!("testdata/periodic_elections.script")));
}

#[test]
fn eligible_replica_is_elected_after_last_isr_member_loses_power() {
    check_golden("last_replica", &run(include_str!("testdata/last_replica.script")));
}

/// All three brokers restart uncleanly, and broker 3 was the last leader of every topic.
///
/// - `longer`: broker 1 has all records of the intact last leader, and more. It is elected cleanly.
/// - `diverged`: broker 1 has a later epoch, but lacks records of the last leader, so the last leader is elected.
/// - `power`: the last leader lost power, so the longest log is elected uncleanly once all replicas have reported.
/// - `lost`: the last leader has no log, and one broker never reports. There is no leader until the operator requests
///   an election.
/// - `late`: the last leader is intact, and is elected after waiting for the other live brokers. A stale report is
///   ignored.
/// - `silent`: only a replica with an incomplete log reports, so the operator's election picks another replica.
#[test]
fn the_longest_log_is_elected_when_no_replica_is_eligible() {
    check_golden("longest_log", &run(include_str!("testdata/longest_log.script")));
}

/// Both replicas restart uncleanly, and broker 2 was the last leader.
const LAST_LEADER_RESTARTS: &str = "activate 1\nregister 1\nregister 2\nregister 3\nheartbeat 1\nheartbeat 2\n\
    create t assign=1,2\nat 20000\nregister 1 as=2\nregister 2 as=2";

fn elects_last_leader(script: &str) -> bool {
    let output = run(&format!("{LAST_LEADER_RESTARTS}\n{script}"));
    output.split_once("register 2 as=2").unwrap().1.contains("t-0 leader=2")
}

#[test]
fn new_controller_waits_for_the_heartbeat_of_the_last_leader() {
    let failover =
        "log t-0 by=2 epochs=0:5 uncertain\nheartbeat 2\nresign\nactivate 2\nheartbeat 3";
    assert!(!elects_last_leader(failover));

    // Without a report, as from Kafka.
    assert!(elects_last_leader(&format!("{failover}\nheartbeat 2")));
    assert!(elects_last_leader("resign\nactivate 2\nheartbeat 2"));
}

#[test]
fn restored_last_leader_stays_suspect_after_another_restart() {
    let restart = "at 60000\nregister 2 as=4\nlog t-0 by=2 epochs=0:5\nheartbeat 2";

    assert!(elects_last_leader(restart));
    assert!(!elects_last_leader(&format!("at 40000\nregister 2 as=3 after=1\n{restart}")));
}

#[test]
fn restored_replica_is_trusted_again_once_it_has_been_in_sync() {
    let restore = "activate 1\nregister 1\nregister 2\nheartbeat 1\nheartbeat 2\ncreate t assign=1,2\n\
        heartbeat 2 fence\nat 5000\nheartbeat 1\nat 11000\nheartbeat 1\nregister 2 as=2 after=1\nheartbeat 2";
    let lose_other_replica = "isr t-0 by=1 to=1,2\nheartbeat 1 fence";
    let crash = "at 60000\nregister 2 as=3\nlog t-0 by=2 epochs=0:5\nheartbeat 2";

    // The first script restores a replica that is still in the ISR.
    for restore in [restore.replace("heartbeat 2 fence\n", ""), restore.to_owned()] {
        let output = run(&format!("{restore}\n{lose_other_replica}\n{crash}"));
        assert!(output.split_once("as=3").unwrap().1.contains("t-0 leader=2"), "{output}");
    }
}

/// A cancelled reassignment has removed the last known leader from the replicas. Kafka would still elect it.
#[test]
fn removed_last_known_leader_is_not_elected() {
    check_golden("moved_last_leader", &run(include_str!("testdata/moved_last_leader.script")));
}

#[test]
fn controlled_shutdown_matches_golden_file() {
    check_golden("controlled_shutdown", &run(include_str!("testdata/controlled_shutdown.script")));
}

#[test]
fn config_quota_feature_and_producer_id_requests_match_golden_file() {
    check_golden("configs", &run(include_str!("testdata/configs.script")));
}

#[test]
fn acl_requests_match_golden_file() {
    check_golden("acls", &run(include_str!("testdata/acls.script")));
}

#[test]
fn scram_requests_match_golden_file() {
    check_golden("scram", &run(include_str!("testdata/scram.script")));
}

#[test]
fn delegation_token_requests_match_golden_file() {
    check_golden("tokens", &run(include_str!("testdata/tokens.script")));
}

/// Kafka 3.4 supports neither SCRAM credentials nor delegation tokens; 3.5 supports no tokens.
#[test]
fn old_clusters_have_no_credentials_and_no_tokens() {
    let script =
        "tokens\nactivate 1\nscram +ada/1/4096 -bob/9\ntoken+ User:ada\ntoken- User:ada token=0";
    for level in [10, 13] {
        let levels = BTreeMap::from([("metadata.version".to_owned(), level)]);
        check_golden(&format!("security_at_{level}"), &run_with_features(script, &levels));
    }
}

/// Upgrades a Kafka 3.6 cluster: brokers report their directories once the controller can store them, and no feature
/// level is raised until every controller has registered its support.
#[test]
fn upgrade_from_old_metadata_version_matches_golden_file() {
    let script = include_str!("testdata/upgrade.script");
    check_golden(
        "upgrade",
        &run_with_features(script, &BTreeMap::from([("metadata.version".to_owned(), 14)])),
    );
}

#[test]
fn leadership_and_commits_match_golden_file() {
    check_golden("leadership", &run(include_str!("testdata/leadership.script")));
}

/// Returns the brokers that are fenced as crashed if all three lose their connections, and these ports close later.
fn crash_verdicts(closed_ports: &[u32]) -> Vec<NodeId> {
    let mut runner = ScriptRunner::new(&BTreeMap::new());
    runner.controller.enable_crash_detection("");
    runner.run_line("activate 1");
    for broker in 1..=4 {
        runner.run_line(&format!("register {broker}"));
    }
    for broker in 2..=4 {
        runner.run_line(&format!("heartbeat {broker}"));
    }

    let (controller, start) = (&mut runner.controller, MonoTime::from_millis(1_000));
    controller.watch_brokers(start, &runner.committed);
    for broker in runner.committed.brokers().values() {
        controller.on_heartbeat_connection(start, (broker.id, broker.epoch), 1);
    }
    controller.on_connection_closed(start, 1);

    let mut verdicts = Vec::new();
    for millis in (1_000..6_000).step_by(10) {
        let now = MonoTime::from_millis(millis);
        controller.handle_timeout(now);

        while let Some(event) = controller.poll_crash_event() {
            match event {
                CrashEvent::Probe(probe) => {
                    let is_closed = millis >= 3_000 && closed_ports.contains(&probe.broker.0);
                    let accepted = ProbeOutcome::Accepted([127, 0, 0, 1].into());
                    let outcome = if is_closed { ProbeOutcome::Refused } else { accepted };
                    controller.on_probe_result(now, &probe, outcome);
                }
                CrashEvent::PortClosed(broker) => verdicts.push(broker),
                _ => {}
            }
        }
    }

    verdicts
}

#[test]
fn ports_that_close_together_after_the_connections_fence_no_broker() {
    assert_eq!(crash_verdicts(&[2]), [NodeId(2)]);
    assert_eq!(crash_verdicts(&[2, 3, 4]), []);
}

/// Runs a script; returns a transcript in which each script line is followed by its records and response.
fn run(script: &str) -> String {
    run_with_features(script, &BTreeMap::new())
}

/// Like `run`, with non-default feature levels.
fn run_with_features(script: &str, levels: &BTreeMap<String, i16>) -> String {
    let mut runner = ScriptRunner::new(levels);
    for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
        runner.run_line(line);
    }
    runner.transcript
}

/// Compares with a golden file; `UPDATE_EXPECT=1` rewrites it.
fn check_golden(name: &str, got: &str) {
    let path = format!("{}/tests/testdata/{name}.txt", env!("CARGO_MANIFEST_DIR"));
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(&path, got).unwrap();
        return;
    }
    let expected = std::fs::read_to_string(&path).unwrap_or_default();
    assert!(expected == got, "{path} differs; got:\n{got}");
}
