//! The quorum's procedures with hung disks, stopped voters and earlier recoveries.

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{DiskCall, HungDisk, Node, wait_for, wait_until};

use super::{
    TIMEOUT, copy_directory, options, ottla, recover_quorum, start_brokers, start_cluster,
};
use crate::brokers::start_controllers;
use crate::support::{check_failure, run_json, run_line};

/// The index of the active controller, as this broker finds it.
fn find_leader(broker: &Node) -> Option<usize> {
    let described =
        run_json(&["-b", broker.bootstrap(), "--timeout", "3", "quorum", "describe"]).ok()?;
    usize::try_from(described["leader"].as_u64()? - 1).ok()
}

#[test]
fn broker_leaves_a_controller_whose_disk_hangs() -> Result<()> {
    let controllers = start_controllers(3, &options(""))?;
    let brokers = start_brokers(1, &controllers, &options(""))?;
    let old = wait_for("a leader", TIMEOUT, || find_leader(&brokers[0]))?;

    let hung = &controllers[old];
    let _hang = HungDisk::start(hung.pid()?, &hung.data_dir(), &DiskCall::ALL)?;
    wait_for("the next leader", TIMEOUT, || find_leader(&brokers[0]).filter(|it| *it != old))?;

    ottla(&brokers[0], "topic create t", "").map(drop)
}

#[test]
fn voter_that_the_majority_needs_is_not_removed() -> Result<()> {
    let mut controllers = start_controllers(3, &options(""))?;
    let brokers = start_brokers(1, &controllers, &options(""))?;
    let broker = &brokers[0];
    wait_until("a dynamic quorum", TIMEOUT, || {
        ottla(broker, "cluster features --upgrade kraft.version=1", "").is_ok()
    })?;

    let leader = wait_for("a leader", TIMEOUT, || find_leader(broker))?;
    let down = (leader + 1) % 3;
    controllers[down].kill9()?;

    let remove = format!("quorum remove {}", leader + 1);
    wait_until("the voter to count as down", TIMEOUT, || {
        ottla(broker, &format!("{remove} --dry-run"), "").is_err()
    })?;
    check_failure(&remove, &run_line(broker.bootstrap(), &remove, "")?, 1, &["no majority"])?;

    ottla(broker, &format!("quorum remove {}", down + 1), "").map(drop)
}

#[test]
fn broker_rejects_a_second_recovery_until_it_is_repeated() -> Result<()> {
    let (mut controller, mut brokers) = start_cluster(1, &options(""))?;
    let broker = &mut brokers[0];
    broker.stop()?;
    controller.stop()?;
    let copy = controller.dir().join("copy");
    copy_directory(&controller.data_dir(), &copy)?;

    recover_quorum(&mut controller, None)?;
    broker.restart()?;
    broker.stop()?;
    controller.stop()?;

    recover_quorum(&mut controller, Some(&copy))?;
    let error = broker.restart().err().context("the broker follows both recoveries")?;
    ensure!(format!("{error:#}").contains("was recovered twice"), "{error:#}");

    controller.stop()?;
    recover_quorum(&mut controller, None)?;
    broker.restart()?;
    ottla(broker, "topic create t", "").map(drop)
}
