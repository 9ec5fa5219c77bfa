//! `cargo xtask bench overload`: drives a node with little memory at three times its capacity, and with stalled
//! connections.
//!
//! The client and its phases are in `benches/src/bin/bench-driver/overload.rs`.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{Node, NodeKind, NodeOptions, ResourceUsage, run_ottla_at};
use serde_json::{Value, json};

use super::driver::Driver;
use super::raw_data;
use crate::workspace::Workspace;

/// Options of `cargo xtask bench overload`.
#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// Duration of the overload phase, in seconds.
    #[arg(long, default_value_t = 600)]
    seconds: u32,
    /// The node's memory limit, in MiB.
    #[arg(long, default_value_t = 512)]
    memory: u64,
}

/// Runs the benchmark, writes the raw data and prints the table.
pub(crate) fn run(workspace: &Workspace, arguments: &Arguments) -> Result<()> {
    super::use_release_binary(workspace)?;
    let driver = Driver::build(workspace)?;
    let options = NodeOptions::default().with_property("log.retention.check.interval.ms", "1000");
    let mut node = Node::prepare(options)?;
    node.format(NodeKind::Ottla)?;
    // The node reads its memory limit at startup, so this process joins the cgroup briefly and the node inherits it.
    let cgroup = Cgroup::create(arguments.memory << 20);
    match &cgroup {
        Ok(cgroup) => cgroup.add_process(std::process::id())?,
        Err(error) => {
            eprintln!("failed to set a memory limit ({error}); memory usage is only monitored")
        }
    }
    let started = node.start_as(NodeKind::Ottla);
    if let Ok(cgroup) = &cgroup {
        cgroup.remove_process(std::process::id())?;
    }
    started?;
    for (topic, partitions) in [("small", "8"), ("large", "4"), ("probe", "1")] {
        run_ottla_at(
            node.bootstrap(),
            &["topic", "create", topic, "--partitions", partitions],
            "",
        )?;
    }
    limit_retention(&node, "large")?;
    let monitor = UsageMonitor::start(node.process()?.pid());
    let seconds = arguments.seconds.to_string();
    let run = driver.run(&["overload", node.bootstrap(), &seconds]);
    let peak = monitor.stop()?;
    let mut run = run.with_context(|| node.output_tail())?;
    ensure!(node.process()?.exit_status().is_none(), "the node exited\n{}", node.output_tail());
    node.stop()?;
    run["memory_limit_bytes"] = json!(cgroup.is_ok().then_some(arguments.memory << 20));
    run["peak_resident_bytes"] = json!(peak.resident);
    run["peak_files"] = json!(peak.files);
    drop(cgroup);
    println!("{}", format_table(&run));
    raw_data::save(workspace, "overload", json!([run])).map(drop)
}

/// Sets `retention.bytes` on the topic, so that a long overload phase does not fill the disk.
fn limit_retention(node: &Node, topic: &str) -> Result<()> {
    let mut command = vec!["config", "alter", "topic", topic];
    for config in ["retention.bytes=536870912", "segment.bytes=67108864", "file.delete.delay.ms=0"]
    {
        command.extend(["--set", config]);
    }
    run_ottla_at(node.bootstrap(), &command, "").map(drop)
}

/// A cgroup with a memory limit. It is removed on drop.
struct Cgroup {
    dir: PathBuf,
    parent: PathBuf,
}

impl Cgroup {
    fn create(bytes: u64) -> Result<Self> {
        let versions =
            [("/sys/fs/cgroup/memory", "memory.limit_in_bytes"), ("/sys/fs/cgroup", "memory.max")];
        let (parent, file) = versions
            .into_iter()
            .find(|(parent, _)| Path::new(parent).join("cgroup.procs").exists())
            .context("cgroups are not available")?;
        let parent = PathBuf::from(parent);
        let dir = parent.join(format!("ottla-bench-{}", std::process::id()));
        std::fs::create_dir(&dir)?;
        let cgroup = Self { dir, parent };
        std::fs::write(cgroup.dir.join(file), bytes.to_string())?;
        Ok(cgroup)
    }

    fn add_process(&self, pid: u32) -> Result<()> {
        Ok(std::fs::write(self.dir.join("cgroup.procs"), pid.to_string())?)
    }

    fn remove_process(&self, pid: u32) -> Result<()> {
        Ok(std::fs::write(self.parent.join("cgroup.procs"), pid.to_string())?)
    }
}

impl Drop for Cgroup {
    fn drop(&mut self) {
        // Ignore the error: removal fails while the cgroup still has a process.
        std::fs::remove_dir(&self.dir).ok();
    }
}

/// Samples a process's resident memory and open files until stopped.
struct UsageMonitor {
    done: Arc<AtomicBool>,
    thread: std::thread::JoinHandle<PeakUsage>,
}

#[derive(Default, Clone, Copy)]
struct PeakUsage {
    resident: u64,
    files: u64,
}

impl UsageMonitor {
    fn start(pid: u32) -> Self {
        let done = Arc::new(AtomicBool::new(false));
        let stop = done.clone();
        let thread = std::thread::spawn(move || {
            let mut peak = PeakUsage::default();
            while !stop.load(Ordering::Acquire) {
                if let Ok(usage) = ResourceUsage::of(pid) {
                    peak.resident = peak.resident.max(usage.resident);
                    peak.files =
                        peak.files.max(u64::try_from(usage.open_files).unwrap_or(u64::MAX));
                }
                std::thread::sleep(Duration::from_millis(200));
            }
            peak
        });
        Self { done, thread }
    }

    fn stop(self) -> Result<PeakUsage> {
        self.done.store(true, Ordering::Release);
        self.thread.join().ok().context("the monitor thread panicked")
    }
}

fn format_table(run: &Value) -> String {
    let mut text =
        format!("{:<34}{:>12}{:>12}{:>12}{:>12}\n", "microseconds", "p50", "p99", "p99.9", "max");
    for (label, phase) in [
        ("idle", "quiet"),
        ("at capacity", "capacity_probe"),
        ("with 2,000 stalled connections", "stalled"),
        ("at three times capacity", "overload_probe"),
        ("after the overload", "after"),
    ] {
        text.push_str(&format!("{label:<34}"));
        for statistic in ["p50", "p99", "p999", "max"] {
            text.push_str(&format!("{:>12}", run[phase][statistic].to_string()));
        }
        text.push('\n');
    }
    let rates = |phase: &str| {
        let rate = |kind: &str| run[phase][kind].as_f64().unwrap_or(f64::NAN);
        format!(
            "{:.0} small and {:.0} large requests per second",
            rate("small_per_second"),
            rate("large_per_second")
        )
    };
    let megabytes = |key: &str| {
        run[key].as_u64().map_or_else(|| "no".to_owned(), |n| format!("{} MB", n / 1_000_000))
    };
    let lines = [
        format!("capacity: {}", rates("capacity")),
        format!(
            "throughput during {} s of overload: {}",
            run["overload_seconds"],
            rates("overload")
        ),
        format!(
            "p99 back to at most {} us after {} s",
            run["back_bound_us"], run["back_after_seconds"]
        ),
        format!(
            "memory: {} limit, peak {} resident; peak {} open files",
            megabytes("memory_limit_bytes"),
            megabytes("peak_resident_bytes"),
            run["peak_files"]
        ),
        format!("records: {}", run["verified"]),
    ];
    text + &lines.join("\n") + "\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_has_a_line_per_phase() {
        let latencies = |p50: u64| json!({"p50": p50, "p99": 2, "p999": 3, "max": 4});
        let run = json!({
            "quiet": latencies(11), "capacity_probe": latencies(12), "stalled": latencies(13),
            "overload_probe": latencies(14), "after": latencies(15),
            "capacity": {"small_per_second": 10.0, "large_per_second": 5.0},
            "overload": {"small_per_second": 9.0, "large_per_second": 4.0},
            "overload_seconds": 600, "back_bound_us": 4, "back_after_seconds": 1,
            "memory_limit_bytes": null, "peak_resident_bytes": 7_000_000, "peak_files": 9,
            "verified": {"lost": 0},
        });
        let table = format_table(&run);
        let lines: Vec<&str> = table.lines().collect();
        assert_eq!(lines.len(), 11, "{table}");
        for (line, p50) in lines[1..6].iter().zip(11..) {
            let values = line.split_whitespace().rev().take(4).collect::<Vec<_>>();
            assert_eq!(values, ["4", "3", "2", p50.to_string().as_str()], "{line}");
        }
        assert!(table.contains("no limit, peak 7 MB resident"), "{table}");
    }
}
