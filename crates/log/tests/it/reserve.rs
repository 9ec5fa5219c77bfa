//! The disk space reserve of a log directory.
#![allow(clippy::unwrap_used, reason = "test code may panic")]

use std::path::Path;
use std::sync::Arc;

use ottla_log::storage::SimStorage;
use ottla_log::{Checkpoint, LogDirectory, Priority, Shortage, Storage, StorageFile};
use ottla_types::Offset;

use crate::common::{PARENT, partition};

const CAPACITY: usize = 512 << 10;
const RESERVE: u64 = 64 << 10;

fn directory() -> (Arc<SimStorage>, LogDirectory<SimStorage>) {
    let storage = Arc::new(SimStorage::new());
    storage.set_block_size(512);
    storage.set_capacity(Some(CAPACITY));
    let directory = LogDirectory::open(Arc::clone(&storage), Path::new(PARENT)).unwrap();
    (storage, directory)
}

/// Uses up all free space, as another program on the same disk would.
fn fill_disk(storage: &SimStorage) {
    let path = Path::new("ballast");
    let file = storage.open(path).or_else(|_| storage.create(path)).unwrap();
    file.allocate(CAPACITY as u64 * 2).unwrap_err();
}

#[test]
fn checkpoints_are_written_on_a_full_disk_until_space_returns() {
    let (storage, directory) = directory();
    let reserve = directory.reserve();
    reserve.allocate_at_startup().unwrap();
    assert_eq!((reserve.remaining(), reserve.is_disk_full()), (RESERVE, false));
    fill_disk(&storage);
    directory.write_checkpoint(Checkpoint::LogStarts, &[(partition(), Offset(5))].into()).unwrap();
    assert!(reserve.is_disk_full() && RESERVE - reserve.remaining() <= 1024);
    assert!(!reserve.replenish().unwrap());
    storage.remove_file(Path::new("ballast")).unwrap();
    assert!(reserve.replenish().unwrap());
    assert_eq!((reserve.remaining(), reserve.is_disk_full()), (RESERVE, false));
    assert!(storage.used() < usize::try_from(RESERVE).unwrap() + 4096, "the probe file is removed");
}

#[test]
fn lower_priorities_leave_space_for_the_metadata() {
    let (storage, directory) = directory();
    let reserve = directory.reserve();
    reserve.allocate_at_startup().unwrap();
    let file = storage.create(Path::new("data/growing")).unwrap();
    let floors = [
        (Priority::InternalTopic, RESERVE / 2),
        (Priority::Housekeeping, RESERVE / 4),
        (Priority::Metadata, 0),
    ];
    for (priority, floor) in floors {
        let error = (0..1000).find_map(|_| {
            fill_disk(&storage);
            let end = file.len().unwrap();
            reserve.retry(priority, || file.write_at(&[&[1; 100]], end)).err()
        });
        assert_eq!(Shortage::of(&error.unwrap()), Some(Shortage::Space));
        assert_eq!(reserve.remaining(), floor, "{priority:?}");
        assert_eq!(reserve.is_critically_low(), priority != Priority::InternalTopic);
    }
}

#[test]
fn reserve_takes_at_most_half_of_a_nearly_full_disk() {
    let (storage, directory) = directory();
    storage.create(Path::new("ballast")).unwrap().allocate(CAPACITY as u64 - 20_480).unwrap();
    directory.reserve().allocate_at_startup().unwrap();
    assert!(directory.reserve().is_disk_full());
    assert!((8192..=10_240).contains(&directory.reserve().remaining()));
}
