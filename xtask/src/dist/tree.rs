//! A temporary tree of files that becomes a package. The same files give the same bytes, for every user and umask.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};
use ottla_testkit::Folder;

use crate::{process, workspace};

pub(super) struct Tree(Folder);

impl Tree {
    pub(super) fn new() -> Result<Self> {
        Folder::new("package").map(Self)
    }

    pub(super) fn root(&self) -> &Path {
        self.0.path()
    }

    /// The path of an entry, whose folder is created.
    pub(super) fn place(&self, name: &str) -> Result<PathBuf> {
        let path = self.root().join(name);
        std::fs::create_dir_all(path.parent().context("no folder")?)?;
        Ok(path)
    }

    pub(super) fn write(&self, name: &str, text: &str) -> Result<()> {
        Ok(std::fs::write(self.place(name)?, text)?)
    }

    pub(super) fn link(&self, target: &str, name: &str) -> Result<()> {
        std::os::unix::fs::symlink(target, self.place(name)?).with_context(|| name.to_owned())
    }

    /// Copies a file, or a folder with all in it.
    pub(super) fn copy(&self, from: &Path, name: &str) -> Result<()> {
        process::run(Command::new("cp").arg("-RPT").arg(from).arg(self.place(name)?))
    }

    /// Makes all readable for all, and writable for its owner.
    pub(super) fn set_modes(&self) -> Result<()> {
        process::run(Command::new("chmod").args(["-R", "u=rwX,go=rX"]).arg(self.root()))
    }

    /// Writes an archive in which root owns everything; the ending of its name says how it is compressed.
    pub(super) fn pack(&self, archive: PathBuf) -> Result<PathBuf> {
        self.set_modes()?;
        let mut names: Vec<_> =
            std::fs::read_dir(self.root())?.flatten().map(|entry| entry.file_name()).collect();
        names.sort();
        process::run(
            self.tar(&archive).args(["--create", "--auto-compress", "--owner=0"]).args(names),
        )?;
        Ok(archive)
    }

    pub(super) fn tar(&self, archive: &Path) -> Command {
        let mut tar = Command::new("tar");
        tar.current_dir(self.root()).args([
            "--sort=name",
            "--numeric-owner",
            "--group=0",
            &format!("--mtime=@{}", date()),
        ]);
        tar.arg("--file").arg(archive);
        tar
    }
}

/// The time of all files in seconds since 1970: `SOURCE_DATE_EPOCH`, or that of the last commit.
pub(super) fn date() -> String {
    let commit = || {
        process::output(
            Command::new("git").args(["log", "-1", "--format=%ct"]).current_dir(workspace::root()),
        )
    };
    std::env::var("SOURCE_DATE_EPOCH")
        .or_else(|_| commit())
        .map_or_else(|_| "1".to_owned(), |text| text.trim().to_owned())
}

pub(super) fn sha256(file: &Path) -> Result<String> {
    let line = process::output(Command::new("sha256sum").stdin(std::fs::File::open(file)?))?;
    Ok(line.split(' ').next().context("no checksum")?.to_owned())
}
