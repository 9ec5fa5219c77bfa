//! `cargo xtask bench cores`: how one broker's throughput grows with its worker threads, and what stops it.
//!
//! The client is `benches/src/bin/bench-driver/saturate.rs`. The results describe the user's machine, so they are only
//! printed.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{Node, NodeKind, TempDir, free_bytes, run_ottla_at, thread_cpu_times};

use super::contestant::node_options;
use super::disk_probe::{self, SyncProbe};
use super::doc_pages::format_number;
use super::driver::Driver;
use super::results::round;
use crate::workspace::Workspace;

/// Options of `cargo xtask bench cores`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// An existing directory on the disk to measure. The logs go to a subdirectory, which is deleted afterwards.
    #[arg(long)]
    dir: PathBuf,
    /// The largest number of worker threads; by default, the number of cores.
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1024))]
    workers: Option<u16>,
    /// Duration of each measurement.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..))]
    seconds: u16,
    /// The value of `ottla.durability`. With `os`, the disk hardly limits the result.
    #[arg(long, default_value = "fsync", value_parser = ["fsync", "os"])]
    durability: String,
}

const WORKERS_KEY: &str = "ottla.worker.threads";
/// Each connection has its own partition.
const CONNECTIONS_PER_WORKER: u16 = 8;
const ACTIONS: [&str; 2] = ["produce", "consume"];
const PROBE_INTERVAL: Duration = Duration::from_millis(50);

/// The utilization from which a resource counts as saturated.
const SATURATED: f64 = 0.8;

struct Machine {
    cores: u16,
    /// Bytes per second.
    disk_bandwidth: f64,
    /// The most that a broker may write: it must fit on the disk, and in the page cache for the consumers.
    bytes_max: u64,
}

/// What was observed under one load.
#[derive(Default)]
struct Observation {
    bytes_per_second: f64,
    /// Mean request latency.
    latency_ms: f64,
    broker_cores: f64,
    client_cores: f64,
    /// The names of the broker's threads that were saturated.
    busy_threads: Vec<String>,
    /// Only if requests wait for the disk.
    disk: Option<DiskLoad>,
}

struct DiskLoad {
    /// Includes the journal.
    bytes_per_second: f64,
    /// The median of a probe that runs beside the load.
    fsync_ms: f64,
}

pub(crate) fn run(workspace: &Workspace, arguments: &Arguments) -> Result<()> {
    let dir = &arguments.dir;
    ensure!(dir.is_dir(), "--dir {}: not a directory; create it first", dir.display());
    let data = TempDir::new_in(&dir.canonicalize()?, "cores")?;
    super::build_release_binary(workspace)?;
    let driver = Driver::build(workspace)?;
    let bytes_max =
        (read_field("/proc/meminfo", "MemAvailable:")? * 1024 / 2).min(free_bytes(dir)? / 2);
    ensure!(256 << 20 <= bytes_max, "--dir and memory must each have at least 512 MiB free");
    let machine = Machine {
        cores: std::thread::available_parallelism()?.get().try_into()?,
        disk_bandwidth: disk_probe::measure_write_bandwidth(data.path(), bytes_max)?,
        bytes_max,
    };
    let mut probe = SyncProbe::create(data.path())?;
    (0..200).try_for_each(|_| probe.sample())?;
    println!(
        "{} cores; the idle disk of {} writes {} MB/s, and its median fsync takes {} ms\n",
        machine.cores,
        data.path().display(),
        show(machine.disk_bandwidth / 1e6),
        show(probe.percentile_ms(50).unwrap_or_default())
    );
    let mut rows = Vec::new();
    for workers in worker_counts(arguments.workers.unwrap_or(machine.cores)) {
        eprintln!("worker threads: {workers}");
        let observed = measure_broker(arguments, &machine, &driver, (workers, &data));
        rows.push((workers, observed.with_context(|| format!("{WORKERS_KEY}={workers}"))?));
    }
    print!("{}", format_table(&rows, &machine));
    Ok(())
}

/// The powers of two below `max`, and `max`.
fn worker_counts(max: u16) -> Vec<u16> {
    (0..u16::BITS).map(|power| 1 << power).take_while(|count| *count < max).chain([max]).collect()
}

/// Starts a broker, and returns an observation for each of [`ACTIONS`].
fn measure_broker(
    arguments: &Arguments,
    machine: &Machine,
    driver: &Driver,
    (workers, data): (u16, &TempDir),
) -> Result<Vec<Observation>> {
    let logs = TempDir::new_in(data.path(), "logs")?;
    let mut options = node_options(&[
        ("log.dirs", logs.path().to_str().context("--dir is not valid UTF-8")?),
        (WORKERS_KEY, &workers.to_string()),
        ("ottla.durability", &arguments.durability),
        // The prebuilt batch has an old timestamp.
        ("log.retention.ms", "-1"),
    ]);
    // A binary that does not know the key must not ignore it.
    options.arguments.push("--strict".to_owned());
    let mut node = Node::start(NodeKind::Ottla, options)?;
    // The same load in every row, or a latency-bound broker would seem to gain from more workers.
    let most_workers = arguments.workers.unwrap_or(machine.cores);
    let (pid, connections) =
        (node.process()?.pid(), (most_workers * CONNECTIONS_PER_WORKER).to_string());
    run_ottla_at(
        node.bootstrap(),
        &["topic", "create", "bench", "--partitions", &connections],
        "",
    )?;
    let load = |action: &str, seconds: u16| {
        let limits = [seconds.to_string(), machine.bytes_max.to_string()];
        driver.run(&["saturate", action, node.bootstrap(), &connections, &limits[0], &limits[1]])
    };
    // Creates the partitions' files.
    load("produce", 0)?;
    let observe_action = |action| {
        disk_probe::sync_file_system(data.path())?;
        let waits_for_disk = action == "produce" && arguments.durability == "fsync";
        let probe = waits_for_disk.then(|| SyncProbe::create(data.path())).transpose()?;
        observe(&node, pid, probe, || load(action, arguments.seconds))
    };
    ACTIONS
        .into_iter()
        .map(observe_action)
        .collect::<Result<_>>()
        .with_context(|| node.output_tail())
}

#[allow(clippy::cast_precision_loss, reason = "measurements")]
fn observe(
    node: &Node,
    pid: u32,
    mut probe: Option<SyncProbe>,
    load: impl FnOnce() -> Result<serde_json::Value> + Send,
) -> Result<Observation> {
    let written = || read_field(&format!("/proc/{pid}/io"), "write_bytes:");
    let (cpu_before, threads_before, written_before) =
        (node.cpu_time()?, thread_cpu_times(pid)?, written()?);
    let result = std::thread::scope(|scope| {
        let client = scope.spawn(load);
        while let Some(probe) = probe.as_mut().filter(|_| !client.is_finished()) {
            probe.sample()?;
            std::thread::sleep(PROBE_INTERVAL);
        }
        client.join().ok().context("a thread panicked")?
    })?;
    let field =
        |name: &str| result[name].as_f64().with_context(|| format!("no {name} in {result}"));
    let seconds = field("seconds")?;
    let busy_threads = thread_cpu_times(pid)?.into_iter().filter(|(thread, cpu)| {
        let before = threads_before.get(thread).copied().unwrap_or_default();
        SATURATED * seconds <= cpu.saturating_sub(before).as_secs_f64()
    });
    let disk_rate = (written()? - written_before) as f64 / seconds;
    let fsync_ms = probe.and_then(|mut probe| probe.percentile_ms(50));
    Ok(Observation {
        bytes_per_second: field("bytes")? / seconds,
        latency_ms: field("latency_ms")?,
        broker_cores: (node.cpu_time()? - cpu_before).as_secs_f64() / seconds,
        client_cores: field("cpu_seconds")? / seconds,
        busy_threads: busy_threads.map(|((_, name), _)| name).collect(),
        disk: fsync_ms.map(|fsync_ms| DiskLoad { bytes_per_second: disk_rate, fsync_ms }),
    })
}

/// Reads the number after `name` in a file of /proc.
fn read_field(file: &str, name: &str) -> Result<u64> {
    let text = std::fs::read_to_string(file).with_context(|| file.to_owned())?;
    let value = text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next());
    Ok(value.with_context(|| format!("{file} has no {name}"))?.parse()?)
}

impl Observation {
    /// Lists the saturated resources.
    fn bottleneck(&self, machine: &Machine) -> String {
        let mut found = Vec::new();
        let mut names = self.busy_threads.clone();
        names.sort();
        for same in names.chunk_by(|name, next| name == next) {
            found.push(format!("{} × thread `{}`", same.len(), same[0]));
        }
        if SATURATED * f64::from(machine.cores) <= self.broker_cores + self.client_cores {
            let user = if self.broker_cores < self.client_cores { "client" } else { "broker" };
            found.push(format!("all cores, mostly by the {user}"));
        }
        if let Some(disk) = &self.disk {
            if SATURATED * machine.disk_bandwidth <= disk.bytes_per_second {
                found.push("disk bandwidth".to_owned());
            }
            // A request waits for the fsync in progress and then for its own, each with more data than the probe's.
            if found.is_empty() && self.latency_ms <= 4.0 * disk.fsync_ms {
                found.push("fsync latency".to_owned());
            }
        }
        if found.is_empty() { "nothing observed".to_owned() } else { found.join("; ") }
    }
}

fn format_table(rows: &[(u16, Vec<Observation>)], machine: &Machine) -> String {
    let mut table = "| load | workers | MB/s | speed-up | broker CPU, s/GB | broker cores | client cores | latency, ms | disk, MB/s | fsync, ms | saturated |\n".to_owned();
    table += &format!("|{}\n", "---|".repeat(11));
    for (index, action) in ACTIONS.iter().enumerate() {
        for (workers, observations) in rows {
            let (it, first) = (&observations[index], &rows[0].1[index]);
            let cells = [
                Some(it.bytes_per_second / 1e6),
                Some(it.bytes_per_second / first.bytes_per_second),
                Some(it.broker_cores * 1e9 / it.bytes_per_second),
                Some(it.broker_cores),
                Some(it.client_cores),
                Some(it.latency_ms),
                it.disk.as_ref().map(|disk| disk.bytes_per_second / 1e6),
                it.disk.as_ref().map(|disk| disk.fsync_ms),
            ];
            let cells = cells.map(|value| value.map(show).unwrap_or_default()).join(" | ");
            table += &format!("| {action} | {workers} | {cells} | {} |\n", it.bottleneck(machine));
        }
    }
    table
}

fn show(value: f64) -> String {
    format_number(round(value))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worker_counts_double_and_end_at_the_maximum() {
        assert_eq!(
            [1, 2, 8, 12].map(worker_counts),
            [&[1][..], &[1, 2], &[1, 2, 4, 8], &[1, 2, 4, 8, 12]]
        );
    }

    #[test]
    fn bottleneck_names_what_is_saturated() {
        let machine = Machine { cores: 10, disk_bandwidth: 1000.0, bytes_max: 0 };
        let check = |(broker_cores, client_cores), threads: &str, disk: Option<(f64, f64)>| {
            let busy_threads = threads.split_whitespace().map(str::to_owned).collect();
            let disk =
                disk.map(|(bytes_per_second, fsync_ms)| DiskLoad { bytes_per_second, fsync_ms });
            let cpu = Observation { broker_cores, client_cores, ..Observation::default() };
            Observation { latency_ms: 3.0, busy_threads, disk, ..cpu }.bottleneck(&machine)
        };
        assert_eq!(
            check((3.0, 1.0), "a b a", Some((100.0, 1.0))),
            "2 × thread `a`; 1 × thread `b`"
        );
        assert_eq!(check((3.0, 6.0), "", None), "all cores, mostly by the client");
        assert_eq!(
            check((6.0, 3.0), "", Some((900.0, 1.0))),
            "all cores, mostly by the broker; disk bandwidth"
        );
        assert_eq!(check((1.0, 1.0), "", Some((100.0, 1.0))), "fsync latency");
        assert_eq!(check((1.0, 1.0), "", Some((100.0, 0.1))), "nothing observed");
    }
}
