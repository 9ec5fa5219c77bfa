//! Opens and modifies the metadata log, and recovers it if a full disk or another shortage interrupts a change.

use std::cell::Cell;
use std::path::Path;
use std::sync::Arc;

use ottla_log::{
    FsStorage, LogConfig, OpenError, OpenInfo, PartitionLog, Shortage, UnrecoveredLog,
};
use ottla_partitions::{FsLog, METADATA_TOPIC};
use ottla_types::{Offset, PartitionIndex, TopicId, TopicName, TopicPartition, WallTime};
use parking_lot::Mutex;

use super::MetadataDiskError;

/// The log of committed metadata. Other threads read it to serve observers.
pub(super) struct MetadataLog {
    pub(super) shared: Arc<Mutex<FsLog>>,
    /// Whether a resource shortage interrupted a modification, so that the log must be recovered before the next one.
    /// Other failures do not set it, because the files cannot be trusted until a restart.
    needs_recovery: Cell<bool>,
}

pub(super) struct LogOpenOptions {
    /// Whether the previous run closed the log cleanly.
    pub(super) clean: bool,
    /// See [`UnrecoveredLog::replaceable_from`].
    pub(super) replaceable_from: Option<Offset>,
    /// End offset of the oldest snapshot.
    pub(super) log_start_offset: Offset,
    pub(super) config: Arc<LogConfig>,
    pub(super) now: WallTime,
}

impl MetadataLog {
    /// Recovers the log in the metadata log directory `root`, or creates it.
    pub(super) fn open(
        storage: &Arc<FsStorage>,
        root: &Path,
        options: &LogOpenOptions,
    ) -> Result<Self, MetadataDiskError> {
        let topic = TopicName::parse(METADATA_TOPIC)
            .unwrap_or_else(|_| unreachable!("the metadata topic name is valid"));
        let info = OpenInfo {
            partition: TopicPartition::new(topic, PartitionIndex::ZERO),
            topic_id: Some(TopicId::METADATA),
            clean: options.clean,
            recovery_point: Offset::ZERO,
            log_start: options.log_start_offset,
            config: options.config.clone(),
            accept_damage: false,
            now: options.now,
        };

        let directory = root.join(info.partition.to_string());
        let entries = super::snapshot::list_directory(storage, &directory)?;
        let has_segments = entries.iter().any(|entry| entry.name.ends_with(".log"));
        let log = if has_segments {
            recover(storage, &directory, &info, options.replaceable_from)?
        } else {
            let OpenInfo { partition, topic_id, log_start, config, now, .. } = info.clone();
            let created = PartitionLog::create(
                storage.clone(),
                root,
                partition,
                topic_id,
                log_start,
                config,
                now,
            );
            match created {
                // A crash during snapshot installation may leave a leader epoch checkpoint but no segment.
                Err(OpenError::Exists { .. }) => {
                    recover(storage, &directory, &info, options.replaceable_from)?
                }
                created => created?,
            }
        };

        Ok(Self { shared: Arc::new(Mutex::new(log)), needs_recovery: Cell::new(false) })
    }

    /// Applies a modification. The call can be retried if it fails because of a resource shortage.
    pub(super) fn modify<T>(
        &self,
        now: WallTime,
        change: impl FnOnce(&mut FsLog) -> Result<T, MetadataDiskError>,
    ) -> Result<T, MetadataDiskError> {
        let mut log = self.shared.lock();
        if self.needs_recovery.get() {
            let (recovered, _) = log.prepare_recovery(now)?.recover()?;
            log.replace_with(recovered);
        }
        let result = change(&mut log);
        let shortage = result.as_ref().err().and_then(|error| Shortage::of(error));
        self.needs_recovery.set(shortage.is_some() && log.is_failed());
        result
    }
}

fn recover(
    storage: &Arc<FsStorage>,
    directory: &Path,
    info: &OpenInfo,
    replaceable_from: Option<Offset>,
) -> Result<FsLog, OpenError> {
    let open = || {
        UnrecoveredLog::open(storage.clone(), directory.to_owned(), info.clone())
            .map(|log| log.replaceable_from(replaceable_from))
    };

    let (log, report) = match open()?.recover() {
        // Only a running node frees space, and it needs the reserve to append the records again.
        Err(error) if Shortage::of(&error) == Some(Shortage::Space) => {
            let recovered = open()?.discarding_torn_tail().recover()?;
            tracing::warn!(
                "recovered the metadata log on a full disk: torn or corrupt batches, if any, were truncated without a copy"
            );
            recovered
        }
        recovered => recovered?,
    };

    if report.truncated_bytes > 0 {
        tracing::warn!(
            offset = %log.end_offset(),
            bytes = report.truncated_bytes,
            quarantined = ?report.quarantined,
            "truncated the metadata log at a torn or corrupt batch; unless the machine has crashed, check the disk"
        );
    }
    Ok(log)
}
