//! A temporary file tree that becomes a package. The output is reproducible, regardless of user and umask.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use ottla_testkit::TempDir;

use crate::{process, workspace};

pub(super) struct PackageTree(TempDir);

impl PackageTree {
    pub(super) fn new() -> Result<Self> {
        TempDir::new("package").map(Self)
    }

    pub(super) fn root(&self) -> &Path {
        self.0.path()
    }

    /// Returns the path of an entry, creating its parent directory.
    pub(super) fn entry_path(&self, name: &str) -> Result<PathBuf> {
        let path = self.root().join(name);
        std::fs::create_dir_all(path.parent().context("path has no parent directory")?)?;
        Ok(path)
    }

    pub(super) fn write(&self, name: &str, text: &str) -> Result<()> {
        Ok(std::fs::write(self.entry_path(name)?, text)?)
    }

    pub(super) fn link(&self, target: &str, name: &str) -> Result<()> {
        std::os::unix::fs::symlink(target, self.entry_path(name)?).with_context(|| name.to_owned())
    }

    /// Copies a file, or a directory recursively.
    pub(super) fn copy(&self, from: &Path, name: &str) -> Result<()> {
        process::run(Command::new("cp").arg("-RPT").arg(from).arg(self.entry_path(name)?))
    }

    /// Makes all entries world-readable and owner-writable.
    pub(super) fn set_modes(&self) -> Result<()> {
        process::run(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(self.root()))
    }

    /// Writes an archive in which root owns everything. The file extension selects the compression.
    pub(super) fn pack(&self, archive: PathBuf) -> Result<PathBuf> {
        self.set_modes()?;
        let mut names: Vec<_> =
            std::fs::read_dir(self.root())?.flatten().map(|entry| entry.file_name()).collect();
        names.sort();
        process::run(
            self.tar_command(&archive)
                .args(["--create", "--auto-compress", "--owner=0"])
                .args(names),
        )?;
        Ok(archive)
    }

    pub(super) fn tar_command(&self, archive: &Path) -> Command {
        let mut tar = Command::new("tar");
        tar.current_dir(self.root()).args([
            "--sort=name",
            "--numeric-owner",
            "--group=0",
            &format!("--mtime=@{}", source_date_epoch()),
        ]);
        tar.arg("--file").arg(archive);
        tar
    }
}

/// Returns the Unix timestamp for all files: `SOURCE_DATE_EPOCH`, or else the time of the last commit.
pub(super) fn source_date_epoch() -> String {
    let commit = || {
        process::capture_stdout(
            Command::new("git").args(["log", "-1", "--format=%ct"]).current_dir(workspace::root()),
        )
    };
    std::env::var("SOURCE_DATE_EPOCH")
        .or_else(|_| commit())
        .map_or_else(|_| "1".to_owned(), |text| text.trim().to_owned())
}

pub(super) fn sha256(file: &Path) -> Result<String> {
    let line =
        process::capture_stdout(Command::new("sha256sum").stdin(std::fs::File::open(file)?))?;
    Ok(line.split(' ').next().context("sha256sum printed no checksum")?.to_owned())
}
