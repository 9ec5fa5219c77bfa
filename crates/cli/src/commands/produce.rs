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
use ottla_client::{
    Acknowledged, Acks, ClientError, Delivery, OutgoingRecord, Producer, ProducerOptions,
};
use ottla_console::Signals;
use ottla_console::{counted, text_of, wait_until_sent};
use ottla_record::Compression;
use ottla_types::PartitionIndex;
use serde::Serialize;
use tokio::sync::oneshot::error::TryRecvError;

use crate::args::{ConnectionArgs, key_value};
use crate::connect::client;
use crate::exit::{Exit, Failure, of_code};
use crate::output::{Render, Text};
use crate::suggest::{is_missing, with_topic};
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
    /// Send the entire input as one record instead of one record per line
    #[arg(long, conflicts_with = "key_separator")]
    whole: bool,
    /// Separator between key and value on each line; if omitted, lines have no key
    #[arg(short = 'K', long, value_name = "TEXT")]
    key_separator: Option<String>,
    /// Key for all records
    #[arg(short, long, conflicts_with = "key_separator")]
    key: Option<String>,
    /// Add a header to all records (repeatable)
    #[arg(short = 'H', long = "header", value_name = "KEY=VALUE", value_parser = key_value)]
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
struct Produced {
    topic: String,
    records: u64,
    bytes: u64,
}

impl Render for Produced {
    fn text(&self, _: &mut Text) {}
}

pub(crate) async fn run(
    args: ProduceArgs,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let client = client(connection)?;
    let patience = Duration::from_secs(connection.timeout.max(1));
    let (lines, bar) = open(&args, terminal)?;
    let producer = Producer::new(client.clone(), options(&args, patience));
    let mut sending = Sending {
        producer,
        waiting: VecDeque::new(),
        line: 0,
        lost: None,
        unacknowledged: 0,
        done: Produced { topic: args.topic.clone(), records: 0, bytes: 0 },
    };
    let mut signals = Signals::new()?;
    let fed = tokio::select! {
        fed = sending.feed(&args, lines, &bar) => Some(fed),
        _ = signals.next() => None,
    };
    // Flush the records read before EOF, an invalid line or Ctrl-C; a second Ctrl-C stops waiting for them.
    tokio::select! {
        // A request sent just before the delivery timeout may take another full timeout.
        () = sending.settle_all(patience * 2 + patience / 4) => {
            if matches!(args.acks, AcksArg::Zero) {
                wait_until_sent(&client, &args.topic).await;
            }
        }
        _ = signals.next() => {}
    }
    bar.finish_and_clear();
    let interrupted = fed.is_none();
    if let Some(failure) = sending.failure(args.whole, fed.unwrap_or(Ok(()))) {
        let missing = failure.exit == Exit::NotFound;
        return Err(if missing {
            with_topic(&client, &args.topic, failure).await
        } else {
            failure
        });
    }
    if !matches!(terminal.format(), crate::args::OutputFormat::Text) {
        terminal.print(&sending.done)?;
    } else if interrupted || terminal.shows_progress() {
        terminal.say(format!("{} sent to {}", sending.arrived(), args.topic));
    }
    Ok(if interrupted { Exit::Interrupted } else { Exit::Ok })
}

fn options(args: &ProduceArgs, patience: Duration) -> ProducerOptions {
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
    options.delivery_timeout = patience;
    options
}

struct Sending {
    producer: Producer,
    /// Unacknowledged records, with their line numbers.
    waiting: VecDeque<(u64, Delivery)>,
    /// Number of the last line read, starting at 1.
    line: u64,
    /// Line number and error of the first record that failed.
    lost: Option<(u64, Arc<ClientError>)>,
    unacknowledged: u64,
    done: Produced,
}

impl Sending {
    /// Sends each line, stopping at the first one that is invalid or cannot be sent.
    async fn feed(
        &mut self,
        args: &ProduceArgs,
        mut lines: Lines,
        bar: &ProgressBar,
    ) -> Result<(), Failure> {
        while self.lost.is_none()
            && let Some(line) = lines.recv().await
        {
            self.line += 1;
            let line = line.map_err(|error| {
                let name = args.file.as_ref().map(|path| path.display().to_string());
                let name = name.unwrap_or_else(|| "standard input".to_owned());
                Failure::new(Exit::Failed, format!("failed to read {name}: {error}"))
            })?;
            let bytes = line.len() as u64;
            let record = record(args, line)?;
            let delivery = self.producer.send(&args.topic, record).await?;
            self.waiting.push_back((self.line, delivery));
            self.done.bytes += bytes;
            bar.inc(bytes);
            self.settle_answered();
            while WAITING_MAX < self.waiting.len() {
                self.settle_oldest().await;
            }
        }
        Ok(())
    }

    /// Waits for outstanding acknowledgements; stops when none arrives within `patience`.
    async fn settle_all(&mut self, mut patience: Duration) {
        while !self.waiting.is_empty() {
            if tokio::time::timeout(patience, self.settle_oldest()).await.is_err() {
                break;
            }
            // The other records have been retried for at least as long, or are queued behind this one.
            if self.lost.as_ref().is_some_and(|(_, error)| error.is_connection()) {
                patience = Duration::ZERO;
            }
        }
        self.unacknowledged += self.waiting.len() as u64;
        self.waiting.clear();
    }

    /// Waits for the oldest acknowledgement. Cancel-safe: a cancelled call loses no acknowledgement.
    async fn settle_oldest(&mut self) {
        let Some((line, oldest)) = self.waiting.front_mut() else { return };
        let (line, fate) = (*line, oldest.await.ok());
        self.waiting.pop_front();
        self.note(line, fate);
    }

    /// Collects the acknowledgements that have already arrived, in line order.
    fn settle_answered(&mut self) {
        while let Some((line, oldest)) = self.waiting.front_mut() {
            let (line, fate) = (*line, oldest.try_recv());
            if matches!(fate, Err(TryRecvError::Empty)) {
                return;
            }
            self.waiting.pop_front();
            self.note(line, fate.ok());
        }
    }

    fn note(&mut self, line: u64, fate: Option<Fate>) {
        match fate {
            Some(Ok(_)) => self.done.records += 1,
            Some(Err(error)) => {
                self.unacknowledged += 1;
                self.lost.get_or_insert((line, error));
            }
            None => self.unacknowledged += 1,
        }
    }

    fn arrived(&self) -> String {
        counted(self.done.records, "record")
    }

    /// The error to report if not all records were delivered: the first failed line, the cause, and the number of
    /// records delivered.
    fn failure(&self, whole: bool, fed: Result<(), Failure>) -> Option<Failure> {
        let (line, mut failure) = match (&self.lost, fed) {
            (Some((line, error)), _) => (*line, lost(error, &self.done.topic)),
            (None, Err(failure)) => (self.line, failure),
            (None, Ok(())) if self.unacknowledged == 0 => return None,
            (None, Ok(())) => {
                (self.line, Failure::new(Exit::Connection, "some records were not acknowledged"))
            }
        };
        // A connection or read error on the first line is unrelated to that line, so omit the line number.
        let begun = 1 < line || self.lost.is_some() || failure.exit == Exit::Usage;
        if begun && !whole {
            failure.message = format!("line {line}: {}", failure.message);
        }
        if begun {
            failure.message = format!("{}; {} delivered", failure.message, self.arrived());
        }
        if 1 < self.unacknowledged {
            let count = self.unacknowledged;
            failure.message = format!("{}, {count} were not acknowledged", failure.message);
        }
        if line < self.line {
            let hint = failure.hint.take().map(|hint| format!("{hint} ")).unwrap_or_default();
            let last = self.line;
            failure.hint = Some(format!("{hint}Lines after line {last} were not sent."));
        }
        Some(failure)
    }
}

fn lost(error: &ClientError, topic: &str) -> Failure {
    let exit = match is_missing(error.code()) {
        _ if error.is_connection() => Exit::Connection,
        true => Exit::NotFound,
        false if error.code().map(of_code) == Some(Exit::Denied) => Exit::Denied,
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

/// The delivery result of a record.
type Fate = Result<Acknowledged, Arc<ClientError>>;

type Lines = tokio::sync::mpsc::Receiver<std::io::Result<Vec<u8>>>;

/// Opens the input and reads it on a separate thread, since reading from a terminal blocks.
fn open(args: &ProduceArgs, terminal: Terminal) -> Result<(Lines, ProgressBar), Failure> {
    let mut bar = ProgressBar::hidden();
    let input: Box<dyn Read + Send> = match &args.file {
        None => Box::new(std::io::stdin()),
        Some(path) => {
            let cannot =
                |error| Failure::new(Exit::NotFound, format!("{}: {error}", path.display()));
            let file = File::open(path).map_err(cannot)?;
            let len = file.metadata().map_or(0, |meta| meta.len());
            bar = terminal.byte_progress(len);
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
                // The receiver is dropped after a failure.
                let _ = sender.blocking_send(read.map(|_| all));
            }
            return;
        }
        each_line(input, |line| sender.blocking_send(line).is_ok());
    });
    Ok((lines, bar))
}

/// Passes each line to `taken` until an error occurs or `taken` returns false. Skips a UTF-8 byte order mark, and
/// converts input with a UTF-16 byte order mark to UTF-8.
fn each_line(mut input: impl BufRead, mut taken: impl FnMut(std::io::Result<Vec<u8>>) -> bool) {
    let mut is_first = true;
    loop {
        let mut line = Vec::new();
        match input.read_until(b'\n', &mut line) {
            Ok(0) => return,
            Ok(_) => {}
            Err(error) => {
                taken(Err(error));
                return;
            }
        }
        if std::mem::take(&mut is_first) {
            if line.starts_with(&[0xff, 0xfe]) || line.starts_with(&[0xfe, 0xff]) {
                let read = input.read_to_end(&mut line);
                let text = read.and_then(|_| {
                    text_of(&line).map_err(|wrong| std::io::Error::other(wrong.to_string()))
                });
                match text {
                    Ok(text) => {
                        text.split_terminator('\n').all(|line| taken(Ok(line.into())));
                    }
                    Err(error) => {
                        taken(Err(error));
                    }
                }
                return;
            }
            if line.starts_with(UTF8_MARK) {
                line.drain(..UTF8_MARK.len());
            }
        }
        if !taken(Ok(trimmed(line))) {
            return;
        }
    }
}

const UTF8_MARK: &[u8] = b"\xef\xbb\xbf";

fn trimmed(mut line: Vec<u8>) -> Vec<u8> {
    if line.last() == Some(&b'\n') {
        line.pop();
        if line.last() == Some(&b'\r') {
            line.pop();
        }
    }
    line
}

fn record(args: &ProduceArgs, line: Vec<u8>) -> Result<OutgoingRecord, Failure> {
    let line = Bytes::from(line);
    let (key, value) = match &args.key_separator {
        None => (args.key.clone().map(Bytes::from), line),
        Some(separator) => {
            let Some(at) = find(&line, separator.as_bytes()) else {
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

fn find(line: &[u8], separator: &[u8]) -> Option<usize> {
    if separator.is_empty() {
        return Some(0);
    }
    line.windows(separator.len()).position(|window| window == separator)
}

/// Maximum number of unacknowledged records.
const WAITING_MAX: usize = 10_000;

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Only {
        #[command(flatten)]
        args: ProduceArgs,
    }

    fn args(line: &str) -> ProduceArgs {
        Only::try_parse_from(line.split(' ')).unwrap().args
    }

    fn shown(arguments: &str, line: &str) -> String {
        let text = |bytes: Option<Bytes>| {
            bytes.map_or_else(|| "null".to_owned(), |b| String::from_utf8(b.to_vec()).unwrap())
        };
        match record(&args(arguments), trimmed(line.as_bytes().to_vec())) {
            Ok(record) => format!("{} {}", text(record.key), text(record.value)),
            Err(failure) => failure.message,
        }
    }

    #[test]
    fn lines_become_records() {
        assert_eq!(shown("x t", "hello\n"), "null hello");
        assert_eq!(shown("x t", "hello\r\n"), "null hello");
        assert_eq!(shown("x t --key a", "v"), "a v");
        assert_eq!(shown("x t -K :", "k:v:w"), "k v:w");
        assert_eq!(shown("x t -K =>", "k=>v"), "k v");
        assert_eq!(shown("x t -K : -Z", "k:"), "k null");
        assert_eq!(shown("x t -K :", "k:"), "k ");
        assert_eq!(shown("x t -K :", "kv"), "key separator \":\" not found in line \"kv\"");
    }

    #[test]
    fn marks_of_editors_are_no_part_of_the_first_line() {
        let lines = |bytes: &[u8]| {
            let mut all = Vec::new();
            each_line(bytes, |line| {
                all.push(String::from_utf8(line.unwrap()).unwrap());
                true
            });
            all
        };
        assert_eq!(lines(b"\xef\xbb\xbfa\r\nb\n\nc"), ["a", "b", "", "c"]);
        let wide: Vec<u8> =
            "\u{feff}ä\r\nb\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(lines(&wide), ["ä", "b"]);
        assert_eq!(lines(b""), Vec::<String>::new());
    }

    #[test]
    fn headers_and_partition_are_taken_over() {
        let record = record(&args("x t -H a=1 -H b= -p 3"), b"v".to_vec()).unwrap();
        assert_eq!(record.partition, Some(PartitionIndex(3)));
        assert_eq!(record.headers.len(), 2);
        assert_eq!(record.headers[1], (Bytes::from("b"), Some(Bytes::new())));
    }
}
