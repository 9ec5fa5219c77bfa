//! Faults that hit a node on simulated host 1 while producers are running.

use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Result;
use ottla_sim_os::{Control, DiskState};
use ottla_testkit::{DiskFiller, Node, wait_until};

use super::TIMEOUT;

#[derive(Clone, Copy, Debug)]
pub(super) enum Fault {
    PowerCut,
    Disk(DiskState),
    FullDisk,
    Shutdown,
}

/// Every fault ends with a power cut. A disk fault first lasts until the producers have ended.
pub(super) fn inject(node: &mut Node, fault: Fault, has_ended: &AtomicBool) -> Result<()> {
    let wait_for_producer =
        || wait_until("the end of the load", TIMEOUT, || has_ended.load(Ordering::Relaxed));

    match fault {
        Fault::PowerCut => {}
        Fault::Shutdown => _ = node.stop()?,
        Fault::Disk(state) => {
            Control::SetDisk(node.data_dir(), state).apply()?;
            wait_for_producer()?;
        }
        Fault::FullDisk => {
            let ballast = DiskFiller::create(&node.data_dir())?;
            ballast.fill_until_free(500_000)?;
            wait_for_producer()?;

            drop(ballast);
            std::fs::File::open(node.data_dir())?.sync_all()?;
        }
    }

    Control::CutPower(1).apply()?;
    if node.process().is_ok() {
        node.kill9()?;
    }
    Control::SetDisk(node.data_dir(), DiskState::Healthy).apply()
}
