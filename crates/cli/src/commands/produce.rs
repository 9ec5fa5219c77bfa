//! `ottla produce`: produces one record per line of stdin or a file.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufRead, BufReader, Read};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use clap::{Args, ValueEnum};
use indicatif::ProgressBar;
use ottla_cli_support::Signals;
use ottla_cli_support::{decode_text, pluralize, wait_until_sent};
use ottla_client::{
    Acknowledged, Acks, ClientError, Delivery, OutgoingRecord, Producer, ProducerOptions,
};
use ottla_record::Compression;
use ottla_types::PartitionIndex;
use serde::Serialize;
use tokio::sync::oneshot::error::TryRecvError;

use crate::args::{ConnectionArgs, parse_key_value};
use crate::connect::create_client;
use crate::exit::{Exit, Failure, exit_for_code};
use crate::output::{Render, Text};
use crate::suggest::{is_missing, with_topic_suggestion};
use crate::terminal::Terminal;
use ottla_types::ErrorCode;

/// Arguments of `ottla produce`.
#[derive(Debug, Args)]
pub(crate) struct ProduceArgs {
    /// Topic name
    topic: String,
    /// Read from this file instead of stdin
    #[arg(short = 'P', long, value_name = "FILE")]
    file: Option<PathBuf>,
    /// Send the entire input, unless it is empty, as one record instead of one record per line
    #[arg(long, conflicts_with = "key_separator")]
    whole: bool,
    /// Separator between key and value; each line must contain it, and is split at its first occurrence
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
    /// Compression codec
    #[arg(short = 'z', long, value_enum, default_value_t)]
    compression: Codec,
    /// Required acknowledgements: 0 (none), 1 (leader) or all (in-sync replicas)
    #[arg(long, value_enum, default_value_t)]
    acks: AcksArg,
}

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
enum Codec {
    #[default]
    None,
    Gzip,
    Snappy,
    Lz4,
    Zstd,
}

#[derive(Clone, Copy, Debug, Default, ValueEnum)]
enum AcksArg {
    #[value(name = "0")]
    Zero,
    #[value(name = "1")]
    One,
    #[default]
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
    let client = create_client(connection)?;
    let timeout = Duration::from_secs(connection.timeout.max(1));
    let (lines, bar) = open_input(&args, terminal)?;
    let producer = Producer::new(client.clone(), options(&args, timeout));
    let mut sender = LineProducer {
        producer,
        pending: VecDeque::new(),
        line_number: 0,
        first_error: None,
        unacknowledged: 0,
        summary: ProduceSummary { topic: args.topic.clone(), records: 0, bytes: 0 },
    };
    let mut signals = Signals::new()?;
    let send_result = tokio::select! {
        send_result = sender.send_lines(&args, lines, &bar) => Some(send_result),
        _ = signals.next() => None,
    };
    // Flush the records read before EOF, an invalid line or Ctrl-C; a second Ctrl-C stops waiting for them.
    tokio::select! {
        // A request sent just before the delivery timeout may take another full `timeout`, so wait more than twice as
        // long.
        () = sender.await_all(timeout * 2 + timeout / 4) => {
            if matches!(args.acks, AcksArg::Zero) {
                wait_until_sent(&client, &args.topic).await;
            }
        }
        _ = signals.next() => {}
    }
    bar.finish_and_clear();
    let interrupted = send_result.is_none();
    if let Some(failure) = sender.failure(args.whole, send_result.unwrap_or(Ok(()))) {
        let is_not_found = failure.exit == Exit::NotFound;
        return Err(if is_not_found {
            with_topic_suggestion(&client, &args.topic, failure).await
        } else {
            failure
        });
    }
    if !matches!(terminal.format(), crate::args::OutputFormat::Text) {
        terminal.print(&sender.summary)?;
    } else if interrupted || terminal.shows_progress() {
        terminal.info(format!("{} sent to {}", sender.format_delivered_count(), args.topic));
    }
    Ok(if interrupted { Exit::Interrupted } else { Exit::Ok })
}

fn options(args: &ProduceArgs, timeout: Duration) -> ProducerOptions {
    let mut options = ProducerOptions::default();
    options.acks = match args.acks {
        AcksArg::Zero => Acks::None,
        AcksArg::One => Acks::Leader,
        AcksArg::All => Acks::All,
    };
    options.compression = match args.compression {
        Codec::None => Compression::None,
        Codec::Gzip => Compression::Gzip,
        Codec::Snappy => Compression::Snappy,
        Codec::Lz4 => Compression::Lz4,
        Codec::Zstd => Compression::Zstd,
    };
    options.delivery_timeout = timeout;
    options
}

struct LineProducer {
    producer: Producer,
    /// Unacknowledged records, with their line numbers.
    pending: VecDeque<(u64, Delivery)>,
    /// Number of the last line read, starting at 1.
    line_number: u64,
    /// Line number and error of the first record that failed.
    first_error: Option<(u64, Arc<ClientError>)>,
    unacknowledged: u64,
    summary: ProduceSummary,
}

impl LineProducer {
    /// Sends each line, stopping at the first one that is invalid or cannot be sent.
    async fn send_lines(
        &mut self,
        args: &ProduceArgs,
        mut lines: Lines,
        bar: &ProgressBar,
    ) -> Result<(), Failure> {
        while self.first_error.is_none()
            && let Some(line) = lines.recv().await
        {
            self.line_number += 1;
            let line = line.map_err(|error| {
                let name = args.file.as_ref().map(|path| path.display().to_string());
                let name = name.unwrap_or_else(|| "standard input".to_owned());
                Failure::new(Exit::Failed, format!("failed to read {name}: {error}"))
            })?;
            let bytes = line.len() as u64;
            let record = parse_record(args, line)?;
            let delivery = self.producer.send(&args.topic, record).await?;
            self.pending.push_back((self.line_number, delivery));
            self.summary.bytes += bytes;
            bar.inc(bytes);
            self.collect_completed();
            while MAX_PENDING < self.pending.len() {
                self.await_oldest().await;
            }
        }
        Ok(())
    }

    /// Waits for all pending acknowledgements. If none arrives for `timeout`, counts the rest as unacknowledged.
    async fn await_all(&mut self, mut timeout: Duration) {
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
        let (line, result) = (*line, oldest.await.ok());
        self.pending.pop_front();
        self.record_result(line, result);
    }

    /// Collects the acknowledgements that have already arrived, in line order.
    fn collect_completed(&mut self) {
        while let Some((line, oldest)) = self.pending.front_mut() {
            let (line, result) = (*line, oldest.try_recv());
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
    fn failure(&self, whole: bool, send_result: Result<(), Failure>) -> Option<Failure> {
        let (line, mut failure) = match (&self.first_error, send_result) {
            (Some((line, error)), _) => (*line, delivery_failure(error, &self.summary.topic)),
            (None, Err(failure)) => (self.line_number, failure),
            (None, Ok(())) if self.unacknowledged == 0 => return None,
            (None, Ok(())) => (
                self.line_number,
                Failure::new(Exit::Connection, "some records were not acknowledged"),
            ),
        };
        // Omit the line number and the count if connecting or reading failed before any record was sent.
        let has_started = 1 < line || self.first_error.is_some() || failure.exit == Exit::Usage;
        if has_started && !whole {
            failure.message = format!("line {line}: {}", failure.message);
        }
        if has_started {
            failure.message =
                format!("{}; {} delivered", failure.message, self.format_delivered_count());
        }
        if 1 < self.unacknowledged {
            let count = self.unacknowledged;
            failure.message = format!("{}, {count} were not acknowledged", failure.message);
        }
        if line < self.line_number {
            let hint = failure.hint.take().map(|hint| format!("{hint} ")).unwrap_or_default();
            let last = self.line_number;
            failure.hint = Some(format!("{hint}Lines after line {last} were not sent."));
        }
        Some(failure)
    }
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
        return Failure::new(exit, format!("not authorized to write to topic {topic}"))
            .with_hint(hint);
    }
    let mut failure = Failure::new(exit, error.to_string());
    failure.hint = error.hint();
    failure
}

type DeliveryResult = Result<Acknowledged, Arc<ClientError>>;

type Lines = tokio::sync::mpsc::Receiver<std::io::Result<Vec<u8>>>;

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
            bar = terminal.byte_progress_bar(len);
            Box::new(file)
        }
    };
    let (sender, lines) = tokio::sync::mpsc::channel(1024);
    let whole = args.whole;
    std::thread::spawn(move || {
        let mut input = BufReader::with_capacity(64 << 10, input);
        if whole {
            let mut all = Vec::new();
            let read = input.read_to_end(&mut all);
            if !matches!(read, Ok(0)) {
                // Sending fails only if the command has already stopped reading.
                let _ = sender.blocking_send(read.map(|_| all));
            }
            return;
        }
        for_each_line(input, |line| sender.blocking_send(line).is_ok());
    });
    Ok((lines, bar))
}

/// Passes each line to `on_line` until an error occurs or `on_line` returns false. Skips a UTF-8 byte order mark, and
/// converts input with a UTF-16 byte order mark to UTF-8.
fn for_each_line(
    mut input: impl BufRead,
    mut on_line: impl FnMut(std::io::Result<Vec<u8>>) -> bool,
) {
    let mut is_first = true;
    loop {
        let mut line = Vec::new();
        match input.read_until(b'\n', &mut line) {
            Ok(0) => return,
            Ok(_) => {}
            Err(error) => {
                on_line(Err(error));
                return;
            }
        }
        if std::mem::take(&mut is_first) {
            if line.starts_with(&[0xff, 0xfe]) || line.starts_with(&[0xfe, 0xff]) {
                let read = input.read_to_end(&mut line);
                let text = read.and_then(|_| {
                    decode_text(&line).map_err(|cause| std::io::Error::other(cause.to_string()))
                });
                match text {
                    Ok(text) => {
                        text.split_terminator('\n').all(|line| on_line(Ok(line.into())));
                    }
                    Err(error) => {
                        on_line(Err(error));
                    }
                }
                return;
            }
            if line.starts_with(UTF8_BOM) {
                line.drain(..UTF8_BOM.len());
            }
        }
        if !on_line(Ok(strip_line_ending(line))) {
            return;
        }
    }
}

const UTF8_BOM: &[u8] = b"\xef\xbb\xbf";

fn strip_line_ending(mut line: Vec<u8>) -> Vec<u8> {
    if line.last() == Some(&b'\n') {
        line.pop();
        if line.last() == Some(&b'\r') {
            line.pop();
        }
    }
    line
}

fn parse_record(args: &ProduceArgs, line: Vec<u8>) -> Result<OutgoingRecord, Failure> {
    let line = Bytes::from(line);
    let (key, value) = match &args.key_separator {
        None => (args.key.clone().map(Bytes::from), line),
        Some(separator) => {
            let Some(at) = find_separator(&line, separator.as_bytes()) else {
                let text = String::from_utf8_lossy(&line).into_owned();
                let message = format!("key separator {separator:?} not found in line {text:?}");
                return Err(Failure::usage(message));
            };
            (Some(line.slice(..at)), line.slice(at + separator.len()..))
        }
    };
    let header = |(key, value): &(String, String)| {
        (Bytes::from(key.clone()), Some(Bytes::from(value.clone())))
    };
    Ok(OutgoingRecord {
        key,
        value: Some(value).filter(|value| !(args.null && value.is_empty())),
        headers: args.headers.iter().map(header).collect(),
        partition: args.partition.map(PartitionIndex),
        timestamp: None,
    })
}

fn find_separator(line: &[u8], separator: &[u8]) -> Option<usize> {
    if separator.is_empty() {
        return Some(0);
    }
    line.windows(separator.len()).position(|window| window == separator)
}

/// Maximum number of unacknowledged records.
const MAX_PENDING: usize = 10_000;

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        args: ProduceArgs,
    }

    fn args(line: &str) -> ProduceArgs {
        TestCli::try_parse_from(line.split(' ')).unwrap().args
    }

    fn parse_to_string(arguments: &str, line: &str) -> String {
        let text = |bytes: Option<Bytes>| {
            bytes.map_or_else(|| "null".to_owned(), |b| String::from_utf8(b.to_vec()).unwrap())
        };
        match parse_record(&args(arguments), strip_line_ending(line.as_bytes().to_vec())) {
            Ok(record) => format!("{} {}", text(record.key), text(record.value)),
            Err(failure) => failure.message,
        }
    }

    #[test]
    fn lines_are_split_into_key_and_value() {
        assert_eq!(parse_to_string("x t", "hello\n"), "null hello");
        assert_eq!(parse_to_string("x t", "hello\r\n"), "null hello");
        assert_eq!(parse_to_string("x t --key a", "v"), "a v");
        assert_eq!(parse_to_string("x t -K :", "k:v:w"), "k v:w");
        assert_eq!(parse_to_string("x t -K =>", "k=>v"), "k v");
        assert_eq!(parse_to_string("x t -K : -Z", "k:"), "k null");
        assert_eq!(parse_to_string("x t -K :", "k:"), "k ");
        assert_eq!(
            parse_to_string("x t -K :", "kv"),
            "key separator \":\" not found in line \"kv\""
        );
    }

    #[test]
    fn byte_order_mark_is_stripped() {
        let lines = |bytes: &[u8]| {
            let mut all = Vec::new();
            for_each_line(bytes, |line| {
                all.push(String::from_utf8(line.unwrap()).unwrap());
                true
            });
            all
        };
        assert_eq!(lines(b"\xef\xbb\xbfa\r\nb\n\nc"), ["a", "b", "", "c"]);
        let utf16: Vec<u8> =
            "\u{feff}ä\r\nb\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(lines(&utf16), ["ä", "b"]);
        assert_eq!(lines(b""), Vec::<String>::new());
    }

    #[test]
    fn header_and_partition_options_apply_to_record() {
        let record = parse_record(&args("x t -H a=1 -H b= -p 3"), b"v".to_vec()).unwrap();
        assert_eq!(record.partition, Some(PartitionIndex(3)));
        assert_eq!(record.headers.len(), 2);
        assert_eq!(record.headers[1], (Bytes::from("b"), Some(Bytes::new())));
    }
}
