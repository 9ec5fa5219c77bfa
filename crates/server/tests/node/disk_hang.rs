//! Makes a directory hang for a running node, on the real or the simulated kernel.

use std::path::Path;

use anyhow::Result;
use ottla_sim_os::{Control, Hang};
use ottla_testkit::{DiskCall, HungDisk};

/// Ends when it is dropped. A simulation has one at a time.
pub(crate) struct DiskHang {
    /// `None` in a simulation.
    tracer: Option<HungDisk>,
}

impl DiskHang {
    pub(crate) fn start(pid: u32, directory: &Path, calls: &'static [DiskCall]) -> Result<Self> {
        if !ottla_sim_os::is_simulated() {
            return Ok(Self { tracer: Some(HungDisk::start(pid, directory, calls)?) });
        }

        let calls = calls.iter().flat_map(|call| call.syscall_numbers()).copied().collect();
        Control::SetHang(Some(Hang { pid, directory: directory.to_owned(), calls })).apply()?;
        Ok(Self { tracer: None })
    }

    pub(crate) fn blocked_threads(&self) -> usize {
        match &self.tracer {
            Some(tracer) => tracer.blocked_threads(),
            None => Hang::blocked_threads().unwrap(),
        }
    }

    pub(crate) fn end(mut self) -> Result<()> {
        self.tracer.take().map_or(Ok(()), HungDisk::end)
    }
}

impl Drop for DiskHang {
    fn drop(&mut self) {
        if ottla_sim_os::is_simulated() {
            Control::SetHang(None).apply().unwrap();
        }
    }
}
