//! Lets a program start a copy of itself for risky work, and lets that copy limit itself.

use std::io;
use std::path::PathBuf;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// A path that executes the running program. On Linux, it still does after a package upgrade has replaced the file.
///
/// # Errors
/// The operating system does not know the path.
pub fn own_executable() -> io::Result<PathBuf> {
    if cfg!(target_os = "linux") {
        return Ok(PathBuf::from("/proc/self/exe"));
    }
    std::env::current_exe()
}

/// Limits this process's writable memory, and disables core dumps. On Linux, it also becomes the first victim of the
/// OOM killer. Other systems may not count all allocations against the limit.
///
/// # Errors
/// A limit cannot be set.
pub fn confine_process(memory_bytes: u64) -> io::Result<()> {
    for (resource, limit) in [(Resource::Data, memory_bytes), (Resource::Core, 0)] {
        let limit = getrlimit(resource).current.map_or(limit, |current| current.min(limit));
        setrlimit(resource, Rlimit { current: Some(limit), maximum: Some(limit) })?;
    }

    // A container may mount /proc read-only. The memory limit holds without this.
    #[cfg(target_os = "linux")]
    let _ = std::fs::write("/proc/self/oom_score_adj", "1000");

    Ok(())
}
