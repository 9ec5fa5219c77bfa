//! A combined broker and controller as a child process: either Ottla or Apache Kafka, with the same directory layout.
//!
//! Both programs use the same `server.properties`, so a test can run against either, and either can start on the data
//! that the other wrote.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::binary::ottla_binary;
use crate::cluster::run_ottla_within;
use crate::files::matching_files;
use crate::java::{ClassArchive, Java, SMALL_BROKER_FLAGS, run_with_timeout};
use crate::ports::{free_address, free_port};
use crate::probe::responds_to_api_versions;
use crate::process::Process;
use crate::temp_dir::TempDir;
use crate::usage::ResourceUsage;
use crate::wait::wait_until;

/// The 16 bytes `ottla-test-clust`, in Kafka's base64 format for UUIDs.
pub const CLUSTER_ID: &str = "b3R0bGEtdGVzdC1jbHVzdA";

pub(crate) const VOTERS: &str = "controller.quorum.voters";
pub(crate) const BOOTSTRAP_SERVERS: &str = "controller.quorum.bootstrap.servers";

/// Timeout for a node to start responding; a JVM on a loaded machine needs most of it.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

const STOP_TIMEOUT: Duration = Duration::from_secs(60);

const LOG_TIMEOUT: Duration = Duration::from_secs(60);
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// Exit code of a JVM terminated by SIGTERM: 128 plus the signal number.
const JVM_TERMINATED: i32 = 143;

/// The program that a node runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeKind {
    /// The `ottla` binary.
    Ottla,
    /// Apache Kafka.
    Kafka,
}

impl NodeKind {
    /// The program under test in conformance tests. `OTTLA_CONFORMANCE_TARGET=kafka` runs them against Kafka, which
    /// validates the tests themselves.
    pub fn under_test() -> Self {
        match std::env::var("OTTLA_CONFORMANCE_TARGET").as_deref() {
            Ok("kafka" | "kafka-cluster") => Self::Kafka,
            _ => Self::Ottla,
        }
    }
}

/// Options for starting a node.
#[derive(Clone, Debug, Default)]
pub struct NodeOptions {
    /// Properties that are added or replaced; an empty value removes a property.
    pub properties: Vec<(String, String)>,
    /// The Kafka release to run, if not that of [`Java::find`].
    pub kafka: Option<Java>,
    /// JVM arguments, for Kafka.
    pub jvm: Vec<String>,
    /// Arguments after the properties file, for example `--override`.
    pub arguments: Vec<String>,
    /// Extra arguments for the storage format tool.
    pub format_arguments: Vec<String>,
    /// Environment variables.
    pub environment: Vec<(String, String)>,
    /// The cluster id, if not [`CLUSTER_ID`].
    pub cluster_id: Option<&'static str>,
    /// Names of extra listeners on free ports; `listener.security.protocol.map` defines their protocols.
    pub listeners: Vec<&'static str>,
}

impl NodeOptions {
    /// Default options with which [`NodeKind::Kafka`] is Kafka 4.4, and either program formats with 4.4's features.
    pub fn kafka_4_4() -> Result<Self> {
        let format_arguments = ["--release-version", "4.4"].map(String::from).into();
        Ok(Self { kafka: Some(Java::kafka_4_4()?), format_arguments, ..Self::default() })
    }

    /// Makes these the options of a second cluster, such as a mirror's source.
    #[must_use]
    pub fn for_other_cluster(self) -> Self {
        Self { cluster_id: Some("b3R0bGEtdGVzdC1vdGhlcg"), ..self }
    }

    /// Adds a property.
    #[must_use]
    pub fn with_property(mut self, name: &str, value: &str) -> Self {
        self.properties.push((name.to_string(), value.to_string()));
        self
    }

    /// Adds several properties.
    #[must_use]
    pub fn with_properties(self, properties: &[(&str, &str)]) -> Self {
        properties.iter().fold(self, |options, (name, value)| options.with_property(name, value))
    }

    /// Makes these the options of a broker-only node that uses the same quorum as `node`.
    #[must_use]
    pub fn for_broker_of(self, node: &Node) -> Self {
        self.with_property("process.roles", "broker")
            .with_property(VOTERS, node.property(VOTERS))
            .with_property(BOOTSTRAP_SERVERS, node.property(BOOTSTRAP_SERVERS))
    }
}

/// A node with its own directory, ports and log file; it is killed on drop.
#[derive(Debug)]
pub struct Node {
    pub(crate) kind: NodeKind,
    /// The Ottla binary or directory of Kafka jars to run instead of the default; see [`Self::use_program`].
    program: Option<PathBuf>,
    /// See [`Self::delay_syncs`].
    sync_delay: Option<Duration>,
    process: Option<Process>,
    pub(crate) properties: BTreeMap<String, String>,
    options: NodeOptions,
    bootstrap: String,
    controller: String,
    /// The other brokers of its cluster, if there are any.
    others: Vec<Self>,
    dir: TempDir,
}

impl Node {
    /// Like [`Node::start`], for a broker-only node that uses another node's controller.
    pub fn start_broker(
        kind: NodeKind,
        controller_node: &Self,
        options: NodeOptions,
    ) -> Result<Self> {
        Self::start(kind, options.for_broker_of(controller_node))
    }

    /// Starts the target of conformance tests: one node or, with `OTTLA_CONFORMANCE_TARGET=cluster` or `kafka-cluster`,
    /// three brokers with three replicas of each partition.
    pub fn start_target(options: NodeOptions) -> Result<Self> {
        let target = std::env::var("OTTLA_CONFORMANCE_TARGET");
        let cluster = matches!(target.as_deref(), Ok("cluster" | "kafka-cluster"));
        let kind = NodeKind::under_test();
        // Three brokers cannot share a log directory or an HTTP port, so a test that sets either gets a single node.
        let is_node_specific = |name: &str| matches!(name, "log.dirs" | "ottla.http.listener");
        if !cluster || options.properties.iter().any(|(name, _)| is_node_specific(name)) {
            return Self::start(kind, options);
        }
        let mut replicated = NodeOptions::default().with_properties(REPLICATED_PROPERTIES);
        replicated.properties.extend(options.properties);
        let options = NodeOptions { properties: replicated.properties, ..options };
        let mut node = Self::start(kind, options.clone())?;
        for id in ["2", "3"] {
            let other =
                Self::start_broker(kind, &node, options.clone().with_property("node.id", id));
            node.others.push(other?);
        }
        Ok(node)
    }

    /// Creates a node, formats its storage with the storage tool of `kind`, and starts it.
    pub fn start(kind: NodeKind, options: NodeOptions) -> Result<Self> {
        let mut node = Self::prepare(options)?;
        node.format(kind)?;
        node.start_as(kind)?;
        Ok(node)
    }

    /// Creates a directory with a `server.properties`; nothing is formatted or started.
    pub fn prepare(options: NodeOptions) -> Result<Self> {
        let dir = TempDir::new("node")?;
        let bootstrap = free_address()?;
        let controller = free_address()?;
        let mut properties = default_properties(dir.path(), &bootstrap, &controller);
        set_role_listeners(&mut properties, &options, &bootstrap, &controller);
        for (name, value) in &options.properties {
            if value.is_empty() {
                properties.remove(name);
            } else {
                properties.insert(name.clone(), value.clone());
            }
        }
        if !properties.contains_key(VOTERS) {
            let servers = properties.entry(BOOTSTRAP_SERVERS.into());
            servers.or_insert_with(|| controller.clone());
        }
        // A controller-only node has no client listener, so requests go to its controller listener.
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
            kind: NodeKind::Ottla,
            program: None,
            sync_delay: None,
            process: None,
            properties,
            options,
            bootstrap,
            controller,
            others: Vec::new(),
            dir,
        };
        node.write_properties()?;
        Ok(node)
    }

    /// The value of a property; empty if it is not set.
    pub(crate) fn property(&self, name: &str) -> &str {
        self.properties.get(name).map_or("", String::as_str)
    }

    pub(crate) fn has_role(&self, role: &str) -> bool {
        self.property("process.roles").contains(role)
    }

    /// The directory id that [`crate::NodeSet::initial_controllers`] assigns to this node.
    pub fn initial_directory_id(&self) -> String {
        format!("{:B>21}A", self.property("node.id"))
    }

    /// Adds or replaces a property for future starts.
    pub fn set_property(&mut self, name: &str, value: &str) -> Result<()> {
        self.properties.insert(name.to_owned(), value.to_owned());
        self.write_properties()
    }

    /// In future starts, Ottla adds `delay`, in whole milliseconds, to each fsync, as the fault `slow` of `ottla dev`
    /// does. Such a node is killed when the thread that started it exits. Kafka is not affected.
    pub fn delay_syncs(&mut self, delay: Duration) {
        self.sync_delay = Some(delay);
    }

    /// Adds arguments for the storage format tool.
    pub fn add_format_arguments(&mut self, arguments: &[&str]) {
        self.options.format_arguments.extend(arguments.iter().map(|it| (*it).to_owned()));
    }

    /// The address of a listener.
    pub fn listener(&self, name: &str) -> Result<&str> {
        let mut all = self.property("listeners").split(',').filter_map(|one| one.split_once("://"));
        let found = all.find(|(other, _)| *other == name).map(|(_, address)| address);
        found.with_context(|| format!("no listener named {name}"))
    }

    /// Formats the node's storage with `ottla storage format` or Kafka's `StorageTool`, according to `kind`.
    pub fn format(&self, kind: NodeKind) -> Result<()> {
        // Without static voters, the controller must be formatted as the initial voter.
        let standalone = self.has_role("controller") && !self.properties.contains_key(VOTERS);
        self.run_format(kind, if standalone { &["--standalone"] } else { &[] })
    }

    /// Formats the node's storage with its current program. Only `flags` select the initial voters.
    pub fn format_with(&self, flags: &[&str]) -> Result<()> {
        self.run_format(self.kind, flags)
    }

    fn run_format(&self, kind: NodeKind, flags: &[&str]) -> Result<()> {
        let mut command = match kind {
            NodeKind::Ottla => {
                let mut command = Command::new(self.binary()?);
                command.arg("storage");
                command
            }
            NodeKind::Kafka => self.java()?.command(&[], "kafka.tools.StorageTool"),
        };
        let cluster_id = self.options.cluster_id.unwrap_or(CLUSTER_ID);
        command.args(["format", "--cluster-id", cluster_id, "--config"]);
        command.arg(self.properties_file()).args(flags).args(&self.options.format_arguments);

        let output = run_with_timeout(&mut command, "", READY_TIMEOUT)?;
        ensure!(output.code == Some(0), "formatting failed:\n{}{}", output.stdout, output.stderr);
        Ok(())
    }

    /// Starts Ottla or Kafka on the node's existing data, and waits until it responds; returns the startup time.
    pub fn start_as(&mut self, kind: NodeKind) -> Result<Duration> {
        self.start_with_timeout(kind, READY_TIMEOUT)
    }

    /// Like [`Self::start_as`], with a custom timeout.
    pub fn start_with_timeout(&mut self, kind: NodeKind, timeout: Duration) -> Result<Duration> {
        ensure!(self.process.is_none(), "the node is already running");
        self.kind = kind;
        let started = Instant::now();
        let mut process = self.spawn(kind)?;
        let mut early_exit = None;
        let waited = wait_until("the node to respond", timeout, || {
            early_exit = process.exit_status();
            early_exit.is_some() || responds_to_api_versions(&self.bootstrap, PROBE_TIMEOUT)
        });
        waited.with_context(|| process.output_tail())?;
        if let Some(status) = early_exit {
            bail!("{kind:?} exited with {status} during startup\n{}", process.output_tail());
        }
        self.process = Some(process);
        Ok(started.elapsed())
    }

    fn spawn(&self, kind: NodeKind) -> Result<Process> {
        let mut command = self.command(kind)?;
        let log = self.dir.path().join("log");
        let Some(delay) = self.sync_delay.filter(|_| kind == NodeKind::Ottla) else {
            return Process::start(&mut command, &log);
        };
        command.args(["--parent", &std::process::id().to_string()]);
        let (process, mut input) = Process::start_with_stdin(&mut command, &log)?;
        writeln!(input, "{}", delay.as_millis())?;
        Ok(process)
    }

    /// Selects the release for future starts: an Ottla binary, or a directory of Kafka jars. `None` selects the
    /// default.
    pub fn use_program(&mut self, program: Option<PathBuf>) {
        self.program = program;
    }

    fn binary(&self) -> Result<PathBuf> {
        self.program.clone().map_or_else(ottla_binary, Ok)
    }

    fn java(&self) -> Result<Java> {
        let default = || self.options.kafka.clone().map_or_else(Java::find, Ok);
        self.program.clone().map_or_else(default, Java::with_jars)
    }

    /// Starts a stopped node with the program that it ran last; returns the startup time.
    pub fn restart(&mut self) -> Result<Duration> {
        self.start_as(self.kind)
    }

    /// Gives a stopped node's controller listener a new port. The configs of other nodes keep the old port.
    pub fn change_controller_port(&mut self) -> Result<()> {
        ensure!(self.process.is_none(), "the node is still running");
        let to = free_address()?;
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
        self.stop_with_timeout(STOP_TIMEOUT)
    }

    /// Like [`Self::stop`], with a custom timeout.
    pub fn stop_with_timeout(&mut self, timeout: Duration) -> Result<Duration> {
        let mut process = self.process.take().context("the node is not running")?;
        let started = Instant::now();
        process.terminate()?;
        let status = process.wait(timeout)?;
        let expected = if self.kind == NodeKind::Kafka { JVM_TERMINATED } else { 0 };
        ensure!(
            status.code() == Some(expected),
            "the node exited with {status}\n{}",
            process.output_tail()
        );
        Ok(started.elapsed())
    }

    /// Kills the node (SIGKILL).
    pub fn kill9(&mut self) -> Result<()> {
        self.process.take().context("the node is not running")?.kill9()
    }

    /// Runs an `ottla` command line, split at spaces, against this node; fails unless the command succeeds.
    pub fn ottla(&self, line: &str, stdin: &str) -> Result<String> {
        run_ottla_within(&self.bootstrap, &Vec::from_iter(line.split(' ')), stdin, COMMAND_TIMEOUT)
    }

    /// Creates a topic with the default replication factor.
    pub fn create_topic(&self, topic: &str, partitions: u32) -> Result<()> {
        self.ottla(&format!("topic create {topic} --partitions {partitions}"), "").map(drop)
    }

    /// The values of all records in a topic, one per line.
    pub fn consume(&self, topic: &str) -> Result<String> {
        self.ottla(&format!("consume {topic} --from-beginning --exit-at-end"), "")
    }

    /// Waits until the node has logged `text` at least `times` times, in all its runs.
    pub fn wait_for_log(&self, text: &str, times: usize) -> Result<()> {
        let process = self.process.as_ref().context("the node is not running")?;
        wait_until(text, LOG_TIMEOUT, || process.output().matches(text).count() >= times)
            .with_context(|| process.output())
    }

    /// The snapshot files of the node's metadata log, oldest first.
    pub fn metadata_snapshots(&self) -> Vec<PathBuf> {
        let log = self.data_dir().join("__cluster_metadata-0");
        matching_files(&log, ".checkpoint").unwrap_or_default()
    }

    /// The running process.
    pub fn process(&mut self) -> Result<&mut Process> {
        self.process.as_mut().context("the node is not running")
    }

    /// Memory and CPU time of the running process.
    pub fn usage(&self) -> Result<ResourceUsage> {
        self.process.as_ref().context("the node is not running")?.usage()
    }

    /// The id of the running process.
    pub fn pid(&self) -> Result<u32> {
        Ok(self.process.as_ref().context("the node is not running")?.pid())
    }

    /// CPU time of the running process, to the nanosecond.
    pub fn cpu_time(&self) -> Result<Duration> {
        self.process.as_ref().context("the node is not running")?.cpu_time()
    }

    /// The program that was started last.
    pub fn kind(&self) -> NodeKind {
        self.kind
    }

    /// Bootstrap server.
    pub fn bootstrap(&self) -> &str {
        &self.bootstrap
    }

    /// The address of each broker in this node's cluster, ordered by id starting at 1.
    pub fn broker_addresses(&self) -> Vec<&str> {
        std::iter::once(self).chain(&self.others).map(Self::bootstrap).collect()
    }

    /// Address of the controller.
    pub fn controller_address(&self) -> &str {
        &self.controller
    }

    /// The node's `log.dirs`.
    pub fn data_dir(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// The `log.dirs` of each broker in this node's cluster, starting with this node's.
    pub fn all_data_dirs(&self) -> Vec<PathBuf> {
        std::iter::once(self).chain(&self.others).map(Self::data_dir).collect()
    }

    /// The node's root directory, which contains its properties, log file and data.
    pub fn dir(&self) -> &Path {
        self.dir.path()
    }

    /// The path of the node's `server.properties`.
    pub fn properties_file(&self) -> PathBuf {
        self.dir.path().join("server.properties")
    }

    /// The end of this node's output and of the other brokers', for assertion messages.
    pub fn output_tail(&self) -> String {
        let own_tail = self.process.as_ref().map_or_else(String::new, Process::output_tail);
        self.others.iter().fold(own_tail, |all, other| all + &other.output_tail())
    }

    fn write_properties(&self) -> Result<()> {
        let lines: String = self.properties.iter().map(|(k, v)| format!("{k}={v}\n")).collect();
        std::fs::write(self.properties_file(), lines)?;
        let logging = self.dir.path().join("log4j2.properties");
        std::fs::write(logging, LOG4J_CONFIG)?;
        Ok(())
    }

    fn command(&self, kind: NodeKind) -> Result<Command> {
        let mut command = match kind {
            NodeKind::Ottla => {
                let mut command = Command::new(self.binary()?);
                command.arg("server").arg(self.properties_file());
                command
            }
            NodeKind::Kafka => {
                let java = self.java()?;
                let mut command = Command::new("java");
                if self.options.jvm.is_empty() {
                    command.args(SMALL_BROKER_FLAGS).args(java.archive_flags(ClassArchive::Broker));
                }
                command.args(&self.options.jvm);
                let logging = self.dir.path().join("log4j2.properties");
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
const REPLICATED_PROPERTIES: &[(&str, &str)] = &[
    ("default.replication.factor", "3"),
    ("min.insync.replicas", "2"),
    ("offsets.topic.replication.factor", "3"),
    ("transaction.state.log.replication.factor", "3"),
    ("transaction.state.log.min.isr", "2"),
];

/// Kafka's log4j2 configuration: warnings and errors go to the console.
const LOG4J_CONFIG: &str = "\
rootLogger.level=warn
rootLogger.appenderRef.console.ref=console
appender.console.type=Console
appender.console.name=console
appender.console.layout.type=PatternLayout
appender.console.layout.pattern=[%d] %p %m (%c)%n
";

fn default_properties(dir: &Path, bootstrap: &str, controller: &str) -> BTreeMap<String, String> {
    let data = dir.join("data").display().to_string();
    let listeners = format!("PLAINTEXT://{bootstrap},CONTROLLER://{controller}");
    let voters = format!("1@{controller}");
    let advertised = format!("PLAINTEXT://{bootstrap}");
    let pairs = [
        ("process.roles", "broker,controller"),
        ("node.id", "1"),
        (VOTERS, &voters),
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

/// Adjusts the listeners if the options select a broker-only or controller-only role.
fn set_role_listeners(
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
        let options = NodeOptions::default()
            .with_property("node.id", "7")
            .with_property("ottla.http.listener", "");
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
