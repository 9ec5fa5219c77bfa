//! The released interface that programs rely on, one item per line in `released/*/surface.txt`: commands, flags and
//! their values, JSON fields, config keys, HTTP routes, metrics and tools. The probes that recorded a release must find
//! all of it in the current binary.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::{RawClient, http};
use ottla_testkit::{Kind, Node, NodeOptions, free_port, ottla_binary, run_bounded};
use serde_json::Value;

/// Commands that give the node some state to report.
const PREPARATION: &str = "topic create t --config retention.ms=-1; quota alter --client-defaults --set producer_byte_rate=9999999; \
    produce t --key k --header h=v; consume t --group g --from-beginning --exit-at-end; txn fence x --yes";
const QUESTIONS: &str = "version; doctor; topic list; topic describe t; topic create u; partition list; \
    consume t --from-beginning --count 1; group list; group describe g; group history @; \
    group reset-offsets g --to-latest --dry-run; txn list; txn describe x; config describe topic t; config list; \
    config explain num.partitions; config keys; config check server.properties; broker list; broker describe 1; cluster info; \
    cluster health; cluster id; cluster features; cluster api-versions; cluster log-dirs; quorum describe; quota list; \
    client list @; metrics list @; metrics get @; storage version-mapping; storage info --config server.properties; \
    log dump data/t-0/00000000000000000000.log; metadata hash data; link-tools bin; cluster upgrade status; cluster roll";
const ROUTES: &str = "/metrics /metrics/raw /jolokia /jolokia/version /startupz /livez /readyz /readyz/in-sync /healthz /scrub /clients \
                      /quotas /groups/history";

/// Returns the directory of each recorded release.
pub(crate) fn released() -> Result<Vec<PathBuf>> {
    let all = std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("released"))?;
    let all: Vec<_> =
        all.flatten().map(|entry| entry.path()).filter(|path| path.is_dir()).collect();
    ensure!(!all.is_empty(), "no release is recorded");
    Ok(all)
}

/// Returns the binary and output directory of the release that `cargo xtask upgrade --record` is recording.
pub(crate) fn recording() -> Option<(PathBuf, PathBuf)> {
    Some((std::env::var_os("OTTLA_UPGRADE_FROM")?.into(), std::env::var_os("OTTLA_RECORD")?.into()))
}

#[test]
fn all_that_a_release_had_is_still_there() -> Result<()> {
    if let Some((binary, folder)) = recording() {
        let lines: String = Surface::of(binary)?.into_iter().map(|line| line + "\n").collect();
        return Ok(std::fs::write(folder.join("surface.txt"), lines)?);
    }
    ensure!(!is_hidden_flag("command topic list --never-was"));
    let today = Surface::of(ottla_binary()?)?;
    for folder in released()?.into_iter().filter(|folder| folder.join("api.txt").exists()) {
        let promised = std::fs::read_to_string(folder.join("surface.txt"))?;
        let lost: Vec<_> = promised
            .lines()
            .filter(|line| !today.contains(*line) && !is_hidden_flag(line))
            .collect();
        ensure!(
            lost.is_empty(),
            "these items from {} are missing; keep them, as aliases if necessary: {lost:#?}",
            folder.display()
        );
        let name = folder.file_name().context("name")?.display();
        ensure!(
            include_str!("../released_api.rs").contains(&format!("{name}/api.txt")),
            "add {name} to tests/released_api.rs"
        );
    }
    Ok(())
}

/// Returns whether the line names a flag that still works although the help no longer lists it.
fn is_hidden_flag(line: &str) -> bool {
    let Some(words) = line.strip_prefix("command ").filter(|words| words.contains(" -")) else {
        return false;
    };
    ["-h", "1 -h"].into_iter().any(|rest| {
        let words = words.split(' ').chain(rest.split(' '));
        let ran = ottla_binary().and_then(|binary| {
            run_bounded(Command::new(binary).args(words), "", Duration::from_secs(60))
        });
        ran.is_ok_and(|ran| ran.code == Some(0))
    })
}

struct Surface {
    binary: PathBuf,
    node: Node,
    http: String,
    lines: BTreeSet<String>,
}

impl Surface {
    fn of(binary: PathBuf) -> Result<BTreeSet<String>> {
        let http = format!("127.0.0.1:{}", free_port()?);
        // A key that has no effect makes `config check` print a notice.
        let options = NodeOptions::default().with("share.coordinator.threads", "2");
        let mut node = Node::prepare(options.with("ottla.http.listener", &http))?;
        node.use_program(Some(binary.clone()));
        node.format(Kind::Ottla)?;
        node.start_as(Kind::Ottla)?;
        let _listed = RawClient::connect(node.bootstrap())?;
        let mut surface = Self { binary, node, http, lines: BTreeSet::new() };
        PREPARATION.split("; ").try_for_each(|words| surface.run(words).map(drop))?;
        surface.commands("", &BTreeSet::new())?;
        for question in QUESTIONS.split("; ") {
            // A release that lacks the command prints nothing.
            let answer = serde_json::from_str(&surface.run(&format!("{question} -o json"))?)
                .unwrap_or_default();
            surface.fields(&format!("json `{}` ", question.trim_end_matches(" @")), &answer);
        }
        surface.names()?;
        Ok(surface.lines)
    }

    fn run(&self, words: &str) -> Result<String> {
        let mut command = Command::new(&self.binary);
        command.current_dir(self.node.folder()).env("OTTLA_BROKERS", self.node.bootstrap());
        command.args(words.replace('@', &format!("--http {}", self.http)).split_whitespace());
        Ok(run_bounded(&mut command, "value\n", Duration::from_secs(60))?.stdout)
    }

    /// Parses the help of a command and its subcommands. Global flags are recorded only once.
    fn commands(&mut self, path: &str, global: &BTreeSet<String>) -> Result<()> {
        let help = self.run(&format!("{path} -h"))?;
        let flowing = help.split_whitespace().collect::<Vec<_>>().join(" ");
        let listed = |label| {
            flowing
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
        let own: BTreeSet<_> = flags.chain(values).chain(variables).collect();
        self.lines.extend(own.difference(global).map(|word| format!("command{path} {word}")));
        let below = help
            .lines()
            .skip_while(|line| *line != "Commands:")
            .skip(1)
            .take_while(|line| !line.is_empty());
        for name in below
            .filter_map(|line| line.strip_prefix("  ")?.split(' ').next())
            .filter(|name| !["", "help"].contains(name))
        {
            self.lines.insert(format!("command{path} {name}"));
            self.commands(&format!("{path} {name}"), if path.is_empty() { &own } else { global })?;
        }
        Ok(())
    }

    fn fields(&mut self, path: &str, value: &Value) {
        let kind = match value {
            Value::Object(all) => {
                for (name, value) in all {
                    self.lines.insert(format!("{path}.{name}"));
                    self.fields(&format!("{path}.{name}"), value);
                }
                return;
            }
            Value::Array(all) => {
                return all.iter().for_each(|one| self.fields(&format!("{path}[]"), one));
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

    fn names(&mut self) -> Result<()> {
        let keys: Vec<Value> = serde_json::from_str(&self.run("config keys -o json")?)?;
        for key in keys {
            let name = key["name"]
                .as_str()
                .or_else(|| key["key"].as_str())
                .with_context(|| key.to_string())?;
            self.lines.insert(format!("key {name}"));
        }
        for route in ROUTES.split(' ') {
            let body = http(&self.http, "GET", route, "")?;
            self.lines.extend((!body.is_empty()).then(|| format!("route {route}")));
            self.fields(
                &format!("route {route} "),
                &serde_json::from_str(&body).unwrap_or_default(),
            );
        }
        let metrics = http(&self.http, "GET", "/metrics", "")?;
        self.lines.extend(
            metrics
                .lines()
                .filter_map(|line| line.strip_prefix("# TYPE "))
                .map(|name| format!("metric {name}")),
        );
        let tools = std::fs::read_dir(self.node.folder().join("bin"))?.flatten();
        self.lines.extend(tools.map(|tool| format!("tool {}", tool.file_name().display())));
        Ok(())
    }
}
