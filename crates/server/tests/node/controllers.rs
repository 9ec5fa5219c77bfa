//! Metadata quorum voters: leader shutdown, loss of voters, corrupt disks, and voter changes in a dynamic quorum.

use std::path::Path;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Kind, Node, NodeOptions, wait_until};
use serde_json::Value;

use crate::brokers::{broker, controllers, create, leader, quorum, start, voters};
use crate::support::{binary, ottla, succeeds};

const LIMIT: Duration = Duration::from_secs(60);
pub(crate) const CLUSTER_ID: &str = "b3R0bGEtdGVzdC1jbHVzdA";

#[test]
fn five_controllers_outlive_two_without_a_pause() -> Result<()> {
    // With this fetch timeout, a follower that relied on it would detect the loss of the leader too late for this test.
    let patient = NodeOptions::default().with("controller.quorum.fetch.timeout.ms", "40000");
    let mut controllers = controllers(5, &patient)?;
    let mut observer = broker(11, &controllers, NodeOptions::default())?;
    observer.start_as(Kind::Ottla)?;
    for round in 0..2 {
        let led = leader(&observer).context("no leader")?;
        // The second leader is killed. Its successor is elected quickly because connections to its port are refused.
        match round {
            0 => controllers[led - 1].stop().map(drop)?,
            _ => controllers[led - 1].kill9()?,
        }
        wait_until("a successor", Duration::from_secs(20), || {
            leader(&observer).is_some_and(|now| now != led)
        })?;
        create(&observer, &format!("after-{round}"), "1")?;
    }
    observer.stop().map(drop)
}

/// Changes a byte in the middle of a file.
pub(crate) fn damage(path: &Path) -> Result<()> {
    let mut content = std::fs::read(path).with_context(|| path.display().to_string())?;
    let middle = content.len() / 2;
    *content.get_mut(middle).context("the file is empty")? ^= 0x55;
    Ok(std::fs::write(path, content)?)
}

#[test]
fn a_damaged_disk_keeps_a_controller_from_voting_until_it_is_repaired() -> Result<()> {
    let often =
        NodeOptions::default().with("metadata.log.max.record.bytes.between.snapshots", "2000");
    let mut controllers = controllers(3, &often)?;
    let mut observer = broker(11, &controllers, NodeOptions::default())?;
    observer.start_as(Kind::Ottla)?;
    for number in 0..5 {
        create(&observer, &format!("topic-{number}"), "20")?;
    }
    let led = leader(&observer).context("no leader")?;
    let victim = led % 3;
    let log = controllers[victim].data().join("__cluster_metadata-0");
    let snapshot = || {
        let files = std::fs::read_dir(&log).into_iter().flatten().flatten().map(|file| file.path());
        files.filter(|path| path.extension().is_some_and(|e| e == "checkpoint")).max()
    };
    wait_until("a snapshot", LIMIT, || snapshot().is_some())?;
    controllers[victim].stop()?;
    let files = [
        // Tested first: after a clean shutdown a corrupt log is an error. Otherwise it would be repaired from the
        // second file.
        log.join("00000000000000000000.log"),
        controllers[victim].data().join("ottla-quorum.wal"),
        controllers[victim].data().join("ottla-quorum.state"),
        snapshot().context("no snapshot")?,
    ];
    for file in files {
        let good = std::fs::read(&file)?;
        damage(&file)?;
        let refused = controllers[victim].start_as(Kind::Ottla).err();
        let said = format!(
            "{:#}",
            refused
                .with_context(|| format!("the node started with a corrupt {}", file.display()))?
        );
        ensure!(said.contains("metadata"), "{}: {said}", file.display());
        std::fs::write(&file, good)?;
    }
    // The quorum works without this node, which starts again once its files are restored.
    create(&observer, "meanwhile", "1")?;
    controllers[victim].start_as(Kind::Ottla)?;
    let caught_up = |seen: &Value| {
        let mut replicas = seen["replicas"].as_array().into_iter().flatten();
        let own = replicas.find(|one| one["id"].as_u64() == u64::try_from(victim + 1).ok());
        own.and_then(|one| one["lag"].as_u64()).is_some_and(|lag| lag < 5)
    };
    wait_until("the controller to catch up", LIMIT, || {
        quorum(&observer).is_ok_and(|q| caught_up(&q))
    })
}

/// Controllers of a dynamic quorum, which find each other through `controller.quorum.bootstrap.servers`.
pub(crate) struct Dynamic {
    pub(crate) nodes: Vec<Node>,
}

impl Dynamic {
    /// Prepares `count` controllers, without formatting them.
    fn prepare(count: usize, more: &[(&str, &str)]) -> Result<Self> {
        binary();
        let prepared = |id: usize| {
            let mut options = NodeOptions::default().with("process.roles", "controller");
            options = options.with("node.id", &id.to_string()).with("controller.quorum.voters", "");
            for (key, value) in more {
                options = options.with(key, value);
            }
            Node::prepare(options)
        };
        let nodes = (1..=count).map(prepared).collect::<Result<Vec<_>>>()?;
        let servers = nodes.iter().map(Node::controller).collect::<Vec<_>>().join(",");
        for node in &nodes {
            let file = node.properties_file();
            let text = std::fs::read_to_string(&file)?;
            let line = format!("\ncontroller.quorum.bootstrap.servers={servers}\n");
            std::fs::write(file, text + &line)?;
        }
        Ok(Self { nodes })
    }

    pub(crate) fn format(&self, at: usize, arguments: &[&str]) -> Result<()> {
        let file = self.nodes[at].properties_file().display().to_string();
        let command = ["storage", "format", "--cluster-id", CLUSTER_ID, "--config", &file];
        succeeds(&[&command, arguments].concat(), "").map(drop)
    }

    /// Starts a broker that uses these controllers as bootstrap servers.
    pub(crate) fn broker(&self, id: usize) -> Result<Node> {
        let servers = self.nodes.iter().map(Node::controller).collect::<Vec<_>>().join(",");
        let options = NodeOptions::default()
            .with("process.roles", "broker")
            .with("node.id", &id.to_string())
            .with("controller.quorum.voters", "")
            .with("controller.quorum.bootstrap.servers", &servers);
        let mut node = Node::prepare(options)?;
        node.format(Kind::Ottla)?;
        node.start_as(Kind::Ottla)?;
        Ok(node)
    }

    pub(crate) fn file(&self, at: usize) -> String {
        self.nodes[at].properties_file().display().to_string()
    }
}

/// The sorted ids of the voters if `votes` is set, and of the observers otherwise.
fn ids(seen: &Value, votes: bool) -> Vec<u64> {
    let replicas = seen["replicas"].as_array().into_iter().flatten();
    let chosen = replicas.filter(|one| (one["role"] != "observer") == votes);
    let mut ids: Vec<u64> = chosen.filter_map(|one| one["id"].as_u64()).collect();
    ids.sort_unstable();
    ids
}

pub(crate) fn wait_for_voters(at: &Node, expected: &[u64]) -> Result<()> {
    let mut seen = Value::Null;
    wait_until("the expected voters", LIMIT, || {
        seen = quorum(at).unwrap_or_default();
        ids(&seen, true) == expected
    })
    .with_context(|| seen.to_string())
}

#[test]
fn voters_join_and_leave_a_running_quorum() -> Result<()> {
    let mut cluster = Dynamic::prepare(3, &[])?;
    cluster.format(0, &["--standalone"])?;
    cluster.format(1, &["--no-initial-controllers"])?;
    cluster.format(2, &["--no-initial-controllers"])?;
    start(&mut cluster.nodes)?;
    let observer = cluster.broker(11)?;
    let servers = ["-b", observer.bootstrap()];
    create(&observer, "first", "1")?;
    wait_for_voters(&observer, &[1])?;
    // New controllers are observers before they are added as voters.
    wait_until("the other nodes to become observers", LIMIT, || {
        quorum(&observer).is_ok_and(|seen| ids(&seen, false) == [2, 3, 11])
    })
    .with_context(|| cluster.nodes[1].tail())?;
    // The command also works against a controller's address.
    let controllers = ["-b", cluster.nodes[0].controller()];
    for (joiner, asked) in [(1, &servers), (2, &controllers)] {
        let file = cluster.file(joiner);
        succeeds(&[&asked[..], &["quorum", "add", &file]].concat(), "")?;
    }
    wait_for_voters(&observer, &[1, 2, 3])?;
    let again = ottla(&[&servers[..], &["quorum", "add", &cluster.file(2)]].concat())?;
    ensure!(again.stderr.contains("is already part of the set of voters"), "{}", again.stderr);

    // Three voters tolerate one failure: the first, which is the leader, is killed.
    cluster.nodes[0].kill9()?;
    wait_until("another leader", LIMIT, || leader(&observer).is_some_and(|now| now != 1))?;
    create(&observer, "second", "1")?;
    succeeds(&[&servers[..], &["quorum", "remove", "1"]].concat(), "")?;
    wait_for_voters(&observer, &[2, 3])?;
    // After its restart, the removed voter discovers the new leader and follows it.
    cluster.nodes[0].restart()?;
    wait_until("the removed voter to become an observer", LIMIT, || {
        quorum(&observer).is_ok_and(|seen| ids(&seen, false) == [1, 11])
    })
    .with_context(|| cluster.nodes[0].tail())?;

    // A leader that is removed from the voters resigns.
    let led = leader(&observer).context("no leader")?;
    let controllers = ["-b", cluster.nodes[led - 1].controller()];
    succeeds(&[&controllers[..], &["quorum", "remove", &led.to_string()]].concat(), "")?;
    let left = if led == 2 { 3 } else { 2 };
    wait_for_voters(&observer, &[left])?;
    create(&observer, "third", "1")
}

/// Directory ids of the controllers.
const DIRECTORIES: [&str; 5] = [
    "AAAAAAAAAAEAAAAAAAAAAQ",
    "AAAAAAAAAAEAAAAAAAAAAg",
    "AAAAAAAAAAEAAAAAAAAAAw",
    "AAAAAAAAAAEAAAAAAAAABA",
    "AAAAAAAAAAEAAAAAAAAABQ",
];

/// Starts up to five controllers as the initial voters.
pub(crate) fn initial_voters(count: usize, more: &[(&str, &str)]) -> Result<Dynamic> {
    let mut cluster = Dynamic::prepare(count, more)?;
    let named = (1..).zip(&cluster.nodes).zip(DIRECTORIES);
    let named =
        named.map(|((id, node), directory)| format!("{id}@{}:{directory}", node.controller()));
    let initial = named.collect::<Vec<_>>().join(",");
    for at in 0..count {
        cluster.format(at, &["--initial-controllers", &initial])?;
    }
    start(&mut cluster.nodes)?;
    Ok(cluster)
}

#[test]
fn a_controller_that_moved_tells_where_it_is() -> Result<()> {
    let mut cluster = initial_voters(3, &[])?;
    let observer = cluster.broker(11)?;
    create(&observer, "first", "1")?;
    // Once with a follower and once with the leader.
    for leads in [false, true] {
        let led = leader(&observer).context("no leader")? - 1;
        let mover = if leads { led } else { (led + 1) % 3 };
        cluster.nodes[mover].stop()?;
        cluster.nodes[mover].move_controller()?;
        cluster.nodes[mover].restart()?;
        let address = cluster.nodes[mover].controller().to_owned();
        let mut seen = Value::Null;
        wait_until("the controller's new address", LIMIT, || {
            seen = quorum(&observer).unwrap_or_default();
            seen["endpoints"].to_string().contains(&address)
        })
        .with_context(|| format!("{address}: {seen}\n{}", cluster.nodes[mover].tail()))?;
    }
    // The moved controller can still vote: without the leader, it is needed for a majority.
    let led = leader(&observer).context("no leader")?;
    cluster.nodes[led - 1].kill9()?;
    wait_until("another leader", LIMIT, || leader(&observer).is_some_and(|now| now != led))?;
    create(&observer, "second", "1")
}

#[test]
fn a_replaced_disk_joins_by_itself_where_it_may() -> Result<()> {
    let mut cluster = initial_voters(3, &[("controller.quorum.auto.join.enable", "true")])?;
    let observer = cluster.broker(11)?;
    create(&observer, "first", "1")?;
    wait_for_voters(&observer, &[1, 2, 3])?;
    let led = leader(&observer).context("no leader")?;
    let victim = led % 3;
    cluster.nodes[victim].kill9()?;
    std::fs::remove_dir_all(cluster.nodes[victim].data())?;
    cluster.format(victim, &["--no-initial-controllers"])?;
    cluster.nodes[victim].restart()?;
    // The new directory id replaces the old one in the voter set.
    let old = DIRECTORIES[victim];
    let mut seen = Value::Null;
    wait_until("the new directory to become a voter", LIMIT, || {
        seen = quorum(&observer).unwrap_or_default();
        ids(&seen, true) == [1, 2, 3] && !seen.to_string().contains(old)
    })
    .with_context(|| format!("{seen}\n{}", cluster.nodes[victim].tail()))?;
    create(&observer, "second", "1")
}

#[test]
fn a_static_quorum_becomes_dynamic_while_it_runs() -> Result<()> {
    let mut controllers = controllers(3, &NodeOptions::default())?;
    ensure!(!voters(&controllers).is_empty());
    let mut observer = broker(11, &controllers, NodeOptions::default())?;
    observer.start_as(Kind::Ottla)?;
    let servers = ["-b", observer.bootstrap()];
    let gone = ottla(&[&servers[..], &["quorum", "remove", "3"]].concat())?;
    ensure!(gone.code != Some(0), "a static voter was removed");
    let upgrade = ["cluster", "features", "--upgrade", "kraft.version=1"];
    wait_until("every voter to report its endpoints", LIMIT, || {
        ottla(&[&servers[..], &upgrade].concat()).is_ok_and(|ran| ran.code == Some(0))
    })?;
    succeeds(&[&servers[..], &["quorum", "remove", "3"]].concat(), "")?;
    wait_for_voters(&observer, &[1, 2])?;
    let seen = quorum(&observer)?;
    ensure!(seen["endpoints"].to_string().contains(controllers[0].controller()), "{seen}");
    controllers[2].kill9()?;
    create(&observer, "after", "1")
}
