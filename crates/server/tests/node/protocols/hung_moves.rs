//! A move between log directories during which a disk hangs.

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_client::{Admin, Client, ClientOptions, TopicPartition};
use ottla_sim_os::{Control, DiskState, LinkState};
use ottla_testkit::{Node, TempDir, wait_until};
use ottla_types::{HostPort, NodeId, PartitionIndex};

use super::{
    BlockingConnection, CONTROLLER, REACTION_TIME, TIMEOUT, advance, format_and_start, options,
    set_link, start_cluster,
};
use crate::support::create_assigned_topic;

const LEADER: u32 = 13;

/// Starts a broker with two disks, of which the second has the metadata log.
fn start_leader(root: &TempDir, controller: &Node) -> Result<(Node, [PathBuf; 2])> {
    let disks = ["a", "b"].map(|name| root.path().join(name));
    for disk in &disks {
        std::fs::create_dir(disk)?;
        Control::Mount(LEADER, disk.clone(), 64 << 20).apply()?;
    }

    let [first, second] = disks.each_ref().map(|disk| disk.display());
    let settings = format!(
        "ottla.log.dir.hang.timeout.ms=2000 log.dirs={first},{second} metadata.log.dir={second}"
    );
    let mut leader =
        Node::prepare(options(&settings).for_broker_of(controller).with_property("node.id", "13"))?;
    format_and_start(&mut leader, LEADER)?;

    Ok((leader, disks))
}

/// Returns whether the broker accepts the move, or `None` if it does not respond.
fn request_move(leader: &Node, topic: &str, target: &Path) -> Result<Option<bool>> {
    let admin =
        Admin::new(Client::new(ClientOptions::new(HostPort::parse_list(leader.bootstrap())?)));
    let moves = [(TopicPartition::new(topic, PartitionIndex(0)), target.display().to_string())];

    tokio::runtime::Runtime::new()?.block_on(async {
        let request = admin.move_replicas_to_dirs(NodeId(LEADER), &moves);
        let Ok(outcomes) = tokio::time::timeout(Duration::from_secs(1), request).await else {
            return Ok(None);
        };
        Ok(Some(outcomes?[0].1.is_ok()))
    })
}

#[test]
fn move_to_a_hung_disk_does_not_block_other_partitions() -> Result<()> {
    simulated!(only);

    let root = TempDir::new("disks")?;
    let [controller, other, _third] = start_cluster("")?;
    let (leader, [hung, healthy]) = start_leader(&root, &controller)?;

    // The disks take turns.
    for topic in ["stuck", "moved", "filler", "deleted"] {
        create_assigned_topic(leader.bootstrap(), topic, "13", "")?;
        leader.ottla(&format!("produce {topic}"), "a\n")?;
    }
    ensure!(healthy.join("moved-0").exists() && healthy.join("deleted-0").exists());

    Control::SetDisk(hung.clone(), DiskState::Hung).apply()?;
    ensure!(request_move(&leader, "moved", &hung)?.is_none());

    advance(Duration::from_secs(15));
    ensure!(request_move(&leader, "deleted", &hung)? == Some(false));
    ensure!(request_move(&leader, "stuck", &healthy)? == Some(false));

    other.ottla("topic delete deleted --yes", "")?;
    wait_until("the deletion", TIMEOUT, || !healthy.join("deleted-0").exists())?;

    Control::SetDisk(hung.clone(), DiskState::Healthy).apply()?;
    wait_until("the end of the move", TIMEOUT, || hung.join("moved-0").exists())?;
    ensure!(leader.consume("moved")? == "a\n");
    Ok(())
}

#[test]
fn leader_resigns_if_the_source_hangs_at_the_end_of_a_move() -> Result<()> {
    simulated!(only);

    let root = TempDir::new("disks")?;
    let [controller, follower, _other] = start_cluster("")?;
    let (leader, [source, target]) = start_leader(&root, &controller)?;

    create_assigned_topic(leader.bootstrap(), "t", "13:11", "")?;
    leader.ottla("produce t", "a\n")?;
    ensure!(source.join("t-0").exists());

    // The move waits for the controller to accept its target.
    set_link(LEADER, CONTROLLER, LinkState::Dropping)?;
    ensure!(request_move(&leader, "t", &target)? == Some(true));
    advance(REACTION_TIME);

    Control::SetDisk(source.clone(), DiskState::HungSyncs).apply()?;
    set_link(LEADER, CONTROLLER, LinkState::Open)?;

    let connection = BlockingConnection::open(&follower)?;
    connection.wait_for_isr_size(1)?;
    follower.ottla("produce t", "b\n")?;

    Control::SetDisk(source, DiskState::Healthy).apply()?;
    wait_until("the end of the move", TIMEOUT, || target.join("t-0").exists())?;
    connection.wait_for_isr_size(2)?;

    ensure!(leader.consume("t")? == "a\nb\n");
    Ok(())
}
