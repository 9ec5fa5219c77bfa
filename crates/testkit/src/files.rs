//! Lists and copies files without external programs, which the simulated kernel cannot run.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};

/// Copies a file, or merges a directory into `to`. Follows symbolic links, and keeps the modification times of files.
pub fn copy_tree(from: &Path, to: &Path) -> Result<()> {
    if !from.is_dir() {
        fs::copy(from, to).with_context(|| format!("failed to copy {}", from.display()))?;
        return Ok(fs::File::open(to)?.set_modified(from.metadata()?.modified()?)?);
    }

    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        copy_tree(&from.join(&name), &to.join(&name))?;
    }
    Ok(())
}

/// The entries of a directory whose names end with `suffix`, sorted.
pub fn matching_files(dir: &Path, suffix: &str) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(dir).with_context(|| dir.display().to_string())?;
    let mut paths = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;

    paths.retain(|path| path.to_string_lossy().ends_with(suffix));
    paths.sort();
    Ok(paths)
}

/// All files and directories below `dir`, sorted. An unreadable directory counts as empty: a node may be deleting it.
pub fn paths_below(dir: &Path) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for path in matching_files(dir, "").unwrap_or_default() {
        paths.push(path.clone());
        if path.is_dir() {
            paths.extend(paths_below(&path));
        }
    }
    paths
}

/// Like [`paths_below`], without the directories.
pub fn files_below(dir: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    paths_below(dir).into_iter().filter(|path| path.is_file())
}
