//! Prevents other programs from using a log directory while some records may exist only in the journal.
//!
//! Kafka refuses to start anyway, because the journal's subdirectory is not a partition directory. Older Ottla releases
//! ignore that subdirectory, so the recovery point checkpoint gets a version that they reject. `meta.properties` is
//! left unchanged, so that Kafka's tools can still read it.

use std::borrow::Cow;
use std::io;
use std::path::Path;

use ottla_sys::threads::Mutex;

use crate::format::RECOVERY_POINTS_FILE;
use crate::storage::{Storage, ignore_shortage};

/// The first line of the recovery point checkpoint: version 0 (as in Kafka) without a journal, 1 with a journal.
const VERSIONS: [&str; 2] = ["0\n", "1\n"];

/// Tracks whether the recovery point checkpoint's version indicates a journal. The lock serializes writes to the
/// checkpoint.
#[derive(Debug, Default)]
pub(crate) struct DowngradeGuard {
    has_journal: Mutex<bool>,
}

impl DowngradeGuard {
    /// Writes the recovery point checkpoint. `text` has version 0, which is changed to 1 while there is a journal.
    pub(crate) fn write_checkpoint<S: Storage>(
        &self,
        storage: &S,
        dir: &Path,
        text: &str,
    ) -> io::Result<()> {
        let has_journal = self.has_journal.lock();
        write_versioned_checkpoint(storage, dir, text, *has_journal)
    }

    /// Changes the checkpoint's version to indicate whether there is a journal.
    pub(super) fn set_journal_in_use<S: Storage>(
        &self,
        storage: &S,
        dir: &Path,
        in_use: bool,
    ) -> io::Result<()> {
        let mut has_journal = self.has_journal.lock();
        let text = storage.read_small(&dir.join(RECOVERY_POINTS_FILE))?.unwrap_or_default();
        let text = String::from_utf8_lossy(&text);
        let text = if text.is_empty() { "0\n0\n" } else { &*to_kafka_format(&text) };
        write_versioned_checkpoint(storage, dir, text, in_use)?;
        *has_journal = in_use;
        Ok(())
    }

    /// Restores Kafka's checkpoint version if an earlier run left the journal version. On a resource shortage, this is
    /// deferred to [`Journal::close`](super::Journal::close).
    pub(super) fn restore_kafka_version<S: Storage>(
        &self,
        storage: &S,
        dir: &Path,
    ) -> io::Result<()> {
        let text = storage.read_small(&dir.join(RECOVERY_POINTS_FILE))?.unwrap_or_default();
        if text.starts_with(VERSIONS[1].as_bytes())
            && ignore_shortage(self.set_journal_in_use(storage, dir, false))?.is_none()
        {
            *self.has_journal.lock() = true;
        }
        Ok(())
    }

    /// Whether there may be a journal.
    pub(super) fn is_journal_in_use(&self) -> bool {
        *self.has_journal.lock()
    }
}

fn write_versioned_checkpoint<S: Storage>(
    storage: &S,
    dir: &Path,
    text: &str,
    has_journal: bool,
) -> io::Result<()> {
    let [kafka_version, journal_version] = VERSIONS;
    let text = match text.strip_prefix(kafka_version) {
        Some(rest) if has_journal => Cow::Owned(format!("{journal_version}{rest}")),
        _ => Cow::Borrowed(text),
    };
    storage.replace_small(&dir.join(RECOVERY_POINTS_FILE), text.as_bytes())
}

/// Converts a recovery point checkpoint of either version to Kafka's format.
pub(crate) fn to_kafka_format(text: &str) -> Cow<'_, str> {
    let [kafka_version, journal_version] = VERSIONS;
    match text.strip_prefix(journal_version) {
        Some(rest) => Cow::Owned(format!("{kafka_version}{rest}")),
        None => Cow::Borrowed(text),
    }
}
