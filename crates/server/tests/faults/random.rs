//! Random, possibly overlapping faults at random times: a few by default, more with `cargo xtask faults --kills N`.

use std::io::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use ottla_history::{Anomaly, Report};
use ottla_testkit::{Cluster, Random, ReplayHint, case_count, seed};
use serde_json::{Value, json};

use crate::workload::{Workload, WorkloadSpec};
use crate::{TOPIC, create_topic, ensure_no_anomalies};

/// Maximum number of records between two faults.
const MAX_RECORDS_BETWEEN_FAULTS: u64 = 200;

/// Maximum time that a fault lasts while the test waits for records to be acknowledged.
const MAX_FAULT_DURATION: Duration = Duration::from_secs(5);

/// Maximum extra fsync latency of a slow disk, in milliseconds.
const MAX_SYNC_DELAY_MS: u64 = 300;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// SIGKILL.
    Kill,
    /// SIGSTOP, followed later by SIGCONT.
    Stop,
    /// The node is partitioned from the others.
    Cut,
    /// Each fsync is delayed.
    Slow,
    /// A rolling restart of all nodes.
    Roll,
    /// A reassignment and a leader election, which overlap with the next fault.
    Move,
}

/// Each entry is a fault, the `cargo xtask faults` option and the environment variable for its count, and its default
/// count.
const FAULTS: [(Fault, &str, &str, u64); 6] = [
    (Fault::Kill, "kills", "OTTLA_KILLS", 1),
    (Fault::Stop, "stops", "OTTLA_STOPS", 1),
    (Fault::Cut, "cuts", "OTTLA_CUTS", 1),
    (Fault::Slow, "slows", "OTTLA_SLOWS", 1),
    // Rolling restarts and reassignments are off by default, because separate tests cover them.
    (Fault::Roll, "rolls", "OTTLA_ROLLS", 0),
    (Fault::Move, "moves", "OTTLA_MOVES", 0),
];

pub(crate) fn env_number(variable: &str) -> Result<Option<u64>> {
    let text = std::env::var(variable).ok();
    text.map(|text| text.parse().with_context(|| format!("{variable}={text}"))).transpose()
}

#[test]
fn random_faults_lose_nothing_and_repeat_nothing() -> Result<()> {
    let seed = seed(1);
    let brokers = env_number("OTTLA_BROKERS")?.unwrap_or(3);
    let controllers = env_number("OTTLA_CONTROLLERS")?.unwrap_or(0);
    let mut run = json!({ "seed": seed, "brokers": brokers, "controllers": controllers });
    let mut remaining = Vec::new();
    for (fault, option, variable, default) in FAULTS {
        let count = env_number(variable)?.unwrap_or_else(|| default * case_count(1));
        run[option] = json!(count);
        remaining.extend((0..count).map(|_| fault));
    }
    let options = run.as_object().into_iter().flatten();
    let options = options.map(|(option, value)| format!(" --{option} {value}"));
    let _replay = ReplayHint::new(format!("cargo xtask faults{}", options.collect::<String>()));
    let cluster = match u32::try_from(controllers)? {
        0 => crate::start_cluster(u32::try_from(brokers)?, &[])?,
        controllers => {
            crate::start_with_dedicated_controllers(u32::try_from(brokers)?, controllers)?
        }
    };
    create_topic(&cluster, 3, 3)?;
    let load = WorkloadSpec { producers: 3, acks_one_producers: 0, consumers: 1, partitions: 3 };
    let workload = Workload::start(&cluster, TOPIC, load)?;
    let mut injector = FaultInjector {
        cluster,
        workload,
        random: Random::new(seed),
        brokers,
        quorum_leader_hits: 0,
    };
    let started = Instant::now();
    injector.inject_all(remaining)?;
    let FaultInjector { cluster, workload, quorum_leader_hits, .. } = injector;
    run["seconds"] = json!(started.elapsed().as_secs());
    run["active_controllers_hit"] = json!(quorum_leader_hits);
    run["longest_pause_ms"] = json!(u64::try_from(workload.longest_pause().as_millis())?);
    let report = workload.finish()?;
    record_results(&mut run, &report)?;
    ensure_no_anomalies(&report, &[])?;
    cluster.stop()
}

/// Prints the faults and the results, and appends them to the file named by `OTTLA_RECORD`.
fn record_results(run: &mut Value, report: &Report) -> Result<()> {
    run["acknowledged"] = json!(report.acked);
    run["unknown"] = json!(report.unknown);
    run["lost"] = json!(report.count(Anomaly::LostWrite) + report.count(Anomaly::Unseen));
    run["duplicated"] = json!(report.count(Anomaly::Duplicate));
    run["anomalies"] = report.counts().values().sum::<u64>().into();
    eprintln!("{run}");
    if let Some(path) = std::env::var_os("OTTLA_RECORD") {
        let file = std::fs::File::options().create(true).append(true).open(&path);
        writeln!(file.with_context(|| format!("{}", path.display()))?, "{run}")?;
    }
    Ok(())
}

struct FaultInjector {
    cluster: Cluster,
    workload: Workload,
    random: Random,
    brokers: u64,
    /// How often the quorum leader was chosen as the target of a fault.
    quorum_leader_hits: u64,
}

impl FaultInjector {
    fn inject_all(&mut self, mut remaining: Vec<Fault>) -> Result<()> {
        self.random.shuffle(&mut remaining);
        while let Some(fault) = remaining.pop() {
            self.workload.wait_progress(1 + self.random.below(MAX_RECORDS_BETWEEN_FAULTS))?;
            match fault {
                Fault::Move => {
                    self.reassign()?;
                    continue;
                }
                Fault::Roll => self.rolling_restart()?,
                _ => {
                    let mut together = vec![fault];
                    let can_overlap = |next: &Fault| !matches!(next, Fault::Move | Fault::Roll);
                    while self.random.once_in(3) && remaining.last().is_some_and(can_overlap) {
                        together.extend(remaining.pop());
                    }
                    self.inject_together(&together)?;
                }
            }
            self.cluster.wait_ready()?;
            self.cluster.wait_in_sync(TOPIC)?;
        }
        self.workload.wait_progress(MAX_RECORDS_BETWEEN_FAULTS)
    }

    /// Injects these faults at the same time, each on a different node. They are healed either immediately or after the
    /// other nodes have accepted some records.
    fn inject_together(&mut self, faults: &[Fault]) -> Result<()> {
        let mut nodes = self.cluster.node_ids();
        self.random.shuffle(&mut nodes);
        if self.random.once_in(4)
            && let Some(leader) = self.cluster.quorum_leader(1 + self.random.below(self.brokers))
        {
            self.quorum_leader_hits += 1;
            nodes.retain(|node| *node != leader);
            nodes.insert(0, leader);
        }
        let sync_delay_ms = 1 + self.random.below(MAX_SYNC_DELAY_MS);
        let mut injected: Vec<(Fault, u64)> = faults.iter().copied().zip(nodes).collect();
        eprintln!("{injected:?}");
        for (fault, node) in &injected {
            self.cluster.inject_fault(&match fault {
                Fault::Kill => format!("kill/{node}"),
                Fault::Stop => format!("pause/{node}"),
                Fault::Cut => format!("cut/{node}"),
                _ => format!("slow/{sync_delay_ms}/{node}"),
            })?;
        }
        if !self.random.once_in(3) {
            let record_count = 1 + self.random.below(MAX_RECORDS_BETWEEN_FAULTS);
            self.workload.wait_progress_or_timeout(record_count, MAX_FAULT_DURATION);
        }
        self.random.shuffle(&mut injected);
        for (fault, node) in &injected {
            self.cluster.inject_fault(&match fault {
                Fault::Kill => format!("start/{node}"),
                Fault::Stop => format!("continue/{node}"),
                Fault::Cut => "heal".to_owned(),
                _ => format!("slow/0/{node}"),
            })?;
        }
        Ok(())
    }

    /// Performs a rolling restart, during which partitions may be reassigned.
    fn rolling_restart(&mut self) -> Result<()> {
        eprintln!("rolling restart");
        for node in self.cluster.node_ids() {
            self.workload.wait_progress(1 + self.random.below(MAX_RECORDS_BETWEEN_FAULTS))?;
            if self.random.once_in(3) {
                self.reassign()?;
            }
            self.cluster.stop_node(node)?;
            self.workload.wait_progress(1 + self.random.below(MAX_RECORDS_BETWEEN_FAULTS))?;
            self.cluster.start_node(node)?;
            self.cluster.wait_ready()?;
            self.cluster.wait_in_sync(TOPIC)?;
        }
        Ok(())
    }

    /// Reassigns the partitions to three random brokers, and requests a preferred leader election.
    fn reassign(&mut self) -> Result<()> {
        let mut brokers: Vec<String> = (1..=self.brokers).map(|id| id.to_string()).collect();
        self.random.shuffle(&mut brokers);
        brokers.truncate(3);
        eprintln!("reassigning to {brokers:?}");
        let to = brokers.join(",");
        self.cluster.run_ottla(&["partition", "move", TOPIC, "--to", &to, "--no-wait"], "")?;
        // This may fail, because new replicas that are not in sync yet cannot lead.
        let _ = self.cluster.run_ottla(&["partition", "elect", TOPIC], "");
        Ok(())
    }
}
