//! A move between log directories during which a disk hangs.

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

#[test]
fn leader_resigns_if_the_source_hangs_at_the_end_of_a_move() -> Result<()> {
    simulated!(only);

    let root = TempDir::new("disks")?;
    let [source, target] = ["a", "b"].map(|name| root.path().join(name));
    for disk in [&source, &target] {
        std::fs::create_dir(disk)?;
        Control::Mount(LEADER, disk.clone(), 64 << 20).apply()?;
    }

    let [controller, follower, _other] = start_cluster("")?;
    let settings = format!(
        "ottla.log.dir.hang.timeout.ms=2000 log.dirs={},{} metadata.log.dir={}",
        source.display(),
        target.display(),
        target.display()
    );
    let mut leader = Node::prepare(
        options(&settings).for_broker_of(&controller).with_property("node.id", "13"),
    )?;
    format_and_start(&mut leader, LEADER)?;

    create_assigned_topic(leader.bootstrap(), "t", "13:11", "")?;
    leader.ottla("produce t", "a\n")?;
    ensure!(source.join("t-0").exists());

    // The move waits for the controller to accept its target.
    set_link(LEADER, CONTROLLER, LinkState::Dropping)?;
    let admin =
        Admin::new(Client::new(ClientOptions::new(HostPort::parse_list(leader.bootstrap())?)));
    let moves = [(TopicPartition::new("t", PartitionIndex(0)), target.display().to_string())];
    tokio::runtime::Runtime::new()?
        .block_on(admin.move_replicas_to_dirs(NodeId(LEADER), &moves))?;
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
