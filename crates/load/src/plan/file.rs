//! Parses the top level of a scenario file.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use ottla_client::{ClientOptions, NewTopic, Settings};
use serde_json::Value;

use super::scenario::{self, Inherited};
use super::tree::{Node, Parsed};
use super::{Plan, Scenario};
use crate::error::unknown;
use crate::figures::Tags;
use crate::metric::{Kind, Metric};
use crate::threshold::{Condition, Threshold};
use crate::trend::Stat;

const KEYS: &str = "name scenarios thresholds setup teardown client tags checks warmup setupTimeout teardownTimeout summaryTrendStats";
const SCENARIOS_MAX: usize = 1000;
const MINUTE: Duration = Duration::from_secs(60);

pub(super) fn read(tree: &Value, path: &Path, more_tags: &Tags) -> Parsed<Plan> {
    let root = Node::root(tree);
    root.only(KEYS)?;
    let mut client = client(&root.at("client"), BTreeMap::new())?;
    let brokers = client.remove("bootstrap.servers");
    let mut tags = root.at("tags").pairs()?;
    tags.extend(more_tags.clone());
    let is_checked = root.at("checks").or(true, Node::truth)?;
    let inherited = Inherited {
        client: &client,
        tags: &tags,
        is_checked,
        folder: path.parent().unwrap_or(path),
    };
    let (mut scenarios, mut faults) = (Vec::<Scenario>::new(), Vec::new());
    for (name, node) in root.at("scenarios").entries()? {
        if node.at("action").text().is_ok_and(|action| action.eq_ignore_ascii_case("fault")) {
            faults.push(scenario::fault(name, &node)?);
            continue;
        }
        let read = scenario::read(name, &node, &inherited)?;
        if read.source().is_some() && scenarios.iter().any(|other| other.source() == read.source())
        {
            return Err(node.wrong("another scenario already copies from this topic"));
        }
        scenarios.push(read);
    }
    if !(1..=SCENARIOS_MAX).contains(&scenarios.len()) {
        return Err(format!(
            "`scenarios` must contain 1 to {SCENARIOS_MAX} scenarios, not counting faults"
        ));
    }
    let warmup = root.at("warmup").or(Duration::ZERO, Node::time)?;
    if scenarios.iter().all(|it| it.start + it.executor.length() <= warmup) {
        return Err("warmup: must end before the last scenario does, or nothing would be measured"
            .to_owned());
    }
    let topics = root.at("setup").only("topics")?.at("topics").entries()?;
    let stem = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
    Ok(Plan {
        name: root.at("name").or(stem, Node::text)?,
        driver: "ottla load".to_owned(),
        brokers,
        topics: topics.iter().map(|(name, node)| topic(name, node)).collect::<Parsed<_>>()?,
        deletes_topics: root
            .at("teardown")
            .only("deleteTopics")?
            .at("deleteTopics")
            .or(false, Node::truth)?,
        setup_timeout: root.at("setupTimeout").or(MINUTE, Node::time)?,
        teardown_timeout: root.at("teardownTimeout").or(MINUTE, Node::time)?,
        warmup,
        client,
        thresholds: thresholds(&root.at("thresholds"), &scenarios)?,
        scenarios,
        faults,
        trend_stats: trend_stats(&root.at("summaryTrendStats"))?,
        warnings: Vec::new(),
    })
}

/// Parses and validates client configs, which override the inherited ones.
pub(super) fn client(
    node: &Node<'_>,
    mut all: BTreeMap<String, String>,
) -> Parsed<BTreeMap<String, String>> {
    all.extend(node.pairs()?);
    if let Some(key) = all.keys().find(|key| !Settings::knows(key)) {
        return Err(node.wrong(unknown("key", key, Settings::keys())));
    }
    Settings::new(ClientOptions::new(Vec::new()), &all).map_err(|error| node.wrong(error))?;
    Ok(all)
}

fn topic(name: &str, node: &Node<'_>) -> Parsed<NewTopic> {
    node.only("partitions replicationFactor configs")?;
    Ok(NewTopic {
        name: name.to_owned(),
        partitions: node.at("partitions").maybe(|it| it.whole(1..=1_000_000))?.map(|it| it as u32),
        replication_factor: node
            .at("replicationFactor")
            .maybe(|it| it.whole(1..=100))?
            .map(|it| it as u16),
        configs: node.at("configs").pairs()?.into_iter().collect(),
        ..NewTopic::default()
    })
}

fn thresholds(node: &Node<'_>, scenarios: &[Scenario]) -> Parsed<Vec<Threshold>> {
    let mut all = Vec::new();
    for (name, node) in node.entries()? {
        let mut threshold = Threshold::new(name, scenarios).map_err(|why| node.wrong(why))?;
        for item in node.items() {
            let is_long = item.value.is_object();
            let text = if is_long {
                item.only("threshold abortOnFail delayAbortEval")?.at("threshold")
            } else {
                item.clone()
            };
            let mut condition = Condition::parse(&text.text()?, threshold.metric.kind())
                .map_err(|why| node.wrong(why))?;
            let delay = item.at("delayAbortEval").or(Duration::ZERO, Node::time)?;
            condition.aborts_from = item.at("abortOnFail").or(false, Node::truth)?.then_some(delay);
            threshold.conditions.push(condition);
        }
        all.push(threshold);
    }
    // Add a default threshold, so that a run that loses records fails even if the file has no threshold on `checks`.
    if all.iter().all(|it| it.metric != Metric::Checks)
        && let Ok(mut checks) = Threshold::new("checks", scenarios)
    {
        checks.conditions.push(Condition::parse("rate==1", Kind::Rate)?);
        all.insert(0, checks);
    }
    Ok(all)
}

fn trend_stats(node: &Node<'_>) -> Parsed<Vec<Stat>> {
    let stat = |item: &Node<'_>| {
        let stat = Stat::parse(&item.text()?).filter(|stat| stat.fits(Kind::Trend));
        stat.ok_or_else(|| item.wrong("expected avg, min, med, max or p(N)"))
    };
    let usual = vec![
        Stat::Avg,
        Stat::Med,
        Stat::Percentile(99.0),
        Stat::Percentile(99.9),
        Stat::Percentile(99.99),
        Stat::Max,
    ];
    node.or(usual, |node| node.items().iter().map(stat).collect())
}
