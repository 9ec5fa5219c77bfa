//! `ottla produce`: produces one record per line of stdin or a file.

mod encode;
mod input;
pub(crate) mod record;

use std::collections::VecDeque;
use std::fs::File;
use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clap::builder::NonEmptyStringValueParser;
use clap::{Args, ValueEnum};
use encode::{RecordEncoder, SchemaArgs};
use indicatif::ProgressBar;
use input::{Delimiter, Item};
use ottla_admin::suggest::{is_missing, with_topic_suggestion};
use ottla_admin::{Exit, Failure, exit_for_code};
use ottla_cli_support::{Signals, pluralize, wait_until_sent};
use ottla_client::{
    Acknowledged, Acks, Admin, Client, ClientError, ConfigResource, Delivery, OutgoingRecord,
    Producer, ProducerOptions, ResourceType,
};
use ottla_record::Compression;
use ottla_transcoder::RecordPart;
use ottla_types::ErrorCode;
use record::RecordParser;
use serde::Serialize;
use tokio::sync::oneshot::error::TryRecvError;

use crate::args::ConnectionArgs;
use crate::connect::{build_settings, start_client};
use crate::format::unescape;
use crate::output::{Render, Text};
use crate::terminal::Terminal;
use crate::units::{parse_bytes, parse_key_value};

/// Arguments of `ottla produce`.
#[derive(Debug, Args)]
pub(crate) struct ProduceArgs {
    /// Topic name
    topic: String,
    /// Read from this file instead of stdin
    #[arg(short = 'P', long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Format of each line
    #[arg(short, long, value_enum, default_value_t, value_name = "FORM")]
    input: InputFormat,
    /// With --input json, send each record to the partition that its `partition` field names
    #[arg(long, requires = "input", conflicts_with = "partition")]
    keep_partition: bool,
    /// What ends a record, with escapes such as \0 or \x1e; by default LF or CRLF, or CR if the input has no LF
    #[arg(short = 'D', long, value_name = "TEXT", conflicts_with = "whole", value_parser = NonEmptyStringValueParser::new())]
    delimiter: Option<String>,
    /// Skip blank lines instead of sending them as records; they are always skipped with -K, --input json and --value-schema
    #[arg(long, conflicts_with = "whole")]
    skip_blank_lines: bool,
    /// Stop at a line, or with --whole an input, that is larger than this
    #[arg(long, value_name = "SIZE", default_value = "100MB", value_parser = parse_bytes::<usize>)]
    max_line_size: usize,
    /// Send the entire input, unless it is empty, as one record instead of one record per line
    #[arg(long, conflicts_with = "key_separator")]
    whole: bool,
    /// Separator between key and value, with escapes such as \t; each line must contain it, and is split at its first occurrence
    #[arg(short = 'K', long, value_name = "TEXT")]
    key_separator: Option<String>,
    /// Key for all records
    #[arg(short, long, conflicts_with = "key_separator")]
    key: Option<String>,
    /// Add a header to all records (repeatable)
    #[arg(short = 'H', long = "header", value_name = "KEY=VALUE", value_parser = parse_key_value)]
    headers: Vec<(String, String)>,
    /// Send to this partition; by default, records are partitioned by key, and records without a key are spread across
    /// partitions
    #[arg(short, long, value_name = "N")]
    partition: Option<u32>,
    /// Send empty values as null (tombstones)
    #[arg(short = 'Z', long)]
    null: bool,
    /// Compression codec; defaults to the client config compression.type, or none
    #[arg(short = 'z', long, value_enum)]
    compression: Option<Codec>,
    /// Required acknowledgements: 0 (none), 1 (leader) or all (in-sync replicas); defaults to the client config acks,
    /// or all
    #[arg(long, value_enum)]
    acks: Option<AcksArg>,
    #[command(flatten)]
    schemas: SchemaArgs,
}

impl ProduceArgs {
    /// Rejects the options that do not apply to the value of `--input`.
    fn check_input_format(&self) -> Result<(), Failure> {
        let has_keys = self.key.is_some() || self.key_separator.is_some();

        let message = match self.input {
            InputFormat::Text if self.keep_partition => "--keep-partition requires --input json",
            InputFormat::Text if !has_keys && self.schemas.parts().contains(&RecordPart::Key) => {
                "--key-schema requires --key, -K or --input json"
            }
            InputFormat::Json if self.whole || has_keys => {
                "--input json cannot be used with --key, -K or --whole"
            }
            _ => return Ok(()),
        };
        Err(Failure::usage(message))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
enum InputFormat {
    /// The value, or with -K the key and the value
    #[default]
    Text,
    /// An object with the key, value, headers and timestamp, as printed by `ottla consume --json`
    Json,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Codec {
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum AcksArg {
    #[value(name = "0")]
    Zero,
    #[value(name = "1")]
    One,
    All,
}

#[derive(Serialize)]
struct ProduceSummary {
    topic: String,
    records: u64,
    bytes: u64,
}

impl Render for ProduceSummary {
    fn text(&self, _: &mut Text) {}
}

pub(crate) async fn run(
    args: ProduceArgs,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    args.check_input_format()?;

    let settings = build_settings(connection)?;
    let request_timeout = settings.client.connection.request_timeout;
    let client = start_client(settings.client, connection);
    let options = apply_options(&args, settings.producer);
    // A request sent just before the delivery timeout may take another full request timeout.
    let flush_timeout = options.delivery_timeout + request_timeout + request_timeout / 4;

    let acks = options.acks;
    if acks == Acks::None && args.acks.is_none() {
        terminal
            .warn("the client configs set acks=0, so rejected or lost records are not reported");
    }

    let encoder =
        Box::pin(RecordEncoder::load(&args.schemas, &args.topic, connection, terminal)).await?;
    let (lines, bar) = open_input(&args, terminal)?;
    let mut sender = LineProducer::new(&client, options, &args.topic, terminal);

    let mut signals = Signals::new()?;
    let (send_result, interrupted) = tokio::select! {
        send_result = sender.send_lines(&args, &encoder, lines, &bar) => (send_result, false),
        _ = signals.next() => (Ok(()), true),
    };

    // Flush the records read before EOF, an invalid line or Ctrl-C; a second Ctrl-C stops waiting for them.
    tokio::select! {
        () = sender.await_all(flush_timeout) => {
            if acks == Acks::None {
                wait_until_sent(&client, &args.topic).await;
            }
        }
        _ = signals.next() => {}
    }
    bar.finish_and_clear();

    if let Some(mut failure) = sender.failure(args.whole, send_result) {
        if failure.exit == Exit::NotFound {
            failure = with_topic_suggestion(&client, &args.topic, failure).await;
        }
        return Err(failure);
    }

    if !matches!(terminal.format(), crate::output::OutputFormat::Text) {
        terminal.print(&sender.summary)?;
    } else if interrupted || terminal.shows_progress() {
        terminal.info(format!("{} sent to {}", sender.format_delivered_count(), args.topic));
    }
    Ok(if interrupted { Exit::Interrupted } else { Exit::Ok })
}

/// Overrides the client configs with the command's options.
fn apply_options(args: &ProduceArgs, mut options: ProducerOptions) -> ProducerOptions {
    options.acks = match args.acks {
        None => options.acks,
        Some(AcksArg::Zero) => Acks::None,
        Some(AcksArg::One) => Acks::Leader,
        Some(AcksArg::All) => Acks::All,
    };
    options.compression = match args.compression {
        None => options.compression,
        Some(Codec::None) => Compression::None,
        Some(Codec::Gzip) => Compression::Gzip,
        Some(Codec::Snappy) => Compression::Snappy,
        Some(Codec::Lz4) => Compression::Lz4,
        Some(Codec::Zstd) => Compression::Zstd,
    };
    options
}

struct LineProducer {
    admin: Admin,
    terminal: Terminal,
    producer: Producer,
    is_compressed: bool,
    is_topic_checked: bool,
    /// The topic's `max.message.bytes`, looked up for the first large record.
    topic_limit: Option<usize>,
    /// Unacknowledged records, with their line numbers.
    pending: VecDeque<(u64, Delivery)>,
    /// Number of the last line read, starting at 1.
    line_number: u64,
    /// Line number and error of the first record that failed.
    first_error: Option<(u64, Arc<ClientError>)>,
    /// The same for the first record that the broker has named as the reason to reject its batch.
    first_invalid: Option<(u64, Arc<ClientError>)>,
    unacknowledged: u64,
    summary: ProduceSummary,
}

impl LineProducer {
    fn new(client: &Client, options: ProducerOptions, topic: &str, terminal: Terminal) -> Self {
        Self {
            admin: Admin::new(client.clone()),
            terminal,
            is_compressed: options.compression != Compression::None,
            producer: Producer::new(client.clone(), options),
            is_topic_checked: false,
            topic_limit: None,
            pending: VecDeque::new(),
            line_number: 0,
            first_error: None,
            first_invalid: None,
            unacknowledged: 0,
            summary: ProduceSummary { topic: topic.to_owned(), records: 0, bytes: 0 },
        }
    }

    /// Sends each line, stopping at the first one that is invalid or cannot be sent.
    async fn send_lines(
        &mut self,
        args: &ProduceArgs,
        encoder: &RecordEncoder,
        mut lines: Lines,
        bar: &ProgressBar,
    ) -> Result<(), Failure> {
        let mut parser = RecordParser::new(args);
        while let Some(items) = self.next_items(&mut lines).await {
            let mut parsed = parser.parse_all(&items);
            encoder.encode(&mut parsed).await;

            for (item, parsed) in items.into_iter().zip(parsed) {
                if self.first_error.is_some() {
                    return Ok(());
                }
                let Some(line) = self.take_line(item, args)? else { continue };
                bar.inc(line.len() as u64);
                let Some(record) = parsed? else { continue };
                if let Some(warning) = parser.check(&line, &record) {
                    self.terminal.warn(format!("line {}: {warning}", self.line_number));
                }
                self.send(record).await?;
                self.summary.bytes += line.len() as u64;
            }
        }
        Ok(())
    }

    /// Waits for input. Returns `None` at its end, and as soon as a record fails, because the input may stay idle.
    async fn next_items(&mut self, lines: &mut Lines) -> Option<Vec<Item>> {
        while self.first_error.is_none() {
            tokio::select! {
                biased;
                items = lines.recv() => return items,
                () = self.await_oldest(), if !self.pending.is_empty() => {}
            }
        }
        None
    }

    /// Counts and returns the line in `item`, or reports the warning or error in it.
    fn take_line(&mut self, item: Item, args: &ProduceArgs) -> Result<Option<Bytes>, Failure> {
        self.line_number += u64::from(!matches!(item, Item::Warning(_)));
        match item {
            Item::Line(line) => Ok(Some(line)),
            Item::Warning(warning) => {
                self.terminal.warn(warning);
                Ok(None)
            }
            Item::TooLarge => Err(too_large_for_reader(args)),
            Item::Error(error) => {
                let name = args.file.as_ref().map(|path| path.display().to_string());
                let name = name.unwrap_or_else(|| "standard input".to_owned());
                Err(Failure::new(Exit::Failed, format!("failed to read {name}: {error}")))
            }
        }
    }

    async fn send(&mut self, record: OutgoingRecord) -> Result<(), Failure> {
        if !std::mem::replace(&mut self.is_topic_checked, true) {
            self.create_topic_if_missing().await?;
        }
        let bytes = record.key.iter().chain(&record.value).map(Bytes::len).sum();
        if bytes > LARGE_RECORD_BYTES && !self.is_compressed {
            self.check_topic_limit(bytes).await?;
        }
        let delivery = self.producer.send(&self.summary.topic, record).await?;
        self.pending.push_back((self.line_number, delivery));
        self.collect_completed();
        while self.pending.len() > MAX_PENDING {
            self.await_oldest().await;
        }
        Ok(())
    }

    /// Lets the broker auto-create a missing topic, as any producer would, but says so: the name may be misspelt.
    async fn create_topic_if_missing(&self) -> Result<(), ClientError> {
        let client = self.admin.client();
        let topic = &self.summary.topic;
        match client.refreshed_topic(topic, false).await {
            Err(error) if is_missing(error.code()) => {}
            found => return found.map(drop),
        }
        let existing = client.metadata(None, false).await?.topics;
        let similar = ottla_config::nearest(topic, existing.iter().map(|it| it.name.as_str()));
        let partitions = client.refreshed_topic(topic, true).await?.partitions.len();
        self.terminal.warn(format!(
            "topic {topic} did not exist, so the broker created it with {}{}",
            pluralize(partitions, "partition"),
            similar.map(|name| format!("; did you mean {name}?")).unwrap_or_default()
        ));
        Ok(())
    }

    /// Rejects a record that cannot fit before it is sent. A broker closes the connection on a request above
    /// `socket.request.max.bytes`, which would hide the reason.
    async fn check_topic_limit(&mut self, bytes: usize) -> Result<(), Failure> {
        let topic = &self.summary.topic;
        if self.topic_limit.is_none() {
            let resource = ConfigResource::new(ResourceType::Topic, topic.as_str());
            let entries =
                self.admin.describe_configs(&resource, Some(&["max.message.bytes"]), false).await;
            // A producer need not be allowed to describe configs; the broker then applies the limit.
            let limit = entries.ok().and_then(|mut entries| entries.pop()?.value?.parse().ok());
            self.topic_limit = Some(limit.unwrap_or(usize::MAX));
        }
        let Some(limit) = self.topic_limit.filter(|limit| *limit < bytes) else { return Ok(()) };
        let message = format!(
            "record of {bytes} bytes is larger than the max.message.bytes of topic {topic}, {limit} (MESSAGE_TOO_LARGE)"
        );
        let hint = ottla_client::hint(ErrorCode::MessageTooLarge).map(str::to_owned);
        Err(Failure { hint, ..Failure::new(Exit::Failed, message) })
    }

    /// Waits for all pending acknowledgements. If none arrives for `timeout`, counts the rest as unacknowledged.
    async fn await_all(&mut self, mut timeout: Duration) {
        // Starting a flush ends the linger time. The loop does the waiting.
        let _ = tokio::time::timeout(Duration::ZERO, self.producer.flush()).await;
        while !self.pending.is_empty() {
            if tokio::time::timeout(timeout, self.await_oldest()).await.is_err() {
                break;
            }
            // After a connection error, stop waiting. The remaining records are either queued behind the failed record,
            // or have already been retried for at least as long.
            if self.first_error.as_ref().is_some_and(|(_, error)| error.is_connection_failure()) {
                timeout = Duration::ZERO;
            }
        }
        self.unacknowledged += self.pending.len() as u64;
        self.pending.clear();
    }

    /// Waits for the oldest acknowledgement. Cancel-safe: a cancelled call loses no acknowledgement.
    async fn await_oldest(&mut self) {
        let Some((line, oldest)) = self.pending.front_mut() else { return };
        let line = *line;
        let result = oldest.await.ok();
        self.pending.pop_front();
        self.record_result(line, result);
    }

    /// Collects the acknowledgements that have already arrived, in line order.
    fn collect_completed(&mut self) {
        while let Some((line, oldest)) = self.pending.front_mut() {
            let line = *line;
            let result = oldest.try_recv();
            if matches!(result, Err(TryRecvError::Empty)) {
                return;
            }
            self.pending.pop_front();
            self.record_result(line, result.ok());
        }
    }

    fn record_result(&mut self, line: u64, result: Option<DeliveryResult>) {
        match result {
            Some(Ok(_)) => self.summary.records += 1,
            Some(Err(error)) => {
                self.unacknowledged += 1;
                if matches!(&*error, ClientError::Refused(rejection) if rejection.is_about_record())
                {
                    self.first_invalid.get_or_insert_with(|| (line, error.clone()));
                }
                self.first_error.get_or_insert((line, error));
            }
            None => self.unacknowledged += 1,
        }
    }

    fn format_delivered_count(&self) -> String {
        pluralize(self.summary.records, "record")
    }

    /// The error to report if not all records were delivered: the first failed line, the cause, and the number of
    /// records delivered.
    fn failure(&self, is_whole_input: bool, send_result: Result<(), Failure>) -> Option<Failure> {
        let (line, mut failure) = self.find_cause(send_result)?;

        // Omit the line number and the counts if the cluster or the topic was unavailable from the start.
        let has_sent_records =
            self.summary.records > 0 || self.first_error.is_some() || self.unacknowledged > 0;
        let is_about_line = line > 0 && matches!(failure.exit, Exit::Usage | Exit::Failed);
        if has_sent_records || is_about_line {
            let location = if is_whole_input { String::new() } else { format!("line {line}: ") };
            failure.message =
                format!("{location}{}; {}", failure.message, self.format_counts(line));
        }

        if line < self.line_number {
            let hint = failure.hint.take().map(|hint| format!("{hint} ")).unwrap_or_default();
            let last = self.line_number;
            failure.hint = Some(format!("{hint}Lines after line {last} were not sent."));
        }
        Some(failure)
    }

    /// The line to report and its failure; `None` if all records were delivered.
    fn find_cause(&self, send_result: Result<(), Failure>) -> Option<(u64, Failure)> {
        // An invalid record comes first, because the others in its batch fail only because of it.
        if let Some((line, error)) = self.first_invalid.as_ref().or(self.first_error.as_ref()) {
            return Some((*line, delivery_failure(error, &self.summary.topic)));
        }

        let failure = match send_result {
            Err(failure) => failure,
            Ok(()) if self.unacknowledged == 0 => return None,
            Ok(()) => Failure::new(Exit::Connection, "some records were not acknowledged"),
        };
        Some((self.line_number, failure))
    }

    /// How many records were delivered and how many were not, for an error about `reported_line`.
    fn format_counts(&self, reported_line: u64) -> String {
        let mut counts = format!("{} delivered", self.format_delivered_count());
        if self.unacknowledged > 1 {
            counts = format!("{counts}, {} were not acknowledged", self.unacknowledged);
        }
        if let Some((first_failed, _)) = &self.first_error
            && *first_failed < reported_line
        {
            counts = format!("{counts}, the first of them on line {first_failed}");
        }
        counts
    }
}

fn too_large_for_reader(args: &ProduceArgs) -> Failure {
    let (what, advice) = match args.whole {
        true => ("input", "Split the input, or omit --whole to send one record per line."),
        false => ("line", "If the input has other record boundaries than lines, set --delimiter."),
    };
    let message =
        format!("the {what} is too large for a record: more than {} bytes", args.max_line_size);
    Failure::new(Exit::Failed, message)
        .with_hint(format!("{advice} If the brokers accept larger records, raise --max-line-size."))
}

fn delivery_failure(error: &ClientError, topic: &str) -> Failure {
    let exit = match is_missing(error.code()) {
        _ if error.is_connection_failure() => Exit::Connection,
        true => Exit::NotFound,
        false if error.code().map(exit_for_code) == Some(Exit::Denied) => Exit::Denied,
        false => Exit::Failed,
    };
    // InitProducerId fails with this code if the principal may not write to any topic.
    if error.code() == Some(ErrorCode::ClusterAuthorizationFailed) {
        let hint = format!("Grant access with `ottla acl grant USER write --topic {topic}`.");
        return Failure::new(
            exit,
            format!("not authorized to write to topic {topic} (requires Write on topic {topic})"),
        )
        .with_hint(hint);
    }
    let mut failure = Failure::new(exit, error.to_string());
    failure.hint = error.hint();
    failure
}

type DeliveryResult = Result<Acknowledged, Arc<ClientError>>;

type Lines = tokio::sync::mpsc::Receiver<Vec<Item>>;

/// Opens the input and reads it on a separate thread, since reading from a terminal blocks.
fn open_input(args: &ProduceArgs, terminal: Terminal) -> Result<(Lines, ProgressBar), Failure> {
    let mut bar = ProgressBar::hidden();
    let input: Box<dyn Read + Send> = match &args.file {
        None => Box::new(std::io::stdin()),
        Some(path) => {
            let to_failure =
                |error| Failure::new(Exit::NotFound, format!("{}: {error}", path.display()));
            let file = File::open(path).map_err(to_failure)?;
            let len = file.metadata().map_or(0, |meta| meta.len());
            if args.whole && (args.max_line_size as u64) < len {
                return Err(too_large_for_reader(args));
            }
            bar = terminal.byte_progress_bar(len);
            Box::new(file)
        }
    };

    let delimiter = match &args.delimiter {
        _ if args.whole => Delimiter::None,
        Some(text) => Delimiter::Bytes(unescape(text)),
        None => Delimiter::Detect,
    };

    // Each message may hold a line of the maximum size, so the capacity bounds the memory use.
    let (sender, lines) = tokio::sync::mpsc::channel(2);
    let limit = args.max_line_size;
    std::thread::spawn(move || {
        input::read_lines(input, delimiter, limit, |items| sender.blocking_send(items).is_ok());
    });
    Ok((lines, bar))
}

/// Maximum number of unacknowledged records.
const MAX_PENDING: usize = 10_000;

/// Records above this size, about the default of `max.message.bytes`, are checked against the topic's limit.
const LARGE_RECORD_BYTES: usize = 1 << 20;
