//! Packages crates as a registry would serve them, and unpacks them outside the workspace.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::process;
use crate::workspace::{Package, Workspace};

/// Returns the selected packages and their transitive dependencies in this workspace, in workspace order.
pub(super) fn with_dependencies<'a>(
    workspace: &'a Workspace,
    selected: &[&'a Package],
) -> Vec<&'a Package> {
    let mut names: Vec<&str> = selected.iter().map(|package| package.name.as_str()).collect();
    let mut at = 0;
    while let Some(name) = names.get(at).copied() {
        let package = workspace.packages.iter().find(|package| package.name == name);
        for dependency in
            package.into_iter().flat_map(|p| &p.dependencies).filter(|dependency| !dependency.dev)
        {
            if !names.contains(&dependency.name.as_str()) {
                names.push(&dependency.name);
            }
        }
        at += 1;
    }
    workspace.packages.iter().filter(|package| names.contains(&package.name.as_str())).collect()
}

/// Packages and unpacks the crates, and returns the `[patch]` section that substitutes them for the registry's.
pub(super) fn unpack(workspace: &Workspace, needed: &[&Package], dir: &Path) -> Result<String> {
    // Includes uncommitted files. Verification is skipped, because the example programs build the packages anyway.
    let arguments = ["package", "--quiet", "--allow-dirty", "--no-verify", "--exclude-lockfile"];
    let mut command = process::cargo(&workspace.root, &arguments);
    needed.iter().for_each(|package| _ = command.args(["--package", &package.name]));
    process::run(&mut command)?;
    let staging_dir = dir.with_extension("new");
    let mut patches = "[patch.crates-io]\n".to_owned();
    for package in needed {
        std::fs::create_dir_all(&staging_dir)?;
        let stem = format!("{}-{}", package.name, env!("CARGO_PKG_VERSION"));
        let packed = workspace.target.join("package").join(format!("{stem}.crate"));
        process::run(Command::new("tar").arg("-xzf").arg(&packed).arg("-C").arg(&staging_dir))?;
        ensure!(staging_dir.join(&stem).join("LICENSE").is_file(), "{stem} has no LICENSE");
        sync_directory(&staging_dir.join(&stem), &dir.join(&stem))?;
        patches.push_str(&format!("{} = {{ path = {:?} }}\n", package.name, dir.join(&stem)));
        std::fs::remove_dir_all(&staging_dir)?;
    }
    Ok(patches)
}

/// Makes `old` identical to `new`. Only changed files are rewritten, so cargo rebuilds only changed crates. Unpacking
/// over `old` would hide changes from cargo, because packaged files have a fixed modification time.
fn sync_directory(new: &Path, old: &Path) -> Result<()> {
    std::fs::create_dir_all(old)?;
    for entry in std::fs::read_dir(old)? {
        let entry = entry?;
        if new.join(entry.file_name()).exists() {
            continue;
        }
        if entry.file_type()?.is_dir() {
            std::fs::remove_dir_all(entry.path())?;
        } else {
            std::fs::remove_file(entry.path())?;
        }
    }
    for entry in std::fs::read_dir(new)? {
        let entry = entry?;
        let destination = old.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            sync_directory(&entry.path(), &destination)?;
        } else {
            write_if_changed(&destination, &std::fs::read(entry.path())?)?;
        }
    }
    Ok(())
}

pub(super) fn write_if_changed(path: &Path, content: &[u8]) -> Result<()> {
    if std::fs::read(path).is_ok_and(|old| old == content) {
        return Ok(());
    }
    std::fs::write(path, content).with_context(|| path.display().to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::workspace::Dependency;

    #[test]
    fn includes_transitive_dependencies_except_dev() {
        let package = |short: &str, uses: &[(&str, bool)]| Package {
            short_name: short.into(),
            name: format!("ottla-{short}"),
            dir: "/".into(),
            is_publishable: true,
            dependencies: uses
                .iter()
                .map(|(name, dev)| Dependency { name: (*name).into(), dev: *dev })
                .collect(),
        };
        let packages = vec![
            package("types", &[]),
            package("net", &[("ottla-types", false)]),
            package("record", &[("ottla-types", false)]),
            package("log", &[("ottla-record", false), ("bytes", false), ("ottla-net", true)]),
        ];
        let workspace = Workspace { root: "/".into(), target: "/".into(), packages };
        let found = with_dependencies(&workspace, &[&workspace.packages[3]]);
        let names: Vec<&str> = found.iter().map(|package| package.short_name.as_str()).collect();
        assert_eq!(names, ["types", "record", "log"]);
    }

    #[test]
    fn sync_leaves_unchanged_files_untouched() {
        let dir = ottla_testkit::TempDir::new("update").unwrap();
        let (new, old) = (dir.path().join("new"), dir.path().join("old"));
        for (file, text) in [("new/a", "1"), ("new/sub/b", "2"), ("old/a", "1"), ("old/c/d", "3")] {
            let path = dir.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        let time = || old.join("a").metadata().unwrap().modified().unwrap();
        let before = time();
        sync_directory(&new, &old).unwrap();
        assert_eq!(time(), before);
        assert_eq!(std::fs::read(old.join("sub/b")).unwrap(), b"2");
        assert!(!old.join("c").exists());
    }
}
