//! When a journal file counts as full. Before it is reused, each partition with entries in it is synced, so a file that
//! many partitions share must be larger to keep those syncs rare. Rolled segments do not count: they are synced anyway.

use std::collections::BTreeSet;

/// The size for a few partitions. A new file is filled with zeros as it grows, which delays commits until it is full.
const BYTES_MIN: u64 = 16 << 20;
/// Any file may reach this size while the other one is not free yet, so that there is time to sync that one's segments.
const BASE_BYTES: u64 = 64 << 20;
/// With this many bytes per sync, the sync's own cost is small.
const BYTES_PER_PARTITION: u64 = 2 << 20;
/// A file exceeds [`BASE_BYTES`] only up to this many entries, because replay opens and reads a segment for each.
const ENTRIES_MAX: u64 = 32 << 10;
/// A file grows beyond [`BASE_BYTES`] only up to this fraction of the free space, so that it does not fill the disk.
const FREE_SPACE_DIVISOR: u64 = 16;

/// The most bytes that the free space allows in a file that already has `len`. Unknown space allows no growth.
pub(super) fn limit_for_space(len: u64, usable: Option<u64>) -> u64 {
    let for_space = usable.map_or(0, |usable| usable / FREE_SPACE_DIVISOR);

    for_space.max(len).max(BASE_BYTES)
}

/// What the open file holds.
#[derive(Debug, Default)]
pub(super) struct FileContents {
    pub(super) bytes: u64,
    pub(super) entries: u64,
    /// Their names, but only as many as affect the size limit.
    partitions: BTreeSet<String>,
}

impl FileContents {
    pub(super) fn add_partition(&mut self, name: &str, bytes_max: u64) {
        if self.bytes_for_partitions() < bytes_max {
            self.partitions.insert(name.to_owned());
        }
    }

    fn bytes_for_partitions(&self) -> u64 {
        self.partitions.len() as u64 * BYTES_PER_PARTITION
    }

    /// The size at which the file is full, if it keeps getting such entries.
    pub(super) fn size_limit(&self, bytes_max: u64, is_other_file_full: bool) -> u64 {
        let for_partitions = self.bytes_for_partitions();
        let for_entries = (self.bytes / self.entries.max(1)).saturating_mul(ENTRIES_MAX);
        let bytes_min = if is_other_file_full { BASE_BYTES } else { BYTES_MIN };

        for_partitions.clamp(bytes_min, for_entries.max(BASE_BYTES)).min(bytes_max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each partition has three entries, in three segments.
    fn contents(partitions: u64, entry_bytes: u64, max_mib: u64) -> FileContents {
        let mut contents = FileContents::default();

        for index in 0..3 * partitions {
            contents.bytes += entry_bytes;
            contents.entries += 1;
            contents.add_partition(&format!("t-{}", index % partitions), max_mib << 20);
        }
        contents
    }

    fn limit_mib(partitions: u64, entry_bytes: u64, max_mib: u64) -> u64 {
        contents(partitions, entry_bytes, max_mib).size_limit(max_mib << 20, false) >> 20
    }

    #[test]
    fn file_of_one_partition_is_larger_while_the_other_is_full() {
        let contents = contents(1, 16 << 10, 256);

        assert_eq!([256, 8].map(|max_mib| contents.size_limit(max_mib << 20, true) >> 20), [64, 8]);
    }

    #[test]
    fn number_of_names_is_bounded() {
        assert_eq!(contents(10_000, 100, 256).partitions.len(), 128);
    }

    #[test]
    fn file_grows_with_its_partitions() {
        assert_eq!(
            [0, 1, 12, 32, 100, 2000].map(|count| limit_mib(count, 16 << 10, 256)),
            [16, 16, 24, 64, 200, 256]
        );
    }

    #[test]
    fn small_entries_keep_it_small() {
        assert_eq!([200, 4096].map(|bytes| limit_mib(2000, bytes, 256)), [64, 128]);
    }

    #[test]
    fn little_free_space_limits_only_its_growth() {
        let limit_mib =
            |(len, usable): (u64, u64)| limit_for_space(len << 20, Some(usable << 20)) >> 20;

        assert_eq!([(0, 750), (0, 3200), (200, 750)].map(limit_mib), [64, 200, 200]);
        assert_eq!(limit_for_space(0, None), BASE_BYTES);
    }

    #[test]
    fn small_disk_limits_it() {
        assert_eq!([1, 100].map(|count| limit_mib(count, 16 << 10, 8)), [8, 8]);
    }
}
