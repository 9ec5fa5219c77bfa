//! This process's memory limit, and returning free memory to the operating system.

#![allow(
    unsafe_code,
    reason = "malloc_trim and mallopt have no safe wrappers; each call has a SAFETY comment"
)]

/// Returns the allocator's free pages to the operating system. By itself glibc only shrinks the top of the heap, so it
/// retains much of the memory freed after loading the metadata. Takes milliseconds per 100 MB; does nothing with other
/// allocators.
pub fn release_free_memory() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    // SAFETY: the call takes no pointer, locks each arena itself (malloc_trim(3): MT-Safe), and touches only free
    // pages.
    let _ = unsafe { libc::malloc_trim(0) };
}

/// Limits the free memory at the end of each thread's heap, which [`release_free_memory`] cannot release. By default,
/// glibc raises that limit to 64 MiB once a large block has been freed. Does nothing
/// with other allocators, or if the environment tunes glibc's.
pub fn limit_retained_memory() {
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    if !std::env::vars_os().any(|(name, value)| sets_threshold(&name, &value)) {
        for parameter in [libc::M_MMAP_THRESHOLD, libc::M_TRIM_THRESHOLD] {
            // SAFETY: the call takes no pointer, and only stores a number that the allocator accepts at any time.
            let _ = unsafe { libc::mallopt(parameter, 2 << 20) };
        }
    }
}

/// Whether an environment variable sets one of the allocator's two thresholds.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn sets_threshold(name: &std::ffi::OsStr, value: &std::ffi::OsStr) -> bool {
    let is_tunable = |tunable| value.to_string_lossy().contains(tunable);
    name == "MALLOC_MMAP_THRESHOLD_"
        || name == "MALLOC_TRIM_THRESHOLD_"
        || name == "GLIBC_TUNABLES"
            && ["malloc.mmap_threshold", "malloc.trim_threshold"].into_iter().any(is_tunable)
}

/// This process's memory limit in bytes: the lowest of the machine's memory and its cgroup limits (v1 or v2, as set by
/// containers). `None` if neither is known.
pub fn memory_max() -> Option<u64> {
    lowest_limit(|path| std::fs::read_to_string(path).ok())
}

fn lowest_limit(read: impl Fn(&str) -> Option<String>) -> Option<u64> {
    let total = read("/proc/meminfo").and_then(|text| {
        let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
        line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
    });

    let groups = read("/proc/self/cgroup").unwrap_or_default();
    let limits = groups.lines().flat_map(|line| {
        // Each line has a hierarchy id, the controllers and the cgroup path.
        let mut fields = line.splitn(3, ':').skip(1);
        let controllers = fields.next().unwrap_or("-");
        let group = fields.next().unwrap_or("/");
        let (root, file) = match controllers {
            "" => ("/sys/fs/cgroup", "memory.max"),
            _ if controllers.split(',').any(|one| one == "memory") => {
                ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
            }
            _ => return Vec::new(),
        };

        // The limits of parent cgroups apply too; in a container they may not be visible.
        let ancestors = std::path::Path::new(group).ancestors();
        let files = ancestors.map(|group| {
            let group = group.to_string_lossy();
            format!("{root}{}/{file}", group.trim_end_matches('/'))
        });
        files.filter_map(|path| read(&path)?.trim().parse::<u64>().ok()).collect()
    });

    total.into_iter().chain(limits).min()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    fn freed_memory_is_returned_to_the_os() {
        let resident = || crate::process_usage().unwrap().resident_bytes;
        let mut many: Vec<Vec<u8>> = (0..200_000).map(|_| vec![1; 300]).collect();
        let full = resident();
        // Keep the last allocation, so that the heap cannot shrink by itself.
        many.drain(..many.len() - 1);
        release_free_memory();
        assert!(resident() + (30 << 20) < full, "{} of {full}", resident());
        assert_eq!(many.len(), 1);
    }

    #[test]
    fn lowest_limit_applies() {
        let check = |groups: &str, limits: &[(&str, &str)], expected: Option<u64>| {
            let read = |path: &str| match path {
                "/proc/meminfo" => Some("MemTotal:           4096 kB\nMemFree: 1 kB\n".to_owned()),
                "/proc/self/cgroup" => Some(groups.to_owned()),
                _ => limits.iter().find(|(file, _)| *file == path).map(|one| one.1.to_owned()),
            };
            assert_eq!(lowest_limit(read), expected, "{groups} {limits:?}");
        };
        let machine_total = Some(4096 * 1024);
        check("", &[], machine_total);
        check("0::/\n", &[("/sys/fs/cgroup/memory.max", "max\n")], machine_total);
        check("0::/\n", &[("/sys/fs/cgroup/memory.max", "1000\n")], Some(1000));
        let nested =
            [("/sys/fs/cgroup/a/b/memory.max", "max\n"), ("/sys/fs/cgroup/a/memory.max", "2000\n")];
        check("0::/a/b\n", &nested, Some(2000));
        let cgroup_v1 = ("/sys/fs/cgroup/memory/a/memory.limit_in_bytes", "3000\n");
        check("8:pids:/x\n4:memory:/a\n0::/\n", &[cgroup_v1], Some(3000));
        let unlimited = ("/sys/fs/cgroup/memory/a/memory.limit_in_bytes", "9223372036854771712\n");
        check("4:cpu,memory:/a\n", &[unlimited], machine_total);
        assert_eq!(lowest_limit(|_| None), None);
        assert!(memory_max().is_none_or(|bytes| bytes > 1 << 20));
    }
}
