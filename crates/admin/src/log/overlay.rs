//! A storage that reads the file system and keeps its changes in memory, to replay a journal without writing.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use ottla_log::storage::DirEntry;
use ottla_log::{FsStorage, Storage, StorageFile};
use ottla_sys::threads::Mutex;

const PAGE_SIZE: usize = 4096;

/// The changed paths; `None` for a removed one.
type Changes = Arc<Mutex<BTreeMap<PathBuf, Option<ChangedFile>>>>;

/// It supports what a replay needs: new files are not listed, and only they can be renamed.
#[derive(Debug, Default)]
pub(super) struct OverlayStorage {
    disk: FsStorage,
    changes: Changes,
}

#[derive(Debug, Default)]
struct ChangedFile {
    len: u64,
    /// How many bytes of the file on disk have not been truncated.
    original_len: u64,
    /// The written pages, by position. Their bytes from `len` on are zero.
    pages: BTreeMap<u64, Vec<u8>>,
}

#[derive(Debug)]
pub(super) struct OverlayFile {
    path: PathBuf,
    original: Option<File>,
    changes: Changes,
}

impl Storage for OverlayStorage {
    type File = OverlayFile;
    type Lock = Option<File>;

    fn open(&self, path: &Path) -> io::Result<OverlayFile> {
        let original = match self.changes.lock().get(path) {
            Some(None) => return Err(ErrorKind::NotFound.into()),
            Some(Some(changed)) if changed.original_len == 0 => None,
            _ => Some(File::open(path)?),
        };

        Ok(OverlayFile { path: path.to_owned(), original, changes: self.changes.clone() })
    }

    fn create(&self, path: &Path) -> io::Result<OverlayFile> {
        self.changes.lock().insert(path.to_owned(), Some(ChangedFile::default()));
        self.open(path)
    }

    fn create_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, path: &Path) -> io::Result<Vec<DirEntry>> {
        let changes = self.changes.lock();
        let is_removed = |path: &Path| matches!(changes.get(path), Some(None));
        if is_removed(path) {
            return Err(ErrorKind::NotFound.into());
        }

        let mut entries = self.disk.list(path)?;
        entries.retain(|it| !is_removed(&it.path));
        for entry in &mut entries {
            if let Some(Some(changed)) = changes.get(&entry.path) {
                entry.len = changed.len;
            }
        }

        Ok(entries)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut changes = self.changes.lock();
        let new = changes.get_mut(from).and_then(|it| it.take_if(|it| it.original_len == 0));
        changes.insert(to.to_owned(), Some(new.ok_or(ErrorKind::Unsupported)?));

        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.changes.lock().insert(path.to_owned(), None);
        Ok(())
    }

    fn remove_dir_all(&self, path: &Path) -> io::Result<()> {
        self.remove_file(path)
    }

    fn sync_dir(&self, _: &Path) -> io::Result<()> {
        Ok(())
    }

    fn lock(&self, path: &Path) -> io::Result<Option<Self::Lock>> {
        match self.disk.lock(path) {
            Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => Ok(Some(None)),
            locked => Ok(locked?.map(Some)),
        }
    }

    fn link_target(&self, path: &Path) -> io::Result<Option<PathBuf>> {
        self.disk.link_target(path)
    }
}

/// The position of the page that contains `position`, and the index within that page.
fn locate(position: u64) -> (u64, usize) {
    let index = position % PAGE_SIZE as u64;
    (position - index, clamp(index, PAGE_SIZE))
}

fn clamp(len: u64, limit: usize) -> usize {
    usize::try_from(len).map_or(limit, |len| len.min(limit))
}

impl OverlayFile {
    fn original(&self) -> io::Result<&File> {
        self.original.as_ref().ok_or_else(|| ErrorKind::NotFound.into())
    }

    /// Reads the bytes that are still on the disk, followed by zeros.
    fn read_original(
        &self,
        changed: &ChangedFile,
        buffer: &mut [u8],
        position: u64,
    ) -> io::Result<()> {
        let len = clamp(changed.original_len.saturating_sub(position), buffer.len());
        let (original, rest) = buffer.split_at_mut(len);
        rest.fill(0);
        if original.is_empty() {
            return Ok(());
        }

        std::os::unix::fs::FileExt::read_exact_at(self.original()?, original, position)
    }

    fn change(&self, apply: impl FnOnce(&mut ChangedFile) -> io::Result<()>) -> io::Result<()> {
        let mut changes = self.changes.lock();
        if !changes.contains_key(&self.path) {
            let len = self.original()?.len()?;
            let unchanged = ChangedFile { len, original_len: len, pages: BTreeMap::new() };
            changes.insert(self.path.clone(), Some(unchanged));
        }

        apply(changes.get_mut(&self.path).and_then(Option::as_mut).ok_or(ErrorKind::NotFound)?)
    }
}

#[expect(clippy::indexing_slicing, reason = "every index is clamped to its page or buffer")]
impl StorageFile for OverlayFile {
    fn read_at(&self, buffer: &mut [u8], position: u64) -> io::Result<usize> {
        let changes = self.changes.lock();
        let Some(Some(changed)) = changes.get(&self.path) else {
            return self.original()?.read_at(buffer, position);
        };

        let len = clamp(changed.len.saturating_sub(position), buffer.len());
        self.read_original(changed, &mut buffer[..len], position)?;

        for (start, page) in changed.pages.range(locate(position).0..position + len as u64) {
            let source = &page[clamp(position.saturating_sub(*start), PAGE_SIZE)..];
            let target = &mut buffer[clamp(start.saturating_sub(position), len)..len];
            let shared = source.len().min(target.len());
            target[..shared].copy_from_slice(&source[..shared]);
        }

        Ok(len)
    }

    fn write_at(&self, parts: &[&[u8]], mut position: u64) -> io::Result<()> {
        let bytes = parts.concat();
        let mut rest = &bytes[..];

        self.change(|changed| {
            while !rest.is_empty() {
                let (start, index) = locate(position);
                let mut page = changed.pages.remove(&start).unwrap_or_default();
                if page.is_empty() {
                    page.resize(PAGE_SIZE, 0);
                    self.read_original(changed, &mut page, start)?;
                }

                position += io::Read::read(&mut rest, &mut page[index..])? as u64;
                changed.pages.insert(start, page);
                changed.len = changed.len.max(position);
            }

            Ok(())
        })
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.change(|changed| {
            changed.len = len;
            changed.original_len = changed.original_len.min(len);
            drop(changed.pages.split_off(&len));

            let (start, index) = locate(len);
            if let Some(page) = changed.pages.get_mut(&start) {
                page[index..].fill(0);
            }

            Ok(())
        })
    }

    fn len(&self) -> io::Result<u64> {
        match self.changes.lock().get(&self.path) {
            Some(Some(changed)) => Ok(changed.len),
            _ => self.original()?.len(),
        }
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }

    fn lend(_: &Arc<Self>) -> Option<Arc<File>> {
        None
    }
}

#[cfg(test)]
mod tests {
    use ottla_testkit::{Random, TempDir};

    use super::*;

    #[test]
    fn overlay_behaves_like_a_file_and_leaves_the_original_unchanged() {
        const SPAN: usize = 4 * PAGE_SIZE;

        let dir = TempDir::new("overlay").unwrap();
        let path = dir.path().join("original");

        for seed in 0..30 {
            let mut random = Random::new(seed);
            let original = random.bytes(SPAN - 100);
            std::fs::write(&path, &original).unwrap();

            let overlay = OverlayStorage::default();
            let model = FsStorage::default().create(&dir.path().join("model")).unwrap();
            model.write_at(&[&original], 0).unwrap();

            for _ in 0..20 {
                let file = overlay.open(&path).unwrap();
                let position = random.index(SPAN) as u64;
                let len = random.index(2 * PAGE_SIZE) + 1;
                let mut bytes = random.bytes(len);
                if random.once_in(3) {
                    file.set_len(position).unwrap();
                    model.set_len(position).unwrap();
                } else {
                    file.write_at(&[&bytes], position).unwrap();
                    model.write_at(&[&bytes], position).unwrap();
                }

                let from = random.index(SPAN) as u64;
                let mut expected = bytes.clone();
                let read = file.read_at(&mut bytes, from).unwrap();
                assert_eq!(read, model.read_at(&mut expected, from).unwrap(), "seed {seed}");
                assert!(bytes == expected, "seed {seed}");
            }

            assert!(std::fs::read(&path).unwrap() == original);
        }
    }
}
