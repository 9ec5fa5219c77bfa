//! A temporary directory that is deleted on drop, unless the test panics or `OTTLA_KEEP` is set.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result};

static NEXT_ID: AtomicU32 = AtomicU32::new(0);

/// A unique directory, by default under the system's temporary directory.
#[derive(Debug)]
pub struct TempDir {
    path: PathBuf,
}

impl TempDir {
    /// Creates a directory whose name includes `name`.
    pub fn new(name: &str) -> Result<Self> {
        Self::new_in(&std::env::temp_dir(), name)
    }

    /// Like [`Self::new`], under `parent`.
    pub fn new_in(parent: &Path, name: &str) -> Result<Self> {
        let number = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let path = parent.join(format!("ottla-{name}-{}-{number}", std::process::id()));
        // Delete a leftover directory of an earlier process with the same pid.
        if path.exists() {
            std::fs::remove_dir_all(&path)?;
        }
        std::fs::create_dir_all(&path).with_context(|| path.display().to_string())?;
        Ok(Self { path })
    }

    /// The directory's path.
    pub fn path(&self) -> &Path {
        &self.path
    }
}

impl Drop for TempDir {
    fn drop(&mut self) {
        if std::thread::panicking() || std::env::var_os("OTTLA_KEEP").is_some() {
            eprintln!("kept temporary directory {}", self.path.display());
            return;
        }
        std::fs::remove_dir_all(&self.path).ok();
    }
}
