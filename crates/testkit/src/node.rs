//! A combined broker and controller as a child process: Ottla or Apache Kafka, on the same kind of directory.
//!
//! Both use the same `server.properties`, so that a test of one is valid for the other, and either can be started on
//! the other's directory.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::binary::ottla_binary;
use crate::folder::Folder;
use crate::java::{Java, SMALL_BROKER, SharedClasses, run_bounded};
use crate::ports::free_port;
use crate::probe::answers_api_versions;
use crate::process::Process;
use crate::usage::Usage;
use crate::wait::wait_until;

/// Sixteen bytes of text in Kafka's base64 format for UUIDs.
const CLUSTER_ID: &str = "b3R0bGEtdGVzdC1jbHVzdA";

/// Longest wait until a node answers; a JVM on a loaded machine needs most of it.
const READY_LIMIT: Duration = Duration::from_secs(60);

/// Longest wait for a node to stop.
const STOP_LIMIT: Duration = Duration::from_secs(60);

/// Time limit of one check whether a node answers.
const PROBE_LIMIT: Duration = Duration::from_secs(2);

/// Exit code of a JVM that SIGTERM has ended: 128 plus the number of the signal.
const JVM_TERMINATED: i32 = 143;

/// The program of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// The binary `ottla`.
    Ottla,
    /// Apache Kafka.
    Kafka,
}

impl Kind {
    /// The program under test in conformance tests. `OTTLA_CONFORMANCE_TARGET=kafka` runs them against Kafka, which
    /// shows that the tests themselves are right.
    pub fn target() -> Self {
        match std::env::var("OTTLA_CONFORMANCE_TARGET").as_deref() {
            Ok("kafka" | "kafka-cluster") => Self::Kafka,
            _ => Self::Ottla,
        }
    }
}

/// Setup of a node.
#[derive(Clone, Debug, Default)]
pub struct NodeOptions {
    /// Properties that are added or replaced; an empty value removes a property.
    pub properties: Vec<(String, String)>,
    /// Arguments of the virtual machine, for Kafka.
    pub jvm: Vec<String>,
    /// Arguments after the file name, for example `--override`.
    pub arguments: Vec<String>,
    /// Further arguments of the tool that formats the directories.
    pub format_arguments: Vec<String>,
    /// Variables of the program's environment.
    pub environment: Vec<(String, String)>,
    /// Further listeners on free ports; `listener.security.protocol.map` has their protocols.
    pub listeners: Vec<&'static str>,
}

impl NodeOptions {
    /// Adds a property.
    #[must_use]
    pub fn with(mut self, name: &str, value: &str) -> Self {
        self.properties.push((name.to_string(), value.to_string()));
        self
    }
}

/// A node with its own folder, ports and log; it is killed when the value is dropped.
#[derive(Debug)]
pub struct Node {
    kind: Kind,
    /// See [`Self::use_program`].
    program: Option<PathBuf>,
    process: Option<Process>,
    properties: BTreeMap<String, String>,
    options: NodeOptions,
    bootstrap: String,
    controller: String,
    /// The other brokers of its cluster, if there are any.
    others: Vec<Self>,
    folder: Folder,
}

impl Node {
    /// As [`Node::start`], for a node that is only a broker and uses the controller of another node.
    pub fn start_broker(kind: Kind, of: &Self, options: NodeOptions) -> Result<Self> {
        let mut options = options.with("process.roles", "broker");
        match of.properties.get("controller.quorum.voters") {
            Some(voters) => options = options.with("controller.quorum.voters", voters),
            None => {
                options = options
                    .with("controller.quorum.voters", "")
                    .with("controller.quorum.bootstrap.servers", of.controller());
            }
        }
        Self::start(kind, options)
    }

    /// Starts the target of conformance tests: one node or, with `OTTLA_CONFORMANCE_TARGET=cluster` or `kafka-cluster`,
    /// three brokers with three replicas of each partition.
    pub fn start_target(options: NodeOptions) -> Result<Self> {
        let target = std::env::var("OTTLA_CONFORMANCE_TARGET");
        let cluster = matches!(target.as_deref(), Ok("cluster" | "kafka-cluster"));
        let kind = Kind::target();
        // Directories and addresses that a test has set can only be used by one node.
        let chosen = |name: &str| matches!(name, "log.dirs" | "ottla.http.listener");
        if !cluster || options.properties.iter().any(|(name, _)| chosen(name)) {
            return Self::start(kind, options);
        }
        let mut replicated = NodeOptions::default();
        for (name, value) in REPLICATED {
            replicated = replicated.with(name, value);
        }
        replicated.properties.extend(options.properties);
        let options = NodeOptions { properties: replicated.properties, ..options };
        let mut node = Self::start(kind, options.clone())?;
        for id in ["2", "3"] {
            let other = Self::start_broker(kind, &node, options.clone().with("node.id", id));
            node.others.push(other?);
        }
        Ok(node)
    }

    /// Formats a new directory with the program's own tool and starts the program.
    pub fn start(kind: Kind, options: NodeOptions) -> Result<Self> {
        let mut node = Self::prepare(options)?;
        node.format(kind)?;
        node.start_as(kind)?;
        Ok(node)
    }

    /// Prepares so many nodes, numbered from 1, whose controllers form one quorum. They are neither formatted nor
    /// started. None of them answers before most of them run.
    pub fn prepare_together(number: u32, options: &NodeOptions) -> Result<Vec<Self>> {
        let prepare = |id: u32| Self::prepare(options.clone().with("node.id", &id.to_string()));
        let mut nodes = (1..=number).map(prepare).collect::<Result<Vec<_>>>()?;
        let voters: Vec<_> =
            (1..).zip(&nodes).map(|(id, node)| format!("{id}@{}", node.controller)).collect();
        for node in &mut nodes {
            node.properties.insert("controller.quorum.voters".into(), voters.join(","));
            node.write_properties()?;
        }
        Ok(nodes)
    }

    /// Creates a folder with a `server.properties`; nothing is formatted or started.
    pub fn prepare(options: NodeOptions) -> Result<Self> {
        let folder = Folder::new("node")?;
        let bootstrap = format!("127.0.0.1:{}", free_port()?);
        let controller = format!("127.0.0.1:{}", free_port()?);
        let mut properties = usual_properties(folder.path(), &bootstrap, &controller);
        set_roles(&mut properties, &options, &bootstrap, &controller);
        for (name, value) in &options.properties {
            if value.is_empty() {
                properties.remove(name);
            } else {
                properties.insert(name.clone(), value.clone());
            }
        }
        if !properties.contains_key("controller.quorum.voters") {
            let servers = properties.entry("controller.quorum.bootstrap.servers".into());
            servers.or_insert_with(|| controller.clone());
        }
        // A node that is only a controller has no listener for clients, so it is asked at its controller listener.
        let is_controller = properties.get("process.roles").is_some_and(|r| r == "controller");
        let bootstrap = if is_controller { controller.clone() } else { bootstrap };
        for name in &options.listeners {
            let address = format!("localhost:{}", free_port()?);
            for key in ["listeners", "advertised.listeners"] {
                if let Some(all) = properties.get_mut(key) {
                    *all = format!("{all},{name}://{address}");
                }
            }
        }
        let node = Self {
            kind: Kind::Ottla,
            program: None,
            process: None,
            properties,
            options,
            bootstrap,
            controller,
            others: Vec::new(),
            folder,
        };
        node.write_properties()?;
        Ok(node)
    }

    /// The address of a listener.
    pub fn listener(&self, name: &str) -> Result<&str> {
        let all = self.properties.get("listeners").map(String::as_str).unwrap_or_default();
        let mut all = all.split(',').filter_map(|one| one.split_once("://"));
        let found = all.find(|(other, _)| *other == name).map(|(_, address)| address);
        found.with_context(|| format!("no listener {name}"))
    }

    /// Formats the directory with the program's own storage tool.
    pub fn format(&self, kind: Kind) -> Result<()> {
        let file = self.properties_file();
        let file = file.to_str().context("path")?;
        let is_broker = self.properties.get("process.roles").is_some_and(|r| r == "broker");
        // Without static voters the controller must be told that it is the first one.
        let standalone = !is_broker && !self.properties.contains_key("controller.quorum.voters");
        let mut command = match kind {
            Kind::Ottla => {
                let mut command = Command::new(self.binary()?);
                command.args(["storage", "format", "--cluster-id", CLUSTER_ID, "--config", file]);
                command
            }
            Kind::Kafka => {
                let mut command = self.java()?.command(&[], "kafka.tools.StorageTool");
                command.args(["format", "--cluster-id", CLUSTER_ID, "--config", file]);
                command
            }
        };
        if standalone {
            command.arg("--standalone");
        }
        command.args(&self.options.format_arguments);
        let ran = run_bounded(&mut command, "", READY_LIMIT)?;
        ensure!(ran.code == Some(0), "formatting failed:\n{}{}", ran.stdout, ran.stderr);
        Ok(())
    }

    /// Starts a program on the existing directory, and waits until it answers; returns how long that took.
    pub fn start_as(&mut self, kind: Kind) -> Result<Duration> {
        self.start_within(kind, READY_LIMIT)
    }

    /// As [`Self::start_as`], with another time limit.
    pub fn start_within(&mut self, kind: Kind, limit: Duration) -> Result<Duration> {
        ensure!(self.process.is_none(), "it runs already");
        self.kind = kind;
        let begun = Instant::now();
        let mut process =
            Process::start(&mut self.command(kind)?, &self.folder.path().join("log"))?;
        let mut early = None;
        let waited = wait_until("the node to answer", limit, || {
            early = process.ended();
            early.is_some() || answers_api_versions(&self.bootstrap, PROBE_LIMIT)
        });
        waited.with_context(|| process.tail())?;
        if let Some(status) = early {
            bail!("{kind:?} ended with {status} at its start\n{}", process.tail());
        }
        self.process = Some(process);
        Ok(begun.elapsed())
    }

    /// From now on the node is another release: a binary of Ottla, or a folder of Kafka's jars. `None` is the usual one.
    pub fn use_program(&mut self, program: Option<PathBuf>) {
        self.program = program;
    }

    fn binary(&self) -> Result<PathBuf> {
        self.program.clone().map_or_else(ottla_binary, Ok)
    }

    fn java(&self) -> Result<Java> {
        self.program.clone().map_or_else(Java::find, Java::with_jars)
    }

    /// Starts the same program again.
    pub fn restart(&mut self) -> Result<Duration> {
        self.start_as(self.kind)
    }

    /// Gives the controller listener another port from the next start on, which no other node is told.
    pub fn move_controller(&mut self) -> Result<()> {
        ensure!(self.process.is_none(), "it runs");
        let to = format!("127.0.0.1:{}", free_port()?);
        let file = self.properties_file();
        std::fs::write(&file, std::fs::read_to_string(&file)?.replace(&self.controller, &to))?;
        if self.bootstrap == self.controller {
            self.bootstrap.clone_from(&to);
        }
        self.controller = to;
        Ok(())
    }

    /// Stops the node with SIGTERM and checks its exit code; returns how long that took.
    pub fn stop(&mut self) -> Result<Duration> {
        self.stop_within(STOP_LIMIT)
    }

    /// As [`Self::stop`], with another time limit.
    pub fn stop_within(&mut self, limit: Duration) -> Result<Duration> {
        let mut process = self.process.take().context("it does not run")?;
        let begun = Instant::now();
        process.terminate()?;
        let status = process.wait(limit)?;
        let expected = if self.kind == Kind::Kafka { JVM_TERMINATED } else { 0 };
        ensure!(status.code() == Some(expected), "it ended with {status}\n{}", process.tail());
        Ok(begun.elapsed())
    }

    /// Kills the node (SIGKILL).
    pub fn kill9(&mut self) -> Result<()> {
        self.process.take().context("it does not run")?.kill9()
    }

    /// The running process.
    pub fn process(&mut self) -> Result<&mut Process> {
        self.process.as_mut().context("it does not run")
    }

    /// Memory and processor time of the running process.
    pub fn usage(&self) -> Result<Usage> {
        self.process.as_ref().context("it does not run")?.usage()
    }

    /// The program that was started last.
    pub fn kind(&self) -> Kind {
        self.kind
    }

    /// Bootstrap server.
    pub fn bootstrap(&self) -> &str {
        &self.bootstrap
    }

    /// Address of each broker of its cluster, by id from 1 on.
    pub fn brokers(&self) -> Vec<&str> {
        std::iter::once(self).chain(&self.others).map(Self::bootstrap).collect()
    }

    /// Address of the controller.
    pub fn controller(&self) -> &str {
        &self.controller
    }

    /// Its `log.dirs`.
    pub fn data(&self) -> PathBuf {
        self.folder.path().join("data")
    }

    /// `log.dirs` of each broker of its cluster, its own first.
    pub fn all_data(&self) -> Vec<PathBuf> {
        std::iter::once(self).chain(&self.others).map(Self::data).collect()
    }

    /// Its whole folder: properties, log and data.
    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Its `server.properties`.
    pub fn properties_file(&self) -> PathBuf {
        self.folder.path().join("server.properties")
    }

    /// The end of its log and of those of the other brokers, for the message of an assertion.
    pub fn tail(&self) -> String {
        let own = self.process.as_ref().map_or_else(String::new, Process::tail);
        self.others.iter().fold(own, |all, other| all + &other.tail())
    }

    fn write_properties(&self) -> Result<()> {
        let lines: String = self.properties.iter().map(|(k, v)| format!("{k}={v}\n")).collect();
        std::fs::write(self.properties_file(), lines)?;
        let logging = self.folder.path().join("log4j2.properties");
        std::fs::write(logging, LOGGING)?;
        Ok(())
    }

    fn command(&self, kind: Kind) -> Result<Command> {
        let mut command = match kind {
            Kind::Ottla => {
                let mut command = Command::new(self.binary()?);
                command.arg("server").arg(self.properties_file());
                command
            }
            Kind::Kafka => {
                let java = self.java()?;
                let mut command = Command::new("java");
                if self.options.jvm.is_empty() {
                    command.args(SMALL_BROKER).args(java.sharing(SharedClasses::Broker));
                }
                command.args(&self.options.jvm);
                let logging = self.folder.path().join("log4j2.properties");
                command.arg(format!("-Dlog4j2.configurationFile={}", logging.display()));
                command
                    .args(["-cp", &java.class_path(&[]), "kafka.Kafka"])
                    .arg(self.properties_file());
                command
            }
        };
        command.args(&self.options.arguments);
        let variables = self.options.environment.iter();
        command.envs(variables.map(|(name, value)| (name, value)));
        Ok(command)
    }
}

/// Properties of a cluster in which every partition has three replicas.
const REPLICATED: &[(&str, &str)] = &[
    ("default.replication.factor", "3"),
    ("min.insync.replicas", "2"),
    ("offsets.topic.replication.factor", "3"),
    ("transaction.state.log.replication.factor", "3"),
    ("transaction.state.log.min.isr", "2"),
];

/// Configuration of Kafka's logging: warnings and errors, to the console.
const LOGGING: &str = "\
rootLogger.level=warn
rootLogger.appenderRef.console.ref=console
appender.console.type=Console
appender.console.name=console
appender.console.layout.type=PatternLayout
appender.console.layout.pattern=[%d] %p %m (%c)%n
";

fn usual_properties(folder: &Path, bootstrap: &str, controller: &str) -> BTreeMap<String, String> {
    let data = folder.join("data").display().to_string();
    let listeners = format!("PLAINTEXT://{bootstrap},CONTROLLER://{controller}");
    let voters = format!("1@{controller}");
    let advertised = format!("PLAINTEXT://{bootstrap}");
    let pairs = [
        ("process.roles", "broker,controller"),
        ("node.id", "1"),
        ("controller.quorum.voters", &voters),
        ("controller.listener.names", "CONTROLLER"),
        ("listeners", &listeners),
        ("advertised.listeners", &advertised),
        ("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT"),
        ("log.dirs", &data),
        ("offsets.topic.replication.factor", "1"),
        ("offsets.topic.num.partitions", "5"),
        ("transaction.state.log.replication.factor", "1"),
        ("transaction.state.log.min.isr", "1"),
        ("share.coordinator.state.topic.replication.factor", "1"),
        ("share.coordinator.state.topic.min.isr", "1"),
        ("group.initial.rebalance.delay.ms", "0"),
        // Kafka does not know this property, and only logs a warning.
        ("ottla.http.listener", "none"),
    ];
    pairs.into_iter().map(|(k, v)| (k.to_string(), v.to_string())).collect()
}

/// Sets the listeners for the roles, if the options have other roles than usual.
fn set_roles(
    properties: &mut BTreeMap<String, String>,
    options: &NodeOptions,
    bootstrap: &str,
    controller: &str,
) {
    let roles = options.properties.iter().find(|(name, _)| name == "process.roles");
    match roles.map(|(_, roles)| roles.as_str()) {
        Some("broker") => {
            properties.insert("listeners".into(), format!("PLAINTEXT://{bootstrap}"));
        }
        Some("controller") => {
            properties.insert("listeners".into(), format!("CONTROLLER://{controller}"));
            properties.remove("advertised.listeners");
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_replace_and_remove_properties() {
        let options = NodeOptions::default().with("node.id", "7").with("ottla.http.listener", "");
        let node = Node::prepare(options).unwrap();
        let text = std::fs::read_to_string(node.properties_file()).unwrap();
        assert!(text.contains("node.id=7\n") && !text.contains("ottla.http"), "{text}");
        assert!(text.contains(&format!("listeners=PLAINTEXT://{}", node.bootstrap())));
    }

    #[test]
    fn only_a_running_node_can_be_stopped() {
        let mut node = Node::prepare(NodeOptions::default()).unwrap();
        assert!(node.stop().is_err() && node.kill9().is_err());
    }
}
