//! Lowers the file descriptor limit of a running child process, so that it gets EMFILE, or raises our own.

use anyhow::{Context as _, Result};
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

/// A lowered soft `RLIMIT_NOFILE` of a process that the test has started.
///
/// It is not restored on drop, because the process id may have been reused by then.
#[derive(Debug)]
pub struct DescriptorLimit {
    pid: Pid,
    previous: Rlimit,
}

impl DescriptorLimit {
    /// Sets the limit to the number of open descriptors plus `headroom`, which may be negative.
    pub fn lower(pid: u32, headroom: i64) -> Result<Self> {
        let open = std::fs::read_dir(format!("/proc/{pid}/fd"))?.count() as u64;
        let pid = i32::try_from(pid).ok().and_then(Pid::from_raw).context("invalid process id")?;
        // The child has inherited the hard limit of this process.
        let maximum = getrlimit(Resource::Nofile).maximum;
        let lowered = Rlimit { current: Some(open.saturating_add_signed(headroom)), maximum };
        let previous = prlimit(Some(pid), Resource::Nofile, lowered).context("prlimit")?;
        Ok(Self { pid, previous })
    }

    /// Restores the previous limit. The process must not have been reaped in the meantime.
    pub fn restore(self) -> Result<()> {
        prlimit(Some(self.pid), Resource::Nofile, self.previous).map(drop).context("prlimit")
    }
}

/// Raises this process's soft `RLIMIT_NOFILE` to the hard limit.
pub fn raise_own_descriptor_limit() -> Result<()> {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let raised = Rlimit { current: maximum, maximum };
    prlimit(None, Resource::Nofile, raised).map(drop).context("prlimit")
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::{Process, TempDir};

    #[test]
    fn lowers_and_restores_the_limit_of_a_child() {
        let dir = TempDir::new("descriptors").unwrap();
        let mut tail = Command::new("tail");
        let child = Process::start(tail.args(["-f", "/dev/null"]), &dir.path().join("log"));
        let child = child.unwrap();
        let soft_limit = || {
            let limits = std::fs::read_to_string(format!("/proc/{}/limits", child.pid())).unwrap();
            let line = limits.lines().find_map(|line| line.strip_prefix("Max open files")).unwrap();
            line.split_whitespace().next().unwrap().parse::<u64>().unwrap()
        };
        let before = soft_limit();
        let limit = DescriptorLimit::lower(child.pid(), 20).unwrap();
        assert!((20..before).contains(&soft_limit()));
        limit.restore().unwrap();
        assert_eq!(soft_limit(), before);
    }
}
