//! `ottla.http.listener`: metrics and health checks; also a disabled listener, a port in use, and a custom address.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use ottla_record::{Compression, DecompressLimits, decompress};
use ottla_testkit::{DevNode, Node, NodeOptions, TempDir, free_address, wait_for};

use crate::support::{
    binary, check_failure, formatted_node, http_get, properties_path, run_ok, run_ottla,
    running_node,
};

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

/// A node with two records in the topic `counted`, and the address of its HTTP listener.
fn node_with_two_records() -> (Node, String) {
    let address = free_address().unwrap();
    let node = running_node(NodeOptions::default().with_property("ottla.http.listener", &address))
        .unwrap();
    let bootstrap = node.bootstrap();
    run_ok(&["-b", bootstrap, "topic", "create", "counted"], "").unwrap();
    run_ok(&["-b", bootstrap, "produce", "counted"], "one\ntwo\n").unwrap();
    (node, address)
}

#[test]
fn metrics_and_health_are_served() {
    let (node, address) = node_with_two_records();
    let bootstrap = node.bootstrap();
    let consume = ["-b", bootstrap, "consume", "counted", "--from-beginning", "--exit-at-end"];
    assert_eq!(run_ok(&consume, "").unwrap(), "one\ntwo\n");
    assert_eq!(http_get(&address, "/livez").unwrap(), (200, "ok\n".to_owned()));
    assert_eq!(http_get(&address, "/readyz").unwrap(), (200, "ready\n".to_owned()));
    assert_eq!(http_get(&address, "/admin").unwrap().0, 404);
    let (status, text) = http_get(&address, "/metrics").unwrap();
    assert_eq!(status, 200);
    for line in [
        "kafka_log_log_logendoffset{topic=\"counted\",partition=\"0\"} 2\n",
        "kafka_server_brokertopicmetrics_messagesin_total{topic=\"counted\"} 2\n",
        "kafka_controller_kafkacontroller_activecontrollercount 1\n",
        "kafka_controller_kafkacontroller_activebrokercount 1\n",
        "kafka_brokers 1\n",
        &format!("kafka_broker_info{{address=\"{bootstrap}\",id=\"1\"}} 1\n"),
        "kafka_server_replicamanager_leadercount ",
        "kafka_network_requestmetrics_requests_total{request=\"Produce\"",
        "# TYPE kafka_server_brokertopicmetrics_messagesin_total counter\n",
    ] {
        let similar: Vec<_> =
            text.lines().filter(|found| found.contains(&line[..line.len().min(20)])).collect();
        assert!(text.contains(line), "{line:?} is missing; similar: {similar:#?}");
    }
}

#[test]
fn metrics_are_compressed_on_request() {
    let (_node, address) = node_with_two_records();
    for (path, accept_encoding, is_gzip) in [
        ("/metrics", "Accept-Encoding: br\r\nAccept-Encoding: gzip\r\n", true),
        ("/metrics/raw", "Accept-Encoding: gzip\r\n", true),
        ("/metrics", "Accept-Encoding: gzip;q=0\r\n", false),
        ("/metrics", "", false),
    ] {
        let mut stream = TcpStream::connect(&address).unwrap();
        let accept = "Accept: application/openmetrics-text";
        write!(stream, "GET {path} HTTP/1.0\r\n{accept}\r\n{accept_encoding}\r\n").unwrap();
        let head = read_head(&mut stream);
        assert!(head.contains("vary: accept, accept-encoding\r\n"), "{head}");
        assert_eq!(head.contains("content-encoding: gzip\r\n"), is_gzip, "{head}");
        let mut body = Vec::new();
        stream.read_to_end(&mut body).unwrap();
        let codec = if is_gzip { Compression::Gzip } else { Compression::None };
        let text = decompress(codec, &body.into(), &DecompressLimits::UNLIMITED).unwrap();
        let text = str::from_utf8(&text).unwrap();
        assert!(text.contains("topic=\"counted\"") && text.ends_with("\n# EOF\n"), "{text}");
    }
}

#[test]
fn topic_detail_aggregates_partitions_in_every_output() {
    let collector = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = free_address().unwrap();
    let options = NodeOptions::default()
        .with_property("ottla.http.listener", &address)
        .with_property(
            "ottla.otlp.endpoint",
            &format!("http://{}", collector.local_addr().unwrap()),
        )
        .with_property("ottla.otlp.interval.ms", "500");
    let node = running_node(options).unwrap();
    let run = |line: &str, stdin| node.ottla(line, stdin).unwrap();
    let produce = || {
        run("produce t --partition 0", "one\n");
        run("produce t --partition 2", "two\nthree\n");
    };
    run("topic create t --partitions 3", "");
    produce();
    run("consume t --from-beginning -e --group g", "");
    produce();
    let scrape_with = |detail: &str, has_partitions| {
        run(&format!("config alter broker --set ottla.metrics.detail={detail}"), "");
        let scrape = || http_get(&address, "/metrics").ok().map(|(_, text)| text);
        let is_applied = |text: &String| text.contains("partition=\"") == has_partitions;
        wait_for("the level of detail to change", WAIT_TIMEOUT, || scrape().filter(is_applied))
            .unwrap()
    };
    let text = scrape_with("topic", false);
    for line in [
        "kafka_log_log_numlogsegments{topic=\"t\"} 3\n",
        "kafka_topic_partition_current_offset{topic=\"t\"} 6\n",
        "kafka_cluster_partition_underreplicated{topic=\"t\"} 0\n",
        "kafka_consumergroup_current_offset{consumergroup=\"g\",topic=\"t\"} 3\n",
        "kafka_consumergroup_lag{consumergroup=\"g\",topic=\"t\"} 3\n",
        "kafka_consumergroup_lag_sum{consumergroup=\"g\",topic=\"t\"} 3\n",
        "kafka_consumergroup_lag_seconds{consumergroup=\"g\",topic=\"t\"} ",
    ] {
        assert!(text.contains(line), "{line:?} is missing from {text}");
    }
    assert!(!http_get(&address, "/metrics/raw").unwrap().1.contains("partition=\""));
    let read = "/jolokia/read/kafka.log:type=Log,name=NumLogSegments,topic=t/Value";
    assert!(http_get(&address, read).unwrap().1.contains("\"value\":3,"));
    // Earlier pushes have the previous level of detail, and may have timed out.
    let pushed_segments = || {
        let (mut stream, _) = collector.accept().unwrap();
        let body = read_push(&mut stream, "metrics").into();
        let _ = stream.write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n");
        let body = decompress(Compression::Gzip, &body, &DecompressLimits::UNLIMITED).unwrap();
        let points = ottla_metrics::read_otlp(&body, 64 << 20).unwrap();
        let mut segments =
            points.into_iter().filter(|it| it.name == "kafka_log_log_numlogsegments");
        segments.find(|it| it.labels["topic"] == "t" && !it.labels.contains_key("partition"))
    };
    assert_eq!(wait_for("a push by topic", WAIT_TIMEOUT, pushed_segments).unwrap().value, 3.0);
    let lag = "kafka_consumergroup_lag{consumergroup=\"g\",topic=\"t\",partition=\"2\"} 2\n";
    assert!(scrape_with("partition", true).contains(lag));
}

#[test]
fn only_probes_are_served_without_authentication() {
    let address = free_address().unwrap();
    let options = NodeOptions::default().with_property("ottla.http.listener", &address);
    let _node = running_node(options.with_property("ottla.http.password", "hush")).unwrap();
    let status = |path: &str| http_get(&address, path).unwrap().0;
    for path in ["/livez", "/readyz", "/startupz"] {
        assert_eq!(status(path), 200, "{path}");
    }
    for path in ["/metrics", "/metrics/raw", "/jolokia", "/jolokia/list", "/scrub", "/clients"] {
        assert_eq!(status(path), 401, "{path}");
    }
    assert_eq!([status("/quotas"), status("/groups/history"), status("/admin")], [401, 401, 404]);
}

#[test]
fn metric_names_follow_jmx_exporter_rules() {
    let dir = TempDir::new("metrics-rules").unwrap();
    let rules = dir.path().join("rules.yml");
    let rule =
        "rules: [{pattern: 'kafka.server<type=(.+), name=LeaderCount><>Value', name: 'led_$1'}]";
    std::fs::write(&rules, rule).unwrap();
    let address = free_address().unwrap();
    let options = NodeOptions::default().with_property("ottla.http.listener", &address);
    let node =
        running_node(options.with_property("ottla.metrics.rules", &rules.display().to_string()))
            .unwrap();
    run_ok(&["-b", node.bootstrap(), "topic", "create", "t"], "").unwrap();
    let (_, text) = http_get(&address, "/metrics").unwrap();
    assert!(
        text.contains("\nled_ReplicaManager 1\n") && !text.contains("\nkafka_server"),
        "{text}"
    );
    let (_, text) = http_get(&address, "/metrics/raw").unwrap();
    assert!(
        text.contains("\nkafka_server_ReplicaManager_Value{name=\"LeaderCount\"} 1\n"),
        "{text}"
    );
}

#[test]
fn jmx_tools_read_over_jolokia() {
    let (node, address) = node_with_two_records();
    let get = |path: &str| {
        let (status, text) = http_get(&address, path).unwrap();
        let response: serde_json::Value = serde_json::from_str(&text).unwrap();
        assert_eq!((status, &response["status"]), (200, &200.into()), "{text}");
        response["value"].clone()
    };
    let count = "kafka.server:type=BrokerTopicMetrics,name=MessagesInPerSec,topic=counted/Count";
    assert_eq!(get(&format!("/jolokia/read/{count}")), 2);
    assert_eq!(get("/jolokia/read/kafka.server:type=raft-metrics/current-state"), "leader");
    let data = node.data_dir().display().to_string().replace('/', "!/");
    let name = "type=LogManager,name=LogDirectoryOffline";
    let offline = format!("/jolokia/read/kafka.log:{name},logDirectory=%22{data}%22/Value");
    assert_eq!(get(&offline), 0);
    for path in ["/jolokia", "/jolokia/", "/jolokia/version"] {
        assert_eq!(get(path)["details"]["server_product"], "ottla");
    }
    let found = get("/jolokia/search/kafka.controller:*?canonicalNaming=true");
    let expected_name = "kafka.controller:name=ActiveControllerCount,type=KafkaController".into();
    assert!(found.as_array().unwrap().contains(&expected_name), "{found}");
    assert_eq!(http_get(&address, "/jolokia/nothing").unwrap().0, 400);
}

#[test]
fn every_metric_in_the_table_is_exported() {
    let address = free_address().unwrap();
    let bucket = TempDir::new("bucket").unwrap();
    let options = NodeOptions::default()
        .with_property("ottla.http.listener", &address)
        .with_property("ottla.schema.registry.listener", &free_address().unwrap())
        .with_property("ottla.tier.url", &format!("file://{}", bucket.path().display()));
    let node = running_node(options).unwrap();
    let bootstrap = node.bootstrap();
    // Quota metrics exist only for clients that have a quota.
    let mut quotas = vec!["-b", bootstrap, "quota", "alter", "--client-defaults"];
    let kinds = ["producer_byte_rate=1e9", "consumer_byte_rate=1e9", "request_percentage=200"];
    for quota in kinds.into_iter().chain(["controller_mutation_rate=1000"]) {
        quotas.extend(["--set", quota]);
    }
    run_ok(&quotas, "").unwrap();
    run_ok(&["-b", bootstrap, "topic", "create", "t"], "").unwrap();
    run_ok(&["-b", bootstrap, "produce", "t"], "one\n").unwrap();
    let consume = ["-b", bootstrap, "consume", "t", "--from-beginning", "-e", "--group", "g"];
    assert_eq!(run_ok(&consume, "").unwrap(), "one\n");
    run_ok(&["-b", bootstrap, "schema", "list"], "").unwrap();
    let (_, text) = http_get(&address, "/metrics").unwrap();
    let areas = ottla_metrics::table::ALL.iter();
    let names = areas.flat_map(|area| area.metrics).map(|metric| metric.prometheus_name());
    // A single node has no leader to fetch from, and without TLS it has no certificate. The share group tests cover the
    // share group metrics, and those of tiered storage the sizes in percent. Validation metrics need a validated topic,
    // and `mirror::monitoring` covers those of mirrors.
    let absent = [
        "kafka_server_fetcher",
        "ottla_certificate",
        "kafka_server_sharepartitionmetrics",
        "kafka_server_sharegroupmetrics_deadletter",
        "kafka_server_sharegroupmetrics_requesttopicpartitions",
        "kafka_server_sharegroupmetrics_topicpartitions",
        "kafka_server_share_coordinator_metrics_last_pruned",
        "ottla_share_group_lag",
        "ottla_schema_validation",
        "ottla_mirror",
        "kafka_log_remote_remotelogmanager_retentionsize",
        "kafka_log_remote_remotelogmanager_localretentionsize",
    ];
    let names = names.filter(|name| !absent.iter().any(|absent| name.starts_with(absent)));
    let missing: Vec<_> = names.filter(|name| !text.contains(&format!("# TYPE {name} "))).collect();
    assert!(missing.is_empty(), "missing metrics: {missing:#?}");
    let value = |name: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '));
        line.and_then(|value| value.parse::<f64>().ok()).unwrap_or(f64::NAN)
    };
    assert_eq!(value("kafka_server_replicamanager_produceridcount"), 1.0);
    assert_eq!(value("kafka_cluster_partition_replicascount{topic=\"t\",partition=\"0\"}"), 1.0);
    assert_eq!(
        value("kafka_controller_kafkacontroller_brokerregistrationstate{broker=\"1\"}"),
        30.0
    );
    let lag = value("kafka_server_brokermetadatametrics_last_applied_record_lag_ms");
    assert!((0.0..60_000.0).contains(&lag), "{lag}");
    let idle = value("kafka_server_kafkarequesthandlerpool_requesthandleravgidle_percent");
    assert!((0.0..=1.0).contains(&idle), "{idle}");
}

#[test]
fn otlp_collector_receives_metrics_and_traces() {
    let collector = TcpListener::bind("127.0.0.1:0").unwrap();
    let endpoint = format!("http://{}", collector.local_addr().unwrap());
    let options = NodeOptions::default()
        .with_property("ottla.http.listener", "none")
        .with_property("ottla.otlp.endpoint", &endpoint)
        .with_property("ottla.otlp.interval.ms", "100")
        .with_property("ottla.otlp.trace.every", "1");
    let _node = running_node(options).unwrap();
    let (mut stream, _) = collector.accept().unwrap();
    // The collector rejects compressed data.
    let first = receive_push(&mut stream, "metrics", "415 Unsupported Media Type");
    assert_eq!(first[..2], [0x1f, 0x8b], "gzip");
    let body = receive_push(&mut stream, "metrics", "200 OK");
    let points = ottla_metrics::read_otlp(&body, 64 << 20).unwrap();
    let leader_count =
        points.iter().find(|it| it.name == "kafka_server_replicamanager_leadercount");
    assert_eq!(leader_count.unwrap().labels["service_name"], "ottla");
    // The broker's own heartbeats are traced after a while.
    let mut bodies = Vec::new();
    while !bodies.windows(15).any(|part: &[u8]| part == b"BrokerHeartbeat") {
        bodies = receive_push(&mut stream, "", "200 OK");
    }
}

/// Reads the head of an HTTP message, and returns it in lower case.
fn read_head(stream: &mut TcpStream) -> String {
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap();
        head.extend(byte);
    }
    String::from_utf8(head).unwrap().to_lowercase()
}

/// Responds to the next OTLP push, and returns its body.
fn receive_push(stream: &mut TcpStream, signal: &str, status: &str) -> Vec<u8> {
    let body = read_push(stream, signal);
    write!(stream, "HTTP/1.1 {status}\r\ncontent-length: 0\r\n\r\n").unwrap();
    body
}

fn read_push(stream: &mut TcpStream, signal: &str) -> Vec<u8> {
    let head = read_head(stream);
    assert!(head.starts_with(&format!("post /v1/{signal}")), "{head}");
    let length = head.split("content-length: ").nth(1).and_then(|rest| rest.lines().next());
    let mut body = vec![0; length.unwrap().parse().unwrap()];
    stream.read_exact(&mut body).unwrap();
    body
}

#[test]
fn reports_client_connections_and_group_history() {
    let (node, address) = node_with_two_records();
    let bootstrap = node.bootstrap();
    let consume = ["-b", bootstrap, "consume", "counted", "--from-beginning", "-e", "--group", "g"];
    run_ok(&consume, "").unwrap();
    let query = |arguments: &[&str]| {
        let text = run_ok(&[arguments, &["--http", &address, "-o", "json"]].concat(), "").unwrap();
        serde_json::from_str::<serde_json::Value>(&text).unwrap()
    };
    let _connection = TcpStream::connect(bootstrap).unwrap();
    // Client `broker-1` is the broker itself, connected to its own controller.
    let client = query(&["client", "show", "broker-1"]);
    assert_eq!(client["connections"][0]["softwareName"], "ottla", "{client}");
    assert!(query(&["client", "list"]).as_array().is_some_and(|all| all.len() >= 2));
    let history = query(&["group", "history", "g"]);
    let changes: Vec<_> =
        history.as_array().unwrap().iter().filter_map(|event| event["change"].as_str()).collect();
    assert_eq!(changes[..3], ["joined", "rebalance began", "rebalance ended"], "{history}");
    check_failure(
        "an unknown group",
        &run_ottla(&["group", "history", "none", "--http", &address]).unwrap(),
        6,
        &["no history for none", "try the other brokers"],
    )
    .unwrap();
}

#[test]
fn disabled_http_listener_opens_no_port() {
    let mut node =
        running_node(NodeOptions::default().with_property("ottla.http.listener", "none")).unwrap();
    let pid = node.process().unwrap().pid();
    assert_eq!(count_listening_sockets(pid), 2, "one for clients, one for controllers");
}

fn count_listening_sockets(pid: u32) -> usize {
    let inodes: Vec<String> = std::fs::read_dir(format!("/proc/{pid}/fd"))
        .unwrap()
        .filter_map(|entry| std::fs::read_link(entry.ok()?.path()).ok())
        .filter_map(|to| Some(to.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.to_owned()))
        .collect();
    let table = std::fs::read_to_string(format!("/proc/{pid}/net/tcp")).unwrap();
    let is_listening = |line: &&str| {
        let fields: Vec<_> = line.split_whitespace().collect();
        fields.get(3) == Some(&"0A")
            && fields.get(9).is_some_and(|inode| inodes.iter().any(|own| own == inode))
    };
    table.lines().filter(is_listening).count()
}

#[test]
fn http_port_in_use_stops_a_server_but_not_a_dev_node() {
    let holder = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = format!("ottla.http.listener={}", holder.local_addr().unwrap());
    let node = formatted_node(NodeOptions::default()).unwrap();
    let result = run_ottla(&["server", &properties_path(&node), "--override", &taken]).unwrap();
    let expected = ["ottla.http.listener", "set another port", "`none`"];
    check_failure("port in use", &result, 7, &expected).unwrap();

    binary();
    let dev = DevNode::start(&["--override", &taken]).unwrap();
    assert!(dev.ready["http"].is_null(), "{}", dev.ready);
    let output = dev.process.output();
    assert!(output.contains("WARN") && output.contains("failed to bind the HTTP port"), "{output}");
}
