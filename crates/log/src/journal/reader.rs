//! Reads the entries of the journal files, and distinguishes a torn last frame from corruption.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use ottla_types::Uuid;

use super::frame::{ALIGNMENT, Entry, HEADER_LEN, Header, VERSION, parse_entries};
use crate::directory::DirectoryError;
use crate::storage::{Storage, StorageFile, read_full};

/// Calls `visit` for every entry in write order, with the entry's index counted across all files.
pub(super) fn for_each_entry<S: Storage>(
    storage: &S,
    files: &[(u64, PathBuf)],
    id: Option<Uuid>,
    mut visit: impl FnMut(u64, Entry) -> Result<(), DirectoryError>,
) -> Result<(), DirectoryError> {
    let mut entry_index = 0;
    for (file_number, path) in files {
        let opened = storage.open(path);
        let opened =
            opened.map_err(|source| DirectoryError::Disk { path: path.clone(), source })?;
        let mut frames = FrameReader {
            file: &opened,
            path,
            number: *file_number,
            id,
            first: None,
            position: 0,
            next: 0,
        };

        while let Some(payload) = frames.next()? {
            let entries = parse_entries(payload)
                .map_err(|error| frames.malformed_file_error(&error.to_string()))?;
            for entry in entries {
                visit(entry_index, entry)?;
                entry_index += 1;
            }
        }
    }

    Ok(())
}

/// Reads the frames of one file.
struct FrameReader<'a, F> {
    file: &'a F,
    path: &'a Path,
    number: u64,
    id: Option<Uuid>,
    /// The header of the file's first frame, once it has been read.
    first: Option<Header>,
    position: u64,
    next: u64,
}

impl<F: StorageFile> FrameReader<'_, F> {
    /// The payload of the next frame; `None` at the end, where a power failure may have left a torn frame.
    fn next(&mut self) -> Result<Option<Bytes>, DirectoryError> {
        let frame = self.read(self.position)?.filter(|(header, _)| header.frame == self.next);
        let Some((header, payload)) = frame else { return self.check_end().map(|()| None) };
        self.check_frame_origin(&header)?;
        self.first.get_or_insert(header);
        self.position += header.padded_len();
        self.next += 1;
        Ok(Some(payload))
    }

    /// Reads the frame at a position, if it is complete.
    fn read(&self, position: u64) -> Result<Option<(Header, Bytes)>, DirectoryError> {
        let disk_error = |source| DirectoryError::Disk { path: self.path.to_path_buf(), source };
        let mut head = [0; HEADER_LEN];
        read_full(self.file, &mut head, position).map_err(disk_error)?;
        let header = Header::parse(&head).filter(|header| self.may_be_frame(header, position));
        let Some(header) = header else { return Ok(None) };
        let mut frame = vec![0; HEADER_LEN + header.len];
        read_full(self.file, &mut frame, position).map_err(disk_error)?;
        Ok(header
            .checksum_matches(&frame)
            .then(|| (header, Bytes::from(frame).slice(HEADER_LEN..))))
    }

    // A reused file still contains old records after its last frame, and a record value could be crafted to look like a
    // frame. Producers do not know the directory id, so comparing it rules out such a forgery.
    fn may_be_frame(&self, header: &Header, position: u64) -> bool {
        let directory = self.first.map(|first| first.directory).or(self.id);
        header.file == self.number
            && (position == 0 || directory.is_none_or(|id| id == header.directory))
    }

    fn check_frame_origin(&self, header: &Header) -> Result<(), DirectoryError> {
        let Header { version, directory, .. } = *header;
        if version > VERSION {
            let reason = format!(
                "unsupported journal version {version}: start the newer release that wrote it"
            );
            return Err(self.malformed_file_error(&reason));
        }
        if self.id.is_some_and(|id| id != directory) {
            let reason = format!(
                "the journal belongs to the log directory with id {directory}: move it back there"
            );
            return Err(self.malformed_file_error(&reason));
        }
        Ok(())
    }

    // Checks that the missing or invalid frame at `position` is the end of the file. Each frame is written only after
    // the previous one was synced, so a later valid frame proves corruption rather than a torn write.
    fn check_end(&self) -> Result<(), DirectoryError> {
        let disk_error = |source| DirectoryError::Disk { path: self.path.to_path_buf(), source };
        let len = self.file.len().map_err(disk_error)?;
        let mut position = self.position + ALIGNMENT;
        while position < len {
            if self.read(position)?.is_some_and(|(header, _)| self.next < header.frame) {
                let reason = format!(
                    "the journal file is corrupt at byte {} and contains acknowledged records: restore it, or \
                     move it away to start without them",
                    self.position
                );
                return Err(self.malformed_file_error(&reason));
            }
            position += ALIGNMENT;
        }
        Ok(())
    }

    fn malformed_file_error(&self, reason: &str) -> DirectoryError {
        DirectoryError::Malformed { path: self.path.to_path_buf(), reason: reason.to_owned() }
    }
}
