//! Builds the container image as a tarred OCI layout, without a daemon or root. One layer contains Debian's libraries
//! and shells, the other Ottla, at the same paths as in `apache/kafka`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use serde_json::{Value, json};

use super::tree::{Tree, date, sha256};
use super::{Contents, VERSION};
use crate::{process, workspace};

/// The BusyBox applets used by startup scripts and health checks in compose files.
const APPLETS: &str = "awk basename cat chmod chown cp cut date df dirname du echo env expr false find grep gzip head hostname id \
                       kill less ln ls mkdir mktemp mv netstat nslookup printf ps readlink rm sed seq sh sleep sort stat tail \
                       tar tee test timeout touch tr true uniq vi wc wget which xargs";
/// Directories writable by the node's user and by group 0, which OpenShift uses to run the container.
const WRITABLE: [&str; 5] = [
    "etc/kafka/secrets",
    "mnt/shared/config",
    "opt/kafka/config",
    "opt/kafka/logs",
    "var/lib/kafka/data",
];

pub(super) fn pack(contents: &Contents<'_>, packages: &Path, out: &Path) -> Result<PathBuf> {
    let (layout, name) = (Tree::new()?, format!("ottla:{VERSION}"));
    let (mut layers, mut unpacked) = (Vec::new(), Vec::new());
    for tar in
        [base(packages, layout.place("base.tar")?)?, own(contents, layout.place("own.tar")?)?]
    {
        unpacked.push(format!("sha256:{}", sha256(&tar)?));
        process::run(Command::new("gzip").arg("-n").arg(&tar))?;
        layers.push(blob(&layout, &tar.with_added_extension("gz"), "layer.v1.tar+gzip")?);
    }
    let document = |json: Value, kind| {
        layout.write("next", &json.to_string())?;
        blob(&layout, &layout.place("next")?, kind)
    };
    let mut settings: Value =
        serde_json::from_str(include_str!("../../../packaging/image/config.json"))?;
    settings["Labels"]["org.opencontainers.image.version"] = VERSION.into();
    let created = process::output(Command::new("date").args([
        "-u",
        "+%FT%TZ",
        "-d",
        &format!("@{}", date()),
    ]))?;
    let config = json!({
        "created": created.trim(), "architecture": contents.processor, "os": "linux", "config": settings,
        "rootfs": {"type": "layers", "diff_ids": unpacked},
    });
    let config = document(config, "config.v1+json")?;
    let kind = "manifest.v1+json";
    let mut manifest = document(
        json!({"schemaVersion": 2, "mediaType": media_type(kind), "config": config, "layers": layers}),
        kind,
    )?;
    manifest["annotations"] = json!({"io.containerd.image.name": format!("docker.io/library/{name}"), "org.opencontainers.image.ref.name": name});
    layout
        .write("index.json", &json!({"schemaVersion": 2, "manifests": [manifest]}).to_string())?;
    layout.write("oci-layout", r#"{"imageLayoutVersion":"1.0.0"}"#)?;
    // Without the containerd image store, Docker reads only this manifest.
    let path = |blob: &Value| {
        format!("blobs/{}", blob["digest"].as_str().unwrap_or_default().replace(':', "/"))
    };
    let docker = json!([{"Config": path(&config), "RepoTags": [name], "Layers": layers.iter().map(path).collect::<Vec<_>>()}]);
    layout.write("manifest.json", &docker.to_string())?;
    layout.pack(out.join(format!("ottla-image-{VERSION}-{}.tar", contents.processor)))
}

fn media_type(kind: &str) -> String {
    format!("application/vnd.oci.image.{kind}")
}

/// Moves a file to its content-addressed path, and returns its descriptor.
fn blob(layout: &Tree, file: &Path, kind: &str) -> Result<Value> {
    let (sum, size) = (sha256(file)?, file.metadata()?.len());
    std::fs::rename(file, layout.place(&format!("blobs/sha256/{sum}"))?)?;
    Ok(json!({"mediaType": media_type(kind), "digest": format!("sha256:{sum}"), "size": size}))
}

fn base(packages: &Path, archive: PathBuf) -> Result<PathBuf> {
    let tree = Tree::new()?;
    tree.copy(packages, ".")?;
    let authorities = std::fs::read_dir(tree.place("usr/share/ca-certificates/mozilla")?)?;
    let mut authorities = authorities
        .map(|entry| std::fs::read_to_string(entry?.path()))
        .collect::<Result<Vec<_>, _>>()?;
    authorities.sort();
    tree.write("etc/ssl/certs/ca-certificates.crt", &authorities.concat())?;
    // Removes all documentation except the licences.
    let prune = "rm -rf fetched.lock usr/lib/*/gconv usr/share/ca-certificates usr/share/locale usr/share/man && \
                 find usr/share/doc -type f ! -name copyright -delete";
    process::run(Command::new("sh").args(["-c", prune]).current_dir(tree.root()))?;
    // Since Debian 13, packages install everything under `/usr`.
    for folder in
        ["bin", "lib", "lib64"].into_iter().filter(|folder| !tree.root().join(folder).exists())
    {
        tree.link(&format!("usr/{folder}"), folder)?;
    }
    APPLETS.split(' ').try_for_each(|applet| tree.link("busybox", &format!("bin/{applet}")))?;
    // Health checks use `nc -z`, which Debian's BusyBox lacks.
    tree.link("nc.openbsd", "bin/nc")?;
    if !tree.root().join("usr/bin/env").exists() {
        tree.link("/bin/busybox", "usr/bin/env")?;
    }
    tree.pack(archive)
}

fn own(contents: &Contents<'_>, archive: PathBuf) -> Result<PathBuf> {
    let tree = Tree::new()?;
    tree.copy(&workspace::root().join("packaging/image/etc"), "etc")?;
    tree.copy(contents.binary, "usr/bin/ottla")?;
    tree.copy(&workspace::root().join("LICENSE"), "usr/share/doc/ottla/copyright")?;
    for tool in contents.tools {
        tree.link("/usr/bin/ottla", &format!("opt/kafka/bin/{tool}"))?;
        // The name used in Confluent's image.
        tree.link("ottla", &format!("usr/bin/{}", tool.trim_end_matches(".sh")))?;
    }
    tree.link("/etc/kafka/docker/run", "etc/confluent/docker/run")?;
    WRITABLE.iter().try_for_each(|folder| tree.place(folder).map(drop))?;
    let archive = tree.pack(archive)?;
    for (folders, rights) in
        [(&WRITABLE[..], ["--owner=1000", "--mode=775"]), (&["tmp"], ["--owner=0", "--mode=1777"])]
    {
        folders.iter().try_for_each(|folder| std::fs::create_dir(tree.root().join(folder)))?;
        process::run(tree.tar(&archive).arg("--append").args(rights).args(folders))?;
    }
    Ok(archive)
}
