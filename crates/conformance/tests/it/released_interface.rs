//! The released interface that programs rely on, one item per line in `released/*/surface.txt`: commands, flags and
//! their values, JSON fields, config keys, HTTP routes, metrics and tools. The test collects the same list from the
//! current binary, and fails if an item of any release is missing from it.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::{RawClient, http_request};
use ottla_testkit::{Node, NodeKind, NodeOptions, free_address, ottla_binary, run_with_timeout};
use serde_json::Value;

/// Commands that give the node some state to report.
const SETUP_COMMANDS: &str = "topic create t --config retention.ms=-1; quota alter --client-defaults --set producer_byte_rate=9999999; \
    produce t --key k --header h=v; consume t --group g --from-beginning --exit-at-end; txn fence x --yes";
const PROBE_COMMANDS: &str = "version; doctor; topic list; topic describe t; topic create u; partition list; \
    consume t --from-beginning --count 1; group list; group describe g; group history @; \
    group reset-offsets g --to-latest --dry-run; txn list; txn describe x; config describe topic t; config list; \
    config explain num.partitions; config keys; config check server.properties; broker list; broker describe 1; cluster info; \
    cluster health; cluster id; cluster features; cluster api-versions; cluster log-dirs; quorum describe; quota list; \
    client list @; metrics list @; metrics get @; storage version-mapping; storage info --config server.properties; \
    log dump data/t-0/00000000000000000000.log; metadata hash data; link-tools bin; cluster upgrade status; cluster roll";
const ROUTES: &str = "/metrics /metrics/raw /jolokia /jolokia/version /startupz /livez /readyz /readyz/in-sync /healthz /scrub /clients \
                      /quotas /groups/history";

/// Returns the directory of each recorded release.
pub(crate) fn release_dirs() -> Result<Vec<PathBuf>> {
    let all = std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("released"))?;
    let all: Vec<_> =
        all.flatten().map(|entry| entry.path()).filter(|path| path.is_dir()).collect();
    ensure!(!all.is_empty(), "no release is recorded");
    Ok(all)
}

/// Returns the binary and output directory of the release that `cargo xtask upgrade --record` is recording.
pub(crate) fn recording_target() -> Option<(PathBuf, PathBuf)> {
    Some((std::env::var_os("OTTLA_UPGRADE_FROM")?.into(), std::env::var_os("OTTLA_RECORD")?.into()))
}

#[test]
fn released_interface_is_still_supported() -> Result<()> {
    if let Some((binary, dir)) = recording_target() {
        let lines: String =
            InterfaceCollector::collect(binary)?.into_iter().map(|line| line + "\n").collect();
        return Ok(std::fs::write(dir.join("surface.txt"), lines)?);
    }
    ensure!(!is_hidden_flag("command topic list --never-was"));
    let current = InterfaceCollector::collect(ottla_binary()?)?;
    for dir in release_dirs()?.into_iter().filter(|dir| dir.join("api.txt").exists()) {
        let recorded = std::fs::read_to_string(dir.join("surface.txt"))?;
        let missing: Vec<_> = recorded
            .lines()
            .filter(|line| !current.contains(*line) && !is_hidden_flag(line))
            .collect();
        ensure!(
            missing.is_empty(),
            "these items from {} are missing; keep them, as aliases if necessary: {missing:#?}",
            dir.display()
        );
        let name = dir.file_name().context("name")?.display();
        ensure!(
            include_str!("../released_api.rs").contains(&format!("{name}/api.txt")),
            "add {name} to tests/released_api.rs"
        );
    }
    Ok(())
}

/// Returns whether the line names a flag that still works although the help no longer lists it.
fn is_hidden_flag(line: &str) -> bool {
    let Some(args) = line.strip_prefix("command ").filter(|args| args.contains(" -")) else {
        return false;
    };
    ["-h", "1 -h"].into_iter().any(|rest| {
        let args = args.split(' ').chain(rest.split(' '));
        let output = ottla_binary().and_then(|binary| {
            run_with_timeout(Command::new(binary).args(args), "", Duration::from_secs(60))
        });
        output.is_ok_and(|output| output.code == Some(0))
    })
}

struct InterfaceCollector {
    binary: PathBuf,
    node: Node,
    http: String,
    lines: BTreeSet<String>,
}

impl InterfaceCollector {
    fn collect(binary: PathBuf) -> Result<BTreeSet<String>> {
        let http = free_address()?;
        // Set a config key that has no effect, so that the output of `config check` includes a notice.
        let options = NodeOptions::default().with_property("share.coordinator.threads", "2");
        let mut node = Node::prepare(options.with_property("ottla.http.listener", &http))?;
        node.use_program(Some(binary.clone()));
        node.format(NodeKind::Ottla)?;
        node.start_as(NodeKind::Ottla)?;
        let _listed = RawClient::connect(node.bootstrap())?;
        let mut surface = Self { binary, node, http, lines: BTreeSet::new() };
        SETUP_COMMANDS.split("; ").try_for_each(|args| surface.run(args).map(drop))?;
        surface.collect_commands("", &BTreeSet::new())?;
        for probe in PROBE_COMMANDS.split("; ") {
            // An older release may lack the command. Its empty output is treated as JSON null.
            let response = serde_json::from_str(&surface.run(&format!("{probe} -o json"))?)
                .unwrap_or_default();
            surface.collect_json_fields(
                &format!("json `{}` ", probe.trim_end_matches(" @")),
                &response,
            );
        }
        surface.collect_names()?;
        Ok(surface.lines)
    }

    fn run(&self, args: &str) -> Result<String> {
        let mut command = Command::new(&self.binary);
        command.current_dir(self.node.dir()).env("OTTLA_BROKERS", self.node.bootstrap());
        command.args(args.replace('@', &format!("--http {}", self.http)).split_whitespace());
        Ok(run_with_timeout(&mut command, "value\n", Duration::from_secs(60))?.stdout)
    }

    /// Parses the help of a command and its subcommands. Global flags are recorded only once.
    fn collect_commands(&mut self, path: &str, global: &BTreeSet<String>) -> Result<()> {
        let help = self.run(&format!("{path} -h"))?;
        let unwrapped = help.split_whitespace().collect::<Vec<_>>().join(" ");
        let listed = |label| {
            unwrapped
                .split(label)
                .skip(1)
                .flat_map(|rest| rest.split(']').take(1))
                .flat_map(|list| list.split(", "))
        };
        let options =
            help.lines().filter(|line| line.starts_with("  -") || line.starts_with("      --"));
        let flags = options
            .flat_map(|line| line.split_whitespace().take_while(|word| word.starts_with('-')));
        let flags = flags
            .chain(listed("[alias: "))
            .chain(listed("[aliases: "))
            .map(|flag| flag.trim_end_matches(',').to_owned());
        let values = listed("[possible values: ").map(|value| format!("value {value}"));
        let variables =
            listed("[env: ").filter_map(|pair| Some(format!("${}", pair.split_once('=')?.0)));
        let items: BTreeSet<_> = flags.chain(values).chain(variables).collect();
        self.lines.extend(items.difference(global).map(|word| format!("command{path} {word}")));
        let subcommands = help
            .lines()
            .skip_while(|line| *line != "Commands:")
            .skip(1)
            .take_while(|line| !line.is_empty());
        for name in subcommands
            .filter_map(|line| line.strip_prefix("  ")?.split(' ').next())
            .filter(|name| !["", "help"].contains(name))
        {
            self.lines.insert(format!("command{path} {name}"));
            self.collect_commands(
                &format!("{path} {name}"),
                if path.is_empty() { &items } else { global },
            )?;
        }
        Ok(())
    }

    fn collect_json_fields(&mut self, path: &str, value: &Value) {
        let kind = match value {
            Value::Object(all) => {
                for (name, value) in all {
                    self.lines.insert(format!("{path}.{name}"));
                    self.collect_json_fields(&format!("{path}.{name}"), value);
                }
                return;
            }
            Value::Array(all) => {
                return all
                    .iter()
                    .for_each(|element| self.collect_json_fields(&format!("{path}[]"), element));
            }
            Value::Null => return,
            // The doctor's findings depend on the machine.
            _ if path.contains("doctor") => return,
            Value::Bool(_) => "boolean",
            Value::Number(_) => "number",
            Value::String(_) => "string",
        };
        self.lines.insert(format!("{path}: {kind}"));
    }

    fn collect_names(&mut self) -> Result<()> {
        let keys: Vec<Value> = serde_json::from_str(&self.run("config keys -o json")?)?;
        for key in keys {
            let name = key["name"]
                .as_str()
                .or_else(|| key["key"].as_str())
                .with_context(|| key.to_string())?;
            self.lines.insert(format!("key {name}"));
        }
        for route in ROUTES.split(' ') {
            let body = http_request(&self.http, "GET", route, "")?;
            self.lines.extend((!body.is_empty()).then(|| format!("route {route}")));
            self.collect_json_fields(
                &format!("route {route} "),
                &serde_json::from_str(&body).unwrap_or_default(),
            );
        }
        let metrics = http_request(&self.http, "GET", "/metrics", "")?;
        self.lines.extend(
            metrics
                .lines()
                .filter_map(|line| line.strip_prefix("# TYPE "))
                .map(|name| format!("metric {name}")),
        );
        let tools = std::fs::read_dir(self.node.dir().join("bin"))?.flatten();
        self.lines.extend(tools.map(|tool| format!("tool {}", tool.file_name().display())));
        Ok(())
    }
}
