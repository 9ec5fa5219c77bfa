//! `kafka-leader-election`.

use std::collections::BTreeSet;

use ottla_client::{Election, TopicPartition};
use ottla_types::ErrorCode;
use serde_json::Value;

use crate::connect::{Properties, admin};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::help_or_version;
use crate::java::{hash_order_by, partition_hash};
use crate::joptsimple::{OptionSpec, Options, flag, with_argument};
use crate::json_file::{Document, FileError, array, operation, partition, partition_of};
use crate::missing_topics::hint_missing;
use crate::output::print_line;

/// The tool's options.
pub(super) const OPTIONS: &[OptionSpec] = &[
    with_argument("bootstrap-server", "host:port", "REQUIRED: the brokers to connect to."),
    with_argument("admin.config", "config file", "(Deprecated) Use --command-config."),
    with_argument("command-config", "Config file", "A properties file with admin client configs."),
    with_argument(
        "path-to-json-file",
        "Path to JSON file",
        "A file with the partitions, such as {\"partitions\": [{\"topic\": \"foo\", \"partition\": 1}]}.",
    ),
    with_argument("topic", "topic name", "The topic of the partition to elect a leader for."),
    with_argument(
        "partition",
        "partition id",
        "The partition to elect a leader for; REQUIRED with --topic.",
    ),
    flag(
        "all-topic-partitions",
        "Elect leaders for all partitions that need an election of this type.",
    ),
    with_argument(
        "election-type",
        "election type",
        "REQUIRED: preferred moves leadership back to the first replica; unclean elects any live replica of a \
         leaderless partition, which may lose data.",
    ),
];

/// Options that select partitions; exactly one of them is required.
const CHOICES: [&str; 3] = ["topic", "all-topic-partitions", "path-to-json-file"];

/// Runs the tool.
pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    elect(arguments).await.map_err(|exit| exit.caught(|message, _| EarlyExit::stderr(message)))
}

async fn elect(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments)?;
    help_or_version(
        &options,
        "This tool attempts to elect a new leader for a set of topic partitions. The type of \
         elections supported are preferred replicas and unclean replicas.",
    )?;
    check(&options)?;
    let (election, name) = election(options.one("election-type")?.unwrap_or_default())?;
    let partitions = match options.one("path-to-json-file")? {
        Some(path) => Some(of_file(path)?),
        None => match (options.one("topic")?, options.number::<i32>("partition")?) {
            (Some(topic), Some(partition)) => Some(vec![partition_of(topic, partition)?]),
            _ => None,
        },
    };
    let file = if options.has("admin.config") {
        print_line(
            "Option --admin.config has been deprecated and will be removed in a future version. Use \
             --command-config instead.",
        );
        options.one("admin.config")?
    } else {
        options.one("command-config")?
    };
    let properties = Properties::of_file(file)?;
    let bootstrap = options.one("bootstrap-server")?.unwrap_or_default();
    let admin = admin(bootstrap, &properties, "adminclient-1")?;
    let outcomes = admin.elect_leaders(election, partitions.as_deref()).await;
    let mut outcomes = outcomes.map_err(|error| EarlyExit::of_future(error).in_future())?;
    hash_order_by(&mut outcomes, 16, |(one, _)| partition_hash(&one.topic, one.partition));
    let (mut done, mut needless, mut failed) = (Vec::new(), Vec::new(), Vec::new());
    for (one, result) in outcomes {
        match result {
            Ok(()) => done.push(one.to_string()),
            Err(why) if why.code == ErrorCode::ElectionNotNeeded => needless.push(one.to_string()),
            Err(why) => failed.push((one, EarlyExit::from(why))),
        }
    }
    if !done.is_empty() {
        let list = done.join(", ");
        print_line(&format!(
            "Successfully completed leader election ({name}) for partitions {list}"
        ));
    }
    if !needless.is_empty() {
        let list = needless.join(", ");
        print_line(&format!("Valid replica already elected for partitions {list}"));
    }
    if failed.is_empty() {
        return Ok(());
    }
    hint_missing(admin.client(), failed.iter().map(|(one, _)| one.topic.as_str())).await;
    let message = format!("{} replica(s) could not be elected", failed.len());
    for (one, exit) in failed {
        let full = exit.caught(|_, full| EarlyExit::stderr(full)).text();
        print_line(&format!(
            "Error completing leader election ({name}) for partition: {one}: {full}"
        ));
    }
    Err(command_failed(message))
}

fn check(options: &Options) -> ToolResult<()> {
    let missing = |names: &[&str]| {
        let text = format!("Missing required option(s): {}", names.join(", "));
        Err(command_failed(text))
    };
    let required = ["bootstrap-server", "election-type"];
    let lacking: Vec<&str> = required.into_iter().filter(|name| !options.has(name)).collect();
    if !lacking.is_empty() {
        return missing(&lacking);
    }
    options.exclude("admin.config", &["command-config"]).map_err(EarlyExit::Usage)?;
    if options.count(&CHOICES) != 1 {
        return Err(command_failed(format!(
            "One and only one of the following options is required: {}",
            CHOICES.join(", ")
        )));
    }
    match (options.has("topic"), options.has("partition")) {
        (true, false) => missing(&["partition"]),
        (false, true) => {
            Err(command_failed("Option partition is only allowed if topic is used".to_owned()))
        }
        _ => Ok(()),
    }
}

fn command_failed(message: String) -> EarlyExit {
    let class = "org.apache.kafka.tools.AdminCommandFailedException".to_owned();
    EarlyExit::Exception { class, message }
}

fn election(word: &str) -> ToolResult<(Election, &'static str)> {
    match word.to_ascii_lowercase().as_str() {
        "preferred" => Ok((Election::Preferred, "PREFERRED")),
        "unclean" => Ok((Election::Unclean, "UNCLEAN")),
        _ => {
            Err(EarlyExit::from(format!("Cannot parse argument '{word}' of option election-type")))
        }
    }
}

fn of_file(path: &str) -> ToolResult<Vec<TopicPartition>> {
    let document = Document::load(path).map_err(|unread| match unread {
        FileError::Io(why) => {
            let class = "java.lang.RuntimeException".to_owned();
            let kind = if why.is_empty() { "NoSuchFileException" } else { "FileSystemException" };
            EarlyExit::Exception { class, message: format!("java.nio.file.{kind}: {path}{why}") }
        }
        FileError::Syntax(why) => operation(format!("Replica election data is empty ({why})")),
    })?;
    let Some(list) = document.value.get("partitions") else {
        return Err(operation("Replica election data is missing \"partitions\" field"));
    };
    partitions(&document, list).map_err(|exit| match exit {
        // Kafka's tool wraps an error in the partition list in two exceptions.
        EarlyExit::Exception { class, message } if class.ends_with("JsonMappingException") => {
            let class_of_wrap = "java.lang.RuntimeException".to_owned();
            let message = format!("{class_of_wrap}: {class}: {message}");
            EarlyExit::Exception { class: class_of_wrap, message }
        }
        other => other,
    })
}

fn partitions(document: &Document, list: &Value) -> ToolResult<Vec<TopicPartition>> {
    let mut partitions = BTreeSet::new();
    let mut twice = BTreeSet::new();
    for (element, one) in array(list)?.iter().enumerate() {
        let one = partition(one).map_err(|exit| document.at(element, exit))?;
        if !partitions.insert(one.clone()) {
            twice.insert(one.to_string());
        }
    }
    if !twice.is_empty() {
        let twice: Vec<String> = twice.into_iter().collect();
        let twice = twice.join(", ");
        return Err(operation(format!(
            "Replica election data contains duplicate partitions: [{twice}]"
        )));
    }
    Ok(partitions.into_iter().collect())
}
