//! `kafka-leader-election`.

use std::collections::BTreeSet;

use ottla_client::{Admin, Election, PartitionOutcome, TopicPartition};
use ottla_types::ErrorCode;
use serde_json::Value;

use crate::connect::{Properties, admin};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::handle_help_or_version;
use crate::java::{HASH_MAP_CAPACITY, partition_hash, sort_in_hash_map_order_by};
use crate::joptsimple::{OptionSpec, Options, flag, option_with_argument};
use crate::json_file::{
    FileError, JsonFile, admin_operation_exception, decode_array, decode_partition, topic_partition,
};
use crate::missing_topics::hint_missing_topics;
use crate::output::print_line;

pub(super) const OPTIONS: &[OptionSpec] = &[
    option_with_argument("bootstrap-server", "host:port", "REQUIRED: the brokers to connect to."),
    option_with_argument("admin.config", "config file", "(Deprecated) Use --command-config."),
    option_with_argument(
        "command-config",
        "Config file",
        "A properties file with admin client configs.",
    ),
    option_with_argument(
        "path-to-json-file",
        "Path to JSON file",
        "A file with the partitions, such as {\"partitions\": [{\"topic\": \"foo\", \"partition\": 1}]}.",
    ),
    option_with_argument(
        "topic",
        "topic name",
        "The topic of the partition to elect a leader for.",
    ),
    option_with_argument(
        "partition",
        "partition id",
        "The partition to elect a leader for; REQUIRED with --topic.",
    ),
    flag(
        "all-topic-partitions",
        "Elect leaders for all partitions that need an election of this type.",
    ),
    option_with_argument(
        "election-type",
        "election type",
        "REQUIRED: preferred moves leadership back to the first replica; unclean elects any live replica of a \
         leaderless partition, which may lose data.",
    ),
];

/// Options that select partitions; exactly one of them is required.
const PARTITION_OPTIONS: [&str; 3] = ["topic", "all-topic-partitions", "path-to-json-file"];

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    elect(arguments)
        .await
        .map_err(|exit| exit.catch(|message, _| EarlyExit::fail_with_stderr(message)))
}

async fn elect(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments)?;
    handle_help_or_version(
        &options,
        "This tool attempts to elect a new leader for a set of topic partitions. The type of \
         elections supported are preferred replicas and unclean replicas.",
    )?;
    check_options(&options)?;

    let (election, name) =
        parse_election_type(options.value("election-type")?.unwrap_or_default())?;
    let partitions = requested_partitions(&options)?;

    let file = if options.has("admin.config") {
        print_line(
            "Option --admin.config has been deprecated and will be removed in a future version. Use \
             --command-config instead.",
        );
        options.value("admin.config")?
    } else {
        options.value("command-config")?
    };
    let properties = Properties::load_optional(file)?;
    let bootstrap = options.value("bootstrap-server")?.unwrap_or_default();
    let admin = admin(bootstrap, &properties, "adminclient-1")?;

    let outcomes = admin.elect_leaders(election, partitions.as_deref()).await;
    // The exception is wrapped twice, so the message names both classes.
    let mut outcomes = outcomes
        .map_err(|error| EarlyExit::execution_exception(error).wrap_in_execution_exception())?;
    sort_in_hash_map_order_by(&mut outcomes, HASH_MAP_CAPACITY, |(topic_partition, _)| {
        partition_hash(&topic_partition.topic, topic_partition.partition)
    });

    print_outcomes(&admin, name, outcomes).await
}

/// The partitions to elect leaders for; `None` means all.
fn requested_partitions(options: &Options) -> ToolResult<Option<Vec<TopicPartition>>> {
    if let Some(path) = options.value("path-to-json-file")? {
        return load_partitions(path).map(Some);
    }
    match (options.value("topic")?, options.number::<i32>("partition")?) {
        (Some(topic), Some(partition)) => Ok(Some(vec![topic_partition(topic, partition)?])),
        _ => Ok(None),
    }
}

/// Prints the outcomes of the election type `name`, and fails if any election failed.
async fn print_outcomes(
    admin: &Admin,
    name: &str,
    outcomes: Vec<PartitionOutcome>,
) -> ToolResult<()> {
    let mut succeeded = Vec::new();
    let mut not_needed = Vec::new();
    let mut failed = Vec::new();
    for (topic_partition, result) in outcomes {
        match result {
            Ok(()) => succeeded.push(topic_partition.to_string()),
            Err(rejection) if rejection.code == ErrorCode::ElectionNotNeeded => {
                not_needed.push(topic_partition.to_string())
            }
            Err(rejection) => failed.push((topic_partition, EarlyExit::from(rejection))),
        }
    }

    if !succeeded.is_empty() {
        let list = succeeded.join(", ");
        print_line(&format!(
            "Successfully completed leader election ({name}) for partitions {list}"
        ));
    }
    if !not_needed.is_empty() {
        let list = not_needed.join(", ");
        print_line(&format!("Valid replica already elected for partitions {list}"));
    }
    if failed.is_empty() {
        return Ok(());
    }

    hint_missing_topics(
        admin.client(),
        failed.iter().map(|(topic_partition, _)| topic_partition.topic.as_str()),
    )
    .await;
    let message = format!("{} replica(s) could not be elected", failed.len());
    for (topic_partition, exit) in failed {
        let full = exit.into_message_with_class();
        print_line(&format!(
            "Error completing leader election ({name}) for partition: {topic_partition}: {full}"
        ));
    }
    Err(command_failed_exception(message))
}

fn check_options(options: &Options) -> ToolResult<()> {
    let missing_error = |names: &[&str]| {
        let text = format!("Missing required option(s): {}", names.join(", "));
        Err(command_failed_exception(text))
    };

    let required = ["bootstrap-server", "election-type"];
    let absent: Vec<&str> = required.into_iter().filter(|name| !options.has(name)).collect();
    if !absent.is_empty() {
        return missing_error(&absent);
    }

    options
        .check_mutually_exclusive("admin.config", &["command-config"])
        .map_err(EarlyExit::Usage)?;
    if options.count(&PARTITION_OPTIONS) != 1 {
        return Err(command_failed_exception(format!(
            "One and only one of the following options is required: {}",
            PARTITION_OPTIONS.join(", ")
        )));
    }

    match (options.has("topic"), options.has("partition")) {
        (true, false) => missing_error(&["partition"]),
        (false, true) => Err(command_failed_exception(
            "Option partition is only allowed if topic is used".to_owned(),
        )),
        _ => Ok(()),
    }
}

fn command_failed_exception(message: String) -> EarlyExit {
    let class = "org.apache.kafka.tools.AdminCommandFailedException".to_owned();
    EarlyExit::Exception { class, message }
}

fn parse_election_type(value: &str) -> ToolResult<(Election, &'static str)> {
    match value.to_ascii_lowercase().as_str() {
        "preferred" => Ok((Election::Preferred, "PREFERRED")),
        "unclean" => Ok((Election::Unclean, "UNCLEAN")),
        _ => {
            Err(EarlyExit::from(format!("Cannot parse argument '{value}' of option election-type")))
        }
    }
}

fn load_partitions(path: &str) -> ToolResult<Vec<TopicPartition>> {
    let document = JsonFile::load(path).map_err(|file_error| match file_error {
        FileError::Io(reason) => {
            let class = "java.lang.RuntimeException".to_owned();
            let kind =
                if reason.is_empty() { "NoSuchFileException" } else { "FileSystemException" };
            EarlyExit::Exception { class, message: format!("java.nio.file.{kind}: {path}{reason}") }
        }
        FileError::Syntax(reason) => {
            admin_operation_exception(format!("Replica election data is empty ({reason})"))
        }
    })?;
    let Some(list) = document.value.get("partitions") else {
        return Err(admin_operation_exception(
            "Replica election data is missing \"partitions\" field",
        ));
    };
    unique_partitions(&document, list).map_err(|exit| match exit {
        // Kafka's tool wraps a `JsonMappingException` in two nested `RuntimeException`s.
        EarlyExit::Exception { class, message } if class.ends_with("JsonMappingException") => {
            let wrapper_class = "java.lang.RuntimeException".to_owned();
            let message = format!("{wrapper_class}: {class}: {message}");
            EarlyExit::Exception { class: wrapper_class, message }
        }
        other => other,
    })
}

fn unique_partitions(document: &JsonFile, list: &Value) -> ToolResult<Vec<TopicPartition>> {
    let mut unique_partitions = BTreeSet::new();
    let mut duplicates = BTreeSet::new();
    for (element, entry) in decode_array(list)?.iter().enumerate() {
        let entry =
            decode_partition(entry).map_err(|exit| document.with_location(element, exit))?;
        if !unique_partitions.insert(entry.clone()) {
            duplicates.insert(entry.to_string());
        }
    }
    if !duplicates.is_empty() {
        let duplicates: Vec<String> = duplicates.into_iter().collect();
        let duplicates = duplicates.join(", ");
        return Err(admin_operation_exception(format!(
            "Replica election data contains duplicate partitions: [{duplicates}]"
        )));
    }
    Ok(unique_partitions.into_iter().collect())
}
