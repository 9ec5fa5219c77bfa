//! `kafka-delete-records`.

use std::collections::{BTreeMap, BTreeSet};

use ottla_types::{Offset, PartitionIndex};
use serde_json::Value;

use crate::connect::{Properties, admin};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::help_or_version;
use crate::java::{hash_order_by, partition_hash};
use crate::joptsimple::{OptionSpec, Options, with_argument};
use crate::json_file::{Document, FileError};
use crate::missing_topics::hint_missing;
use crate::output::print_line;

/// The tool's options.
pub(super) const OPTIONS: &[OptionSpec] = &[
    with_argument(
        "bootstrap-server",
        "server(s) to use for bootstrapping",
        "REQUIRED: the brokers to connect to.",
    ),
    with_argument(
        "offset-json-file",
        "Offset json file path",
        "REQUIRED: a file such as {\"partitions\": [{\"topic\": \"foo\", \"partition\": 1, \
         \"offset\": 1}], \"version\": 1}; the records before each offset go.",
    ),
    with_argument(
        "command-config",
        "command config property file path",
        "A properties file with admin client configs.",
    ),
];

/// Runs the tool.
pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    delete(arguments).await.map_err(|exit| exit.caught(|message, _| EarlyExit::stderr(message)))
}

async fn delete(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments)?;
    help_or_version(
        &options,
        "This tool helps to delete records of the given partitions down to the specified offset.",
    )?;
    options.require(&["bootstrap-server", "offset-json-file"]).map_err(EarlyExit::Usage)?;
    let properties = Properties::of_file(options.one("command-config")?)?;
    let bootstrap = options.one("bootstrap-server")?.unwrap_or_default();
    let admin = admin(bootstrap, &properties, "adminclient-1")?;
    let path = options.one("offset-json-file")?.unwrap_or_default();
    let document = Document::load(path).map_err(|unread| match unread {
        FileError::Io(why) => failed(format!("Unable to read file {path}{why}")),
        FileError::Syntax(why) => failed(format!("The input string is not a valid JSON ({why})")),
    })?;
    let wanted = wanted(&document)?;
    print_line("Executing records delete operation");
    let mut results = Vec::new();
    let mut failed = BTreeSet::new();
    for (topic, before) in wanted {
        let indexes: Vec<_> = before.keys().copied().collect();
        let line = |index: PartitionIndex, result: Result<Offset, EarlyExit>| match result {
            Ok(offset) => format!("partition: {topic}-{index}\tlow_watermark: {offset}"),
            Err(exit) => {
                let full = exit.caught(|_, full| EarlyExit::stderr(full)).text();
                format!("partition: {topic}-{index}\terror: {full}")
            }
        };
        let mut left = BTreeMap::new();
        for index in indexes {
            // Send one request per partition, so that a missing partition does not affect the others.
            let one = BTreeMap::from([(index, before.get(&index).copied().flatten())]);
            let done = match admin.delete_records(&topic, &one).await {
                Ok(mut done) => done.remove(&index).map(|result| result.map_err(EarlyExit::from)),
                Err(error) => Some(Err(EarlyExit::from(error))),
            };
            if matches!(done, Some(Err(_))) {
                failed.insert(topic.clone());
            }
            left.extend(done.map(|done| (index, done)));
        }
        for (index, done) in left {
            results.push((topic.clone(), index, line(index, done)));
        }
    }
    hash_order_by(&mut results, 16, |(topic, index, _)| partition_hash(topic, *index));
    print_line("Records delete operation completed:");
    results.iter().for_each(|(_, _, line)| print_line(line));
    hint_missing(admin.client(), failed.iter().map(String::as_str)).await;
    Ok(())
}

fn failed(message: impl Into<String>) -> EarlyExit {
    EarlyExit::Exception { class: "java.lang.Exception".to_owned(), message: message.into() }
}

type Wanted = BTreeMap<String, BTreeMap<PartitionIndex, Option<Offset>>>;

/// Parses the file's offsets by partition; -1 means all records.
fn wanted(document: &Document) -> ToolResult<Wanted> {
    let value = &document.value;
    match value.get("version").map(|version| number(version, "Integer")).transpose()? {
        None | Some(1) => {}
        Some(other) => return Err(failed(format!("Not supported version field value {other}"))),
    }
    let partitions = value.get("partitions").ok_or_else(|| failed("Missing partitions field"))?;
    let partitions = partitions
        .as_array()
        .ok_or_else(|| failed(format!("Expected JSON array, received {partitions}")))?;
    let mut wanted = Wanted::new();
    let mut twice = Vec::new();
    for (element, one) in partitions.iter().enumerate() {
        let (topic, index, offset) = read(one).map_err(|exit| document.at(element, exit))?;
        let all = wanted.entry(topic.clone()).or_default();
        if all.insert(index, offset).is_some() {
            twice.push(format!("{topic}-{index}"));
        }
    }
    if !twice.is_empty() {
        let twice = twice.join(",");
        return Err(failed(format!(
            "Offset json file contains duplicate topic partitions: {twice}"
        )));
    }
    Ok(wanted)
}

/// Parses one element of the `partitions` array.
fn read(one: &Value) -> ToolResult<(String, PartitionIndex, Option<Offset>)> {
    let field =
        |name: &str| one.get(name).ok_or_else(|| failed(format!("No such field exists: `{name}`")));
    let topic = field("topic")?;
    let topic = topic
        .as_str()
        .ok_or_else(|| failed(format!("Expected `String` value, received {topic}")))?;
    let index = number(field("partition")?, "Integer")?;
    let index = i32::try_from(index).ok().and_then(PartitionIndex::from_wire);
    let index = index.ok_or_else(|| failed("a partition must be a non-negative number"))?;
    let offset = number(field("offset")?, "Long")?;
    Ok((topic.to_owned(), index, Offset::from_wire(offset)))
}

fn number(value: &Value, kind: &str) -> ToolResult<i64> {
    value.as_i64().ok_or_else(|| failed(format!("Expected `{kind}` value, received {value}")))
}
