//! `cargo xtask bench tiering`: copies and replays on Ottla, and on Kafka with Aiven's plugin. Both have the same
//! `server.properties`, and a directory that `benches/slow_store.c` slows down.

mod scale;

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Java, NodeOptions, TempDir, peers_dir, run_ottla_at};
use serde_json::{Value, json};

use super::contestant::{Broker, Contestant, KAFKA, OTTLA, node_options};
use super::driver::Driver;
use super::java_clients::parse_consumer_summary;
use super::raw_data;
use crate::process;
use crate::workspace::Workspace;

const RECORDS: u32 = 1_000_000;
const GIGABYTES: f64 = RECORDS as f64 * 1024.0 / 1e9;
const TIMEOUT: Duration = Duration::from_secs(300);

/// Options of `cargo xtask bench tiering`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Number of measured rounds. Kafka first gets one more, to warm up. With 0, only the scale tests run.
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// Measure only Ottla, and save nothing.
    #[arg(long)]
    only_ottla: bool,
}

/// The samples of each metric.
type Samples = BTreeMap<&'static str, Vec<f64>>;

pub(crate) fn run(workspace: &Workspace, arguments: &Arguments) -> Result<()> {
    super::use_release_binary(workspace)?;
    let (driver, dir) = (Driver::build(workspace)?, TempDir::new("tiering")?);
    let shim = dir.path().join("slow_store.so");
    process::run(
        Command::new("cc")
            .args(["-O2", "-shared", "-fPIC", "-o"])
            .arg(&shim)
            .arg(workspace.root.join("benches/slow_store.c")),
    )?;
    let mut runs = Vec::new();
    let mut report = |name: &str, samples: Samples| {
        for (metric, mut values) in samples {
            values.sort_by(f64::total_cmp);
            println!("{name:<6} {metric:<52} {:>8.2}  of {values:.2?}", values[values.len() / 2]);
            runs.push(json!({"contestant": name, "metric": metric, "values": values}));
        }
    };
    let is_measured =
        |name: &&str| 0 < arguments.rounds && (*name == OTTLA || !arguments.only_ottla);
    for name in [OTTLA, KAFKA].into_iter().filter(is_measured) {
        let (bucket, broker) = (TempDir::new("bucket")?, Broker { name, binary: None });
        let contestant = Contestant::start(&broker, 1, options(bucket.path(), &shim))?;
        let mut samples = Samples::new();
        if name == KAFKA {
            run_round(&contestant, &mut Samples::new())?;
        }
        (0..arguments.rounds).try_for_each(|_| run_round(&contestant, &mut samples))?;
        report(name, samples);
    }
    let bucket = TempDir::new("bucket")?;
    report(OTTLA, scale::measure(&driver, options(bucket.path(), &shim))?);
    if arguments.only_ottla {
        Ok(())
    } else {
        raw_data::save(workspace, "tiering", Value::Array(runs)).map(drop)
    }
}

fn options(bucket: &Path, shim: &Path) -> NodeOptions {
    let (root, jars) =
        (bucket.display().to_string(), format!("{}/aiven/libs/*", peers_dir().display()));
    let mut options = node_options(&[
        ("remote.log.storage.system.enable", "true"),
        (
            "remote.log.storage.manager.class.name",
            "io.aiven.kafka.tieredstorage.RemoteStorageManager",
        ),
        ("remote.log.storage.manager.class.path", &jars),
        ("remote.log.metadata.manager.listener.name", "PLAINTEXT"),
        ("remote.log.manager.task.interval.ms", "1000"),
        ("log.retention.check.interval.ms", "1000"),
        ("rlmm.config.remote.log.metadata.topic.replication.factor", "1"),
        ("rlmm.config.remote.log.metadata.topic.min.isr", "1"),
        (
            "rsm.config.storage.backend.class",
            "io.aiven.kafka.tieredstorage.storage.filesystem.FileSystemStorage",
        ),
        ("rsm.config.storage.root", &root),
        ("rsm.config.chunk.size", "4194304"),
        (
            "rsm.config.fetch.chunk.cache.class",
            "io.aiven.kafka.tieredstorage.fetch.cache.MemoryChunkCache",
        ),
        ("rsm.config.fetch.chunk.cache.size", "268435456"),
        ("rsm.config.fetch.chunk.cache.prefetch.max.size", "16777216"),
        // The default is one thread per core, which would limit the prefetch on a small machine.
        ("rsm.config.fetch.chunk.cache.thread.pool.size", "32"),
        // Kafka does not fsync either.
        ("ottla.durability", "os"),
    ]);
    options.environment = vec![
        ("LD_PRELOAD".to_owned(), shim.display().to_string()),
        ("SLOW_STORE".to_owned(), root),
    ];
    options
}

fn ottla(contestant: &Contestant, line: &str) -> Result<String> {
    run_ottla_at(&contestant.bootstrap, &line.split(' ').collect::<Vec<_>>(), "")
}

fn run_java_tool(contestant: &Contestant, tool: &str, flags: &str) -> Result<String> {
    let flags = format!("--bootstrap-server {} {flags}", contestant.bootstrap);
    let java = Java::find()?.with_flags(&["-Xmx512M"]);
    let output = java.run(
        &format!("org.apache.kafka.tools.{tool}"),
        &flags.split(' ').collect::<Vec<_>>(),
        "",
        TIMEOUT,
    )?;
    ensure!(output.code == Some(0), "{tool} failed: {:.2000}", output.stderr);
    Ok(output.stdout)
}

/// Creates a topic with local records.
fn fill(contestant: &Contestant, topic: &str, partitions: u32, records: u32) -> Result<()> {
    ottla(contestant, &format!("topic create {topic} -p {partitions} -c segment.bytes=128MiB"))?;
    let flags =
        format!("--topic {topic} --num-records {records} --record-size 1024 --throughput -1");
    run_java_tool(contestant, "ProducerPerformance", &flags).map(drop)
}

/// Enables tiering, and waits until no record is local.
fn copy(contestant: &Contestant, topic: &str) -> Result<()> {
    ottla(
        contestant,
        &format!("topic alter {topic} -c remote.storage.enable=true -c local.retention.ms=1"),
    )?;
    let (started, prefix) = (Instant::now(), format!("{topic}-"));
    let entries = |dir: &Path| std::fs::read_dir(dir).into_iter().flatten().flatten();
    let has_records = |file: std::fs::DirEntry| {
        file.path().extension() == Some("log".as_ref())
            && file.metadata().is_ok_and(|it| 0 < it.len())
    };
    while entries(&contestant.nodes[0].data_dir())
        .filter(|it| it.file_name().to_string_lossy().starts_with(&prefix))
        .any(|it| entries(&it.path()).any(has_records))
    {
        ensure!(
            started.elapsed() < TIMEOUT,
            "{topic} was not copied\n{}",
            contestant.nodes[0].output_tail()
        );
        std::thread::sleep(Duration::from_millis(200));
    }
    Ok(())
}

/// Reads a topic with Kafka's default consumer, and returns the throughput in MB/s.
fn replay(contestant: &Contestant, topic: &str) -> Result<f64> {
    let summary = run_java_tool(
        contestant,
        "ConsumerPerformance",
        &format!("--topic {topic} --num-records {RECORDS} --timeout 60000"),
    )?;
    let (count, rate) = summary.lines().last().and_then(parse_consumer_summary).unwrap_or_default();
    ensure!(
        count == RECORDS,
        "read only {count} records of {topic}\n{}",
        contestant.nodes[0].output_tail()
    );
    Ok(rate * 1024.0 / 1e6)
}

/// The bytes that the broker has read from files and sockets.
fn bytes_read(contestant: &Contestant) -> Result<f64> {
    let io = std::fs::read_to_string(format!("/proc/{}/io", contestant.nodes[0].pid()?))?;
    Ok(io.lines().find_map(|line| line.strip_prefix("rchar: ")).context("no rchar")?.parse()?)
}

fn run_round(contestant: &Contestant, samples: &mut Samples) -> Result<()> {
    eprintln!("{}: round {}", contestant.name, 1 + samples.values().next().map_or(0, Vec::len));
    let mut add = |metric, value| samples.entry(metric).or_default().push(value);
    let produce_p99 = || {
        let summary = contestant.run_load_scenario("tiering-probe")?;
        summary["metrics"]["kafka_produce_duration"]["p(99)"].as_f64().context("no latency")
    };
    fill(contestant, "one", 1, RECORDS)?;
    fill(contestant, "many", 100, RECORDS)?;
    process::run(&mut Command::new("sync"))?;
    add("produce p99 alone, ms", produce_p99()?);
    let local = || {
        std::thread::scope(|scope| {
            let replayed = scope.spawn(|| replay(contestant, "one"));
            (produce_p99(), replayed.join().expect("a replay does not panic"))
        })
    };
    let (p99, rate) = local();
    add("produce p99 during a local replay, ms", p99?);
    add("local replay of 1 partition, MB/s", rate?);
    let (started, cpu) = (Instant::now(), contestant.cpu_seconds()?);
    copy(contestant, "one")?;
    add("copy of 1 partition, MB/s", GIGABYTES * 1000.0 / started.elapsed().as_secs_f64());
    add("copy, CPU s/GB", (contestant.cpu_seconds()? - cpu) / GIGABYTES);
    let cpu = contestant.cpu_seconds()?;
    add("replay of 1 partition, MB/s", replay(contestant, "one")?);
    add("replay, CPU s/GB", (contestant.cpu_seconds()? - cpu) / GIGABYTES);
    let (p99, copied, replayed) = std::thread::scope(|scope| {
        let (copied, replayed) =
            (scope.spawn(|| copy(contestant, "many")), scope.spawn(|| replay(contestant, "one")));
        (
            produce_p99(),
            copied.join().expect("a copy does not panic"),
            replayed.join().expect("a replay does not panic"),
        )
    });
    add("produce p99 during a copy and a remote replay, ms", copied.and(replayed).and(p99)?);
    let read = bytes_read(contestant)?;
    add("replay of 100 partitions, MB/s", replay(contestant, "many")?);
    add(
        "replay of 100 partitions, bytes read per byte",
        (bytes_read(contestant)? - read) / 1e9 / GIGABYTES,
    );
    ottla(contestant, "topic delete one many --yes")?;
    // Deletions must not overlap with the next round.
    std::thread::sleep(Duration::from_secs(3));
    Ok(())
}
