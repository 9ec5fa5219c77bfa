//! Builds the Debian package from `packaging/debian`, with the program installed under `/usr`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;

use super::tree::{PackageTree, source_date_epoch};
use super::{GLIBC, PackageContents, VERSION};
use crate::{process, workspace};

const CHANGELOG: &str = "usr/share/doc/ottla/changelog";

pub(super) fn pack(contents: &PackageContents<'_>, out: &Path) -> Result<PathBuf> {
    let (tree, architecture) = (PackageTree::new()?, contents.architecture);
    contents.install(&tree, "usr")?;
    // Copied last, because Debian's copyright file replaces the archive's.
    tree.copy(&workspace::root().join("packaging/debian"), ".")?;
    let shell = |script: &str| {
        let mut shell = Command::new("sh");
        let stdout = process::capture_stdout(shell.args(["-ec", script]).current_dir(tree.root()))?;
        anyhow::Ok(stdout.trim().to_owned())
    };
    let fields = [
        ("@VERSION@", VERSION),
        ("@ARCHITECTURE@", architecture),
        ("@GLIBC@", GLIBC),
        ("@MAINTAINER@", &maintainer()),
        ("@DATE@", &shell(&format!("date -uR -d @{}", source_date_epoch()))?),
        ("@KIB@", &shell("du -sk --apparent-size . | cut -f1")?),
    ];
    for file in ["DEBIAN/control", CHANGELOG] {
        let text = std::fs::read_to_string(tree.entry_path(file)?)?;
        tree.write(
            file,
            &fields.iter().fold(text, |text, (name, value)| text.replace(name, value)),
        )?;
    }
    shell(&format!("gzip -9n {CHANGELOG}"))?;
    // For `dpkg --verify`. dpkg records the checksums of the files in /etc itself.
    shell("find lib usr -type f -print0 | LC_ALL=C sort -z | xargs -0 md5sum > DEBIAN/md5sums")?;
    tree.set_modes()?;
    let package = out.join(format!("ottla_{VERSION}_{architecture}.deb"));
    let mut dpkg = Command::new("dpkg-deb");
    // Every dpkg version supports gzip.
    dpkg.args(["--root-owner-group", "-Zgzip", "-z6", "--build"]).args([tree.root(), &package]);
    process::capture_stdout(dpkg.env("SOURCE_DATE_EPOCH", source_date_epoch()))?;
    Ok(package)
}

/// Reads the maintainer from the variables that Debian's own tools use. Policy requires an address; the default is
/// a placeholder, because the project has none.
fn maintainer() -> String {
    let variable = |name, default: &str| std::env::var(name).unwrap_or_else(|_| default.to_owned());
    let name = variable("DEBFULLNAME", "The Ottla developers");
    format!("{name} <{}>", variable("DEBEMAIL", "maintainers@ottla.example"))
}
