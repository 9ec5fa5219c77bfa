//! The quorum's procedures with hung disks, stopped voters and earlier recoveries.

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{
    DiskCall, Node, NodeKind, SmallDisk, TempDir, free_address, wait_for, wait_until,
};

use super::{TIMEOUT, options, recover_quorum, start_cluster, stop_and_back_up};
use crate::brokers::{start_brokers, start_controllers};
use crate::disk_hang::DiskHang;
use crate::support::{
    check_failure, http_get, properties_path, run_json, run_kafka_tool, run_line, run_ok,
    running_node,
};

/// The index of the active controller, as this broker finds it.
fn find_leader(broker: &Node) -> Option<usize> {
    let described =
        run_json(&["-b", broker.bootstrap(), "--timeout", "3", "quorum", "describe"]).ok()?;
    usize::try_from(described["leader"].as_u64()? - 1).ok()
}

#[test]
fn broker_leaves_a_controller_whose_disk_hangs() -> Result<()> {
    simulated!();

    let controllers = start_controllers(3, &options(""))?;
    let brokers = start_brokers(1, &controllers[0], &options(""))?;
    let old = wait_for("a leader", TIMEOUT, || find_leader(&brokers[0]))?;

    let hung = &controllers[old];
    let _hang = DiskHang::start(hung.pid()?, &hung.data_dir(), &DiskCall::ALL)?;
    wait_for("the next leader", TIMEOUT, || find_leader(&brokers[0]).filter(|it| *it != old))?;

    brokers[0].ottla("topic create t", "").map(drop)
}

#[test]
fn voter_that_the_majority_needs_is_not_removed() -> Result<()> {
    simulated!();

    let mut controllers = start_controllers(3, &options(""))?;
    let brokers = start_brokers(1, &controllers[0], &options(""))?;
    let broker = &brokers[0];
    wait_until("a dynamic quorum", TIMEOUT, || {
        broker.ottla("cluster features --upgrade kraft.version=1", "").is_ok()
    })?;

    let leader = wait_for("a leader", TIMEOUT, || find_leader(broker))?;
    let down = (leader + 1) % 3;
    let described = run_json(&["-b", broker.bootstrap(), "quorum", "describe"])?;
    let mut replicas = described["replicas"].as_array().into_iter().flatten();
    let directory =
        replicas.find(|it| it["role"] == "leader").and_then(|it| it["directory"].as_str());
    let directory = directory.with_context(|| described.to_string())?;
    controllers[down].kill9()?;

    // The voter has responded a moment ago. Kafka's tool leaves the check to the controller, and a dry run does not.
    let remove = format!(
        "remove-controller --controller-id {} --controller-directory-id {directory}",
        leader + 1
    );
    let rejected = run_kafka_tool("kafka-metadata-quorum.sh", broker.bootstrap(), &remove);
    ensure!(format!("{rejected:?}").contains("no majority"), "{rejected:?}");

    let dry_run = format!("quorum remove {} --dry-run", leader + 1);
    check_failure(&dry_run, &run_line(broker.bootstrap(), &dry_run, "")?, 1, &["no majority"])?;

    broker.ottla(&format!("quorum remove {}", down + 1), "").map(drop)
}

#[test]
fn nodes_reject_a_second_recovery_until_it_is_repeated() -> Result<()> {
    simulated!();

    let (mut controller, mut brokers) = start_cluster(1, &options(""))?;
    let broker = &mut brokers[0];
    broker.stop()?;
    let copy = stop_and_back_up(&mut controller)?;

    recover_quorum(&mut controller, None)?;
    broker.restart()?;
    let mut second = add_second_controller(&controller, broker)?;
    broker.stop()?;
    second.kill9()?;
    controller.kill9()?;

    recover_quorum(&mut controller, Some(&copy))?;
    let error = broker.restart().err().context("the broker follows both recoveries")?;
    ensure!(format!("{error:#}").contains("was recovered twice"), "{error:#}");
    second.restart()?;
    second.wait_for_log("was recovered twice", 1)?;
    ensure!(!second.process()?.wait(TIMEOUT)?.success());

    second.kill9()?;
    controller.stop()?;
    recover_quorum(&mut controller, None)?;
    broker.restart()?;

    let config = properties_path(&second);
    run_ok(&["quorum", "rejoin", "--config", &config, "--yes"], "")?;
    second.restart()?;
    broker.ottla(&format!("quorum add {config}"), "")?;
    broker.ottla("topic create t", "").map(drop)
}

#[test]
fn liveness_probe_fails_while_the_metadata_disk_hangs() -> Result<()> {
    simulated!();

    let http = free_address()?;
    let settings = format!("ottla.http.listener={http} broker.session.timeout.ms=3000");
    let controllers = start_controllers(1, &options(&settings))?;
    let responds = |path, status| http_get(&http, path).is_ok_and(|it| it.0 == status);
    wait_until("the end of the startup", TIMEOUT, || responds("/readyz", 200))?;

    let hang = DiskHang::start(controllers[0].pid()?, &controllers[0].data_dir(), &DiskCall::ALL)?;
    wait_until("the probe to fail", TIMEOUT, || responds("/livez", 503))?;

    hang.end()?;
    wait_until("the probe to recover", TIMEOUT, || responds("/livez", 200))
}

#[test]
fn combined_node_is_not_ready_while_its_metadata_disk_hangs() -> Result<()> {
    simulated!();

    let http = free_address()?;
    let settings = "broker.session.timeout.ms=3000 broker.heartbeat.interval.ms=500";
    let node = running_node(options(settings).with_property("ottla.http.listener", &http))?;
    let responds = |status| http_get(&http, "/readyz").is_ok_and(|it| it.0 == status);
    wait_until("the end of the startup", TIMEOUT, || responds(200))?;

    let hang = DiskHang::start(node.pid()?, &node.data_dir(), &DiskCall::ALL)?;
    wait_until("the probe to fail", TIMEOUT, || responds(503))?;

    hang.end()?;
    wait_until("the probe to recover", TIMEOUT, || responds(200))
}

#[test]
fn controller_joins_from_a_snapshot_of_the_static_quorum() -> Result<()> {
    simulated!();

    let (controller, brokers) =
        start_cluster(1, &options("metadata.log.max.record.bytes.between.snapshots=1048576"))?;
    brokers[0].ottla("topic create t -p 1", "")?;

    let has_snapshot = || !controller.metadata_snapshots().is_empty();

    // The leader sends a snapshot only after 4 MiB, when it has trimmed its write-ahead log.
    for round in 0..200 {
        let replicas =
            Vec::from_iter((1000..5400).map(|index| format!("{index}:{}", round % 9))).join(",");
        brokers[0].ottla(
            &format!("config alter topic t -s leader.replication.throttled.replicas={replicas}"),
            "",
        )?;
    }
    wait_until("a snapshot", TIMEOUT, has_snapshot)?;
    brokers[0].ottla("cluster features --upgrade kraft.version=1", "")?;

    add_second_controller(&controller, &brokers[0]).map(drop)
}

pub(super) fn add_second_controller(first: &Node, broker: &Node) -> Result<Node> {
    let joining = options("process.roles=controller node.id=2 controller.quorum.voters=")
        .with_property("controller.quorum.bootstrap.servers", first.controller_address());
    let mut new = Node::prepare(joining)?;

    new.format_with(&["--no-initial-controllers"])?;
    new.start_as(NodeKind::Ottla)?;

    broker.ottla(&format!("quorum add {}", properties_path(&new)), "")?;
    Ok(new)
}

#[test]
fn follower_that_misses_a_commit_keeps_kafka_from_starting() -> Result<()> {
    simulated!();

    let options = options("controller.quorum.fetch.timeout.ms=6000");
    let mut controllers = start_controllers(4, &options)?;
    let brokers = start_brokers(1, &controllers[0], &options)?;
    let leader = wait_for("a leader", TIMEOUT, || find_leader(&brokers[0]))?;
    controllers.swap(0, leader);
    let [_, first, second, last] = controllers.as_mut_slice() else { unreachable!() };
    let is_guarded = |node: &Node| {
        node.data_dir().join("__cluster_metadata-0/ottla-must-run-first-wal.checkpoint").exists()
    };

    first.stop()?;
    ensure!(!is_guarded(first));

    // Two of four voters commit nothing, which the follower cannot distinguish from a lost notification.
    second.kill9()?;
    ensure!(brokers[0].ottla("--timeout 2 topic create t", "").is_err());
    last.stop()?;
    ensure!(is_guarded(last));

    controllers.start_range(1..4)?;
    wait_until("the guard's removal", TIMEOUT, || !controllers.iter().any(is_guarded))
}

#[test]
fn migration_checks_the_disk_of_a_dedicated_controller() -> Result<()> {
    simulated!();

    let dir = TempDir::new("disk")?;
    let Some(disk) = SmallDisk::mount(dir.path(), 32) else {
        eprintln!("SKIPPED small disk: a tmpfs cannot be mounted here");
        return Ok(());
    };

    let small =
        options("").with_property("log.dirs", &disk.path().join("data").display().to_string());
    let controllers = start_controllers(1, &small)?;
    let brokers = start_brokers(1, &controllers[0], &options(""))?;

    let status = brokers[0].ottla("migrate status --json", "")?;
    ensure!(status.contains("disk_full"), "{status}");
    Ok(())
}

#[test]
fn migration_names_the_remedy_for_a_retired_broker() -> Result<()> {
    simulated!();

    let (_controller, mut brokers) = start_cluster(2, &options(""))?;
    brokers[1].stop()?;

    let status = run_line(brokers[0].bootstrap(), "--timeout 3 migrate status", "")?.stdout;
    ensure!(status.contains("unregister"), "{status}");
    Ok(())
}
