//! A minimal substitute for Docker on top of runc: a network with host names, volumes, and the image's config and
//! health check.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command};
use std::sync::OnceLock;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{Process, TempDir, wait_until};
use serde_json::{Value, json};

use crate::{ARCHITECTURE, TIMEOUT, capture_stdout, packages_dir, shared_dir, tool_command};

/// Returns the directory in which skopeo and umoci unpacked the image: `bundle`, with the image config in `image.json`.
fn unpacked_image() -> Result<&'static Path> {
    static IMAGE_DIR: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    shared_dir(&IMAGE_DIR, "image", |dir| {
        let archive = packages_dir()?
            .join(format!("ottla-image-{}-{ARCHITECTURE}.tar", env!("CARGO_PKG_VERSION")));
        let script = r#"skopeo --insecure-policy copy "oci-archive:$0" oci:layout:it && umoci unpack --image layout:it bundle &&
                        skopeo inspect --config --raw "docker-archive:$0" > image.json"#;
        capture_stdout(tool_command("sh").args(["-c", script]).arg(archive).current_dir(dir))
            .map(drop)
    })
}

fn read_json(file: &str) -> Result<Value> {
    Ok(serde_json::from_slice(&std::fs::read(unpacked_image()?.join(file))?)?)
}

/// A network namespace that exists until this is dropped or the test process exits.
struct Namespace {
    holder: Process,
    _input: ChildStdin,
}

impl Namespace {
    fn new(log: &Path) -> Result<Self> {
        let script = "ip link set lo up && echo made && exec cat";
        let (holder, _input) = Process::start_with_stdin(
            tool_command("unshare").args(["--net", "sh", "-c", script]),
            log,
        )?;
        wait_until("a namespace", TIMEOUT, || holder.output().contains("made"))
            .with_context(|| holder.output_tail())?;
        Ok(Self { holder, _input })
    }

    fn path(&self) -> String {
        format!("/proc/{}/ns/net", self.holder.pid())
    }

    fn run(&self, script: &str) -> Result<()> {
        capture_stdout(
            tool_command("nsenter")
                .arg(format!("--net={}", self.path()))
                .args(["sh", "-ec", script]),
        )
        .map(drop)
    }
}

/// Hosts on one bridge, isolated from all other networks. Their volumes last as long as the network.
pub(crate) struct Network {
    hosts: BTreeMap<String, Namespace>,
    _bridge: Namespace,
    dir: TempDir,
}

#[derive(Clone, Default)]
pub(crate) struct LaunchOptions {
    pub(crate) host: String,
    pub(crate) environment: Vec<String>,
    /// If empty, the image's default command is used.
    pub(crate) command: Vec<String>,
    /// Host directories, keyed by their mount point in the container.
    pub(crate) mounts: BTreeMap<String, PathBuf>,
}

impl Network {
    pub(crate) fn new<'a>(names: impl IntoIterator<Item = &'a str>) -> Result<Self> {
        let dir = TempDir::new("network")?;
        let bridge = Namespace::new(&dir.path().join("bridge.log"))?;
        bridge.run("ip link add name hub up type bridge")?;
        let (mut hosts, mut hosts_file) = (BTreeMap::new(), "127.0.0.1 localhost\n".to_owned());
        for (number, name) in (1..).zip(names) {
            let host = Namespace::new(&dir.path().join(format!("{number}.log")))?;
            bridge.run(&format!(
                "ip link add port{number} master hub up type veth peer name eth0 netns {}",
                host.holder.pid()
            ))?;
            host.run(&format!("ip address add 192.0.2.{number}/24 dev eth0; ip link set eth0 up"))?;
            hosts_file += &format!("192.0.2.{number} {name}\n");
            hosts.insert(name.to_owned(), host);
        }
        std::fs::write(dir.path().join("hosts"), hosts_file)?;
        Ok(Self { hosts, _bridge: bridge, dir })
    }

    /// Runs the image as its configured user, with a read-only root file system and no capabilities.
    pub(crate) fn start(&self, options: &LaunchOptions) -> Result<Container> {
        self.start_as(options, None)
    }

    /// Like `start`, but a user id replaces the image's. As in Kubernetes, a user that the image lacks has group 0.
    pub(crate) fn start_as(&self, options: &LaunchOptions, user: Option<u64>) -> Result<Container> {
        let mut spec = self.spec(options)?;
        if let Some(uid) = user.filter(|uid| spec["process"]["user"]["uid"] != *uid) {
            spec["process"]["user"] = json!({"uid": uid, "gid": 0});
        }
        spec["root"] = json!({"path": unpacked_image()?.join("bundle/rootfs"), "readonly": true});
        spec["process"]["capabilities"] = json!({});
        let image = read_json("image.json")?;
        let volumes = image["config"]["Volumes"].as_object().context("volumes")?.keys();
        for mount_point in volumes.filter(|mount_point| !options.mounts.contains_key(*mount_point))
        {
            // As in Docker, a new volume starts as a copy of the image's directory, including its owner.
            let volume =
                self.dir.path().join(format!("{}{}", options.host, mount_point.replace('/', "-")));
            capture_stdout(
                Command::new("cp")
                    .arg("-aT")
                    .arg(unpacked_image()?.join(format!("bundle/rootfs{mount_point}")))
                    .arg(&volume),
            )?;
            spec["mounts"].as_array_mut().context("mounts")?.push(bind_mount(mount_point, &volume));
        }
        Container::start(&spec)
    }

    /// Runs a copy of the image, with a writable root file system and no volumes.
    pub(crate) fn start_writable(&self, options: &LaunchOptions) -> Result<Container> {
        let root = self.dir.path().join(format!("{}-root", options.host));
        capture_stdout(
            Command::new("cp").arg("-aT").arg(unpacked_image()?.join("bundle/rootfs")).arg(&root),
        )?;

        let mut spec = self.spec(options)?;
        spec["root"] = json!({"path": root, "readonly": false});
        spec["process"]["capabilities"] = json!({});

        // umoci mounts a tmpfs for each volume.
        let volumes = &read_json("image.json")?["config"]["Volumes"];
        let is_volume = |mount: &Value| {
            mount["destination"].as_str().is_some_and(|path| volumes.get(path).is_some())
        };
        spec["mounts"].as_array_mut().context("mounts")?.retain(|mount| !is_volume(mount));
        Container::start(&spec)
    }

    /// Creates a writable `/tmp` mount for one host.
    pub(crate) fn tmp_mount(&self, host: &str) -> Result<(String, PathBuf)> {
        let dir = self.dir.path().join(format!("{host}-tmp"));
        capture_stdout(
            Command::new("cp")
                .arg("-aT")
                .arg(unpacked_image()?.join("bundle/rootfs/tmp"))
                .arg(&dir),
        )?;
        Ok(("/tmp".to_owned(), dir))
    }

    /// Returns the runtime spec that umoci derives from the image config, adapted for this host.
    pub(crate) fn spec(&self, options: &LaunchOptions) -> Result<Value> {
        let mut spec = read_json("bundle/config.json")?;
        spec["hostname"] = options.host.as_str().into();
        let process = &mut spec["process"];
        process["terminal"] = false.into();
        process["rlimits"] = json!([]);
        process["env"]
            .as_array_mut()
            .context("env")?
            .extend(options.environment.iter().map(|pair| json!(pair)));
        if !options.command.is_empty() {
            process["args"] = json!(options.command);
        }
        let network = json!({"type": "network", "path": self.hosts[&options.host].path()});
        spec["linux"]["namespaces"] = ["pid", "ipc", "uts", "mount", "cgroup"]
            .map(|kind| json!({"type": kind}))
            .into_iter()
            .chain([network])
            .collect();
        let mounts = spec["mounts"].as_array_mut().context("mounts")?;
        mounts.push(bind_mount("/etc/hosts", &self.dir.path().join("hosts")));
        mounts.extend(options.mounts.iter().map(|(mount_point, dir)| bind_mount(mount_point, dir)));
        Ok(spec)
    }
}

fn bind_mount(mount_point: &str, from: &Path) -> Value {
    json!({"destination": mount_point, "source": from, "options": ["bind"]})
}

/// A running container, which is killed when this is dropped.
pub(crate) struct Container {
    pub(crate) process: Process,
    dir: TempDir,
}

fn runc(dir: &TempDir, arguments: &[&str]) -> Command {
    let mut runc = tool_command("runc");
    runc.current_dir(dir.path())
        .args(["--root", "state"])
        .args(arguments)
        .args(dir.path().file_name());
    runc
}

impl Container {
    pub(crate) fn start(spec: &Value) -> Result<Self> {
        let dir = TempDir::new("container")?;
        std::fs::write(dir.path().join("config.json"), spec.to_string())?;
        let process =
            Process::start(&mut runc(&dir, &["run", "--no-new-keyring"]), &dir.path().join("log"))?;
        let mut container = Self { process, dir };
        // Until runc has executed the command, the health check would see a container without a node.
        container.wait_for("! grep -q runc /proc/1/comm")?;
        Ok(container)
    }

    pub(crate) fn run_script(&self, script: &str) -> Result<String> {
        capture_stdout(runc(&self.dir, &["exec"]).args(["sh", "-ec", script]))
            .with_context(|| self.process.output_tail())
    }

    /// Retries a script until it succeeds.
    pub(crate) fn wait_for(&mut self, script: &str) -> Result<()> {
        let mut last = Ok(());
        let _ = wait_until(script, TIMEOUT, || {
            last = self.run_script(script).map(drop);
            last.is_ok() || self.process.exit_status().is_some()
        });
        last
    }

    pub(crate) fn wait_healthy(&mut self) -> Result<()> {
        self.wait_for(
            read_json("image.json")?["config"]["Healthcheck"]["Test"][1]
                .as_str()
                .context("the image has no health check")?,
        )
    }

    /// Like `docker stop`: sends SIGTERM to the init process, which must exit successfully.
    pub(crate) fn stop(mut self) -> Result<()> {
        capture_stdout(&mut runc(&self.dir, &["kill"]))?;
        ensure!(self.process.wait(TIMEOUT)?.success(), "{}", self.process.output_tail());
        Ok(())
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        let _ = capture_stdout(&mut runc(&self.dir, &["delete", "--force"]));
    }
}
