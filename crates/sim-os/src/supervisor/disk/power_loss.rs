//! Replaces a disk's page cache with what has survived a power loss.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::os::unix::fs::{MetadataExt as _, symlink};
use std::path::{Path, PathBuf};

use anyhow::Result;
use nix::mount::MsFlags;

use super::file::Survival;
use super::{Disk, ErrorSequence, Inode, InodeKind, InodeNumber};
use crate::supervisor::sandbox::mount_tmpfs;

/// The inodes from before the power loss, by their old numbers.
struct Survivors {
    remaining: BTreeMap<InodeNumber, Inode>,
    restored: BTreeMap<InodeNumber, PathBuf>,
    survival: Survival,
}

impl Disk {
    pub(in crate::supervisor) fn lose_power(&mut self) -> Result<()> {
        // No change, some prefix of each directory's changes, or all changes.
        let percent = [0, 0, 20, 100][self.random.usize(..4)];
        let mut random = self.random.fork();
        self.commit_entries(|_, _| random.u32(..100) < percent);
        self.unsynced_entries.clear();
        self.errors = ErrorSequence::default();

        let modes = [
            Survival::Nothing,
            Survival::Nothing,
            Survival::Everything,
            Survival::Prefix,
            Survival::Pages,
        ];
        let mut survivors = Survivors {
            remaining: std::mem::take(&mut self.inodes),
            restored: BTreeMap::new(),
            survival: modes[self.random.usize(..modes.len())],
        };

        let root = self.root.clone();
        clear_directory(&root)?;

        // Deleted files can return beside the files that have taken their space. The disk then grows to be exactly full.
        mount_tmpfs(&root, 16 * self.capacity, MsFlags::MS_REMOUNT)?;
        self.restore(root.metadata()?.ino(), &root, &mut survivors)?;

        let space = rustix::fs::statvfs(&root)?;
        let used = (space.f_blocks - space.f_bfree) * space.f_frsize;
        mount_tmpfs(&root, self.capacity.max(used), MsFlags::MS_REMOUNT)
    }

    /// Creates an inode and its descendants at `path`, and returns its new number.
    fn restore(
        &mut self,
        old: InodeNumber,
        path: &Path,
        survivors: &mut Survivors,
    ) -> Result<InodeNumber> {
        let Some(mut inode) = survivors.remaining.remove(&old) else {
            fs::hard_link(&survivors.restored[&old], path)?;
            return Ok(path.symlink_metadata()?.ino());
        };
        survivors.restored.insert(old, path.to_owned());

        match &mut inode.kind {
            InodeKind::File(model) => {
                model.lose_power(survivors.survival, &mut self.random);
                model.load(&File::create_new(path)?)?;
            }
            InodeKind::Symlink(target) => symlink(target, path)?,
            InodeKind::Directory(entries) => {
                fs::create_dir_all(path)?;
                for (name, child) in entries {
                    *child = self.restore(*child, &path.join(name), survivors)?;
                }
            }
        }

        let new = path.symlink_metadata()?.ino();
        self.inodes.insert(new, inode);
        Ok(new)
    }
}

fn clear_directory(path: &Path) -> Result<()> {
    for entry in fs::read_dir(path)? {
        let entry = entry?;

        if entry.file_type()?.is_dir() {
            fs::remove_dir_all(entry.path())?;
        } else {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
