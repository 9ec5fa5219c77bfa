//! The JSON files of `kafka-reassign-partitions`, which list the replicas and log directories of partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ottla_client::TopicPartition;
use serde_json::{Value, json};

use super::command_failed;
use crate::early_exit::{EarlyExit, ToolResult};
use crate::json_file::{
    FileError, JsonFile, admin_operation_exception, check_version, decode_array, decode_integer,
    decode_list, decode_partition, decode_string, field,
};

/// Placeholder for any log directory.
const ANY_LOG_DIR: &str = "any";

/// A replica of a partition. Sorts by broker ID first.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Replica {
    pub(super) broker: i32,
    pub(super) partition: TopicPartition,
}

impl fmt::Display for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.partition, self.broker)
    }
}

/// The contents of a reassignment file.
#[derive(Debug, Default)]
pub(super) struct ReassignmentPlan {
    /// The target replicas of each partition, in file order.
    pub(super) partitions: Vec<(TopicPartition, Vec<i32>)>,
    /// The target log directories, except those given as `any`.
    pub(super) dirs: BTreeMap<Replica, String>,
    file: Option<JsonFile>,
}

impl ReassignmentPlan {
    pub(super) fn load(path: &str) -> ToolResult<Self> {
        Self::parse(read_json_file(path)?)
    }

    fn parse(document: JsonFile) -> ToolResult<Self> {
        let value = &document.value;
        if !value.is_object() {
            field(value, "version")?;
        }
        check_version(value)?;

        let mut plan = Self::default();
        let Some(partitions) = value.get("partitions") else { return Ok(plan) };
        for (element, entry) in decode_array(partitions)?.iter().enumerate() {
            let parsed =
                parse_assignment(entry).map_err(|exit| document.with_location(element, exit));
            let (topic_partition, replicas, dirs) = parsed?;
            for (broker, dir) in replicas.iter().zip(dirs).filter(|(_, dir)| dir != ANY_LOG_DIR) {
                plan.dirs
                    .insert(Replica { broker: *broker, partition: topic_partition.clone() }, dir);
            }
            plan.partitions.push((topic_partition, replicas));
        }

        plan.file = Some(document.without_value());
        Ok(plan)
    }

    /// Adds to an error the line of the first entry for which `is_cause` returns true.
    pub(super) fn locate(
        &self,
        exit: EarlyExit,
        mut is_cause: impl FnMut(&TopicPartition, &[i32]) -> bool,
    ) -> EarlyExit {
        let element = self.partitions.iter().position(|(name, replicas)| is_cause(name, replicas));
        match self.file.as_ref().zip(element) {
            Some((file, element)) => file.with_location(element, exit),
            None => exit,
        }
    }

    /// Rejects an empty plan, an empty replica list, and duplicate partitions or replicas.
    pub(super) fn check(&self) -> ToolResult<()> {
        if self.partitions.is_empty() {
            return Err(command_failed("Partition reassignment list cannot be empty"));
        }
        if self.partitions.iter().any(|(_, replicas)| replicas.is_empty()) {
            let exit = command_failed("Partition replica list cannot be empty");
            return Err(self.locate(exit, |_, replicas| replicas.is_empty()));
        }

        let duplicated =
            duplicates(self.partitions.iter().map(|(topic_partition, _)| topic_partition));
        if !duplicated.is_empty() {
            let list = super::comma_separated(duplicated);
            let exit = command_failed(format!(
                "Partition reassignment contains duplicate topic partitions: {list}"
            ));
            // Point at the first entry that repeats an earlier one.
            let mut seen = BTreeSet::new();
            return Err(self.locate(exit, |name, _| !seen.insert(name.clone())));
        }

        let mut repeated = Vec::new();
        for (topic_partition, replicas) in &self.partitions {
            let list = super::comma_separated(duplicates(replicas.iter()));
            if !list.is_empty() {
                repeated.push(format!("{topic_partition} contains multiple entries for {list}"));
            }
        }
        if repeated.is_empty() {
            return Ok(());
        }

        let list = repeated.join(". ");
        let exit = command_failed(format!(
            "Partition replica lists may not contain duplicate entries: {list}"
        ));
        Err(self.locate(exit, |_, replicas| !duplicates(replicas.iter()).is_empty()))
    }

    pub(super) fn topics(&self) -> BTreeSet<&str> {
        self.partitions.iter().map(|(topic_partition, _)| topic_partition.topic.as_str()).collect()
    }
}

/// Reads the topics from the `--topics-to-move-json-file` of `--generate`, and rejects duplicates. The file locates
/// later errors.
pub(super) fn read_topics_to_move(path: &str) -> ToolResult<(Vec<String>, JsonFile)> {
    let document = read_json_file(path)?;
    let value = &document.value;
    if !value.is_object() {
        field(value, "version")?;
    }
    check_version(value)?;

    let entries = value.get("topics").map(decode_array).transpose()?.unwrap_or_default();
    let topic = |(element, entry)| {
        field(entry, "topic")
            .and_then(decode_string)
            .map_err(|exit| document.with_location(element, exit))
    };
    let topics: Vec<String> = entries.iter().enumerate().map(topic).collect::<ToolResult<_>>()?;

    let mut seen = BTreeSet::new();
    if let Some(element) = topics.iter().position(|topic| !seen.insert(topic)) {
        let list =
            Vec::from_iter(duplicates(topics.iter()).into_iter().map(String::as_str)).join(", ");
        let message = format!("List of topics to reassign contains duplicate entries: [{list}]");
        return Err(document.with_location(element, command_failed(message)));
    }
    Ok((topics, document))
}

fn read_json_file(path: &str) -> ToolResult<JsonFile> {
    JsonFile::load(path).map_err(|file_error| match file_error {
        FileError::Io(reason) => EarlyExit::Exception {
            class: "java.io.IOException".to_owned(),
            message: format!("Unable to read file {path}{reason}"),
        },
        FileError::Syntax(reason) => {
            admin_operation_exception(format!("The input string is not a valid JSON ({reason})"))
        }
    })
}

/// Parses one element of `partitions`: the partition, its replicas, and a log directory for each replica.
fn parse_assignment(entry: &Value) -> ToolResult<(TopicPartition, Vec<i32>, Vec<String>)> {
    let topic_partition = decode_partition(entry)?;
    let replicas: Vec<i32> = decode_list(field(entry, "replicas")?)?
        .iter()
        .map(decode_integer)
        .collect::<ToolResult<_>>()?;
    let dirs: Vec<String> = match entry.get("log_dirs") {
        Some(dirs) => decode_list(dirs)?.iter().map(decode_string).collect::<ToolResult<_>>()?,
        None => vec![ANY_LOG_DIR.to_owned(); replicas.len()],
    };
    if replicas.len() == dirs.len() {
        return Ok((topic_partition, replicas, dirs));
    }
    Err(command_failed(format!(
        "Size of replicas list {} is different from size of log dirs list [{}] for partition {topic_partition}",
        format_ids(&replicas),
        dirs.join(", ")
    )))
}

/// The elements that occur more than once.
pub(super) fn duplicates<'a, T: Ord>(items: impl Iterator<Item = &'a T>) -> BTreeSet<&'a T> {
    let mut seen = BTreeSet::new();
    items.filter(|item| !seen.insert(*item)).collect()
}

/// Formats ids like Java's `List.toString`.
pub(super) fn format_ids(ids: &[i32]) -> String {
    let items: Vec<String> = ids.iter().map(i32::to_string).collect();
    format!("[{}]", items.join(", "))
}

/// Formats these replicas and their known log directories as a reassignment file.
pub(super) fn to_json(
    partitions: &BTreeMap<TopicPartition, Vec<i32>>,
    dirs: &BTreeMap<Replica, String>,
) -> String {
    let partitions = partitions.iter().map(|(topic_partition, replicas)| {
        let dir = |broker: &i32| {
            let replica = Replica { broker: *broker, partition: topic_partition.clone() };
            dirs.get(&replica).map_or(ANY_LOG_DIR, String::as_str)
        };
        json!({
            "topic": topic_partition.topic,
            "partition": topic_partition.partition.0,
            "replicas": replicas,
            "log_dirs": replicas.iter().map(dir).collect::<Vec<_>>(),
        })
    });
    json!({"version": 1, "partitions": partitions.collect::<Vec<_>>()}).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn exit_message(exit: EarlyExit) -> String {
        exit.into_message()
    }

    #[test]
    fn invalid_plans_are_rejected() {
        for (text, expected) in [
            ("[]", "Expected JSON object, received []"),
            (r#"{"version": 2}"#, "Not supported version field value 2"),
            ("{}", "Partition reassignment list cannot be empty"),
            (r#"{"partitions": {}}"#, "Expected JSON array, received {}"),
            (r#"{"partitions": [{}]}"#, "No such field exists: `topic` (f, line 1)"),
            (
                r#"{"partitions": [{"topic": "t", "partition": 0, "replicas": []}]}"#,
                "Partition replica list cannot be empty (f, line 1)",
            ),
            (
                r#"{"partitions": [{"topic": "t", "partition": 0, "replicas": [1]},
                                   {"topic": "t", "partition": 0, "replicas": [2]}]}"#,
                "Partition reassignment contains duplicate topic partitions: t-0 (f, line 2)",
            ),
            (
                r#"{"partitions": [{"topic": "t", "partition": 0, "replicas": [1, 2], "log_dirs": ["any"]}]}"#,
                "Size of replicas list [1, 2] is different from size of log dirs list [any] for partition t-0 (f, line 1)",
            ),
            (
                r#"{"partitions": [{"topic": "t", "partition": 0, "replicas": [1, 2, 1]}]}"#,
                "Partition replica lists may not contain duplicate entries: t-0 contains multiple entries for 1 (f, line 1)",
            ),
        ] {
            let parsed = JsonFile::parse("f", text).map(ReassignmentPlan::parse).unwrap();
            let error = parsed.and_then(|plan| plan.check()).unwrap_err();
            assert_eq!(exit_message(error), expected, "{text}");
        }
    }

    #[test]
    fn plan_round_trips_through_json() {
        let text = r#"{"version":1,"partitions":[{"topic":"t","partition":3,"replicas":[2,1],"log_dirs":["/d","any"]}]}"#;
        let plan = ReassignmentPlan::parse(JsonFile::parse("f", text).unwrap()).unwrap();
        plan.check().unwrap();
        assert_eq!(to_json(&plan.partitions.into_iter().collect(), &plan.dirs), text);
    }
}
