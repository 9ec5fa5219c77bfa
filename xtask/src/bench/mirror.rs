//! `cargo xtask bench mirror`: what it costs to copy a Kafka topic with `ottla mirror`, with MirrorMaker 2 and with a
//! follower, and how fast a mirror is over a long round trip.

use std::net::TcpStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use ottla_testkit::{
    Java, JsonClient, Node, NodeKind, NodeOptions, Process, free_port, wait_until,
};
use serde_json::json;

use super::driver::Driver;
use super::results::Results;
use super::{doc_pages, raw_data};
use crate::workspace::Workspace;

const NAME: &str = "mirror";
const ROUNDS: usize = 9;
const WARM_UP_ROUNDS: usize = 3;
const TIMEOUT: Duration = Duration::from_secs(180);

const RECORD_BYTES: usize = 1024;
const RECORDS_PER_ROUND: usize = 500_000;
#[allow(clippy::cast_precision_loss, reason = "it is exact")]
const GB_PER_ROUND: f64 = (RECORD_BYTES * RECORDS_PER_ROUND) as f64 / 1e9;

const ROUND_TRIP: Duration = Duration::from_millis(100);
const DISTANT: &str = "DISTANT";
const JVM_FLAGS: [&str; 2] = ["-Xms1g", "-Xmx1g"];

/// A way to copy the source's topic with this name.
struct Copier {
    name: &'static str,
    topic: &'static str,
    node: Node,
    /// MirrorMaker.
    worker: Option<Process>,
}

/// Runs the benchmark, and updates its section of the manual.
pub(super) fn run(workspace: &Workspace) -> Result<()> {
    super::use_release_binary(workspace)?;
    let (source, _delay_line) = start_source(&Driver::build(workspace)?)?;

    let records = source.dir().join("records");
    std::fs::write(&records, ("x".repeat(RECORD_BYTES) + "\n").repeat(RECORDS_PER_ROUND))?;
    let source = Source { node: source, records };

    let mut results = Results::default();
    measure_distance(&source, &mut results)?;
    measure_cpu(&source, &mut results)?;

    let table = results.format_plain_table();
    println!("{table}");

    let raw = raw_data::save(workspace, NAME, serde_json::to_value(&results)?)?;
    doc_pages::update_section(&workspace.root, NAME, &table, &raw)
}

/// Deleted segments go at once, because new pages cost a virtual machine more than the copy.
fn options() -> NodeOptions {
    let options = NodeOptions { jvm: JVM_FLAGS.map(String::from).into(), ..NodeOptions::default() };
    options.with_properties(&[
        ("log.segment.bytes", "134217728"),
        ("log.segment.delete.delay.ms", "0"),
        ("log.initial.task.delay.ms", "0"),
        ("log.retention.check.interval.ms", "1000"),
    ])
}

/// Starts Kafka with a second listener, which it advertises at a delay line.
fn start_source(driver: &Driver) -> Result<(Node, Process)> {
    let protocols = format!("PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,{DISTANT}:PLAINTEXT");
    let mut options = options().with_property("listener.security.protocol.map", &protocols);
    options.listeners = vec![DISTANT];
    let mut node = Node::prepare(options)?;

    let port = free_port()?.to_string();
    let micros = (ROUND_TRIP / 2).as_micros().to_string();
    let mut command = driver.command(&["delay", &port, node.listener(DISTANT)?, &micros]);
    let delay_line = Process::start(&mut command, &node.dir().join("delay-line.log"))?;
    let address = format!("127.0.0.1:{port}");
    wait_until("the delay line", TIMEOUT, || TcpStream::connect(&address).is_ok())?;

    let advertised = format!("PLAINTEXT://{},{DISTANT}://{address}", node.bootstrap());
    node.set_property("advertised.listeners", &advertised)?;
    node.format(NodeKind::Kafka)?;
    node.start_as(NodeKind::Kafka)?;
    Ok((node, delay_line))
}

struct Source {
    node: Node,
    records: PathBuf,
}

impl Source {
    fn produce(&self, topic: &str) -> Result<()> {
        let line = format!("produce {topic} --acks 1 --file {}", self.records.display());
        self.node.ottla(&line, "").map(drop)
    }
}

fn measure_cpu(source: &Source, results: &mut Results) -> Result<()> {
    for topic in ["mirrored", "remade"] {
        source.node.create_topic(topic, 1)?;
    }
    let copiers = [start_mirror(source)?, start_follower(source)?, start_mirror_maker(source)?];

    for round in 1..=WARM_UP_ROUNDS + ROUNDS {
        for copier in &copiers {
            let before = copier.cpu_time()?;
            source.produce(copier.topic)?;
            // A follower's progress shows in its leader's high watermark.
            let leader = if copier.topic == "followed" { &source.node } else { &copier.node };
            wait_for_records(leader, copier.topic, round * RECORDS_PER_ROUND)
                .context(copier.name)?;

            if round > WARM_UP_ROUNDS {
                let value = (copier.cpu_time()? - before).as_secs_f64() / GB_PER_ROUND;
                let key = [NAME, "One partition, while it is written", "CPU, s/GB"];
                results.add(key, copier.name, Some(value));
            }

            let trim = format!("topic trim {} --before end --yes", copier.topic);
            source.node.ottla(&trim, "")?;
            if copier.worker.is_some() {
                copier.node.ottla(&trim, "")?;
            }
        }
    }
    Ok(())
}

impl Copier {
    fn cpu_time(&self) -> Result<Duration> {
        let worker = self.worker.as_ref().map(Process::cpu_time).transpose()?;
        Ok(self.node.cpu_time()? + worker.unwrap_or_default())
    }
}

fn start_mirror(source: &Source) -> Result<Copier> {
    let node = Node::start(NodeKind::Ottla, options().for_other_cluster())?;
    node.ottla(&format!("mirror create old --source {} -t mirrored", source.node.bootstrap()), "")?;

    Ok(Copier { name: "ottla mirror", topic: "mirrored", node, worker: None })
}

/// An Ottla broker in the source's cluster.
fn start_follower(source: &Source) -> Result<Copier> {
    let options = options().with_property("node.id", "2");
    let node = Node::start_broker(NodeKind::Ottla, &source.node, options)?;

    source.node.ottla("topic create followed --partitions 1 --replication-factor 2", "")?;
    source.node.ottla("partition move followed --to 1,2", "")?;
    source.node.ottla("partition elect", "")?;
    Ok(Copier { name: "an Ottla follower", topic: "followed", node, worker: None })
}

fn start_mirror_maker(source: &Source) -> Result<Copier> {
    let node = Node::start(NodeKind::Kafka, options().for_other_cluster())?;

    let mut config = format!(
        "clusters=old,new\nold.bootstrap.servers={}\nnew.bootstrap.servers={}\nold->new.enabled=true\n\
         old->new.topics=remade\nreplication.factor=1\nplugin.discovery=service_load\nemit.heartbeats.enabled=false\n\
         offset-syncs.topic.location=target\nnew.producer.batch.size=131072\nnew.producer.linger.ms=5\n\
         replication.policy.class=org.apache.kafka.connect.mirror.IdentityReplicationPolicy\n",
        source.node.bootstrap(),
        node.bootstrap()
    );
    let topics = ["checkpoints.topic", "heartbeats.topic", "offset-syncs.topic"];
    for topic in topics.into_iter().chain(["offset.storage", "status.storage", "config.storage"]) {
        config += &format!("{topic}.replication.factor=1\n");
    }
    let file = node.dir().join("mirror-maker.properties");
    std::fs::write(&file, config)?;

    let java = Java::find()?.with_flags(&JVM_FLAGS);
    let mut command = java.command(&[], "org.apache.kafka.connect.mirror.MirrorMaker");
    let worker = Process::start(command.arg(file), &node.dir().join("mirror-maker.log"))?;
    wait_for_records(&node, "remade", 0).with_context(|| worker.output_tail())?;

    Ok(Copier { name: "MirrorMaker 2 and its Kafka", topic: "remade", node, worker: Some(worker) })
}

/// The time includes the creation of the mirror and its topic.
fn measure_distance(source: &Source, results: &mut Results) -> Result<()> {
    source.node.create_topic("distant", 1)?;
    source.produce("distant")?;

    let config = std::fs::read_to_string(source.node.properties_file())?;
    let advertised = config.lines().find(|it| it.starts_with("advertised.listeners"));
    let (_, address) = advertised.and_then(|it| it.rsplit_once("//")).context("no listener")?;

    for _ in 0..ROUNDS {
        let node = Node::start(NodeKind::Ottla, options().for_other_cluster())?;
        let start = Instant::now();
        node.ottla(&format!("mirror create old --source {address} -t distant"), "")?;
        wait_for_records(&node, "distant", RECORDS_PER_ROUND)?;

        let rate = GB_PER_ROUND * 1e3 / start.elapsed().as_secs_f64();
        let key = [NAME, "First copy of one partition, round trip of 100 ms", "MB/s"];
        results.add(key, "ottla mirror", Some(rate));
    }
    source.node.ottla("topic delete distant --yes", "").map(drop)
}

/// Waits for the high watermark, on one connection.
fn wait_for_records(node: &Node, topic: &str, count: usize) -> Result<()> {
    let mut client = JsonClient::connect(node.bootstrap())?;
    let partition = json!({"partitionIndex": 0, "timestamp": -1});
    let request = json!({"replicaId": -1, "topics": [{"name": topic, "partitions": [partition]}]});

    wait_until("the copy", TIMEOUT, || {
        let response = client.call(("ListOffsets", 2), &request).unwrap_or_default();
        response["topics"][0]["partitions"][0]["offset"].as_u64() >= Some(count as u64)
    })
}
