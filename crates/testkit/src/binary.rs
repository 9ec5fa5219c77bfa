//! Finds the `ottla` binary for the running tests.

use std::path::PathBuf;
use std::process::Command;
use std::sync::OnceLock;

use anyhow::{Context, Result, bail};

static OVERRIDE: OnceLock<PathBuf> = OnceLock::new();

/// Makes [`ottla_binary`] return `path` for the rest of this process; only the first call has an effect.
pub fn set_ottla_binary(path: PathBuf) {
    OVERRIDE.get_or_init(|| path);
}

/// Selects `built`, the binary that cargo built with the calling test, unless `OTTLA_BIN` names another one. Returns
/// the selected binary.
pub fn select_ottla_binary(built: &str) -> PathBuf {
    let select = || std::env::var_os("OTTLA_BIN").map_or_else(|| built.into(), PathBuf::from);
    OVERRIDE.get_or_init(select).clone()
}

/// The path of the binary: the one set by [`set_ottla_binary`], else `OTTLA_BIN`, else built once with cargo into this
/// test's target directory.
pub fn ottla_binary() -> Result<PathBuf> {
    static BUILT: OnceLock<std::result::Result<PathBuf, String>> = OnceLock::new();
    if let Some(path) = OVERRIDE.get() {
        return Ok(path.clone());
    }
    if let Some(path) = std::env::var_os("OTTLA_BIN") {
        return Ok(path.into());
    }
    let built = BUILT.get_or_init(|| build().map_err(|e| format!("{e:#}")));
    built.clone().map_err(anyhow::Error::msg)
}

/// The target directory that contains the running test binary (`target/debug/deps/name`).
pub(crate) fn target_dir() -> PathBuf {
    let test_binary = std::env::current_exe().unwrap_or_default();
    let profile = test_binary.ancestors().find(|a| a.join("deps").is_dir() || a.ends_with("debug"));
    profile.and_then(|p| p.parent()).map_or_else(|| PathBuf::from("target"), PathBuf::from)
}

fn build() -> Result<PathBuf> {
    let target = target_dir();
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let status = Command::new(cargo)
        .args(["build", "--quiet", "--package", "ottla-server", "--bin", "ottla"])
        .current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../.."))
        .env("CARGO_TARGET_DIR", &target)
        .status()
        .context("failed to start cargo")?;
    let path = target.join("debug/ottla");
    if !status.success() || !path.is_file() {
        bail!("cargo failed to build {}", path.display());
    }
    Ok(path)
}
