//! `kafka-verifiable-producer`: produces increasing integers, and prints the result of each send as a JSON line in the
//! format of Kafka's system tests. It exits with 1 if any record failed, whereas Kafka's tool exits with 0.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use ottla_cli_support::{EnforcedSignals, pluralize, wait_until_sent};
use ottla_client::{Acks, Client, ClientError, Producer, ProducerOptions, Receipt};
use ottla_record::NewRecord;
use ottla_types::{Offset, Timestamp};
use serde_json::{Value, json};
use tokio::time::Instant;

use crate::argparse4j::{
    CommandSpec, Grammar, ParsedArgs, integer_argument, required, string_argument,
};
use crate::connect::{Properties, client_and_settings};
use crate::early_exit::{EarlyExit, ToolResult, exception_class};
use crate::java_time::now;
use crate::json_events::{load_config_file, print_event};

const GRAMMAR: Grammar = Grammar {
    tool: CommandSpec {
        name: "verifiable-producer",
        about: "Produces increasing integers, and prints the result of each send as JSON.",
        arguments: &[
            required(string_argument(&["--topic"], "topic to produce to")),
            string_argument(&["--bootstrap-server"], "brokers to connect to"),
            integer_argument(&["--max-messages"], "number of records; by default -1, for no limit"),
            integer_argument(
                &["--throughput"],
                "maximum records per second; by default -1, for no limit",
            ),
            integer_argument(&["--acks"], "0, 1 or -1 (the default)"),
            string_argument(
                &["--message-create-time"],
                "timestamp of the first record, in milliseconds since the epoch",
            ),
            integer_argument(&["--value-prefix"], "start each value with this number and a dot"),
            integer_argument(
                &["--repeating-keys"],
                "cycle the keys from 0 up to, but excluding, this number",
            ),
            string_argument(
                &["--command-config"],
                "properties file with producer configs, which override the options",
            ),
            string_argument(&["--producer.config"], "(deprecated) use --command-config"),
        ],
        exclusive: &["bootstrap-server"],
        one_required: true,
    },
    commands: &[],
};

/// The records to send, numbered from 0, and the progress so far. Shared with the producer's callback.
struct Workload {
    topic: String,
    records: u64,
    throughput: i32,
    create_time: Option<i64>,
    value_prefix: Option<i32>,
    repeating_keys: Option<i32>,
    sent: AtomicU64,
    acked: AtomicU64,
    is_stdout_closed: AtomicBool,
}

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let args = GRAMMAR.parse_or_help(arguments)?;
    let workload = Arc::new(Workload::new(&args)?);
    let (client, options) = client_and_options(&args)?;

    let acks = options.acks;
    let shared = Arc::clone(&workload);
    let mut producer = Producer::with_receipts(client.clone(), options, move |receipt| {
        shared.print_receipt(receipt)
    });

    let mut signals = EnforcedSignals::new()?;
    let start = Instant::now();
    print_event("startup_complete", &[]);
    let result = tokio::select! {
        result = workload.send_all(&mut producer) => result,
        code = signals.next() => Err(EarlyExit::from_signal(code)),
    };

    let flush = async {
        producer.close().await;
        if acks == Acks::None {
            wait_until_sent(&client, &workload.topic).await;
        }
    };
    // Records sent before a failure or signal still get their event; a further signal aborts the wait for them.
    let result = tokio::select! {
        () = flush => result,
        code = signals.next() => Err(EarlyExit::from_signal(code)),
    };

    print_event("shutdown_complete", &[]);
    let [sent, acked] = [&workload.sent, &workload.acked].map(|it| it.load(Ordering::Relaxed));
    let target = workload.throughput;
    let average = acked as f64 / start.elapsed().as_secs_f64();
    let summary = json!({"sent": sent, "acked": acked, "target_throughput": target, "avg_throughput": average});
    print_event("tool_data", &[&summary]);

    result?;
    if acked < sent {
        return Err(EarlyExit::fail_with_stderr(format!(
            "Failed to produce {}.",
            pluralize(sent - acked, "record")
        )));
    }
    Ok(())
}

fn client_and_options(args: &ParsedArgs) -> ToolResult<(Client, ProducerOptions)> {
    let acks = args.number("acks").unwrap_or(-1);
    if !(-1..=1).contains(&acks) {
        return Err(GRAMMAR.reject(format!(
            "argument --acks: invalid choice: '{acks}' (choose from {{0,1,-1}})"
        )));
    }

    let mut properties = Properties::default();
    properties.set("bootstrap.servers", args.value("bootstrap-server").unwrap_or_default());
    properties.set("acks", &acks.to_string());
    let file = load_config_file(&GRAMMAR, args, "producer.config")?;
    file.entries().for_each(|(key, value)| properties.set(key, value));

    let retries = properties.get("retries").unwrap_or("0");
    let retries = retries.trim().parse().map_err(|_| {
        EarlyExit::config_exception(format!(
            "Invalid value {retries} for configuration retries: Not a number of type INT"
        ))
    })?;

    let (client, settings) = client_and_settings(&properties, "producer-1")?;
    let mut options = settings.producer;
    options.retries = Some(retries);
    if retries == 0 {
        if properties.is_true("enable.idempotence") {
            return Err(EarlyExit::config_exception(
                "enable.idempotence=true requires retries above 0, and this tool's default is 0",
            ));
        }
        options.idempotent = false;
    }

    if options.transactional_id.is_some() {
        return Err(EarlyExit::config_exception(
            "cannot use transactional.id: this tool does not support transactions",
        ));
    }
    Ok((client, options))
}

impl Workload {
    fn new(args: &ParsedArgs) -> ToolResult<Self> {
        let text = args.value("message-create-time").unwrap_or("-1");
        let create_time = match text.parse::<i64>() {
            Ok(-1) => None,
            Ok(time @ 0..) => Some(time),
            Ok(_) => return Err(GRAMMAR.reject("--message-create-time must not be negative.")),
            Err(_) => {
                return Err(GRAMMAR.reject(format!(
                    "argument --message-create-time: could not convert '{text}' to Long (For input string: \"{text}\")"
                )));
            }
        };

        let throughput = args.number("throughput").unwrap_or(-1);
        if throughput == 0 {
            return Err(
                GRAMMAR.reject("--throughput 0 would never send a record; use -1 for no limit.")
            );
        }

        Ok(Self {
            topic: args.value("topic").unwrap_or_default().to_owned(),
            // An absent or negative count means no limit.
            records: args
                .number("max-messages")
                .and_then(|it| it.try_into().ok())
                .unwrap_or(u64::MAX),
            throughput,
            create_time,
            value_prefix: args.number("value-prefix"),
            repeating_keys: args.number("repeating-keys"),
            sent: AtomicU64::new(0),
            acked: AtomicU64::new(0),
            is_stdout_closed: AtomicBool::new(false),
        })
    }

    async fn send_all(&self, producer: &mut Producer) -> ToolResult<()> {
        let start = Instant::now();
        for number in 0..self.records {
            if self.is_stdout_closed.load(Ordering::Relaxed) {
                return Err(EarlyExit::fail_with_stderr(
                    "Unable to write to standard out, closing producer.",
                ));
            }
            if self.throughput > 0 {
                let due = Duration::from_secs_f64(number as f64 / f64::from(self.throughput));
                tokio::time::sleep_until(start + due).await;
            }

            // With `--message-create-time`, the first record has exactly that timestamp.
            let elapsed_ms = if number == 0 {
                0
            } else {
                start.elapsed().as_millis().try_into().unwrap_or(i64::MAX)
            };
            let timestamp = Timestamp(
                self.create_time.map_or_else(now, |first| first.saturating_add(elapsed_ms)),
            );
            let (key, value) = self.key_and_value(number);
            let key = key.as_deref().map(str::as_bytes);
            let value = Some(value.as_bytes());
            let record = NewRecord { timestamp, key, value, headers: &[] };

            let pushed = producer.push(&self.topic, None, &record, number).await;
            self.sent.fetch_add(1, Ordering::Relaxed);
            if let Err(error) = pushed {
                self.print_failure(number, &error);
                // Only a client that has never reached a broker fails this way, so the address is probably wrong.
                if matches!(error, ClientError::NoBroker { .. }) {
                    return Err(error.into());
                }
            }
        }
        Ok(())
    }

    fn key_and_value(&self, number: u64) -> (Option<String>, String) {
        let cycle = |keys: i32| {
            u64::try_from(keys).ok().and_then(|keys| number.checked_rem(keys)).unwrap_or(number)
        };
        let value = self
            .value_prefix
            .map_or_else(|| number.to_string(), |prefix| format!("{prefix}.{number}"));
        (self.repeating_keys.map(|keys| cycle(keys).to_string()), value)
    }

    fn print_receipt(&self, receipt: &Receipt) {
        for (number, index) in receipt.tags.iter().zip(0..) {
            match &receipt.result {
                Ok(base) => {
                    self.acked.fetch_add(1, Ordering::Relaxed);
                    let offset = Offset::option_to_wire(base.map(|base| Offset(base.0 + index)));
                    let position = json!({"offset": offset, "topic": self.topic, "partition": receipt.partition.0});
                    self.print_result("producer_send_success", *number, &position);
                }
                Err(error) => self.print_failure(*number, error),
            }
        }
    }

    fn print_failure(&self, number: u64, error: &ClientError) {
        let class = match (error, error.code()) {
            (ClientError::TimedOut { .. } | ClientError::NoBroker { .. }, _) => {
                "org.apache.kafka.common.errors.TimeoutException".to_owned()
            }
            (_, Some(code)) => exception_class(code),
            _ if error.is_connection_failure() => {
                "org.apache.kafka.common.errors.NetworkException".to_owned()
            }
            _ => "org.apache.kafka.common.KafkaException".to_owned(),
        };
        let failure = json!({"topic": self.topic, "exception": format!("class {class}"), "message": error.to_string()});
        self.print_result("producer_send_error", number, &failure);
    }

    fn print_result(&self, name: &str, number: u64, result: &Value) {
        let (key, value) = self.key_and_value(number);
        if !print_event(name, &[&json!({"key": key, "value": value}), result]) {
            self.is_stdout_closed.store(true, Ordering::Relaxed);
        }
    }
}
