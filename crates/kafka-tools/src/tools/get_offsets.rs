//! `kafka-get-offsets`.

use std::collections::BTreeMap;

use ottla_client::TopicMetadata;
use ottla_codec::Str;
use ottla_protocol::{ListOffsetsRequest, list_offsets_request};
use ottla_types::PartitionIndex;

use crate::connect::{Properties, client, validate_bootstrap};
use crate::early_exit::{EarlyExit, ToolResult, check_error_code};
use crate::handle_help_or_version;
use crate::java::{IncludeList, is_internal_topic};
use crate::joptsimple::{OptionSpec, Options, flag, option_with_argument};
use crate::missing_topics::hint_missing_topics;
use crate::output::{print_error, print_line};

pub(super) const OPTIONS: &[OptionSpec] = &[
    option_with_argument(
        "bootstrap-server",
        "HOST1:PORT1,...,HOST3:PORT3",
        "REQUIRED: the brokers to connect to.",
    ),
    option_with_argument(
        "topic-partitions",
        "topic1:1,topic2:0-3,topic3,topic4:5-,topic5:-3",
        "Topic regular expressions, each with an optional partition or partition range; a range's end is exclusive.",
    ),
    option_with_argument("topic", "topic", "A regular expression that selects the topics."),
    option_with_argument("partitions", "partition ids", "Comma-separated partition ids."),
    option_with_argument(
        "time",
        "<timestamp> / -1 or latest / -2 or earliest / -3 or max-timestamp / -4 or earliest-local \
         / -5 or latest-tiered / -6 or earliest-pending-upload",
        "Get the offsets for this timestamp or special value; latest by default.",
    ),
    option_with_argument(
        "command-config",
        "config file",
        "A properties file with admin client configs.",
    ),
    flag("exclude-internal-topics", "Exclude internal topics."),
];

const ABOUT: &str = "An interactive shell for getting topic-partition offsets.";

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    match print_offsets(arguments).await {
        // Print only the message. If the exception wraps another, the message already includes the cause's class.
        Err(exit) => Err(exit
            .catch(|message, _| EarlyExit::fail_with_stderr(format!("Error occurred: {message}")))),
        result => result,
    }
}

async fn print_offsets(arguments: &[String]) -> ToolResult<()> {
    if arguments.is_empty() {
        return Err(EarlyExit::Usage(ABOUT.to_owned()));
    }

    let options = Options::parse(OPTIONS, arguments)?;
    handle_help_or_version(&options, ABOUT)?;
    options.require(&["bootstrap-server"]).map_err(EarlyExit::Usage)?;
    let bootstrap = options.value("bootstrap-server")?.unwrap_or_default();
    validate_bootstrap(bootstrap).map_err(EarlyExit::Usage)?;

    if options.has("topic-partitions") && options.count(&["topic", "partitions"]) > 0 {
        return Err(EarlyExit::illegal_argument(
            "--topic-partitions cannot be used with --topic or --partitions",
        ));
    }

    let time = parse_time(options.value("time")?.unwrap_or("latest"))?;
    let rules = filter_rules(&options)?;

    let properties = Properties::load_optional(options.value("command-config")?)?;
    let client = client(bootstrap, &properties, "GetOffsetShell")?;

    let topics = client.metadata(None, false).await?.topics;
    let selected = select_partitions(&topics, &rules, &options);
    if selected.is_empty() {
        let topic_rules = options.value("topic-partitions")?.unwrap_or_default().split(',');
        hint_missing_topics(&client, topic_rules.chain(options.value("topic")?)).await;
        return Err(EarlyExit::illegal_argument(
            "Could not match any topic-partitions with the specified filters",
        ));
    }

    // The lines are sorted by `TOPIC-PARTITION` as text.
    let mut lines = BTreeMap::new();
    for (topic, index) in selected {
        let partition = format!("{topic}-{index}");
        match partition_offset(&client, topic, index, time).await {
            Ok(Some(offset)) => {
                lines.insert(partition, format!("{topic}:{index}:{offset}"));
            }
            Ok(None) => {}
            Err(exit) => print_skipped_partition(&partition, exit),
        }
    }

    for line in lines.values() {
        print_line(line);
    }
    Ok(())
}

/// The topic name and index of each partition that one of the rules allows.
fn select_partitions<'a>(
    topics: &'a [TopicMetadata],
    rules: &[FilterRule],
    options: &Options,
) -> Vec<(&'a str, PartitionIndex)> {
    let mut selected = Vec::new();
    for topic in topics {
        let name = topic.name.as_str();
        if options.has("exclude-internal-topics") && is_internal_topic(name) {
            continue;
        }
        for partition in &topic.partitions {
            if rules.iter().any(|rule| rule.allows(name, partition.index)) {
                selected.push((name, partition.index));
            }
        }
    }
    selected
}

fn filter_rules(options: &Options) -> ToolResult<Vec<FilterRule>> {
    if let Some(text) = options.value("topic-partitions")? {
        return text.split(',').map(parse_rule).collect();
    }

    let topics = IncludeList::new(options.value("topic")?.unwrap_or(".*"))?;
    let partitions = parse_partitions(options.value("partitions")?)?;
    Ok(vec![FilterRule { topics, partitions }])
}

fn print_skipped_partition(partition: &str, exit: EarlyExit) {
    let exit = exit.catch(|_, full| {
        EarlyExit::fail_with_stderr(format!(
            "Skip getting offsets for topic-partition {partition} due to error: {full}"
        ))
    });
    if let EarlyExit::Exit { err, .. } = exit {
        print_error(&err);
    }
}

async fn partition_offset(
    client: &ottla_client::Client,
    topic: &str,
    index: PartitionIndex,
    time: i64,
) -> ToolResult<Option<i64>> {
    let request = ListOffsetsRequest {
        replica_id: -1,
        topics: vec![list_offsets_request::ListOffsetsTopic {
            name: Str::from(topic),
            partitions: vec![list_offsets_request::ListOffsetsPartition {
                partition_index: index.to_wire(),
                timestamp: time,
                ..Default::default()
            }],
        }],
        timeout_ms: 30_000,
        ..ListOffsetsRequest::default()
    };
    let response = client.connect_to_leader(topic, index).await?.send(&request).await?;
    let partition_response = response.topics.iter().flat_map(|topic| &topic.partitions).next();
    let Some(partition_response) = partition_response else { return Ok(None) };
    check_error_code(partition_response.error_code, None)?;
    Ok(Some(partition_response.offset).filter(|partition_offset| *partition_offset >= 0))
}

fn parse_time(text: &str) -> ToolResult<i64> {
    let named = [
        ("latest", -1),
        ("earliest", -2),
        ("max-timestamp", -3),
        ("earliest-local", -4),
        ("latest-tiered", -5),
        ("earliest-pending-upload", -6),
    ];
    let number = named.iter().find(|(name, _)| *name == text).map(|(_, number)| *number);
    number.or_else(|| text.parse().ok()).ok_or_else(|| {
        EarlyExit::illegal_argument(format!(
            "Malformed time argument {text}. Please use -1 or latest / -2 or earliest / -3 or \
             max-timestamp / -4 or earliest-local / -5 or latest-tiered / -6 or \
             earliest-pending-upload, or a specified long format timestamp"
        ))
    })
}

fn parse_partitions(text: Option<&str>) -> ToolResult<PartitionFilter> {
    let Some(text) = text.filter(|text| !text.is_empty()) else {
        return Ok(PartitionFilter::Range(0, i64::MAX));
    };
    let numbers: Option<Vec<i64>> = text.split(',').map(|word| word.parse().ok()).collect();
    numbers.map(PartitionFilter::List).ok_or_else(|| {
        EarlyExit::illegal_argument(format!(
            "--partitions expects a comma separated list of numeric partition ids, but received: \
             {text}"
        ))
    })
}

struct FilterRule {
    topics: IncludeList,
    partitions: PartitionFilter,
}

enum PartitionFilter {
    List(Vec<i64>),
    /// A range of partitions; the end is exclusive.
    Range(i64, i64),
}

impl FilterRule {
    fn allows(&self, topic: &str, index: PartitionIndex) -> bool {
        let index = i64::from(index.to_wire());
        self.topics.allows(topic)
            && match &self.partitions {
                PartitionFilter::List(ids) => ids.contains(&index),
                PartitionFilter::Range(from, to) => *from <= index && index < *to,
            }
    }
}

fn parse_rule(text: &str) -> ToolResult<FilterRule> {
    let (topics, range) = match text.split_once(':') {
        None => (text, None),
        Some((topics, range)) => (topics, Some(range)),
    };

    let number = |text: &str, empty: i64| {
        if text.is_empty() { Some(empty) } else { text.parse().ok() }
    };
    let partitions = match range.map(|range| range.split_once('-').ok_or(range)) {
        None | Some(Err("")) => Some(PartitionFilter::Range(0, i64::MAX)),
        Some(Err(id)) => id.parse().ok().map(|id| PartitionFilter::List(vec![id])),
        Some(Ok((from, to))) => number(from, 0)
            .zip(number(to, i64::MAX))
            .map(|(from, to)| PartitionFilter::Range(from, to)),
    };

    let partitions = partitions.ok_or_else(|| EarlyExit::Exception {
        class: "java.lang.RuntimeException".to_owned(),
        message: format!(
            "org.apache.kafka.tools.TerseException: Invalid rule specification: {text}"
        ),
    })?;

    let topics = if topics.is_empty() { ".*" } else { topics };
    Ok(FilterRule { topics: IncludeList::new(topics)?, partitions })
}
