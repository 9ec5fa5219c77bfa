//! Metadata quorum voters: leader shutdown, loss of voters, corrupt disks, and voter changes in a dynamic quorum.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Node, NodeKind, NodeOptions, NodeSetBuilder, Role, wait_until};
use serde_json::Value;

use crate::brokers::{describe_quorum, quorum_leader, start_broker, start_controllers};
use crate::support::{node_set, properties_path, run_ok, run_ottla};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn five_controllers_fail_over_quickly_after_losing_two() -> Result<()> {
    simulated!();

    // The fetch timeout is longer than the test waits, so the followers must notice the leader's loss in another way.
    let long_fetch_timeout =
        NodeOptions::default().with_property("controller.quorum.fetch.timeout.ms", "40000");
    let mut controllers = start_controllers(5, &long_fetch_timeout)?;
    let mut observer = start_broker(11, &controllers[0], NodeOptions::default())?;
    for round in 0..2 {
        let leader_id = quorum_leader(&observer).context("no leader")?;
        // Round 0 stops the leader. Round 1 kills it, which followers notice because their connections are refused.
        match round {
            0 => controllers[leader_id - 1].stop().map(drop)?,
            _ => controllers[leader_id - 1].kill9()?,
        }
        wait_until("a successor", Duration::from_secs(20), || {
            quorum_leader(&observer).is_some_and(|current| current != leader_id)
        })?;
        observer.create_topic(&format!("after-{round}"), 1)?;
    }
    observer.stop().map(drop)
}

/// Changes a byte in the middle of a file.
pub(crate) fn corrupt_file(path: &Path) -> Result<()> {
    let mut content = std::fs::read(path).with_context(|| path.display().to_string())?;
    let middle = content.len() / 2;
    *content.get_mut(middle).context("the file is empty")? ^= 0x55;
    Ok(std::fs::write(path, content)?)
}

#[test]
fn controller_with_corrupt_files_does_not_vote_until_repaired() -> Result<()> {
    simulated!();

    let frequent_snapshots = NodeOptions::default()
        .with_property("metadata.log.max.record.bytes.between.snapshots", "2000");
    let mut controllers = start_controllers(3, &frequent_snapshots)?;
    let observer = start_broker(11, &controllers[0], NodeOptions::default())?;
    for number in 0..5 {
        observer.create_topic(&format!("topic-{number}"), 20)?;
    }
    let leader_id = quorum_leader(&observer).context("no leader")?;
    let victim = leader_id % 3;
    let log = controllers[victim].data_dir().join("__cluster_metadata-0");
    wait_until("a snapshot", TIMEOUT, || !controllers[victim].metadata_snapshots().is_empty())?;
    controllers[victim].stop()?;
    let files = [
        controllers[victim].data_dir().join("ottla-quorum.wal"),
        controllers[victim].data_dir().join("ottla-quorum.state"),
        controllers[victim].metadata_snapshots().pop().context("no snapshot")?,
    ];
    for file in files {
        let good = std::fs::read(&file)?;
        corrupt_file(&file)?;
        let rejected = controllers[victim].start_as(NodeKind::Ottla).err();
        let message = format!(
            "{:#}",
            rejected
                .with_context(|| format!("the node started with a corrupt {}", file.display()))?
        );
        ensure!(message.contains("metadata"), "{}: {message}", file.display());
        std::fs::write(&file, good)?;
    }
    // The quorum works without this node, which starts again once its files are restored.
    observer.create_topic("meanwhile", 1)?;

    // It repairs the metadata log by itself, because `ottla-quorum.wal` still has all its batches.
    corrupt_file(&log.join("00000000000000000000.log"))?;
    controllers[victim].start_as(NodeKind::Ottla)?;
    ensure!(controllers[victim].process()?.output().contains("at a torn or corrupt batch"));

    let caught_up = |described: &Value| {
        let mut replicas = described["replicas"].as_array().into_iter().flatten();
        let victim_state =
            replicas.find(|replica| replica["id"].as_u64() == u64::try_from(victim + 1).ok());
        victim_state.and_then(|replica| replica["lag"].as_u64()).is_some_and(|lag| lag < 5)
    };
    wait_until("the controller to catch up", TIMEOUT, || {
        describe_quorum(&observer).is_ok_and(|q| caught_up(&q))
    })
}

pub(crate) fn dynamic_quorum(count: u32, configs: &[(&str, &str)]) -> NodeSetBuilder {
    let options = NodeOptions::default().with_properties(configs);
    node_set(count, Role::Controller, &options).dynamic_quorum()
}

/// The sorted ids of the voters if `want_voters` is set, and of the observers otherwise.
fn replica_ids(described: &Value, want_voters: bool) -> Vec<u64> {
    let replicas = described["replicas"].as_array().into_iter().flatten();
    let chosen = replicas.filter(|replica| (replica["role"] != "observer") == want_voters);
    let mut replica_ids: Vec<u64> = chosen.filter_map(|replica| replica["id"].as_u64()).collect();
    replica_ids.sort_unstable();
    replica_ids
}

pub(crate) fn wait_for_voters(node: &Node, expected: &[u64]) -> Result<()> {
    let mut described = Value::Null;
    wait_until("the expected voters", TIMEOUT, || {
        described = describe_quorum(node).unwrap_or_default();
        replica_ids(&described, true) == expected
    })
    .with_context(|| described.to_string())
}

#[test]
fn hung_admin_request_does_not_delay_heartbeats() -> Result<()> {
    simulated!();

    let mut cluster = dynamic_quorum(2, &[("broker.session.timeout.ms", "6000")]).prepare()?;
    cluster[0].format_with(&["--standalone"])?;
    cluster[1].format_with(&["--no-initial-controllers"])?;
    cluster.start_range(0..1)?;
    let broker = start_broker(11, &cluster[0], NodeOptions::default())?;
    let (servers, file) = (broker.bootstrap(), properties_path(&cluster[1]));
    let (started, mut was_fenced) = (std::time::Instant::now(), false);
    std::thread::scope(|scope| {
        // The controller holds this request until its timeout, because the new voter is not running.
        let hung =
            scope.spawn(|| run_ottla(&["-b", servers, "--timeout", "9", "quorum", "add", &file]));
        wait_until("the request to time out", TIMEOUT, || {
            was_fenced |= run_ok(&["-b", servers, "broker", "list"], "")
                .is_ok_and(|list| list.contains("fenced"));
            hung.is_finished()
        })
    })?;
    ensure!(Duration::from_secs(8) < started.elapsed(), "the request did not hang");
    ensure!(!was_fenced, "{}", cluster[0].output_tail());
    Ok(())
}

#[test]
fn voters_join_and_leave_a_running_quorum() -> Result<()> {
    simulated!();

    let mut cluster = dynamic_quorum(3, &[]).prepare()?;
    cluster[0].format_with(&["--standalone"])?;
    cluster[1].format_with(&["--no-initial-controllers"])?;
    cluster[2].format_with(&["--no-initial-controllers"])?;
    cluster.start_all()?;
    let observer = start_broker(11, &cluster[0], NodeOptions::default())?;
    let servers = ["-b", observer.bootstrap()];
    observer.create_topic("first", 1)?;
    wait_for_voters(&observer, &[1])?;
    // New controllers are observers before they are added as voters.
    wait_until("the other nodes to become observers", TIMEOUT, || {
        describe_quorum(&observer)
            .is_ok_and(|described| replica_ids(&described, false) == [2, 3, 11])
    })
    .with_context(|| cluster[1].output_tail())?;
    // The command also works against a controller's address.
    let controllers = ["-b", cluster[0].controller_address()];
    for (joiner, target) in [(1, &servers), (2, &controllers)] {
        let file = properties_path(&cluster[joiner]);
        run_ok(&[&target[..], &["quorum", "add", &file]].concat(), "")?;
    }
    wait_for_voters(&observer, &[1, 2, 3])?;
    let again =
        run_ottla(&[&servers[..], &["quorum", "add", &properties_path(&cluster[2])]].concat())?;
    ensure!(again.stderr.contains("is already part of the set of voters"), "{}", again.stderr);

    // Three voters tolerate one failure. Kill the first voter, which is the leader.
    cluster[0].kill9()?;
    wait_until("another leader", TIMEOUT, || {
        quorum_leader(&observer).is_some_and(|current| current != 1)
    })?;
    observer.create_topic("second", 1)?;
    run_ok(&[&servers[..], &["quorum", "remove", "1"]].concat(), "")?;
    wait_for_voters(&observer, &[2, 3])?;
    // After its restart, the removed voter discovers the new leader and follows it.
    cluster[0].restart()?;
    wait_until("the removed voter to become an observer", TIMEOUT, || {
        describe_quorum(&observer).is_ok_and(|described| replica_ids(&described, false) == [1, 11])
    })
    .with_context(|| cluster[0].output_tail())?;

    // A leader that is removed from the voters resigns.
    let leader_id = quorum_leader(&observer).context("no leader")?;
    let controllers = ["-b", cluster[leader_id - 1].controller_address()];
    run_ok(&[&controllers[..], &["quorum", "remove", &leader_id.to_string()]].concat(), "")?;
    let remaining = if leader_id == 2 { 3 } else { 2 };
    wait_for_voters(&observer, &[remaining])?;
    observer.create_topic("third", 1)
}

#[test]
fn controller_reports_its_changed_endpoint() -> Result<()> {
    simulated!();

    let mut cluster = dynamic_quorum(3, &[]).start()?;
    let observer = start_broker(11, &cluster[0], NodeOptions::default())?;
    observer.create_topic("first", 1)?;
    // Change the endpoint of a follower first, then of the leader.
    for is_leader in [false, true] {
        let leader_id = quorum_leader(&observer).context("no leader")? - 1;
        let moved = if is_leader { leader_id } else { (leader_id + 1) % 3 };
        cluster[moved].stop()?;
        cluster[moved].change_controller_port()?;
        cluster[moved].restart()?;
        let address = cluster[moved].controller_address().to_owned();
        let mut described = Value::Null;
        wait_until("the controller's new address", TIMEOUT, || {
            described = describe_quorum(&observer).unwrap_or_default();
            described["endpoints"].to_string().contains(&address)
        })
        .with_context(|| format!("{address}: {described}\n{}", cluster[moved].output_tail()))?;
    }
    // The moved controller can still vote: without the leader, it is needed for a majority.
    let leader_id = quorum_leader(&observer).context("no leader")?;
    cluster[leader_id - 1].kill9()?;
    wait_until("another leader", TIMEOUT, || {
        quorum_leader(&observer).is_some_and(|current| current != leader_id)
    })?;
    observer.create_topic("second", 1)
}

#[test]
fn voter_with_replaced_disk_rejoins_with_auto_join() -> Result<()> {
    simulated!();

    let mut cluster =
        dynamic_quorum(3, &[("controller.quorum.auto.join.enable", "true")]).start()?;
    let observer = start_broker(11, &cluster[0], NodeOptions::default())?;
    observer.create_topic("first", 1)?;
    wait_for_voters(&observer, &[1, 2, 3])?;
    let leader_id = quorum_leader(&observer).context("no leader")?;
    let victim = leader_id % 3;
    cluster[victim].kill9()?;
    std::fs::remove_dir_all(cluster[victim].data_dir())?;
    cluster[victim].format_with(&["--no-initial-controllers"])?;
    cluster[victim].restart()?;
    // The new directory id replaces the old one in the voter set.
    let old = cluster[victim].initial_directory_id();
    let mut described = Value::Null;
    wait_until("the new directory to become a voter", TIMEOUT, || {
        described = describe_quorum(&observer).unwrap_or_default();
        replica_ids(&described, true) == [1, 2, 3] && !described.to_string().contains(&old)
    })
    .with_context(|| format!("{described}\n{}", cluster[victim].output_tail()))?;
    observer.create_topic("second", 1)
}

#[test]
fn static_quorum_upgrades_to_dynamic_online() -> Result<()> {
    simulated!();

    let mut controllers = start_controllers(3, &NodeOptions::default())?;
    ensure!(!controllers.voters().is_empty());
    let observer = start_broker(11, &controllers[0], NodeOptions::default())?;
    let servers = ["-b", observer.bootstrap()];
    let removal = run_ottla(&[&servers[..], &["quorum", "remove", "3"]].concat())?;
    ensure!(removal.code != Some(0), "a static voter was removed");
    let upgrade = ["cluster", "features", "--upgrade", "kraft.version=1"];
    wait_until("every voter to report its endpoints", TIMEOUT, || {
        run_ottla(&[&servers[..], &upgrade].concat()).is_ok_and(|result| result.code == Some(0))
    })?;
    run_ok(&[&servers[..], &["quorum", "remove", "3"]].concat(), "")?;
    wait_for_voters(&observer, &[1, 2])?;
    let described = describe_quorum(&observer)?;
    ensure!(
        described["endpoints"].to_string().contains(controllers[0].controller_address()),
        "{described}"
    );
    controllers[2].kill9()?;
    observer.create_topic("after", 1)
}
