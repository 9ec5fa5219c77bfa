//! Lists and reads the files of a partition, without locking or recovering it.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use ottla_cli_support::segment_file::{FileKind, walk_batches};
use ottla_record::Batch;

use crate::{Exit, Failure};

/// Returns `path` if it is a file, or else the dumpable files in that directory.
pub fn list_files(path: &Path) -> Result<Vec<PathBuf>, Failure> {
    if !path.is_dir() {
        return Ok(vec![path.to_owned()]);
    }

    let mut files = Vec::new();
    for entry in std::fs::read_dir(path)? {
        let file = entry?.path();
        if FileKind::from_path(&file).is_some() {
            files.push(file);
        }
    }
    files.sort();
    Ok(files)
}

/// Calls `visit` with the position of every batch in a file, the batch, and whether its checksum is valid. Returns a
/// description of the first corruption.
pub fn walk_segment(
    path: &Path,
    visit: impl FnMut(u64, &Batch, bool),
) -> Result<Option<String>, Failure> {
    Ok(walk_batches(read_file(path)?, visit))
}

/// Reads a whole file. A failure names the path.
pub fn read_file(path: &Path) -> Result<Bytes, Failure> {
    let to_failure = |error: std::io::Error| {
        let exit = match error.kind() {
            std::io::ErrorKind::NotFound => Exit::NotFound,
            _ => Exit::Failed,
        };
        Failure::new(exit, format!("{}: {error}", path.display()))
    };

    let mut data = Vec::new();
    File::open(path).and_then(|mut file| file.read_to_end(&mut data)).map_err(to_failure)?;
    Ok(Bytes::from(data))
}
