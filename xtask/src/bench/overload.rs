//! `cargo xtask bench overload`: drives a node with little memory at three times its capacity, and with stalled
//! connections.
//!
//! The client and its phases are in `benches/src/bin/load/overload.rs`.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{Kind, Node, NodeOptions, Usage};
use serde_json::{Value, json};

use super::compare::{self, create};
use super::load::Load;
use crate::process;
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
    compare::use_release_binary(workspace)?;
    let client = Load::build(workspace, "overload")?;
    let options = NodeOptions::default().with("log.retention.check.interval.ms", "1000");
    let mut node = Node::prepare(options)?;
    node.format(Kind::Ottla)?;
    // The node reads its memory limit at startup, so the cgroup must exist by then.
    let group = Group::make(arguments.memory << 20);
    match &group {
        Ok(group) => group.take_in(std::process::id())?,
        Err(why) => {
            eprintln!("failed to set a memory limit ({why}); memory usage is only monitored")
        }
    }
    let started = node.start_as(Kind::Ottla);
    if let Ok(group) = &group {
        group.let_out(std::process::id())?;
    }
    started?;
    for (topic, partitions) in [("small", "8"), ("large", "4"), ("probe", "1")] {
        create(node.bootstrap(), topic, partitions)?;
    }
    keep_little(&node, "large")?;
    let watch = Watch::start(node.process()?.pid());
    let seconds = arguments.seconds.to_string();
    let run = client.ask(&[node.bootstrap(), &seconds]);
    let peak = watch.stop()?;
    let mut run = run.with_context(|| node.tail())?;
    ensure!(node.process()?.ended().is_none(), "the node exited\n{}", node.tail());
    node.stop()?;
    run["memory_limit_bytes"] = json!(group.is_ok().then_some(arguments.memory << 20));
    run["peak_resident_bytes"] = json!(peak.resident);
    run["peak_files"] = json!(peak.files);
    drop(group);
    let table = table(&run);
    println!("{table}");
    compare::save(workspace, "overload", vec![run], &table).map(|_| ())
}

/// Limits retention, because the records that are read back at the end must fit on the disk.
fn keep_little(node: &Node, topic: &str) -> Result<()> {
    let mut command = Command::new(ottla_testkit::ottla_binary()?);
    command.args(["config", "alter", "topic", topic, "--brokers", node.bootstrap()]);
    for config in ["retention.bytes=536870912", "segment.bytes=67108864", "file.delete.delay.ms=0"]
    {
        command.args(["--set", config]);
    }
    process::output(&mut command).map(|_| ())
}

/// A cgroup with a memory limit. It is removed on drop.
struct Group {
    folder: PathBuf,
    around: PathBuf,
}

impl Group {
    fn make(bytes: u64) -> Result<Self> {
        let versions =
            [("/sys/fs/cgroup/memory", "memory.limit_in_bytes"), ("/sys/fs/cgroup", "memory.max")];
        let (around, file) = versions
            .into_iter()
            .find(|(around, _)| Path::new(around).join("cgroup.procs").exists())
            .context("cgroups are not available")?;
        let around = PathBuf::from(around);
        let folder = around.join(format!("ottla-bench-{}", std::process::id()));
        std::fs::create_dir(&folder)?;
        let group = Self { folder, around };
        std::fs::write(group.folder.join(file), bytes.to_string())?;
        Ok(group)
    }

    fn take_in(&self, pid: u32) -> Result<()> {
        Ok(std::fs::write(self.folder.join("cgroup.procs"), pid.to_string())?)
    }

    fn let_out(&self, pid: u32) -> Result<()> {
        Ok(std::fs::write(self.around.join("cgroup.procs"), pid.to_string())?)
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // A cgroup can only be removed after its processes have exited.
        std::fs::remove_dir(&self.folder).ok();
    }
}

/// Samples a process's resident memory and open files until stopped.
struct Watch {
    done: Arc<AtomicBool>,
    thread: std::thread::JoinHandle<Peak>,
}

#[derive(Default, Clone, Copy)]
struct Peak {
    resident: u64,
    files: u64,
}

impl Watch {
    fn start(pid: u32) -> Self {
        let done = Arc::new(AtomicBool::new(false));
        let stop = done.clone();
        let thread = std::thread::spawn(move || {
            let mut peak = Peak::default();
            while !stop.load(Ordering::Acquire) {
                if let Ok(usage) = Usage::of(pid) {
                    peak.resident = peak.resident.max(usage.resident);
                    peak.files = peak.files.max(u64::try_from(usage.files).unwrap_or(u64::MAX));
                }
                std::thread::sleep(Duration::from_millis(200));
            }
            peak
        });
        Self { done, thread }
    }

    fn stop(self) -> Result<Peak> {
        self.done.store(true, Ordering::Release);
        self.thread.join().ok().context("the monitor thread panicked")
    }
}

fn table(run: &Value) -> String {
    let mut text =
        format!("{:<34}{:>12}{:>12}{:>12}{:>12}\n", "microseconds", "p50", "p99", "p99.9", "max");
    for (what, phase) in [
        ("idle", "quiet"),
        ("at capacity", "capacity_probe"),
        ("with 2,000 stalled connections", "stalled"),
        ("at three times capacity", "overload_probe"),
        ("after the overload", "after"),
    ] {
        text.push_str(&format!("{what:<34}"));
        for figure in ["p50", "p99", "p999", "max"] {
            text.push_str(&format!("{:>12}", run[phase][figure].to_string()));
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
    fn every_phase_has_a_line() {
        let seen = |p50: u64| json!({"p50": p50, "p99": 2, "p999": 3, "max": 4});
        let run = json!({
            "quiet": seen(11), "capacity_probe": seen(12), "stalled": seen(13),
            "overload_probe": seen(14), "after": seen(15),
            "capacity": {"small_per_second": 10.0, "large_per_second": 5.0},
            "overload": {"small_per_second": 9.0, "large_per_second": 4.0},
            "overload_seconds": 600, "back_bound_us": 4, "back_after_seconds": 1,
            "memory_limit_bytes": null, "peak_resident_bytes": 7_000_000, "peak_files": 9,
            "verified": {"lost": 0},
        });
        let table = table(&run);
        let lines: Vec<&str> = table.lines().collect();
        assert_eq!(lines.len(), 11, "{table}");
        for (line, p50) in lines[1..6].iter().zip(11..) {
            let figures = line.split_whitespace().rev().take(4).collect::<Vec<_>>();
            assert_eq!(figures, ["4", "3", "2", p50.to_string().as_str()], "{line}");
        }
        assert!(table.contains("no limit, peak 7 MB resident"), "{table}");
    }
}
