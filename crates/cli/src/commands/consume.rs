//! `ottla consume`: prints records, either standalone or as a group member.

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use ottla_cli_support::Outage;
use ottla_cli_support::Signals;
use ottla_client::{
    Admin, ClientError, ConsumedRecord, Consumer, ConsumerOptions, EndOffsets, GroupConsumer,
    GroupOptions, OffsetSpec, PendingOperation,
};
use ottla_types::{Offset, Timestamp};
use serde::Serialize;

use super::topic::{requested_partitions, require_topic};
use crate::args::{ConnectionArgs, OutputFormat};
use crate::connect::create_client;
use crate::exit::{Exit, Failure};
use crate::format::RecordFormat;
use crate::terminal::Terminal;

/// Arguments of `ottla consume`.
#[derive(Debug, Args)]
pub(crate) struct ConsumeArgs {
    /// Topics to consume
    #[arg(required = true)]
    topics: Vec<String>,
    /// Start at the earliest offset instead of the latest; with --group, committed offsets take precedence
    #[arg(long)]
    from_beginning: bool,
    /// Where to start in each partition: beginning, end, an offset, +N (beginning + N), -N (end - N) or @EPOCH_MILLIS
    #[arg(
        long,
        value_name = "WHERE",
        conflicts_with_all = ["from_beginning", "group"],
        allow_hyphen_values = true
    )]
    offset: Option<String>,
    /// Only consume this partition (repeatable)
    #[arg(short, long = "partition", value_name = "N", conflicts_with = "group")]
    partitions: Vec<u32>,
    /// Join this consumer group and commit offsets; cannot be combined with --offset or --partition
    #[arg(short, long, value_name = "GROUP")]
    group: Option<String>,
    /// Record format for text output: %t topic, %p partition, %o offset, %k key, %v value, %h headers, %T timestamp, \n
    /// newline, \t tab
    #[arg(short, long, default_value = "%v\\n", value_name = "FORMAT")]
    format: String,
    /// Exit after this many records
    #[arg(short, long, value_name = "N")]
    count: Option<u64>,
    /// Exit on reaching the end of the log, or fail if a partition is unavailable for `--timeout` seconds; by default,
    /// wait for new records and retry through outages
    #[arg(short, long)]
    exit_at_end: bool,
    /// Skip records of aborted transactions, and read only up to the first open transaction
    #[arg(long)]
    read_committed: bool,
}

/// A record in JSON or YAML output.
#[derive(Serialize)]
struct RecordOutput<'a> {
    topic: &'a str,
    partition: u32,
    offset: u64,
    timestamp_ms: i64,
    #[serde(flatten)]
    key: KeyField,
    #[serde(flatten)]
    value: ValueField,
    headers: Vec<(String, Option<String>)>,
}

/// A record's key: `key` if it is null or valid UTF-8, and `key_base64` otherwise.
#[derive(Serialize)]
#[serde(untagged)]
enum KeyField {
    Text { key: Option<String> },
    Base64 { key_base64: String },
}

#[derive(Serialize)]
#[serde(untagged)]
enum ValueField {
    Text { value: Option<String> },
    Base64 { value_base64: String },
}

enum RecordSource {
    Standalone(Box<Consumer>),
    GroupMember(Box<GroupConsumer>),
}

pub(crate) async fn run(
    args: ConsumeArgs,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let format = RecordFormat::parse(&args.format)?;
    let admin = Admin::new(create_client(connection)?);
    for topic in &args.topics {
        require_topic(&admin, topic).await?;
    }
    if let Some(group) = &args.group {
        // Fail after `--timeout` if the group has no coordinator, instead of waiting forever.
        admin.client().connect_to_coordinator(group).await?;
    }
    let mut options = ConsumerOptions::default();
    options.read_committed = args.read_committed;
    options.reset =
        Some(if args.from_beginning { OffsetSpec::Earliest } else { OffsetSpec::Latest });
    let mut source = match &args.group {
        Some(group) => RecordSource::GroupMember(Box::new(GroupConsumer::new(
            admin.client().clone(),
            group.as_str(),
            args.topics.clone(),
            options,
            GroupOptions::default(),
        ))),
        None => {
            RecordSource::Standalone(Box::new(standalone_consumer(&admin, &args, options).await?))
        }
    };
    // With --exit-at-end the command must terminate, so outages are bounded by the timeout.
    let timeout = args.exit_at_end.then(|| Duration::from_secs(connection.timeout.max(1)));
    let outage = Outage::new(timeout);
    let result = print_records(&mut source, &args, &format, outage, terminal).await;
    if let RecordSource::GroupMember(member) = source {
        let leave_result = member.leave().await;
        if result.is_ok() {
            leave_result?;
        }
    }
    result
}

async fn print_records(
    source: &mut RecordSource,
    args: &ConsumeArgs,
    format: &RecordFormat,
    mut outage: Outage,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let mut signals = Signals::new()?;
    let mut remaining = args.count.unwrap_or(u64::MAX);
    let mut out = Vec::new();
    let mut ends = None;
    while 0 < remaining {
        let polled = tokio::select! {
            polled = poll_records(source, &mut outage, terminal) => polled?,
            _ = signals.next() => return Ok(Exit::Interrupted),
        };
        let count = polled.len().min(usize::try_from(remaining).unwrap_or(usize::MAX));
        let (wanted, excess) = polled.split_at(count);
        if let RecordSource::GroupMember(member) = source {
            // Records beyond --count are not printed, so their offsets must not be committed.
            excess.iter().rev().for_each(|it| member.rewind(&it.topic, it.partition, it.offset));
        }
        for record in wanted {
            write_record(record, format, terminal.format(), &mut out)?;
            remaining -= 1;
        }
        if !out.is_empty() {
            terminal.write_raw(&out)?;
            out.clear();
        }
        if args.exit_at_end && source.has_reached_end(&mut ends).await? {
            break;
        }
        if let Some(stall) =
            source.stall_reason().filter(|it| outage.has_timed_out(it.since.into_std()))
        {
            return Err(Failure::new(Exit::Connection, format!("gave up {stall}")));
        }
    }
    Ok(Exit::Ok)
}

/// Polls for records. If no broker is reachable, backs off and returns no records.
async fn poll_records(
    source: &mut RecordSource,
    outage: &mut Outage,
    terminal: Terminal,
) -> Result<Vec<ConsumedRecord>, Failure> {
    match source.poll().await {
        Ok(records) => {
            // The outage is over only once the partition leaders have responded.
            if source.stall_reason().is_none() && outage.reset() {
                terminal.warn("reconnected");
            }
            Ok(records)
        }
        Err(error) if error.is_outage() => {
            outage.back_off(error, |text| terminal.warn(text)).await?;
            Ok(Vec::new())
        }
        Err(error) => Err(error.into()),
    }
}

impl RecordSource {
    async fn poll(&mut self) -> Result<Vec<ConsumedRecord>, ClientError> {
        match self {
            Self::Standalone(consumer) => consumer.poll(POLL_TIMEOUT).await,
            Self::GroupMember(member) => member.poll(POLL_TIMEOUT).await,
        }
    }

    /// Why some partitions cannot be read at the moment; others may still be readable.
    fn stall_reason(&self) -> Option<PendingOperation> {
        match self {
            Self::Standalone(consumer) => consumer.fetch_stall(),
            Self::GroupMember(member) => member.fetch_stall(),
        }
    }

    /// Whether all records up to the end offsets have been returned. Running out of records does not prove this,
    /// because an acknowledged record is invisible until it is synced. The end offsets are looked up once, when the
    /// consumer first runs out of records, and cached in `ends`.
    async fn has_reached_end(&self, ends: &mut Option<EndOffsets>) -> Result<bool, ClientError> {
        let at_end = match self {
            Self::Standalone(consumer) => consumer.is_at_end(),
            Self::GroupMember(member) => member.is_at_end(),
        };
        if !at_end {
            return Ok(false);
        }
        let ends = match ends {
            Some(ends) => ends,
            None => {
                let fetched = match self {
                    Self::Standalone(consumer) => consumer.fetch_end_offsets().await,
                    Self::GroupMember(member) => member.fetch_end_offsets().await,
                };
                match fetched {
                    // The next poll reports the error.
                    Err(error) if error.is_outage() => return Ok(false),
                    fetched => ends.insert(fetched?),
                }
            }
        };
        Ok(match self {
            Self::Standalone(consumer) => consumer.has_read_up_to(ends),
            Self::GroupMember(member) => member.has_read_up_to(ends),
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StartPosition {
    Spec(OffsetSpec),
    Offset(u64),
    AfterStart(u64),
    BeforeEnd(u64),
}

impl StartPosition {
    fn parse(text: &str) -> Result<Self, Failure> {
        let number = |text: &str| text.parse::<u64>().ok();
        let parsed = match text {
            "beginning" | "start" | "earliest" => Some(Self::Spec(OffsetSpec::Earliest)),
            "end" | "latest" => Some(Self::Spec(OffsetSpec::Latest)),
            _ => match text.split_at_checked(1) {
                Some(("+", count)) => number(count).map(Self::AfterStart),
                Some(("-", count)) => number(count).map(Self::BeforeEnd),
                Some(("@", millis)) => {
                    let millis = millis.parse().ok().filter(|millis| 0 <= *millis);
                    millis.map(|millis| Self::Spec(OffsetSpec::At(Timestamp(millis))))
                }
                _ => number(text).map(Self::Offset),
            },
        };
        parsed.ok_or_else(|| {
            Failure::usage(format!("invalid start position {text:?}"))
                .with_hint("Valid positions: beginning, end, 42, +10, -10, @1700000000000.")
        })
    }
}

async fn standalone_consumer(
    admin: &Admin,
    args: &ConsumeArgs,
    options: ConsumerOptions,
) -> Result<Consumer, Failure> {
    let position = match &args.offset {
        Some(text) => StartPosition::parse(text)?,
        None if args.from_beginning => StartPosition::Spec(OffsetSpec::Earliest),
        None => StartPosition::Spec(OffsetSpec::Latest),
    };
    let mut consumer = Consumer::new(admin.client().clone(), options);
    for topic in &args.topics {
        let metadata = admin.client().topic(topic, false).await?;
        let indexes = requested_partitions(&metadata, &args.partitions)?;
        if args.partitions.is_empty() {
            consumer.auto_assign_new_partitions(&metadata);
        }
        for index in indexes {
            match position {
                StartPosition::Spec(spec) => consumer.assign_from(topic, index, spec),
                StartPosition::Offset(offset) => consumer.assign(topic, index, Offset(offset)),
                StartPosition::AfterStart(count) => {
                    let start = consumer.assign_at(topic, index, OffsetSpec::Earliest).await?;
                    consumer.assign(topic, index, start.plus(count));
                }
                StartPosition::BeforeEnd(count) => {
                    let start = consumer.assign_at(topic, index, OffsetSpec::Earliest).await?;
                    let end = consumer.assign_at(topic, index, OffsetSpec::Latest).await?;
                    let position = end.0.saturating_sub(count).max(start.0);
                    consumer.assign(topic, index, Offset(position));
                }
            }
        }
    }
    Ok(consumer)
}

fn write_record(
    record: &ConsumedRecord,
    format: &RecordFormat,
    output: OutputFormat,
    out: &mut Vec<u8>,
) -> Result<(), Failure> {
    let failed = |error: String| Failure::new(Exit::Failed, error);
    match output {
        OutputFormat::Text => format.write(record, out),
        // One object per line, so that programs can read the output as a stream.
        OutputFormat::Json => {
            let line =
                serde_json::to_vec(&record_output(record)).map_err(|e| failed(e.to_string()))?;
            out.extend(line);
            out.push(b'\n');
        }
        OutputFormat::Yaml => {
            let document = serde_norway::to_string(&record_output(record))
                .map_err(|e| failed(e.to_string()))?;
            out.extend_from_slice(b"---\n");
            out.extend(document.into_bytes());
        }
    }
    Ok(())
}

fn record_output(record: &ConsumedRecord) -> RecordOutput<'_> {
    let key = match record.key.as_deref().map(std::str::from_utf8) {
        None => KeyField::Text { key: None },
        Some(Ok(text)) => KeyField::Text { key: Some(text.to_owned()) },
        Some(Err(_)) => {
            KeyField::Base64 { key_base64: base64(record.key.as_deref().unwrap_or_default()) }
        }
    };
    let value = match record.value.as_deref().map(std::str::from_utf8) {
        None => ValueField::Text { value: None },
        Some(Ok(text)) => ValueField::Text { value: Some(text.to_owned()) },
        Some(Err(_)) => {
            ValueField::Base64 { value_base64: base64(record.value.as_deref().unwrap_or_default()) }
        }
    };
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let headers = record.headers.iter().map(|(key, value)| (text(key), value.as_deref().map(text)));
    RecordOutput {
        topic: &record.topic,
        partition: record.partition.0,
        offset: record.offset.0,
        timestamp_ms: record.timestamp.0,
        key,
        value,
        headers: headers.collect(),
    }
}

pub(crate) fn base64(bytes: &[u8]) -> String {
    STANDARD.encode(bytes)
}

/// Timeout of one poll; Ctrl-C interrupts the poll.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use ottla_types::PartitionIndex;

    #[test]
    fn parses_start_positions() {
        let parse = |text| StartPosition::parse(text).unwrap();
        assert_eq!(parse("beginning"), StartPosition::Spec(OffsetSpec::Earliest));
        assert_eq!(parse("end"), StartPosition::Spec(OffsetSpec::Latest));
        assert_eq!(parse("42"), StartPosition::Offset(42));
        assert_eq!(parse("+3"), StartPosition::AfterStart(3));
        assert_eq!(parse("-3"), StartPosition::BeforeEnd(3));
        assert_eq!(parse("@17"), StartPosition::Spec(OffsetSpec::At(Timestamp(17))));
        for bad in ["", "x", "-", "@", "@-1", "+x", "é"] {
            assert!(StartPosition::parse(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn json_encodes_non_utf8_as_base64() {
        let mut record = ConsumedRecord::new("t", PartitionIndex(1), Offset(2));
        record.timestamp = Timestamp(3);
        record.value = Some(Bytes::from_static(b"\xff"));
        record.headers = vec![(Bytes::from_static(b"h"), None)];
        let mut out = Vec::new();
        let format = RecordFormat::parse("%v").unwrap();
        write_record(&record, &format, OutputFormat::Json, &mut out).unwrap();
        assert_eq!(
            String::from_utf8(out).unwrap(),
            "{\"topic\":\"t\",\"partition\":1,\"offset\":2,\"timestamp_ms\":3,\"key\":null,\
             \"value_base64\":\"/w==\",\"headers\":[[\"h\",null]]}\n"
        );
    }
}
