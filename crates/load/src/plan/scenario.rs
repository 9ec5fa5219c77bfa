//! Parses one scenario: its executor, action and records.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::tree::{Node, ParseResult, read_file};
use super::{Action, AdminCall, ReaderSettings, Scenario};
use crate::faults::Fault;
use crate::measurements::Tags;
use crate::pacer::{Executor, Ramp};
use crate::payload::{
    KeyDistribution, KeySpace, SizeDistribution, VALUE_MAX, ValueSource, parse_template,
};
use crate::segment::Segment;
use crate::units::{format_count, format_duration, millis};

/// Top-level settings that every scenario inherits.
pub(super) struct ScenarioDefaults<'a> {
    pub(super) client: &'a BTreeMap<String, String>,
    pub(super) tags: &'a Tags,
    pub(super) is_checked: bool,
    pub(super) dir: &'a Path,
}

/// Each executor's name and the keys it accepts.
pub(super) const EXECUTORS: [(&str, &str); 6] = [
    ("constant-arrival-rate", "rate timeUnit duration preAllocatedVUs maxVUs"),
    ("ramping-arrival-rate", "startRate timeUnit stages preAllocatedVUs maxVUs"),
    ("constant-vus", "vus duration"),
    ("ramping-vus", "startVUs stages gracefulRampDown"),
    ("shared-iterations", "vus iterations maxDuration"),
    ("per-vu-iterations", "vus iterations maxDuration"),
];
const ACTIONS: [(&str, &str); 8] = [
    ("produce", "records value key producers"),
    ("e2e", "records value key producers consumers subscriptions group groupPerTopic backlog"),
    ("consume", "records group"),
    ("share", "records group releaseRate"),
    ("txn", "records value key abortRate from group"),
    ("admin", "call"),
    ("churn", "group stay"),
    ("fault", ""),
];
const DEFAULT_GRACE: Duration = Duration::from_secs(30);
const VUS_MAX: u64 = 1_000_000;
/// Maximum number of VUs, producers or consumers that have their own connections.
const CLIENTS_MAX: u64 = 20_000;
const RATE_MAX: f64 = 1e7;

pub(super) fn parse_scenario(
    name: &str,
    node: &Node<'_>,
    inherited: &ScenarioDefaults<'_>,
) -> ParseResult<Scenario> {
    // Reject a scalar or a list in place of the scenario's mapping.
    node.entries()?;

    let (action_name, action_keys) = select_action(node)?;
    let (executor_name, executor_keys) = select_executor(node)?;
    node.reject_unknown_keys(&format!(
        "action executor topic {executor_keys} {action_keys} startTime gracefulStop tags client"
    ))?;

    let action = parse_action(action_name, node)?;
    let shares_clients = matches!(action, Action::Produce { .. });
    let is_consumer = matches!(
        action,
        Action::Consume | Action::Share { .. } | Action::Transaction { from: Some(_), .. }
    );
    if is_consumer && executor_name.ends_with("rate") {
        return Err(node.error("consumers must keep reading: set `vus` instead of a rate"));
    }

    let executor = parse_executor_settings(executor_name, node, shares_clients)?;
    check_has_iterations(&executor, node)?;

    let topics = parse_topic_names(&node.child("topic"), &action)?;
    let client =
        super::file::parse_client_configs(&node.child("client"), inherited.client.clone())?;
    if client.contains_key("bootstrap.servers") {
        return Err(node.error(
            "all scenarios must use the same cluster; set bootstrap.servers in the top-level `client`",
        ));
    }

    let mut tags = inherited.tags.clone();
    tags.extend(node.child("tags").flatten_to_map()?);
    tags.insert("scenario".to_owned(), name.to_owned());

    let start = node.child("startTime").parse_or(Duration::ZERO, Node::duration)?;
    let records = node.child("records").parse_or(1, |it| it.integer(1..=1_000_000_000))?;
    Ok(Scenario {
        name: name.to_owned(),
        description: describe(action_name, records, &executor, start),
        executor,
        start,
        grace: node.child("gracefulStop").parse_or(DEFAULT_GRACE, Node::duration)?,
        tags,
        client,
        topics,
        group: node.child("group").parse_optional(Node::text)?,
        shares_group: false,
        backlog_cycle: None,
        records,
        values: parse_value_source(&node.child("value"), inherited.dir)?,
        value_file: value_file(&node.child("value"), inherited.dir),
        keys: node.child("key").parse_optional(parse_key_space)?,
        is_checked: inherited.is_checked,
        action,
    })
}

/// The name of the scenario's action, and the keys that it allows.
fn select_action(node: &Node<'_>) -> ParseResult<(&'static str, &'static str)> {
    let [default, ..] = ACTIONS;
    let choices = ACTIONS.map(|(name, keys)| (name, (name, keys)));
    node.child("action").parse_or(default, |it| it.parse_choice("action", &choices))
}

fn parse_topic_names(node: &Node<'_>, action: &Action) -> ParseResult<Vec<String>> {
    let topics = node.items().iter().map(Node::text).collect::<ParseResult<Vec<_>>>()?;
    let needs_topic = match action {
        Action::Admin(call) => *call == AdminCall::ListOffsets,
        _ => true,
    };
    if needs_topic && topics.is_empty() {
        return Err(node.error("a value is required"));
    }
    Ok(topics)
}

/// Returns the scenario's entry of [`EXECUTORS`]. If `executor` is not set, the scenario's other keys imply it.
fn select_executor(node: &Node<'_>) -> ParseResult<(&'static str, &'static str)> {
    let [constant_rate, ramping_rate, constant_vus, ramping_vus, shared_iterations, _] = EXECUTORS;
    let implied = if node.child("iterations").is_set() {
        shared_iterations
    } else if node.child("startVUs").is_set() {
        ramping_vus
    } else if node.child("vus").is_set() {
        constant_vus
    } else if node.child("stages").is_set() {
        ramping_rate
    } else {
        constant_rate
    };

    let choices = EXECUTORS.map(|(name, keys)| (name, (name, keys)));
    node.child("executor").parse_or(implied, |it| it.parse_choice("executor", &choices))
}

fn check_has_iterations(executor: &Executor, node: &Node<'_>) -> ParseResult<()> {
    if executor.duration().is_zero() {
        return Err(node.error("`duration` or `stages` must be longer than 0s"));
    }
    let (Executor::Vus { ramps, .. } | Executor::Arrivals { ramps, .. }) = executor else {
        return Ok(());
    };
    match (ramps.iter().any(|it| it.from.max(it.to) > 0.0), node.child("rate")) {
        (true, _) => Ok(()),
        (false, rate) if rate.is_set() => {
            Err(rate.error("must be greater than 0; for an unthrottled load, set `vus` instead"))
        }
        (false, _) => {
            Err(node.child("stages").error("at least one `target` must be greater than 0"))
        }
    }
}

pub(super) fn parse_fault(name: &str, node: &Node<'_>) -> ParseResult<Fault> {
    node.reject_unknown_keys("action fault node startTime duration")?;
    Ok(Fault {
        name: name.to_owned(),
        kind: node.child("fault").parse_choice("fault", &Fault::KINDS.map(|it| (it, it)))?,
        node: node.child("node").integer(0..=u32::MAX.into())?,
        start: node.child("startTime").parse_or(Duration::ZERO, Node::duration)?,
        duration: node.child("duration").duration()?,
    })
}

fn parse_action(name: &str, node: &Node<'_>) -> ParseResult<Action> {
    Ok(match name {
        "consume" => Action::Consume,
        "share" => Action::Share {
            release_rate: node.child("releaseRate").parse_or(0.0, |it| it.number(1.0))?,
        },
        "churn" => {
            Action::Churn { stay: node.child("stay").parse_or(Duration::ZERO, Node::duration)? }
        }
        "txn" => Action::Transaction {
            abort_rate: node.child("abortRate").parse_or(0.0, |it| it.number(1.0))?,
            from: node.child("from").parse_optional(Node::text)?,
        },
        "admin" => {
            let calls = [
                ("metadata", AdminCall::Metadata),
                ("list-offsets", AdminCall::ListOffsets),
                ("list-groups", AdminCall::ListGroups),
                ("create-delete-topic", AdminCall::CreateAndDelete),
            ];
            Action::Admin(
                node.child("call")
                    .parse_or(AdminCall::Metadata, |it| it.parse_choice("call", &calls))?,
            )
        }
        // `produce` and `e2e`.
        _ => {
            let readers = parse_reader_settings(node)?;
            Action::Produce {
                producers: parse_client_count(&node.child("producers"))?,
                readers: (name == "e2e").then_some(readers),
            }
        }
    })
}

fn parse_reader_settings(node: &Node<'_>) -> ParseResult<ReaderSettings> {
    let has_group = node.child("group").is_set();
    let has_group_per_topic = node.child("groupPerTopic").parse_or(false, Node::boolean)?;
    if has_group_per_topic && !has_group {
        return Err(node.error("`groupPerTopic` needs `group`"));
    }

    let groups = if has_group_per_topic { node.child("topic").items().len().max(1) } else { 1 };
    let subscriptions = parse_client_count(&node.child("subscriptions"))?;
    let consumers = parse_client_count(&node.child("consumers"))?;
    if (subscriptions * groups * consumers) as u64 > CLIENTS_MAX {
        return Err(node.error(format!("a scenario can have at most {CLIENTS_MAX} consumers")));
    }

    let backlog = node.child("backlog").parse_or(0, Node::size)?;
    if backlog > 0 && has_group {
        return Err(node.error(
            "`backlog` cannot be combined with `group`: consumers would be removed from the group while \
             they wait for the backlog to build up",
        ));
    }

    Ok(ReaderSettings { subscriptions, consumers, has_group_per_topic, backlog })
}

fn parse_client_count(node: &Node<'_>) -> ParseResult<usize> {
    let count = node.parse_or(1, |it| it.integer(1..=CLIENTS_MAX))?;
    Ok(count as usize)
}

fn parse_executor_settings(
    kind: &str,
    node: &Node<'_>,
    shares_clients: bool,
) -> ParseResult<Executor> {
    let vus_max = if shares_clients { VUS_MAX } else { CLIENTS_MAX };
    let vus = node.child("vus").parse_or(1, |it| it.integer(1..=vus_max))?;

    if kind.ends_with("iterations") {
        return Ok(Executor::Iterations {
            vus,
            iterations: node
                .child("iterations")
                .parse_or(1, |it| it.integer(1..=1_000_000_000_000))?,
            is_shared: kind == "shared-iterations",
            max_duration: node
                .child("maxDuration")
                .parse_or(Duration::from_secs(600), Node::duration)?,
        });
    }

    if kind.ends_with("vus") {
        let level = |it: &Node<'_>| it.integer(0..=vus_max).map(|vus| vus as f64);
        let ramps = if kind == "constant-vus" {
            parse_constant_level(node, vus as f64)?
        } else {
            parse_stages(node, node.child("startVUs").parse_or(1.0, level)?, level)?
        };
        return Ok(Executor::Vus {
            ramps,
            ramp_down: node.child("gracefulRampDown").parse_or(DEFAULT_GRACE, Node::duration)?,
        });
    }

    let default_max_vus = if shares_clients { 100_000 } else { 100 };
    parse_arrivals(kind, node, vus_max, default_max_vus)
}

fn parse_arrivals(
    kind: &str,
    node: &Node<'_>,
    vus_max: u64,
    default_max_vus: u64,
) -> ParseResult<Executor> {
    let unit =
        node.child("timeUnit").parse_or(Duration::from_secs(1), Node::duration)?.as_secs_f64();
    if unit == 0.0 {
        return Err(node.child("timeUnit").error("must be greater than 0s"));
    }

    let level = |it: &Node<'_>| it.number(RATE_MAX * unit).map(|rate| rate / unit);
    let ramps = if kind == "constant-arrival-rate" {
        parse_constant_level(node, level(&node.child("rate"))?)?
    } else {
        parse_stages(node, node.child("startRate").parse_or(0.0, level)?, level)?
    };

    let preallocated =
        node.child("preAllocatedVUs").parse_optional(|it| it.integer(1..=vus_max))?;
    // As in k6, `maxVUs` defaults to `preAllocatedVUs` if that is set.
    let default_max_vus = preallocated.unwrap_or(default_max_vus);
    let preallocated = preallocated.unwrap_or(1);
    Ok(Executor::Arrivals {
        ramps,
        preallocated,
        max_vus: node
            .child("maxVUs")
            .parse_or(default_max_vus, |it| it.integer(preallocated..=vus_max))?,
    })
}

fn parse_constant_level(node: &Node<'_>, level: f64) -> ParseResult<Vec<Ramp>> {
    let duration = node.child("duration").duration()?;
    Ok(vec![Ramp { from: level, to: level, duration }])
}

fn parse_stages(
    node: &Node<'_>,
    mut level: f64,
    read: impl Fn(&Node<'_>) -> ParseResult<f64>,
) -> ParseResult<Vec<Ramp>> {
    let ramp = |stage: &Node<'_>| {
        let to = read(&stage.reject_unknown_keys("duration target")?.child("target"))?;
        Ok(Ramp {
            from: std::mem::replace(&mut level, to),
            to,
            duration: stage.child("duration").duration()?,
        })
    };
    node.child("stages").items().iter().map(ramp).collect()
}

fn value_file(node: &Node<'_>, dir: &Path) -> Option<PathBuf> {
    ["file", "lines"].iter().find_map(|key| Some(dir.join(node.child(key).text().ok()?)))
}

fn parse_value_source(node: &Node<'_>, dir: &Path) -> ParseResult<ValueSource> {
    node.reject_unknown_keys("size compressibility template file lines")?;

    let source = ["template", "file", "lines"].into_iter().find(|key| node.child(key).is_set());
    let Some(source) = source else {
        let size = node
            .child("size")
            .parse_or(SizeDistribution::Between(1024, 1024), parse_size_distribution)?;
        return Ok(ValueSource::Generated {
            size,
            compressibility: node.child("compressibility").parse_or(0.0, |it| it.number(1.0))?,
        });
    };

    if node.entries()?.len() > 1 {
        return Err(node.error(format!("`{source}` cannot be combined with other keys")));
    }

    let node = node.child(source);
    let text = node.text()?;
    if source == "template" {
        return parse_template(&text)
            .map(ValueSource::Template)
            .map_err(|reason| node.error(reason));
    }

    // For `file` and `lines`, the text is a path.
    let path = dir.join(text);
    let file_error = |reason: String| node.error(format!("{}: {reason}", path.display()));
    let max_mib = VALUE_MAX as u64 >> 20;
    let bytes = read_file(&path, max_mib).map_err(file_error)?;
    if source == "file" {
        return Ok(ValueSource::Fixed([bytes].into()));
    }

    let text =
        ottla_cli_support::decode_text(&bytes).map_err(|error| file_error(error.to_string()))?;
    let lines: Vec<Vec<u8>> =
        text.lines().filter(|line| !line.trim().is_empty()).map(Vec::from).collect();
    if lines.is_empty() {
        Err(file_error("the file is empty".to_owned()))
    } else {
        Ok(ValueSource::Fixed(lines.into()))
    }
}

fn parse_size_distribution(node: &Node<'_>) -> ParseResult<SizeDistribution> {
    let bytes = |it: &Node<'_>| match it.size()? as usize {
        bytes @ ..=VALUE_MAX => Ok(bytes),
        _ => Err(it.error("a value must be at most 100MiB")),
    };

    if !node.value.is_object() {
        return bytes(node).map(|bytes| SizeDistribution::Between(bytes, bytes));
    }

    if node.reject_unknown_keys("min max mean stddev")?.child("mean").is_set() {
        node.reject_unknown_keys("mean stddev")?;
        return Ok(SizeDistribution::Normal {
            mean: bytes(&node.child("mean"))? as f64,
            deviation: bytes(&node.child("stddev"))? as f64,
        });
    }

    let min = bytes(&node.reject_unknown_keys("min max")?.child("min"))?;
    let max = bytes(&node.child("max"))?;
    if min <= max {
        Ok(SizeDistribution::Between(min, max))
    } else {
        Err(node.error("`min` must not be greater than `max`"))
    }
}

fn parse_key_space(node: &Node<'_>) -> ParseResult<KeySpace> {
    let distributions = [
        ("uniform", KeyDistribution::Uniform),
        ("sequential", KeyDistribution::Sequential),
        ("zipf", KeyDistribution::Zipf),
    ];
    Ok(KeySpace {
        count: node
            .reject_unknown_keys("count distribution")?
            .child("count")
            .integer(1..=u64::MAX)?,
        distribution: node.child("distribution").parse_or(KeyDistribution::Uniform, |it| {
            it.parse_choice("distribution", &distributions)
        })?,
    })
}

fn describe(action: &str, records: u64, executor: &Executor, start: Duration) -> String {
    let length = format_duration(millis(executor.duration()));
    let vus = ottla_cli_support::pluralize(executor.vu_limits(Segment::default()).1, "VU");
    let up_to =
        |ramps: &[Ramp]| if ramps.iter().all(|it| it.from == it.to) { "" } else { "up to " };

    let pace = match executor {
        Executor::Vus { ramps, .. } => format!("{}{vus} for {length}", up_to(ramps)),
        Executor::Iterations { iterations, is_shared: true, .. } => {
            format!("{iterations} iterations shared by {vus}")
        }
        Executor::Iterations { iterations, .. } => {
            format!("{iterations} iterations for each of {vus}")
        }
        Executor::Arrivals { ramps, .. } => {
            let max = ramps.iter().map(|it| it.from.max(it.to)).fold(0.0, f64::max);
            format!("{}{} iterations/s for {length}", up_to(ramps), format_count(max))
        }
    };

    let records_suffix =
        if records > 1 { format!(", {records} records each") } else { String::new() };
    let start_suffix = if start.is_zero() {
        String::new()
    } else {
        format!(", starting at {}", format_duration(millis(start)))
    };
    format!("{action}, {pace}{records_suffix}{start_suffix}")
}
