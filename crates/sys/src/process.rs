//! Process resource usage, from Linux's `/proc`.

use std::collections::BTreeSet;
use std::io;
use std::time::Duration;

/// The resource usage of this process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ProcessUsage {
    /// CPU time in user and kernel mode since the process started.
    pub cpu: Duration,
    /// Resident memory, in bytes.
    pub resident_bytes: u64,
    /// Virtual memory, in bytes.
    pub virtual_bytes: u64,
    /// Number of threads.
    pub threads: u64,
    /// Open file descriptors.
    pub open_files: u64,
    /// The open file descriptor limit; `None` if unlimited.
    pub open_files_max: Option<u64>,
    /// Bytes that this process caused to be read from disks.
    pub disk_read_bytes: u64,
    /// Bytes that this process caused to be written to disks.
    pub disk_written_bytes: u64,
    /// The start time of this process, since the Unix epoch.
    pub started: Duration,
}

/// Reads the resource usage of this process.
///
/// # Errors
/// `/proc` is not available, as on systems other than Linux.
pub fn process_usage() -> io::Result<ProcessUsage> {
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    let mut usage = parse_stat(&stat).ok_or_else(|| io::Error::other("invalid /proc/self/stat"))?;

    let open = std::fs::read_dir("/proc/self/fd")?.count();
    // Listing the directory uses one descriptor itself.
    usage.open_files = u64::try_from(open.saturating_sub(1)).unwrap_or(u64::MAX);
    usage.open_files_max = open_files_max();

    // Some containers hide this file from their processes.
    if let Ok(io) = std::fs::read_to_string("/proc/self/io") {
        usage.disk_read_bytes = number_after(&io, "read_bytes:").unwrap_or_default();
        usage.disk_written_bytes = number_after(&io, "write_bytes:").unwrap_or_default();
    }

    let system = std::fs::read_to_string("/proc/stat")?;
    usage.started += Duration::from_secs(number_after(&system, "btime").unwrap_or_default());
    Ok(usage)
}

/// Number of open files of a process, and its limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct OpenFiles {
    /// Number of open files; `None` if the current user is not permitted to see them.
    pub open: Option<u64>,
    /// The open file limit; `None` if unlimited.
    pub max: Option<u64>,
}

/// Reads the number of open files of any process on this machine.
///
/// # Errors
/// The process does not exist, or `/proc` is not available.
pub fn open_files(pid: u32) -> io::Result<OpenFiles> {
    let limits = std::fs::read_to_string(format!("/proc/{pid}/limits"))?;
    let max = word_after(&limits, "Max open files");
    let max = max
        .ok_or_else(|| io::Error::other("the process's limits file has no entry for open files"))?;
    let entries = std::fs::read_dir(format!("/proc/{pid}/fd"));
    let open = entries.ok().and_then(|entries| u64::try_from(entries.count()).ok());
    Ok(OpenFiles { open, max: max.parse().ok() })
}

/// What keeps the threads of a process from running.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BlockedThreads {
    /// Whether a signal or a debugger has stopped them.
    pub is_stopped: bool,
    /// The ids of the threads in uninterruptible sleep, which usually wait for a disk.
    pub uninterruptible: BTreeSet<u32>,
}

/// Reads the thread states of any process on this machine.
///
/// # Errors
/// The process does not exist, or `/proc` is not available.
pub fn blocked_threads(pid: u32) -> io::Result<BlockedThreads> {
    let mut blocked = BlockedThreads::default();

    for entry in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        // The thread may have ended since it was listed.
        let Ok(status) = std::fs::read_to_string(entry?.path().join("status")) else { continue };

        match word_after(&status, "State:") {
            Some("T" | "t") => blocked.is_stopped = true,
            Some("D") => blocked
                .uninterruptible
                .extend(word_after(&status, "Pid:").and_then(|it| it.parse::<u32>().ok())),
            _ => {}
        }
    }
    Ok(blocked)
}

/// This process's open file limit; `None` if unlimited.
pub fn open_files_max() -> Option<u64> {
    rustix::process::getrlimit(rustix::process::Resource::Nofile).current
}

/// The number of memory mappings that a process may have (`vm.max_map_count`); `None` if unknown.
pub fn mappings_max() -> Option<u64> {
    std::fs::read_to_string("/proc/sys/vm/max_map_count").ok()?.trim().parse().ok()
}

/// Whether this process is within `headroom(limit)` file descriptors of its open file limit. `open` can be any open
/// file; it is duplicated to find the next free descriptor.
pub fn is_near_open_files_max(open: impl std::os::fd::AsFd, headroom: impl Fn(u64) -> u64) -> bool {
    use std::os::fd::AsRawFd as _;
    let Some(limit) = open_files_max() else { return false };
    // The kernel assigns the lowest free descriptor number, so a duplicate shows how many are in use.
    let next = open.as_fd().try_clone_to_owned().map(|copy| copy.as_raw_fd().unsigned_abs());
    !next.is_ok_and(|next| u64::from(next) + headroom(limit) < limit)
}

/// Raises this process's soft open file limit to the hard limit, as a JVM does. Returns the new limit; `None` if
/// unlimited.
///
/// # Errors
/// `setrlimit` failed.
pub fn raise_open_files_max() -> io::Result<Option<u64>> {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    if current != maximum {
        setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum })?;
    }
    Ok(maximum)
}

/// The first word after `prefix` on the line that starts with it.
fn word_after<'a>(text: &'a str, prefix: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(prefix)?.split_ascii_whitespace().next())
}

/// The number after `prefix` on the line that starts with it.
fn number_after(text: &str, prefix: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(prefix)?.trim().parse().ok())
}

// Fields are numbered as in proc(5). Parsing starts after field 2, the name, which may contain spaces and parentheses.
fn parse_stat(stat: &str) -> Option<ProcessUsage> {
    let (_, rest) = stat.rsplit_once(')')?;
    let fields: Vec<&str> = rest.split_ascii_whitespace().collect();
    let field = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();

    let ticks = field(14)?.checked_add(field(15)?)?;
    let page = u64::try_from(rustix::param::page_size()).ok()?;
    Some(ProcessUsage {
        cpu: Duration::from_secs(1).mul_f64(ticks_to_seconds(ticks)?),
        resident_bytes: field(24)?.saturating_mul(page),
        virtual_bytes: field(23)?,
        threads: field(20)?,
        // Relative to boot; the caller adds the boot time.
        started: Duration::from_secs(1).mul_f64(ticks_to_seconds(field(22)?)?),
        ..ProcessUsage::default()
    })
}

fn ticks_to_seconds(ticks: u64) -> Option<f64> {
    let rate =
        u32::try_from(rustix::param::clock_ticks_per_second()).ok().filter(|&rate| rate > 0)?;
    let seconds = u32::try_from(ticks / u64::from(rate)).ok()?;
    let rest = u32::try_from(ticks % u64::from(rate)).ok()?;
    Some(f64::from(seconds) + f64::from(rest) / f64::from(rate))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn own_usage_is_plausible() {
        let usage = process_usage().unwrap();
        assert!(usage.resident_bytes > 0);
        assert!(usage.threads >= 1);
        assert!(usage.open_files >= 3);
        let age = std::time::SystemTime::UNIX_EPOCH.elapsed().unwrap().checked_sub(usage.started);
        assert!(age.is_some_and(|age| age < Duration::from_secs(3600)), "{age:?}");
    }

    #[test]
    fn open_files_of_a_process_are_counted() {
        let usage = process_usage().unwrap();
        let files = open_files(std::process::id()).unwrap();
        assert_eq!(files.max, usage.open_files_max);
        assert!(files.open.unwrap() >= 3);
        assert!(open_files(u32::MAX).is_err());
        let limits = "Max open files            1024                 524288               files\n";
        assert_eq!(word_after(limits, "Max open files"), Some("1024"));
    }

    #[test]
    fn the_limit_on_open_files_is_raised() {
        let raised = raise_open_files_max().unwrap();
        assert_eq!(process_usage().unwrap().open_files_max, raised);
    }

    #[test]
    fn parentheses_in_the_name_do_not_shift_fields() {
        let line = "7 (a) b) (c) S 1 1 1 0 -1 0 0 0 0 0 100 50 0 0 20 0 9 0 5 4096 3 0";
        let usage = parse_stat(line).unwrap();
        assert_eq!(usage.threads, 9);
        assert_eq!(usage.virtual_bytes, 4096);
        assert_eq!(usage.cpu, Duration::from_millis(1500));
        assert_eq!(usage.started, Duration::from_millis(50));
        let io = "rchar: 9\nread_bytes: 4096\ncancelled_write_bytes: 3\nwrite_bytes: 12\n";
        assert_eq!(number_after(io, "read_bytes:"), Some(4096));
        assert_eq!(number_after(io, "write_bytes:"), Some(12));
    }
}
