//! Load test outputs: per-sample lines, the HTML report, and time series that a real Prometheus ingests.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpListener;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use ottla_conformance::http_request;
use ottla_testkit::{Process, free_address, free_port, run_with_timeout, wait_until};
use serde_json::Value;

use super::{LoadFixture, TIMEOUT, start_node};

const PLAN: &str = r#"
name: <script>
setup: {topics: {t: {}}}
tags: {my tag: 'a"b'}
scenarios:
  =1+1: {action: e2e, topic: t, iterations: 67, records: 3}
thresholds:
  kafka_e2e_latency: [{threshold: p(99)<60000, abortOnFail: true, delayAbortEval: 1s}]
  kafka_records_sent: [count<201]
  iterations{scenario:=1+1}: [count==67]
"#;

#[test]
fn samples_use_the_k6_format_and_match_the_summary() -> Result<()> {
    let node = start_node()?;
    let load = LoadFixture::new(node.bootstrap(), PLAN)?;
    let summary = load.run_and_read_summary(
        99,
        "--out json=l.json.gz -o csv=fileName=c.csv,timeFormat=rfc3339 --out html --xk6-names",
    )?;
    let (csv, page) = (load.read("c.csv")?, load.read("report.html")?);
    chrono::DateTime::parse_from_rfc3339(
        csv.lines().nth(1).and_then(|it| it.split(',').nth(1)).context("no sample")?,
    )?;
    ensure!(
        page.contains("<div class='limit good'") && page.contains("<b class=bad>count=201</b>")
    );
    let latencies = csv.lines().filter(|line| line.starts_with("kafka_e2e_latency,"));
    assert_eq!(
        latencies.filter(|line| line.ends_with(r#",,,,,,,,,'=1+1,,,,,,"my tag=a""b","#)).count(),
        201
    );
    ensure!(
        page.contains("<h1>&lt;script&gt;</h1>")
            && page.contains("<path")
            && !["<script", "NaN", "//"].iter().any(|it| page.contains(it))
    );
    ensure!(
        load.run_expecting(99, "run plan.yaml --out json=/dev/full")?
            .stderr
            .contains("/dev/full is incomplete")
    );

    let mut gzip = Command::new("gzip");
    let lines =
        run_with_timeout(gzip.arg("-dc").arg(load.dir.path().join("l.json.gz")), "", TIMEOUT)?;
    let mut points = parse_points(&lines.stdout)?;
    points.values_mut().for_each(|values| values.sort_by(f64::total_cmp));
    let sum = |metric: &str| points[metric].iter().sum::<f64>();
    for (metric, stat, from_samples) in [
        ("kafka_e2e_latency", "avg", sum("kafka_e2e_latency") / 201.0),
        ("kafka_e2e_latency", "med", points["kafka_e2e_latency"][100]),
        ("kafka_produce_duration", "p(95)", points["kafka_produce_duration"][190]),
        ("data_sent", "count", sum("data_sent")),
        ("kafka_records_sent", "count", sum("kafka_writer_message_count")),
    ] {
        let summary = summary["metrics"][metric][stat].as_f64().context(metric)?;
        let is_near = (summary - from_samples).abs() < from_samples / 500.0 + 0.001;
        ensure!(
            is_near,
            "{metric} {stat}: {summary} in the summary, {from_samples} from the samples"
        );
    }
    Ok(())
}

/// Returns the values of each metric. Every line must have exactly the fields of k6's format, and each metric must be
/// declared once, before its points.
fn parse_points(lines: &str) -> Result<BTreeMap<String, Vec<f64>>> {
    let keys = |object: &Value| {
        let all = object.as_object().into_iter().flat_map(|all| all.keys().map(String::as_str));
        Vec::from_iter(all.collect::<BTreeSet<_>>()).join(" ")
    };
    let is_one_of = |value: &Value, choices: &str| choices.split(' ').any(|word| value == word);
    let mut points = BTreeMap::new();
    for text in lines.lines() {
        let line: Value = serde_json::from_str(text)?;
        let (metric, data) = (line["metric"].as_str().context("no metric")?, &line["data"]);
        ensure!(keys(&line) == "data metric type", "{text}");
        if line["type"] == "Metric" {
            let mut parts = data["submetrics"].as_array().into_iter().flatten();
            let is_valid = keys(data) == "contains name submetrics thresholds type"
                && data["name"] == metric
                && is_one_of(&data["type"], "counter gauge rate trend")
                && is_one_of(&data["contains"], "default time data")
                && data["thresholds"].is_array()
                && parts.all(|part| keys(part) == "name suffix tags");
            ensure!(is_valid && points.insert(metric.to_owned(), Vec::new()).is_none(), "{text}");
            continue;
        }
        ensure!(line["type"] == "Point" && keys(data) == "tags time value", "{text}");
        ensure!(data["tags"]["my tag"] == "a\"b", "{text}");
        chrono::DateTime::parse_from_rfc3339(data["time"].as_str().context("no time")?)?;
        let values = points.get_mut(metric).context("a point precedes its metric declaration")?;
        values.push(data["value"].as_f64().context("no value")?);
    }
    Ok(points)
}

/// Accepts one POST request and returns its body.
fn receive_post(listener: &TcpListener) -> Result<Vec<u8>> {
    let mut stream = BufReader::new(listener.accept()?.0);
    let head = stream.by_ref().lines().map_while(Result::ok).take_while(|line| !line.is_empty());
    let length = head.filter_map(|line| line.strip_prefix("content-length: ")?.parse().ok()).last();
    let mut body = vec![0; length.context("no content-length header")?];
    stream.read_exact(&mut body)?;
    stream.get_mut().write_all(b"HTTP/1.1 200 OK\r\ncontent-length: 0\r\n\r\n")?;
    Ok(body)
}

#[test]
fn totals_are_exported_to_prometheus_and_otlp() -> Result<()> {
    let Some(program) = crate::dashboards::binary_path("load test totals", "prometheus") else {
        return Ok(());
    };
    let (node, address, port) = (start_node()?, free_address()?, free_port()?);
    let load = LoadFixture::new(
        node.bootstrap(),
        &PLAN.replace("iterations: 67", "rate: 67, timeUnit: 3s, duration: 3s"),
    )?;
    load.write("prometheus.yml", "")?;
    let mut command = Command::new(program);
    command.current_dir(load.dir.path()).args([
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=data",
        "--web.enable-remote-write-receiver",
    ]);
    let prometheus = Process::start(
        command.arg(format!("--web.listen-address={address}")),
        &load.dir.path().join("prometheus.log"),
    )?;
    prometheus.wait_for_output("ready to receive", TIMEOUT)?;
    let (collector, (sender, pushes)) =
        (TcpListener::bind("127.0.0.1:0")?, std::sync::mpsc::channel());
    let otlp = collector.local_addr()?;
    std::thread::spawn(move || while sender.send(receive_post(&collector)).is_ok() {});

    let args = format!(
        "run plan.yaml --out prometheus=:{port} --out prometheus-rw --out otlp=http://{otlp}/v1/metrics"
    );
    let mut command = load.command(&args)?;
    command.env("K6_PROMETHEUS_RW_SERVER_URL", format!("http://{address}/api/v1/write"));
    let mut running = Process::start(&mut command, &load.dir.path().join("log"))?;
    let series = r#"k6_vus_max{my_tag="a\"b",scenario="=1+1"} 100000"#;
    wait_until("a scrape", TIMEOUT, || {
        http_request(&format!("127.0.0.1:{port}"), "GET", "/metrics", "")
            .is_ok_and(|it| it.contains(series))
    })?;
    ensure!(running.wait(TIMEOUT)?.code() == Some(99), running.output_tail());
    let response: Value = serde_json::from_str(&http_request(
        &address,
        "GET",
        "/api/v1/query?query=k6_kafka_records_sent_total",
        "",
    )?)?;
    ensure!(
        response["data"]["result"][0]["value"][1] == "201",
        "{response} {}",
        running.output_tail()
    );
    let is_complete = |points: &[ottla_metrics::Point]| {
        let names = [
            "k6_kafka_records_sent_total",
            "kafka_records_sent",
            "kafka_e2e_latency_count",
            "kafka_produce_failed_total",
        ];
        names.iter().all(|name| {
            points.iter().any(|it| it.name == *name && it.is_counter && it.value == 201.0)
        })
    };
    while !is_complete(&ottla_metrics::read_otlp(&pushes.recv_timeout(TIMEOUT)??, 1 << 20)?) {}
    Ok(())
}
