//! The checks of `ottla migrate` that need no Kafka. The migration itself is tested in crate `conformance`.

use std::path::Path;

use anyhow::{Context, Result, ensure};
use ottla_testkit::{Node, NodeKind, NodeOptions, Process, wait_until};

use crate::support::{
    check_failure, command, formatted_node, run_json, run_ok, run_ottla, running_node,
};

const TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);
const FIRST_SEGMENT: &str = "00000000000000000000.log";
/// The second byte of a batch's length, and a byte of its first record.
const CORRUPTED_POSITIONS: [usize; 2] = [9, 64];

fn text(path: &Path) -> Result<&str> {
    path.to_str().context("path")
}

#[test]
fn rehearsal_stops_at_corruption_and_at_a_second_node() -> Result<()> {
    let mut node =
        running_node(NodeOptions::default().with_property("offsets.topic.num.partitions", "1"))?;
    node.ottla("topic create t", "")?;
    node.ottla("produce t", "a\n")?;
    node.ottla("consume t --group g --from-beginning -n 1", "")?;
    node.stop()?;
    let data = node.data_dir();
    let rehearse = ["migrate", "rehearse", text(&data)?];
    let report = run_json(&rehearse)?;
    ensure!(report["topics"] == 2 && report["internal_records"] != 0, "{report}");
    for partition in ["__cluster_metadata-0", "__consumer_offsets-0"] {
        let segment = data.join(partition).join(FIRST_SEGMENT);
        let intact = std::fs::read(&segment)?;
        for position in CORRUPTED_POSITIONS {
            let mut corrupt = intact.clone();
            corrupt[position] ^= 0x40;
            std::fs::write(&segment, corrupt)?;
            check_failure(&format!("byte {position}"), &run_ottla(&rehearse)?, 10, &[partition])?;
        }
        std::fs::write(&segment, intact)?;
    }
    let other = formatted_node(NodeOptions::default())?;
    std::fs::create_dir_all(other.data_dir().join("__cluster_metadata-0"))?;
    let both = run_ottla(&[&rehearse[..], &[text(&other.data_dir())?]].concat())?;
    check_failure("two nodes", &both, 2, &["one node at a time"])
}

#[test]
fn principal_that_cannot_see_every_topic_gets_no_plan() -> Result<()> {
    let options = NodeOptions::default()
        .with_property(
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        )
        .with_property("allow.everyone.if.no.acl.found", "true");
    let node = running_node(options)?;
    let plan = ["-b", node.bootstrap(), "migrate", "plan"];
    node.ottla("topic create secret", "")?;
    run_ok(&plan, "")?;
    node.ottla("acl grant ada all --topic secret", "")?;
    let is_denied =
        || run_ottla(&plan).is_ok_and(|it| it.stderr.contains("may not describe 1 topic"));
    wait_until("the plan to be denied", TIMEOUT, is_denied)
}

fn start_back(node: &Node, log: &str, arguments: &[&str]) -> Result<Process> {
    let back = ["migrate", "back", "--kafka-version", "4.4", "--allow-downtime", "--yes"];
    let mut back = command(&[&["-b", node.bootstrap()], &back[..], arguments].concat());
    Process::start(back.current_dir(node.dir()), &node.dir().join(log))
}

#[test]
fn hook_outlives_an_interrupted_command_and_holds_the_lock() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    let fails_with = |log, arguments: &[&str], expected| {
        let mut back = start_back(&node, log, &[arguments, &["--wait", "1"]].concat())?;
        ensure!(
            !back.wait(TIMEOUT)?.success() && back.output().contains(expected),
            "{}",
            back.output()
        );
        Ok(())
    };
    fails_with("unknown", &["--node", "7", "--command", "true"], "neither a broker nor a voter")?;
    fails_with("unchanged", &["--node", "1", "--command", "true"], "still runs Ottla")?;
    // The hook waits for a file, or until the test's directory is gone.
    let hook =
        "touch started; while [ -e started ] && [ ! -e go ]; do sleep 0.02; done; touch finished";
    let mut back = start_back(&node, "interrupted", &["--command", hook])?;
    wait_until("the hook", TIMEOUT, || node.dir().join("started").exists())?;
    back.terminate()?;
    ensure!(
        back.wait(TIMEOUT)?.code() == Some(143) && back.output().contains("again to resume"),
        "{}",
        back.output()
    );
    fails_with("locked", &["--command", "true"], "has locked")?;
    std::fs::write(node.dir().join("go"), "")?;
    wait_until("the hook to finish", TIMEOUT, || node.dir().join("finished").exists())
}

#[test]
fn brokers_that_are_down_together_are_replaced_one_by_one() -> Result<()> {
    let controller = running_node(NodeOptions::default())?;
    let mut brokers = Vec::new();
    for id in ["2", "3"] {
        let options = NodeOptions::default().with_property("node.id", id);
        let mut broker = Node::start_broker(NodeKind::Ottla, &controller, options)?;
        broker.stop()?;
        brokers.push((id, broker));
    }
    for ((id, broker), expected) in
        brokers.iter_mut().zip(["node 3 was down too", "on 3 of 3 nodes"])
    {
        let hook = ["--command", "touch hook-$OTTLA_NODE_ID"];
        let arguments = ["-b", controller.bootstrap(), "migrate", "run", "--yes", "--node", id];
        let mut run = command(&[&arguments[..], &hook].concat());
        let mut run = Process::start(run.current_dir(controller.dir()), &broker.dir().join("run"))?;
        wait_until("the hook", TIMEOUT, || controller.dir().join(format!("hook-{id}")).exists())
            .with_context(|| run.output())?;
        broker.start_as(NodeKind::Ottla)?;
        ensure!(
            run.wait(TIMEOUT)?.success() && run.output().contains(expected),
            "{}",
            run.output()
        );
    }
    Ok(())
}

#[test]
fn rehearsal_reports_a_log_directory_that_was_left_out() -> Result<()> {
    let dir = ottla_testkit::TempDir::new("disks")?;
    let [first, second] = ["a", "b"].map(|name| dir.path().join(name).display().to_string());
    let mut node = running_node(
        NodeOptions::default().with_property("log.dirs", &format!("{first},{second}")),
    )?;
    node.stop()?;

    ensure!(run_ok(&["migrate", "rehearse", &first], "")?.contains("Not checked: 1 of"));
    ensure!(run_ok(&["migrate", "rehearse", &first, &second], "")?.contains("all of it"));
    Ok(())
}
