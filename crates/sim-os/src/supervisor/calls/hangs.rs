//! Finds the calls that a [`crate::Hang`] blocks.

use anyhow::Result;

use crate::supervisor::kernel::Kernel;
use crate::supervisor::tracee::Call;

impl Kernel {
    pub(crate) fn is_hung(&self, call: &Call) -> Result<bool> {
        let Some(hang) = self.hang.as_ref().filter(|hang| hang.pid == call.pid.0 as u32) else {
            return Ok(false);
        };

        let path = match hang.calls.iter().find(|(number, _)| *number == i64::from(call.kind.id()))
        {
            Some((_, Some(argument))) => call.tid.read_path(call.args[*argument])?,
            Some((_, None)) => call.pid.proc_path(format!("fd/{}", call.int(0))).read_link()?,
            None => return Ok(false),
        };
        Ok(path.starts_with(&hang.directory))
    }

    pub(super) fn count_hung_threads(&self) -> Result<usize> {
        let calls = self.threads.values().filter_map(|thread| thread.pending.as_ref());
        calls.map(|pending| self.is_hung(&pending.call).map(usize::from)).sum()
    }
}
