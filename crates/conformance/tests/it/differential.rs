//! Sends the same request bytes to Apache Kafka 4.3.1 and to Ottla, and compares the responses field by field.
//!
//! `SCRIPTS` lists the requests in order. `allowed.txt` lists every field that may differ, with the reason. An entry
//! that no longer matches any difference also fails the test.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::ensure_java;
use ottla_conformance::script::{self, Side, Step, differences};
use ottla_testkit::{Kind, Node, NodeOptions, wait_for};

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
const SETTLING: Duration = Duration::from_secs(5);

/// A field that may differ.
struct Allowed {
    api: &'static str,
    path: &'static str,
    /// Whether the values may also be equal by chance, as clocks and machine-specific counters can.
    by_chance: bool,
    used: bool,
}

#[test]
fn answers_are_kafkas() -> Result<()> {
    ensure_java!();
    let options = NodeOptions::default()
        .with("ottla.produce.validation", "records")
        .with("group.consumer.assignment.interval.ms", "0")
        .with("group.streams.assignment.interval.ms", "0")
        .with("group.streams.initial.rebalance.delay.ms", "0")
        .with("group.streams.num.standby.replicas", "1")
        .with("auto.create.topics.enable", "false")
        // Retention first runs this long after startup. The nodes start one after the other, so with a short delay only
        // one of them would have deleted the records with old timestamps.
        .with("log.initial.task.delay.ms", "3600000");
    let kafka = Node::start(Kind::Kafka, options.clone())?;
    let ottla = Node::start(Kind::target(), options)?;
    let mut sides = (Side::connect(&kafka)?, Side::connect(&ottla)?);
    let offered = [
        offered_versions(&mut sides.0, "ApiVersions 0")?,
        offered_versions(&mut sides.0, "@ApiVersions 0")?,
    ];
    let mut allowed = parse_allowed()?;
    // For each step and difference, the versions that show it.
    let mut found: BTreeMap<(&str, usize, String), Vec<i16>> = BTreeMap::new();
    let mut compared = 0;
    for (file, step) in steps()? {
        let offered = offered[usize::from(step.at_controller)].get(&step.api.key());
        for version in step.versions.clone() {
            if !offered.is_some_and(|(low, high)| (*low..=*high).contains(&version)) {
                continue;
            }
            let context = || format!("{file} line {}: {} version {version}", step.line, step.api);
            let left =
                sides.0.execute(&step, version).with_context(|| format!("Kafka, {}", context()))?;
            let right = sides.1.execute(&step, version);
            let right = right.with_context(|| format!("Ottla, {}\n{}", context(), ottla.tail()))?;
            compared += 1;
            let mut different = differences(&left, &right);
            if in_passing(&step, &different) {
                let settled = wait_for("a group to settle", SETTLING, || {
                    let answers =
                        (sides.0.execute(&step, version), sides.1.execute(&step, version));
                    let (Ok(left), Ok(right)) = answers else { return None };
                    Some(differences(&left, &right)).filter(|again| !in_passing(&step, again))
                });
                different = settled.unwrap_or(different);
            }
            if step.differs.is_some() {
                if different.is_empty() {
                    let place =
                        format!("{} is marked `differs`, but the responses are equal", step.api);
                    found.entry((file, step.line, place)).or_default().push(version);
                }
                continue;
            }
            for (path, left, right) in different {
                if !allow(&mut allowed, step.api.name(), &path) {
                    let place = format!("{} {path}: Kafka {left}, Ottla {right}", step.api);
                    found.entry((file, step.line, place)).or_default().push(version);
                }
            }
        }
    }
    println!("{compared} responses compared");
    let shown: Vec<String> = found
        .iter()
        .map(|((file, line, place), versions)| format!("{file}:{line} {versions:?} {place}"))
        .collect();
    ensure!(found.is_empty(), "{} differences:\n{}", found.len(), shown.join("\n"));
    let idle: Vec<String> = allowed
        .iter()
        .filter(|a| !a.used && !a.by_chance)
        .map(|a| format!("{} {}", a.api, a.path))
        .collect();
    let all = std::env::var_os("OTTLA_SCRIPT").is_none() && Kind::target() == Kind::Ottla;
    ensure!(idle.is_empty() || !all, "unused entries in allowed.txt: {idle:?}");
    Ok(())
}

/// Returns whether a difference may be transient. Kafka updates a group's state after responding, so an early request
/// may see an intermediate state. A group list filtered by state also differs while a session has expired on only one
/// broker.
fn in_passing(step: &Step, different: &[(String, String, String)]) -> bool {
    let lists = step.api.name() == "ListGroups";
    different.iter().any(|(path, ..)| path.ends_with("groupState") || lists && path == "groups.len")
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
fn offered_versions(kafka: &mut Side, question: &str) -> Result<BTreeMap<i16, (i16, i16)>> {
    let steps = script::parse(question)?;
    let answer = kafka.execute(&steps[0], 0)?;
    let mut offered = BTreeMap::new();
    for api in answer["apiKeys"].as_array().into_iter().flatten() {
        let number =
            |name: &str| api[name].as_i64().and_then(|n| i16::try_from(n).ok()).context("number");
        offered.insert(number("apiKey")?, (number("minVersion")?, number("maxVersion")?));
    }
    Ok(offered)
}

/// Parses `API PATH: REASON` lines. `*` matches anything, and a leading `~` means that the values may be equal by
/// chance.
fn parse_allowed() -> Result<Vec<Allowed>> {
    let lines = ALLOWED.lines().filter(|l| !l.trim().is_empty() && !l.starts_with('#'));
    lines
        .map(|line| {
            let (field, reason) = line.split_once(": ").with_context(|| line.to_string())?;
            let by_chance = field.starts_with('~');
            let field = field.trim_start_matches('~');
            let (api, path) = field.split_once(' ').with_context(|| line.to_string())?;
            ensure!(reason.len() > 10, "no reason: {line}");
            Ok(Allowed { api, path, by_chance, used: false })
        })
        .collect()
}

fn allow(allowed: &mut [Allowed], api: &str, path: &str) -> bool {
    let fits = allowed.iter_mut().find(|a| (a.api == "*" || a.api == api) && matches(a.path, path));
    fits.is_some_and(|a| {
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
fn a_star_stands_for_anything() {
    assert!(matches("a[*].b", "a[x].b") && matches("*.len", "topics.len") && matches("a", "a"));
    assert!(!matches("a[*].b", "a[x].c") && !matches("a", "ab") && matches("a*", "ab"));
}
