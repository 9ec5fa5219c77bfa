//! Builds the cluster image from metadata log files, without a running node.

use std::path::{Path, PathBuf};
use std::{fmt, io};

use ottla_metadata::{ClusterImage, Record, SnapshotLoader};
use ottla_record::{Batch, DecompressLimits};
use ottla_types::{LeaderEpoch, Offset, Timestamp};

use crate::segment_file::walk_batches;

/// The metadata loaded from the files.
#[derive(Debug, Default)]
pub struct MetadataFiles {
    /// The cluster metadata after applying all records that were read.
    pub image: ClusterImage,
    /// Timestamp of the last batch read.
    pub last_timestamp: Timestamp,
}

/// A file that is unreadable or corrupt.
#[derive(Debug)]
pub struct UnusableFile {
    /// The file.
    pub path: PathBuf,
    /// The cause; its kind is `InvalidData` if the file is corrupt or records are missing.
    pub error: io::Error,
}

impl fmt::Display for UnusableFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.path.display(), self.error)
    }
}

impl MetadataFiles {
    /// Reads the records below `limit` from a single file, from `__cluster_metadata-0`, or from the log directory that
    /// contains it.
    ///
    /// # Errors
    /// Fails if a file is unreadable or corrupt, or if records are missing.
    pub fn read(path: &Path, limit: Option<Offset>) -> Result<Self, UnusableFile> {
        let limit = limit.unwrap_or(Offset(u64::MAX));
        let mut read = Self::default();

        if !path.is_dir() {
            let result =
                if is_log(path) { read.replay(path, limit) } else { read.load_snapshot(path) };
            result.map_err(error_at(path))?;
            return Ok(read);
        }

        let files = list_sorted_files(path).map_err(error_at(path))?;
        let newest_snapshot = files.iter().rfind(|path| {
            snapshot_id(path).is_some_and(|(end, _)| end > Offset::ZERO && end <= limit)
        });
        match newest_snapshot {
            Some(snapshot) => read.load_snapshot(snapshot).map_err(error_at(snapshot))?,
            None => check_limit_is_retained(&files, limit)?,
        }

        for log in files.iter().filter(|path| is_log(path)) {
            read.replay(log, limit).map_err(error_at(log))?;
        }
        Ok(read)
    }

    fn load_snapshot(&mut self, path: &Path) -> io::Result<()> {
        let (end, epoch) = snapshot_id(path).unwrap_or_default();
        let mut loader = SnapshotLoader::new(end, epoch);
        let corruption = try_walk_batches(path, |batch, valid| {
            if !valid || batch.header().attributes.is_control() {
                return Ok(());
            }
            self.last_timestamp = batch.header().max_timestamp;
            records(batch)?.iter().try_for_each(|record| loader.add(record).map_err(invalid_data))
        })?;
        self.image = loader.finish();
        corruption.map_or(Ok(()), |reason| Err(invalid_data(reason)))
    }

    /// Applies a segment's batches from the image's end offset up to `limit`. An incomplete last batch is ignored,
    /// because a running node may still be writing it.
    fn replay(&mut self, path: &Path, limit: Offset) -> io::Result<()> {
        let apply = |batch: &Batch, valid: bool| {
            let header = batch.header();
            let end = self.image.end();
            let base = header.base_offset;
            let epoch = header.leader_epoch.unwrap_or_default();
            if base < end || limit < header.next_offset() {
                return Ok(());
            }
            self.last_timestamp = header.max_timestamp;
            if !valid {
                Err(invalid_data(format!("the batch at offset {base} is corrupt")))
            } else if end < base {
                Err(invalid_data(format!(
                    "the records from offset {end} to just before {base} are missing"
                )))
            } else if header.attributes.is_control() {
                self.image.advance(header.next_offset(), epoch);
                Ok(())
            } else {
                self.image.apply_batch(base, epoch, &records(batch)?).map_err(invalid_data)
            }
        };
        try_walk_batches(path, apply).map(drop)
    }
}

/// The files in `__cluster_metadata-0` if `dir` contains that directory, and otherwise those in `dir`.
fn list_sorted_files(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let inner = dir.join("__cluster_metadata-0");
    let dir = if inner.is_dir() { &inner } else { dir };

    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir)? {
        files.push(entry?.path());
    }
    files.sort();
    Ok(files)
}

/// Fails if the start of the log has been deleted in favour of a snapshot that ends after `limit`.
fn check_limit_is_retained(files: &[PathBuf], limit: Offset) -> Result<(), UnusableFile> {
    let mut snapshots = files.iter().filter_map(|path| snapshot_id(path));

    if let Some((oldest, _)) = snapshots.find(|(end, _)| *end > limit)
        && let Some(first_log) = files.iter().find(|path| is_log(path))
        && !first_log.ends_with("00000000000000000000.log")
    {
        let text =
            format!("offset {limit} is before the oldest snapshot; choose {oldest} or later");
        let error = io::Error::new(io::ErrorKind::NotFound, text);
        return Err(UnusableFile { path: first_log.clone(), error });
    }
    Ok(())
}

fn is_log(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "log")
}

fn error_at(path: &Path) -> impl FnOnce(io::Error) -> UnusableFile {
    move |error| UnusableFile { path: path.to_owned(), error }
}

/// Parses the end offset and epoch from a snapshot's file name.
fn snapshot_id(path: &Path) -> Option<(Offset, LeaderEpoch)> {
    let (end, epoch) = path.file_name()?.to_str()?.strip_suffix(".checkpoint")?.split_once('-')?;
    Some((Offset(end.parse().ok()?), LeaderEpoch(epoch.parse().ok()?)))
}

/// Like [`walk_batches`], but stops calling `each` after its first error.
fn try_walk_batches(
    path: &Path,
    mut each: impl FnMut(&Batch, bool) -> io::Result<()>,
) -> io::Result<Option<String>> {
    let mut result = Ok(());
    let corruption = walk_batches(std::fs::read(path)?.into(), |_, batch, valid| {
        if result.is_ok() {
            result = each(batch, valid);
        }
    });
    result.map(|()| corruption)
}

fn records(batch: &Batch) -> io::Result<Vec<Record>> {
    let records = batch.records(&DecompressLimits::default()).map_err(invalid_data)?;
    records
        .map(|record| {
            Record::decode(record.map_err(invalid_data)?.value.unwrap_or_default())
                .map_err(invalid_data)
        })
        .collect()
}

fn invalid_data(reason: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_string())
}
