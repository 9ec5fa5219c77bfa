//! A minimal substitute for Docker on top of runc: a network with host names, volumes, and the image's config and
//! health check.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command};
use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{Folder, Process, wait_until};
use serde_json::{Value, json};

use crate::{LIMIT, PROCESSOR, once, output, packages, tool};

/// Returns the directory in which skopeo and umoci unpacked the image: `bundle`, with the image config in `image.json`.
fn unpacked() -> Result<&'static Path> {
    static MADE: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    once(&MADE, "image", |folder| {
        let archive =
            packages()?.join(format!("ottla-image-{}-{PROCESSOR}.tar", env!("CARGO_PKG_VERSION")));
        let script = r#"skopeo --insecure-policy copy "oci-archive:$0" oci:layout:it && umoci unpack --image layout:it bundle &&
                        skopeo inspect --config --raw "docker-archive:$0" > image.json"#;
        output(tool("sh").args(["-c", script]).arg(archive).current_dir(folder)).map(drop)
    })
}

fn read(file: &str) -> Result<Value> {
    Ok(serde_json::from_slice(&std::fs::read(unpacked()?.join(file))?)?)
}

/// A network namespace that exists until this is dropped or the test process exits.
struct Namespace {
    holder: Process,
    _input: ChildStdin,
}

impl Namespace {
    fn new(log: &Path) -> Result<Self> {
        let script = "ip link set lo up && echo made && exec cat";
        let (holder, _input) =
            Process::start_fed(tool("unshare").args(["--net", "sh", "-c", script]), log)?;
        wait_until("a namespace", LIMIT, || holder.output().contains("made"))
            .with_context(|| holder.tail())?;
        Ok(Self { holder, _input })
    }

    fn path(&self) -> String {
        format!("/proc/{}/ns/net", self.holder.pid())
    }

    fn run(&self, script: &str) -> Result<()> {
        output(tool("nsenter").arg(format!("--net={}", self.path())).args(["sh", "-ec", script]))
            .map(drop)
    }
}

/// Hosts on one bridge, isolated from all other networks. Their volumes last as long as the network.
pub(crate) struct Network {
    hosts: BTreeMap<String, Namespace>,
    _bridge: Namespace,
    folder: Folder,
}

/// The options for starting one container.
#[derive(Clone, Default)]
pub(crate) struct Launch {
    pub(crate) host: String,
    pub(crate) environment: Vec<String>,
    /// If empty, the image's default command is used.
    pub(crate) command: Vec<String>,
    /// Host directories, keyed by their mount point in the container.
    pub(crate) mounts: BTreeMap<String, PathBuf>,
}

impl Network {
    pub(crate) fn new<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<Self> {
        let folder = Folder::new("network")?;
        let bridge = Namespace::new(&folder.path().join("bridge.log"))?;
        bridge.run("ip link add name hub up type bridge")?;
        let (mut hosts, mut known) = (BTreeMap::new(), "127.0.0.1 localhost\n".to_owned());
        for (number, name) in (1..).zip(names) {
            let host = Namespace::new(&folder.path().join(format!("{number}.log")))?;
            bridge.run(&format!(
                "ip link add port{number} master hub up type veth peer name eth0 netns {}",
                host.holder.pid()
            ))?;
            host.run(&format!("ip address add 192.0.2.{number}/24 dev eth0; ip link set eth0 up"))?;
            known += &format!("192.0.2.{number} {name}\n");
            hosts.insert(name.to_owned(), host);
        }
        std::fs::write(folder.path().join("hosts"), known)?;
        Ok(Self { hosts, _bridge: bridge, folder })
    }

    /// Runs the image as its configured user, with a read-only root file system and no capabilities.
    pub(crate) fn start(&self, launch: &Launch) -> Result<Container> {
        let mut spec = self.spec(launch)?;
        spec["root"] = json!({"path": unpacked()?.join("bundle/rootfs"), "readonly": true});
        spec["process"]["capabilities"] = json!({});
        let image = read("image.json")?;
        let volumes = image["config"]["Volumes"].as_object().context("volumes")?.keys();
        for place in volumes.filter(|place| !launch.mounts.contains_key(*place)) {
            // As in Docker, a new volume starts as a copy of the image's directory, including its owner.
            let volume =
                self.folder.path().join(format!("{}{}", launch.host, place.replace('/', "-")));
            output(
                Command::new("cp")
                    .arg("-aT")
                    .arg(unpacked()?.join(format!("bundle/rootfs{place}")))
                    .arg(&volume),
            )?;
            spec["mounts"].as_array_mut().context("mounts")?.push(bind(place, &volume));
        }
        Container::start(&spec)
    }

    /// Creates a writable `/tmp` mount for one host.
    pub(crate) fn scratch(&self, host: &str) -> Result<(String, PathBuf)> {
        let folder = self.folder.path().join(format!("{host}-tmp"));
        output(
            Command::new("cp").arg("-aT").arg(unpacked()?.join("bundle/rootfs/tmp")).arg(&folder),
        )?;
        Ok(("/tmp".to_owned(), folder))
    }

    /// Returns the runtime spec that umoci derives from the image config, adapted for this host.
    pub(crate) fn spec(&self, launch: &Launch) -> Result<Value> {
        let mut spec = read("bundle/config.json")?;
        spec["hostname"] = launch.host.as_str().into();
        let process = &mut spec["process"];
        process["terminal"] = false.into();
        process["rlimits"] = json!([]);
        process["env"]
            .as_array_mut()
            .context("env")?
            .extend(launch.environment.iter().map(|pair| json!(pair)));
        if !launch.command.is_empty() {
            process["args"] = json!(launch.command);
        }
        let network = json!({"type": "network", "path": self.hosts[&launch.host].path()});
        spec["linux"]["namespaces"] = ["pid", "ipc", "uts", "mount", "cgroup"]
            .map(|kind| json!({"type": kind}))
            .into_iter()
            .chain([network])
            .collect();
        let mounts = spec["mounts"].as_array_mut().context("mounts")?;
        mounts.push(bind("/etc/hosts", &self.folder.path().join("hosts")));
        mounts.extend(launch.mounts.iter().map(|(place, folder)| bind(place, folder)));
        Ok(spec)
    }
}

fn bind(place: &str, from: &Path) -> Value {
    json!({"destination": place, "source": from, "options": ["bind"]})
}

/// A running container, which is killed when this is dropped.
pub(crate) struct Container {
    pub(crate) process: Process,
    folder: Folder,
}

fn runc(folder: &Folder, words: &[&str]) -> Command {
    let mut runc = tool("runc");
    runc.current_dir(folder.path())
        .args(["--root", "state"])
        .args(words)
        .args(folder.path().file_name());
    runc
}

impl Container {
    pub(crate) fn start(spec: &Value) -> Result<Self> {
        let folder = Folder::new("container")?;
        std::fs::write(folder.path().join("config.json"), spec.to_string())?;
        let process = Process::start(
            &mut runc(&folder, &["run", "--no-new-keyring"]),
            &folder.path().join("log"),
        )?;
        let mut container = Self { process, folder };
        container.wait_for("true")?;
        Ok(container)
    }

    pub(crate) fn sh(&self, script: &str) -> Result<String> {
        output(runc(&self.folder, &["exec"]).args(["sh", "-ec", script]))
            .with_context(|| self.process.tail())
    }

    /// Retries a script until it succeeds.
    pub(crate) fn wait_for(&mut self, script: &str) -> Result<()> {
        let mut last = Ok(());
        let _ = wait_until(script, LIMIT, || {
            last = self.sh(script).map(drop);
            last.is_ok() || self.process.ended().is_some()
        });
        last
    }

    pub(crate) fn wait_healthy(&mut self) -> Result<()> {
        self.wait_for(
            read("image.json")?["config"]["Healthcheck"]["Test"][1]
                .as_str()
                .context("the image has no health check")?,
        )
    }

    /// Like `docker stop`: sends SIGTERM to the init process, which must exit successfully.
    pub(crate) fn stop(mut self) -> Result<()> {
        output(&mut runc(&self.folder, &["kill"]))?;
        ensure!(self.process.wait(LIMIT)?.success(), "{}", self.process.tail());
        Ok(())
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        let _ = output(&mut runc(&self.folder, &["delete", "--force"]));
    }
}
