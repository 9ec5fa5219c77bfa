//! Metadata quorum voters: leader shutdown, loss of voters, corrupt disks, and voter changes in a dynamic quorum.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Node, NodeKind, NodeOptions, wait_until};
use serde_json::Value;

use crate::brokers::{
    create_topic, describe_quorum, formatted_broker, quorum_leader, quorum_voters_config,
    start_all, start_controllers,
};
use crate::support::{binary, run_ok, run_ottla};

const TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const CLUSTER_ID: &str = "b3R0bGEtdGVzdC1jbHVzdA";

#[test]
fn five_controllers_fail_over_quickly_after_losing_two() -> Result<()> {
    // The fetch timeout is longer than the test waits, so the followers must notice the leader's loss in another way.
    let long_fetch_timeout =
        NodeOptions::default().with_property("controller.quorum.fetch.timeout.ms", "40000");
    let mut controllers = start_controllers(5, &long_fetch_timeout)?;
    let mut observer = formatted_broker(11, &controllers, NodeOptions::default())?;
    observer.start_as(NodeKind::Ottla)?;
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
        create_topic(&observer, &format!("after-{round}"), "1")?;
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
    let frequent_snapshots = NodeOptions::default()
        .with_property("metadata.log.max.record.bytes.between.snapshots", "2000");
    let mut controllers = start_controllers(3, &frequent_snapshots)?;
    let mut observer = formatted_broker(11, &controllers, NodeOptions::default())?;
    observer.start_as(NodeKind::Ottla)?;
    for number in 0..5 {
        create_topic(&observer, &format!("topic-{number}"), "20")?;
    }
    let leader_id = quorum_leader(&observer).context("no leader")?;
    let victim = leader_id % 3;
    let log = controllers[victim].data_dir().join("__cluster_metadata-0");
    let snapshot = || {
        let files = std::fs::read_dir(&log).into_iter().flatten().flatten().map(|file| file.path());
        files.filter(|path| path.extension().is_some_and(|e| e == "checkpoint")).max()
    };
    wait_until("a snapshot", TIMEOUT, || snapshot().is_some())?;
    controllers[victim].stop()?;
    let files = [
        controllers[victim].data_dir().join("ottla-quorum.wal"),
        controllers[victim].data_dir().join("ottla-quorum.state"),
        snapshot().context("no snapshot")?,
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
    create_topic(&observer, "meanwhile", "1")?;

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

/// Controllers of a dynamic quorum, which find each other through `controller.quorum.bootstrap.servers`.
pub(crate) struct DynamicQuorum {
    pub(crate) nodes: Vec<Node>,
}

impl DynamicQuorum {
    /// Prepares `count` controllers, without formatting them.
    fn prepare(count: usize, configs: &[(&str, &str)]) -> Result<Self> {
        binary();
        let prepared = |id: usize| {
            let mut options = NodeOptions::default().with_property("process.roles", "controller");
            options = options
                .with_property("node.id", &id.to_string())
                .with_property("controller.quorum.voters", "");
            for (key, value) in configs {
                options = options.with_property(key, value);
            }
            Node::prepare(options)
        };
        let nodes = (1..=count).map(prepared).collect::<Result<Vec<_>>>()?;
        let servers = nodes.iter().map(Node::controller_address).collect::<Vec<_>>().join(",");
        for node in &nodes {
            let file = node.properties_file();
            let text = std::fs::read_to_string(&file)?;
            let line = format!("\ncontroller.quorum.bootstrap.servers={servers}\n");
            std::fs::write(file, text + &line)?;
        }
        Ok(Self { nodes })
    }

    pub(crate) fn format(&self, index: usize, arguments: &[&str]) -> Result<()> {
        let file = self.nodes[index].properties_file().display().to_string();
        let command = ["storage", "format", "--cluster-id", CLUSTER_ID, "--config", &file];
        run_ok(&[&command, arguments].concat(), "").map(drop)
    }

    /// Starts a broker that uses these controllers as bootstrap servers.
    pub(crate) fn start_broker(&self, id: usize) -> Result<Node> {
        let servers = self.nodes.iter().map(Node::controller_address).collect::<Vec<_>>().join(",");
        let options = NodeOptions::default()
            .with_property("process.roles", "broker")
            .with_property("node.id", &id.to_string())
            .with_property("controller.quorum.voters", "")
            .with_property("controller.quorum.bootstrap.servers", &servers);
        let mut node = Node::prepare(options)?;
        node.format(NodeKind::Ottla)?;
        node.start_as(NodeKind::Ottla)?;
        Ok(node)
    }

    pub(crate) fn properties_path(&self, index: usize) -> String {
        self.nodes[index].properties_file().display().to_string()
    }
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
    let mut cluster = DynamicQuorum::prepare(2, &[("broker.session.timeout.ms", "6000")])?;
    cluster.format(0, &["--standalone"])?;
    cluster.format(1, &["--no-initial-controllers"])?;
    start_all(&mut cluster.nodes[..1])?;
    let broker = cluster.start_broker(11)?;
    let (servers, file) = (broker.bootstrap(), cluster.properties_path(1));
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
    ensure!(!was_fenced, "{}", cluster.nodes[0].output_tail());
    Ok(())
}

#[test]
fn voters_join_and_leave_a_running_quorum() -> Result<()> {
    let mut cluster = DynamicQuorum::prepare(3, &[])?;
    cluster.format(0, &["--standalone"])?;
    cluster.format(1, &["--no-initial-controllers"])?;
    cluster.format(2, &["--no-initial-controllers"])?;
    start_all(&mut cluster.nodes)?;
    let observer = cluster.start_broker(11)?;
    let servers = ["-b", observer.bootstrap()];
    create_topic(&observer, "first", "1")?;
    wait_for_voters(&observer, &[1])?;
    // New controllers are observers before they are added as voters.
    wait_until("the other nodes to become observers", TIMEOUT, || {
        describe_quorum(&observer)
            .is_ok_and(|described| replica_ids(&described, false) == [2, 3, 11])
    })
    .with_context(|| cluster.nodes[1].output_tail())?;
    // The command also works against a controller's address.
    let controllers = ["-b", cluster.nodes[0].controller_address()];
    for (joiner, target) in [(1, &servers), (2, &controllers)] {
        let file = cluster.properties_path(joiner);
        run_ok(&[&target[..], &["quorum", "add", &file]].concat(), "")?;
    }
    wait_for_voters(&observer, &[1, 2, 3])?;
    let again =
        run_ottla(&[&servers[..], &["quorum", "add", &cluster.properties_path(2)]].concat())?;
    ensure!(again.stderr.contains("is already part of the set of voters"), "{}", again.stderr);

    // Three voters tolerate one failure. Kill the first voter, which is the leader.
    cluster.nodes[0].kill9()?;
    wait_until("another leader", TIMEOUT, || {
        quorum_leader(&observer).is_some_and(|current| current != 1)
    })?;
    create_topic(&observer, "second", "1")?;
    run_ok(&[&servers[..], &["quorum", "remove", "1"]].concat(), "")?;
    wait_for_voters(&observer, &[2, 3])?;
    // After its restart, the removed voter discovers the new leader and follows it.
    cluster.nodes[0].restart()?;
    wait_until("the removed voter to become an observer", TIMEOUT, || {
        describe_quorum(&observer).is_ok_and(|described| replica_ids(&described, false) == [1, 11])
    })
    .with_context(|| cluster.nodes[0].output_tail())?;

    // A leader that is removed from the voters resigns.
    let leader_id = quorum_leader(&observer).context("no leader")?;
    let controllers = ["-b", cluster.nodes[leader_id - 1].controller_address()];
    run_ok(&[&controllers[..], &["quorum", "remove", &leader_id.to_string()]].concat(), "")?;
    let remaining = if leader_id == 2 { 3 } else { 2 };
    wait_for_voters(&observer, &[remaining])?;
    create_topic(&observer, "third", "1")
}

const DIRECTORY_IDS: [&str; 5] = [
    "AAAAAAAAAAEAAAAAAAAAAQ",
    "AAAAAAAAAAEAAAAAAAAAAg",
    "AAAAAAAAAAEAAAAAAAAAAw",
    "AAAAAAAAAAEAAAAAAAAABA",
    "AAAAAAAAAAEAAAAAAAAABQ",
];

/// Starts up to five controllers as the initial voters.
pub(crate) fn start_initial_voters(
    count: usize,
    configs: &[(&str, &str)],
) -> Result<DynamicQuorum> {
    let mut cluster = DynamicQuorum::prepare(count, configs)?;
    let voter_specs = (1..).zip(&cluster.nodes).zip(DIRECTORY_IDS);
    let voter_specs = voter_specs
        .map(|((id, node), directory)| format!("{id}@{}:{directory}", node.controller_address()));
    let initial = voter_specs.collect::<Vec<_>>().join(",");
    for index in 0..count {
        cluster.format(index, &["--initial-controllers", &initial])?;
    }
    start_all(&mut cluster.nodes)?;
    Ok(cluster)
}

#[test]
fn controller_reports_its_changed_endpoint() -> Result<()> {
    let mut cluster = start_initial_voters(3, &[])?;
    let observer = cluster.start_broker(11)?;
    create_topic(&observer, "first", "1")?;
    // Change the endpoint of a follower first, then of the leader.
    for is_leader in [false, true] {
        let leader_id = quorum_leader(&observer).context("no leader")? - 1;
        let moved = if is_leader { leader_id } else { (leader_id + 1) % 3 };
        cluster.nodes[moved].stop()?;
        cluster.nodes[moved].change_controller_port()?;
        cluster.nodes[moved].restart()?;
        let address = cluster.nodes[moved].controller_address().to_owned();
        let mut described = Value::Null;
        wait_until("the controller's new address", TIMEOUT, || {
            described = describe_quorum(&observer).unwrap_or_default();
            described["endpoints"].to_string().contains(&address)
        })
        .with_context(|| {
            format!("{address}: {described}\n{}", cluster.nodes[moved].output_tail())
        })?;
    }
    // The moved controller can still vote: without the leader, it is needed for a majority.
    let leader_id = quorum_leader(&observer).context("no leader")?;
    cluster.nodes[leader_id - 1].kill9()?;
    wait_until("another leader", TIMEOUT, || {
        quorum_leader(&observer).is_some_and(|current| current != leader_id)
    })?;
    create_topic(&observer, "second", "1")
}

#[test]
fn voter_with_replaced_disk_rejoins_with_auto_join() -> Result<()> {
    let mut cluster = start_initial_voters(3, &[("controller.quorum.auto.join.enable", "true")])?;
    let observer = cluster.start_broker(11)?;
    create_topic(&observer, "first", "1")?;
    wait_for_voters(&observer, &[1, 2, 3])?;
    let leader_id = quorum_leader(&observer).context("no leader")?;
    let victim = leader_id % 3;
    cluster.nodes[victim].kill9()?;
    std::fs::remove_dir_all(cluster.nodes[victim].data_dir())?;
    cluster.format(victim, &["--no-initial-controllers"])?;
    cluster.nodes[victim].restart()?;
    // The new directory id replaces the old one in the voter set.
    let old = DIRECTORY_IDS[victim];
    let mut described = Value::Null;
    wait_until("the new directory to become a voter", TIMEOUT, || {
        described = describe_quorum(&observer).unwrap_or_default();
        replica_ids(&described, true) == [1, 2, 3] && !described.to_string().contains(old)
    })
    .with_context(|| format!("{described}\n{}", cluster.nodes[victim].output_tail()))?;
    create_topic(&observer, "second", "1")
}

#[test]
fn static_quorum_upgrades_to_dynamic_online() -> Result<()> {
    let mut controllers = start_controllers(3, &NodeOptions::default())?;
    ensure!(!quorum_voters_config(&controllers).is_empty());
    let mut observer = formatted_broker(11, &controllers, NodeOptions::default())?;
    observer.start_as(NodeKind::Ottla)?;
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
    create_topic(&observer, "after", "1")
}
