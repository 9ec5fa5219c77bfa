//! `cargo xtask bench compare`: Ottla beside Apache Kafka, on this machine, in turns.
//!
//! One contestant runs at a time, each in a fresh directory; the tools are Kafka's own. In a round every contestant
//! runs every workload, so that a slow period of the machine affects all of them. Broker CPU is the kernel's
//! accounting of the broker process alone.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use ottla_testkit::{Java, Node, NodeKind, NodeOptions};
use serde_json::json;

use super::report::{self, Measured};
use crate::workspace::{self, Workspace};
use crate::{peers, process};

/// How much to measure.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Rounds; the table shows medians.
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Thousands of records of 1 KiB; four times as many of 100 bytes.
    #[arg(long, default_value_t = 1000)]
    thousands: u64,
    /// Only contestants with this in their name.
    #[arg(long)]
    only: Option<String>,
    /// Over TLS 1.3, and beside what openssl takes for the same bytes.
    #[arg(long)]
    tls: bool,
}

/// A broker with the settings that distinguish it from the others.
pub(crate) struct Contestant {
    pub(crate) name: &'static str,
    pub(crate) kind: NodeKind,
    pub(crate) properties: &'static [(&'static str, &'static str)],
}

/// The others are compared with the first one.
pub(crate) const CONTESTANTS: &[Contestant] = &[
    Contestant { name: "kafka", kind: NodeKind::Kafka, properties: &[] },
    Contestant {
        name: "ottla os",
        kind: NodeKind::Ottla,
        properties: &[("ottla.durability", "os")],
    },
    Contestant {
        name: "ottla fsync",
        kind: NodeKind::Ottla,
        properties: &[("ottla.durability", "fsync")],
    },
    Contestant {
        name: "kafka flush 1",
        kind: NodeKind::Kafka,
        properties: &[("log.flush.interval.messages", "1")],
    },
];

pub(super) const KIB: &str = "produce 1 KiB";
const SMALL: &str = "produce 100 B";
pub(super) const CONSUME: &str = "consume 1 KiB";

/// The longest one tool may run.
const TOOL_LIMIT: Duration = Duration::from_secs(900);

/// Runs all rounds, writes the raw data and prints the table.
pub(crate) fn run(workspace: &Workspace, arguments: &Arguments) -> Result<()> {
    use_release_binary(workspace)?;
    let java = Java::find().context("`cargo xtask peers java` fetches Kafka")?;
    // The flags of Kafka's own scripts for tools.
    let java = java.with_flags(&["-Xmx512M"]);
    let chosen = chosen(arguments.only.as_deref())?;
    let mut runs = Vec::new();
    for round in 1..=arguments.rounds {
        for contestant in &chosen {
            eprintln!("round {round} of {}: {}", arguments.rounds, contestant.name);
            let node =
                if arguments.tls { start_encrypted(contestant)? } else { start_plain(contestant)? };
            runs.extend(measure(&java, node, contestant.name, round, arguments.thousands * 1000)?);
        }
        if arguments.tls {
            runs.extend(super::openssl::measure(round, arguments.thousands * 1000)?);
        }
    }
    let table = report::table(&runs);
    println!("{table}");
    let name = if arguments.tls { "compare-tls" } else { "compare" };
    save(workspace, name, runs.iter().map(Measured::json).collect(), &table).map(|_| ())
}

/// The contestants with this in their name.
pub(crate) fn chosen(only: Option<&str>) -> Result<Vec<&'static Contestant>> {
    let fits = |c: &&Contestant| only.is_none_or(|only| c.name.contains(only));
    let chosen: Vec<_> = CONTESTANTS.iter().filter(fits).collect();
    if chosen.is_empty() {
        bail!("no such contestant");
    }
    Ok(chosen)
}

/// The flags of Kafka's own start script, with its default heap.
pub(crate) const KAFKA_FLAGS: &str = "-Xmx1G -Xms1G -server -XX:+UseG1GC -XX:MaxGCPauseMillis=20 -XX:InitiatingHeapOccupancyPercent=35 -XX:+ExplicitGCInvokesConcurrent";

/// Starts a contestant in a fresh directory.
pub(crate) fn start(contestant: &Contestant) -> Result<Node> {
    start_with(contestant, &[])
}

/// Does the same as [`start`], with more properties.
pub(crate) fn start_with(contestant: &Contestant, more: &[(&str, &str)]) -> Result<Node> {
    Node::start(contestant.kind, options(contestant, more))
}

/// Creates a topic with Ottla's own tool, which starts at once.
pub(crate) fn create(bootstrap: &str, topic: &str, partitions: &str) -> Result<()> {
    let mut command = std::process::Command::new(ottla_testkit::ottla_binary()?);
    let arguments = ["topic", "create", topic, "--partitions", partitions];
    command.args(arguments).args(["--brokers", bootstrap, "--timeout", "60"]);
    process::output(&mut command).map(|_| ())
}

/// Returns the options of a contestant, with more properties.
pub(crate) fn options(contestant: &Contestant, more: &[(&str, &str)]) -> NodeOptions {
    let mut options = NodeOptions::default();
    for (name, value) in contestant.properties.iter().chain(more) {
        options = options.with(name, value);
    }
    options.jvm = KAFKA_FLAGS.split(' ').map(String::from).collect();
    options
}

/// Makes the test helpers use Kafka's jars and the release binary, which is built now unless `OTTLA_BIN` names one.
pub(crate) fn use_release_binary(workspace: &Workspace) -> Result<()> {
    // `OTTLA_BIN` may name an existing binary, for example one of an older commit.
    if std::env::var_os("OTTLA_BIN").is_none() {
        let build = ["build", "--release", "--workspace", "--bin", "ottla"];
        process::run(&mut process::cargo(&workspace.root, &build))?;
        ottla_testkit::use_binary(workspace.target.join("release/ottla"));
    }
    ottla_testkit::use_peers(workspace::peers_dir(workspace));
    let found = peers::prepare_all(workspace);
    eprintln!("{}", peers::table(&found));
    Ok(())
}

/// A node, the address at which clients measure it, and the file with their settings.
struct Measuring(Node, String, String);

fn start_plain(contestant: &Contestant) -> Result<Measuring> {
    let node = start(contestant)?;
    let address = node.bootstrap().to_owned();
    client_settings(node, address, "")
}

/// Starts a contestant with a listener for TLS beside the open one; the certificates are those of crate `tls`'s tests.
fn start_encrypted(contestant: &Contestant) -> Result<Measuring> {
    let store = |name| format!("{}/crates/tls/tests/stores/{name}", workspace::root().display());
    let settings = [
        (
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,ENCRYPTED:SSL",
        ),
        ("ssl.keystore.location", &store("server.p12")),
        ("ssl.keystore.type", "PKCS12"),
        ("ssl.keystore.password", "secret"),
        ("ssl.key.password", "secret"),
    ];
    let mut options = options(contestant, &settings);
    options.listeners = vec!["ENCRYPTED"];
    let node = Node::start(contestant.kind, options)?;
    let address = node.listener("ENCRYPTED")?.to_owned();
    let trust = store("trust.jks");
    let settings = format!(
        "security.protocol=SSL\nssl.truststore.location={trust}\nssl.truststore.password=secret\n"
    );
    client_settings(node, address, &settings)
}

fn client_settings(node: Node, address: String, text: &str) -> Result<Measuring> {
    let path = node.dir().join("client.properties");
    std::fs::write(&path, text)?;
    let path = path.to_str().context("path")?.to_owned();
    Ok(Measuring(node, address, path))
}

fn measure(
    java: &Java,
    Measuring(mut node, address, settings): Measuring,
    contestant: &'static str,
    round: u32,
    records: u64,
) -> Result<Vec<Measured>> {
    let bench = Bench { java, contestant, round, address, settings };
    for topic in ["warm", "kib", "small"] {
        let create = ["--create", "--topic", topic, "--bootstrap-server", node.bootstrap()];
        let ran = java.run("org.apache.kafka.tools.TopicCommand", &create, "", TOOL_LIMIT)?;
        if ran.code != Some(0) {
            bail!("cannot create {topic}: {}{}", ran.stdout, ran.stderr);
        }
    }
    // A virtual machine compiles its hot paths first; every contestant gets the same warm-up, which is not measured.
    bench.produce(&node, "warm", "warm-up", records / 5, 1024)?;
    bench.consume(&node, "warm", records / 5)?;
    let runs = vec![
        bench.produce(&node, "kib", KIB, records, 1024)?,
        bench.consume(&node, "kib", records)?,
        bench.produce(&node, "small", SMALL, records * 4, 100)?,
    ];
    node.stop()?;
    Ok(runs)
}

struct Bench<'a> {
    java: &'a Java,
    contestant: &'static str,
    round: u32,
    address: String,
    /// File with the settings of clients.
    settings: String,
}

impl Bench<'_> {
    fn produce(
        &self,
        node: &Node,
        topic: &str,
        workload: &'static str,
        records: u64,
        bytes: u64,
    ) -> Result<Measured> {
        let (number, size) = (records.to_string(), bytes.to_string());
        let bootstrap = format!("bootstrap.servers={}", self.address);
        let arguments = [
            "--topic",
            topic,
            "--num-records",
            &number,
            "--record-size",
            &size,
            "--throughput",
            "-1",
            "--command-config",
            &self.settings,
            "--command-property",
            &bootstrap,
            "acks=1",
        ];
        let before = node.usage()?;
        let ran = self.java.run(
            "org.apache.kafka.tools.ProducerPerformance",
            &arguments,
            "",
            TOOL_LIMIT,
        )?;
        let after = node.usage()?;
        let (rate, line) = report::producer_rate(&ran.stdout)
            .with_context(|| format!("{}{}", ran.stdout, ran.stderr))?;
        eprintln!("  {workload}: {line}");
        Ok(self.measured(
            workload,
            records,
            bytes,
            rate,
            line,
            after.cpu - before.cpu,
            after.resident,
        ))
    }

    fn consume(&self, node: &Node, topic: &str, records: u64) -> Result<Measured> {
        let number = records.to_string();
        let arguments = [
            "--bootstrap-server",
            &self.address,
            "--command-config",
            &self.settings,
            "--topic",
            topic,
            "--num-records",
            &number,
        ];
        let before = node.usage()?;
        let ran = self.java.run(
            "org.apache.kafka.tools.ConsumerPerformance",
            &arguments,
            "",
            TOOL_LIMIT,
        )?;
        let after = node.usage()?;
        let (seen, rate, line) = report::consumer_rate(&ran.stdout)
            .with_context(|| format!("{}{}", ran.stdout, ran.stderr))?;
        if seen < records {
            bail!("{records} records were produced and {seen} consumed");
        }
        eprintln!("  {CONSUME}: {line}");
        Ok(self.measured(CONSUME, seen, 1024, rate, line, after.cpu - before.cpu, after.resident))
    }

    #[allow(clippy::too_many_arguments, reason = "one value for each column")]
    fn measured(
        &self,
        workload: &'static str,
        records: u64,
        bytes: u64,
        rate: f64,
        line: String,
        cpu: Duration,
        resident: u64,
    ) -> Measured {
        Measured {
            round: self.round,
            contestant: self.contestant.to_string(),
            workload,
            records,
            record_bytes: bytes,
            records_per_second: rate,
            broker_cpu: cpu,
            broker_resident: resident,
            tool_line: line,
        }
    }
}

/// Writes raw data and table to files that are named by time and commit.
pub(crate) fn save(
    workspace: &Workspace,
    name: &str,
    runs: Vec<serde_json::Value>,
    table: &str,
) -> Result<PathBuf> {
    let tell = |program: &str, arguments: &[&str]| {
        let mut command = std::process::Command::new(program);
        process::output(command.args(arguments).current_dir(&workspace.root))
            .unwrap_or_default()
            .trim()
            .to_string()
    };
    let time = tell("date", &["-u", "+%Y-%m-%dT%H%MZ"]);
    let commit = tell("git", &["rev-parse", "--short", "HEAD"]);
    let processor = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model =
        processor.lines().find(|l| l.starts_with("model name")).and_then(|l| l.split(": ").nth(1));
    let raw = json!({
        "time": time,
        "commit": commit,
        "command": std::env::args().skip(1).collect::<Vec<_>>().join(" "),
        "machine": {
            "processor": model,
            "cores": std::thread::available_parallelism().map_or(0, usize::from),
            "kernel": tell("uname", &["-sr"]),
            "java": tell("java", &["--version"]).lines().next(),
        },
        "kafka": "4.3.1",
        "runs": runs,
    });
    let folder: PathBuf = workspace.root.join("benches/runs");
    std::fs::create_dir_all(&folder)?;
    let stem = format!("{name}-{time}-{commit}");
    std::fs::write(folder.join(format!("{stem}.json")), format!("{raw:#}\n"))?;
    std::fs::write(folder.join(format!("{stem}.txt")), table)?;
    println!("raw data: benches/runs/{stem}.json");
    Ok(folder.join(stem))
}
