//! The destination of an output. A file is opened before the run, so that a bad path does not waste a run, but keeps
//! its contents until there is something to replace them with.

use std::fs::{File, Metadata};
use std::io::{self, Write};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use flate2::write::GzEncoder;

/// A file, gzipped if its name ends in `.gz`, or standard output.
pub(super) struct Sink {
    name: String,
    /// `None` for standard output.
    file: Option<File>,
    gzip: Option<GzEncoder<Vec<u8>>>,
    is_new: bool,
    is_written: bool,
}

impl Sink {
    pub(super) fn open(name: &str) -> Result<Self, String> {
        let is_new = name != "-" && std::fs::symlink_metadata(name).is_err();
        let open = || File::options().write(true).create(true).truncate(false).open(name);
        let file = (name != "-")
            .then(open)
            .transpose()
            .map_err(|error| format!("failed to create {name}: {error}"))?;
        let is_gzip = name.to_lowercase().ends_with(".gz");
        let gzip = is_gzip.then(|| GzEncoder::new(Vec::new(), flate2::Compression::fast()));
        Ok(Self { name: name.to_owned(), file, gzip, is_new, is_written: false })
    }

    pub(super) fn write(&mut self, text: &str, is_last: bool) -> Result<(), String> {
        self.try_write(text.as_bytes(), is_last)
            .map_err(|error| format!("{} is incomplete: {error}", self.name))
    }

    fn try_write(&mut self, bytes: &[u8], is_last: bool) -> io::Result<()> {
        let Some(file) = &mut self.file else {
            let mut stdout = io::stdout().lock();
            return stdout.write_all(bytes).and_then(|()| stdout.flush());
        };
        if !std::mem::replace(&mut self.is_written, true) && file.metadata()?.is_file() {
            file.set_len(0)?;
        }
        let Some(gzip) = &mut self.gzip else { return file.write_all(bytes) };
        gzip.write_all(bytes)?;
        if is_last {
            gzip.try_finish()?;
        }
        file.write_all(&std::mem::take(gzip.get_mut()))
    }
}

impl Drop for Sink {
    fn drop(&mut self) {
        if self.is_new && !self.is_written {
            // The run has already failed for another reason, and at worst an empty file remains.
            let _ = std::fs::remove_file(&self.name);
        }
    }
}

/// Whether two paths lead to the same regular file, through any kind of link.
pub(super) fn is_same_file(one: impl AsRef<Path>, other: impl AsRef<Path>) -> bool {
    let id =
        |path: &Path| path.metadata().ok().filter(Metadata::is_file).map(|it| (it.dev(), it.ino()));
    id(one.as_ref()).is_some_and(|it| id(other.as_ref()) == Some(it))
}
