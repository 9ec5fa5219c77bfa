//! Parses the top level of a scenario file.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use ottla_client::{ClientOptions, NewTopic, Settings};
use serde_json::Value;

use super::scenario::{self, ScenarioDefaults};
use super::tree::{Node, ParseResult};
use super::{Plan, Scenario};
use crate::aggregate::Stat;
use crate::error::unknown_name_error;
use crate::faults::Fault;
use crate::measurements::Tags;
use crate::metric::{Metric, MetricKind};
use crate::threshold::{Condition, Threshold};

const KEYS: &str = "name scenarios thresholds setup teardown client tags checks warmup setupTimeout teardownTimeout summaryTrendStats";
const DURATION_KEYS: &str = "duration maxDuration startTime gracefulStop gracefulRampDown timeUnit stay warmup setupTimeout teardownTimeout delayAbortEval";
const SCENARIOS_MAX: usize = 1000;
const MINUTE: Duration = Duration::from_secs(60);

pub(super) fn parse_plan(tree: &Value, path: &Path, extra_tags: &Tags) -> ParseResult<Plan> {
    let root = Node::root(tree);
    root.reject_unknown_keys(KEYS)?;

    let mut client = parse_client_configs(&root.child("client"), BTreeMap::new())?;
    let brokers = client.remove("bootstrap.servers");
    let mut tags = root.child("tags").flatten_to_map()?;
    tags.extend(extra_tags.clone());
    let is_checked = root.child("checks").parse_or(true, Node::boolean)?;
    let inherited = ScenarioDefaults {
        client: &client,
        tags: &tags,
        is_checked,
        dir: path.parent().unwrap_or(path),
    };

    let ScenarioList { scenarios, faults } = parse_scenarios(&root.child("scenarios"), &inherited)?;

    let warmup = root.child("warmup").parse_or(Duration::ZERO, Node::duration)?;
    if scenarios.iter().all(|it| it.start + it.executor.duration() <= warmup) {
        return Err("warmup: must end before the last scenario does, or nothing would be measured"
            .to_owned());
    }

    let topics = root.child("setup").reject_unknown_keys("topics")?.child("topics").entries()?;
    let stem = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    Ok(Plan {
        name: root.child("name").parse_or(stem, Node::text)?,
        driver: "ottla load".to_owned(),
        brokers,
        topics: topics
            .iter()
            .map(|(name, node)| parse_topic(name, node))
            .collect::<ParseResult<_>>()?,
        deletes_topics: root
            .child("teardown")
            .reject_unknown_keys("deleteTopics")?
            .child("deleteTopics")
            .parse_or(false, Node::boolean)?,
        setup_timeout: root.child("setupTimeout").parse_or(MINUTE, Node::duration)?,
        teardown_timeout: root.child("teardownTimeout").parse_or(MINUTE, Node::duration)?,
        warmup,
        client,
        thresholds: parse_thresholds(&root.child("thresholds"), &scenarios)?,
        files: scenarios.iter().filter_map(|it| it.value_file.clone()).collect(),
        scenarios,
        faults,
        trend_stats: parse_trend_stats(&root.child("summaryTrendStats"))?,
        warnings: unitless_durations(&root),
    })
}

/// The entries of `scenarios`, where a fault is written like a scenario.
struct ScenarioList {
    scenarios: Vec<Scenario>,
    faults: Vec<Fault>,
}

fn parse_scenarios(list: &Node<'_>, inherited: &ScenarioDefaults<'_>) -> ParseResult<ScenarioList> {
    let mut scenarios = Vec::<Scenario>::new();
    let mut faults = Vec::new();
    for (name, node) in list.entries()? {
        if node.child("action").text().is_ok_and(|action| action.eq_ignore_ascii_case("fault")) {
            faults.push(scenario::parse_fault(name, &node)?);
            continue;
        }

        let scenario = scenario::parse_scenario(name, &node, inherited)?;
        let source = scenario.source_topic();
        if source.is_some() && scenarios.iter().any(|other| other.source_topic() == source) {
            return Err(node.error("another scenario already has the same `from` topic"));
        }
        scenarios.push(scenario);
    }

    if !(1..=SCENARIOS_MAX).contains(&scenarios.len()) {
        return Err(format!(
            "`scenarios` must contain 1 to {SCENARIOS_MAX} scenarios, not counting faults"
        ));
    }

    mark_shared_groups(&mut scenarios);
    Ok(ScenarioList { scenarios, faults })
}

fn mark_shared_groups(scenarios: &mut [Scenario]) {
    let groups: Vec<_> = scenarios.iter().filter_map(|it| it.group.clone()).collect();
    for scenario in scenarios {
        scenario.shares_group =
            groups.iter().filter(|it| scenario.group.as_ref() == Some(it)).count() > 1;
    }
}

/// A warning for each duration without a unit. k6 reads it as milliseconds, but the author usually means seconds.
fn unitless_durations(node: &Node<'_>) -> Vec<String> {
    if node.value.is_array() {
        return node.items().iter().flat_map(unitless_durations).collect();
    }
    let mut warnings = Vec::new();
    for (key, child) in node.entries().unwrap_or_default() {
        let number = child.text().ok().and_then(|text| text.trim().parse::<f64>().ok());
        match number.filter(|number| *number != 0.0 && DURATION_KEYS.split(' ').any(|it| it == key))
        {
            Some(number) => warnings.push(child.error(format!(
                "{number} has no unit, so it means {number}ms; write {number}s for seconds"
            ))),
            None if key != "tags" => warnings.extend(unitless_durations(&child)),
            None => {}
        }
    }
    warnings
}

pub(super) const INSTANCE_ID: &str = "group.instance.id";

/// Adds the client configs under `node` to the inherited `configs`, overriding them, and validates the result.
pub(super) fn parse_client_configs(
    node: &Node<'_>,
    mut configs: BTreeMap<String, String>,
) -> ParseResult<BTreeMap<String, String>> {
    configs.extend(node.flatten_to_map()?);
    if let Some(key) = configs.keys().find(|key| !Settings::supports_key(key)) {
        return Err(node.error(unknown_name_error("key", key, Settings::keys())));
    }
    if configs.contains_key(INSTANCE_ID) {
        return Err(node.error(format!(
            "{INSTANCE_ID} is not supported: consumers that share an instance id fence each other"
        )));
    }
    Settings::new(ClientOptions::new(Vec::new()), &configs).map_err(|error| node.error(error))?;
    Ok(configs)
}

fn parse_topic(name: &str, node: &Node<'_>) -> ParseResult<NewTopic> {
    node.reject_unknown_keys("partitions replicationFactor configs")?;
    Ok(NewTopic {
        name: name.to_owned(),
        partitions: node
            .child("partitions")
            .parse_optional(|it| it.integer(1..=1_000_000))?
            .map(|it| it as u32),
        replication_factor: node
            .child("replicationFactor")
            .parse_optional(|it| it.integer(1..=100))?
            .map(|it| it as u16),
        configs: node.child("configs").flatten_to_map()?.into_iter().collect(),
        ..NewTopic::default()
    })
}

fn parse_thresholds(node: &Node<'_>, scenarios: &[Scenario]) -> ParseResult<Vec<Threshold>> {
    let mut all = Vec::new();
    for (name, node) in node.entries()? {
        let mut threshold = Threshold::new(name, scenarios).map_err(|reason| node.error(reason))?;
        for item in node.items() {
            let is_long_form = item.value.is_object();
            let text = if is_long_form {
                item.reject_unknown_keys("threshold abortOnFail delayAbortEval")?.child("threshold")
            } else {
                item.clone()
            };

            let mut condition = Condition::parse(&text.text()?, threshold.metric.kind())
                .map_err(|reason| node.error(reason))?;
            let delay = item.child("delayAbortEval").parse_or(Duration::ZERO, Node::duration)?;
            let aborts_on_fail = item.child("abortOnFail").parse_or(false, Node::boolean)?;
            condition.abort_after = aborts_on_fail.then_some(delay);
            threshold.conditions.push(condition);
        }
        all.push(threshold);
    }

    add_default_check_thresholds(&mut all, scenarios);
    Ok(all)
}

/// Adds thresholds on `checks` where the file has none, so that a run that loses records fails.
fn add_default_check_thresholds(all: &mut Vec<Threshold>, scenarios: &[Scenario]) {
    let (with_threshold, without_threshold): (Vec<_>, Vec<_>) = scenarios
        .iter()
        .enumerate()
        .filter(|(_, scenario)| scenario.has_metric(Metric::Checks))
        .map(|(index, _)| index)
        .partition(|index| all.iter().any(|threshold| threshold.judges(Metric::Checks, *index)));

    if with_threshold.is_empty() && !without_threshold.is_empty() {
        // One threshold covers all scenarios.
        all.insert(0, Threshold::all_checks_pass(scenarios, None));
        return;
    }

    for index in without_threshold {
        all.push(Threshold::all_checks_pass(scenarios, Some(index)));
    }
}

fn parse_trend_stats(node: &Node<'_>) -> ParseResult<Vec<Stat>> {
    let stat = |item: &Node<'_>| {
        let stat = Stat::parse(&item.text()?).filter(|stat| stat.applies_to(MetricKind::Trend));
        stat.ok_or_else(|| item.error("expected avg, min, med, max or p(N)"))
    };
    let defaults = vec![
        Stat::Avg,
        Stat::Med,
        Stat::Percentile(99.0),
        Stat::Percentile(99.9),
        Stat::Percentile(99.99),
        Stat::Max,
    ];
    node.parse_or(defaults, |node| node.items().iter().map(stat).collect())
}
