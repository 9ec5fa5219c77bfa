//! `kafka-reassign-partitions`.
//!
//! `plan` reads and writes the JSON files, `throttles` sets replication throttles, and `dirs` moves replicas between
//! log directories.

mod dirs;
mod plan;
mod throttles;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::time::Duration;

use ottla_client::{Admin, PartitionOutcome, Reassignment, TopicMetadata, TopicPartition};
use ottla_metadata::controller::propose_replicas;
use ottla_types::{ErrorCode, NodeId, PartitionIndex};

use crate::connect::{Properties, admin_of};
use crate::early_exit::{EarlyExit, ToolResult, option_exception};
use crate::help_or_version;
use crate::java::hash_order_by;
use crate::joptsimple::{Argument, OptionSpec, Options, flag, with_argument};
use crate::json_file::operation;
use crate::missing_topics::hint_missing;
use crate::output::{print_bytes, print_line};
use plan::{Plan, Replica};

const SERVERS: &str = "Server(s) to use for bootstrapping";
const CONTROLLERS: &str = "bootstrap controller to connect to";

/// The tool's options.
pub(super) const OPTIONS: &[OptionSpec] = &[
    flag(
        "verify",
        "Show the status of the reassignments in a file, and remove the throttles once all have completed.",
    ),
    flag("generate", "Propose a reassignment for the given topics without executing it."),
    flag("execute", "Start the reassignments in a file."),
    flag("cancel", "Cancel the active reassignments in a file."),
    flag("list", "List all active reassignments."),
    OptionSpec {
        name: "bootstrap-server",
        argument: Argument::Optional(SERVERS),
        about: "The brokers to connect to.",
    },
    with_argument(
        "command-config",
        "Admin client property file",
        "A properties file with admin client configs.",
    ),
    with_argument(
        "reassignment-json-file",
        "manual assignment json file path",
        "A file such as {\"partitions\": [{\"topic\": \"foo\", \"partition\": 1, \"replicas\": [1, 2], \
         \"log_dirs\": [\"any\", \"/data\"]}], \"version\": 1}; log_dirs may be left out.",
    ),
    with_argument(
        "topics-to-move-json-file",
        "topics to reassign json file path",
        "A file such as {\"topics\": [{\"topic\": \"foo\"}], \"version\": 1}.",
    ),
    with_argument(
        "broker-list",
        "brokerlist",
        "The brokers to assign the topics to, such as 0,1,2.",
    ),
    OptionSpec {
        name: "bootstrap-controller",
        argument: Argument::Optional(CONTROLLERS),
        about: "The controllers to connect to instead of brokers; only for --cancel and --list.",
    },
    flag("disable-rack-aware", "Disable rack-aware replica assignment."),
    with_argument(
        "throttle",
        "throttle",
        "Throttle replication between brokers to this many bytes per second; at least 1024.",
    ),
    with_argument(
        "replica-alter-log-dirs-throttle",
        "replicaAlterLogDirsThrottle",
        "Throttle moves between a broker's log directories to this many bytes per second.",
    ),
    with_argument("timeout", "timeout", "Milliseconds to wait for log directory moves to start."),
    flag(
        "additional",
        "Start even if other reassignments are active; also changes their throttle.",
    ),
    flag("preserve-throttles", "Do not change the throttles."),
    flag(
        "disallow-replication-factor-change",
        "Reject reassignments that change the replication factor.",
    ),
];

const ACTIONS: [&str; 5] = ["generate", "execute", "verify", "cancel", "list"];

const EXISTING: &str = "Cannot execute because there is an existing partition assignment.  Use --additional to \
                        override this and create a new partition assignment in addition to the existing one. \
                        The --additional flag can also be used to change the throttle by resubmitting the \
                        current reassignment.";

/// Runs the tool.
pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments).map_err(|text| option_exception(&text))?;
    help_or_version(&options, "This tool helps to move topic partitions between replicas.")?;
    let action = check(&options).map_err(EarlyExit::Usage)?;
    let done = act(action, &options).await;
    done.map_err(|exit| exit.caught(|message, _| EarlyExit::stdout(format!("Error: {message}"))))
}

fn check(options: &Options) -> Result<&'static str, String> {
    let action = match options.count(&ACTIONS) {
        1 => ACTIONS.into_iter().find(|name| options.has(name)),
        _ => None,
    };
    let action = action.ok_or_else(|| {
        let all = ACTIONS.map(|name| format!("--{name}")).join(", ");
        format!("Command must include exactly one action: {all}")
    })?;
    let of_controllers = options.has("bootstrap-controller");
    match (options.has("bootstrap-server"), of_controllers) {
        (true, true) => {
            let text = "Please don't specify both --bootstrap-server and --bootstrap-controller";
            return Err(text.to_owned());
        }
        (false, false) => {
            let text = "Please specify either --bootstrap-server or --bootstrap-controller";
            return Err(text.to_owned());
        }
        _ => {}
    }
    let file = "reassignment-json-file";
    let (required, permitted): (&[&str], &[&str]) = match action {
        "verify" => (&[file], &["preserve-throttles"]),
        "generate" => (&["topics-to-move-json-file", "broker-list"], &["disable-rack-aware"]),
        "execute" => (
            &[file],
            &[
                "additional",
                "throttle",
                "replica-alter-log-dirs-throttle",
                "timeout",
                "disallow-replication-factor-change",
            ],
        ),
        "cancel" => (&[file], &["preserve-throttles", "timeout"]),
        _ => (&[], &[]),
    };
    options.require(required)?;
    let asks_controllers = ["cancel", "list"].contains(&action);
    let server = if of_controllers && asks_controllers {
        "bootstrap-controller"
    } else {
        "bootstrap-server"
    };
    let names: Vec<&str> = OPTIONS.iter().map(|known| known.name).collect();
    let fits = |name: &&str| {
        *name == action
            || [server, "command-config"].contains(name)
            || required.contains(name)
            || permitted.contains(name)
    };
    match options.in_order(&names).into_iter().find(|name| !fits(name)) {
        Some(name) => Err(format!("Option \"[{name}]\" can't be used with action \"[{action}]\"")),
        None => Ok(action),
    }
}

async fn act(action: &str, options: &Options) -> ToolResult<()> {
    let properties = Properties::of_file(options.one("command-config")?)?;
    let of_controllers = options.has("bootstrap-controller");
    let server = if of_controllers { "bootstrap-controller" } else { "bootstrap-server" };
    let bootstrap = options.one(server)?.unwrap_or_default();
    let admin = admin_of(bootstrap, of_controllers, &properties, "reassign-partitions-tool")?;
    let file = options.one("reassignment-json-file")?.unwrap_or_default();
    match action {
        "verify" => verify(&admin, &Plan::load(file)?, options).await,
        "generate" => generate(&admin, options).await,
        "execute" => {
            let plan = Plan::load(file)?;
            plan.check()?;
            execute(&admin, plan, options).await
        }
        "cancel" => cancel(&admin, &Plan::load(file)?, options).await,
        _ => list_all(&admin).await,
    }
}

async fn verify(admin: &Admin, plan: &Plan, options: &Options) -> ToolResult<()> {
    let current = reassignments(admin, None).await?;
    let mut lines = vec!["Status of partition reassignment:".to_owned()];
    let mut targets: Vec<&(TopicPartition, Vec<i32>)> = plan.partitions.iter().collect();
    targets.sort();
    for (of, target) in targets {
        if current.iter().any(|moving| moving.partition == *of) {
            lines.push(format!("Reassignment of partition {of} is still in progress."));
            continue;
        }
        let replicas = replicas_now(admin, of).await?;
        lines.push(if replicas == *target {
            format!("Reassignment of partition {of} is completed.")
        } else {
            let (now, target) = (comma(replicas), comma(target.iter().copied()));
            format!(
                "There is no active reassignment of partition {of}, but replica set is {now} \
                 rather than {target}."
            )
        });
    }
    print_line(&lines.join("\n"));
    let moving = dirs::verify(admin, &plan.dirs).await?;
    if current.is_empty() && !moving && !options.has("preserve-throttles") {
        throttles::clear(admin, plan).await?;
    }
    Ok(())
}

/// The current replicas of a partition; empty if it does not exist.
async fn replicas_now(admin: &Admin, of: &TopicPartition) -> ToolResult<Vec<i32>> {
    let Some(topic) = topic(admin, &of.topic).await? else { return Ok(Vec::new()) };
    let count = topic.partitions.len();
    let index = usize::try_from(of.partition.0).unwrap_or(usize::MAX);
    match topic.partitions.get(index) {
        Some(found) => Ok(found.replicas.iter().map(|id| id.to_wire()).collect()),
        None if index == count => Err(EarlyExit::Exception {
            class: "java.lang.IndexOutOfBoundsException".to_owned(),
            message: format!("Index {index} out of bounds for length {count}"),
        }),
        None => Ok(Vec::new()),
    }
}

async fn topic(admin: &Admin, name: &str) -> ToolResult<Option<TopicMetadata>> {
    match admin.client().refreshed_topic(name, false).await {
        Ok(topic) => Ok(Some(topic)),
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => Ok(None),
        Err(error) => Err(EarlyExit::of_future(error)),
    }
}

/// The replicas of each partition of a topic. If the topic does not exist, prints hints for the missing topics among
/// `all` and fails.
async fn replicas_of(
    admin: &Admin,
    name: &str,
    all: &BTreeSet<&str>,
) -> ToolResult<BTreeMap<TopicPartition, Vec<i32>>> {
    let Some(topic) = topic(admin, name).await? else {
        hint_missing(admin.client(), all.iter().copied()).await;
        return Err(unknown(format!("Topic {name} not found.")));
    };
    let partitions = topic.partitions.into_iter().map(|one| {
        let replicas = one.replicas.iter().map(|id| id.to_wire()).collect();
        (TopicPartition::new(name, one.index), replicas)
    });
    Ok(partitions.collect())
}

fn unknown(message: String) -> EarlyExit {
    EarlyExit::kafka(ErrorCode::UnknownTopicOrPartition, message).in_future()
}

/// Live brokers with their racks.
async fn live(admin: &Admin) -> ToolResult<BTreeMap<i32, Option<String>>> {
    let cluster = admin.describe_cluster().await.map_err(EarlyExit::of_future)?;
    let nodes = cluster.brokers.into_iter().filter(|node| !node.fenced);
    Ok(nodes.map(|node| (node.id.to_wire(), node.rack)).collect())
}

/// The current log directories of these partitions' replicas on live brokers.
async fn directories(
    admin: &Admin,
    partitions: &BTreeMap<TopicPartition, Vec<i32>>,
    live: &BTreeMap<i32, Option<String>>,
) -> ToolResult<BTreeMap<Replica, String>> {
    let replicas = partitions.iter().flat_map(|(of, brokers)| {
        let live = brokers.iter().filter(|id| live.contains_key(id));
        live.map(|id| Replica { broker: *id, of: of.clone() })
    });
    dirs::current(admin, &replicas.collect()).await
}

async fn generate(admin: &Admin, options: &Options) -> ToolResult<()> {
    let path = options.one("topics-to-move-json-file")?.unwrap_or_default();
    let brokers = options.one("broker-list")?.unwrap_or_default().split(',').map(|word| {
        word.parse::<i32>().map_err(|_| EarlyExit::Exception {
            class: "java.lang.NumberFormatException".to_owned(),
            message: format!("For input string: \"{word}\""),
        })
    });
    let brokers: Vec<i32> = brokers.collect::<ToolResult<_>>()?;
    let twice: Vec<i32> = plan::twice(brokers.iter()).into_iter().copied().collect();
    if !twice.is_empty() {
        let list = plan::shown(&twice);
        return Err(failed(format!("Broker list contains duplicate entries: {list}")));
    }
    let topics = plan::topics(path)?;
    let twice: Vec<&str> = plan::twice(topics.iter()).into_iter().map(String::as_str).collect();
    if !twice.is_empty() {
        let list = twice.join(", ");
        return Err(failed(format!(
            "List of topics to reassign contains duplicate entries: [{list}]"
        )));
    }
    let live = live(admin).await?;
    let mut current = BTreeMap::new();
    for topic in &topics {
        let all = topics.iter().map(String::as_str).collect();
        current.extend(replicas_of(admin, topic, &all).await?);
    }
    let directories = directories(admin, &current, &live).await?;
    let usable = usable(&live, &brokers, !options.has("disable-rack-aware"))?;
    let mut proposed = BTreeMap::new();
    for topic in &topics {
        proposed.extend(propose(topic, &current, &usable)?);
    }
    let current = plan::format(&current, &directories);
    print_line(&format!("Current partition replica assignment\n{current}\n"));
    let proposed = plan::format(&proposed, &BTreeMap::new());
    print_line(&format!("Proposed partition reassignment configuration\n{proposed}"));
    Ok(())
}

type Racks = Vec<(NodeId, Option<String>)>;

/// The given brokers that are live. Fails if only some of them have a rack.
fn usable(live: &BTreeMap<i32, Option<String>>, brokers: &[i32], racks: bool) -> ToolResult<Racks> {
    let found = live.iter().filter(|(id, _)| brokers.contains(id));
    let usable: Racks = found
        .filter_map(|(id, rack)| Some((NodeId::from_wire(*id)?, rack.clone().filter(|_| racks))))
        .collect();
    let without = usable.iter().filter(|(_, rack)| rack.is_none()).count();
    if racks && without != 0 && without != usable.len() {
        return Err(operation(
            "Not all brokers have rack information. Add --disable-rack-aware in command line to make \
             replica assignment without rack information.",
        ));
    }
    Ok(usable)
}

/// Proposes new replicas for a topic's partitions, using the first partition's replication factor.
fn propose(
    topic: &str,
    current: &BTreeMap<TopicPartition, Vec<i32>>,
    usable: &Racks,
) -> ToolResult<Vec<(TopicPartition, Vec<i32>)>> {
    let replicas: Vec<usize> =
        current.iter().filter(|(of, _)| of.topic == topic).map(|(_, ids)| ids.len()).collect();
    let factor = replicas.first().and_then(|first| i16::try_from(*first).ok()).unwrap_or_default();
    let drawn = u128::from_be_bytes(ottla_console::random_uuid()?.bytes());
    let part = |bits: u32| u64::try_from(drawn >> bits & 0xffff_ffff).unwrap_or_default();
    let seed = [96, 64, 32, 0].map(part);
    let placed = propose_replicas(usable, replicas.len(), factor, seed)
        .map_err(|why| EarlyExit::kafka(ErrorCode::InvalidReplicationFactor, why))?;
    let placed = (0..).zip(placed).map(|(at, ids)| {
        let ids = ids.iter().map(|id| id.to_wire()).collect();
        (TopicPartition::new(topic, PartitionIndex(at)), ids)
    });
    Ok(placed.collect())
}

async fn execute(admin: &Admin, plan: Plan, options: &Options) -> ToolResult<()> {
    let limit = options.number::<i64>("throttle")?.filter(|rate| *rate >= 0);
    let of_dirs = options.number::<i64>("replica-alter-log-dirs-throttle")?;
    let of_dirs = of_dirs.filter(|rate| *rate >= 0);
    let patience = patience(options)?;
    let under_way = reassignments(admin, None).await?;
    if !under_way.is_empty() && !options.has("additional") {
        return Err(ended(EXISTING));
    }
    let live = live(admin).await?;
    let mut brokers: Vec<i32> = plan
        .partitions
        .iter()
        .flat_map(|(_, ids)| ids)
        .copied()
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect();
    hash_order_by(&mut brokers, 16, |id| id.cast_unsigned());
    if let Some(unknown) = brokers.iter().find(|id| !live.contains_key(id)) {
        return Err(failed(format!("Unknown broker id {unknown}")));
    }
    let mut current = BTreeMap::new();
    for topic in plan.topics() {
        current.extend(replicas_of(admin, topic, &plan.topics()).await?);
    }
    let targets: BTreeMap<TopicPartition, Vec<i32>> = plan.partitions.iter().cloned().collect();
    let missing: Vec<String> =
        targets.keys().filter(|of| !current.contains_key(of)).map(ToString::to_string).collect();
    if !missing.is_empty() {
        return Err(unknown(format!("Unable to find partition: {}", missing.join(", "))));
    }
    current.retain(|of, _| targets.contains_key(of));
    let directories = directories(admin, &current, &live).await?;
    let now = plan::format(&current, &directories);
    print_line(&format!(
        "Current partition replica assignment\n\n{now}\n\nSave this to use as the \
         --reassignment-json-file option during rollback"
    ));
    if limit.is_some() || of_dirs.is_some() {
        print_line(
            "Warning: You must run --verify periodically, until the reassignment completes, to ensure the \
             throttle is removed.",
        );
    }
    if let Some(rate) = limit {
        throttles::limit_brokers(admin, &plan, &under_way, &current, rate).await?;
    }
    if let Some(rate) = of_dirs {
        throttles::limit_directories(admin, &plan, rate).await?;
    }
    let wanted = targets.iter().map(|(of, ids)| {
        let ids = ids.iter().filter_map(|id| NodeId::from_wire(*id)).collect();
        (of.clone(), Some(ids))
    });
    let factor_may_change = !options.has("disallow-replication-factor-change");
    let outcomes = admin.alter_reassignments(&wanted.collect::<Vec<_>>(), factor_may_change).await;
    let refused = refused(outcomes.map_err(EarlyExit::of_future)?);
    if !refused.is_empty() {
        return Err(ended(format!("Error reassigning partition(s):\n{}", refused.join("\n"))));
    }
    let plural = if targets.len() == 1 { "" } else { "s" };
    let list = list(targets.keys());
    print_line(&format!("Successfully started partition reassignment{plural} for {list}"));
    if plan.dirs.is_empty() {
        return Ok(());
    }
    dirs::begin(admin, plan.dirs, patience).await
}

async fn cancel(admin: &Admin, plan: &Plan, options: &Options) -> ToolResult<()> {
    let patience = patience(options)?;
    let asked: BTreeSet<TopicPartition> =
        plan.partitions.iter().map(|(of, _)| of.clone()).collect();
    let asked: Vec<TopicPartition> = asked.into_iter().collect();
    let moving = reassignments(admin, Some(&asked)).await?;
    if moving.is_empty() {
        print_line("None of the specified partition reassignments are active.");
    } else {
        let plural = if moving.len() == 1 { "" } else { "s" };
        let given_up: Vec<_> = moving.iter().map(|one| (one.partition.clone(), None)).collect();
        let outcomes = admin.alter_reassignments(&given_up, true).await;
        let refused = refused(outcomes.map_err(EarlyExit::of_future)?);
        if !refused.is_empty() {
            let plural = if refused.len() == 1 { "" } else { "s" };
            let lines = refused.join("\n");
            return Err(ended(format!(
                "Error cancelling partition reassignment{plural} for:\n{lines}"
            )));
        }
        let list = list(moving.iter().map(|one| &one.partition));
        print_line(&format!("Successfully cancelled partition reassignment{plural} for: {list}"));
    }
    let back = dirs::moving(admin, &plan.dirs).await?;
    if back.is_empty() {
        print_bytes(b"None of the specified partition moves are active.");
    } else {
        dirs::begin(admin, back, patience).await?;
    }
    if !options.has("preserve-throttles") {
        throttles::clear(admin, plan).await?;
    }
    Ok(())
}

async fn list_all(admin: &Admin) -> ToolResult<()> {
    let moving = reassignments(admin, None).await?;
    if moving.is_empty() {
        print_line("No partition reassignments found.");
        return Ok(());
    }
    let lines = moving.iter().map(|one| {
        let part = |name: &str, ids: &[NodeId]| match ids {
            [] => String::new(),
            ids => format!(" {name}: {}.", comma(ids.iter().map(|id| id.to_wire()))),
        };
        let replicas = comma(one.replicas.iter().map(|id| id.to_wire()));
        let (adding, removing) = (part("adding", &one.adding), part("removing", &one.removing));
        format!("{}: replicas: {replicas}.{adding}{removing}", one.partition)
    });
    let lines: Vec<String> = lines.collect();
    print_line(&format!("Current partition reassignments:\n{}", lines.join("\n")));
    Ok(())
}

async fn reassignments(
    admin: &Admin,
    of: Option<&[TopicPartition]>,
) -> ToolResult<Vec<Reassignment>> {
    admin.list_reassignments(of).await.map_err(EarlyExit::of_future)
}

fn patience(options: &Options) -> ToolResult<Duration> {
    let millis = options.number::<i64>("timeout")?.unwrap_or(10_000);
    Ok(Duration::from_millis(millis.try_into().unwrap_or(0)))
}

/// One error line per rejected partition.
fn refused(outcomes: Vec<PartitionOutcome>) -> Vec<String> {
    let mut refused: Vec<(TopicPartition, String)> = outcomes
        .into_iter()
        .filter_map(|(of, result)| Some((of, EarlyExit::from(result.err()?).text())))
        .collect();
    refused.sort();
    refused.into_iter().map(|(of, why)| format!("{of}: {why}")).collect()
}

/// An error that the tool prints without the "Error: " prefix.
fn ended(text: impl Into<String>) -> EarlyExit {
    EarlyExit::stdout(text)
}

fn failed(message: impl Into<String>) -> EarlyExit {
    let class = "org.apache.kafka.tools.AdminCommandFailedException".to_owned();
    EarlyExit::Exception { class, message: message.into() }
}

fn comma(ids: impl IntoIterator<Item = i32>) -> String {
    ids.into_iter().map(|id| id.to_string()).collect::<Vec<_>>().join(",")
}

fn list<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}
