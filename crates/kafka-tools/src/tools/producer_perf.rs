//! `kafka-producer-perf-test`, with the record key options of Kafka 4.4. It exits with 1 if any record failed, whereas
//! Kafka's tool exits with 0.

mod report;
mod source;

use std::str::FromStr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ottla_client::{Acks, Producer};
use ottla_record::NewRecord;
use ottla_types::Timestamp;
use parking_lot::Mutex;

use crate::argparse4j::{
    Argument, CommandSpec, Grammar, ParsedArgs, ValueType, flag, integer_argument, required,
    string_argument,
};
use crate::connect::{Properties, client_and_settings};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::output::{print_line, print_metrics};
use report::{PerfReport, SendInfo};
use source::RecordSource;

const GRAMMAR: Grammar = Grammar {
    tool: CommandSpec {
        name: "kafka-producer-perf-test",
        about: "Sends records, and prints throughput and latency.",
        arguments: &[
            string_argument(
                &["--bootstrap-server"],
                "brokers to connect to; overrides bootstrap.servers",
            ),
            required(string_argument(&["--topic"], "topic to produce to")),
            required(string_argument(&["--num-records"], "number of records to send")),
            required(string_argument(
                &["--throughput"],
                "maximum records per second; -1 for no limit",
            )),
            integer_argument(&["--record-size"], "size of each value, filled with random letters"),
            string_argument(
                &["--payload-file"],
                "pick each value at random from the lines of this file",
            ),
            flag(&["--payload-monotonic"], "use increasing integers as values"),
            string_argument(
                &["--payload-delimiter"],
                "regular expression that separates values in the payload file; a newline by default",
            ),
            string_argument(&["--key-distribution"], "none, range (round-robin) or random"),
            integer_argument(
                &["--record-key-range"],
                "keys are integers from 0 up to, but excluding, this number",
            ),
            string_argument(&["--random-seed"], "seed for random keys and values; 0 by default"),
            Argument {
                value: ValueType::Texts,
                ..string_argument(&["--command-property"], "producer configs, as key=value ...")
            },
            Argument {
                value: ValueType::Texts,
                ..string_argument(&["--producer-props"], "(deprecated) use --command-property")
            },
            string_argument(&["--command-config"], "properties file with producer configs"),
            string_argument(&["--producer.config"], "(deprecated) use --command-config"),
            flag(&["--print-metrics"], "print the producer's metrics at the end"),
            string_argument(
                &["--transactional-id"],
                "send in transactions with this transactional id",
            ),
            string_argument(
                &["--transaction-duration-ms"],
                "commit each transaction after this time; 3000 by default",
            ),
            string_argument(
                &["--warmup-records"],
                "also print a steady-state summary that excludes this many initial records",
            ),
            string_argument(
                &["--reporting-interval"],
                "milliseconds between progress reports; 5000 by default",
            ),
        ],
        exclusive: &["record-size", "payload-file", "payload-monotonic"],
        one_required: true,
    },
    commands: &[],
};

struct PerfSettings {
    topic: String,
    records: u64,
    warmup: u64,
    throughput: f64,
    /// The duration of each transaction; `None` without transactions.
    transaction_ms: Option<u64>,
}

fn usage_error(message: impl Into<String>) -> EarlyExit {
    GRAMMAR.early_exit_for(GRAMMAR.usage_error(message.into()))
}

fn parse_argument<T: FromStr>(args: &ParsedArgs, name: &str, class: &str) -> ToolResult<Option<T>> {
    let conversion_error = |text| {
        usage_error(format!(
            "argument --{name}: could not convert '{text}' to {class} (For input string: \"{text}\")"
        ))
    };
    args.value(name).map(|text| text.parse().map_err(|_| conversion_error(text))).transpose()
}

fn parse_positive_argument(args: &ParsedArgs, name: &str) -> ToolResult<Option<u64>> {
    match parse_argument::<i64>(args, name, "Long")? {
        Some(..=0) => Err(usage_error(format!("--{name} should be greater than zero."))),
        value => Ok(value.map(i64::unsigned_abs)),
    }
}

pub(crate) async fn run(mut arguments: Vec<String>) -> ToolResult<()> {
    if arguments.is_empty() {
        arguments.push("--help".to_owned());
    }
    let args = GRAMMAR.parse(&arguments).map_err(|error| GRAMMAR.early_exit_for(error))?;

    let mut setup = parse_settings(&args)?;
    let interval = parse_positive_argument(&args, "reporting-interval")?.unwrap_or(5000);
    let mut source = RecordSource::new(&args)?;
    let (client, mut settings) =
        client_and_settings(&producer_properties(&args)?, "perf-producer-client")?;

    // A transactional ID or a transaction duration enables transactions; the other one gets a default.
    let id = &mut settings.producer.transactional_id;
    if id.is_some() || setup.transaction_ms.is_some() {
        id.get_or_insert(format!("performance-producer-{}", ottla_cli_support::random_uuid()?));
        setup.transaction_ms.get_or_insert(3000);
    }

    let report = Arc::new(Mutex::new(PerfReport::new(interval)));
    let shared_report = Arc::clone(&report);
    let mut producer =
        Producer::with_receipts(client.clone(), settings.producer.clone(), move |receipt| {
            shared_report.lock().record_receipt(receipt)
        });
    producer.prepare(&setup.topic).await?;

    if setup.warmup > 0 {
        print_line(&format!(
            "Warmup first {} records. Steady state results will print after the complete test summary.",
            setup.warmup
        ));
    }

    let started = report.lock().start();
    send_records(&setup, &mut source, &mut producer, started).await?;
    // With `acks=0`, no response confirms that the records have left the client.
    if settings.producer.acks == Acks::None {
        ottla_cli_support::wait_until_sent(&client, &setup.topic).await;
    }

    report.lock().print_totals();
    let stats = producer.stats();
    if args.has("print-metrics") {
        let metrics = [
            ("batch-split-total", stats.splits),
            ("outgoing-byte-total", stats.bytes),
            ("record-error-total", stats.failed),
            ("record-send-total", stats.records),
            ("request-total", stats.requests),
        ];
        print_metrics("producer-metrics", &settings.client.connection.client_id, &metrics);
    }

    if stats.failed == 0 {
        Ok(())
    } else {
        Err(EarlyExit::fail_with_stderr(format!("Failed to produce {} records.", stats.failed)))
    }
}

fn parse_settings(args: &ParsedArgs) -> ToolResult<PerfSettings> {
    let setup = PerfSettings {
        topic: args.value("topic").unwrap_or_default().to_owned(),
        records: parse_positive_argument(args, "num-records")?.unwrap_or_default(),
        warmup: parse_argument::<i64>(args, "warmup-records", "Long")?
            .unwrap_or_default()
            .max(0)
            .unsigned_abs(),
        throughput: parse_argument(args, "throughput", "Double")?.unwrap_or_default(),
        transaction_ms: parse_positive_argument(args, "transaction-duration-ms")?,
    };

    if setup.records <= setup.warmup {
        return Err(usage_error(
            "The value for --warmup-records must be strictly fewer than the number of records in the test, --num-records.",
        ));
    }
    if setup.throughput == 0.0 {
        return Err(usage_error("--throughput 0 would never send a record; use -1 for no limit."));
    }

    Ok(setup)
}

fn producer_properties(args: &ParsedArgs) -> ToolResult<Properties> {
    let pairs = [("command-property", "producer-props"), ("command-config", "producer.config")];
    if !args.has("bootstrap-server")
        && !pairs.iter().any(|(new, old)| args.has(new) || args.has(old))
    {
        return Err(usage_error(
            "At least one of --bootstrap-server, --command-property, --producer-props, --producer.config or --command-config must be specified.",
        ));
    }

    for (new, old) in pairs.into_iter().filter(|(_, old)| args.has(old)) {
        if args.has(new) {
            return Err(usage_error(format!("--{new} and --{old} cannot be specified together.")));
        }
        print_line(&format!(
            "Option --{old} has been deprecated and will be removed in a future version. Use --{new} instead."
        ));
    }

    let mut producer_properties = Properties::load_optional(
        args.value("command-config").or_else(|| args.value("producer.config")),
    )?;
    producer_properties
        .extend(&[args.values("command-property"), args.values("producer-props")].concat());
    for (name, key) in
        [("bootstrap-server", "bootstrap.servers"), ("transactional-id", "transactional.id")]
    {
        args.value(name).iter().for_each(|value| producer_properties.set(key, value));
    }
    Ok(producer_properties)
}

/// Sends all records at the target throughput, in transactions if they are enabled.
async fn send_records(
    setup: &PerfSettings,
    source: &mut RecordSource,
    producer: &mut Producer,
    started: Instant,
) -> ToolResult<()> {
    let started_unix_ms = crate::java_time::now();
    let mut transaction_opened_ms = None;

    for number in 0..setup.records {
        let mut elapsed = started.elapsed();
        if setup.throughput > 0.0
            && let Ok(due) = Duration::try_from_secs_f64(number as f64 / setup.throughput)
            && elapsed < due
        {
            tokio::time::sleep(due - elapsed).await;
            elapsed = started.elapsed();
        }

        let elapsed_ms = report::millis(elapsed);
        let (key, value) = source.next(number);
        let record = NewRecord {
            timestamp: Timestamp(started_unix_ms + elapsed_ms.cast_signed()),
            key,
            value: Some(value),
            headers: &[],
        };
        let sent = SendInfo {
            millis: elapsed_ms,
            bytes: value.len() as u64,
            is_steady: setup.warmup > 0 && number >= setup.warmup,
        };
        producer.push(&setup.topic, None, &record, sent.to_tag()).await?;

        if let Some(duration_ms) = setup.transaction_ms {
            let opened_ms = *transaction_opened_ms.get_or_insert(elapsed_ms);
            let is_last = number + 1 == setup.records;
            if elapsed_ms >= opened_ms + duration_ms || is_last {
                producer.commit().await?;
                transaction_opened_ms = None;
            }
        }
    }

    producer.flush().await;
    Ok(())
}
