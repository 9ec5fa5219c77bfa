//! The workspace metadata from cargo: packages, their dependencies and the target directory.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use serde_json::Value;

use crate::process;

/// The workspace as `cargo metadata` describes it.
pub(crate) struct Workspace {
    pub(crate) root: PathBuf,
    /// Cargo's target directory.
    pub(crate) target: PathBuf,
    /// Members, in the order of the root `Cargo.toml`.
    pub(crate) packages: Vec<Package>,
}

/// A workspace member.
pub(crate) struct Package {
    /// The package name without the `ottla-` prefix: `log` for `ottla-log`.
    pub(crate) short_name: String,
    pub(crate) name: String,
    /// The directory that contains its `Cargo.toml`.
    pub(crate) dir: PathBuf,
    pub(crate) is_publishable: bool,
    /// Direct dependencies of every kind.
    pub(crate) dependencies: Vec<Dependency>,
}

pub(crate) struct Dependency {
    pub(crate) name: String,
    pub(crate) dev: bool,
}

impl Workspace {
    /// Finds a member by its short or full name.
    pub(crate) fn package(&self, name: &str) -> Result<&Package> {
        let mut packages = self.packages.iter();
        packages.find(|package| package.short_name == name || package.name == name).with_context(
            || {
                let known =
                    Vec::from_iter(self.packages.iter().map(|package| package.short_name.as_str()));
                format!("unknown crate {name}; available crates: {}", known.join(", "))
            },
        )
    }

    /// The innermost member that contains this absolute path.
    pub(crate) fn package_of(&self, path: &Path) -> Option<&Package> {
        let containing = self.packages.iter().filter(|package| path.starts_with(&package.dir));
        containing.max_by_key(|package| &package.dir)
    }
}

/// Root of the repository: the parent of xtask's own directory.
pub(crate) fn root() -> PathBuf {
    let xtask_dir = Path::new(env!("CARGO_MANIFEST_DIR"));
    xtask_dir.parent().unwrap_or(xtask_dir).to_path_buf()
}

/// Reads the workspace from `cargo metadata`.
pub(crate) fn load() -> Result<Workspace> {
    let root = root();
    let text = process::capture_stdout(&mut process::cargo(
        &root,
        &["metadata", "--no-deps", "--format-version", "1"],
    ))?;
    parse(&root, &text)
}

fn parse(root: &Path, text: &str) -> Result<Workspace> {
    let json: Value =
        serde_json::from_str(text).context("the output of cargo metadata is not valid JSON")?;
    let target = json["target_directory"].as_str().context("no target_directory")?;
    let mut packages = Vec::new();
    for package in json["packages"].as_array().context("no packages")? {
        packages.push(parse_package(package)?);
    }
    Ok(Workspace { root: root.to_path_buf(), target: target.into(), packages })
}

fn parse_package(package: &Value) -> Result<Package> {
    let name = package["name"].as_str().context("package without name")?;
    let manifest = package["manifest_path"].as_str().context("package without manifest_path")?;
    let dir = Path::new(manifest)
        .parent()
        .context("manifest_path has no parent directory")?
        .to_path_buf();
    let dependencies =
        package["dependencies"].as_array().context("package without dependencies")?;
    Ok(Package {
        short_name: name.strip_prefix("ottla-").unwrap_or(name).to_string(),
        name: name.to_string(),
        dir,
        is_publishable: package["publish"].is_null(),
        dependencies: dependencies
            .iter()
            .map(|d| Dependency {
                name: d["name"].as_str().unwrap_or_default().to_string(),
                dev: d["kind"] == "dev",
            })
            .collect(),
    })
}

/// Directory of the fetched peers: `OTTLA_PEERS`, or `peers` in the target directory.
pub(crate) fn peers_dir(workspace: &Workspace) -> PathBuf {
    let configured = std::env::var_os("OTTLA_PEERS").filter(|p| !p.is_empty());
    // The path must be absolute, because test programs run in their crates' directories.
    configured.map_or_else(|| workspace.target.join("peers"), |p| workspace.root.join(p))
}
