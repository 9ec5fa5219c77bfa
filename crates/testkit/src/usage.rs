//! A process's resource usage, from the kernel's accounting.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};
use nix::time::{ClockId, clock_getcpuclockid};
use nix::unistd::Pid;

/// Memory and CPU time of a process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ResourceUsage {
    /// Resident memory in bytes.
    pub resident: u64,
    /// Peak resident memory so far, in bytes.
    pub resident_max: u64,
    /// CPU time in user and kernel mode, of all threads.
    pub cpu: Duration,
    /// Open file descriptors.
    pub open_files: usize,
}

impl ResourceUsage {
    /// Reads the usage of this process id from /proc.
    pub fn of(pid: u32) -> Result<Self> {
        let status = read_proc_file(pid, "status")?;
        let open_files = std::fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, Iterator::count);
        Ok(Self {
            resident: parse_kib(&status, "VmRSS:").unwrap_or(0) * 1024,
            resident_max: parse_kib(&status, "VmHWM:").unwrap_or(0) * 1024,
            cpu: parse_cpu_time(&read_proc_file(pid, "stat")?)
                .context("/proc/PID/stat has too few fields")?,
            open_files,
        })
    }
}

/// The CPU time of a process, to the nanosecond rather than the clock tick. It includes the threads that have exited,
/// and can be read until the process is reaped.
pub(crate) fn exact_cpu_time(pid: u32) -> Result<Duration> {
    let time = clock_getcpuclockid(Pid::from_raw(pid.try_into()?)).and_then(ClockId::now);
    Ok(time.with_context(|| format!("failed to read the CPU clock of process {pid}"))?.into())
}

/// The CPU time of each running thread of a process, keyed by the thread's id and name.
pub fn thread_cpu_times(pid: u32) -> Result<BTreeMap<(u32, String), Duration>> {
    let read_thread = |entry: std::io::Result<std::fs::DirEntry>| {
        // Reading fails if the thread has exited since it was listed.
        let stat = std::fs::read_to_string(entry.ok()?.path().join("stat")).ok()?;
        let (id, name) = stat.rsplit_once(')')?.0.split_once(" (")?;
        Some(((id.parse().ok()?, name.to_owned()), parse_cpu_time(&stat)?))
    };
    let dir = format!("/proc/{pid}/task");
    Ok(std::fs::read_dir(&dir).context(dir)?.filter_map(read_thread).collect())
}

fn read_proc_file(pid: u32, name: &str) -> Result<String> {
    std::fs::read_to_string(format!("/proc/{pid}/{name}"))
        .with_context(|| format!("/proc/{pid}/{name}"))
}

fn parse_kib(status: &str, field: &str) -> Option<u64> {
    let line = status.lines().find(|l| l.starts_with(field))?;
    line.split_whitespace().nth(1)?.parse().ok()
}

/// Sums `utime` and `stime` (fields 14 and 15 of /proc/PID/stat, in clock ticks). Fields are counted from the last `)`,
/// because the process name may contain spaces and parentheses.
fn parse_cpu_time(stat: &str) -> Option<Duration> {
    let after_name = stat.rsplit_once(')')?.1;
    let mut fields = after_name.split_whitespace().skip(11);
    let user: u64 = fields.next()?.parse().ok()?;
    let system: u64 = fields.next()?.parse().ok()?;
    let ticks = rustix::param::clock_ticks_per_second();
    Some(Duration::from_nanos((user + system) * (1_000_000_000 / ticks)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parentheses_in_the_name_do_not_shift_fields() {
        let stat = "1 (a) b) S 2 3 4 5 6 7 8 9 10 11 150 50 0 0";
        let ticks = rustix::param::clock_ticks_per_second();
        assert_eq!(parse_cpu_time(stat), Some(Duration::from_nanos(200 * (1_000_000_000 / ticks))));
    }

    #[test]
    fn threads_are_listed_by_name() {
        let list = || thread_cpu_times(std::process::id()).unwrap();
        let thread = std::thread::Builder::new().name("a (b) c".into()).spawn(list).unwrap();
        assert!(thread.join().unwrap().keys().any(|(_, name)| name == "a (b) c"));
    }

    #[test]
    fn our_own_usage_is_readable() {
        let usage = ResourceUsage::of(std::process::id()).unwrap();
        assert!(
            usage.resident > 0 && usage.resident_max >= usage.resident / 2 && usage.open_files > 0
        );
    }
}
