//! Tests the dashboards and alerts from `ottla generate` against a real Prometheus: every panel query returns data, and
//! no alert fires on a healthy node.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::http;
use ottla_testkit::{
    Kind, Node, NodeOptions, Process, free_port, note_skip, ottla_at, ottla_binary, peers_folder,
    run_bounded, wait_until,
};
use serde_json::Value as Json;

const LIMIT: Duration = Duration::from_secs(60);

/// Query fragments that return no data in this test, each with the reason.
const EXCEPTIONS: &[(&str, &str)] = &[
    ("kafka_server_fetcherlagmetrics_consumerlag", "a single node has no follower replicas"),
    ("failedfetchrequests_total", "no fetch request fails"),
];

/// Returns the path of a binary from the `prometheus` peer, or `None` if the peer has not been downloaded.
pub(crate) fn program(test: &str, name: &str) -> Option<PathBuf> {
    let program = peers_folder().join("prometheus/usr/bin").join(name);
    if !program.is_file() {
        note_skip(test, "prometheus", &format!("{} does not exist", program.display()));
        return None;
    }
    Some(program)
}

/// A node, and a Prometheus that scrapes it every second and has our alerting rules loaded.
struct World {
    node: Node,
    prometheus: Process,
    address: String,
}

impl World {
    /// Returns `None` if Prometheus is missing or the target is Apache Kafka.
    fn start(test: &str) -> Result<Option<Self>> {
        let (Some(program), Kind::Ottla) = (program(test, "prometheus"), Kind::target()) else {
            return Ok(None);
        };
        let metrics = format!("127.0.0.1:{}", free_port()?);
        let options = NodeOptions::default().with("ottla.http.listener", &metrics);
        let node = Node::start(Kind::Ottla, options)?;
        let folder = node.folder().join("prometheus");
        std::fs::create_dir(&folder)?;
        let rules = folder.join("rules.yml").display().to_string();
        generate(&["prometheus-rules", "--file", &rules])?;
        let config = folder.join("prometheus.yml");
        let text = format!(
            "global: {{scrape_interval: 1s, scrape_timeout: 1s, evaluation_interval: 1s}}\n\
             rule_files: ['{rules}']\n\
             scrape_configs: [{{job_name: ottla, static_configs: [{{targets: ['{metrics}']}}]}}]\n"
        );
        std::fs::write(&config, text)?;
        let address = format!("127.0.0.1:{}", free_port()?);
        let mut command = Command::new(program);
        command.arg(format!("--config.file={}", config.display()));
        command.arg(format!("--storage.tsdb.path={}", folder.join("data").display()));
        command.arg(format!("--web.listen-address={address}"));
        let prometheus = Process::start(&mut command, &folder.join("log"))?;
        let world = Self { node, prometheus, address };
        let scraped = || world.finds("up == 1").unwrap_or(false);
        wait_until("a first scrape", LIMIT, scraped).with_context(|| world.prometheus.tail())?;
        Ok(Some(world))
    }

    /// Calls the Prometheus API and returns the response data. Fails if Prometheus reports an error.
    fn ask(&self, method: &str, path: &str, form: &str) -> Result<Json> {
        let body = http(&self.address, method, path, form)?;
        let json: Json = serde_json::from_str(&body).with_context(|| body.clone())?;
        ensure!(json["status"] == "success", "{path} {form}: {body}");
        Ok(json["data"].clone())
    }

    /// Returns whether a query has a non-empty result.
    fn finds(&self, query: &str) -> Result<bool> {
        let encoded: String = query.bytes().map(|byte| format!("%{byte:02x}")).collect();
        let data = self.ask("POST", "/api/v1/query", &format!("query={encoded}"))?;
        Ok(data["result"].as_array().is_some_and(|series| !series.is_empty()))
    }

    /// Returns the names of the active alerts, ignoring alerts about this machine's disk.
    fn alerts(&self) -> Result<Vec<String>> {
        let data = self.ask("GET", "/api/v1/alerts", "")?;
        let alerts = data["alerts"].as_array().context("no list of alerts")?;
        let names = alerts.iter().filter_map(|alert| alert["labels"]["alertname"].as_str());
        Ok(names.filter(|name| !name.starts_with("OttlaDisk")).map(String::from).collect())
    }

    /// Sends each kind of client request, including some that are rejected.
    fn work(&self) -> Result<()> {
        let run =
            |arguments: &[&str], input: &str| ottla_at(self.node.bootstrap(), arguments, input);
        let quota = ["--client-defaults", "--set", "producer_byte_rate=1000000000"];
        run(&[&["quota", "alter"], &quota[..]].concat(), "")?;
        run(&["produce", "orders"], &"some record\n".repeat(20))?;
        run(&["consume", "orders", "--group", "readers", "--from-beginning", "--count", "10"], "")?;
        for (topic, record) in [("narrow", "x".repeat(5_000)), ("compacted", "no key".to_owned())] {
            ensure!(run(&["produce", topic], &record).is_err(), "{topic} accepted {record}");
        }
        Ok(())
    }
}

fn generate(arguments: &[&str]) -> Result<()> {
    let mut command = Command::new(ottla_binary()?);
    let ran = run_bounded(command.arg("generate").args(arguments), "", LIMIT)?;
    ensure!(ran.code == Some(0), "{arguments:?}: {ran:?}");
    Ok(())
}

/// Returns every dashboard query with its panel title, as Grafana would send it with every variable set to All.
fn queries(node: &Node) -> Result<Vec<(String, String)>> {
    let folder = node.folder().join("dashboards");
    generate(&["grafana", "--dir", &folder.display().to_string()])?;
    let mut out = Vec::new();
    for file in std::fs::read_dir(&folder)? {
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
fn every_panel_finds_something() -> Result<()> {
    let Some(world) = World::start("dashboards::every_panel_finds_something")? else {
        return Ok(());
    };
    for (topic, config) in
        [("narrow", "max.message.bytes=1000"), ("compacted", "cleanup.policy=compact")]
    {
        let create = ["topic", "create", topic, "--config", config];
        ottla_at(world.node.bootstrap(), &create, "")?;
    }
    // A share group reports lag only while it has a member.
    let links = world.node.folder();
    run_bounded(Command::new(ottla_binary()?).arg("link-tools").arg(links), "", LIMIT)?;
    let mut member = Command::new(links.join("kafka-console-share-consumer.sh"));
    member.args(["--bootstrap-server", world.node.bootstrap(), "--topic", "narrow"]);
    let _member = Process::start(&mut member, &links.join("member.log"))?;
    let mut open = queries(&world.node)?;
    ensure!(!open.is_empty(), "no queries");
    open.retain(|(_, query)| !EXCEPTIONS.iter().any(|(part, _)| query.contains(part)));
    let mut look = || -> Result<bool> {
        world.work()?;
        let mut empty = Vec::new();
        for (panel, query) in open.drain(..) {
            if !world.finds(&query)? {
                empty.push((panel, query));
            }
        }
        open = empty;
        Ok(open.is_empty())
    };
    let mut failed = None;
    let looked = wait_until("data for every query", LIMIT, || match look() {
        Ok(done) => done,
        Err(error) => {
            failed = Some(error);
            true
        }
    });
    match failed {
        Some(error) => Err(error),
        None => looked.with_context(|| format!("{open:#?}")),
    }
}

#[test]
fn alerts_are_silent_until_a_node_is_gone() -> Result<()> {
    let test = "dashboards::alerts_are_silent_until_a_node_is_gone";
    let Some(mut world) = World::start(test)? else { return Ok(()) };
    let rules = world.node.folder().join("prometheus/rules.yml");
    let promtool = program(test, "promtool").context("promtool is missing")?;
    let ran = run_bounded(Command::new(promtool).args(["check", "rules"]).arg(rules), "", LIMIT)?;
    ensure!(ran.code == Some(0), "{ran:?}");
    let are_evaluated = || -> Result<bool> {
        let data = world.ask("GET", "/api/v1/rules", "")?;
        let groups = data["groups"].as_array().context("no rules")?;
        let rules = groups.iter().filter_map(|group| group["rules"].as_array()).flatten();
        Ok(!groups.is_empty() && rules.into_iter().all(|rule| rule["health"] == "ok"))
    };
    wait_until("all rules to be evaluated", LIMIT, || are_evaluated().unwrap_or(false))?;
    let early = world.alerts()?;
    ensure!(early.is_empty(), "alerts {early:?} fired on a healthy node");
    world.node.kill9()?;
    let noticed = || world.alerts().is_ok_and(|names| names == ["OttlaNodeDown"]);
    wait_until("OttlaNodeDown", LIMIT, noticed)
}
