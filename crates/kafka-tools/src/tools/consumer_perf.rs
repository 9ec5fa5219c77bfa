//! `kafka-consumer-perf-test`. Unlike Kafka's tool, it verifies checksums and leaves the socket buffer size to the
//! operating system.

use std::time::Duration;

use ottla_client::GroupConsumer;

use crate::connect::{Properties, client_and_settings};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::group_config::set_member_options;
use crate::handle_help_or_version;
use crate::java_time::{format_local, now, to_strftime};
use crate::joptsimple::{OptionSpec, Options, flag, option_with_argument};
use crate::output::{print_line, print_metrics};

pub(crate) const OPTIONS: &[OptionSpec] = &[
    option_with_argument("bootstrap-server", "brokers", "The brokers to connect to."),
    option_with_argument("topic", "topic", "The topic to consume from."),
    option_with_argument(
        "include",
        "expression",
        "A regular expression that selects the topics to consume from.",
    ),
    option_with_argument("num-records", "count", "Exit after consuming this many records."),
    option_with_argument("messages", "count", "(Deprecated) Use --num-records."),
    option_with_argument("group", "id", "The group to join; a new group by default."),
    option_with_argument(
        "fetch-size",
        "bytes",
        "Maximum bytes per partition in a fetch; 1048576 by default.",
    ),
    option_with_argument("socket-buffer-size", "bytes", "Has no effect."),
    option_with_argument("command-property", "key=value", "A consumer config."),
    option_with_argument("command-config", "file", "A properties file with consumer configs."),
    option_with_argument("consumer.config", "file", "(Deprecated) Use --command-config."),
    option_with_argument(
        "timeout",
        "ms",
        "Exit if no record arrives within this time; 10000 by default.",
    ),
    option_with_argument(
        "reporting-interval",
        "ms",
        "The interval of --show-detailed-stats; 5000 by default.",
    ),
    option_with_argument(
        "date-format",
        "pattern",
        "The timestamp format, as a Java SimpleDateFormat pattern.",
    ),
    flag("from-latest", "Start at the latest offset if the group has no committed offset."),
    flag("show-detailed-stats", "Print statistics for each interval instead of once at the end."),
    flag("hide-header", "Do not print the header line."),
    flag("print-metrics", "Print the consumer's metrics at the end."),
];

/// Cumulative consumption up to `time`. Times are in milliseconds.
#[derive(Clone, Copy, Default)]
struct Totals {
    time: i64,
    records: u64,
    bytes: usize,
    /// Time spent without assigned partitions.
    rebalance_ms: i64,
}

impl Totals {
    fn format_stats(self, before: Self) -> String {
        let megabytes = |bytes: usize| bytes as f64 / 1_048_576.0;
        let elapsed_ms = self.time - before.time;
        let rebalance_ms = self.rebalance_ms - before.rebalance_ms;

        let rates = |millis: i64| {
            [megabytes(self.bytes - before.bytes), (self.records - before.records) as f64]
                .map(|amount| amount * 1e3 / millis.max(1) as f64)
        };
        let [bytes, records] = rates(elapsed_ms);
        let [fetched_bytes, fetched] = rates(elapsed_ms - rebalance_ms);

        format!(
            "{:.4}, {bytes:.4}, {}, {records:.4}, {rebalance_ms}, {}, {fetched_bytes:.4}, {fetched:.4}",
            megabytes(self.bytes),
            self.records,
            elapsed_ms - rebalance_ms
        )
    }
}

pub(crate) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments)?;
    handle_help_or_version(&options, "This tool is used to verify the consumer performance.")?;
    let (mut consumer, client_id) = new_consumer(&options)?;

    let benchmark = Benchmark::new(&options)?;

    if !options.has("hide-header") {
        print_line(&format!(
            "{}, data.consumed.in.MB, MB.sec, data.consumed.in.nMsg, nMsg.sec, rebalance.time.ms, fetch.time.ms, fetch.MB.sec, fetch.nMsg.sec",
            if benchmark.is_detailed { "time, threadId" } else { "start.time, end.time" }
        ));
    }

    let start = Totals { time: now(), ..Totals::default() };
    let totals = benchmark.consume(&mut consumer, start).await?;

    if totals.records < benchmark.num_records {
        print_timeout_warning(benchmark.timeout_ms);
    }
    if !benchmark.is_detailed {
        print_line(&format!(
            "{}, {}, {}",
            format_local(start.time, &benchmark.date_format),
            format_local(totals.time, &benchmark.date_format),
            totals.format_stats(start)
        ));
    }

    if options.has("print-metrics") {
        let stats = consumer.stats();
        let metrics = [
            ("bytes-consumed-total", stats.bytes),
            ("fetch-total", stats.fetches),
            ("records-consumed-total", stats.records),
        ];
        print_metrics("consumer-fetch-manager-metrics", &client_id, &metrics);
    }

    Ok(consumer.leave().await?)
}

struct Benchmark {
    num_records: u64,
    /// The longest time without a record.
    timeout_ms: i64,
    /// Whether to report every `interval_ms`, instead of once at the end.
    is_detailed: bool,
    interval_ms: i64,
    date_format: String,
}

impl Benchmark {
    fn new(options: &Options) -> ToolResult<Self> {
        let num_records: u64 =
            options.number("num-records")?.or(options.number("messages")?).unwrap_or_default();
        let timeout_ms = options.number("timeout")?.unwrap_or(10_000);
        let interval_ms = options.number("reporting-interval")?.unwrap_or(5000);
        let date_format =
            to_strftime(options.value("date-format")?.unwrap_or("yyyy-MM-dd HH:mm:ss:SSS"))?;
        let is_detailed = options.has("show-detailed-stats");

        Ok(Self { num_records, timeout_ms, is_detailed, interval_ms, date_format })
    }

    /// Polls until `num_records` have arrived or the timeout expires.
    async fn consume(&self, consumer: &mut GroupConsumer, start: Totals) -> ToolResult<Totals> {
        let mut totals = start;
        let mut reported = start;
        let mut last_read_ms = start.time;
        while totals.records < self.num_records && totals.time - last_read_ms <= self.timeout_ms {
            // An empty poll that starts without an assignment counts as rebalance time.
            let was_unassigned = consumer.positions().next().is_none();
            let records = match consumer.poll(Duration::from_millis(100)).await {
                Err(error) if error.is_retriable() && consumer.rebalances() > 0 => Vec::new(),
                polled => polled?,
            };

            let poll_start = totals.time;
            totals.time = now();
            if records.is_empty() {
                if was_unassigned {
                    totals.rebalance_ms += totals.time - poll_start;
                }
                continue;
            }

            last_read_ms = totals.time;
            totals.records += records.len() as u64;
            totals.bytes += records
                .iter()
                .flat_map(|record| record.key.iter().chain(&record.value))
                .map(|bytes| bytes.len())
                .sum::<usize>();

            if self.is_detailed && totals.time - reported.time >= self.interval_ms {
                print_line(&format!(
                    "{}, 0, {}",
                    format_local(totals.time, &self.date_format),
                    totals.format_stats(reported)
                ));
                reported = totals;
            }
        }

        Ok(totals)
    }
}

fn new_consumer(options: &Options) -> ToolResult<(GroupConsumer, String)> {
    options.require(&["bootstrap-server"])?;
    check_one_of(options, ["topic", "include"])?;
    check_one_of(options, ["messages", "num-records"])?;

    let mut properties = consumer_properties(options)?;
    properties.set("max.partition.fetch.bytes", options.value("fetch-size")?.unwrap_or("1048576"));
    properties
        .set("auto.offset.reset", if options.has("from-latest") { "latest" } else { "earliest" });

    let (client, mut settings) = client_and_settings(&properties, "perf-consumer-client")?;
    set_member_options(&properties, &mut settings.group)?;
    settings.group.pattern = options.value("include")?.map(str::to_owned);

    let random_group = format!("perf-consumer-{}", u32::from_be_bytes(ottla_sys::random_bytes()));
    let group = options.value("group")?.unwrap_or(&random_group);
    let topics = options.value("topic")?.map(str::to_owned);
    let new_consumer = GroupConsumer::new(
        client,
        group,
        topics.into_iter().collect(),
        settings.consumer,
        settings.group,
    );
    Ok((new_consumer, settings.client.connection.client_id))
}

pub(super) fn check_one_of(options: &Options, [one, other]: [&str; 2]) -> ToolResult<()> {
    if options.count(&[one, other]) == 1 {
        return Ok(());
    }
    Err(EarlyExit::Usage(format!(
        "Exactly one of the following arguments is required: [{one}], [{other}]"
    )))
}

/// Collects the consumer configs from the options, and warns about deprecated options.
pub(super) fn consumer_properties(options: &Options) -> ToolResult<Properties> {
    options
        .check_mutually_exclusive("consumer.config", &["command-config"])
        .map_err(EarlyExit::Usage)?;
    for (old, new) in [("messages", "num-records"), ("consumer.config", "command-config")]
        .iter()
        .filter(|it| options.has(it.0))
    {
        print_line(&format!("Warning: --{old} is deprecated. Use --{new} instead."));
    }
    let mut properties = Properties::load_optional(
        options.value("command-config")?.or(options.value("consumer.config")?),
    )?;
    properties.extend(&options.values("command-property"));
    properties.set("bootstrap.servers", options.value("bootstrap-server")?.unwrap_or_default());
    Ok(properties)
}

pub(super) fn print_timeout_warning(timeout: i64) {
    print_line(&format!(
        "WARNING: Exiting before consuming the expected number of records: timeout ({timeout} ms) exceeded. \
         You can use the --timeout option to increase the timeout."
    ));
}
