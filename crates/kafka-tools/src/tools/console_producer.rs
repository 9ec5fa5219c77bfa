//! `kafka-console-producer`.

mod line_reader;

use std::collections::VecDeque;
use std::io::IsTerminal;
use std::time::Duration;

use ottla_cli_support::Signals;
use ottla_cli_support::pluralize;
use ottla_cli_support::wait_until_sent;
use ottla_client::{
    Acks, Client, ClientError, Delivery, OutgoingRecord, Producer, ProducerOptions,
};
use ottla_record::Compression;
use tokio::sync::oneshot::error::TryRecvError;

use crate::connect::{Properties, client, validate_bootstrap};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::handle_help_or_version;
use crate::joptsimple::{ArgumentKind, OptionSpec, Options, flag, option_with_argument};
use crate::missing_topics::hint_missing_topics;
use crate::output::{print_error, print_line};
use line_reader::{LineReader, stdin_lines};

pub(super) const OPTIONS: &[OptionSpec] = &[
    option_with_argument("topic", "topic", "REQUIRED: the topic to produce to."),
    option_with_argument(
        "bootstrap-server",
        "server to connect to",
        "REQUIRED: the brokers to connect to.",
    ),
    flag("sync", "Wait for each record's acknowledgement before reading the next."),
    OptionSpec {
        name: "compression-codec",
        argument: ArgumentKind::Optional("String: compression-codec"),
        about: "The compression codec: none, gzip, snappy, lz4 or zstd; gzip if no value is given.",
    },
    option_with_argument("batch-size", "Integer: size", "The batch size in bytes (batch.size)."),
    option_with_argument("message-send-max-retries", "Integer", "Has no effect."),
    option_with_argument("retry-backoff-ms", "Long", "Has no effect."),
    option_with_argument(
        "timeout",
        "Long: timeout_ms",
        "How long to wait for more records to fill a batch (linger.ms).",
    ),
    option_with_argument(
        "request-required-acks",
        "String: request required acks",
        "0, 1 or all (acks).",
    ),
    option_with_argument(
        "request-timeout-ms",
        "Integer",
        "How long to wait for a response (request.timeout.ms).",
    ),
    option_with_argument("metadata-expiry-ms", "Long", "Has no effect."),
    option_with_argument("max-block-ms", "Long", "How long a send may block (max.block.ms)."),
    option_with_argument("max-memory-bytes", "Long", "Has no effect."),
    option_with_argument("max-partition-memory-bytes", "Integer", "(Deprecated) Use --batch-size."),
    option_with_argument(
        "line-reader",
        "String: reader_class",
        "The reader class; only Kafka's LineMessageReader is supported.",
    ),
    option_with_argument("socket-buffer-size", "Integer: size", "Has no effect."),
    option_with_argument("property", "String: prop", "(Deprecated) Use --reader-property."),
    option_with_argument(
        "reader-property",
        "String: prop",
        "A reader property, such as parse.key=true.",
    ),
    option_with_argument("reader-config", "String: config file", "A file with reader properties."),
    option_with_argument(
        "producer-property",
        "String: producer_prop",
        "(Deprecated) Use --command-property.",
    ),
    option_with_argument(
        "command-property",
        "String: producer_prop",
        "A producer config, as key=value.",
    ),
    option_with_argument(
        "producer.config",
        "String: config file",
        "(Deprecated) Use --command-config.",
    ),
    option_with_argument(
        "command-config",
        "String: config file",
        "A properties file with producer configs.",
    ),
];

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments).map_err(EarlyExit::Usage)?;
    handle_help_or_version(
        &options,
        "This tool helps to read data from standard input and publish it to Kafka.",
    )?;
    let setup = ProducerSettings::new(&options)?;
    // From here on, Kafka's tool prints exceptions with their class name.
    produce(setup).await.map_err(|exit| exit.catch(|_, full| EarlyExit::fail_with_stderr(full)))
}

struct ProducerSettings {
    topic: String,
    sync: bool,
    bootstrap: String,
    producer: Properties,
    reader: Properties,
}

impl ProducerSettings {
    fn new(options: &Options) -> ToolResult<Self> {
        options.require(&["topic"]).map_err(EarlyExit::Usage)?;
        check_deprecated_options(options)?;

        let bootstrap = options.value("bootstrap-server")?.unwrap_or_default();
        validate_bootstrap(bootstrap).map_err(EarlyExit::Usage)?;

        let value_or_deprecated = |name: &str, old: &str| -> ToolResult<Option<String>> {
            Ok(options.value(name)?.or(options.value(old)?).map(str::to_owned))
        };
        let mut producer = Properties::load_optional(
            value_or_deprecated("command-config", "producer.config")?.as_deref(),
        )?;
        producer.extend(&options.values("command-property"));
        producer.extend(&options.values("producer-property"));
        merge_options(options, &mut producer)?;

        let mut reader = Properties::load_optional(options.value("reader-config")?)?;
        reader.extend(&options.values("reader-property"));
        reader.extend(&options.values("property"));

        let class = options.value("line-reader")?.unwrap_or(LINE_READER);
        if class != LINE_READER {
            return Err(EarlyExit::fail_with_stderr(format!(
                "java.lang.ClassNotFoundException: {class}"
            )));
        }

        Ok(Self {
            topic: options.value("topic")?.unwrap_or_default().to_owned(),
            sync: options.has("sync"),
            bootstrap: bootstrap.to_owned(),
            producer,
            reader,
        })
    }
}

/// Merges the command-line options into the producer configs. An explicit option overrides a config, and a config
/// overrides the option's default. The exception is `compression.type`, which is always overwritten.
fn merge_options(options: &Options, properties: &mut Properties) -> ToolResult<()> {
    let codec = match options.has("compression-codec") {
        true => options.value("compression-codec")?.unwrap_or("gzip"),
        false => "none",
    };
    properties.set("compression.type", codec);

    // These options have no effect, but their values must be numbers.
    for option in [
        "message-send-max-retries",
        "retry-backoff-ms",
        "metadata-expiry-ms",
        "max-memory-bytes",
        "socket-buffer-size",
    ] {
        options.number::<i64>(option)?;
    }

    let mappings = [
        ("timeout", "linger.ms", "1000"),
        ("request-required-acks", "acks", "-1"),
        ("request-timeout-ms", "request.timeout.ms", "1500"),
        ("max-block-ms", "max.block.ms", "60000"),
        ("batch-size", "batch.size", "16384"),
        ("max-partition-memory-bytes", "batch.size", "16384"),
    ];
    for (option, key, default) in mappings {
        // All values must be numbers, except that `acks` may be `all`.
        if option != "request-required-acks" {
            options.number::<i64>(option)?;
        }
        if let Some(value) = options.value(option)? {
            properties.set(key, value);
        } else if properties.get(key).is_none() {
            properties.set(key, default);
        }
    }

    Ok(())
}

fn producer_options(properties: &Properties) -> ToolResult<ProducerOptions> {
    if let Some(id) = properties.get("transactional.id") {
        return Err(EarlyExit::illegal_argument(format!(
            "cannot use transactional.id={id}: this tool does not support transactions"
        )));
    }

    let mut options = ProducerOptions::default();
    options.acks = match properties.get("acks").unwrap_or("-1") {
        "0" => Acks::None,
        "1" => Acks::Leader,
        "all" | "-1" => Acks::All,
        other => return Err(invalid_config("acks", other, "String must be one of: all, -1, 0, 1")),
    };

    let codec = properties.get("compression.type").unwrap_or("none");
    options.compression = match codec {
        "none" => Compression::None,
        "gzip" => Compression::Gzip,
        "snappy" => Compression::Snappy,
        "lz4" => Compression::Lz4,
        "zstd" => Compression::Zstd,
        other => {
            return Err(invalid_config(
                "compression.type",
                other,
                "String must be one of: none, gzip, snappy, lz4, zstd",
            ));
        }
    };

    let idempotent = properties.get("enable.idempotence");
    options.idempotent = idempotent.is_none_or(|value| value.trim() == "true");

    if let Some(linger) = properties.millis("linger.ms")? {
        options.linger = linger;
    }
    if let Some(timeout) = properties.millis("delivery.timeout.ms")? {
        options.delivery_timeout = timeout;
    }
    let bytes = properties.get("batch.size").and_then(|text| text.trim().parse().ok());
    options.batch_bytes = bytes.unwrap_or(16384).max(1);

    Ok(options)
}

fn invalid_config(key: &str, value: &str, reason: &str) -> EarlyExit {
    EarlyExit::Exception {
        class: "org.apache.kafka.common.config.ConfigException".to_owned(),
        message: format!("Invalid value {value} for configuration {key}: {reason}"),
    }
}

async fn produce(setup: ProducerSettings) -> ToolResult<()> {
    let mut reader = LineReader::new(&setup.reader)?;
    let options = producer_options(&setup.producer)?;

    let mut properties = setup.producer.clone();
    // The client has one timeout for blocking calls, which takes the place of `max.block.ms`.
    if let Some(max_block) = properties.get("max.block.ms").map(str::to_owned) {
        properties.set("default.api.timeout.ms", &max_block);
    }
    let client = client(&setup.bootstrap, &properties, "console-producer")?;
    let producer = Producer::new(client.clone(), options);

    let prompt = std::io::stdin().is_terminal() && std::io::stdout().is_terminal();
    let mut lines = stdin_lines(prompt);
    let stats = DeliveryStats { topic: setup.topic.clone(), delivered: 0, failed: 0 };
    let mut sender = RecordSender { setup, producer, line: 0, pending: VecDeque::new(), stats };
    let mut signals = Signals::new()?;

    let result = loop {
        let line = tokio::select! {
            line = lines.recv() => line,
            code = signals.next() => break Err(EarlyExit::from_signal(code)),
        };
        let Some(line) = line else { break Ok(()) };

        sender.line += 1;
        let sent = match line.map_err(EarlyExit::from).and_then(|line| reader.parse_record(&line)) {
            Ok(record) => sender.send(record).await,
            Err(exit) => Err(exit),
        };
        if sent.is_err() {
            break sent;
        }
    };

    // Records read before a failure or signal are still sent; a further signal aborts the wait for them.
    let topic = sender.setup.topic.clone();
    let result = tokio::select! {
        result = sender.finish(&client, result) => result,
        code = signals.next() => Err(EarlyExit::from_signal(code)),
    };

    if matches!(result, Err(EarlyExit::Exception { .. })) {
        hint_missing_topics(&client, [topic.as_str()]).await;
    }
    result
}

struct RecordSender {
    setup: ProducerSettings,
    producer: Producer,
    /// The 1-based number of the last line read.
    line: u64,
    /// Records that are not acknowledged yet.
    pending: VecDeque<PendingRecord>,
    stats: DeliveryStats,
}

struct PendingRecord {
    line: u64,
    /// The key and value sizes.
    sizes: [Option<usize>; 2],
    delivery: Delivery,
}

impl RecordSender {
    async fn send(&mut self, record: OutgoingRecord) -> ToolResult<()> {
        let sizes = [&record.key, &record.value].map(|part| part.as_ref().map(bytes::Bytes::len));
        match self.producer.send(&self.setup.topic, record).await {
            Ok(delivery) if self.setup.sync => {
                wait_for_acknowledgement(delivery, self.line).await?;
                self.stats.delivered += 1;
            }
            Ok(delivery) => {
                self.pending.push_back(PendingRecord { line: self.line, sizes, delivery })
            }
            // As in Kafka's tool, a failed record is reported, and the next one is sent.
            Err(error) if !self.setup.sync && !is_fatal(&error) => {
                self.stats.report_failure(self.line, sizes, &error);
            }
            Err(error) => return Err(error.into()),
        }

        // Count the records that have completed. Stop at the first pending one, since most complete in send order.
        while self.pending.front_mut().is_some_and(|first| self.stats.try_complete(first)) {
            self.pending.pop_front();
        }
        Ok(())
    }

    /// Waits for all acknowledgements. If any record failed, reports how many were delivered.
    async fn finish(self, client: &Client, result: ToolResult<()>) -> ToolResult<()> {
        let Self { setup, producer, pending, mut stats, line } = self;
        producer.close().await;

        if setup.producer.get("acks") == Some("0") {
            wait_until_sent(client, &setup.topic).await;
        }
        for mut record in pending {
            stats.try_complete(&mut record);
        }

        let summary = format!("{} arrived", pluralize(stats.delivered, "record"));
        match result {
            Ok(()) if stats.failed == 0 => Ok(()),
            // Some records failed, so exit with 1. Kafka's tool exits with 0, which hides lost records from scripts.
            Ok(()) => {
                Err(EarlyExit::fail_with_stderr(format!("{summary}, {} did not", stats.failed)))
            }
            Err(exit) => {
                if line > 1 {
                    print_error(&format!("{summary}, then:"));
                }
                Err(exit)
            }
        }
    }
}

async fn wait_for_acknowledgement(delivery: Delivery, line: u64) -> ToolResult<()> {
    // The wait fails if it times out, or if the producer drops the record without an outcome.
    let Ok(Ok(outcome)) = tokio::time::timeout(MAX_ACK_WAIT, delivery).await else {
        let text = format!("the record on input line {line} was not acknowledged");
        return Err(EarlyExit::fail_with_stderr(text));
    };

    if let Err(error) = outcome {
        let text = format!("java.util.concurrent.ExecutionException: {error} (line {line})");
        return Err(EarlyExit::fail_with_stderr(text));
    }
    Ok(())
}

/// Whether to stop producing, because every later record would also block and then fail with this error.
fn is_fatal(error: &ClientError) -> bool {
    matches!(error, ClientError::NoBroker { .. } | ClientError::TimedOut { .. })
}

struct DeliveryStats {
    topic: String,
    delivered: u64,
    failed: u64,
}

impl DeliveryStats {
    /// If the send has completed, counts the record as delivered or failed and returns true.
    fn try_complete(&mut self, record: &mut PendingRecord) -> bool {
        match record.delivery.try_recv() {
            Err(TryRecvError::Empty) => return false,
            Ok(Ok(_)) => self.delivered += 1,
            Ok(Err(error)) => self.report_failure(record.line, record.sizes, &error),
            Err(TryRecvError::Closed) => self.failed += 1,
        }
        true
    }

    fn report_failure(&mut self, line: u64, sizes: [Option<usize>; 2], error: &ClientError) {
        self.failed += 1;
        let [key, value] = sizes
            .map(|size| size.map_or_else(|| "null".to_owned(), |size| format!("{size} bytes")));
        print_error(&format!(
            "ERROR Error when sending message to topic {} with key: {key}, value: {value} with error: \
             {error} (line {line})",
            self.topic
        ));
    }
}

/// The maximum wait for an acknowledgement, longer than any realistic delivery timeout.
const MAX_ACK_WAIT: Duration = Duration::from_secs(3600);

const LINE_READER: &str = "org.apache.kafka.tools.LineMessageReader";

/// Rejects an option together with its deprecated name, and warns about deprecated options.
fn check_deprecated_options(options: &Options) -> ToolResult<()> {
    let config = ("command-config", "producer.config");
    let property = ("command-property", "producer-property");
    let reader_property = ("reader-property", "property");

    for (new, old) in [config, property, reader_property] {
        if options.has(new) && options.has(old) {
            return Err(EarlyExit::Usage(format!(
                "Options --{new} and --{old} cannot be specified together."
            )));
        }
    }

    for (new, old) in [property, config, reader_property] {
        if options.has(old) {
            print_line(&format!(
                "Warning: --{old} is deprecated and will be removed in a future version. Use \
                 --{new} instead."
            ));
        }
    }
    if options.has("max-partition-memory-bytes") {
        print_line(
            "Warning: --max-partition-memory-bytes is deprecated and will be removed in Apache \
             Kafka 5.0. Use --batch-size instead.",
        );
    }

    Ok(())
}
