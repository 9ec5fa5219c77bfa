//! Packages crates as a registry would serve them, and unpacks them outside the workspace.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::process;
use crate::workspace::{Package, Workspace};

/// Returns the selected packages and their transitive dependencies in this workspace, in workspace order.
pub(super) fn needed<'a>(workspace: &'a Workspace, chosen: &[&'a Package]) -> Vec<&'a Package> {
    let mut names: Vec<&str> = chosen.iter().map(|package| package.name.as_str()).collect();
    let mut at = 0;
    while let Some(name) = names.get(at).copied() {
        let package = workspace.packages.iter().find(|package| package.name == name);
        for used in package.into_iter().flat_map(|p| &p.dependencies).filter(|used| !used.dev) {
            if !names.contains(&used.name.as_str()) {
                names.push(&used.name);
            }
        }
        at += 1;
    }
    workspace.packages.iter().filter(|package| names.contains(&package.name.as_str())).collect()
}

/// Packages and unpacks the crates, and returns the `[patch]` section that substitutes them for the registry's.
pub(super) fn unpack(workspace: &Workspace, needed: &[&Package], folder: &Path) -> Result<String> {
    // Includes uncommitted files. Verification is skipped, because the example programs build the packages anyway.
    let arguments = ["package", "--quiet", "--allow-dirty", "--no-verify", "--exclude-lockfile"];
    let mut command = process::cargo(&workspace.root, &arguments);
    needed.iter().for_each(|package| _ = command.args(["--package", &package.name]));
    process::run(&mut command)?;
    let fresh = folder.with_extension("new");
    let mut patches = "[patch.crates-io]\n".to_owned();
    for package in needed {
        std::fs::create_dir_all(&fresh)?;
        let stem = format!("{}-{}", package.name, env!("CARGO_PKG_VERSION"));
        let packed = workspace.target.join("package").join(format!("{stem}.crate"));
        process::run(Command::new("tar").arg("-xzf").arg(&packed).arg("-C").arg(&fresh))?;
        ensure!(fresh.join(&stem).join("LICENSE").is_file(), "{stem} has no LICENSE");
        update(&fresh.join(&stem), &folder.join(&stem))?;
        patches.push_str(&format!("{} = {{ path = {:?} }}\n", package.name, folder.join(&stem)));
        std::fs::remove_dir_all(&fresh)?;
    }
    Ok(patches)
}

/// Makes `old` identical to `new`. Unchanged files keep their modification time, which cargo uses to decide what to
/// recompile; the files in a package all have the same timestamp.
fn update(new: &Path, old: &Path) -> Result<()> {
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
        let place = old.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            update(&entry.path(), &place)?;
        } else {
            write_if_changed(&place, &std::fs::read(entry.path())?)?;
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
    fn packages_come_with_what_they_need() {
        let package = |short: &str, uses: &[(&str, bool)]| Package {
            short: short.into(),
            name: format!("ottla-{short}"),
            folder: "/".into(),
            published: true,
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
        let found = needed(&workspace, &[&workspace.packages[3]]);
        let names: Vec<&str> = found.iter().map(|package| package.short.as_str()).collect();
        assert_eq!(names, ["types", "record", "log"]);
    }

    #[test]
    fn an_update_leaves_what_did_not_change() {
        let folder = ottla_testkit::Folder::new("update").unwrap();
        let (new, old) = (folder.path().join("new"), folder.path().join("old"));
        for (file, text) in [("new/a", "1"), ("new/sub/b", "2"), ("old/a", "1"), ("old/c/d", "3")] {
            let path = folder.path().join(file);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        let time = || old.join("a").metadata().unwrap().modified().unwrap();
        let before = time();
        update(&new, &old).unwrap();
        assert_eq!(time(), before);
        assert_eq!(std::fs::read(old.join("sub/b")).unwrap(), b"2");
        assert!(!old.join("c").exists());
    }
}
