//! `ottla load run`: its actions, its checks, its faults and its exit codes.

mod files;
mod omb;
mod outputs;
mod share;
mod teardown;
mod tools;
mod verdicts;

use std::process::Command;
use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_testkit::{
    Cluster, Node, NodeKind, NodeOptions, Process, ProgramOutput, TempDir, ottla_binary,
    run_ottla_at, run_with_timeout, wait_until,
};
use serde_json::Value;

const TIMEOUT: Duration = Duration::from_secs(120);

/// A working directory with a `plan.yaml`, in which the command runs.
struct LoadFixture {
    dir: TempDir,
    brokers: String,
}

impl LoadFixture {
    fn new(brokers: &str, plan: &str) -> Result<Self> {
        let load = Self { dir: TempDir::new("load")?, brokers: brokers.to_owned() };
        load.write("plan.yaml", plan).map(|()| load)
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) -> Result<()> {
        Ok(std::fs::write(self.dir.path().join(name), bytes)?)
    }

    fn read(&self, name: &str) -> Result<String> {
        Ok(std::fs::read_to_string(self.dir.path().join(name))?)
    }

    fn command(&self, args: &str) -> Result<Command> {
        let mut command = Command::new(ottla_binary()?);
        command
            .current_dir(self.dir.path())
            .env("OTTLA_BROKERS", &self.brokers)
            .arg("load")
            .args(args.split_whitespace());
        Ok(command)
    }

    fn run_expecting(&self, code: i32, args: &str) -> Result<ProgramOutput> {
        let output = run_with_timeout(&mut self.command(args)?, "", TIMEOUT)?;
        ensure!(
            output.code == Some(code),
            "{args}: {:?}\n{}{}",
            output.code,
            output.stderr,
            output.stdout
        );
        Ok(output)
    }

    fn run_and_read_summary(&self, code: i32, args: &str) -> Result<Value> {
        self.run_expecting(code, &format!("run plan.yaml --summary-export s.json {args}"))?;
        let summary: Value = serde_json::from_str(&self.read("s.json")?)?;
        for counts in summary["scenarios"].as_object().into_iter().flat_map(|all| all.values()) {
            let outcomes = ["succeeded", "failed", "unfinished", "cancelled", "dropped"];
            let counted: Option<u64> =
                outcomes.iter().map(|outcome| counts[outcome].as_u64()).sum();
            ensure!(counted == counts["scheduled"].as_u64(), "{counts}");
        }
        ensure!(!summary["failures"].to_string().contains("internal error"), "{summary}");
        Ok(summary)
    }
}

fn start_node() -> Result<Node> {
    Node::start(NodeKind::Ottla, NodeOptions::default())
}

/// Runs `load/actions.yaml`, which uses every action. Most assertions are the thresholds in that file.
pub(crate) fn check_every_action(brokers: &str) -> Result<()> {
    let summary = LoadFixture::new(brokers, include_str!("load/actions.yaml"))?
        .run_and_read_summary(0, "")?;
    assert_eq!(summary["root_group"]["checks"]["nothing lost"]["passes"], 100 + 50 + 60 + 15);
    wait_until("the teardown", TIMEOUT, || {
        run_ottla_at(brokers, &["topic", "list"], "").is_ok_and(|all| !all.contains("load-"))
    })
}

#[test]
fn faults_hit_the_chosen_nodes_and_no_record_is_lost() -> Result<()> {
    let cluster = Cluster::start(3, &[])?;
    let load = LoadFixture::new(cluster.bootstrap(), include_str!("load/faults.yaml"))?;
    ensure!(load.run_expecting(104, "run plan.yaml")?.stderr.contains("need --faults ADDRESS"));
    let (faults, other) = (format!("--faults {}", cluster.faults_address()), start_node()?);
    ensure!(
        load.run_expecting(104, &format!("run plan.yaml {faults} -b {}", other.bootstrap()))?
            .stderr
            .contains("does not belong")
    );
    let before = [1, 2, 3].map(|node| cluster.pid(node));
    load.run_and_read_summary(0, &format!("{faults} --out html"))?;
    cluster.wait_ready()?;
    let after = [1, 2, 3].map(|node| cluster.pid(node));
    assert_eq!([0, 1, 2].map(|at| before[at] == after[at]), [true, false, true]);
    let page = load.read("report.html")?;
    ensure!(["cut node 1", "pause node 3", "kill node 2"].iter().all(|fault| page.contains(fault)));
    Ok(())
}

#[test]
fn aborted_run_is_still_checked_and_exits_like_k6() -> Result<()> {
    let node = start_node()?;
    let endless = "setup: {topics: {t: {}}}\nscenarios: {a: {topic: t, rate: 50, duration: 1h}, later: {topic: t, iterations: 1, startTime: 1h}}\n";
    let aborts = format!(
        "{endless}thresholds: {{kafka_records_sent: [{{threshold: count<5, abortOnFail: true}}]}}"
    );
    let summary = LoadFixture::new(node.bootstrap(), &aborts)?.run_and_read_summary(99, "")?;
    assert_eq!(summary["metrics"]["kafka_records_sent"]["thresholds"]["count<5"], true);
    assert_eq!(summary["metrics"]["checks"]["value"], 1);

    let load = LoadFixture::new(node.bootstrap(), endless)?;
    let mut running = Process::start(
        &mut load.command("run plan.yaml --out csv=-")?,
        &load.dir.path().join("log"),
    )?;
    running.wait_for_output("kafka_records_sent,", TIMEOUT)?;
    running.terminate()?;
    ensure!(
        running.wait(TIMEOUT)?.code() == Some(105) && running.output().contains("✓ nothing lost"),
        running.output_tail()
    );

    for (code, message, plan) in [
        (107, "UNKNOWN_TOPIC_OR_PARTITION", "scenarios: {a: {topic: none, iterations: 1}}"),
        (107, "MESSAGE_TOO_LARGE", "scenarios: {a: {topic: t, iterations: 1, value: {size: 2MB}}}"),
        (
            100,
            "setupTimeout",
            "{setupTimeout: 0s, scenarios: {a: {action: e2e, topic: t, iterations: 1}}}",
        ),
    ] {
        let output =
            LoadFixture::new(node.bootstrap(), plan)?.run_expecting(code, "run plan.yaml")?;
        ensure!(output.stderr.contains(message), output.stderr);
    }
    Ok(())
}

#[test]
fn execution_segments_split_the_load_and_check_their_own_records() -> Result<()> {
    let node = start_node()?;
    let load = LoadFixture::new(
        node.bootstrap(),
        "setup: {topics: {t: {}}}\nscenarios: {a: {topic: t, rate: 600, duration: 500ms}}",
    )?;
    let mut checked = Vec::new();
    for segment in ["0:1/3", "1/3:1"] {
        checked.extend(
            load.run_and_read_summary(0, &format!("--execution-segment {segment}"))?["root_group"]
                ["checks"]["nothing lost"]["passes"]
                .as_u64(),
        );
    }
    ensure!(checked[0].abs_diff(100) <= 1 && checked[0] + checked[1] == 300, "{checked:?}");
    Ok(())
}

#[test]
fn records_evicted_from_the_page_cache_are_read_completely() -> Result<()> {
    let node = start_node()?;
    let plan = "{setup: {topics: {t: {partitions: 2}}}, checks: false, client: {batch.size: 200000}, \
        scenarios: {a: {topic: t, iterations: 10, records: 20, value: {size: 100KB, compressibility: 1}}}}";
    let load = LoadFixture::new(node.bootstrap(), plan)?;
    load.run_and_read_summary(0, "")?;
    let evict = "-name *.log -exec dd if={} iflag=nocache count=0 status=none ;";
    ensure!(Command::new("find").arg(node.data_dir()).args(evict.split(' ')).status()?.success());
    let args =
        format!("consumer --topic t --num-records 200 --bootstrap-server {}", node.bootstrap());
    let output = load.run_expecting(0, &args)?;
    ensure!(
        output.stdout.contains(", 19.0735, ") && output.stdout.contains(", 200, "),
        output.stdout
    );
    Ok(())
}
