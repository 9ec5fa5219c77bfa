//! Builds the container image as a tarred OCI layout, without a daemon or root. One layer contains Debian's libraries
//! and shells, the other Ottla, at the same paths as in `apache/kafka`.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::Result;
use serde_json::{Value, json};

use super::tree::{PackageTree, sha256, source_date_epoch};
use super::{PackageContents, VERSION};
use crate::{process, workspace};

/// The BusyBox applets used by startup scripts and health checks in compose files.
const APPLETS: &str = "awk basename cat chmod chown cp cut date df dirname du echo env expr false find grep gzip head hostname id \
                       kill less ln ls mkdir mktemp mv netstat nslookup printf ps readlink rm sed seq sh sleep sort stat tail \
                       tar tee test timeout touch tr true uniq vi wc wget which xargs";
/// Directories that are writable with all their contents, as in `apache/kafka` and Confluent's image: by the node's user,
/// and by group 0, because OpenShift runs containers with that group.
const WRITABLE_DIRS: [&str; 7] = [
    "etc/confluent",
    "etc/kafka",
    "home/appuser",
    "mnt/shared/config",
    "opt/kafka",
    "usr/logs",
    "var/lib/kafka",
];
const EMPTY_DIRS: [&str; 8] = [
    "etc/kafka/secrets",
    "home/appuser",
    "mnt/shared/config",
    "opt/kafka/config",
    "opt/kafka/libs",
    "opt/kafka/logs",
    "usr/logs",
    "var/lib/kafka/data",
];

pub(super) fn pack(contents: &PackageContents<'_>, packages: &Path, out: &Path) -> Result<PathBuf> {
    let (layout, name) = (PackageTree::new()?, format!("ottla:{VERSION}"));
    let (mut layers, mut diff_ids) = (Vec::new(), Vec::new());
    for tar in [
        pack_base_layer(packages, layout.entry_path("base.tar")?)?,
        pack_ottla_layer(contents.binary, contents.tools, layout.entry_path("own.tar")?)?,
    ] {
        diff_ids.push(format!("sha256:{}", sha256(&tar)?));
        process::run(Command::new("gzip").arg("-n").arg(&tar))?;
        layers.push(add_blob(&layout, &tar.with_added_extension("gz"), "layer.v1.tar+gzip")?);
    }
    let add_json_blob = |json: Value, kind| {
        layout.write("next", &json.to_string())?;
        add_blob(&layout, &layout.entry_path("next")?, kind)
    };
    let mut settings: Value =
        serde_json::from_str(include_str!("../../../packaging/image/config.json"))?;
    settings["Labels"]["org.opencontainers.image.version"] = VERSION.into();
    let created = process::capture_stdout(Command::new("date").args([
        "-u",
        "+%FT%TZ",
        "-d",
        &format!("@{}", source_date_epoch()),
    ]))?;
    let config = json!({
        "created": created.trim(), "architecture": contents.architecture, "os": "linux", "config": settings,
        "rootfs": {"type": "layers", "diff_ids": diff_ids},
    });
    let config = add_json_blob(config, "config.v1+json")?;
    let kind = "manifest.v1+json";
    let mut manifest = add_json_blob(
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
    layout.pack(out.join(format!("ottla-image-{VERSION}-{}.tar", contents.architecture)))
}

fn media_type(kind: &str) -> String {
    format!("application/vnd.oci.image.{kind}")
}

/// Moves a file to its content-addressed path, and returns its descriptor.
fn add_blob(layout: &PackageTree, file: &Path, kind: &str) -> Result<Value> {
    let (sum, size) = (sha256(file)?, file.metadata()?.len());
    std::fs::rename(file, layout.entry_path(&format!("blobs/sha256/{sum}"))?)?;
    Ok(json!({"mediaType": media_type(kind), "digest": format!("sha256:{sum}"), "size": size}))
}

fn pack_base_layer(packages: &Path, archive: PathBuf) -> Result<PathBuf> {
    let tree = PackageTree::new()?;
    tree.copy(packages, ".")?;
    let ca_certificates = std::fs::read_dir(tree.entry_path("usr/share/ca-certificates/mozilla")?)?;
    let mut ca_certificates = ca_certificates
        .map(|entry| std::fs::read_to_string(entry?.path()))
        .collect::<Result<Vec<_>, _>>()?;
    ca_certificates.sort();
    tree.write("etc/ssl/certs/ca-certificates.crt", &ca_certificates.concat())?;
    // Removes all documentation except the licences.
    let prune = "rm -rf fetched.lock usr/lib/*/gconv usr/share/ca-certificates usr/share/locale usr/share/man && \
                 find usr/share/doc -type f ! -name copyright -delete";
    process::run(Command::new("sh").args(["-c", prune]).current_dir(tree.root()))?;
    // Since Debian 13, packages install everything under `/usr`.
    for dir in ["bin", "lib", "lib64"].into_iter().filter(|dir| !tree.root().join(dir).exists()) {
        tree.link(&format!("usr/{dir}"), dir)?;
    }
    APPLETS.split(' ').try_for_each(|applet| tree.link("busybox", &format!("bin/{applet}")))?;
    // Health checks use `nc -z`, which Debian's BusyBox lacks.
    tree.link("nc.openbsd", "bin/nc")?;
    if !tree.root().join("usr/bin/env").exists() {
        tree.link("/bin/busybox", "usr/bin/env")?;
    }
    tree.pack(archive)
}

fn pack_ottla_layer(binary: &Path, tools: &[String], archive: PathBuf) -> Result<PathBuf> {
    let tree = PackageTree::new()?;
    for name in ["etc", "usr"] {
        tree.copy(&workspace::root().join("packaging/image").join(name), name)?;
    }
    tree.copy(binary, "usr/bin/ottla")?;
    tree.copy(&workspace::root().join("LICENSE"), "usr/share/doc/ottla/copyright")?;

    for tool in tools {
        let target = if tool == "kafka-run-class.sh" {
            "/usr/libexec/ottla/run-class"
        } else {
            "/usr/bin/ottla"
        };
        tree.link(target, &format!("opt/kafka/bin/{tool}"))?;
        // Confluent's image has the tools in /usr/bin, without the `.sh` suffix.
        tree.link("ottla", &format!("usr/bin/{}", tool.trim_end_matches(".sh")))?;
    }

    // A mount over a link would replace its target.
    for step in ["configureDefaults", "configure", "launch"] {
        tree.copy(&tree.root().join("etc/kafka/docker/run"), &format!("etc/kafka/docker/{step}"))?;
    }
    for name in ["run", "bash-config"] {
        tree.link(&format!("/etc/kafka/docker/{name}"), &format!("etc/confluent/docker/{name}"))?;
    }
    tree.link("/usr/libexec/ottla/cacert-entrypoint", "__cacert_entrypoint.sh")?;
    EMPTY_DIRS.iter().try_for_each(|dir| std::fs::create_dir_all(tree.root().join(dir)))?;

    // One run of tar sets one owner, and a layer must not have an entry twice.
    let writable = PackageTree::new()?;
    for dir in WRITABLE_DIRS {
        std::fs::rename(tree.root().join(dir), writable.entry_path(dir)?)?;
    }
    std::fs::create_dir(writable.root().join("tmp"))?;
    writable.set_modes()?;

    let archive = tree.pack(archive)?;
    for (dirs, permissions) in [
        (&WRITABLE_DIRS[..], ["--owner=1000", "--mode=g+w"]),
        (&["tmp"], ["--owner=0", "--mode=1777"]),
    ] {
        process::run(writable.tar_command(&archive).arg("--append").args(permissions).args(dirs))?;
    }
    Ok(archive)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn layer_has_the_scripts_and_owners_of_the_apache_image() -> Result<()> {
        let dir = PackageTree::new()?;
        dir.write("ottla", "")?;
        let tools = ["kafka-run-class.sh", "kafka-topics.sh"].map(String::from);

        let layer =
            pack_ottla_layer(&dir.entry_path("ottla")?, &tools, dir.entry_path("layer.tar")?)?;

        let listing = process::capture_stdout(Command::new("tar").arg("-tvf").arg(layer))?;
        let mut entries = BTreeMap::new();
        for line in listing.lines() {
            let fields = Vec::from_iter(line.split_whitespace());
            assert!(entries.insert(fields[5], fields[..2].join(" ")).is_none(), "{line}");
        }

        for (path, expected) in [
            ("__cacert_entrypoint.sh", "lrwxrwxrwx 0/0"),
            ("etc/confluent/docker/configure", "-rwxrwxr-x 1000/0"),
            ("etc/kafka/", "drwxrwxr-x 1000/0"),
            ("etc/kafka/docker/launch", "-rwxrwxr-x 1000/0"),
            ("etc/passwd", "-rw-r--r-- 0/0"),
            ("opt/kafka/", "drwxrwxr-x 1000/0"),
            ("opt/kafka/bin/kafka-run-class.sh", "lrwxrwxrwx 1000/0"),
            ("tmp/", "drwxrwxrwt 0/0"),
            ("usr/libexec/ottla/run-class", "-rwxr-xr-x 0/0"),
            ("usr/libexec/ottla/healthcheck", "-rwxr-xr-x 0/0"),
            ("var/lib/kafka/", "drwxrwxr-x 1000/0"),
            ("var/lib/kafka/data/", "drwxrwxr-x 1000/0"),
        ] {
            assert_eq!(entries.get(path).map(String::as_str), Some(expected), "{path}");
        }
        Ok(())
    }
}
