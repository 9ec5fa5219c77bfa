//! A node that runs out of file descriptors, and single system calls that fail because a resource is exhausted.

use std::fs::Permissions;
use std::io;
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_testkit::{
    DescriptorLimit, DiskCall, DiskFault, JsonClient, Node, NodeOptions, fail_disk_call,
    free_address, run_ottla_at, wait_until,
};
use serde_json::{Value, json};

use crate::support::{check_line, http_get, run_line, running_node};

const TIMEOUT: Duration = Duration::from_secs(60);
const PARTITIONS: usize = 700;
/// The partitions in one response: the 4 MiB that it may copy, plus at most 5/8 of the descriptors.
const READ_AT_ONCE: std::ops::Range<usize> = 100..450;

/// A node with a topic in which every append rolls a new segment, and the address of its HTTP listener.
fn start_node_with_topic() -> Result<(Node, String)> {
    let http = free_address()?;
    let node = running_node(NodeOptions::default().with_property("ottla.http.listener", &http))?;
    run_ottla_at(node.bootstrap(), &["topic", "create", "t", "--config", "segment.ms=1"], "")?;
    Ok((node, http))
}

#[test]
fn connections_leave_descriptors_for_files_and_health_checks() -> Result<()> {
    let (mut node, http) = start_node_with_topic()?;
    run_ottla_at(node.bootstrap(), &["produce", "t"], "before\n")?;
    let _limit = DescriptorLimit::lower(node.process()?.pid(), 60)?;
    let flood =
        (0..70).map(|_| TcpStream::connect(node.bootstrap())).collect::<io::Result<Vec<_>>>()?;
    let process = node.process()?;
    process.wait_for_output("new connections wait", TIMEOUT)?;
    let (status, text) = http_get(&http, "/healthz")?;
    ensure!(status == 503 && text.contains("new connections are delayed"), "{status} {text}");
    ensure!(http_get(&http, "/readyz")?.0 == 200);

    let doctor = run_line(node.bootstrap(), "doctor --timeout 1", "")?.stdout;
    ensure!(doctor.starts_with("FAILED  open files"), "{doctor}");

    drop(flood);
    wait_until("health", TIMEOUT, || http_get(&http, "/healthz").is_ok_and(|it| it.0 == 200))?;
    run_ottla_at(node.bootstrap(), &["produce", "t"], "after\n")?;
    ensure!(node.consume("t")? == "before\nafter\n");
    node.stop().map(drop)
}

#[test]
fn doctor_names_exhausted_descriptors_if_the_backlog_is_full() -> Result<()> {
    let options = NodeOptions::default().with_property("socket.listen.backlog.size", "2");
    let mut node = running_node(options)?;
    let _limit = DescriptorLimit::lower(node.process()?.pid(), 60)?;

    let address = node.bootstrap().parse()?;
    let connect = |_| TcpStream::connect_timeout(&address, Duration::from_secs(2)).ok();
    let flood = Vec::from_iter((0..100).map_while(connect));
    ensure!(flood.len() < 100, "the backlog is not full");

    let doctor = run_line(node.bootstrap(), "doctor --timeout 1", "")?.stdout;
    ensure!(doctor.starts_with("FAILED  open files"), "{doctor}");

    drop(flood);
    node.stop().map(drop)
}

#[test]
fn doctor_does_not_blame_descriptors_while_the_node_responds() -> Result<()> {
    let mut node = running_node(NodeOptions::default())?;
    let pid = node.process()?.pid();
    let _limit = DescriptorLimit::lower(pid, 200)?;

    // The node stops accepting connections at 175 descriptors.
    let mut clients = Vec::new();
    while std::fs::read_dir(format!("/proc/{pid}/fd"))?.count() < 168 {
        let mut client = JsonClient::connect(node.bootstrap())?;
        client.call(("ApiVersions", 0), &json!({}))?;
        clients.push(client);
    }

    let line = "doctor --timeout 1 -X security.protocol=SSL";
    let doctor = run_line(node.bootstrap(), line, "")?.stdout;
    ensure!(doctor.contains("security.protocol") && !doctor.contains("open files"), "{doctor}");
    node.stop().map(drop)
}

fn produce_to_each_partition(node: &Node) -> Result<()> {
    // Too large for a read buffer, and together too large for the socket's buffers.
    let value = "x".repeat(40_000);
    let record = |partition| format!("{}\n", json!({"partition": partition, "value": value}));
    let records: String = (0..PARTITIONS).map(record).collect();
    let produce = ["produce", "t", "-i", "json", "--keep-partition"];
    run_ottla_at(node.bootstrap(), &produce, &records).map(drop)
}

fn restart_with_512_descriptors(node: &mut Node) -> Result<()> {
    node.stop()?;
    let script = node.dir().join("limited");
    let ottla = crate::support::binary().display().to_string();
    std::fs::write(&script, format!("#!/bin/sh\nulimit -n 512\nexec '{ottla}' \"$@\"\n"))?;
    std::fs::set_permissions(&script, Permissions::from_mode(0o755))?;
    node.use_program(Some(script));
    node.restart().map(drop)
}

/// A node whose topic `t` has one record in each of more partitions than the node has descriptors.
fn start_node_with_few_descriptors() -> Result<Node> {
    let mut node = running_node(NodeOptions::default())?;
    let count = PARTITIONS.to_string();
    run_ottla_at(node.bootstrap(), &["topic", "create", "t", "--partitions", &count], "")?;
    produce_to_each_partition(&node)?;
    restart_with_512_descriptors(&mut node)?;
    ensure!(node.consume("t")?.lines().count() == PARTITIONS);
    let output = node.process()?.output();
    ensure!(output.contains("started loading logs") && output.contains("finished loading logs"));
    Ok(node)
}

#[test]
fn fetch_copies_at_most_4_mib_or_one_batch_when_descriptors_are_scarce() -> Result<()> {
    const MB: usize = 1_000_000;
    let mut node = running_node(NodeOptions::default())?;
    let run = |line, stdin: &str| check_line(node.bootstrap(), line, stdin, "");
    run("topic create t -p 1 --config max.message.bytes=9000000", "")?;
    let records = [5, 1, 1, 1, 1, 1, 1].map(|size| "x".repeat(size * MB) + "\n").concat();
    run("produce t -X max.request.size=9000000 -X batch.size=1000", &records)?;
    restart_with_512_descriptors(&mut node)?;
    // The connections take the low descriptors before the segment is opened.
    let mut clients = Vec::new();
    for _ in 0..330 {
        let mut client = JsonClient::connect(node.bootstrap())?;
        client.call(("ApiVersions", 0), &json!({}))?;
        clients.push(client);
    }
    for (offset, expected_mb) in [(0, 5), (1, 4), (5, 2)] {
        let partition = json!({"fetchOffset": offset, "partitionMaxBytes": 50 * MB});
        let topics = json!([{"topic": "t", "partitions": [partition]}]);
        let request = json!({"replicaId": -1, "maxBytes": 50 * MB, "topics": topics});
        clients[0].send(("Fetch", 4), &request)?;
        let size = clients[0].receive_bytes(("Fetch", 4))?.len();
        ensure!(size / MB == expected_mb, "{size} bytes at offset {offset}");
    }
    ensure!(node.consume("t")? == records);
    node.stop().map(drop)
}

#[test]
fn unread_fetch_response_leaves_descriptors_free() -> Result<()> {
    const FETCH: (&str, i16) = ("Fetch", 4);
    let mut node = start_node_with_few_descriptors()?;
    let partition = |index| json!({"partition": index, "partitionMaxBytes": 1 << 20});
    let topics =
        json!([{"topic": "t", "partitions": Vec::from_iter((0..PARTITIONS).map(partition))}]);
    let mut stalled = JsonClient::connect(node.bootstrap())?;
    stalled.send(FETCH, &json!({"replicaId": -1, "maxBytes": 50 << 20, "topics": topics}))?;
    ensure!(node.consume("t")?.lines().count() == PARTITIONS);
    // This fails if any partition has an error.
    let response = stalled.receive(FETCH)?;
    let partitions = response["responses"][0]["partitions"].as_array().into_iter().flatten();
    let has_records = |it: &&Value| it["records"].as_str().is_some_and(|it| !it.is_empty());
    let read = partitions.filter(has_records).count();
    ensure!(READ_AT_ONCE.contains(&read), "the response has records of {read} partitions");
    node.stop().map(drop)
}

#[test]
fn unread_share_fetch_response_leaves_descriptors_free() -> Result<()> {
    const SHARE_FETCH: (&str, i16) = ("ShareFetch", 1);
    let mut node = start_node_with_few_descriptors()?;
    let run = |line: &str| check_line(node.bootstrap(), line, "", "");
    run("config alter group g --set share.auto.offset.reset=earliest")?;
    // Joining initializes the group's state.
    run("consume t --share-group g -n 1 --ack release")?;
    let mut stalled = JsonClient::connect(node.bootstrap())?;
    let metadata = stalled.call(("Metadata", 12), &json!({"topics": [{"name": "t"}]}))?;
    let partitions = Vec::from_iter((0..PARTITIONS).map(|index| json!({"partitionIndex": index})));
    let topics = json!([{"topicId": metadata["topics"][0]["topicId"], "partitions": partitions}]);
    let request = |epoch: i32, records: usize, wait_ms: u32| {
        json!({"groupId": "g", "memberId": "m", "shareSessionEpoch": epoch, "maxWaitMs": wait_ms,
            "maxBytes": 50 << 20, "maxRecords": records, "topics": topics})
    };
    // Another member loads all share-partitions, and this session keeps them loaded.
    stalled.call(SHARE_FETCH, &request(0, 0, 0))?;
    run(&format!("consume t --share-group g -n {PARTITIONS}"))?;
    produce_to_each_partition(&node)?;
    stalled.send(SHARE_FETCH, &request(1, PARTITIONS, 30_000))?;
    ensure!(node.consume("t")?.lines().count() == 2 * PARTITIONS);
    // This fails if any partition has an error.
    let response = stalled.receive(SHARE_FETCH)?;
    let partitions = response["responses"][0]["partitions"].as_array().into_iter().flatten();
    let acquired = partitions.filter(|it| it["acquiredRecords"][0].is_object()).count();
    ensure!(READ_AT_ONCE.contains(&acquired), "records were acquired in {acquired} partitions");
    node.stop().map(drop)
}

#[test]
fn exhausted_quota_or_file_table_does_not_fail_the_log_directory() -> Result<()> {
    const ENFILE: i32 = 23;
    const EMFILE: i32 = 24;
    const EDQUOT: i32 = 122;
    let (mut node, http) = start_node_with_topic()?;
    let (pid, mut sent) = (node.process()?.pid(), String::new());
    let calls = [
        (DiskCall::Open, ENFILE),
        (DiskCall::Open, EMFILE),
        (DiskCall::Open, EDQUOT),
        (DiskCall::Write, EDQUOT),
    ];
    for ((call, code), dir) in calls.into_iter().flat_map(|call| [(call, "t-0"), (call, "")]) {
        let fault = DiskFault { call, skipped: 0, error: io::Error::from_raw_os_error(code) };
        let dir = node.data_dir().join(dir);
        let failed = std::thread::scope(|scope| {
            let tracer = scope.spawn(|| fail_disk_call(pid, fault, &dir, TIMEOUT));
            while !tracer.is_finished() {
                let record = format!("{}\n", sent.len());
                run_ottla_at(node.bootstrap(), &["produce", "t"], &record)?;
                sent += &record;
            }
            tracer.join().expect("the tracer does not panic")
        });
        match failed {
            Ok(failed) => ensure!(failed.is_some(), "the node made no {call:?} call"),
            Err(error) if format!("{error:#}").contains("EPERM") => {
                eprintln!("SKIPPED exhausted resources: {error:#}");
                return Ok(());
            }
            Err(error) => return Err(error),
        }
        wait_until("a healthy node", TIMEOUT, || {
            http_get(&http, "/healthz").is_ok_and(|it| it.0 == 200)
        })?;
    }
    ensure!(node.consume("t")? == sent);
    node.stop().map(drop)
}
