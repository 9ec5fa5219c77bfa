//! `kafka-delete-records`.

use std::collections::{BTreeMap, BTreeSet};

use ottla_client::Admin;
use ottla_types::{Offset, PartitionIndex};
use serde_json::Value;

use crate::connect::{Properties, admin};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::handle_help_or_version;
use crate::java::{HASH_MAP_CAPACITY, partition_hash, sort_in_hash_map_order_by};
use crate::joptsimple::{OptionSpec, Options, option_with_argument};
use crate::json_file::{FileError, JsonFile};
use crate::missing_topics::hint_missing_topics;
use crate::output::print_line;

pub(super) const OPTIONS: &[OptionSpec] = &[
    option_with_argument(
        "bootstrap-server",
        "server(s) to use for bootstrapping",
        "REQUIRED: the brokers to connect to.",
    ),
    option_with_argument(
        "offset-json-file",
        "Offset json file path",
        "REQUIRED: a file such as {\"partitions\": [{\"topic\": \"foo\", \"partition\": 1, \
         \"offset\": 1}], \"version\": 1}; the records before each offset are deleted.",
    ),
    option_with_argument(
        "command-config",
        "command config property file path",
        "A properties file with admin client configs.",
    ),
];

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    delete(arguments)
        .await
        .map_err(|exit| exit.catch(|message, _| EarlyExit::fail_with_stderr(message)))
}

async fn delete(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments)?;
    handle_help_or_version(
        &options,
        "This tool helps to delete records of the given partitions down to the specified offset.",
    )?;
    options.require(&["bootstrap-server", "offset-json-file"]).map_err(EarlyExit::Usage)?;

    let properties = Properties::load_optional(options.value("command-config")?)?;
    let bootstrap = options.value("bootstrap-server")?.unwrap_or_default();
    let admin = admin(bootstrap, &properties, "adminclient-1")?;

    let path = options.value("offset-json-file")?.unwrap_or_default();
    let document = JsonFile::load(path).map_err(|file_error| match file_error {
        FileError::Io(reason) => exception(format!("Unable to read file {path}{reason}")),
        FileError::Syntax(reason) => {
            exception(format!("The input string is not a valid JSON ({reason})"))
        }
    })?;
    let requested = requested_offsets(&document)?;

    print_line("Executing records delete operation");
    let mut results = Vec::new();
    let mut failed_topics = BTreeSet::new();
    for (topic, offsets) in requested {
        // Send one request per partition, so that a missing partition does not affect the others.
        for (index, offset) in offsets {
            let line = match delete_in_partition(&admin, &topic, index, offset).await {
                Ok(Some(low_watermark)) => {
                    format!("partition: {topic}-{index}\tlow_watermark: {low_watermark}")
                }
                Ok(None) => continue,
                Err(exit) => {
                    failed_topics.insert(topic.clone());
                    let full = exit.into_message_with_class();
                    format!("partition: {topic}-{index}\terror: {full}")
                }
            };
            results.push((topic.clone(), index, line));
        }
    }

    sort_in_hash_map_order_by(&mut results, HASH_MAP_CAPACITY, |(topic, index, _)| {
        partition_hash(topic, *index)
    });
    print_line("Records delete operation completed:");
    results.iter().for_each(|(_, _, line)| print_line(line));
    hint_missing_topics(admin.client(), failed_topics.iter().map(String::as_str)).await;
    Ok(())
}

/// Returns the new low watermark, or `None` if the response omits the partition.
async fn delete_in_partition(
    admin: &Admin,
    topic: &str,
    index: PartitionIndex,
    offset: Option<Offset>,
) -> ToolResult<Option<Offset>> {
    let request = BTreeMap::from([(index, offset)]);
    let mut outcomes = admin.delete_records(topic, &request).await?;
    Ok(outcomes.remove(&index).transpose()?)
}

fn exception(message: impl Into<String>) -> EarlyExit {
    EarlyExit::Exception { class: "java.lang.Exception".to_owned(), message: message.into() }
}

type OffsetsByTopic = BTreeMap<String, BTreeMap<PartitionIndex, Option<Offset>>>;

/// Parses the file's offsets by partition. An offset of -1 becomes `None`, which deletes all records.
fn requested_offsets(document: &JsonFile) -> ToolResult<OffsetsByTopic> {
    let value = &document.value;
    match value.get("version").map(|version| parse_number(version, "Integer")).transpose()? {
        None | Some(1) => {}
        Some(other) => return Err(exception(format!("Not supported version field value {other}"))),
    }

    let partitions =
        value.get("partitions").ok_or_else(|| exception("Missing partitions field"))?;
    let partitions = partitions
        .as_array()
        .ok_or_else(|| exception(format!("Expected JSON array, received {partitions}")))?;

    let mut requested_offsets = OffsetsByTopic::new();
    let mut duplicates = Vec::new();
    for (element, entry) in partitions.iter().enumerate() {
        let (topic, index, offset) =
            parse_entry(entry).map_err(|exit| document.with_location(element, exit))?;
        let offsets = requested_offsets.entry(topic.clone()).or_default();
        if offsets.insert(index, offset).is_some() {
            duplicates.push(format!("{topic}-{index}"));
        }
    }

    if !duplicates.is_empty() {
        let duplicates = duplicates.join(",");
        return Err(exception(format!(
            "Offset json file contains duplicate topic partitions: {duplicates}"
        )));
    }
    Ok(requested_offsets)
}

/// Parses one element of the `partitions` array.
fn parse_entry(entry: &Value) -> ToolResult<(String, PartitionIndex, Option<Offset>)> {
    let field = |name: &str| {
        entry.get(name).ok_or_else(|| exception(format!("No such field exists: `{name}`")))
    };
    let topic = field("topic")?;
    let topic = topic
        .as_str()
        .ok_or_else(|| exception(format!("Expected `String` value, received {topic}")))?;
    let index = parse_number(field("partition")?, "Integer")?;
    let index = i32::try_from(index).ok().and_then(PartitionIndex::from_wire);
    let index = index.ok_or_else(|| exception("a partition must be a non-negative number"))?;
    let offset = parse_number(field("offset")?, "Long")?;
    Ok((topic.to_owned(), index, Offset::from_wire(offset)))
}

fn parse_number(value: &Value, kind: &str) -> ToolResult<i64> {
    value.as_i64().ok_or_else(|| exception(format!("Expected `{kind}` value, received {value}")))
}
