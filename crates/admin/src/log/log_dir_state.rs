//! What a verification learns from the log directory around a partition: its journal, checkpoints and stored sizes.

use std::io;
use std::path::Path;
use std::sync::Arc;

use ottla_log::format::{LOCK_FILE, META_PROPERTIES_FILE};
use ottla_log::{DirectoryError, JournalId, LogDirectory, Storage as _, VerificationReport};
use ottla_types::TopicPartition;

use super::missing_records::ExpectedRecords;
use super::offline::{FOREIGN_JOURNAL, has_foreign_marker};
use super::overlay::OverlayStorage;
use super::verify::PartitionReport;
use crate::Reporter;

/// The state of one log directory.
#[derive(Default)]
pub(super) struct LogDirState {
    /// If not, records may be missing from the segments.
    pub(super) is_journal_replayed: bool,
    /// Unknown unless the directory could be opened.
    expected: Option<ExpectedRecords>,
    /// Unknown unless the directory could be opened and has an id.
    journal_id: Option<JournalId>,
}

impl LogDirState {
    /// Opens and closes the log directory, which replays the journal of a crashed node. Warns if that is not possible.
    pub(super) fn open(
        storage: &Arc<OverlayStorage>,
        path: &Path,
        reporter: &dyn Reporter,
    ) -> Self {
        // Opening the directory would create that file.
        if !path.join(LOCK_FILE).exists() {
            if path.join(META_PROPERTIES_FILE).exists() {
                reporter.warn(&format!(
                    "{} has no {LOCK_FILE} file, so its journal is not replayed, and missing segments are not found.",
                    path.display()
                ));
            }
            return Self::default();
        }

        match LogDirectory::open(storage.clone(), path) {
            Ok(directory) => Self::read(&directory, reporter),
            Err(DirectoryError::Locked(_)) => {
                reporter.warn(
                    "A running node is using this directory; a log that is being written or compacted may appear corrupt.",
                );
                Self { is_journal_replayed: true, ..Self::default() }
            }
            Err(error) => {
                reporter.warn(&format!(
                    "Cannot replay the journal ({error}); after a crash, records that are only in the journal appear lost."
                ));
                Self::default()
            }
        }
    }

    fn read(directory: &LogDirectory<OverlayStorage>, reporter: &dyn Reporter) -> Self {
        let is_journal_replayed = directory.quarantined().is_empty();

        let expected = ExpectedRecords::read(directory).inspect_err(|error| {
            reporter.warn(&format!("Cannot check for missing segments: {error}."))
        });

        Self { is_journal_replayed, expected: expected.ok(), journal_id: directory.journal_id() }
    }

    /// Warns if the partition directory `dir` was moved here without a clean shutdown.
    pub(super) fn warn_about_foreign_journal(
        &self,
        storage: &OverlayStorage,
        dir: &Path,
        reporter: &dyn Reporter,
    ) -> io::Result<()> {
        if self.journal_id.is_some() && has_foreign_marker(self.journal_id, &storage.list(dir)?) {
            reporter.warn(&format!("{}: {FOREIGN_JOURNAL}.", dir.display()));
        }
        Ok(())
    }

    /// Adds the loss that the partition's own files do not show.
    pub(super) fn report_missing_records(
        &self,
        verified: &VerificationReport,
        report: &mut PartitionReport,
    ) {
        // Future, stray and deleted logs have other names, and no checkpoints.
        if let Some(partition) = TopicPartition::parse(&report.partition)
            && let Some(expected) = &self.expected
            && let Some(missing) = expected.find_missing(&partition, verified)
        {
            report.add_missing_records(&missing);
        }
    }
}
