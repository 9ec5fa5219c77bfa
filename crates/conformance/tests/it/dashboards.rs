//! Tests the dashboards and alerts from `ottla generate` against a real Prometheus: every panel query returns data, and
//! no alert fires on a healthy node.

mod mirror_alerts;

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::{http_request, link_tools};
use ottla_testkit::{
    Node, NodeKind, NodeOptions, Process, TempDir, free_address, ottla_binary, peer_path,
    report_skip, run_ottla_at, run_with_timeout, wait_until,
};
use serde_json::Value as Json;

const TIMEOUT: Duration = Duration::from_secs(60);

/// Queries that return no data in this test and are skipped, as (substring of the query, reason).
const EMPTY_QUERIES: &[(&str, &str)] = &[
    ("kafka_server_fetcherlagmetrics_consumerlag", "a single node has no follower replicas"),
    ("failedfetchrequests_total", "no fetch request fails"),
];

/// Returns the path of a Prometheus program, or `None` if `cargo xtask peers` has not downloaded it.
pub(crate) fn binary_path(test: &str, name: &str) -> Option<PathBuf> {
    let path = peer_path("prometheus/usr/bin").join(name);
    if !path.is_file() {
        report_skip(test, "prometheus", &format!("{} does not exist", path.display()));
        return None;
    }
    Some(path)
}

/// A node, and a Prometheus that scrapes it every second and has our alerting rules loaded.
struct Fixture {
    node: Node,
    prometheus: Process,
    address: String,
    registry: String,
    _bucket: TempDir,
}

impl Fixture {
    /// Returns `None` if Prometheus is missing or the target is Apache Kafka.
    fn start(test: &str) -> Result<Option<Self>> {
        let (Some(binary), NodeKind::Ottla) =
            (binary_path(test, "prometheus"), NodeKind::under_test())
        else {
            return Ok(None);
        };
        let metrics = free_address()?;
        let options = NodeOptions::default().with_property("ottla.http.listener", &metrics);
        let bucket = TempDir::new("bucket")?;
        let registry = free_address()?;
        let options = options
            .with_property("ottla.schema.registry.listener", &registry)
            .with_property("ottla.tier.url", &format!("file://{}", bucket.path().display()))
            .with_property("log.initial.task.delay.ms", "0")
            .with_property("log.retention.check.interval.ms", "500");
        let node = Node::start(NodeKind::Ottla, options)?;
        let dir = node.dir().join("prometheus");
        std::fs::create_dir(&dir)?;
        let rules = dir.join("rules.yml").display().to_string();
        run_ottla_generate(&["prometheus-rules", "--file", &rules])?;
        let config = dir.join("prometheus.yml");
        let text = format!(
            "global: {{scrape_interval: 1s, scrape_timeout: 1s, evaluation_interval: 1s}}\n\
             rule_files: ['{rules}']\n\
             scrape_configs: [{{job_name: ottla, static_configs: [{{targets: ['{metrics}']}}]}}]\n"
        );
        std::fs::write(&config, text)?;
        let address = free_address()?;
        let mut command = Command::new(binary);
        command.arg(format!("--config.file={}", config.display()));
        command.arg(format!("--storage.tsdb.path={}", dir.join("data").display()));
        command.arg(format!("--web.listen-address={address}"));
        let prometheus = Process::start(&mut command, &dir.join("log"))?;
        let fixture = Self { node, prometheus, address, registry, _bucket: bucket };
        let scraped = || fixture.has_data("up == 1").unwrap_or(false);
        wait_until("a first scrape", TIMEOUT, scraped)
            .with_context(|| fixture.prometheus.output_tail())?;
        Ok(Some(fixture))
    }

    /// Calls the Prometheus API and returns the response data. Fails if Prometheus reports an error.
    fn call_api(&self, method: &str, path: &str, form: &str) -> Result<Json> {
        let body = http_request(&self.address, method, path, form)?;
        let json: Json = serde_json::from_str(&body).with_context(|| body.clone())?;
        ensure!(json["status"] == "success", "{path} {form}: {body}");
        Ok(json["data"].clone())
    }

    fn has_data(&self, query: &str) -> Result<bool> {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let data = self.call_api("POST", "/api/v1/query", &format!("query={encoded}"))?;
        Ok(data["result"].as_array().is_some_and(|series| !series.is_empty()))
    }

    /// Returns the names of the active alerts, ignoring alerts about this machine's disk.
    fn alerts(&self) -> Result<Vec<String>> {
        let data = self.call_api("GET", "/api/v1/alerts", "")?;
        let alerts = data["alerts"].as_array().context("no list of alerts")?;
        let names = alerts.iter().filter_map(|alert| alert["labels"]["alertname"].as_str());
        Ok(names.filter(|name| !name.starts_with("OttlaDisk")).map(String::from).collect())
    }

    /// Sends each kind of client request, including some that are rejected.
    fn run_workload(&self) -> Result<()> {
        let run =
            |arguments: &[&str], input: &str| run_ottla_at(self.node.bootstrap(), arguments, input);
        let quota = ["--client-defaults", "--set", "producer_byte_rate=1000000000"];
        run(&[&["quota", "alter"], &quota[..]].concat(), "")?;
        run(&["produce", "orders"], &"some record\n".repeat(20))?;
        run(&["consume", "orders", "--group", "readers", "--from-beginning", "--count", "10"], "")?;
        run(&["produce", "tiered"], &"x".repeat(1_000))?;
        run(&["consume", "tiered", "--from-beginning", "--count", "1"], "")?;
        for (topic, record) in [("narrow", "x".repeat(5_000)), ("compacted", "no key".to_owned())] {
            ensure!(run(&["produce", topic], &record).is_err(), "{topic} accepted {record}");
        }
        Ok(())
    }
}

fn run_ottla_generate(arguments: &[&str]) -> Result<()> {
    let mut command = Command::new(ottla_binary()?);
    let output = run_with_timeout(command.arg("generate").args(arguments), "", TIMEOUT)?;
    ensure!(output.code == Some(0), "{arguments:?}: {output:?}");
    Ok(())
}

/// Returns every dashboard query with its panel title, as Grafana would send it with every variable set to All.
fn panel_queries(node: &Node) -> Result<Vec<(String, String)>> {
    let dir = node.dir().join("dashboards");
    run_ottla_generate(&["grafana", "--dir", &dir.display().to_string()])?;
    let mut out = Vec::new();
    for file in std::fs::read_dir(&dir)? {
        let dashboard: Json = serde_json::from_slice(&std::fs::read(file?.path())?)?;
        let panels = dashboard["panels"].as_array().context("no panels")?;
        for panel in panels {
            for target in panel["targets"].as_array().into_iter().flatten() {
                let mut query = target["expr"].as_str().context("no expr")?.to_owned();
                for (variable, value) in [
                    ("$job", "ottla"),
                    ("$instance", ".+"),
                    ("$topic", ".+"),
                    ("$group", ".+"),
                    ("$__rate_interval", "15s"),
                ] {
                    query = query.replace(variable, value);
                }
                ensure!(!query.contains('$'), "an unknown variable in {query}");
                out.push((format!("{}, {}", dashboard["title"], panel["title"]), query));
            }
        }
    }
    Ok(out)
}

#[test]
fn every_panel_query_returns_data() -> Result<()> {
    let Some(fixture) = Fixture::start("dashboards::every_panel_query_returns_data")? else {
        return Ok(());
    };
    for (topic, config) in
        [("narrow", "max.message.bytes=1000"), ("compacted", "cleanup.policy=compact")]
    {
        let create = ["topic", "create", topic, "--config", config];
        run_ottla_at(fixture.node.bootstrap(), &create, "")?;
    }
    let tiered = "topic create tiered -c remote.storage.enable=true -c local.retention.ms=1";
    run_ottla_at(fixture.node.bootstrap(), &Vec::from_iter(tiered.split(' ')), "")?;
    let validated = "topic create validated -c confluent.value.schema.validation=true \
         -c ottla.schema.validation.action=count";
    run_ottla_at(fixture.node.bootstrap(), &Vec::from_iter(validated.split(' ')), "")?;
    run_ottla_at(fixture.node.bootstrap(), &["produce", "validated"], "no schema id\n")?;
    ottla_testkit::http_get(&fixture.registry, "/subjects")?;
    // A share group reports lag only while it has a member.
    let links = fixture.node.dir();
    link_tools(links)?;
    let mut member = Command::new(links.join("kafka-console-share-consumer.sh"));
    member.args(["--bootstrap-server", fixture.node.bootstrap(), "--topic", "narrow"]);
    let _member = Process::start(&mut member, &links.join("member.log"))?;
    let mut pending = panel_queries(&fixture.node)?;
    ensure!(!pending.is_empty(), "no queries");
    pending.retain(|(_, query)| !EMPTY_QUERIES.iter().any(|(part, _)| query.contains(part)));
    let mut poll = || -> Result<bool> {
        fixture.run_workload()?;
        let mut empty = Vec::new();
        for (panel, query) in pending.drain(..) {
            if !fixture.has_data(&query)? {
                empty.push((panel, query));
            }
        }
        pending = empty;
        Ok(pending.is_empty())
    };
    let mut failed = None;
    let waited = wait_until("data for every query", TIMEOUT, || match poll() {
        Ok(done) => done,
        Err(error) => {
            failed = Some(error);
            true
        }
    });
    match failed {
        Some(error) => Err(error),
        None => waited.with_context(|| format!("{pending:#?}")),
    }
}

#[test]
fn no_alert_fires_until_a_node_is_down() -> Result<()> {
    let test = "dashboards::no_alert_fires_until_a_node_is_down";
    let Some(mut fixture) = Fixture::start(test)? else { return Ok(()) };
    let rules = fixture.node.dir().join("prometheus/rules.yml");
    let promtool = binary_path(test, "promtool").context("promtool is missing")?;
    let output =
        run_with_timeout(Command::new(promtool).args(["check", "rules"]).arg(rules), "", TIMEOUT)?;
    ensure!(output.code == Some(0), "{output:?}");
    let are_evaluated = || -> Result<bool> {
        let data = fixture.call_api("GET", "/api/v1/rules", "")?;
        let groups = data["groups"].as_array().context("no rules")?;
        let rules = groups.iter().filter_map(|group| group["rules"].as_array()).flatten();
        Ok(!groups.is_empty() && rules.into_iter().all(|rule| rule["health"] == "ok"))
    };
    wait_until("all rules to be evaluated", TIMEOUT, || are_evaluated().unwrap_or(false))?;
    let firing = fixture.alerts()?;
    ensure!(firing.is_empty(), "alerts {firing:?} fired on a healthy node");
    fixture.node.kill9()?;
    let has_fired = || fixture.alerts().is_ok_and(|names| names == ["OttlaNodeDown"]);
    wait_until("OttlaNodeDown", TIMEOUT, has_fired)
}
