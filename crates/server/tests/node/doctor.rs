//! `ottla doctor` with real sockets, files and processes: its findings, and exit code 10.
//!
//! The full-disk case is tested in `full_disk.rs`, and the unreachable advertised listener in `listeners.rs`.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;
use std::time::{Duration, SystemTime};

use ottla_testkit::{DevNode, NodeOptions, Process, TempDir, wait_for};
use serde_json::Value;

use crate::support::{binary, formatted_node, properties_path, run_ottla, running_node};

/// Runs `ottla doctor`, and checks its exit code and its findings.
fn check_doctor(situation: &str, arguments: &[&str], code: i32, expected: &[&str]) {
    let result = run_ottla(&[&["doctor"], arguments].concat()).unwrap();
    assert_eq!(result.code, Some(code), "{situation}: {}{}", result.stdout, result.stderr);
    for text in expected {
        assert!(
            result.stdout.contains(text),
            "{situation}: the output does not contain {text:?}: {}",
            result.stdout
        );
    }
    assert_eq!(result.stdout.ends_with("\nhealthy\n"), code == 0, "{situation}: {}", result.stdout);
}

#[test]
fn healthy_node_passes_by_address_and_by_config_file() {
    let node = running_node(NodeOptions::default()).unwrap();
    let expected = ["clock                 this machine is in sync with node 1", "is reachable at"];
    check_doctor("by address", &["-b", node.bootstrap()], 0, &expected);
    let file = properties_path(&node);
    let result = run_ottla(&["doctor", "--config", &file, "-o", "json"]).unwrap();
    let report: Value = serde_json::from_str(&result.stdout).unwrap();
    assert_eq!((&report["healthy"], &report["brokers"]), (&true.into(), &node.bootstrap().into()));
    let findings = report["findings"].as_array().unwrap();
    let findings_of = |check: &str| {
        findings.iter().filter(|finding| finding["check"] == check).collect::<Vec<_>>()
    };
    assert_eq!(findings_of("configuration")[0]["verdict"], "ok", "{report}");
    assert_eq!(
        findings_of("log directories").len(),
        2,
        "one finding from the broker and one from the disk: {report}"
    );
    assert!(
        findings_of("open files")[0]["detail"].as_str().unwrap().contains("(ottla)"),
        "{report}"
    );
}

/// Starts a non-Kafka service that replies on each connection with the result of `respond` for the received bytes.
fn start_fake_service(respond: fn(&[u8]) -> Option<&'static [u8]>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            let Ok(stream) = stream else { return };
            std::thread::spawn(move || serve(stream, respond));
        }
    });
    address
}

fn serve(mut stream: TcpStream, respond: fn(&[u8]) -> Option<&'static [u8]>) {
    let mut received = [0; 256];
    let len = stream.read(&mut received).unwrap_or(0);
    match respond(&received[..len]) {
        Some(text) => drop(stream.write_all(text)),
        // Keeps the connection open until the client closes it.
        None => while stream.read(&mut received).is_ok_and(|len| 0 < len) {},
    }
}

#[test]
fn identifies_non_kafka_services() {
    let this_process = format!("Process {} (", std::process::id());
    let http = |received: &[u8]| {
        let response = b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n";
        // Like many HTTP servers, this one stays silent on a Kafka request and responds only to HTTP.
        received.starts_with(b"GET ").then_some(&response[..])
    };
    let tls = |received: &[u8]| match received {
        [0x16, 0x03, ..] => Some(&b"\x15\x03\x03\x00\x02\x02\x28"[..]),
        _ => Some(&b""[..]),
    };
    let silent = TcpListener::bind("127.0.0.1:0").unwrap();
    for (situation, address, expected) in [
        ("HTTP", start_fake_service(http), "is an HTTP server, not a Kafka broker"),
        ("TLS", start_fake_service(tls), "uses TLS"),
        (
            "SSH",
            start_fake_service(|_| Some(b"SSH-2.0-test\r\n")),
            "it responded with \"SSH-2.0-test\"",
        ),
        (
            "closes immediately",
            start_fake_service(|_| Some(b"")),
            "accepts connections and closes them",
        ),
        ("silence", silent.local_addr().unwrap().to_string(), "but does not respond"),
    ] {
        check_doctor(
            situation,
            &["-b", &address, "--timeout", "1"],
            10,
            &[expected, &this_process],
        );
    }
    let free = ottla_testkit::free_address().unwrap();
    check_doctor(
        "nothing",
        &["-b", &free],
        10,
        &["nothing is listening on port", "`ottla server FILE`"],
    );
}

#[test]
fn detects_advertised_address_of_another_cluster() {
    let dev = |arguments: &[&str]| {
        binary();
        DevNode::start(&[&["--override", "ottla.http.listener=none"], arguments].concat()).unwrap()
    };
    let other = dev(&[]);
    let advertised = format!("advertised.listeners=PLAINTEXT://{}", other.bootstrap());
    let node = dev(&["--override", &advertised]);
    let expected = ["that address reaches a broker of cluster", "Set advertised.listeners"];
    check_doctor("another cluster's address", &["-b", node.bootstrap()], 10, &expected);
}

#[test]
fn detects_low_open_file_limit() {
    let dir = TempDir::new("files").unwrap();
    let mut shell = Command::new("sh");
    let dev = "ulimit -n 200; exec \"$0\" dev --override ottla.http.listener=none --format json";
    shell.args(["-c", dev]).arg(binary());
    let process = Process::start(&mut shell, &dir.path().join("log")).unwrap();
    let ready = wait_for("the node", Duration::from_secs(20), || {
        let output = process.output();
        output.lines().find_map(|line| serde_json::from_str::<Value>(line).ok())
    });
    let ready = ready.unwrap();
    let bootstrap = ready["bootstrap"].as_str().unwrap();
    check_doctor("200 files", &["-b", bootstrap], 10, &["of 200\n", "ulimit -n"]);
    assert!(process.output().contains("the open-file limit is low"), "{}", process.output());
    // The node is killed and leaves its temporary directory behind, so the test deletes it.
    let data = ready["data"].as_str().unwrap().to_owned();
    drop(process);
    std::fs::remove_dir_all(data).unwrap();
}

#[test]
fn detects_unsatisfiable_offsets_topic_replication_factor() {
    let options = NodeOptions::default().with_property("offsets.topic.replication.factor", "3");
    let node = running_node(options).unwrap();
    let expected = ["with 3 replicas on 1 broker", "set offsets.topic.replication.factor to 1"];
    check_doctor("three replicas", &["-b", node.bootstrap()], 10, &expected);
}

#[test]
fn detects_problems_that_prevent_startup() {
    let node = formatted_node(NodeOptions::default()).unwrap();
    let file = properties_path(&node);
    let doctor = |situation: &str, extra_args: &[&str], expected: &[&str]| {
        check_doctor(situation, &[&["--config", file.as_str()], extra_args].concat(), 10, expected);
    };
    let not_running =
        ["nothing is listening on port", "listener PLAINTEXT is free", "`ottla server FILE`"];
    doctor("not running", &[], &not_running);
    let expected = ["num.partitions", "Not a number", "`ottla config explain KEY`"];
    doctor("a bad value", &["--override", "num.partitions=many"], &expected);
    let expected = ["belongs to node 1, not 4", "Fix node.id or log.dirs"];
    let voters = "controller.quorum.voters=4@127.0.0.1:9093";
    doctor(
        "another node's directory",
        &["--override", "node.id=4", "--override", voters],
        &expected,
    );
    let expected = ["/nowhere/at/all does not exist", "ottla storage format"];
    doctor("no directory", &["--override", "log.dirs=/nowhere/at/all"], &expected);
    let dir = TempDir::new("doctor").unwrap();
    let unformatted = format!("log.dirs={}", dir.path().display());
    doctor(
        "not formatted",
        &["--override", &unformatted],
        &["is not formatted", "ottla storage format"],
    );
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let http = format!("ottla.http.listener={}", taken.local_addr().unwrap());
    let this_process = format!("Process {} (", std::process::id());
    doctor(
        "port in use",
        &["--override", &http],
        &["for ottla.http.listener is in use", &this_process],
    );
    let registry = format!("ottla.schema.registry.listener={}", taken.local_addr().unwrap());
    doctor(
        "the schema registry's port in use",
        &["--override", &registry],
        &["for ottla.schema.registry.listener is in use", &this_process],
    );

    let in_one_hour = SystemTime::now() + Duration::from_secs(3600);
    let meta = node.data_dir().join("meta.properties");
    std::fs::File::options().write(true).open(&meta).unwrap().set_modified(in_one_hour).unwrap();
    doctor("a clock that was set back", &[], &["s in the future", "NTP"]);
}

#[test]
fn detects_another_cluster_on_the_configured_port() {
    let node = running_node(NodeOptions::default()).unwrap();
    let own_dir = TempDir::new("mine").unwrap();
    let data = own_dir.path();
    let meta = "version=1\ncluster.id=AAAAAAAAQACAAAAAAAAAAw\nnode.id=1\n";
    std::fs::write(data.join("meta.properties"), meta).unwrap();
    let dirs = format!("log.dirs={}", data.display());
    let file = properties_path(&node);
    let expected = [
        "the log directories belong to cluster AAAAAAAAQACAAAAAAAAAAw",
        "(ottla) is listening on port",
    ];
    check_doctor("another cluster", &["--config", &file, "--override", &dirs], 10, &expected);
}

#[test]
fn configured_node_is_examined_although_another_broker_responds() -> anyhow::Result<()> {
    let other = running_node(NodeOptions::default())?;
    let http = ottla_testkit::free_address()?;
    let mut node =
        running_node(NodeOptions::default().with_property("ottla.http.listener", &http))?;

    let brokers = format!("{},{}", other.bootstrap(), node.bootstrap());
    let arguments = ["--config", &properties_path(&node), "-b", &brokers, "--timeout", "3"];

    let voters = format!("controller.quorum.voters=1@{}", ottla_testkit::free_address()?);
    let with_typo = [
        &arguments[..],
        &["--override", &voters, "--override", "controller.quorum.bootstrap.servers="],
    ]
    .concat();
    check_doctor("a wrong voter", &with_typo, 0, &["no controller accepts connections at"]);

    let unreadable = TempDir::new("unreadable")?;
    std::fs::create_dir(unreadable.path().join("meta.properties"))?;
    let dirs = format!("log.dirs={}", unreadable.path().display());
    check_doctor(
        "a read error",
        &[&arguments[..], &["--override", &dirs]].concat(),
        10,
        &["Do not format"],
    );

    node.process()?.signal(ottla_testkit::Signal::STOP)?;
    check_doctor("suspended", &arguments, 10, &["is suspended", "kill -CONT"]);

    node.kill9()?;
    check_doctor("stopped", &arguments, 0, &["the node is not running"]);
    Ok(())
}

#[test]
fn tls_client_is_told_that_the_listener_has_no_tls() {
    let mut node = running_node(NodeOptions::default()).unwrap();
    let client = ["-b", node.bootstrap(), "-X", "security.protocol=SSL", "--timeout", "2"];

    check_doctor("TLS", &client, 10, &["does not use TLS, but this client does"]);

    let health = run_ottla(&[&["cluster", "health"], &client[..]].concat()).unwrap();
    assert!(health.stderr.contains("does not use TLS, but this client does"), "{}", health.stderr);
    assert!(!health.stderr.contains("joined the cluster"), "{}", health.stderr);
    node.stop().unwrap();
}

#[test]
fn sasl_client_is_told_that_the_listener_has_no_sasl() {
    let mut node = running_node(NodeOptions::default()).unwrap();
    let configs = "-X security.protocol=SASL_PLAINTEXT -X sasl.mechanism=PLAIN -X sasl.username=a -X sasl.password=b";
    let client = Vec::from_iter(["-b", node.bootstrap()].into_iter().chain(configs.split(' ')));

    check_doctor("SASL", &client, 10, &["the listener does not use SASL, but this client does"]);
    node.stop().unwrap();
}
