//! Kafka's tools against a multi-broker cluster: output and operations that a single broker cannot exercise.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_conformance::{ToolRunner, ensure_java};
use ottla_testkit::{Cluster, TempDir, wait_until};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(60);

/// A cluster of brokers and controllers, Kafka's tools, and a directory for the tools' files.
struct Fixture {
    cluster: Cluster,
    tools: ToolRunner,
    dir: TempDir,
}

impl Fixture {
    fn start(brokers: u32, controllers: u32) -> Result<Self> {
        let dir = TempDir::new("tools")?;
        // Leadership changes only when a test triggers it.
        let overrides =
            ["auto.leader.rebalance.enable=false", "unclean.leader.election.enable=false"];
        let cluster = Cluster::start_with_separate_roles(brokers, controllers, &overrides)?;
        Ok(Self { cluster, tools: ToolRunner::start(dir.path())?, dir })
    }

    /// Runs a command line against the running brokers. Fails unless it exits with code 0.
    fn run(&mut self, line: &str) -> Result<String> {
        let (tool, rest) = line.split_once(' ').context("the command line has no space")?;
        let servers = match rest.contains("--bootstrap-controller") {
            true => Vec::new(),
            false => vec!["--bootstrap-server", self.cluster.bootstrap()],
        };
        let args = servers.into_iter().chain(rest.split_whitespace());
        let mut args: Vec<String> = args.map(str::to_owned).collect();
        if tool == "kafka-cluster" {
            // `kafka-cluster` expects its subcommand before the options.
            args.rotate_left(2);
        }
        let output = self.tools.run(tool, &args, "")?;
        ensure!(
            output.code == Some(0),
            "{line}: {:?}\n{}{}",
            output.code,
            output.stdout,
            output.stderr
        );
        Ok(output.stdout)
    }

    /// Returns the partitions that `kafka-topics --describe` lists with this filter, formatted like `t-0`.
    fn listed_partitions(&mut self, filter: &str) -> Result<Vec<String>> {
        let text = self.run(&format!("kafka-topics --describe {filter}"))?;
        let partition = |line: &str| {
            let field = |name: &str| {
                let value = line.split(name).nth(1)?.split_whitespace().next()?;
                Some(value.to_owned())
            };
            Some(format!("{}-{}", field("Topic: ")?, field("Partition: ")?))
        };
        let mut listed: Vec<String> = text.lines().filter_map(partition).collect();
        listed.sort();
        Ok(listed)
    }

    fn write_file(&self, name: &str, text: &str) -> Result<String> {
        let path = self.dir.path().join(name);
        std::fs::write(&path, text)?;
        Ok(path.display().to_string())
    }
}

#[test]
fn kafka_tools_describe_and_alter_a_cluster() -> Result<()> {
    ensure_java!();
    let mut fixture = Fixture::start(3, 1)?;
    let versions = fixture.run("kafka-broker-api-versions ")?;
    ensure!(versions.matches(" -> (").count() == 3, "{versions}");
    let endpoints = fixture.run("kafka-cluster list-endpoints")?;
    ensure!(endpoints.lines().count() == 4, "{endpoints}");
    let three = "--create --topic three --replica-assignment 1:2:3,2:3:1,3:1:2";
    fixture.run(&format!("kafka-topics {three} --config min.insync.replicas=2"))?;
    fixture.run("kafka-topics --create --topic one --replica-assignment 3")?;
    fixture.run("kafka-topics --create --topic two --replica-assignment 2:3")?;

    check_features(&mut fixture)?;
    check_log_dirs(&mut fixture)?;
    check_reassignment(&mut fixture)?;
    check_broker_failures(&mut fixture)
}

fn check_features(fixture: &mut Fixture) -> Result<()> {
    let level = |fixture: &mut Fixture| -> Result<String> {
        let text = fixture.run("kafka-features describe")?;
        let line = text.lines().find(|line| line.starts_with("Feature: group.version"));
        let level = line.and_then(|line| line.split("FinalizedVersionLevel: ").nth(1));
        Ok(level.and_then(|text| text.split_whitespace().next()).context(text.clone())?.to_owned())
    };
    ensure!(level(fixture)? == "1");
    fixture.run("kafka-features downgrade --feature group.version=0")?;
    ensure!(level(fixture)? == "0");
    fixture.run("kafka-features upgrade --feature group.version=1")?;
    ensure!(level(fixture)? == "1");
    Ok(())
}

fn check_log_dirs(fixture: &mut Fixture) -> Result<()> {
    for (brokers, count) in [("", 3), (" --broker-list 1,3", 2)] {
        let text =
            fixture.run(&format!("kafka-log-dirs --describe --topic-list three{brokers}"))?;
        let json = text.lines().find(|line| line.starts_with('{')).context(text.clone())?;
        let json: Value = serde_json::from_str(json)?;
        let brokers = json["brokers"].as_array().context("brokers")?;
        ensure!(brokers.len() == count, "{json}");
        for broker in brokers {
            let replicas = broker["logDirs"][0]["partitions"].as_array().map_or(0, Vec::len);
            ensure!(replicas == 3, "{broker}");
        }
    }
    Ok(())
}

fn check_reassignment(fixture: &mut Fixture) -> Result<()> {
    let plan = |replicas: &str| {
        format!(
            r#"{{"version": 1, "partitions": [{{"topic": "one", "partition": 0, "replicas": [{replicas}]}}]}}"#
        )
    };
    let forward = fixture.write_file("there.json", &plan("1, 3"))?;
    let reassign = "kafka-reassign-partitions --reassignment-json-file";
    let text = fixture.run(&format!("{reassign} {forward} --execute --throttle 1000000"))?;
    ensure!(text.contains("The inter-broker throttle limit was set to 1000000 B/s"), "{text}");
    let configs = fixture.run("kafka-configs --describe --entity-type topics --entity-name one")?;
    ensure!(configs.contains("follower.replication.throttled.replicas=0:1"), "{configs}");
    let mut text = String::new();
    wait_until("the reassignment", TIMEOUT, || {
        text = fixture.run(&format!("{reassign} {forward} --verify")).unwrap_or_default();
        text.contains("one-0 is completed.")
    })
    .with_context(|| text.clone())?;
    ensure!(text.contains("Clearing topic-level throttles on topic one"), "{text}");
    let configs = fixture.run("kafka-configs --describe --entity-type topics --entity-name one")?;
    ensure!(!configs.contains("throttled"), "{configs}");
    // The new first replica is the preferred leader but is not the leader yet.
    let elect = "kafka-leader-election --election-type preferred --topic one --partition 0";
    let text = fixture.run(elect)?;
    ensure!(text.contains("Successfully completed leader election"), "{text}");
    let back = fixture.write_file("back.json", &plan("3"))?;
    fixture.run(&format!("{reassign} {back} --execute"))?;
    wait_until("the reverse reassignment", TIMEOUT, || {
        fixture
            .run(&format!("{reassign} {back} --verify"))
            .is_ok_and(|text| text.contains("completed."))
    })
}

/// Checks the filters of `kafka-topics --describe` and an unclean election while brokers are killed.
fn check_broker_failures(fixture: &mut Fixture) -> Result<()> {
    let (three, two) = ("three-0 three-1 three-2", "three-0 three-1 three-2 two-0");
    let (all, leaderless) = (&*format!("one-0 {two}"), "one-0 two-0");
    // Topic `three` has `min.insync.replicas=2`. For topics `one` and `two`, it is 1.
    wait_for_filters(fixture, ["", "one-0", "", ""])?;
    fixture.cluster.kill9(3)?;
    wait_for_filters(fixture, [all, two, "one-0", "one-0"])?;
    fixture.cluster.run_ottla(&["produce", "two", "--acks", "all"], "only here\n")?;
    fixture.cluster.kill9(2)?;
    wait_for_filters(fixture, [all, "", all, leaderless])?;
    // The last in-sync replica of topic `two` is on broker 2, which stays down. Broker 3 lacks the latest record.
    fixture.cluster.start_node(3)?;
    wait_for_filters(fixture, [two, &format!("one-0 {three}"), "two-0", "two-0"])?;
    let elect = "kafka-leader-election --election-type unclean --topic two --partition 0";
    let text = fixture.run(elect)?;
    ensure!(text.contains("Successfully completed leader election (UNCLEAN)"), "{text}");
    wait_for_filters(fixture, [two, all, "", ""])
}

/// Waits until `kafka-topics --describe` lists the `expected` partitions for each of four filters, in this order:
/// under-replicated, at min ISR, under min ISR (or leaderless), and unavailable.
fn wait_for_filters(fixture: &mut Fixture, expected: [&str; 4]) -> Result<()> {
    let filters = [
        "--under-replicated-partitions",
        "--at-min-isr-partitions",
        "--under-min-isr-partitions",
        "--unavailable-partitions",
    ];
    for (filter, expected) in filters.into_iter().zip(expected) {
        let mut seen = String::new();
        let waited = wait_until(filter, TIMEOUT, || {
            seen = fixture
                .listed_partitions(filter)
                .map_or_else(|error| format!("{error:#}"), |all| all.join(" "));
            seen == expected
        });
        waited.with_context(|| format!("{filter}: got {seen:?}, expected {expected:?}"))?;
    }
    Ok(())
}

/// Returns the voters that `describe --status` lists when it bootstraps from these controllers.
fn voters(fixture: &mut Fixture, controllers: &str) -> Result<Vec<u64>> {
    let quorum = format!("kafka-metadata-quorum --bootstrap-controller {controllers}");
    let text = fixture.run(&format!("{quorum} describe --status"))?;
    let line = text.lines().find_map(|line| line.strip_prefix("CurrentVoters:"));
    let voters: Value = serde_json::from_str(line.with_context(|| text.clone())?.trim())?;
    Ok(voters.as_array().into_iter().flatten().filter_map(|voter| voter["id"].as_u64()).collect())
}

fn wait_for_voters(fixture: &mut Fixture, controller: &str, expected: &[u64]) -> Result<()> {
    let mut seen = Ok(Vec::new());
    wait_until("the voters", Duration::from_secs(20), || {
        seen = voters(fixture, controller);
        seen.as_ref().is_ok_and(|seen| seen == expected)
    })
    .with_context(|| format!("got {seen:?}, expected {expected:?}"))
}

/// Any controller can remove and add voters, including the leader. An unregistered broker is no longer listed.
#[test]
fn voters_change_and_brokers_unregister() -> Result<()> {
    ensure_java!();
    let mut fixture = Fixture::start(2, 3)?;
    let ids: Vec<u64> = vec![3, 4, 5];
    let node_field = |fixture: &Fixture, id: u64, field: &str| {
        fixture.cluster.node_info(id)[field].as_str().unwrap_or_default().to_owned()
    };
    let upgrade = "kafka-features upgrade --feature kraft.version=1";
    wait_until("every voter to report its endpoints", TIMEOUT, || fixture.run(upgrade).is_ok())?;
    let leader = fixture.cluster.quorum_leader(1).context("no quorum leader")?;
    let follower = ids.iter().copied().find(|id| *id != leader).context("no follower")?;
    // Remove and re-add a follower, then the leader. Send the requests to a controller that is neither the leader nor
    // the one being removed.
    for removed in [follower, leader] {
        let controller =
            ids.iter().copied().find(|id| *id != removed && *id != leader).context("no voter")?;
        let controller = node_field(&fixture, controller, "controller");
        let quorum = format!("kafka-metadata-quorum --bootstrap-controller {controller}");
        let dir = node_field(&fixture, removed, "folder");
        let meta = std::fs::read_to_string(format!("{dir}/data/meta.properties"))?;
        let directory_id = meta.lines().find_map(|line| line.strip_prefix("directory.id="));
        let directory_id = directory_id.context("no directory id")?;
        let remove = format!(
            "remove-controller --controller-id {removed} --controller-directory-id {directory_id}"
        );
        let text = fixture.run(&format!("{quorum} {remove}"))?;
        let expected = format!("KRaft controller {removed} with directory id {directory_id}");
        ensure!(text.starts_with("Removed") && text.contains(&expected), "{text}");
        let remaining: Vec<u64> = ids.iter().copied().filter(|id| *id != removed).collect();
        wait_for_voters(&mut fixture, &controller, &remaining)?;
        let file = format!("{dir}/server.properties");
        let text = fixture.run(&format!("{quorum} --command-config {file} add-controller"))?;
        ensure!(
            text.contains(&format!("Added controller {removed} with directory id {directory_id}")),
            "{text}"
        );
        wait_for_voters(&mut fixture, &controller, &ids)?;
    }

    let count_brokers = |fixture: &mut Fixture| -> Result<usize> {
        let text = fixture.run("kafka-cluster list-endpoints --include-fenced-brokers")?;
        Ok(text.lines().filter(|line| line.contains("127.0.0.1")).count())
    };
    ensure!(count_brokers(&mut fixture)? == 2);
    let text = fixture.run("kafka-cluster unregister --id 2")?;
    ensure!(text.contains("Broker 2 is no longer registered."), "{text}");
    wait_until("the broker to be removed from the list", TIMEOUT, || {
        count_brokers(&mut fixture).is_ok_and(|count| count == 1)
    })?;
    // As in Kafka, the unregistered broker keeps running but does not register again until it restarts.
    let log = format!("{}/log", node_field(&fixture, 2, "folder"));
    wait_until("the broker to notice", TIMEOUT, || {
        std::fs::read_to_string(&log).is_ok_and(|text| text.contains("was unregistered"))
    })?;
    ensure!(count_brokers(&mut fixture)? == 1);
    fixture.cluster.stop_node(2)?;
    fixture.cluster.start_node(2)?;
    wait_until("the broker to register again", TIMEOUT, || {
        count_brokers(&mut fixture).is_ok_and(|count| count == 2)
    })?;
    fixture.cluster.stop_node(2)?;
    ensure!(count_brokers(&mut fixture)? == 2, "a stopped broker should stay registered");
    Ok(())
}
