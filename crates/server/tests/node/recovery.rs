//! Controllers that lose their disks, repaired by following the steps in `docs/operate/quorum.md`.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{NodeKind, NodeOptions, NodeSet, wait_until};

use crate::brokers::{quorum_leader, start_broker, start_controllers};
use crate::controllers::{corrupt_file, dynamic_quorum, wait_for_voters};
use crate::support::{properties_path, run_ok};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The files that must be removed before a voter starts from scratch, according to `docs/operate/quorum.md`.
const METADATA_FILES: [&str; 5] = [
    "__cluster_metadata-0",
    "ottla-quorum.state",
    "ottla-quorum.wal",
    "meta.properties",
    "bootstrap.checkpoint",
];

/// Follows the documented repair of one corrupt disk in a dynamic quorum.
fn reformat_and_rejoin(cluster: &mut NodeSet, index: usize, servers: &str) -> Result<()> {
    let data = cluster[index].data_dir();
    let backup_dir = cluster[index].dir().join("away");
    std::fs::create_dir(&backup_dir)?;
    for name in METADATA_FILES.iter().filter(|name| data.join(name).exists()) {
        std::fs::rename(data.join(name), backup_dir.join(name))?;
    }
    cluster[index].format_with(&["--no-initial-controllers"])?;
    cluster[index].start_as(NodeKind::Ottla)?;
    run_ok(&["-b", servers, "quorum", "remove", &(index + 1).to_string()], "")?;
    run_ok(&["-b", servers, "quorum", "add", &properties_path(&cluster[index])], "")?;
    Ok(())
}

/// J26 on two of five controllers: both refuse to start with corrupt files, the others continue, and each rejoins with
/// an empty disk.
#[test]
fn two_of_five_corrupt_controllers_are_reformatted_and_rejoin() -> Result<()> {
    simulated!();

    let mut cluster = dynamic_quorum(5, &[]).start()?;
    let observer = start_broker(11, &cluster[0], NodeOptions::default())?;
    for number in 0..5 {
        observer.create_topic(&format!("before-{number}"), 20)?;
    }
    let leader_index = quorum_leader(&observer).context("no leader")? - 1;
    let corrupt =
        [(leader_index, "ottla-quorum.wal"), ((leader_index + 1) % 5, "ottla-quorum.state")];
    for (index, _) in corrupt {
        cluster[index].kill9()?;
    }
    for (index, file) in corrupt {
        corrupt_file(&cluster[index].data_dir().join(file))?;
        let rejected = cluster[index].start_as(NodeKind::Ottla).err();
        let message = format!(
            "{:#}",
            rejected.with_context(|| format!("the node started with a corrupt {file}"))?
        );
        ensure!(message.contains("metadata"), "{file}: {message}");
    }
    observer.create_topic("meanwhile", 1)?;
    for (index, _) in corrupt {
        reformat_and_rejoin(&mut cluster, index, observer.bootstrap())?;
        wait_for_voters(&observer, &[1, 2, 3, 4, 5])?;
    }
    // Check that the repaired controllers vote: with two others stopped, they are needed for a majority.
    for index in [(leader_index + 2) % 5, (leader_index + 3) % 5] {
        cluster[index].kill9()?;
    }
    observer.create_topic("after", 1)?;
    let topics = observer.ottla("topic list", "")?;
    ensure!(topics.matches("before-").count() == 5 && topics.contains("meanwhile"), "{topics}");
    Ok(())
}

/// The documented recovery from permanently losing a majority: two of three disks are lost. The last controller
/// continues alone, and new controllers are added later.
#[test]
fn static_quorum_recovers_from_its_last_disk() -> Result<()> {
    simulated!();

    let mut all = start_controllers(3, &NodeOptions::default())?;
    let mut broker_node = start_broker(11, &all[0], NodeOptions::default())?;
    broker_node.create_topic("kept", 3)?;
    let lines: String = (0..100).map(|index| format!("{index}\n")).collect();
    broker_node.ottla("produce kept", &lines)?;
    for lost in &mut all[1..] {
        lost.kill9()?;
        std::fs::remove_dir_all(lost.data_dir())?;
    }
    broker_node.stop()?;
    all[0].stop()?;
    let voter = format!("1@{}", all[0].controller_address());
    all[0].set_property("controller.quorum.voters", &voter)?;
    all[0].start_as(NodeKind::Ottla)?;
    broker_node.start_as(NodeKind::Ottla)?;
    let servers = broker_node.bootstrap().to_owned();
    ensure!(broker_node.consume("kept")? == lines, "records were lost");
    broker_node.create_topic("alone", 1)?;

    // Upgrade to a dynamic quorum, so that controllers can be added.
    let upgrade = ["-b", &servers, "cluster", "features", "--upgrade", "kraft.version=1"];
    wait_until("the voter to report its endpoints", TIMEOUT, || run_ok(&upgrade, "").is_ok())?;
    let first = all[0].controller_address().to_owned();
    for joiner in &mut all[1..] {
        joiner.set_property("controller.quorum.voters", "")?;
        joiner.set_property("controller.quorum.bootstrap.servers", &first)?;
        joiner.format_with(&["--no-initial-controllers"])?;
        joiner.start_as(NodeKind::Ottla)?;
        run_ok(&["-b", &servers, "quorum", "add", &properties_path(joiner)], "")?;
    }
    wait_for_voters(&broker_node, &[1, 2, 3])?;
    all[0].kill9()?;
    wait_until("another leader", TIMEOUT, || {
        quorum_leader(&broker_node).is_some_and(|current| current != 1)
    })?;
    broker_node.create_topic("together", 1)
}
