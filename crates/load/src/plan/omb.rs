//! Translates an OpenMessaging Benchmark workload and driver into a scenario file.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use ottla_client::{ClientOptions, Settings};
use serde_json::{Map, Value, json};

use super::Plan;
use super::backlog::BacklogCycle;
use super::tree::{Node, ParseResult};
use crate::measurements::Tags;

const WORKLOAD_KEYS: &str = "name topics partitionsPerTopic keyDistributor messageSize useRandomizedPayloads randomBytesRatio \
    randomizedPayloadPoolSize payloadFile subscriptionsPerTopic producersPerTopic consumerPerSubscription producerRate \
    consumerBacklogSizeGB backlogDrainRatio testDurationMinutes warmupDurationMinutes";
/// The rate that the benchmark's workloads use to mean "as fast as possible".
const UNLIMITED_RATE: f64 = 1e7;
/// The benchmark counts a backlog of this many records as drained, whatever `backlogDrainRatio` is.
const DRAINED_BACKLOG_MIN: u64 = 1000;

pub(super) struct Driver {
    name: String,
    replication_factor: u64,
    topic: BTreeMap<String, String>,
    client: BTreeMap<String, String>,
    ignored: Vec<String>,
}

impl Driver {
    pub(super) fn read(tree: &Value) -> ParseResult<Self> {
        let root = Node::root(tree);
        let class = root.child("driverClass").text()?;
        if !["kafka", "redpanda"].iter().any(|kind| class.to_lowercase().contains(kind)) {
            return Err(format!("driverClass: {class} is not a Kafka driver"));
        }
        root.reject_unknown_keys("name driverClass replicationFactor reset topicConfig commonConfig producerConfig consumerConfig")?;

        let properties = |key: &str| -> ParseResult<BTreeMap<String, String>> {
            let text = root.child(key).parse_or(String::new(), Node::text)?;
            let all = ottla_config::properties::parse(&text)
                .map_err(|error| root.child(key).error(error))?;
            Ok(all.into_iter().map(|it| (it.key, it.value)).collect())
        };

        let all = properties("commonConfig")?
            .into_iter()
            .chain(properties("consumerConfig")?)
            .chain(properties("producerConfig")?);
        let (mut client, ignored): (BTreeMap<_, _>, BTreeMap<_, _>) = all
            .partition(|(key, _)| Settings::supports_key(key) && key != super::file::INSTANCE_ID);

        // Ignore `enable.auto.commit`: when it is off, the benchmark's consumers commit manually instead.
        client.remove("enable.auto.commit");

        // Only validate the values here.
        Settings::new(ClientOptions::new(Vec::new()), &client)
            .map_err(|error| error.to_string())?;

        Ok(Self {
            name: root.child("name").text()?,
            replication_factor: root.child("replicationFactor").integer(1..=100)?,
            topic: properties("topicConfig")?,
            client,
            ignored: ignored.into_keys().collect(),
        })
    }

    pub(super) fn into_plan(self, tree: &Value, path: &Path, tags: &Tags) -> ParseResult<Plan> {
        let root = Node::root(tree);
        root.reject_unknown_keys(WORKLOAD_KEYS)?;

        let prefix = format!("omb-{}", crate::clock::unix_time().as_millis());
        let names: Vec<String> = (0..root.child("topics").integer(1..=100_000)?)
            .map(|at| format!("{prefix}-{at}"))
            .collect();
        let partitions = root.child("partitionsPerTopic").integer(1..=1_000_000)?;
        let topic = json!({"partitions": partitions, "replicationFactor": self.replication_factor, "configs": self.topic});

        let warmup = root.child("warmupDurationMinutes").parse_or(1.0, |it| it.number(1e5))? * 60.0;
        let cycle = parse_backlog_cycle(&root, warmup)?;
        // With a partial drain, the workload accepts that this much of the backlog remains.
        let is_partial = root.child("backlogDrainRatio").number(1.0).is_ok_and(|ratio| ratio < 1.0);
        let thresholds = match cycle {
            Some(cycle) if is_partial => {
                Some(json!({"kafka_records_undelivered": format!("count<={}", cycle.drained)}))
            }
            _ => None,
        };

        let file = json!({
            "thresholds": thresholds,
            "name": root.child("name").text()?,
            "client": self.client,
            "setup": {"topics": names.iter().map(|name| (name.clone(), topic.clone())).collect::<Map<_, _>>()},
            "setupTimeout": "10m",
            "teardown": {"deleteTopics": true},
            "warmup": format!("{warmup}s"),
            "scenarios": {"workload": translate_workload(&root, path, &names, warmup, cycle)?},
        });

        let mut plan = super::file::parse_plan(&file, Path::new(""), tags)?;
        plan.driver = self.name;
        plan.scenarios.iter_mut().for_each(|scenario| scenario.backlog_cycle = cycle);
        if !self.ignored.is_empty() {
            plan.warnings.push(format!(
                "these driver configs have no effect here: {}",
                self.ignored.join(", ")
            ));
        }

        Ok(plan)
    }
}

fn parse_backlog_cycle(root: &Node<'_>, warmup: f64) -> ParseResult<Option<BacklogCycle>> {
    let size = root.child("consumerBacklogSizeGB");
    let ratio = root.child("backlogDrainRatio");
    let bytes = size.parse_or(0.0, |it| it.number(1e6))? * f64::from(1 << 30);
    let ratio = ratio.parse_or(1.0, |it| it.number(1.0))?;
    if bytes == 0.0 {
        return Ok(None);
    }

    for key in ["producerRate", "subscriptionsPerTopic", "consumerPerSubscription"] {
        if root.child(key).number(1e12)? == 0.0 {
            return Err(size.error(format!("a backlog needs a `{key}` greater than 0")));
        }
    }

    let full = bytes / root.child("messageSize").integer(1..=100 << 20)? as f64;
    let tail = Duration::from_secs_f64(root.child("testDurationMinutes").number(1e5)? * 60.0);
    Ok(Some(BacklogCycle {
        start: Duration::from_secs_f64(warmup),
        full: full as u64,
        drained: (((1.0 - ratio) * full) as u64).max(DRAINED_BACKLOG_MIN),
        // The end is postponed a few times per second, so it must always be further away than that.
        tail: tail.max(Duration::from_secs(1)),
    }))
}

fn translate_workload(
    root: &Node<'_>,
    path: &Path,
    topics: &[String],
    warmup: f64,
    cycle: Option<BacklogCycle>,
) -> ParseResult<Value> {
    let total_for_topics = |key| {
        root.child(key)
            .integer(0..=100_000)
            .map(|per_topic| (per_topic * topics.len() as u64).min(10_000))
    };

    let producers = total_for_topics("producersPerTopic")?;
    let consumers = total_for_topics("consumerPerSubscription")?;
    let subscriptions = root.child("subscriptionsPerTopic").integer(0..=10_000)?;
    let rate = root.child("producerRate").number(1e12)?;
    let size = root.child("messageSize").integer(1..=100 << 20)?;

    let backlog_fill_seconds = cycle.map_or(0.0, |it| it.full as f64 / subscriptions as f64 / rate);
    let seconds =
        warmup + backlog_fill_seconds + root.child("testDurationMinutes").number(1e5)? * 60.0;

    let distributors = [
        ("NO_KEY", None),
        ("KEY_ROUND_ROBIN", Some("sequential")),
        ("RANDOM_NANO", Some("uniform")),
    ];
    let key_distribution = root
        .child("keyDistributor")
        .parse_or(None, |it| it.parse_choice("distributor", &distributors))?;

    // Each part is a JSON object with some of the scenario's keys; they are merged at the end.
    let mut parts = vec![json!({
        "topic": topics,
        "producers": producers,
        "duration": format!("{seconds}s"),
        "value": translate_payload(root, path, size)?,
        "key": key_distribution.map(|distribution| json!({"count": 10_000, "distribution": distribution})),
    })];

    if rate == 0.0 || rate >= UNLIMITED_RATE {
        // As fast as possible: each producer keeps 64 iterations of about 64 KiB in flight.
        parts.push(json!({"vus": producers * 64, "records": (64_u64 << 10).div_ceil(size)}));
    } else {
        parts.push(json!({"rate": rate, "maxVUs": 1_000_000}));
    }

    if subscriptions * consumers > 0 {
        // Paused members would be removed from their groups, so a backlog test assigns the partitions manually.
        parts.push(match cycle {
            Some(_) => json!({"consumers": consumers}),
            None => json!({"consumers": root.child("consumerPerSubscription").value, "group": "sub", "groupPerTopic": true}),
        });
        parts.push(json!({"action": "e2e", "subscriptions": subscriptions}));
    }

    Ok(parts.iter().filter_map(Value::as_object).flat_map(Map::clone).collect())
}

fn translate_payload(root: &Node<'_>, path: &Path, size: u64) -> ParseResult<Value> {
    if root.child("useRandomizedPayloads").parse_or(false, Node::boolean)? {
        return Ok(
            json!({"size": size, "compressibility": 1.0 - root.child("randomBytesRatio").parse_or(0.0, |it| it.number(1.0))?}),
        );
    }
    let Some(name) = root.child("payloadFile").parse_optional(Node::text)? else {
        return Ok(json!({"size": size}));
    };
    // The path is relative to the benchmark's root, so try the working directory and the workload's ancestors.
    let dirs = [Path::new("")].into_iter().chain(path.ancestors().skip(1));
    let found = dirs.map(|dir| dir.join(&name)).find(|file| file.is_file());
    let found = found.ok_or_else(|| {
        format!("payloadFile: {name} was not found in the current directory or any parent directory of the workload")
    })?;
    Ok(json!({"file": found.to_string_lossy()}))
}
