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

use crate::connect::{Properties, admin_for_brokers_or_controllers};
use crate::early_exit::{EarlyExit, ToolResult, option_exception};
use crate::handle_help_or_version;
use crate::java::{HASH_MAP_CAPACITY, sort_in_hash_map_order_by};
use crate::joptsimple::{ArgumentKind, OptionSpec, Options, flag, option_with_argument};
use crate::json_file::admin_operation_exception;
use crate::missing_topics::hint_missing_topics;
use crate::output::{print_bytes, print_line};
use plan::{ReassignmentPlan, Replica};

const SERVERS: &str = "Server(s) to use for bootstrapping";
const CONTROLLERS: &str = "bootstrap controller to connect to";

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
        argument: ArgumentKind::Optional(SERVERS),
        about: "The brokers to connect to.",
    },
    option_with_argument(
        "command-config",
        "Admin client property file",
        "A properties file with admin client configs.",
    ),
    option_with_argument(
        "reassignment-json-file",
        "manual assignment json file path",
        "A file such as {\"partitions\": [{\"topic\": \"foo\", \"partition\": 1, \"replicas\": [1, 2], \
         \"log_dirs\": [\"any\", \"/data\"]}], \"version\": 1}; log_dirs may be left out.",
    ),
    option_with_argument(
        "topics-to-move-json-file",
        "topics to reassign json file path",
        "A file such as {\"topics\": [{\"topic\": \"foo\"}], \"version\": 1}.",
    ),
    option_with_argument(
        "broker-list",
        "brokerlist",
        "The brokers to assign the topics to, such as 0,1,2.",
    ),
    OptionSpec {
        name: "bootstrap-controller",
        argument: ArgumentKind::Optional(CONTROLLERS),
        about: "The controllers to connect to instead of brokers; only for --cancel and --list.",
    },
    flag("disable-rack-aware", "Disable rack-aware replica assignment."),
    option_with_argument(
        "throttle",
        "throttle",
        "Throttle replication between brokers to this many bytes per second; at least 1024.",
    ),
    option_with_argument(
        "replica-alter-log-dirs-throttle",
        "replicaAlterLogDirsThrottle",
        "Throttle moves between a broker's log directories to this many bytes per second.",
    ),
    option_with_argument(
        "timeout",
        "timeout",
        "Milliseconds to wait for log directory moves to start.",
    ),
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

const EXISTING_REASSIGNMENT_ERROR: &str = "Cannot execute because there is an existing partition assignment.  Use --additional to \
                        override this and create a new partition assignment in addition to the existing one. \
                        The --additional flag can also be used to change the throttle by resubmitting the \
                        current reassignment.";

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments).map_err(|text| option_exception(&text))?;
    handle_help_or_version(&options, "This tool helps to move topic partitions between replicas.")?;
    let action = check_options(&options).map_err(EarlyExit::Usage)?;
    let result = run_action(action, &options).await;
    result.map_err(|exit| {
        exit.catch(|message, _| EarlyExit::fail_with_stdout(format!("Error: {message}")))
    })
}

fn check_options(options: &Options) -> Result<&'static str, String> {
    let action = match options.count(&ACTIONS) {
        1 => ACTIONS.into_iter().find(|name| options.has(name)),
        _ => None,
    };
    let action = action.ok_or_else(|| {
        let all = ACTIONS.map(|name| format!("--{name}")).join(", ");
        format!("Command must include exactly one action: {all}")
    })?;

    match (options.has("bootstrap-server"), options.has("bootstrap-controller")) {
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

    check_options_for_action(options, action)?;
    Ok(action)
}

/// Checks that the action has its required options, and no options that it does not use.
fn check_options_for_action(options: &Options, action: &str) -> Result<(), String> {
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
        // The remaining action is `list`.
        _ => (&[], &[]),
    };
    options.require(required)?;

    let supports_controllers = ["cancel", "list"].contains(&action);
    let server = if options.has("bootstrap-controller") && supports_controllers {
        "bootstrap-controller"
    } else {
        "bootstrap-server"
    };
    let names: Vec<&str> = OPTIONS.iter().map(|spec| spec.name).collect();
    let is_allowed = |name: &&str| {
        *name == action
            || [server, "command-config"].contains(name)
            || required.contains(name)
            || permitted.contains(name)
    };

    match options.present_in_order(&names).into_iter().find(|name| !is_allowed(name)) {
        Some(name) => Err(format!("Option \"[{name}]\" can't be used with action \"[{action}]\"")),
        None => Ok(()),
    }
}

async fn run_action(action: &str, options: &Options) -> ToolResult<()> {
    let properties = Properties::load_optional(options.value("command-config")?)?;
    let use_controllers = options.has("bootstrap-controller");
    let server = if use_controllers { "bootstrap-controller" } else { "bootstrap-server" };
    let bootstrap = options.value(server)?.unwrap_or_default();
    let admin = admin_for_brokers_or_controllers(
        bootstrap,
        use_controllers,
        &properties,
        "reassign-partitions-tool",
    )?;

    let file = options.value("reassignment-json-file")?.unwrap_or_default();
    match action {
        "verify" => verify(&admin, &ReassignmentPlan::load(file)?, options).await,
        "generate" => generate(&admin, options).await,
        "execute" => {
            let plan = ReassignmentPlan::load(file)?;
            plan.check()?;
            execute(&admin, plan, options).await
        }
        "cancel" => cancel(&admin, &ReassignmentPlan::load(file)?, options).await,
        _ => print_reassignments(&admin).await,
    }
}

/// Prints the status of each reassignment and log directory move, and clears the throttles once none is in progress.
async fn verify(admin: &Admin, plan: &ReassignmentPlan, options: &Options) -> ToolResult<()> {
    let active = active_reassignments(admin, None).await?;

    let mut lines = vec!["Status of partition reassignment:".to_owned()];
    let mut targets: Vec<&(TopicPartition, Vec<i32>)> = plan.partitions.iter().collect();
    targets.sort();
    for (partition, target) in targets {
        if active.iter().any(|ongoing| ongoing.partition == *partition) {
            lines.push(format!("Reassignment of partition {partition} is still in progress."));
            continue;
        }

        let locate = |exit| plan.locate(exit, |name, _| name == partition);
        let replicas = current_replicas(admin, partition, locate).await?;
        if replicas == *target {
            lines.push(format!("Reassignment of partition {partition} is completed."));
            continue;
        }

        let actual = join_ids(replicas);
        let target = join_ids(target.iter().copied());
        lines.push(format!(
            "There is no active reassignment of partition {partition}, but replica set is {actual} \
             rather than {target}."
        ));
    }
    print_line(&lines.join("\n"));

    let is_moving_dirs = dirs::print_move_statuses(admin, &plan.dirs).await?;
    if active.is_empty() && !is_moving_dirs && !options.has("preserve-throttles") {
        throttles::clear(admin, plan).await?;
    }
    Ok(())
}

/// The current replicas of a partition; empty if it does not exist.
async fn current_replicas(
    admin: &Admin,
    partition: &TopicPartition,
    locate: impl Fn(EarlyExit) -> EarlyExit,
) -> ToolResult<Vec<i32>> {
    let Some(topic) = topic_metadata(admin, &partition.topic, &locate).await? else {
        return Ok(Vec::new());
    };
    let count = topic.partitions.len();
    let index = usize::try_from(partition.partition.0).unwrap_or(usize::MAX);
    match topic.partitions.get(index) {
        Some(found) => Ok(found.replicas.iter().map(|id| id.to_wire()).collect()),
        None if index == count => Err(locate(EarlyExit::Exception {
            class: "java.lang.IndexOutOfBoundsException".to_owned(),
            message: format!("Index {index} out of bounds for length {count}"),
        })),
        None => Ok(Vec::new()),
    }
}

/// `locate` adds the line that names the topic to an error about that topic.
async fn topic_metadata(
    admin: &Admin,
    name: &str,
    locate: impl Fn(EarlyExit) -> EarlyExit,
) -> ToolResult<Option<TopicMetadata>> {
    match admin.client().refreshed_topic(name, false).await {
        Ok(topic_metadata) => Ok(Some(topic_metadata)),
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => Ok(None),
        Err(error) if error.code() == Some(ErrorCode::InvalidTopicException) => {
            Err(locate(EarlyExit::execution_exception(error)))
        }
        Err(error) => Err(EarlyExit::execution_exception(error)),
    }
}

/// The replicas of each partition of topic `name`. If it does not exist, fails after printing a hint for every missing
/// topic in `all_topics`, so that the user sees all misspellings at once.
async fn topic_assignment(
    admin: &Admin,
    name: &str,
    all_topics: &BTreeSet<&str>,
    locate: impl Fn(EarlyExit) -> EarlyExit,
) -> ToolResult<BTreeMap<TopicPartition, Vec<i32>>> {
    let Some(topic) = topic_metadata(admin, name, &locate).await? else {
        hint_missing_topics(admin.client(), all_topics.iter().copied()).await;
        return Err(locate(unknown_topic_or_partition(format!("Topic {name} not found."))));
    };
    let partitions = topic.partitions.into_iter().map(|partition| {
        let replicas = partition.replicas.iter().map(|id| id.to_wire()).collect();
        (TopicPartition::new(name, partition.index), replicas)
    });
    Ok(partitions.collect())
}

fn unknown_topic_or_partition(message: String) -> EarlyExit {
    EarlyExit::from_error_code(ErrorCode::UnknownTopicOrPartition, message)
        .wrap_in_execution_exception()
}

/// Live brokers with their racks.
async fn live_brokers(admin: &Admin) -> ToolResult<BTreeMap<i32, Option<String>>> {
    let cluster = admin.describe_cluster().await.map_err(EarlyExit::execution_exception)?;
    let nodes = cluster.brokers.into_iter().filter(|node| !node.fenced);
    Ok(nodes.map(|node| (node.id.to_wire(), node.rack)).collect())
}

/// The current log directories of these partitions' replicas on live brokers.
async fn replica_directories(
    admin: &Admin,
    partitions: &BTreeMap<TopicPartition, Vec<i32>>,
    live: &BTreeMap<i32, Option<String>>,
) -> ToolResult<BTreeMap<Replica, String>> {
    let replicas = partitions.iter().flat_map(|(partition, brokers)| {
        let live = brokers.iter().filter(|id| live.contains_key(id));
        live.map(|id| Replica { broker: *id, partition: partition.clone() })
    });
    dirs::current_dirs(admin, &replicas.collect()).await
}

async fn generate(admin: &Admin, options: &Options) -> ToolResult<()> {
    let path = options.value("topics-to-move-json-file")?.unwrap_or_default();
    let brokers = parse_broker_list(options.value("broker-list")?.unwrap_or_default())?;
    let (topics, file) = plan::read_topics_to_move(path)?;
    let live = live_brokers(admin).await?;

    let mut current = BTreeMap::new();
    let all = topics.iter().map(String::as_str).collect();
    for (element, topic) in topics.iter().enumerate() {
        let locate = |exit| file.with_location(element, exit);
        current.extend(topic_assignment(admin, topic, &all, locate).await?);
    }

    let directories = replica_directories(admin, &current, &live).await?;
    let usable = usable_brokers(&live, &brokers, !options.has("disable-rack-aware"))?;
    let mut proposed = BTreeMap::new();
    for topic in &topics {
        proposed.extend(propose_assignment(topic, &current, &usable)?);
    }

    let current = plan::to_json(&current, &directories);
    print_line(&format!("Current partition replica assignment\n{current}\n"));
    let proposed = plan::to_json(&proposed, &BTreeMap::new());
    print_line(&format!("Proposed partition reassignment configuration\n{proposed}"));
    Ok(())
}

fn parse_broker_list(text: &str) -> ToolResult<Vec<i32>> {
    let brokers = text.split(',').map(|item| {
        item.parse::<i32>().map_err(|_| EarlyExit::Exception {
            class: "java.lang.NumberFormatException".to_owned(),
            message: format!("For input string: \"{item}\""),
        })
    });
    let brokers: Vec<i32> = brokers.collect::<ToolResult<_>>()?;

    let duplicates: Vec<i32> = plan::duplicates(brokers.iter()).into_iter().copied().collect();
    if !duplicates.is_empty() {
        let list = plan::format_ids(&duplicates);
        return Err(command_failed(format!("Broker list contains duplicate entries: {list}")));
    }
    Ok(brokers)
}

type BrokerRacks = Vec<(NodeId, Option<String>)>;

/// The live brokers among `brokers`, with their racks. If `rack_aware` is set, fails when only some have a rack.
fn usable_brokers(
    live: &BTreeMap<i32, Option<String>>,
    brokers: &[i32],
    rack_aware: bool,
) -> ToolResult<BrokerRacks> {
    let found = live.iter().filter(|(id, _)| brokers.contains(id));
    let usable_brokers: BrokerRacks = found
        .filter_map(|(id, rack)| {
            let id = NodeId::from_wire(*id)?;
            let rack = if rack_aware { rack.clone() } else { None };
            Some((id, rack))
        })
        .collect();

    let without_rack = usable_brokers.iter().filter(|(_, rack)| rack.is_none()).count();
    if rack_aware && without_rack != 0 && without_rack != usable_brokers.len() {
        return Err(admin_operation_exception(
            "Not all brokers have rack information. Add --disable-rack-aware in command line to make \
             replica assignment without rack information.",
        ));
    }
    Ok(usable_brokers)
}

/// Proposes new replicas for a topic's partitions, using the first partition's replication factor.
fn propose_assignment(
    topic: &str,
    current: &BTreeMap<TopicPartition, Vec<i32>>,
    usable: &BrokerRacks,
) -> ToolResult<Vec<(TopicPartition, Vec<i32>)>> {
    let replicas: Vec<usize> = current
        .iter()
        .filter(|(partition, _)| partition.topic == topic)
        .map(|(_, ids)| ids.len())
        .collect();

    let factor = replicas.first().and_then(|first| i16::try_from(*first).ok()).unwrap_or_default();
    let random = u128::from_be_bytes(ottla_cli_support::random_uuid()?.bytes());
    let part = |bits: u32| u64::try_from(random >> bits & 0xffff_ffff).unwrap_or_default();
    let seed = [96, 64, 32, 0].map(part);

    let placed = propose_replicas(usable, replicas.len(), factor, seed).map_err(|reason| {
        EarlyExit::from_error_code(ErrorCode::InvalidReplicationFactor, reason)
    })?;
    let placed = (0..).zip(placed).map(|(at, ids)| {
        let ids = ids.iter().map(|id| id.to_wire()).collect();
        (TopicPartition::new(topic, PartitionIndex(at)), ids)
    });
    Ok(placed.collect())
}

async fn execute(admin: &Admin, plan: ReassignmentPlan, options: &Options) -> ToolResult<()> {
    let broker_throttle = options.number::<i64>("throttle")?.filter(|rate| *rate >= 0);
    let log_dir_throttle = options.number::<i64>("replica-alter-log-dirs-throttle")?;
    let log_dir_throttle = log_dir_throttle.filter(|rate| *rate >= 0);
    let timeout = move_timeout(options)?;

    let active = active_reassignments(admin, None).await?;
    if !active.is_empty() && !options.has("additional") {
        return Err(unprefixed_error(EXISTING_REASSIGNMENT_ERROR));
    }

    let live = live_brokers(admin).await?;
    check_brokers_are_live(&plan, &live)?;

    let targets: BTreeMap<TopicPartition, Vec<i32>> = plan.partitions.iter().cloned().collect();
    let current = current_assignment(admin, &plan, &targets).await?;
    let directories = replica_directories(admin, &current, &live).await?;
    let current_json = plan::to_json(&current, &directories);
    print_line(&format!(
        "Current partition replica assignment\n\n{current_json}\n\nSave this to use as the \
         --reassignment-json-file option during rollback"
    ));

    if broker_throttle.is_some() || log_dir_throttle.is_some() {
        print_line(
            "Warning: You must run --verify periodically, until the reassignment completes, to ensure the \
             throttle is removed.",
        );
    }
    if let Some(rate) = broker_throttle {
        throttles::throttle_replication(admin, &plan, &active, &current, rate).await?;
    }
    if let Some(rate) = log_dir_throttle {
        throttles::throttle_log_dir_moves(admin, &plan, rate).await?;
    }

    let factor_may_change = !options.has("disallow-replication-factor-change");
    start_reassignments(admin, &targets, factor_may_change).await?;
    if plan.dirs.is_empty() {
        return Ok(());
    }
    dirs::start_moves(admin, plan.dirs, timeout).await
}

fn check_brokers_are_live(
    plan: &ReassignmentPlan,
    live: &BTreeMap<i32, Option<String>>,
) -> ToolResult<()> {
    let mut brokers: Vec<i32> = plan
        .partitions
        .iter()
        .flat_map(|(_, ids)| ids)
        .copied()
        .collect::<BTreeSet<_>>()
        .into_iter()
        .collect();
    sort_in_hash_map_order_by(&mut brokers, HASH_MAP_CAPACITY, |id| id.cast_unsigned());
    if let Some(unknown) = brokers.iter().find(|id| !live.contains_key(id)) {
        let exit = command_failed(format!("Unknown broker id {unknown}"));
        return Err(plan.locate(exit, |_, replicas| replicas.contains(unknown)));
    }
    Ok(())
}

/// The current replicas of the partitions in `targets`. Fails if one of them does not exist.
async fn current_assignment(
    admin: &Admin,
    plan: &ReassignmentPlan,
    targets: &BTreeMap<TopicPartition, Vec<i32>>,
) -> ToolResult<BTreeMap<TopicPartition, Vec<i32>>> {
    let mut current = BTreeMap::new();
    let topics = plan.topics();
    for topic in &topics {
        let locate = |exit| plan.locate(exit, |partition, _| partition.topic == *topic);
        current.extend(topic_assignment(admin, topic, &topics, locate).await?);
    }

    let missing: Vec<String> = targets
        .keys()
        .filter(|partition| !current.contains_key(partition))
        .map(ToString::to_string)
        .collect();
    if !missing.is_empty() {
        let message = format!("Unable to find partition: {}", missing.join(", "));
        let exit = unknown_topic_or_partition(message);
        return Err(plan.locate(exit, |partition, _| !current.contains_key(partition)));
    }

    current.retain(|partition, _| targets.contains_key(partition));
    Ok(current)
}

async fn start_reassignments(
    admin: &Admin,
    targets: &BTreeMap<TopicPartition, Vec<i32>>,
    factor_may_change: bool,
) -> ToolResult<()> {
    let requested = targets.iter().map(|(partition, ids)| {
        let ids = ids.iter().filter_map(|id| NodeId::from_wire(*id)).collect();
        (partition.clone(), Some(ids))
    });
    let outcomes =
        admin.alter_reassignments(&requested.collect::<Vec<_>>(), factor_may_change).await;
    let errors = partition_errors(outcomes.map_err(EarlyExit::execution_exception)?);
    if !errors.is_empty() {
        return Err(unprefixed_error(format!(
            "Error reassigning partition(s):\n{}",
            errors.join("\n")
        )));
    }

    let plural = if targets.len() == 1 { "" } else { "s" };
    let list = comma_separated(targets.keys());
    print_line(&format!("Successfully started partition reassignment{plural} for {list}"));
    Ok(())
}

async fn cancel(admin: &Admin, plan: &ReassignmentPlan, options: &Options) -> ToolResult<()> {
    let timeout = move_timeout(options)?;
    let requested: BTreeSet<TopicPartition> =
        plan.partitions.iter().map(|(partition, _)| partition.clone()).collect();
    let requested: Vec<TopicPartition> = requested.into_iter().collect();
    let active = active_reassignments(admin, Some(&requested)).await?;

    if active.is_empty() {
        print_line("None of the specified partition reassignments are active.");
    } else {
        cancel_reassignments(admin, &active).await?;
    }

    // A log directory move is cancelled by moving the replica back to its source.
    let reverse_moves = dirs::active_move_sources(admin, &plan.dirs).await?;
    if reverse_moves.is_empty() {
        print_bytes(b"None of the specified partition moves are active.");
    } else {
        dirs::start_moves(admin, reverse_moves, timeout).await?;
    }

    if !options.has("preserve-throttles") {
        throttles::clear(admin, plan).await?;
    }
    Ok(())
}

async fn cancel_reassignments(admin: &Admin, active: &[Reassignment]) -> ToolResult<()> {
    // A target of `None` cancels the reassignment.
    let cancellations: Vec<_> =
        active.iter().map(|reassignment| (reassignment.partition.clone(), None)).collect();
    let factor_may_change = true;
    let outcomes = admin.alter_reassignments(&cancellations, factor_may_change).await;
    let errors = partition_errors(outcomes.map_err(EarlyExit::execution_exception)?);
    if !errors.is_empty() {
        let plural = if errors.len() == 1 { "" } else { "s" };
        let lines = errors.join("\n");
        return Err(unprefixed_error(format!(
            "Error cancelling partition reassignment{plural} for:\n{lines}"
        )));
    }

    let plural = if active.len() == 1 { "" } else { "s" };
    let list = comma_separated(active.iter().map(|reassignment| &reassignment.partition));
    print_line(&format!("Successfully cancelled partition reassignment{plural} for: {list}"));
    Ok(())
}

async fn print_reassignments(admin: &Admin) -> ToolResult<()> {
    let active = active_reassignments(admin, None).await?;
    if active.is_empty() {
        print_line("No partition reassignments found.");
        return Ok(());
    }
    let lines = active.iter().map(|reassignment| {
        let part = |name: &str, ids: &[NodeId]| match ids {
            [] => String::new(),
            ids => format!(" {name}: {}.", join_ids(ids.iter().map(|id| id.to_wire()))),
        };
        let replicas = join_ids(reassignment.replicas.iter().map(|id| id.to_wire()));
        let adding = part("adding", &reassignment.adding);
        let removing = part("removing", &reassignment.removing);
        format!("{}: replicas: {replicas}.{adding}{removing}", reassignment.partition)
    });
    let lines: Vec<String> = lines.collect();
    print_line(&format!("Current partition reassignments:\n{}", lines.join("\n")));
    Ok(())
}

async fn active_reassignments(
    admin: &Admin,
    partition: Option<&[TopicPartition]>,
) -> ToolResult<Vec<Reassignment>> {
    admin.list_reassignments(partition).await.map_err(EarlyExit::execution_exception)
}

fn move_timeout(options: &Options) -> ToolResult<Duration> {
    let millis = options.number::<i64>("timeout")?.unwrap_or(10_000);
    Ok(Duration::from_millis(millis.try_into().unwrap_or(0)))
}

/// One error line per rejected partition.
fn partition_errors(outcomes: Vec<PartitionOutcome>) -> Vec<String> {
    let mut partition_errors: Vec<(TopicPartition, String)> = outcomes
        .into_iter()
        .filter_map(|(partition, result)| {
            Some((partition, EarlyExit::from(result.err()?).into_message()))
        })
        .collect();
    partition_errors.sort();
    partition_errors
        .into_iter()
        .map(|(partition, reason)| format!("{partition}: {reason}"))
        .collect()
}

/// An error that the tool prints without the "Error: " prefix.
fn unprefixed_error(text: impl Into<String>) -> EarlyExit {
    EarlyExit::fail_with_stdout(text)
}

fn command_failed(message: impl Into<String>) -> EarlyExit {
    let class = "org.apache.kafka.tools.AdminCommandFailedException".to_owned();
    EarlyExit::Exception { class, message: message.into() }
}

fn join_ids(ids: impl IntoIterator<Item = i32>) -> String {
    ids.into_iter().map(|id| id.to_string()).collect::<Vec<_>>().join(",")
}

fn comma_separated<T: Display>(items: impl IntoIterator<Item = T>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(",")
}
