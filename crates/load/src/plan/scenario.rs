//! Parses one scenario: its executor, action and records.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use super::tree::{Node, Parsed, read_file};
use super::{Action, AdminCall, Readers, Scenario};
use crate::faults::Fault;
use crate::figures::Tags;
use crate::pacer::{Executor, Ramp};
use crate::payload::{Keys, Size, Spread, VALUE_MAX, Values, template};
use crate::segment::Segment;
use crate::units::{millis, short, time};

/// Top-level settings that every scenario inherits.
pub(super) struct Inherited<'a> {
    pub(super) client: &'a BTreeMap<String, String>,
    pub(super) tags: &'a Tags,
    pub(super) is_checked: bool,
    pub(super) folder: &'a Path,
}

/// Each executor's name and the keys it accepts.
const EXECUTORS: [(&str, &str); 6] = [
    ("constant-arrival-rate", "rate timeUnit duration preAllocatedVUs maxVUs"),
    ("ramping-arrival-rate", "startRate timeUnit stages preAllocatedVUs maxVUs"),
    ("constant-vus", "vus duration"),
    ("ramping-vus", "startVUs stages gracefulRampDown"),
    ("shared-iterations", "vus iterations maxDuration"),
    ("per-vu-iterations", "vus iterations maxDuration"),
];
const ACTIONS: [(&str, &str); 7] = [
    ("produce", "records value key producers"),
    ("e2e", "records value key producers consumers subscriptions group backlog"),
    ("consume", "records group"),
    ("txn", "records value key abortRate from group"),
    ("admin", "call"),
    ("churn", "group stay"),
    ("fault", ""),
];
const GRACE: Duration = Duration::from_secs(30);
const VUS_MAX: u64 = 1_000_000;
/// Maximum number of VUs, producers or consumers that have their own connections.
const CLIENTS_MAX: u64 = 20_000;
const RATE_MAX: f64 = 1e7;

pub(super) fn read(name: &str, node: &Node<'_>, inherited: &Inherited<'_>) -> Parsed<Scenario> {
    node.entries()?;
    let (doing, action_keys) = node
        .at("action")
        .or(ACTIONS[0], |it| it.choice("action", &ACTIONS.map(|it| (it.0, it))))?;
    let implied = [("iterations", 4), ("startVUs", 3), ("vus", 2), ("stages", 1)];
    let implied = implied
        .iter()
        .find(|(key, _)| node.at(key).is_set())
        .and_then(|(_, at)| EXECUTORS.get(*at));
    let named = |it: &Node<'_>| it.choice("executor", &EXECUTORS.map(|it| (it.0, it)));
    let (kind, executor_keys) = node.at("executor").or(*implied.unwrap_or(&EXECUTORS[0]), named)?;
    node.only(&format!(
        "action executor topic {executor_keys} {action_keys} startTime gracefulStop tags client"
    ))?;
    let action = action(doing, node)?;
    let shares_clients = matches!(action, Action::Produce { .. });
    if kind.ends_with("rate")
        && matches!(action, Action::Consume | Action::Transaction { from: Some(_), .. })
    {
        return Err(node.wrong("group members must keep reading, so a rate is not supported; set `vus` and `duration` instead"));
    }
    let executor = executor(kind, node, shares_clients)?;
    if executor.length().is_zero() {
        return Err(node.wrong("`duration` or `stages` must be longer than 0s"));
    }
    let topics = node.at("topic").items().iter().map(Node::text).collect::<Parsed<Vec<_>>>()?;
    if topics.is_empty() && !matches!(action, Action::Admin(call) if call != AdminCall::ListOffsets)
    {
        return Err(node.at("topic").wrong("a value is required"));
    }
    let client = super::file::client(&node.at("client"), inherited.client.clone())?;
    if client.contains_key("bootstrap.servers") {
        return Err(node.wrong(
            "all scenarios must use the same cluster; set bootstrap.servers in the top-level `client`",
        ));
    }
    let mut tags = inherited.tags.clone();
    tags.extend(node.at("tags").pairs()?);
    tags.insert("scenario".to_owned(), name.to_owned());
    let start = node.at("startTime").or(Duration::ZERO, Node::time)?;
    let records = node.at("records").or(1, |it| it.whole(1..=1_000_000_000))?;
    Ok(Scenario {
        name: name.to_owned(),
        about: about(doing, records, &executor, start),
        executor,
        start,
        grace: node.at("gracefulStop").or(GRACE, Node::time)?,
        tags,
        client,
        topics,
        group: node.at("group").maybe(Node::text)?,
        records,
        values: values(&node.at("value"), inherited.folder)?,
        keys: node.at("key").maybe(keys)?,
        is_checked: inherited.is_checked,
        action,
    })
}

pub(super) fn fault(name: &str, node: &Node<'_>) -> Parsed<Fault> {
    node.only("action fault node startTime duration")?;
    Ok(Fault {
        name: name.to_owned(),
        kind: node.at("fault").choice("fault", &Fault::KINDS.map(|it| (it, it)))?,
        node: node.at("node").whole(0..=u32::MAX.into())?,
        start: node.at("startTime").or(Duration::ZERO, Node::time)?,
        length: node.at("duration").time()?,
    })
}

fn action(name: &str, node: &Node<'_>) -> Parsed<Action> {
    let count = |key, most| node.at(key).or(1, |it| it.whole(1..=most)).map(|count| count as usize);
    Ok(match name {
        "consume" => Action::Consume,
        "churn" => Action::Churn { stay: node.at("stay").or(Duration::ZERO, Node::time)? },
        "txn" => Action::Transaction {
            abort_rate: node.at("abortRate").or(0.0, |it| it.number(1.0))?,
            from: node.at("from").maybe(Node::text)?,
        },
        "admin" => {
            let calls = [
                ("metadata", AdminCall::Metadata),
                ("list-offsets", AdminCall::ListOffsets),
                ("list-groups", AdminCall::ListGroups),
                ("create-delete-topic", AdminCall::CreateAndDelete),
            ];
            Action::Admin(node.at("call").or(AdminCall::Metadata, |it| it.choice("call", &calls))?)
        }
        _ => {
            let subscriptions = count("subscriptions", CLIENTS_MAX)?;
            let consumers = count("consumers", CLIENTS_MAX / subscriptions as u64)?;
            let readers = Readers {
                subscriptions,
                consumers,
                backlog: node.at("backlog").or(0, Node::size)?,
            };
            if 0 < readers.backlog && node.at("group").is_set() {
                return Err(node.wrong(
                    "`backlog` cannot be combined with `group`: members would be removed from the group while \
                     they wait",
                ));
            }
            Action::Produce {
                producers: count("producers", CLIENTS_MAX)?,
                readers: (name == "e2e").then_some(readers),
            }
        }
    })
}

fn executor(kind: &str, node: &Node<'_>, shares_clients: bool) -> Parsed<Executor> {
    let vus_max = if shares_clients { VUS_MAX } else { CLIENTS_MAX };
    let vus = node.at("vus").or(1, |it| it.whole(1..=vus_max))?;
    let constant = |level| {
        Ok::<_, String>(vec![Ramp { from: level, to: level, length: node.at("duration").time()? }])
    };
    if kind.ends_with("iterations") {
        return Ok(Executor::Iterations {
            vus,
            iterations: node.at("iterations").or(1, |it| it.whole(1..=1_000_000_000_000))?,
            are_shared: kind == "shared-iterations",
            longest: node.at("maxDuration").or(Duration::from_secs(600), Node::time)?,
        });
    }
    if kind.ends_with("vus") {
        let level = |it: &Node<'_>| it.whole(0..=vus_max).map(|vus| vus as f64);
        let ramps = if kind == "constant-vus" {
            constant(vus as f64)?
        } else {
            stages(node, node.at("startVUs").or(1.0, level)?, level)?
        };
        return Ok(Executor::Vus {
            ramps,
            ramp_down: node.at("gracefulRampDown").or(GRACE, Node::time)?,
        });
    }
    let unit = node.at("timeUnit").or(Duration::from_secs(1), Node::time)?.as_secs_f64();
    if unit == 0.0 {
        return Err(node.at("timeUnit").wrong("must be greater than 0s"));
    }
    let level = |it: &Node<'_>| it.number(RATE_MAX * unit).map(|rate| rate / unit);
    let ramps = if kind == "constant-arrival-rate" {
        constant(level(&node.at("rate"))?)?
    } else {
        stages(node, node.at("startRate").or(0.0, level)?, level)?
    };
    let prepared = node.at("preAllocatedVUs").maybe(|it| it.whole(1..=vus_max))?;
    // As in k6, `maxVUs` defaults to `preAllocatedVUs` if that is set.
    let usual = prepared.unwrap_or(if shares_clients { 100_000 } else { 100 });
    let prepared = prepared.unwrap_or(1);
    Ok(Executor::Arrivals {
        ramps,
        prepared,
        most: node.at("maxVUs").or(usual, |it| it.whole(prepared..=vus_max))?,
    })
}

fn stages(
    node: &Node<'_>,
    mut level: f64,
    read: impl Fn(&Node<'_>) -> Parsed<f64>,
) -> Parsed<Vec<Ramp>> {
    let ramp = |stage: &Node<'_>| {
        let to = read(&stage.only("duration target")?.at("target"))?;
        Ok(Ramp {
            from: std::mem::replace(&mut level, to),
            to,
            length: stage.at("duration").time()?,
        })
    };
    node.at("stages").items().iter().map(ramp).collect()
}

fn values(node: &Node<'_>, folder: &Path) -> Parsed<Values> {
    node.only("size compressibility template file lines")?;
    let source = ["template", "file", "lines"].into_iter().find(|key| node.at(key).is_set());
    let Some(source) = source else {
        let size = node.at("size").or(Size::Between(1024, 1024), size)?;
        return Ok(Values::Generated {
            size,
            compressibility: node.at("compressibility").or(0.0, |it| it.number(1.0))?,
        });
    };
    if 1 < node.entries()?.len() {
        return Err(node.wrong(format!("`{source}` cannot be combined with other keys")));
    }
    let (node, text) = (node.at(source), node.at(source).text()?);
    if source == "template" {
        return template(&text).map(Values::Template).map_err(|why| node.wrong(why));
    }
    let path = folder.join(text);
    let wrong = |why: String| node.wrong(format!("{}: {why}", path.display()));
    let bytes = read_file(&path, VALUE_MAX as u64 >> 20).map_err(wrong)?;
    if source == "file" {
        return Ok(Values::Given([bytes].into()));
    }
    let text = ottla_console::text_of(&bytes).map_err(|error| wrong(error.to_string()))?;
    let lines: Vec<Vec<u8>> =
        text.lines().filter(|line| !line.trim().is_empty()).map(Vec::from).collect();
    if lines.is_empty() {
        Err(wrong("the file is empty".to_owned()))
    } else {
        Ok(Values::Given(lines.into()))
    }
}

fn size(node: &Node<'_>) -> Parsed<Size> {
    let bytes = |it: &Node<'_>| match it.size()? as usize {
        bytes @ ..=VALUE_MAX => Ok(bytes),
        _ => Err(it.wrong("a value must be at most 100MiB")),
    };
    if !node.value.is_object() {
        return bytes(node).map(|bytes| Size::Between(bytes, bytes));
    }
    if node.only("min max mean stddev")?.at("mean").is_set() {
        node.only("mean stddev")?;
        return Ok(Size::Normal {
            mean: bytes(&node.at("mean"))? as f64,
            deviation: bytes(&node.at("stddev"))? as f64,
        });
    }
    let (least, most) = (bytes(&node.only("min max")?.at("min"))?, bytes(&node.at("max"))?);
    if least <= most {
        Ok(Size::Between(least, most))
    } else {
        Err(node.wrong("`min` must not be greater than `max`"))
    }
}

fn keys(node: &Node<'_>) -> Parsed<Keys> {
    let spreads =
        [("uniform", Spread::Uniform), ("sequential", Spread::Sequential), ("zipf", Spread::Zipf)];
    Ok(Keys {
        count: node.only("count distribution")?.at("count").whole(1..=u64::MAX)?,
        spread: node
            .at("distribution")
            .or(Spread::Uniform, |it| it.choice("distribution", &spreads))?,
    })
}

fn about(action: &str, records: u64, executor: &Executor, start: Duration) -> String {
    let (length, vus) = (
        time(millis(executor.length())),
        ottla_console::counted(executor.vus(Segment::default()).1, "VU"),
    );
    let up_to =
        |ramps: &[Ramp]| if ramps.iter().all(|it| it.from == it.to) { "" } else { "up to " };
    let pace = match executor {
        Executor::Vus { ramps, .. } => format!("{}{vus} for {length}", up_to(ramps)),
        Executor::Iterations { iterations, are_shared: true, .. } => {
            format!("{iterations} iterations shared by {vus}")
        }
        Executor::Iterations { iterations, .. } => {
            format!("{iterations} iterations for each of {vus}")
        }
        Executor::Arrivals { ramps, .. } => {
            let most = ramps.iter().map(|it| it.from.max(it.to)).fold(0.0, f64::max);
            format!("{}{} iterations/s for {length}", up_to(ramps), short(most))
        }
    };
    let each = if 1 < records { format!(", {records} records each") } else { String::new() };
    let from = if start.is_zero() {
        String::new()
    } else {
        format!(", starting at {}", time(millis(start)))
    };
    format!("{action}, {pace}{each}{from}")
}
