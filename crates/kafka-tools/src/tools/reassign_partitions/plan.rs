//! The JSON files of `kafka-reassign-partitions`, which list the replicas and log directories of partitions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ottla_client::TopicPartition;
use serde_json::{Value, json};

use super::failed;
use crate::early_exit::{EarlyExit, ToolResult};
use crate::json_file::{
    Document, FileError, array, check_version, field, integer, list, operation, partition, text,
};

/// Placeholder for any log directory.
const ANY: &str = "any";

/// A replica of a partition, ordered by broker.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Replica {
    pub(super) broker: i32,
    pub(super) of: TopicPartition,
}

impl fmt::Display for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.of, self.broker)
    }
}

/// The contents of a reassignment file.
#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The target replicas of each partition, in file order.
    pub(super) partitions: Vec<(TopicPartition, Vec<i32>)>,
    /// The target log directories, except those given as `any`.
    pub(super) dirs: BTreeMap<Replica, String>,
}

impl Plan {
    /// Reads a reassignment file.
    pub(super) fn load(path: &str) -> ToolResult<Self> {
        Self::parse(&read(path)?)
    }

    fn parse(document: &Document) -> ToolResult<Self> {
        let value = &document.value;
        if !value.is_object() {
            field(value, "version")?;
        }
        check_version(value)?;
        let mut plan = Self::default();
        let Some(partitions) = value.get("partitions") else { return Ok(plan) };
        for (element, one) in array(partitions)?.iter().enumerate() {
            let read = assignment(one).map_err(|exit| document.at(element, exit));
            let (of, replicas, dirs) = read?;
            for (broker, dir) in replicas.iter().zip(dirs).filter(|(_, dir)| dir != ANY) {
                plan.dirs.insert(Replica { broker: *broker, of: of.clone() }, dir);
            }
            plan.partitions.push((of, replicas));
        }
        Ok(plan)
    }

    /// Checks a plan before it is executed.
    pub(super) fn check(&self) -> ToolResult<()> {
        if self.partitions.is_empty() {
            return Err(failed("Partition reassignment list cannot be empty"));
        }
        if self.partitions.iter().any(|(_, replicas)| replicas.is_empty()) {
            return Err(failed("Partition replica list cannot be empty"));
        }
        let doubled = twice(self.partitions.iter().map(|(of, _)| of));
        if !doubled.is_empty() {
            let list = super::list(doubled);
            return Err(failed(format!(
                "Partition reassignment contains duplicate topic partitions: {list}"
            )));
        }
        let repeated = |(of, replicas): &(TopicPartition, Vec<i32>)| {
            let list = super::list(twice(replicas.iter()));
            (!list.is_empty()).then(|| format!("{of} contains multiple entries for {list}"))
        };
        let repeated: Vec<String> = self.partitions.iter().filter_map(repeated).collect();
        if repeated.is_empty() {
            return Ok(());
        }
        let list = repeated.join(". ");
        Err(failed(format!("Partition replica lists may not contain duplicate entries: {list}")))
    }

    /// The distinct topics in the plan.
    pub(super) fn topics(&self) -> BTreeSet<&str> {
        self.partitions.iter().map(|(of, _)| of.topic.as_str()).collect()
    }
}

/// Reads the topics from the `--topics-to-move-json-file` of `--generate`.
pub(super) fn topics(path: &str) -> ToolResult<Vec<String>> {
    let document = read(path)?;
    let value = &document.value;
    if !value.is_object() {
        field(value, "version")?;
    }
    check_version(value)?;
    let Some(topics) = value.get("topics") else { return Ok(Vec::new()) };
    let topic = |(element, one)| {
        field(one, "topic").and_then(text).map_err(|exit| document.at(element, exit))
    };
    array(topics)?.iter().enumerate().map(topic).collect()
}

fn read(path: &str) -> ToolResult<Document> {
    Document::load(path).map_err(|unread| match unread {
        FileError::Io(why) => EarlyExit::Exception {
            class: "java.io.IOException".to_owned(),
            message: format!("Unable to read file {path}{why}"),
        },
        FileError::Syntax(why) => {
            operation(format!("The input string is not a valid JSON ({why})"))
        }
    })
}

/// Parses one element of `partitions`: the partition, its replicas, and a log directory for each replica.
fn assignment(one: &Value) -> ToolResult<(TopicPartition, Vec<i32>, Vec<String>)> {
    let of = partition(one)?;
    let replicas: Vec<i32> =
        list(field(one, "replicas")?)?.iter().map(integer).collect::<ToolResult<_>>()?;
    let dirs: Vec<String> = match one.get("log_dirs") {
        Some(dirs) => list(dirs)?.iter().map(text).collect::<ToolResult<_>>()?,
        None => vec![ANY.to_owned(); replicas.len()],
    };
    if replicas.len() == dirs.len() {
        return Ok((of, replicas, dirs));
    }
    Err(failed(format!(
        "Size of replicas list {} is different from size of log dirs list [{}] for partition {of}",
        shown(&replicas),
        dirs.join(", ")
    )))
}

/// The elements that occur more than once.
pub(super) fn twice<'a, T: Ord>(items: impl Iterator<Item = &'a T>) -> BTreeSet<&'a T> {
    let mut seen = BTreeSet::new();
    items.filter(|item| !seen.insert(*item)).collect()
}

/// Formats ids like Java's `List.toString`.
pub(super) fn shown(ids: &[i32]) -> String {
    let words: Vec<String> = ids.iter().map(i32::to_string).collect();
    format!("[{}]", words.join(", "))
}

/// Formats these replicas and their known log directories as a reassignment file.
pub(super) fn format(
    partitions: &BTreeMap<TopicPartition, Vec<i32>>,
    dirs: &BTreeMap<Replica, String>,
) -> String {
    let partitions = partitions.iter().map(|(of, replicas)| {
        let dir = |broker: &i32| {
            let replica = Replica { broker: *broker, of: of.clone() };
            dirs.get(&replica).map_or(ANY, String::as_str)
        };
        json!({
            "topic": of.topic,
            "partition": of.partition.0,
            "replicas": replicas,
            "log_dirs": replicas.iter().map(dir).collect::<Vec<_>>(),
        })
    });
    json!({"version": 1, "partitions": partitions.collect::<Vec<_>>()}).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn said(exit: EarlyExit) -> String {
        exit.text()
    }

    #[test]
    fn plans_are_read_and_checked() {
        for (text, expected) in [
            ("[]", "Expected JSON object, received []"),
            (r#"{"version": 2}"#, "Not supported version field value 2"),
            ("{}", "Partition reassignment list cannot be empty"),
            (r#"{"partitions": {}}"#, "Expected JSON array, received {}"),
            (r#"{"partitions": [{}]}"#, "No such field exists: `topic` (f, line 1)"),
            (
                r#"{"partitions": [{"topic": "t", "partition": 0, "replicas": []}]}"#,
                "Partition replica list cannot be empty",
            ),
            (
                r#"{"partitions": [{"topic": "t", "partition": 0, "replicas": [1, 2], "log_dirs": ["any"]}]}"#,
                "Size of replicas list [1, 2] is different from size of log dirs list [any] for partition t-0 (f, line 1)",
            ),
            (
                r#"{"partitions": [{"topic": "t", "partition": 0, "replicas": [1, 2, 1]}]}"#,
                "Partition replica lists may not contain duplicate entries: t-0 contains multiple entries for 1",
            ),
        ] {
            let read = Document::parse("f", text).map(|read| Plan::parse(&read)).unwrap();
            let refused = read.and_then(|plan| plan.check()).unwrap_err();
            assert_eq!(said(refused), expected, "{text}");
        }
    }

    #[test]
    fn what_is_written_can_be_read() {
        let text = r#"{"version":1,"partitions":[{"topic":"t","partition":3,"replicas":[2,1],"log_dirs":["/d","any"]}]}"#;
        let plan = Plan::parse(&Document::parse("f", text).unwrap()).unwrap();
        plan.check().unwrap();
        assert_eq!(format(&plan.partitions.into_iter().collect(), &plan.dirs), text);
    }
}
