//! Builds the Debian package from `packaging/debian`, with the program installed under `/usr`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::tree::{PackageTree, source_date_epoch};
use super::{GLIBC, PackageContents, VERSION};
use crate::{process, workspace};

pub(super) fn pack(contents: &PackageContents<'_>, out: &Path) -> Result<PathBuf> {
    let (tree, architecture) = (PackageTree::new()?, contents.architecture);
    tree.copy(&workspace::root().join("packaging/debian"), ".")?;
    contents.install(&tree, "usr")?;
    let size = process::capture_stdout(
        Command::new("du").args(["-sk", "--apparent-size"]).arg(tree.root()),
    )?;
    let control = std::fs::read_to_string(tree.entry_path("DEBIAN/control")?)?;
    let fields = [
        ("@VERSION@", VERSION),
        ("@ARCHITECTURE@", architecture),
        ("@GLIBC@", GLIBC),
        ("@KIB@", size.split('\t').next().unwrap_or("0")),
    ];
    tree.write(
        "DEBIAN/control",
        &fields.iter().fold(control, |text, (name, value)| text.replace(name, value)),
    )?;
    tree.set_modes()?;
    let package = out.join(format!("ottla_{VERSION}_{architecture}.deb"));
    let mut dpkg = Command::new("dpkg-deb");
    // Every dpkg version supports gzip.
    dpkg.args(["--root-owner-group", "-Zgzip", "-z6", "--build"]).args([tree.root(), &package]);
    process::capture_stdout(dpkg.env("SOURCE_DATE_EPOCH", source_date_epoch()))?;
    Ok(package)
}
