//! `kafka-log-dirs`.

use std::collections::BTreeSet;

use ottla_client::{LogDir, LogDirReplica};
use ottla_types::NodeId;
use serde_json::{Value, json};

use crate::connect::{Properties, admin};
use crate::early_exit::{EarlyExit, ToolResult, exception_class};
use crate::handle_help_or_version;
use crate::java::{
    HASH_MAP_CAPACITY, partition_hash, sort_in_hash_map_order, sort_in_hash_map_order_by,
};
use crate::joptsimple::{OptionSpec, Options, flag, option_with_argument};
use crate::output::print_line;

pub(super) const OPTIONS: &[OptionSpec] = &[
    option_with_argument("bootstrap-server", "server(s)", "REQUIRED: the brokers to connect to."),
    option_with_argument("command-config", "file", "A properties file with admin client configs."),
    flag("describe", "Describe log directories."),
    option_with_argument(
        "topic-list",
        "topics",
        "Comma-separated topics to include; all topics by default.",
    ),
    option_with_argument(
        "broker-list",
        "ids",
        "Comma-separated ids of the brokers to query; all brokers by default.",
    ),
];

const ABOUT: &str = "This tool helps to query log directory usage on the specified brokers.";

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments)?;
    handle_help_or_version(&options, ABOUT)?;
    options.require(&["bootstrap-server", "describe"]).map_err(EarlyExit::Usage)?;

    let properties = Properties::load_optional(options.value("command-config")?)?;
    let bootstrap = options.value("bootstrap-server")?.unwrap_or_default();
    let admin = admin(bootstrap, &properties, "log-dirs-tool")?;

    let topics = split_list(options.value("topic-list")?);
    let cluster = admin.describe_cluster().await?;
    let live = cluster.brokers.iter().filter(|node| !node.fenced).map(|node| node.id.to_wire());
    let live = int_hash_order(live.collect());
    let requested = parse_broker_ids(&split_list(options.value("broker-list")?))?;
    let missing: Vec<i32> = requested.iter().copied().filter(|id| !live.contains(id)).collect();
    if !missing.is_empty() {
        return Err(EarlyExit::fail_with_stderr(format!(
            "ERROR: The given brokers do not exist from --broker-list: {}. Current existent \
             brokers: {}",
            comma_separated(&missing),
            comma_separated(&live)
        )));
    }

    let selected = if requested.is_empty() { live } else { requested };
    print_line("Querying brokers for log directories information");
    let mut brokers = Vec::new();
    for id in &selected {
        let Some(node) = NodeId::from_wire(*id) else { continue };
        let mut directories = admin.describe_log_dirs(node).await?;
        let capacity = directories.len();
        sort_in_hash_map_order(&mut directories, capacity, |directory| &directory.path);
        let directories: Vec<Value> =
            directories.into_iter().map(|directory| to_json(directory, &topics)).collect();
        brokers.push(json!({"broker": id, "logDirs": directories}));
    }

    print_line(&format!(
        "Received log directory information from brokers {}",
        comma_separated(&selected)
    ));
    print_line(&json!({"brokers": brokers, "version": 1}).to_string());
    Ok(())
}

fn to_json(mut directory: LogDir, topics: &BTreeSet<String>) -> Value {
    let order = |replica: &LogDirReplica| partition_hash(&replica.topic, replica.partition);
    // Sort before and after filtering to match the order of Kafka's tool, which builds one hash map of all replicas and
    // then a second one of the requested replicas.
    let replicas = &mut directory.replicas;
    sort_in_hash_map_order_by(replicas, HASH_MAP_CAPACITY, order);
    replicas.retain(|replica| topics.is_empty() || topics.contains(&replica.topic));
    sort_in_hash_map_order_by(replicas, HASH_MAP_CAPACITY, order);

    let to_json = |replica: &LogDirReplica| {
        json!({
            "partition": format!("{}-{}", replica.topic, replica.partition),
            "size": replica.size_bytes,
            "offsetLag": replica.offset_lag,
            "isFuture": replica.is_future,
        })
    };

    let replicas: Vec<Value> = replicas.iter().map(to_json).collect();
    let error = directory.error.map(|rejection| exception_class(rejection.code));
    json!({"partitions": replicas, "error": error, "logDir": directory.path})
}

fn split_list(list: Option<&str>) -> BTreeSet<String> {
    let parts = list.unwrap_or_default().split(',').filter(|part| !part.is_empty());
    parts.map(str::to_owned).collect()
}

fn parse_broker_ids(items: &BTreeSet<String>) -> ToolResult<Vec<i32>> {
    let number = |item: &String| {
        item.parse().map_err(|_| EarlyExit::Exception {
            class: "java.lang.NumberFormatException".to_owned(),
            message: format!("For input string: \"{item}\""),
        })
    };
    let numbers: BTreeSet<i32> = items.iter().map(number).collect::<ToolResult<_>>()?;
    Ok(int_hash_order(numbers))
}

/// Sorts the numbers into `HashSet<Integer>` order.
fn int_hash_order(numbers: BTreeSet<i32>) -> Vec<i32> {
    let mut numbers: Vec<i32> = numbers.into_iter().collect();
    sort_in_hash_map_order_by(&mut numbers, HASH_MAP_CAPACITY, |number| number.cast_unsigned());
    numbers
}

fn comma_separated(numbers: &[i32]) -> String {
    let items: Vec<String> = numbers.iter().map(i32::to_string).collect();
    items.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broker_list_parses_and_orders_as_in_java() {
        let numbers = |text: &str| parse_broker_ids(&split_list(Some(text)));
        assert_eq!(comma_separated(&numbers("2,1,,17").unwrap()), "1,17,2");
        assert!(numbers("").unwrap().is_empty());
        let Err(EarlyExit::Exception { message, .. }) = numbers("1,x") else {
            panic!("expected an exception for a non-numeric id")
        };
        assert_eq!(message, "For input string: \"x\"");
    }
}
