//! `ottla migrate` under load, in secured clusters with tiered storage and two log directories per broker. By default, three
//! combined nodes are taken over and handed back once, while the tool and its hook are killed. `cargo xtask migrate` runs
//! other clusters too, for several rounds, with each kind of fault.
#![allow(clippy::print_stderr, reason = "a long run reports its progress")]

use anyhow::{Context, Result, bail, ensure};
use ottla_conformance::ensure_java;
use ottla_testkit::{NodeKind, NodeOptions, Process, TempDir, wait_until};
use serde_json::{Value, json};

use super::nodes::{NodeProgram, TIMEOUT, UpgradeCluster, options};
use super::operator::Operator;
use super::workload::{Workload, committed_records};
use crate::tiered_storage::kafka::plugin_options;
use crate::tls_and_sasl::{PLAIN, SCRAM, client_settings, cluster_node_options};

/// The limit for a pause of writes, and for the time without a controller on the way to Ottla, in a round
/// without faults.
const MAX_PAUSE_MS: u64 = 3_000;
/// Every record passes through five applications. At 100 per second, the pauses on 2 cores are mostly waits for a CPU.
const RECORDS_PER_SECOND: u32 = 30;
const HOOK: &str = "sh node.sh stop && sh node.sh $OTTLA_TARGET";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    None,
    /// In each step, either the tool is killed while its hook runs, or the hook fails and leaves the node down.
    Tool,
    /// After each step, a node is killed and started again.
    Node,
}

#[test]
fn secured_cluster_migrates_and_goes_back_under_load() -> Result<()> {
    ensure_java!();
    // Combined nodes get a dynamic quorum, and dedicated controllers a static one.
    let dedicated_controllers =
        std::env::var("OTTLA_CONTROLLERS").map_or(Ok(0), |it| it.parse())?;
    let parse = |name| match name {
        "none" => Ok(Fault::None),
        "tool" => Ok(Fault::Tool),
        "node" => Ok(Fault::Node),
        other => bail!("unknown fault {other}"),
    };
    let faults = std::env::var("OTTLA_FAULTS").unwrap_or_else(|_| "tool".to_owned());
    let faults = faults.split(',').map(parse).collect::<Result<Vec<_>>>()?;
    let bucket = TempDir::new("bucket")?;
    // Version 1.0.0 of the plugin needs a class that Kafka 4.4 has moved.
    let has_plugin = !std::env::var("OTTLA_UPGRADE_FROM").is_ok_and(|it| it.contains("kafka-4.4"));
    let tiering = plugin_options(&bucket, "the migration of a tiered topic").filter(|_| has_plugin);
    let is_tiered = tiering.is_some();
    check_migration(
        prepare(dedicated_controllers, tiering.unwrap_or_default())?,
        &faults,
        is_tiered,
    )
}

fn prepare(dedicated_controllers: u32, tiering: NodeOptions) -> Result<UpgradeCluster> {
    let mut secured = cluster_node_options("1");
    secured.properties.retain(|(key, _)| key != "node.id");
    secured.properties.extend([options().properties, tiering.properties].concat());
    for (key, value) in [
        ("share.coordinator.state.topic.replication.factor", "3"),
        ("share.coordinator.state.topic.num.partitions", "3"),
        ("rlmm.config.remote.log.metadata.topic.replication.factor", "3"),
        ("rlmm.config.remote.log.metadata.topic.num.partitions", "3"),
        ("remote.log.manager.task.interval.ms", "2000"),
        ("log.retention.check.interval.ms", "2000"),
        ("log.cleaner.backoff.ms", "2000"),
    ] {
        secured = secured.with_property(key, value);
    }
    for user in ["app", "intruder"] {
        let credential = format!("SCRAM-SHA-256=[name={user},password=hush]");
        secured.format_arguments.extend(["--add-scram".to_owned(), credential]);
    }
    if 0 < dedicated_controllers {
        // The test waits for a dedicated controller with a request that it cannot encrypt.
        let protocols = "PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT,SECURE:SASL_SSL";
        secured = secured.with_property("listener.security.protocol.map", protocols);
    }
    let mut nodes = UpgradeCluster::prepare(dedicated_controllers, &secured)?;
    let login = format!("{PLAIN} username=\"broker\" password=\"b\";");
    let settings = format!(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config={login}\n"
    );
    std::fs::write(nodes.dir.path().join("controller.properties"), settings)?;
    let addresses = nodes.all.controller_addresses();
    let voters = nodes.all.initial_controllers();
    for node in nodes.all.iter_mut().skip(dedicated_controllers as usize) {
        let data = node.data_dir().display().to_string();
        node.set_property("log.dirs", &format!("{data},{data}2"))?;
        if dedicated_controllers == 0 {
            node.set_property("controller.quorum.voters", "")?;
            node.set_property("controller.quorum.bootstrap.servers", &addresses)?;
            let listeners = format!(
                "PLAINTEXT://{},CONTROLLER://{},SECURE://{}",
                node.bootstrap(),
                node.controller_address(),
                node.listener("SECURE")?
            );
            if std::env::var_os("OTTLA_UPGRADE_FROM").is_none() {
                node.set_property("advertised.listeners", &listeners)?;
            }
            node.add_format_arguments(&["--initial-controllers", &voters]);
        }
    }
    Ok(nodes)
}

fn check_migration(nodes: UpgradeCluster, faults: &[Fault], is_tiered: bool) -> Result<()> {
    let mut operator =
        Operator::new(nodes, std::env::var_os("OTTLA_UPGRADE_FROM").map(Into::into))?;
    operator.nodes.start(&NodeProgram(NodeKind::Kafka, operator.kafka.clone()))?;
    let mut workload = start_workload(&operator.nodes)?;
    if is_tiered {
        operator.nodes.ottla(
            "topic alter numbers -c remote.storage.enable=true -c local.retention.ms=20000",
        )?;
    }
    // The first writes wait for the start of all clients.
    take_pauses(&mut workload)?;
    if faults.contains(&Fault::None) {
        restart_kafka_brokers(&mut operator, &mut workload)?;
    }
    let mut long_pauses = Vec::new();
    for &fault in faults {
        // If a topic's deletion coincides with a leader election, Kafka's share coordinator blocks its broker's metadata
        // updates for 5 s (`ShareCoordinatorService.handleTopicsDeletion`).
        workload.call(json!({"do": "steady.churnTopics", "enabled": fault != Fault::None}))?;
        for target in [NodeKind::Ottla, NodeKind::Kafka] {
            for step in 1..=operator.nodes.all.len() {
                replace_one_node(&mut operator, target, fault, step)?;
                assert_eq!(operator.kinds().iter().filter(|kind| **kind == target).count(), step);
                if fault == Fault::Node {
                    crash_a_node(&mut operator, step)?;
                }
                check_health_report(&operator)?;
                workload
                    .wait_for_progress(&operator.nodes)
                    .with_context(|| operator.nodes.all.log_tails())?;
            }
            let (writes, metadata) = take_pauses(&mut workload)?;
            let result = format!(
                "to {target:?}, fault {fault:?}: no write for {writes} ms, no metadata change for {metadata} ms"
            );
            eprintln!("{result}");
            let longest = if target == NodeKind::Ottla { writes.max(metadata) } else { writes };
            long_pauses.extend((fault == Fault::None && MAX_PAUSE_MS < longest).then_some(result));
        }
    }
    check_compacted_topic(&operator.nodes, &mut workload)?;
    if is_tiered {
        let tiers = operator.nodes.ottla_json("tier status numbers")?;
        let is_remote =
            |it: &Value| it["start_offset"] == 0 && Some(0) < it["local_start_offset"].as_u64();
        ensure!((0..3).all(|partition| is_remote(&tiers[partition])), "{tiers}");
    }
    let state = workload.finish(&operator.nodes)?;
    eprintln!("{state}");
    ensure!(state["others"]["denials"] != 0, "{state}");
    ensure!(long_pauses.is_empty(), "pauses above {MAX_PAUSE_MS} ms: {long_pauses:#?}");
    Ok(())
}

/// Reports the pauses that Kafka has without Ottla, when each broker is restarted and gets its partitions back.
fn restart_kafka_brokers(operator: &mut Operator, workload: &mut Workload) -> Result<()> {
    workload.call(json!({"do": "steady.churnTopics", "enabled": false}))?;
    let last = operator.nodes.all.len();
    for id in last - 2..=last {
        operator.execute((id, None))?;
        operator.execute((id, Some(NodeKind::Kafka)))?;
        check_health_report(operator)?;
        operator.nodes.ottla("partition elect")?;
        workload.wait_for_progress(&operator.nodes)?;
    }
    let (writes, metadata) = take_pauses(workload)?;
    eprintln!(
        "to Kafka from Kafka: no write for {writes} ms, no metadata change for {metadata} ms"
    );
    Ok(())
}

/// The longest time without a write and without a metadata change since the last call, in milliseconds.
fn take_pauses(workload: &mut Workload) -> Result<(u64, u64)> {
    let writes = workload.call(json!({"do": "load.takeGap", "load": "numbers"}))?;
    let metadata = workload.call(json!({"do": "steady.controllerGap"}))?;
    writes.as_u64().zip(metadata.as_u64()).context("the pauses")
}

/// All records have the same key, so each partition must keep its last one.
fn check_compacted_topic(nodes: &UpgradeCluster, workload: &mut Workload) -> Result<()> {
    let state = workload.call(json!({"do": "load.stop", "load": "compacted"}))?;
    ensure!(state["failures"] == json!({}), "{state}");
    let sent = state["sent"].as_u64().context("sent")?;
    let found = workload.call(json!({"do": "load.verify", "load": "compacted"}))?;
    let is_intact = ["duplicated", "reordered", "misplaced"].iter().all(|key| found[key] == 0);
    ensure!(is_intact && found["found"].as_u64() < Some(sent), "{found}");
    let values = committed_records(nodes, "compacted", "%v")?;
    ensure!((sent - 3..sent).all(|last| values.contains(&last.to_string())), "{sent}: {values:?}");
    Ok(())
}

/// Starts every kind of group that the cluster's features allow, as a user with ACLs, and a user who may do nothing.
fn start_workload(nodes: &UpgradeCluster) -> Result<Workload> {
    let features = nodes.ottla_json("cluster features")?;
    let is_enabled = |name: &str| {
        let mut all = features.as_array().into_iter().flatten();
        all.any(|it| it["feature"] == name && it["level"].as_u64().is_some_and(|level| 0 < level))
    };
    let kinds =
        [("consumer", "group.version"), ("share", "share.version"), ("streams", "streams.version")];
    let groups = Vec::from_iter(kinds.iter().filter(|it| is_enabled(it.1)).map(|it| it.0));
    ensure!(groups.len() == 3 || std::env::var_os("OTTLA_UPGRADE_FROM").is_some(), "{features}");
    for resource in ["--topic *", "--group *", "--transactional-id *", "--cluster"] {
        nodes.ottla(&format!("acl grant app all {resource}"))?;
    }
    nodes.ottla(
        "topic create compacted --partitions 3 -c cleanup.policy=compact -c segment.ms=4000",
    )?;
    let client_of = |user: &str| {
        let login = format!("{SCRAM} username=\"{user}\" password=\"hush\";");
        let settings = client_settings("", "SCRAM-SHA-256", &login);
        let mut config = Value::from_iter(settings.lines().filter_map(|line| line.split_once('=')));
        let brokers = nodes.all.iter().filter_map(|node| node.listener("SECURE").ok());
        config["bootstrap.servers"] = Vec::from_iter(brokers).join(",").into();
        config
    };
    let mut workload = Workload::start_with(nodes, RECORDS_PER_SECOND, &groups, client_of("app"))?;
    let intruder = json!({"config": client_of("intruder")});
    workload.call(json!({"do": "steady.intrude", "topic": "numbers", "intruder": intruder}))?;
    workload.call(json!({"do": "steady.probe"}))?;
    workload.call(json!({"do": "load.start", "load": "compacted", "topic": "compacted", "partitions": 3, "per_second": 15}))?;
    Ok(workload)
}

fn start_tool(operator: &Operator, target: NodeKind) -> Result<Process> {
    let direction = if target == NodeKind::Ottla { "run" } else { "back" };
    let options = "--count 1 --yes --wait 100 --controller-config controller.properties --command";
    let mut command = operator.nodes.command(&format!("migrate {direction} {options}"))?;
    Process::start(command.arg(HOOK), &operator.nodes.dir.path().join("log"))
}

fn replace_one_node(
    operator: &mut Operator,
    target: NodeKind,
    fault: Fault,
    step: usize,
) -> Result<()> {
    let mut tool = start_tool(operator, target)?;
    let mut is_fault_due = fault == Fault::Tool;
    while let Some(request) = operator.next_request(&mut tool)? {
        let is_interrupted = request.1.is_some() && std::mem::take(&mut is_fault_due);
        if is_interrupted && step.is_multiple_of(2) {
            operator.respond(1)?;
            ensure!(!tool.wait(TIMEOUT)?.success(), "{}", tool.output_tail());
            tool = start_tool(operator, target)?;
            continue;
        }
        if is_interrupted {
            tool.kill9()?;
            tool = start_tool(operator, target)?;
        }
        operator.execute(request).and_then(|()| operator.respond(0))?;
    }
    let status = tool.exit_status().context("the exit status")?;
    ensure!(status.success(), "{}{}", tool.output_tail(), operator.nodes.all.log_tails());
    Ok(())
}

/// Kills the quorum leader after odd steps, and another node after even ones.
fn crash_a_node(operator: &mut Operator, step: usize) -> Result<()> {
    let leader =
        operator.nodes.ottla_json("quorum describe")?["leader"].as_u64().context("leader")?;
    let offset = if step.is_multiple_of(2) { step - 1 } else { 0 };
    let id = (usize::try_from(leader)? - 1 + offset) % operator.nodes.all.len() + 1;
    operator.nodes.all[id - 1].kill9()?;
    operator.execute((id, Some(operator.nodes.all[id - 1].kind())))
}

/// Waits until `cluster health` reports exactly what is mixed, and nothing else.
fn check_health_report(operator: &Operator) -> Result<()> {
    let kinds = operator.kinds();
    let is_mixed =
        |kinds: &[NodeKind]| kinds.contains(&NodeKind::Kafka) && kinds.contains(&NodeKind::Ottla);
    let voters = &kinds[..kinds.len().max(6) - 3];
    let expected = Vec::from_iter(is_mixed(voters).then_some("mixed_quorum"));
    let mut health = Value::Null;
    let waited = wait_until("the health report", TIMEOUT, || {
        let output = operator.nodes.try_ottla("cluster health --json");
        health =
            output.ok().and_then(|it| serde_json::from_str(&it.stdout).ok()).unwrap_or_default();
        let problems = |list: &str| {
            Some(Vec::from_iter(
                health[list].as_array()?.iter().filter_map(|it| it["problem"].as_str()),
            ))
        };
        problems("findings").as_ref() == Some(&expected)
            && problems("advisories").is_some_and(|it| {
                it.contains(&"mixed_brokers") == is_mixed(&kinds[kinds.len() - 3..])
            })
    });
    waited.with_context(|| format!("{kinds:?}: {health}{}", operator.nodes.all.log_tails()))
}
