//! `cargo xtask bench cluster`: three Ottla nodes and three of Apache Kafka, in turns.
//!
//! Nodes are brokers and controllers at once; everything has three replicas and is written with acks=all and
//! `min.insync.replicas=2`. The client is `benches/src/bin/load/cluster.rs`; broker CPU is that of all nodes. For
//! comparison, `copies.rs` beside it measures what three copies of the same records cost without a broker.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use ottla_testkit::{Node, NodeKind};
use serde_json::{Value, json};

use super::compare::{self, Contestant};
use super::load::{Load, Running};
use super::report::median;
use crate::process;
use crate::workspace::Workspace;

/// How much to measure.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Rounds; the table shows medians.
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Seconds of each load.
    #[arg(long, default_value_t = 10)]
    seconds: u32,
    /// Records a second that both can carry.
    #[arg(long, default_value_t = 1000)]
    rate: u32,
    /// Thousands of partitions in the part `many`, which is done once.
    #[arg(long, default_value_t = 10)]
    thousands: u32,
    /// Only these contestants, for example `kafka,ottla os`.
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Only these parts.
    #[arg(long, value_delimiter = ',', default_values_t = PARTS.map(String::from))]
    parts: Vec<String>,
}

/// A sync writes less metadata where the file already has zeros.
const AHEAD: Contestant = Contestant {
    name: "ottla ahead",
    kind: NodeKind::Ottla,
    properties: &[("ottla.durability", "fsync"), ("log.preallocate", "true")],
};
/// Contestants of the parts `faults` and `many`.
const ONCE: [&str; 2] = ["kafka", "ottla fsync"];
/// Three processes that only store copies of each request.
const FLOOR: &str = "no broker";
const PARTS: [&str; 3] = ["load", "faults", "many"];

/// 10 MB/s.
const FULL_RATE: u32 = 10_000;
/// Records that fit into a producer's `batch.size`.
const BATCH: u32 = 15;
/// Records a second in full batches.
const BATCHED_RATE: u32 = 20_000;
/// Topics whose creation is timed.
const CREATED: u32 = 50;
/// Time for which a client works undisturbed before and after a fault.
const CALM: Duration = Duration::from_secs(2);
/// How long idle nodes are watched.
const IDLE: Duration = Duration::from_secs(10);
/// The longest that a node with many partitions may take to start or stop.
const PATIENCE: Duration = Duration::from_secs(240);

/// Runs all rounds, writes the raw data and prints the table.
pub(crate) fn run(workspace: &Workspace, arguments: &Arguments) -> Result<()> {
    compare::use_release_binary(workspace)?;
    let client = Load::build(workspace, "cluster")?;
    let mut bench = Bench { client, arguments, runs: Vec::new() };
    let fits = |one: &&Contestant| {
        arguments.only.is_empty() || arguments.only.iter().any(|name| name == one.name)
    };
    let chosen: Vec<_> = contestants().filter(fits).collect();
    ensure!(!chosen.is_empty(), "no such contestant");
    let part = |name: &str| arguments.parts.iter().any(|part| part == name);
    for round in 1..=arguments.rounds {
        if part("load") {
            bench.floor(round)?;
        }
        for contestant in &chosen {
            eprintln!("round {round} of {}: {}", arguments.rounds, contestant.name);
            let mut cluster = bench.start(contestant)?;
            if part("load") {
                bench.load(&cluster, round)?;
            }
            // Faults and idle partitions are measured with one durability mode only: it makes no difference to them.
            if part("faults") && ONCE.contains(&contestant.name) {
                bench.faults(&mut cluster, round)?;
            }
        }
    }
    for contestant in chosen.iter().filter(|one| part("many") && ONCE.contains(&one.name)) {
        eprintln!("many partitions: {}", contestant.name);
        let mut cluster = bench.start(contestant)?;
        bench.many(&mut cluster)?;
    }
    let table = table(&bench.runs);
    println!("{table}");
    compare::save(workspace, "cluster", bench.runs, &table).map(|_| ())
}

fn contestants() -> impl Iterator<Item = &'static Contestant> {
    compare::CONTESTANTS.iter().chain([&AHEAD])
}

struct Cluster {
    name: &'static str,
    nodes: Vec<Node>,
}

impl Cluster {
    /// Returns the addresses of all brokers, separated by commas.
    fn brokers(&self) -> String {
        self.nodes.iter().map(Node::bootstrap).collect::<Vec<_>>().join(",")
    }

    fn cpu(&self) -> Result<Duration> {
        self.nodes.iter().map(|node| Ok(node.usage()?.cpu)).sum()
    }

    /// Returns the output of one of Ottla's commands, which work with Kafka's brokers too.
    fn ask(&self, arguments: &[&str]) -> Result<Value> {
        let mut command = Command::new(ottla_testkit::ottla_binary()?);
        command.args(["-b", &self.brokers()]).args(arguments).args(["-o", "json"]);
        Ok(serde_json::from_str(&process::output(&mut command)?)?)
    }

    /// The partitions of a topic.
    fn partitions(&self, topic: &str) -> Result<Vec<Value>> {
        let mut shown = self.ask(&["topic", "describe", topic])?;
        let shown = shown.get_mut(0).map(Value::take).unwrap_or(shown);
        Ok(shown["partitions"].as_array().context("no partitions")?.clone())
    }

    /// Returns the index of the node with the active controller.
    fn controller(&self) -> Result<usize> {
        place(&self.ask(&["quorum", "describe"])?["leader"])
    }

    /// Returns a partition of a topic and its leader. The leader is not the active controller, because the loss of a
    /// controller is measured separately.
    fn led_by_a_broker(&self, topic: &str) -> Result<(usize, usize)> {
        let controller = self.controller()?;
        let leaders = self.partitions(topic)?.into_iter().map(|it| place(&it["leader"]));
        let leaders = leaders.collect::<Result<Vec<_>>>()?;
        let mut apart = leaders.into_iter().enumerate().filter(|(_, node)| *node != controller);
        apart.next().context("the controller leads everything")
    }

    fn node(&mut self, place: usize) -> Result<&mut Node> {
        self.nodes.get_mut(place).context("no such node")
    }

    /// Does something with all nodes at the same time, because none is ready without the others.
    fn each(&mut self, act: impl Fn(&mut Node) -> Result<Duration> + Sync) -> Result<()> {
        let act = &act;
        std::thread::scope(|scope| {
            let threads: Vec<_> =
                self.nodes.iter_mut().map(|node| scope.spawn(move || act(node))).collect();
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().ok().context("a thread panicked")?.map(drop))
        })
    }
}

/// Returns the index of a node; node ids begin with 1.
fn place(id: &Value) -> Result<usize> {
    let id = id.as_u64().and_then(|id| usize::try_from(id).ok());
    id.and_then(|id| id.checked_sub(1)).context("there is none")
}

struct Bench<'a> {
    client: Load,
    arguments: &'a Arguments,
    runs: Vec<Value>,
}

impl Bench<'_> {
    fn start(&self, contestant: &Contestant) -> Result<Cluster> {
        let mut options = compare::options(contestant, &[]);
        for (name, value) in [
            ("min.insync.replicas", "2"),
            ("offsets.topic.replication.factor", "3"),
            ("controlled.shutdown.enable", "true"),
        ] {
            options = options.with(name, value);
        }
        let nodes = Node::prepare_quorum(3, &options)?;
        let mut cluster = Cluster { name: contestant.name, nodes };
        cluster.each(|node| {
            node.format(contestant.kind)?;
            node.start_with_timeout(contestant.kind, PATIENCE)
        })?;
        Ok(cluster)
    }

    fn ask(&self, cluster: &Cluster, words: &str) -> Result<Value> {
        let brokers = cluster.brokers();
        self.client.ask(&std::iter::once(&*brokers).chain(words.split(' ')).collect::<Vec<_>>())
    }

    /// Starts a client that works until [`finish`] asks for its result.
    fn begin(&self, cluster: &Cluster, words: &str) -> Result<Running> {
        let brokers = cluster.brokers();
        let words: Vec<_> = std::iter::once(&*brokers).chain(words.split(' ')).collect();
        let client = self.client.start(&words)?;
        std::thread::sleep(CALM);
        Ok(client)
    }

    /// Measures a workload and notes the result with the CPU time of all nodes.
    fn note(&mut self, cluster: &Cluster, round: u32, workload: &str, words: &str) -> Result<()> {
        let before = cluster.cpu()?;
        let mut result = self.ask(cluster, words)?;
        let cpu = (cluster.cpu()? - before).as_secs_f64();
        if let Some(sent) = result["sent"].as_f64() {
            result["cpu_seconds_per_gigabyte"] = json!(cpu * 1e9 / 1024.0 / sent);
        }
        self.push(
            cluster.name,
            round,
            workload,
            json!({"broker_cpu_seconds": cpu, "result": result}),
        );
        Ok(())
    }

    /// Measures three copies of the same bytes without a broker, with one request in flight.
    fn floor(&mut self, round: u32) -> Result<()> {
        eprintln!("round {round} of {}: {FLOOR}", self.arguments.rounds);
        let (seconds, rate) = (self.arguments.seconds, self.arguments.rate);
        for (workload, records, rate) in
            [("steady", 1, rate), ("batches", BATCH, BATCHED_RATE / BATCH)]
        {
            let words = [records * 1024, rate, seconds].map(|number| number.to_string());
            let result = self.client.other("copies").ask(&words.each_ref().map(String::as_str))?;
            self.push(FLOOR, round, workload, json!({"result": result}));
        }
        Ok(())
    }

    fn push(&mut self, contestant: &str, round: u32, workload: &str, mut figures: Value) {
        eprintln!("  {workload}: {figures}");
        figures["round"] = json!(round);
        figures["contestant"] = json!(contestant);
        figures["workload"] = json!(workload);
        self.runs.push(figures);
    }

    fn load(&mut self, cluster: &Cluster, round: u32) -> Result<()> {
        let (seconds, rate) = (self.arguments.seconds, self.arguments.rate);
        self.ask(cluster, "create load 1")?;
        // A virtual machine compiles its hot paths first; both get the same warm-up.
        self.ask(cluster, &format!("paced load {FULL_RATE} {seconds}"))?;
        self.note(cluster, round, "one at a time", &format!("serial load {seconds}"))?;
        self.note(cluster, round, "steady", &format!("paced load {rate} {seconds}"))?;
        self.note(cluster, round, "10 MB/s", &format!("paced load {FULL_RATE} {seconds}"))?;
        self.note(cluster, round, "batches", &format!("batched load {BATCHED_RATE} {seconds}"))?;
        self.note(cluster, round, "create", &format!("visible {CREATED}"))
    }

    fn faults(&mut self, cluster: &mut Cluster, round: u32) -> Result<()> {
        self.ask(cluster, "create writes 3")?;
        self.in_sync(cluster, "writes")?;
        let (partition, leader) = cluster.led_by_a_broker("writes")?;
        let client = self.begin(cluster, &format!("writes writes {partition}"))?;
        let took = cluster.node(leader)?.stop()?;
        std::thread::sleep(CALM);
        let mut figures = finish(client)?;
        figures["stop_seconds"] = json!(took.as_secs_f64());
        self.push(cluster.name, round, "leader stopped", figures);

        cluster.node(leader)?.restart()?;
        self.in_sync(cluster, "writes")?;
        let (partition, leader) = cluster.led_by_a_broker("writes")?;
        let client = self.begin(cluster, &format!("writes writes {partition}"))?;
        cluster.node(leader)?.kill9()?;
        // `broker.session.timeout.ms` is 9 s.
        std::thread::sleep(CALM + Duration::from_secs(10));
        let figures = finish(client)?;
        self.push(cluster.name, round, "leader killed", figures);
        Ok(())
    }

    /// Waits until all three replicas of a topic's partitions are in sync.
    fn in_sync(&self, cluster: &Cluster, topic: &str) -> Result<()> {
        let begun = Instant::now();
        let whole = |it: &Value| it["isr"].as_array().is_some_and(|isr| isr.len() == 3);
        while !cluster.partitions(topic)?.iter().all(whole) {
            ensure!(begun.elapsed() < PATIENCE, "{topic} does not get in sync");
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }

    fn many(&mut self, cluster: &mut Cluster) -> Result<()> {
        let begun = Instant::now();
        let thousands = self.arguments.thousands;
        for number in 0..thousands {
            self.ask(cluster, &format!("create many-{number} 1000"))?;
        }
        let created = begun.elapsed().as_secs_f64();
        std::thread::sleep(IDLE);
        let before = cluster.cpu()?;
        std::thread::sleep(IDLE);
        let idle = (cluster.cpu()? - before).as_secs_f64() / IDLE.as_secs_f64();
        let resident = cluster.nodes.iter().map(|node| Ok(node.usage()?.resident));
        let resident = resident.collect::<Result<Vec<u64>>>()?;
        let figures = json!({
            "created_seconds": created,
            "idle_cores_of_all": idle,
            "resident_bytes": resident,
            "resident_megabytes_max": resident.iter().max().map(|bytes| bytes / 1_000_000),
        });
        self.push(cluster.name, 1, "many", figures);

        let client = self.begin(cluster, "creates")?;
        let controller = cluster.controller()?;
        cluster.node(controller)?.kill9()?;
        std::thread::sleep(5 * CALM);
        let figures = finish(client)?;
        self.push(cluster.name, 1, "controller killed", figures);
        let (kind, all) = (cluster.nodes.first().context("no nodes")?.kind(), thousands * 1000);
        cluster
            .nodes
            .get_mut(controller)
            .context("no such node")?
            .start_with_timeout(kind, PATIENCE)?;

        cluster.each(|node| node.stop_with_timeout(PATIENCE))?;
        let begun = Instant::now();
        cluster.each(|node| node.start_with_timeout(kind, PATIENCE))?;
        let answers = begun.elapsed().as_secs_f64();
        self.ask(cluster, &format!("led {all}"))?;
        let led = begun.elapsed().as_secs_f64();
        let figures = json!({"answers_seconds": answers, "led_seconds": led});
        self.push(cluster.name, 1, "clean start", figures);
        Ok(())
    }
}

/// Ends a client and returns its result.
fn finish(client: Running) -> Result<Value> {
    Ok(serde_json::from_slice(&client.finish()?)?)
}

/// Figures of the table: title, workload, and path in the result.
const FIGURES: &[(&str, &str, &[&str])] = &[
    ("one at a time, p50, us", "one at a time", &["result", "p50"]),
    ("one at a time, p99, us", "one at a time", &["result", "p99"]),
    ("one at a time, p99.9, us", "one at a time", &["result", "p999"]),
    ("steady rate, p50, us", "steady", &["result", "p50"]),
    ("steady rate, p99, us", "steady", &["result", "p99"]),
    ("steady rate, p99.9, us", "steady", &["result", "p999"]),
    ("steady rate, CPU s/GB", "steady", &["result", "cpu_seconds_per_gigabyte"]),
    ("10 MB/s, p50, us", "10 MB/s", &["result", "p50"]),
    ("10 MB/s, p99, us", "10 MB/s", &["result", "p99"]),
    ("10 MB/s, not sent in time", "10 MB/s", &["result", "unsent"]),
    ("10 MB/s, CPU s/GB", "10 MB/s", &["result", "cpu_seconds_per_gigabyte"]),
    ("20 MB/s in batches, p99, us", "batches", &["result", "p99"]),
    ("20 MB/s in batches, CPU s/GB", "batches", &["result", "cpu_seconds_per_gigabyte"]),
    ("topic visible everywhere, p50, us", "create", &["result", "p50"]),
    ("topic visible everywhere, p99, us", "create", &["result", "p99"]),
    ("leader stopped, gap, ms", "leader stopped", &["longest_gap_ms"]),
    ("leader killed, gap, ms", "leader killed", &["longest_gap_ms"]),
    ("many partitions, created, s", "many", &["created_seconds"]),
    ("many partitions, resident, MB", "many", &["resident_megabytes_max"]),
    ("many partitions, idle, cores", "many", &["idle_cores_of_all"]),
    ("controller killed, gap, ms", "controller killed", &["longest_gap_ms"]),
    ("clean start, all led, s", "clean start", &["led_seconds"]),
];

/// Formats the medians over the rounds, each beside Kafka's.
fn table(runs: &[Value]) -> String {
    let names: Vec<&str> = contestants().map(|one| one.name).chain([FLOOR]).collect();
    let mut text = format!("{:<36}", "");
    names.iter().for_each(|name| text.push_str(&format!("{name:>14}{:>9}", "")));
    text.push('\n');
    for (figure, workload, path) in FIGURES {
        let values: Vec<_> = names.iter().map(|name| median(runs, workload, name, path)).collect();
        if values.iter().all(Option::is_none) {
            continue;
        }
        text.push_str(&format!("{figure:<36}"));
        let kafka = values.first().copied().flatten();
        for value in values {
            let shown = value.map_or_else(String::new, |value| format!("{value:.2}"));
            let ratio = kafka.zip(value).filter(|(kafka, _)| *kafka > 0.0);
            let ratio = ratio.map_or_else(String::new, |(k, own)| format!("1/{:.1}", k / own));
            text.push_str(&format!("{shown:>14}{ratio:>9}"));
        }
        text = text.trim_end().to_owned() + "\n";
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_shows_what_was_measured_beside_kafka() {
        let run = |contestant: &str, p50: u64| json!({"workload": "steady", "contestant": contestant, "result": {"p50": p50}});
        let text = table(&[run("kafka", 900), run("ottla fsync", 300)]);
        let lines: Vec<&str> = text.lines().collect();
        assert_eq!(lines.len(), 2, "{text}");
        assert!(lines[1].contains("900.00") && lines[1].contains("1/3.0"), "{text}");
    }
}
