//! Finds the moments at which a fault is most likely to expose a bug: between the steps of a rare file operation.
//!
//! Code takes no simulated time, so a fault at a random time almost always finds all threads waiting.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use anyhow::Result;
use syscalls::Sysno;

use super::kernel::Kernel;
use super::tracee::Call;
use crate::HostId;

const LONGEST_STALL: Duration = Duration::from_millis(400);

/// The thread's name, the call, and the file's suffix, all without digits.
type ChangeKind = (String, Sysno, String);

#[derive(Default)]
pub(super) struct RareChanges {
    counts: BTreeMap<ChangeKind, u32>,
    /// The blocked write of a [`crate::Control::AwaitRareChange`], and the host that it watches.
    pub(super) waiter: Option<(Call, HostId)>,
}

impl Kernel {
    /// Counts a change of a directory entry. If it is chosen, the waiter continues, and the calling thread stalls.
    pub(super) fn count_change(&mut self, call: &Call, path: &Path) -> Result<()> {
        let without_digits = |text: &str| text.replace(|it: char| it.is_ascii_digit(), "");
        let path = path.to_string_lossy();
        let suffix = path.rsplit(['/', '.', '-']).next().unwrap_or_default();

        let kind = (without_digits(&call.tid.name()), call.kind, without_digits(suffix));
        let count = self.rare_changes.counts.entry(kind).or_default();
        *count += 1;

        // Each kind is chosen about equally often, however frequent it is.
        if self.random.u32(..2 + 2 * *count) != 0 {
            return Ok(());
        }

        let host = self.host_of(call);
        let Some((waiter, _)) = self.rare_changes.waiter.take_if(|(_, watched)| *watched == host)
        else {
            return Ok(());
        };
        self.complete(&waiter, waiter.args[2] as i64)?;
        self.scheduler.wake(waiter.tid);

        let stall = LONGEST_STALL / (1 << self.random.u32(..6));
        self.scheduler.block(call.tid, Vec::new(), Some(self.scheduler.now() + stall));
        Ok(())
    }
}
