//! `ottla load run`: its actions, its checks, its faults and its exit codes.

mod files;
mod outputs;
mod tools;

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::{Bug, Proxy};
use ottla_testkit::{
    Cluster, Folder, Kind, Node, NodeOptions, Process, Ran, ottla_at, ottla_binary, run_bounded,
    wait_until,
};
use serde_json::Value;

const LIMIT: Duration = Duration::from_secs(120);

/// A working directory with a `plan.yaml`, in which the command runs.
struct Load {
    folder: Folder,
    brokers: String,
}

impl Load {
    fn new(brokers: &str, plan: &str) -> Result<Self> {
        let load = Self { folder: Folder::new("load")?, brokers: brokers.to_owned() };
        load.write("plan.yaml", plan).map(|()| load)
    }

    fn write(&self, name: &str, bytes: impl AsRef<[u8]>) -> Result<()> {
        Ok(std::fs::write(self.folder.path().join(name), bytes)?)
    }

    fn read(&self, name: &str) -> Result<String> {
        Ok(std::fs::read_to_string(self.folder.path().join(name))?)
    }

    fn command(&self, words: &str) -> Result<Command> {
        let mut command = Command::new(ottla_binary()?);
        command
            .current_dir(self.folder.path())
            .env("OTTLA_BROKERS", &self.brokers)
            .arg("load")
            .args(words.split_whitespace());
        Ok(command)
    }

    fn ends_with(&self, code: i32, words: &str) -> Result<Ran> {
        let ran = run_bounded(&mut self.command(words)?, "", LIMIT)?;
        ensure!(ran.code == Some(code), "{words}: {:?}\n{}{}", ran.code, ran.stderr, ran.stdout);
        Ok(ran)
    }

    fn summary(&self, code: i32, words: &str) -> Result<Value> {
        self.ends_with(code, &format!("run plan.yaml --summary-export s.json {words}"))?;
        Ok(serde_json::from_str(&self.read("s.json")?)?)
    }
}

fn node() -> Result<Node> {
    Node::start(Kind::Ottla, NodeOptions::default())
}

/// The thresholds in the plan file are the assertions.
pub(crate) fn every_action_runs_and_is_checked(brokers: &str) -> Result<()> {
    let summary = Load::new(brokers, include_str!("load/actions.yaml"))?.summary(0, "")?;
    assert_eq!(summary["root_group"]["checks"]["nothing lost"]["passes"], 100 + 50 + 60 + 15);
    wait_until("the teardown", LIMIT, || {
        ottla_at(brokers, &["topic", "list"], "").is_ok_and(|all| !all.contains("load-"))
    })
}

#[test]
fn a_broker_with_a_bug_is_caught() -> Result<()> {
    let node = node()?;
    for (bug, failed, example) in [
        (
            Bug::Drops,
            "nothing lost",
            "the record at offset 5 of Drops-0 was acknowledged or consumed, but is not in the log",
        ),
        (
            Bug::Doubles,
            "nothing twice",
            "the record at offset 6 of Doubles-0 is in the log a second time",
        ),
        (
            Bug::Swaps,
            "order by key, offsets only grow",
            "the record at offset 5 of Swaps-0 stands before one that its producer sent earlier",
        ),
    ] {
        let proxy = Proxy::start(node.bootstrap())?;
        proxy.plant(bug, 5);
        let plan = format!(
            "{{setup: {{topics: {{{bug:?}: {{}}}}}}, client: {{enable.idempotence: false}}, scenarios: {{a: {{topic: {bug:?}, iterations: 20}}}}}}"
        );
        let summary = Load::new(proxy.bootstrap(), &plan)?.summary(99, "")?;
        let checks = summary["root_group"]["checks"].as_object().context("no checks")?;
        let found: Vec<_> = checks.iter().filter(|(_, it)| it["fails"] != 0).collect();
        assert_eq!(found.iter().map(|it| it.0.as_str()).collect::<Vec<_>>().join(", "), failed);
        assert_eq!(found[0].1["examples"], serde_json::json!([example]));
    }
    Ok(())
}

#[test]
fn faults_hit_their_nodes_and_nothing_is_lost() -> Result<()> {
    let cluster = Cluster::start(3, &[])?;
    let load = Load::new(cluster.bootstrap(), include_str!("load/faults.yaml"))?;
    ensure!(load.ends_with(104, "run plan.yaml")?.stderr.contains("faults need --faults"));
    let (faults, other) = (format!("--faults {}", cluster.faults()), node()?);
    ensure!(
        load.ends_with(104, &format!("run plan.yaml {faults} -b {}", other.bootstrap()))?
            .stderr
            .contains("does not belong")
    );
    let before = [1, 2, 3].map(|node| cluster.pid(node));
    load.summary(0, &format!("{faults} --out html"))?;
    cluster.wait_ready()?;
    let after = [1, 2, 3].map(|node| cluster.pid(node));
    assert_eq!([0, 1, 2].map(|at| before[at] == after[at]), [true, false, true]);
    let page = load.read("report.html")?;
    ensure!(["cut node 1", "pause node 3", "kill node 2"].iter().all(|fault| page.contains(fault)));
    Ok(())
}

#[test]
fn a_run_that_ends_early_is_still_checked_and_has_the_exit_code_of_k6() -> Result<()> {
    let node = node()?;
    let endless = "setup: {topics: {t: {}}}\nscenarios: {a: {topic: t, rate: 50, duration: 1h}, later: {topic: t, iterations: 1, startTime: 1h}}\n";
    let aborts = format!(
        "{endless}thresholds: {{kafka_records_sent: [{{threshold: count<5, abortOnFail: true}}]}}"
    );
    let summary = Load::new(node.bootstrap(), &aborts)?.summary(99, "")?;
    assert_eq!(summary["metrics"]["kafka_records_sent"]["thresholds"]["count<5"], true);
    assert_eq!(summary["metrics"]["checks"]["value"], 1);

    let load = Load::new(node.bootstrap(), endless)?;
    let mut running = Process::start(
        &mut load.command("run plan.yaml --out csv=-")?,
        &load.folder.path().join("log"),
    )?;
    wait_until("a record", LIMIT, || running.output().contains("kafka_records_sent,"))?;
    running.terminate()?;
    ensure!(
        running.wait(LIMIT)?.code() == Some(105) && running.output().contains("✓ nothing lost"),
        running.tail()
    );

    for (code, said, plan) in [
        (107, "UNKNOWN_TOPIC_OR_PARTITION", "scenarios: {a: {topic: none, iterations: 1}}"),
        (107, "MESSAGE_TOO_LARGE", "scenarios: {a: {topic: t, iterations: 1, value: {size: 2MB}}}"),
        (
            100,
            "setupTimeout",
            "{setupTimeout: 0s, scenarios: {a: {action: e2e, topic: t, iterations: 1}}}",
        ),
    ] {
        let ran = Load::new(node.bootstrap(), plan)?.ends_with(code, "run plan.yaml")?;
        ensure!(ran.stderr.contains(said), ran.stderr);
    }
    Ok(())
}

#[test]
fn segments_share_a_load_and_check_their_own_records() -> Result<()> {
    let node = node()?;
    let load = Load::new(
        node.bootstrap(),
        "setup: {topics: {t: {}}}\nscenarios: {a: {topic: t, rate: 600, duration: 500ms}}",
    )?;
    let mut checked = Vec::new();
    for segment in ["0:1/3", "1/3:1"] {
        checked.extend(load.summary(0, &format!("--execution-segment {segment}"))?["root_group"]["checks"]["nothing lost"]["passes"].as_u64());
    }
    ensure!(checked[0].abs_diff(100) <= 1 && checked[0] + checked[1] == 300, "{checked:?}");
    Ok(())
}

#[test]
fn records_that_have_left_the_page_cache_are_read_whole() -> Result<()> {
    let node = node()?;
    let plan = "{setup: {topics: {t: {partitions: 2}}}, checks: false, client: {batch.size: 200000}, \
        scenarios: {a: {topic: t, iterations: 10, records: 20, value: {size: 100KB, compressibility: 1}}}}";
    let load = Load::new(node.bootstrap(), plan)?;
    load.summary(0, "")?;
    let evict = "-name *.log -exec dd if={} iflag=nocache count=0 status=none ;";
    ensure!(Command::new("find").arg(node.data()).args(evict.split(' ')).status()?.success());
    let words =
        format!("consumer --topic t --num-records 200 --bootstrap-server {}", node.bootstrap());
    let ran = load.ends_with(0, &words)?;
    ensure!(ran.stdout.contains(", 19.0735, ") && ran.stdout.contains(", 200, "), ran.stdout);
    Ok(())
}
