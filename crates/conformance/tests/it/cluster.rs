//! Kafka's tools against a multi-broker cluster: output and operations that a single broker cannot exercise.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_conformance::{Tools, ensure_java};
use ottla_testkit::{Cluster, Folder, wait_until};
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(60);

/// A cluster of brokers and controllers, Kafka's tools, and a directory for the tools' files.
struct World {
    cluster: Cluster,
    tools: Tools,
    folder: Folder,
}

impl World {
    fn start(brokers: u32, controllers: u32) -> Result<Self> {
        let folder = Folder::new("tools")?;
        // Leadership changes only when a test triggers it.
        let overrides =
            ["auto.leader.rebalance.enable=false", "unclean.leader.election.enable=false"];
        let cluster = Cluster::start_apart(brokers, controllers, &overrides)?;
        Ok(Self { cluster, tools: Tools::start(folder.path())?, folder })
    }

    /// Runs a command line against the running brokers. Fails unless it exits with code 0.
    fn run(&mut self, line: &str) -> Result<String> {
        let (tool, rest) = line.split_once(' ').context("words")?;
        let servers = match rest.contains("--bootstrap-controller") {
            true => Vec::new(),
            false => vec!["--bootstrap-server", self.cluster.bootstrap()],
        };
        let words = servers.into_iter().chain(rest.split_whitespace());
        let mut words: Vec<String> = words.map(str::to_owned).collect();
        if tool == "kafka-cluster" {
            // `kafka-cluster` expects its subcommand before the options.
            words.rotate_left(2);
        }
        let ran = self.tools.run(tool, &words, "")?;
        ensure!(ran.code == Some(0), "{line}: {:?}\n{}{}", ran.code, ran.stdout, ran.stderr);
        Ok(ran.stdout)
    }

    /// Returns the partitions that `kafka-topics --describe` lists with this filter, formatted like `t-0`.
    fn shown(&mut self, filter: &str) -> Result<Vec<String>> {
        let text = self.run(&format!("kafka-topics --describe {filter}"))?;
        let partition = |line: &str| {
            let field = |name: &str| {
                let value = line.split(name).nth(1)?.split_whitespace().next()?;
                Some(value.to_owned())
            };
            Some(format!("{}-{}", field("Topic: ")?, field("Partition: ")?))
        };
        let mut shown: Vec<String> = text.lines().filter_map(partition).collect();
        shown.sort();
        Ok(shown)
    }

    fn file(&self, name: &str, text: &str) -> Result<String> {
        let path = self.folder.path().join(name);
        std::fs::write(&path, text)?;
        Ok(path.display().to_string())
    }
}

#[test]
fn kafkas_tools_see_and_change_a_cluster() -> Result<()> {
    ensure_java!();
    let mut world = World::start(3, 1)?;
    let versions = world.run("kafka-broker-api-versions ")?;
    ensure!(versions.matches(" -> (").count() == 3, "{versions}");
    let endpoints = world.run("kafka-cluster list-endpoints")?;
    ensure!(endpoints.lines().count() == 4, "{endpoints}");
    let three = "--create --topic three --replica-assignment 1:2:3,2:3:1,3:1:2";
    world.run(&format!("kafka-topics {three} --config min.insync.replicas=2"))?;
    world.run("kafka-topics --create --topic one --replica-assignment 3")?;
    world.run("kafka-topics --create --topic two --replica-assignment 2:3")?;

    features(&mut world)?;
    directories(&mut world)?;
    moves(&mut world)?;
    dead_brokers(&mut world)
}

fn features(world: &mut World) -> Result<()> {
    let level = |world: &mut World| -> Result<String> {
        let text = world.run("kafka-features describe")?;
        let line = text.lines().find(|line| line.starts_with("Feature: group.version"));
        let level = line.and_then(|line| line.split("FinalizedVersionLevel: ").nth(1));
        Ok(level.and_then(|text| text.split_whitespace().next()).context(text.clone())?.to_owned())
    };
    ensure!(level(world)? == "1");
    world.run("kafka-features downgrade --feature group.version=0")?;
    ensure!(level(world)? == "0");
    world.run("kafka-features upgrade --feature group.version=1")?;
    ensure!(level(world)? == "1");
    Ok(())
}

fn directories(world: &mut World) -> Result<()> {
    for (brokers, count) in [("", 3), (" --broker-list 1,3", 2)] {
        let text = world.run(&format!("kafka-log-dirs --describe --topic-list three{brokers}"))?;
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

fn moves(world: &mut World) -> Result<()> {
    let plan = |replicas: &str| {
        format!(
            r#"{{"version": 1, "partitions": [{{"topic": "one", "partition": 0, "replicas": [{replicas}]}}]}}"#
        )
    };
    let there = world.file("there.json", &plan("1, 3"))?;
    let moved = "kafka-reassign-partitions --reassignment-json-file";
    let text = world.run(&format!("{moved} {there} --execute --throttle 1000000"))?;
    ensure!(text.contains("The inter-broker throttle limit was set to 1000000 B/s"), "{text}");
    let limits = world.run("kafka-configs --describe --entity-type topics --entity-name one")?;
    ensure!(limits.contains("follower.replication.throttled.replicas=0:1"), "{limits}");
    let mut text = String::new();
    wait_until("the reassignment", LIMIT, || {
        text = world.run(&format!("{moved} {there} --verify")).unwrap_or_default();
        text.contains("one-0 is completed.")
    })
    .with_context(|| text.clone())?;
    ensure!(text.contains("Clearing topic-level throttles on topic one"), "{text}");
    let limits = world.run("kafka-configs --describe --entity-type topics --entity-name one")?;
    ensure!(!limits.contains("throttled"), "{limits}");
    // The new first replica is the preferred leader but is not the leader yet.
    let elect = "kafka-leader-election --election-type preferred --topic one --partition 0";
    let text = world.run(elect)?;
    ensure!(text.contains("Successfully completed leader election"), "{text}");
    let back = world.file("back.json", &plan("3"))?;
    world.run(&format!("{moved} {back} --execute"))?;
    wait_until("the reverse reassignment", LIMIT, || {
        world.run(&format!("{moved} {back} --verify")).is_ok_and(|text| text.contains("completed."))
    })
}

/// Checks the filters of `kafka-topics --describe` and an unclean election while brokers are killed.
fn dead_brokers(world: &mut World) -> Result<()> {
    let (three, two) = ("three-0 three-1 three-2", "three-0 three-1 three-2 two-0");
    let (all, without) = (&*format!("one-0 {two}"), "one-0 two-0");
    // `three` needs two in-sync replicas, the other topics one.
    expect(world, ["", "one-0", "", ""])?;
    world.cluster.kill9(3)?;
    expect(world, [all, two, "one-0", "one-0"])?;
    world.cluster.ottla(&["produce", "two", "--acks", "all"], "only here\n")?;
    world.cluster.kill9(2)?;
    expect(world, [all, "", all, without])?;
    // The last in-sync replica of `two` is down, and the other replica is missing records.
    world.cluster.start_node(3)?;
    expect(world, [two, &format!("one-0 {three}"), "two-0", "two-0"])?;
    let elect = "kafka-leader-election --election-type unclean --topic two --partition 0";
    let text = world.run(elect)?;
    ensure!(text.contains("Successfully completed leader election (UNCLEAN)"), "{text}");
    expect(world, [two, all, "", ""])
}

/// Waits until the four filters list these partitions: under-replicated, at min ISR, under min ISR (or leaderless), and
/// unavailable.
fn expect(world: &mut World, expected: [&str; 4]) -> Result<()> {
    let filters = [
        "--under-replicated-partitions",
        "--at-min-isr-partitions",
        "--under-min-isr-partitions",
        "--unavailable-partitions",
    ];
    for (filter, expected) in filters.into_iter().zip(expected) {
        let mut seen = String::new();
        let waited = wait_until(filter, LIMIT, || {
            seen =
                world.shown(filter).map_or_else(|error| format!("{error:#}"), |all| all.join(" "));
            seen == expected
        });
        waited.with_context(|| format!("{filter}: got {seen:?}, expected {expected:?}"))?;
    }
    Ok(())
}

/// Returns the voters that `describe --status` lists when it bootstraps from these controllers.
fn voters(world: &mut World, controllers: &str) -> Result<Vec<u64>> {
    let quorum = format!("kafka-metadata-quorum --bootstrap-controller {controllers}");
    let text = world.run(&format!("{quorum} describe --status"))?;
    let line = text.lines().find_map(|line| line.strip_prefix("CurrentVoters:"));
    let voters: Value = serde_json::from_str(line.with_context(|| text.clone())?.trim())?;
    Ok(voters.as_array().into_iter().flatten().filter_map(|voter| voter["id"].as_u64()).collect())
}

fn wait_for_voters(world: &mut World, asked: &str, expected: &[u64]) -> Result<()> {
    let mut seen = Ok(Vec::new());
    wait_until("the voters", Duration::from_secs(20), || {
        seen = voters(world, asked);
        seen.as_ref().is_ok_and(|seen| seen == expected)
    })
    .with_context(|| format!("got {seen:?}, expected {expected:?}"))
}

/// Voters, including the leader, can be removed and added through any controller. An unregistered broker is no longer
/// listed.
#[test]
fn controllers_and_brokers_come_and_go() -> Result<()> {
    ensure_java!();
    let mut world = World::start(2, 3)?;
    let ids: Vec<u64> = vec![3, 4, 5];
    let of = |world: &World, id: u64, field: &str| {
        world.cluster.of(id)[field].as_str().unwrap_or_default().to_owned()
    };
    let upgrade = "kafka-features upgrade --feature kraft.version=1";
    wait_until("every voter to report its endpoints", LIMIT, || world.run(upgrade).is_ok())?;
    let led = world.cluster.quorum_leader(1).context("no quorum leader")?;
    let follower = ids.iter().copied().find(|id| *id != led).context("no follower")?;
    // Remove and re-add a follower, then the leader. The requests go to a controller that is not the leader at the
    // time.
    for gone in [follower, led] {
        let asked = ids.iter().copied().find(|id| *id != gone && *id != led).context("another")?;
        let asked = of(&world, asked, "controller");
        let quorum = format!("kafka-metadata-quorum --bootstrap-controller {asked}");
        let folder = of(&world, gone, "folder");
        let meta = std::fs::read_to_string(format!("{folder}/data/meta.properties"))?;
        let disk = meta.lines().find_map(|line| line.strip_prefix("directory.id="));
        let disk = disk.context("no directory id")?;
        let remove =
            format!("remove-controller --controller-id {gone} --controller-directory-id {disk}");
        let text = world.run(&format!("{quorum} {remove}"))?;
        let said = format!("KRaft controller {gone} with directory id {disk}");
        ensure!(text.starts_with("Removed") && text.contains(&said), "{text}");
        let left: Vec<u64> = ids.iter().copied().filter(|id| *id != gone).collect();
        wait_for_voters(&mut world, &asked, &left)?;
        let file = format!("{folder}/server.properties");
        let text = world.run(&format!("{quorum} --command-config {file} add-controller"))?;
        ensure!(
            text.contains(&format!("Added controller {gone} with directory id {disk}")),
            "{text}"
        );
        wait_for_voters(&mut world, &asked, &ids)?;
    }

    let listed = |world: &mut World| -> Result<usize> {
        let text = world.run("kafka-cluster list-endpoints --include-fenced-brokers")?;
        Ok(text.lines().filter(|line| line.contains("127.0.0.1")).count())
    };
    ensure!(listed(&mut world)? == 2);
    let text = world.run("kafka-cluster unregister --id 2")?;
    ensure!(text.contains("Broker 2 is no longer registered."), "{text}");
    wait_until("the broker to be removed from the list", LIMIT, || {
        listed(&mut world).is_ok_and(|count| count == 1)
    })?;
    // As in Kafka, the unregistered broker keeps running but does not register again until it restarts.
    let log = format!("{}/log", of(&world, 2, "folder"));
    wait_until("the broker to notice", LIMIT, || {
        std::fs::read_to_string(&log).is_ok_and(|text| text.contains("was unregistered"))
    })?;
    ensure!(listed(&mut world)? == 1);
    world.cluster.stop_node(2)?;
    world.cluster.start_node(2)?;
    wait_until("the broker to register again", LIMIT, || {
        listed(&mut world).is_ok_and(|count| count == 2)
    })?;
    world.cluster.stop_node(2)?;
    ensure!(listed(&mut world)? == 2, "a stopped broker should stay registered");
    Ok(())
}
