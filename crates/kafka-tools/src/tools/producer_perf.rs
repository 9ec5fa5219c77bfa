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

use crate::argparse4j::{Argument, Grammar, Level, Value, Words, flag, number, required, text};
use crate::connect::{Properties, client_and_settings};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::output::{print_line, print_metrics};
use report::{Report, Sent};
use source::Source;

const GRAMMAR: Grammar = Grammar {
    tool: Level {
        name: "kafka-producer-perf-test",
        about: "Sends records, and prints throughput and latency.",
        arguments: &[
            text(&["--bootstrap-server"], "brokers to connect to; overrides bootstrap.servers"),
            required(text(&["--topic"], "topic to produce to")),
            required(text(&["--num-records"], "number of records to send")),
            required(text(&["--throughput"], "maximum records per second; -1 for no limit")),
            number(&["--record-size"], "size of each value, filled with random letters"),
            text(&["--payload-file"], "pick each value at random from the lines of this file"),
            flag(&["--payload-monotonic"], "use increasing integers as values"),
            text(
                &["--payload-delimiter"],
                "regular expression that separates values in the payload file; a newline by default",
            ),
            text(&["--key-distribution"], "none, range (round-robin) or random"),
            number(
                &["--record-key-range"],
                "keys are integers from 0 up to, but excluding, this number",
            ),
            text(&["--random-seed"], "seed for random keys and values; 0 by default"),
            Argument {
                value: Value::Texts,
                ..text(&["--command-property"], "producer configs, as key=value ...")
            },
            Argument {
                value: Value::Texts,
                ..text(&["--producer-props"], "(deprecated) use --command-property")
            },
            text(&["--command-config"], "properties file with producer configs"),
            text(&["--producer.config"], "(deprecated) use --command-config"),
            flag(&["--print-metrics"], "print the producer's metrics at the end"),
            text(&["--transactional-id"], "send in transactions with this transactional id"),
            text(
                &["--transaction-duration-ms"],
                "commit each transaction after this time; 3000 by default",
            ),
            text(
                &["--warmup-records"],
                "also print a steady-state summary that excludes this many initial records",
            ),
            text(
                &["--reporting-interval"],
                "milliseconds between progress reports; 5000 by default",
            ),
        ],
        exclusive: &["record-size", "payload-file", "payload-monotonic"],
        one_required: true,
    },
    commands: &[],
};

struct Setup {
    topic: String,
    records: u64,
    warmup: u64,
    throughput: f64,
    /// The duration of each transaction; `None` without transactions.
    transaction: Option<u64>,
}

fn refused(message: impl Into<String>) -> EarlyExit {
    GRAMMAR.exit(GRAMMAR.refuse(message.into()))
}

fn parsed<T: FromStr>(words: &Words, name: &str, class: &str) -> ToolResult<Option<T>> {
    let wrong = |text| {
        refused(format!(
            "argument --{name}: could not convert '{text}' to {class} (For input string: \"{text}\")"
        ))
    };
    words.one(name).map(|text| text.parse().map_err(|_| wrong(text))).transpose()
}

fn positive(words: &Words, name: &str) -> ToolResult<Option<u64>> {
    match parsed::<i64>(words, name, "Long")? {
        Some(..=0) => Err(refused(format!("--{name} should be greater than zero."))),
        value => Ok(value.map(i64::unsigned_abs)),
    }
}

pub(crate) async fn run(mut arguments: Vec<String>) -> ToolResult<()> {
    arguments.extend(arguments.is_empty().then(|| "--help".to_owned()));
    let words = GRAMMAR.parse(&arguments).map_err(|refused| GRAMMAR.exit(refused))?;
    let mut setup = Setup {
        topic: words.one("topic").unwrap_or_default().to_owned(),
        records: positive(&words, "num-records")?.unwrap_or_default(),
        warmup: parsed::<i64>(&words, "warmup-records", "Long")?
            .unwrap_or_default()
            .max(0)
            .unsigned_abs(),
        throughput: parsed(&words, "throughput", "Double")?.unwrap_or_default(),
        transaction: positive(&words, "transaction-duration-ms")?,
    };
    if setup.records <= setup.warmup {
        return Err(refused(
            "The value for --warmup-records must be strictly fewer than the number of records in the test, --num-records.",
        ));
    }
    if setup.throughput == 0.0 {
        return Err(refused("--throughput 0 would never send a record; -1 sets no limit."));
    }
    let (interval, mut source) =
        (positive(&words, "reporting-interval")?.unwrap_or(5000), Source::new(&words)?);
    let (client, mut settings) = client_and_settings(&properties(&words)?, "perf-producer-client")?;
    let id = &mut settings.producer.transactional_id;
    if id.is_some() || setup.transaction.is_some() {
        id.get_or_insert(format!("performance-producer-{}", ottla_console::random_uuid()?));
        setup.transaction.get_or_insert(3000);
    }
    let report = Arc::new(Mutex::new(Report::new(interval)));
    let entered = Arc::clone(&report);
    let mut producer =
        Producer::with_receipts(client.clone(), settings.producer.clone(), move |it| {
            entered.lock().enter(it)
        });
    producer.prepare(&setup.topic).await?;
    if 0 < setup.warmup {
        print_line(&format!(
            "Warmup first {} records. Steady state results will print after the complete test summary.",
            setup.warmup
        ));
    }
    let begun = report.lock().begin();
    send(&setup, &mut source, &mut producer, begun).await?;
    if settings.producer.acks == Acks::None {
        ottla_console::wait_until_sent(&client, &setup.topic).await;
    }
    report.lock().print_totals();
    let stats = producer.stats();
    if words.has("print-metrics") {
        let all = [
            ("batch-split-total", stats.splits),
            ("outgoing-byte-total", stats.bytes),
            ("record-error-total", stats.failed),
            ("record-send-total", stats.records),
            ("request-total", stats.requests),
        ];
        print_metrics("producer-metrics", &settings.client.connection.client_id, &all);
    }
    if stats.failed == 0 {
        Ok(())
    } else {
        Err(EarlyExit::stderr(format!("{} records were not sent.", stats.failed)))
    }
}

fn properties(words: &Words) -> ToolResult<Properties> {
    let pairs = [("command-property", "producer-props"), ("command-config", "producer.config")];
    if !words.has("bootstrap-server")
        && !pairs.iter().any(|(new, old)| words.has(new) || words.has(old))
    {
        return Err(refused(
            "At least one of --bootstrap-server, --command-property, --producer-props, --producer.config or --command-config must be specified.",
        ));
    }
    for (new, old) in pairs.into_iter().filter(|(_, old)| words.has(old)) {
        if words.has(new) {
            return Err(refused(format!("--{new} and --{old} cannot be specified together.")));
        }
        print_line(&format!(
            "Option --{old} has been deprecated and will be removed in a future version. Use --{new} instead."
        ));
    }
    let mut properties =
        Properties::of_file(words.one("command-config").or_else(|| words.one("producer.config")))?;
    properties.extend(&[words.all("command-property"), words.all("producer-props")].concat());
    for (name, key) in
        [("bootstrap-server", "bootstrap.servers"), ("transactional-id", "transactional.id")]
    {
        words.one(name).iter().for_each(|value| properties.set(key, value));
    }
    Ok(properties)
}

async fn send(
    setup: &Setup,
    source: &mut Source,
    producer: &mut Producer,
    begun: Instant,
) -> ToolResult<()> {
    let (start, mut transaction) = (crate::java_time::now(), None);
    for number in 0..setup.records {
        let mut now = begun.elapsed();
        if 0.0 < setup.throughput
            && let Some(due) = Duration::try_from_secs_f64(number as f64 / setup.throughput)
                .ok()
                .filter(|due| now < *due)
        {
            tokio::time::sleep(due - now).await;
            now = begun.elapsed();
        }
        let millis = report::millis(now);
        let (key, value) = source.next(number);
        let record = NewRecord {
            timestamp: Timestamp(start + millis.cast_signed()),
            key,
            value: Some(value),
            headers: &[],
        };
        let sent = Sent {
            millis,
            bytes: value.len() as u64,
            is_steady: (1..=number).contains(&setup.warmup),
        };
        producer.push(&setup.topic, None, &record, sent.tag()).await?;
        if let Some(longest) = setup.transaction
            && (*transaction.get_or_insert(millis) + longest <= millis
                || number + 1 == setup.records)
        {
            producer.commit().await?;
            transaction = None;
        }
    }
    producer.flush().await;
    Ok(())
}
