//! Sends the same request bytes to Apache Kafka 4.4.0 and to Ottla, and compares the responses field by field.
//!
//! `SCRIPTS` lists the requests in order. `allowed.txt` lists every field that may differ, with the reason. An entry
//! that no longer matches any difference also fails the test.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::ensure_java;
use ottla_conformance::script::{self, ScriptRunner, Step, differences};
use ottla_testkit::{Node, NodeKind, NodeOptions, wait_for};

const SCRIPTS: [(&str, &str); 6] = [
    ("script.txt", include_str!("differential/script.txt")),
    ("edges.txt", include_str!("differential/edges.txt")),
    ("consumer_groups.txt", include_str!("differential/consumer_groups.txt")),
    ("streams_groups.txt", include_str!("differential/streams_groups.txt")),
    ("controller.txt", include_str!("differential/controller.txt")),
    ("texts.txt", include_str!("differential/texts.txt")),
];
const ALLOWED: &str = include_str!("differential/allowed.txt");
/// The timeout for a group to reach the same state on both brokers.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(5);

/// A field that may differ.
struct AllowedDifference {
    api: &'static str,
    path: &'static str,
    /// Whether the entry may go unused, because the two values (such as clocks or counters) can be equal by chance.
    may_be_equal: bool,
    used: bool,
}

#[test]
fn responses_match_kafka() -> Result<()> {
    ensure_java!(kafka_4_4);
    let options = NodeOptions::kafka_4_4()?
        .with_property(
            "group.streams.topology.description.plugin.class",
            crate::kafka_4_4::TOPOLOGY_PLUGIN,
        )
        .with_property("ottla.produce.validation", "records")
        .with_property("group.consumer.assignment.interval.ms", "0")
        .with_property("group.streams.assignment.interval.ms", "0")
        .with_property("group.streams.initial.rebalance.delay.ms", "0")
        .with_property("group.streams.num.standby.replicas", "1")
        .with_property("auto.create.topics.enable", "false")
        // Keep retention from running during the test. The nodes start at different times, so one would delete the
        // records with old timestamps before the other.
        .with_property("log.initial.task.delay.ms", "3600000");
    let kafka = Node::start(NodeKind::Kafka, options.clone())?;
    let ottla = Node::start(NodeKind::under_test(), options)?;
    let mut runners = (ScriptRunner::connect(&kafka)?, ScriptRunner::connect(&ottla)?);
    let supported = [
        supported_versions(&mut runners.0, "ApiVersions 0")?,
        supported_versions(&mut runners.0, "@ApiVersions 0")?,
    ];
    let mut allowed = parse_allowed()?;
    // Maps each unexpected difference (file, line, description) to the API versions in which it occurs.
    let mut found: BTreeMap<(&str, usize, String), Vec<i16>> = BTreeMap::new();
    let mut compared = 0;
    for (file, step) in steps()? {
        let supported = supported[usize::from(step.at_controller)].get(&step.api.key());
        for version in step.versions.clone() {
            if !supported.is_some_and(|(low, high)| (*low..=*high).contains(&version)) {
                continue;
            }
            let context = || format!("{file} line {}: {} version {version}", step.line, step.api);
            let left = runners
                .0
                .execute(&step, version)
                .with_context(|| format!("Kafka, {}", context()))?;
            let right = runners.1.execute(&step, version);
            let right =
                right.with_context(|| format!("Ottla, {}\n{}", context(), ottla.output_tail()))?;
            compared += 1;
            let mut diffs = differences(&left, &right);
            if is_transient(&step, &diffs) {
                let settled = wait_for("a group to settle", SETTLE_TIMEOUT, || {
                    let responses =
                        (runners.0.execute(&step, version), runners.1.execute(&step, version));
                    let (Ok(left), Ok(right)) = responses else { return None };
                    Some(differences(&left, &right)).filter(|again| !is_transient(&step, again))
                });
                diffs = settled.unwrap_or(diffs);
            }
            if step.differs.is_some() {
                if diffs.is_empty() {
                    let description =
                        format!("{} is marked `differs`, but the responses are equal", step.api);
                    found.entry((file, step.line, description)).or_default().push(version);
                }
                continue;
            }
            for (path, left, right) in diffs {
                if !mark_if_allowed(&mut allowed, step.api.name(), &path) {
                    let description = format!("{} {path}: Kafka {left}, Ottla {right}", step.api);
                    found.entry((file, step.line, description)).or_default().push(version);
                }
            }
        }
    }
    println!("{compared} responses compared");
    let report: Vec<String> = found
        .iter()
        .map(|((file, line, description), versions)| {
            format!("{file}:{line} {versions:?} {description}")
        })
        .collect();
    ensure!(found.is_empty(), "{} differences:\n{}", found.len(), report.join("\n"));
    let unused: Vec<String> = allowed
        .iter()
        .filter(|a| !a.used && !a.may_be_equal)
        .map(|a| format!("{} {}", a.api, a.path))
        .collect();
    let is_full_run =
        std::env::var_os("OTTLA_SCRIPT").is_none() && NodeKind::under_test() == NodeKind::Ottla;
    ensure!(unused.is_empty() || !is_full_run, "unused entries in allowed.txt: {unused:?}");
    Ok(())
}

/// Returns whether a difference may be transient. Kafka updates a group's state after responding, so an early request
/// may see an intermediate state. Also, a session may expire on one broker before the other, so ListGroups with a state
/// filter may briefly return different groups.
fn is_transient(step: &Step, diffs: &[(String, String, String)]) -> bool {
    let is_list_groups = step.api.name() == "ListGroups";
    diffs
        .iter()
        .any(|(path, ..)| path.ends_with("groupState") || is_list_groups && path == "groups.len")
}

/// Returns every step with the name of its file. `OTTLA_SCRIPT` selects a single file.
fn steps() -> Result<Vec<(&'static str, Step)>> {
    let only = std::env::var("OTTLA_SCRIPT").unwrap_or_default();
    let mut all = Vec::new();
    for (file, text) in SCRIPTS.into_iter().filter(|s| only.is_empty() || only == s.0) {
        all.extend(script::parse(text).context(file)?.into_iter().map(|step| (file, step)));
    }
    Ok(all)
}

/// Returns the API versions that Kafka supports. Only these are sent to both brokers; Ottla may support newer ones.
fn supported_versions(
    kafka: &mut ScriptRunner,
    request: &str,
) -> Result<BTreeMap<i16, (i16, i16)>> {
    let steps = script::parse(request)?;
    let response = kafka.execute(&steps[0], 0)?;
    let mut supported = BTreeMap::new();
    for api in response["apiKeys"].as_array().into_iter().flatten() {
        let number =
            |name: &str| api[name].as_i64().and_then(|n| i16::try_from(n).ok()).context("number");
        supported.insert(number("apiKey")?, (number("minVersion")?, number("maxVersion")?));
    }
    Ok(supported)
}

/// Parses `API PATH: REASON` lines. `*` matches anything, and a leading `~` sets [`AllowedDifference::may_be_equal`].
fn parse_allowed() -> Result<Vec<AllowedDifference>> {
    let lines = ALLOWED.lines().filter(|l| !l.trim().is_empty() && !l.starts_with('#'));
    lines
        .map(|line| {
            let (field, reason) = line.split_once(": ").with_context(|| line.to_string())?;
            let may_be_equal = field.starts_with('~');
            let field = field.trim_start_matches('~');
            let (api, path) = field.split_once(' ').with_context(|| line.to_string())?;
            ensure!(reason.len() > 10, "no reason: {line}");
            Ok(AllowedDifference { api, path, may_be_equal, used: false })
        })
        .collect()
}

fn mark_if_allowed(allowed: &mut [AllowedDifference], api: &str, path: &str) -> bool {
    let entry =
        allowed.iter_mut().find(|a| (a.api == "*" || a.api == api) && matches(a.path, path));
    entry.is_some_and(|a| {
        a.used = true;
        true
    })
}

fn matches(pattern: &str, path: &str) -> bool {
    let mut parts = pattern.split('*');
    let first = parts.next().unwrap_or_default();
    let Some(mut rest) = path.strip_prefix(first) else { return false };
    let mut last = None;
    for part in parts {
        last = Some(part);
        match rest.find(part) {
            Some(at) => rest = &rest[at + part.len()..],
            None => return false,
        }
    }
    last.map_or(rest.is_empty(), |part| part.is_empty() || path.ends_with(part))
}

#[test]
fn wildcard_matches_anything() {
    assert!(matches("a[*].b", "a[x].b") && matches("*.len", "topics.len") && matches("a", "a"));
    assert!(!matches("a[*].b", "a[x].c") && !matches("a", "ab") && matches("a*", "ab"));
}
