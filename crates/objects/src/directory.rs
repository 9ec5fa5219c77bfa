//! What a directory needs beyond `object_store`: a check that it is still there, fast reads, and removal of unfinished
//! files.

use std::ops::Range;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use ottla_tier::StoreError;

use crate::listing::list_files;

#[derive(Clone, Debug)]
pub(crate) struct Directory {
    root: PathBuf,
    /// The device and inode of the root.
    identity: (u64, u64),
}

fn identity(root: &Path) -> Option<(u64, u64)> {
    std::fs::metadata(root).ok().filter(|it| it.is_dir()).map(|it| (it.dev(), it.ino()))
}

/// Reads a range of an object's file. `object_store` is optimized for size, and would clear its buffer byte by byte, which
/// takes a third of a replay's CPU time.
pub(crate) async fn read_file(file: std::fs::File, range: Range<u64>) -> std::io::Result<Bytes> {
    let read = move || {
        let len = usize::try_from(range.end - range.start).map_err(std::io::Error::other)?;
        let mut bytes = vec![0; len];
        file.read_exact_at(&mut bytes, range.start)?;
        Ok(bytes.into())
    };
    tokio::task::spawn_blocking(read).await?
}

impl Directory {
    pub(crate) fn open(root: &str) -> Option<Self> {
        Some(Self { identity: identity(root.as_ref())?, root: root.into() })
    }

    /// Fails if the directory is gone or unmounted. Uploads would otherwise succeed, into a new local directory.
    pub(crate) async fn check(&self) -> Result<(), StoreError> {
        self.remove_unfinished(Vec::new()).await
    }

    pub(crate) async fn list(&self, prefix: &str) -> Result<Vec<String>, StoreError> {
        self.check().await?;

        let root = self.root.clone();
        let prefix = prefix.to_owned();
        let listed = tokio::task::spawn_blocking(move || list_files(&root, &prefix)).await;
        listed.map_err(|error| StoreError::Failed(error.to_string()))?
    }

    /// Checks the directory, and removes the temporary files that interrupted uploads of these keys have left.
    pub(crate) async fn remove_unfinished(&self, keys: Vec<String>) -> Result<(), StoreError> {
        let Self { root, identity: expected } = self.clone();
        let remove = move || {
            if identity(&root) != Some(expected) {
                let advice = "mount it again, or restart the broker if it was replaced on purpose";
                return Err(format!(
                    "{} is not the directory that it was at startup; {advice}",
                    root.display()
                ));
            }

            // `object_store` numbers the temporary files of a key from 1, and each key is uploaded once.
            keys.iter().map(|key| root.join(format!("{key}#1"))).try_for_each(|path| {
                match std::fs::remove_file(&path) {
                    Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                        Err(format!("failed to delete {}: {error}", path.display()))
                    }
                    _ => Ok(()),
                }
            })
        };

        let removed = tokio::task::spawn_blocking(remove).await;
        removed.unwrap_or_else(|error| Err(error.to_string())).map_err(StoreError::Failed)
    }
}
