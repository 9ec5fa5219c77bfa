//! Startup, shutdown by one or two signals, and recovery after SIGKILL.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ottla_testkit::{NodeKind, NodeOptions, Process, Signal, TempDir, wait_until};

use crate::support::{
    check_failure, command, formatted_node, http_get, launch, properties_path, run_json, run_ok,
    run_ottla, running_node,
};

/// Longest time that an idle node may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(5);
const TIMEOUT: Duration = Duration::from_secs(30);

fn options_with_two_log_dirs(dir: &TempDir) -> (NodeOptions, [std::path::PathBuf; 2]) {
    let directories = ["one", "two"].map(|name| dir.path().join(name));
    let [one, two] = directories.each_ref().map(|path| path.display().to_string());
    (NodeOptions::default().with_property("log.dirs", &format!("{one},{two}")), directories)
}

#[test]
fn sigterm_writes_a_clean_shutdown_marker_in_every_directory() {
    let dir = TempDir::new("directories").unwrap();
    let (options, directories) = options_with_two_log_dirs(&dir);
    let mut node = running_node(options).unwrap();
    let bootstrap = node.bootstrap().to_owned();
    run_ok(&["-b", &bootstrap, "topic", "create", "spread", "--partitions", "8"], "").unwrap();
    let markers = || directories.each_ref().map(|path| path.join(".kafka_cleanshutdown").exists());
    assert_eq!(markers(), [false, false], "a running node has no clean-shutdown marker");
    let elapsed = node.stop().unwrap();
    assert!(elapsed < STOP_TIMEOUT, "{elapsed:?}");
    assert_eq!(markers(), [true, true]);
    let partitions = |path: &std::path::PathBuf| {
        let names = std::fs::read_dir(path).unwrap().map(|entry| entry.unwrap().file_name());
        names.filter(|name| name.to_string_lossy().starts_with("spread-")).count()
    };
    assert_eq!(
        directories.each_ref().map(partitions),
        [4, 4],
        "partitions are spread evenly over the directories"
    );
    node.restart().unwrap();
    assert_eq!(markers(), [false, false]);
    let replicas = run_json(&["-b", &bootstrap, "topic", "describe", "spread"]).unwrap();
    assert_eq!(replicas[0]["partitions"].as_array().unwrap().len(), 8);
}

#[test]
fn sigint_shuts_down_cleanly() {
    let node = formatted_node(NodeOptions::default()).unwrap();
    let mut process = launch(&node, "own.log").unwrap();
    process.wait_for_output(" ready", TIMEOUT).unwrap();
    process.signal(Signal::INT).unwrap();
    assert_eq!(process.wait(STOP_TIMEOUT).unwrap().code(), Some(0));
}

/// Two signals in quick succession count as one, because `timeout` signals both a process and its process group.
#[test]
fn duplicate_signal_shuts_down_cleanly() {
    let mut node = running_node(NodeOptions::default()).unwrap();
    let process = node.process().unwrap();
    process.terminate().unwrap();
    process.terminate().unwrap();
    let status = process.wait(STOP_TIMEOUT).unwrap();
    assert_eq!(status.code(), Some(0), "{}", process.output_tail());
    assert!(node.data_dir().join(".kafka_cleanshutdown").exists());
}

/// A consumer's long-polling fetch completes when the node shuts down.
#[test]
fn shutdown_completes_pending_fetches() {
    let http = ottla_testkit::free_address().unwrap();
    let options = NodeOptions::default().with_property("ottla.http.listener", &http);
    let mut node = running_node(options).unwrap();
    let bootstrap = node.bootstrap().to_owned();
    run_ok(&["-b", &bootstrap, "topic", "create", "quiet"], "").unwrap();
    let mut consumer = TcpStream::connect(&bootstrap).unwrap();
    consumer.set_read_timeout(Some(TIMEOUT)).unwrap();
    let max_wait_ms = 600_000_i32.to_be_bytes();
    let parts: [&[u8]; 10] = [
        // A consumer's Fetch request, version 4.
        &[0, 1, 0, 4, 0, 0, 0, 9, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
        &max_wait_ms,
        &1_i32.to_be_bytes(),
        &(1_i32 << 20).to_be_bytes(),
        // Isolation level read_uncommitted; one topic.
        &[0, 0, 0, 0, 1, 0, 5],
        b"quiet",
        // One partition, number 0, from offset 0.
        &[0, 0, 0, 1],
        &[0; 4],
        &[0; 8],
        &(1_i32 << 20).to_be_bytes(),
    ];
    let request = parts.concat();
    consumer.write_all(&i32::try_from(request.len()).unwrap().to_be_bytes()).unwrap();
    consumer.write_all(&request).unwrap();
    wait_until("the consumer to wait", TIMEOUT, || {
        let (_, metrics) = http_get(&http, "/metrics").unwrap();
        metrics.lines().any(|line| {
            line.ends_with(" 1") && line.contains("\"Fetch\"") && line.contains("purgatorysize")
        })
    })
    .unwrap();
    let elapsed = node.stop().unwrap();
    assert!(elapsed < STOP_TIMEOUT, "{elapsed:?}");
    let mut response = [0; 8];
    consumer.read_exact(&mut response).unwrap();
    assert_eq!(response[4..], [0, 0, 0, 9], "correlation id");
}

fn handles_signal(pid: u32, signal: u32) -> bool {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).unwrap_or_default();
    let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
    let mask = caught.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (signal - 1)) != 0)
}

#[test]
fn sigterm_during_startup_shuts_down_cleanly() {
    const SIGTERM: u32 = 15;
    let mut node = running_node(NodeOptions::default()).unwrap();
    let bootstrap = node.bootstrap().to_owned();
    run_ok(&["-b", &bootstrap, "topic", "create", "many", "--partitions", "50"], "").unwrap();
    // Kill the node, so that the next startup has to recover its logs.
    node.kill9().unwrap();
    let mut process = launch(&node, "second.log").unwrap();
    wait_until("the signal handler to be installed", TIMEOUT, || {
        handles_signal(process.pid(), SIGTERM)
    })
    .unwrap();
    process.terminate().unwrap();
    assert_eq!(process.wait(TIMEOUT).unwrap().code(), Some(0), "{}", process.output_tail());
    assert!(process.output().contains("stopped"), "{}", process.output_tail());
    // The directory may or may not have a clean-shutdown marker; the next startup must find all data in either case.
    node.restart().unwrap();
    node.ottla("produce many", "record").unwrap();
}

/// A client sends requests and never reads the responses. The shutdown waits for it until the second signal.
#[test]
fn second_signal_exits_immediately() {
    let mut node = running_node(NodeOptions::default()).unwrap();
    let mut client = TcpStream::connect(node.bootstrap()).unwrap();
    fill_socket_buffers(&mut client).unwrap();
    let process = node.process().unwrap();
    process.terminate().unwrap();
    process.wait_for_output("stopping", TIMEOUT).unwrap();
    // A signal that follows immediately, as from `timeout`, is not treated as a second signal.
    process.terminate().unwrap();
    assert!(process.exit_status().is_none(), "{}", process.output_tail());
    wait_until("the forced exit", TIMEOUT, || {
        process.terminate().is_err() || process.exit_status().is_some()
    })
    .unwrap();
    let status = process.wait(STOP_TIMEOUT).unwrap();
    assert_eq!(status.code(), Some(130), "{}", process.output_tail());
    assert!(!node.data_dir().join(".kafka_cleanshutdown").exists());
}

/// Sends requests until the broker stops reading, because the client does not read its responses.
fn fill_socket_buffers(client: &mut TcpStream) -> Result<()> {
    // ApiVersions, version 0, without a client id.
    const REQUEST: [u8; 14] = [0, 0, 0, 10, 0, 18, 0, 0, 0, 0, 0, 7, 0xff, 0xff];

    // Long enough that a broker on a loaded machine is not mistaken for one that has stopped reading.
    client.set_write_timeout(Some(Duration::from_secs(3)))?;
    let requests = REQUEST.repeat(1000);
    for _ in 0..10_000 {
        if client.write_all(&requests).is_err() {
            return Ok(());
        }
    }
    anyhow::bail!("the broker never stopped reading")
}

#[test]
fn restart_after_sigkill_is_fast_and_keeps_acknowledged_records() {
    let mut node = running_node(NodeOptions::default()).unwrap();
    let bootstrap = node.bootstrap().to_owned();
    run_ok(&["-b", &bootstrap, "topic", "create", "kept"], "").unwrap();
    let mut expected = String::new();
    let mut fastest = Duration::MAX;
    for round in 0..3 {
        let lines: String = (0..200).map(|line| format!("{round}-{line}\n")).collect();
        run_ok(&["-b", &bootstrap, "produce", "kept"], &lines).unwrap();
        expected.push_str(&lines);
        node.kill9().unwrap();
        let started = Instant::now();
        node.restart().unwrap();
        let extra_line = format!("again {round}\n");
        run_ok(&["-b", &bootstrap, "produce", "kept"], &extra_line).unwrap();
        fastest = fastest.min(started.elapsed());
        expected.push_str(&extra_line);
    }
    assert_eq!(node.consume("kept").unwrap(), expected);
    // Use the fastest of three rounds, because the machine may be busy with other work.
    assert!(fastest < Duration::from_secs(1), "{fastest:?}");
}

#[test]
fn port_in_use_fails_startup_and_changes_nothing() {
    let holder = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let address = holder.local_addr().unwrap();
    let node = formatted_node(NodeOptions::default()).unwrap();
    let listeners =
        format!("listeners=PLAINTEXT://{address},CONTROLLER://{}", node.controller_address());
    let arguments = ["server", &properties_path(&node), "--override", &listeners];
    let result = run_ottla(&arguments).unwrap();
    let expected = ["listener PLAINTEXT", &address.to_string(), "in use"];
    check_failure("port in use", &result, 7, &expected).unwrap();
    assert!(!node.data_dir().join("__cluster_metadata-0").exists());
}

#[test]
fn locked_log_directory_fails_startup() {
    let node = running_node(NodeOptions::default()).unwrap();
    let result = run_ottla(&["server", &properties_path(&node)]).unwrap();
    let data = node.data_dir().display().to_string();
    let expected = [&data, "locked by another process", "Stop it, or set different log.dirs"];
    check_failure("a second node", &result, 7, &expected).unwrap();
    // The first node was not affected.
    let topics = run_json(&["-b", node.bootstrap(), "topic", "list"]).unwrap();
    assert_eq!(topics, serde_json::json!([]));
    assert_eq!(node.kind(), NodeKind::Ottla);
}

#[test]
fn log_format_json_writes_one_object_per_line() {
    let check = || -> Result<()> {
        let node = formatted_node(NodeOptions::default())?;
        let arguments = ["server", &properties_path(&node), "--log-format", "json"];
        let mut process = Process::start(&mut command(&arguments), &node.dir().join("json"))?;
        process.wait_for_output("\"ready\"", TIMEOUT)?;
        process.terminate()?;
        process.wait(STOP_TIMEOUT)?;
        for line in process.output().lines() {
            let value: serde_json::Value = serde_json::from_str(line)?;
            ensure!(value["level"].is_string() && value["message"].is_string(), "{line}");
        }
        Ok(())
    };
    check().unwrap();
}

#[test]
fn broker_exits_when_registration_times_out() {
    let node = formatted_node(NodeOptions::default()).unwrap();
    let short_timeout = "initial.broker.registration.timeout.ms=1";
    let result =
        run_ottla(&["server", &properties_path(&node), "--override", short_timeout]).unwrap();
    check_failure(
        "registration timeout",
        &result,
        1,
        &["register with the controller quorum within 1 ms", "initial.broker."],
    )
    .unwrap();
}

#[test]
fn controlled_shutdown_runs_only_if_enabled() {
    for (enabled, expects_request) in [("true", true), ("false", false)] {
        let options = NodeOptions::default().with_property("controlled.shutdown.enable", enabled);
        let mut node = running_node(options).unwrap();
        node.stop().unwrap();
        let log = std::fs::read_to_string(node.dir().join("log")).unwrap();
        assert_eq!(log.contains("the broker is ready to shut down"), expects_request, "{log}");
        assert!(node.data_dir().join(".kafka_cleanshutdown").exists());
    }
}
