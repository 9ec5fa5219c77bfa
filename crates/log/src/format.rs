//! Layouts and names of the files other than the segments themselves: indexes, snapshots and checkpoints.
//!
//! Binary numbers are big-endian. `docs/formats/log.md` shows all layouts. Sources: Kafka's
//! `OffsetIndex`, `TimeIndex`, `ProducerStateManager`, `LogFileUtils`.

/// Size of an offset index entry: relative offset `int32`, file position `int32`.
pub const OFFSET_ENTRY_LEN: usize = 8;
/// Size of a time index entry: timestamp `int64`, relative offset `int32`.
pub const TIME_ENTRY_LEN: usize = 12;
/// Size of a transaction index entry: version `int16`, then producer id, first offset, last offset and last stable
/// offset, `int64` each.
pub const TXN_ENTRY_LEN: usize = 2 + 4 * 8;

/// The format version at the start of a producer snapshot, `int16`.
pub const SNAPSHOT_VERSION: i16 = 1;
/// Position of a producer snapshot's CRC-32C (`uint32`), which covers the rest of the file.
pub const SNAPSHOT_CRC_AT: usize = size_of::<i16>();
/// Position of a producer snapshot's entry count (`int32`). The entries follow it.
pub const SNAPSHOT_ENTRIES_AT: usize = SNAPSHOT_CRC_AT + size_of::<u32>();
/// Size of a producer snapshot entry. Fields, in bytes: producer id 8, epoch 2, last sequence 4, last offset 8, offset
/// delta 4, timestamp 8, coordinator epoch 4, first offset of the open transaction 8.
pub const SNAPSHOT_ENTRY_LEN: usize = 8 + 2 + 4 + 8 + 4 + 8 + 4 + 8;

/// Suffix of a log segment file.
pub const LOG_SUFFIX: &str = ".log";
/// Suffix of an offset index.
pub const INDEX_SUFFIX: &str = ".index";
/// Suffix of a time index.
pub const TIME_INDEX_SUFFIX: &str = ".timeindex";
/// Suffix of a transaction index, which lists aborted transactions.
pub const TXN_INDEX_SUFFIX: &str = ".txnindex";
/// Suffix of a producer state snapshot.
pub const SNAPSHOT_SUFFIX: &str = ".snapshot";
/// Suffix of a file to be removed after `file.delete.delay.ms`.
pub const DELETED_SUFFIX: &str = ".deleted";
/// Suffix of a file that compaction is still writing.
pub const CLEANED_SUFFIX: &str = ".cleaned";
/// Suffix of an offset index that compaction is still writing.
pub const INDEX_CLEANED_SUFFIX: &str = ".index.cleaned";
/// Suffix of a time index that compaction is still writing.
pub const TIME_INDEX_CLEANED_SUFFIX: &str = ".timeindex.cleaned";
/// Suffix of a transaction index that compaction is still writing.
pub const TXN_INDEX_CLEANED_SUFFIX: &str = ".txnindex.cleaned";
/// Suffix of a file that compaction has completed but not yet swapped in.
pub const SWAP_SUFFIX: &str = ".swap";
/// Suffixes of the indexes that compaction has completed but not yet swapped in.
pub const INDEX_SWAP_SUFFIXES: [&str; 3] = [".index.swap", ".timeindex.swap", ".txnindex.swap"];
/// Suffix of a file with the bytes that recovery truncated; specific to Ottla, and ignored by Kafka.
pub const QUARANTINE_SUFFIX: &str = ".quarantine";
/// Suffix of the empty marker file that allows journal entries to be replayed into a segment; Kafka ignores it.
pub const INCARNATION_SUFFIX: &str = ".journal";

/// Leader epochs with their first offsets, in each partition's directory.
pub const EPOCHS_FILE: &str = "leader-epoch-checkpoint";
/// An empty file in the directory of a tiered log whose [`EPOCHS_FILE`] was lost, until it has all its epochs again.
pub(crate) const LOST_EPOCHS_FILE: &str = "ottla-epochs-lost";
/// Topic id, in each partition's directory.
pub const PARTITION_METADATA_FILE: &str = "partition.metadata";
/// Ids of the cluster, the node and the directory, in each log directory.
pub const META_PROPERTIES_FILE: &str = "meta.properties";
/// Present after a clean shutdown.
pub const CLEAN_SHUTDOWN_FILE: &str = ".kafka_cleanshutdown";
/// Locked by the process that uses the log directory.
pub const LOCK_FILE: &str = ".lock";
/// Reserved space that is released when the disk is full, in each log directory; Kafka ignores it.
pub const RESERVE_FILE: &str = "ottla-reserve";
/// The sizes of a log directory's logs when a shutdown closed them.
pub const SIZES_FILE: &str = "ottla-log-sizes";
/// Offsets up to which each partition is known to be on disk.
pub const RECOVERY_POINTS_FILE: &str = "recovery-point-offset-checkpoint";
/// The log start offset of each partition.
pub const LOG_STARTS_FILE: &str = "log-start-offset-checkpoint";
/// High watermarks.
pub const HIGH_WATERMARKS_FILE: &str = "replication-offset-checkpoint";
/// Offsets up to which the partitions are compacted.
pub const CLEANER_OFFSETS_FILE: &str = "cleaner-offset-checkpoint";

/// Suffix of a partition directory that will be removed.
pub const DELETE_DIR_SUFFIX: &str = "-delete";
/// Suffix of a partition directory that is being copied from another log directory.
pub const FUTURE_DIR_SUFFIX: &str = "-future";
/// Suffix of a partition directory that is not in the metadata.
pub const STRAY_DIR_SUFFIX: &str = "-stray";

/// Digits of an offset in a file name.
const OFFSET_DIGITS: usize = 20;

/// Name of a segment's or snapshot's file.
pub fn file_name(offset: ottla_types::Offset, suffix: &str) -> String {
    format!("{:0width$}{suffix}", offset.0, width = OFFSET_DIGITS)
}

/// The offset in a file name; `None` if the name does not have this suffix.
pub fn offset_in_name(name: &str, suffix: &str) -> Option<ottla_types::Offset> {
    let digits = name.strip_suffix(suffix)?;
    let all_digits = digits.len() == OFFSET_DIGITS && digits.bytes().all(|b| b.is_ascii_digit());
    let raw = all_digits.then(|| digits.parse::<i64>().ok())??;
    ottla_types::Offset::from_wire(raw)
}

const _: () = {
    assert!(OFFSET_ENTRY_LEN == 2 * size_of::<i32>(), "Kafka's OffsetIndex.ENTRY_SIZE");
    assert!(TIME_ENTRY_LEN == size_of::<i64>() + size_of::<i32>(), "Kafka's TimeIndex.ENTRY_SIZE");
    assert!(TXN_ENTRY_LEN == 34, "Kafka's AbortedTxn.TOTAL_SIZE");
    assert!(SNAPSHOT_CRC_AT == 2, "Kafka's ProducerStateManager.CRC_OFFSET");
    assert!(SNAPSHOT_ENTRIES_AT == 6, "Kafka's ProducerStateManager.PRODUCER_ENTRIES_OFFSET");
    assert!(SNAPSHOT_ENTRY_LEN == 46, "sum of the entry's fields");
};

#[cfg(test)]
mod tests {
    use ottla_types::Offset;

    use super::*;

    #[test]
    fn file_names_round_trip_offsets() {
        assert_eq!(file_name(Offset(42), LOG_SUFFIX), "00000000000000000042.log");
        assert_eq!(offset_in_name("00000000000000000042.log", LOG_SUFFIX), Some(Offset(42)));
        for other in ["42.log", "00000000000000000042.index", "0000000000000000004x.log"] {
            assert_eq!(offset_in_name(other, LOG_SUFFIX), None, "{other}");
        }
        assert_eq!(offset_in_name("99999999999999999999.log", LOG_SUFFIX), None);
    }
}
