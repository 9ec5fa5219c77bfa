//! `kafka-e2e-latency`: measures producer-to-consumer latency, one record at a time. Its fetches long-poll at the
//! broker, whereas Kafka's tool busy-polls.

use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_client::{
    Admin, Client, ConsumedRecord, Consumer, NewTopic, OffsetSpec, OutgoingRecord, Producer,
};

use crate::connect::{Properties, client_and_settings};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::handle_help_or_version;
use crate::joptsimple::{OptionSpec, Options, option_with_argument};
use crate::latencies::LatencyHistogram;
use crate::output::print_line;

/// The tool's options. The first six may also be given as positional arguments, in this order.
pub(crate) const OPTIONS: &[OptionSpec] = &[
    option_with_argument("bootstrap-server", "brokers", "The brokers to connect to."),
    option_with_argument(
        "topic",
        "topic",
        "A topic that no other client writes to; created if it does not exist.",
    ),
    option_with_argument("num-records", "count", "The number of records to send."),
    option_with_argument("producer-acks", "acks", "1 or all."),
    option_with_argument("record-size", "bytes", "The size of each record value."),
    option_with_argument("command-config", "file", "A properties file with client configs."),
    option_with_argument("record-key-size", "bytes", "The size of each record key."),
    option_with_argument("num-headers", "count", "The number of headers per record."),
    option_with_argument("record-header-key-size", "bytes", "The size of each header key."),
    option_with_argument(
        "record-header-size",
        "bytes",
        "The size of each header value; -1 for a null value.",
    ),
];

const POLL_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) async fn run(arguments: Vec<String>) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, &positional_to_named(arguments)?)?;
    handle_help_or_version(
        &options,
        "This tool measures end-to-end latency in Kafka by sending messages and timing their reception.",
    )?;

    options.require(&[
        "bootstrap-server",
        "topic",
        "num-records",
        "producer-acks",
        "record-size",
    ])?;
    let Some(acks @ ("1" | "all")) = options.value("producer-acks")? else {
        let text = "Invalid value for --producer-acks. Latency testing requires synchronous acknowledgement. Please use '1' or 'all'.";
        return Err(text.to_owned().into());
    };
    let Some(count @ 1..) = options.number::<i32>("num-records")? else {
        return Err("Value for --num-records must be a positive integer.".to_owned().into());
    };

    // Consecutive records have different contents, so that a repeated record is not taken for the next one.
    let records = (b'A'..=b'C')
        .map(|letter| build_record(&options, letter))
        .collect::<ToolResult<Vec<_>>>()?;

    let mut properties = Properties::load_optional(options.value("command-config")?)?;
    properties.set("bootstrap.servers", options.value("bootstrap-server")?.unwrap_or_default());
    properties.extend(&["linger.ms=0", &format!("acks={acks}")]);
    let (client, settings) = client_and_settings(&properties, "e2e-latency")?;
    let topic = options.value("topic")?.unwrap_or_default();
    create_topic_if_missing(&client, topic).await?;

    let mut consumer = Consumer::new(client.clone(), settings.consumer);
    for partition in client.topic(topic, true).await?.partitions {
        consumer.assign_at(topic, partition.index, OffsetSpec::Latest).await?;
    }
    let mut producer = Producer::new(client, settings.producer);

    measure(&mut producer, &mut consumer, topic, &records, count).await
}

/// Times `count` round trips, cycling through `records`, and prints the latencies.
async fn measure(
    producer: &mut Producer,
    consumer: &mut Consumer,
    topic: &str,
    records: &[OutgoingRecord],
    count: i32,
) -> ToolResult<()> {
    let mut latencies = LatencyHistogram::default();
    let mut total = Duration::ZERO;
    for (number, record) in (0..count).zip(records.iter().cycle()) {
        let latency = round_trip(producer, consumer, topic, record).await?;
        if number % 1000 == 0 {
            print_line(&format!(
                "{number}\t{}",
                crate::java::format_double(latency.as_nanos() as f64 / 1e6)
            ));
        }
        total += latency;
        latencies.add(u64::try_from(latency.as_millis()).unwrap_or(u64::MAX), 1);
    }

    print_line(&format!("Avg latency: {:.4} ms", total.as_secs_f64() * 1e3 / f64::from(count)));
    print_line(&format!(
        "Percentiles: 50th = {}, 99th = {}, 99.9th = {}",
        latencies.quantile(500),
        latencies.quantile(990),
        latencies.quantile(999)
    ));
    Ok(())
}

fn positional_to_named(arguments: Vec<String>) -> ToolResult<Vec<String>> {
    if arguments.first().is_none_or(|first| first.starts_with('-')) {
        return Ok(arguments);
    }
    if !(5..=6).contains(&arguments.len()) {
        return Err(EarlyExit::fail_with_stderr(format!(
            "Invalid number of arguments. Expected 5 or 6 positional arguments, but got {}. \
             Usage: bootstrap-server topic num-records producer-acks record-size [optional] command-config",
            arguments.len()
        )));
    }
    print_line(
        "WARNING: Positional argument usage is deprecated and will be removed in Apache Kafka 5.0. Please use named arguments \
         instead: --bootstrap-server, --topic, --num-records, --producer-acks, --record-size, --command-config",
    );
    Ok(OPTIONS
        .iter()
        .zip(arguments)
        .flat_map(|(option, value)| [format!("--{}", option.name), value])
        .collect())
}

fn build_record(options: &Options, letter: u8) -> ToolResult<OutgoingRecord> {
    let count = |name: &str| {
        usize::try_from(options.number::<i32>(name)?.unwrap_or_default())
            .map_err(|_| format!("Value for --{name} must be a non-negative integer."))
    };
    let bytes = |name| count(name).map(|count| Bytes::from(vec![letter; count]));

    let has_value = options.value("record-header-size")? != Some("-1");
    let header = (
        bytes("record-header-key-size")?,
        has_value.then(|| bytes("record-header-size")).transpose()?,
    );

    let key = Some(bytes("record-key-size")?);
    let value = Some(bytes("record-size")?);
    Ok(OutgoingRecord {
        key,
        value,
        headers: vec![header; count("num-headers")?],
        ..OutgoingRecord::default()
    })
}

async fn create_topic_if_missing(client: &Client, topic: &str) -> ToolResult<()> {
    if client
        .metadata(Some(&[topic]), false)
        .await?
        .topic(topic)
        .is_some_and(|it| it.error.is_none())
    {
        return Ok(());
    }
    print_line(&format!(
        "Topic \"{topic}\" does not exist. Will create topic with 1 partition(s) and replication factor = 1"
    ));
    let new_topic = NewTopic {
        name: topic.to_owned(),
        partitions: Some(1),
        replication_factor: Some(1),
        ..NewTopic::default()
    };
    Admin::new(client.clone()).create_topics(&[new_topic], false).await?.pop().transpose()?;
    Ok(())
}

/// Produces `record`, and returns the time until the consumer receives it.
async fn round_trip(
    producer: &mut Producer,
    consumer: &mut Consumer,
    topic: &str,
    record: &OutgoingRecord,
) -> ToolResult<Duration> {
    let start = Instant::now();
    let delivery = producer.send(topic, record.clone()).await?;
    if let Ok(Err(error)) = delivery.await {
        return Err(EarlyExit::fail_with_stderr(error.to_string()));
    }

    while let Some(remaining) = POLL_TIMEOUT.checked_sub(start.elapsed()) {
        let polled = consumer.poll(remaining).await?;
        let latency = start.elapsed();
        match &polled[..] {
            [] => {}
            [received] if has_same_contents(received, record) => return Ok(latency),
            _ => {
                return Err(EarlyExit::fail_with_stderr(format!(
                    "Received records other than the one that was sent. Is another client producing to {topic}?"
                )));
            }
        }
    }
    Err(EarlyExit::fail_with_stderr("poll() timed out before finding a result (timeout:[60000ms])"))
}

fn has_same_contents(received: &ConsumedRecord, sent: &OutgoingRecord) -> bool {
    received.key == sent.key && received.value == sent.value && received.headers == sent.headers
}
