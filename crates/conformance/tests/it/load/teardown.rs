//! However a run ends, it reverts its faults, deletes its topics and destroys no file.

use anyhow::{Result, ensure};
use ottla_testkit::{Cluster, Process, Signal, run_ottla_at, wait_until};

use super::{LoadFixture, TIMEOUT, start_node};

const TOPIC: &str = "setup: {topics: {gone: {}}}\nteardown: {deleteTopics: true}\n";

fn wait_for_deletion(brokers: &str) -> Result<()> {
    wait_until("the topic's deletion", TIMEOUT, || {
        run_ottla_at(brokers, &["topic", "list"], "").is_ok_and(|all| !all.contains("gone"))
    })
}

#[test]
fn closed_pipe_keeps_the_verdict_and_the_teardown() -> Result<()> {
    let node = start_node()?;
    let plan = format!(
        "{TOPIC}scenarios: {{a: {{topic: gone, iterations: 1}}}}\nthresholds: {{iterations: [count>1]}}"
    );
    let load = LoadFixture::new(node.bootstrap(), &plan)?;
    let (reader, writer) = std::io::pipe()?;
    drop(reader);
    let status =
        load.command("run plan.yaml")?.stdout(writer.try_clone()?).stderr(writer).status()?;
    assert_eq!(status.code(), Some(99));
    wait_for_deletion(node.bootstrap())
}

#[test]
fn hangup_and_a_second_signal_still_revert_faults_and_tear_down() -> Result<()> {
    let cluster = Cluster::start(3, &[])?;
    let plan = format!(
        "{TOPIC}scenarios: {{a: {{topic: gone, rate: 20, duration: 1h}}, f: {{action: fault, fault: kill, node: 3, duration: 1h}}}}"
    );
    let (load, before) = (LoadFixture::new(cluster.bootstrap(), &plan)?, cluster.pid(3));
    let mut command =
        load.command(&format!("run plan.yaml --faults {}", cluster.faults_address()))?;
    let mut running = Process::start(&mut command, &load.dir.path().join("log"))?;
    wait_until("the fault", TIMEOUT, || cluster.pid(3) != before)?;
    // A test runner under `nohup` passes on that SIGHUP is ignored; then only the second signal stops the run.
    running.signal(Signal::HUP)?;
    running.signal(Signal::INT)?;
    ensure!(running.wait(TIMEOUT)?.code() == Some(105), running.output_tail());
    cluster.wait_ready()?;
    wait_for_deletion(cluster.bootstrap())
}

#[test]
fn outputs_overwrite_neither_inputs_nor_the_last_results_of_a_run_that_cannot_start() -> Result<()>
{
    let node = start_node()?;
    let plan = "scenarios: {a: {topic: missing, iterations: 1, value: {file: value}}}";
    let load = LoadFixture::new(node.bootstrap(), plan)?;
    let files = ["value", "report.html", "l.json.gz", "file.csv", "client"];
    files.iter().try_for_each(|name| load.write(name, "#old"))?;
    std::os::unix::fs::symlink("plan.yaml", load.dir.path().join("link"))?;
    for (args, code, message) in [
        ("--out html=./plan.yaml", 104, "would overwrite the input file plan.yaml"),
        ("--summary-export link", 104, "would overwrite the input file plan.yaml"),
        ("--out csv=value", 104, "would overwrite the input file value"),
        ("--out json=client --command-config client", 104, "would overwrite the input file client"),
        ("--out html=new --out omb=./new", 104, "two outputs write to the same file"),
        ("--out html --out json=l.json.gz --out csv --out omb=new", 107, "UNKNOWN_TOPIC"),
    ] {
        let output = load.run_expecting(code, &format!("run plan.yaml {args}"))?;
        ensure!(output.stderr.contains(message), output.stderr);
        ensure!(load.read("plan.yaml")? == plan && load.read("new").is_err(), "{args}");
        ensure!(files.iter().all(|name| load.read(name).is_ok_and(|it| it == "#old")), "{args}");
    }
    Ok(())
}
