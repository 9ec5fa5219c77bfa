//! `kafka-share-consumer-perf-test`. Unlike Kafka's tool, it verifies checksums and leaves the socket buffer size to the
//! operating system.

use std::num::{NonZeroU32, NonZeroU64};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use ottla_client::{Acknowledgement, ShareConsumer};
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::console_consumer::SHORT_CLOSE_TIMEOUT;
use super::console_share_consumer::new_share_consumer;
use super::consumer_perf::{check_one_of, consumer_properties, print_timeout_warning};
use crate::early_exit::{EarlyExit, ToolResult};
use crate::handle_help_or_version;
use crate::java_time::{format_local, now, to_strftime};
use crate::joptsimple::{ArgumentKind, OptionSpec, Options, flag, option_with_argument};
use crate::output::{print_error, print_line, print_metrics};

pub(super) const OPTIONS: &[OptionSpec] = &[
    option_with_argument("bootstrap-server", "brokers", "The brokers to connect to."),
    option_with_argument("topic", "topic", "The topic to consume from."),
    option_with_argument("num-records", "count", "Exit after consuming this many records."),
    option_with_argument("messages", "count", "(Deprecated) Use --num-records."),
    option_with_argument("group", "id", "The share group to join; perf-share-consumer by default."),
    option_with_argument("threads", "count", "The number of share consumers; 1 by default."),
    option_with_argument("fetch-size", "bytes", "Maximum bytes in a fetch; 1048576 by default."),
    option_with_argument("socket-buffer-size", "bytes", "Has no effect."),
    option_with_argument("command-property", "key=value", "A consumer config."),
    option_with_argument("command-config", "file", "A properties file with consumer configs."),
    option_with_argument("consumer.config", "file", "(Deprecated) Use --command-config."),
    OptionSpec {
        name: "timeout",
        argument: ArgumentKind::Optional("ms"),
        about: "Exit if no record arrives within this time; 10000 by default.",
    },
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
    flag("show-detailed-stats", "Also print statistics for each interval."),
    flag("show-consumer-stats", "Also print statistics for each share consumer."),
    flag("hide-header", "Do not print the header line."),
    flag("print-metrics", "Print each consumer's metrics at the end."),
];

/// The settings and the progress that all consumers share.
struct Benchmark {
    num_records: u64,
    timeout_ms: i64,
    /// The reporting interval, with `--show-detailed-stats`.
    interval_ms: Option<u64>,
    date_format: String,
    consumed: AtomicU64,
}

/// Cumulative consumption up to `time`, in milliseconds since the epoch.
#[derive(Clone, Copy, Default)]
struct Totals {
    time: i64,
    records: u64,
    bytes: usize,
}

struct Worker {
    /// Starts at 1.
    number: u32,
    client_id: String,
    member: ShareConsumer,
    totals: Totals,
}

pub(super) async fn run(arguments: &[String]) -> ToolResult<()> {
    let options = Options::parse(OPTIONS, arguments).map_err(EarlyExit::Usage)?;
    handle_help_or_version(
        &options,
        "This tool is used to verify the share consumer performance.",
    )?;
    options.require(&["topic", "bootstrap-server"]).map_err(EarlyExit::Usage)?;
    check_one_of(&options, ["messages", "num-records"])?;

    let benchmark = Arc::new(Benchmark::new(&options)?);
    let workers = new_workers(&options)?;

    if !options.has("hide-header") {
        print_line(
            "start.time, end.time, data.consumed.in.MB, MB.sec, nMsg.sec, data.consumed.in.nMsg, fetch.time.ms",
        );
    }

    let start = Totals { time: now(), ..Totals::default() };
    let workers = run_workers(workers, &benchmark).await?;

    let mut all = Totals { time: now(), ..Totals::default() };
    for Worker { number, client_id, totals, .. } in &workers {
        all.records += totals.records;
        all.bytes += totals.bytes;
        if options.has("show-consumer-stats") {
            let stats = benchmark.format_stats(start, Totals { time: all.time, ..*totals });
            print_line(&format!(
                "Share consumer {number} having client id {client_id} consumption metrics- {stats}"
            ));
        }
    }

    if all.records < benchmark.num_records {
        print_timeout_warning(benchmark.timeout_ms);
    }
    print_line(&benchmark.format_stats(start, all));

    if options.has("print-metrics") {
        for worker in &workers {
            let metrics = [("records-consumed-total", worker.totals.records)];
            print_metrics("consumer-share-fetch-manager-metrics", &worker.client_id, &metrics);
        }
    }

    close_workers(workers).await;
    Ok(())
}

/// Runs the workers concurrently, and returns them in order of their numbers. Fails as soon as one fails.
async fn run_workers(workers: Vec<Worker>, benchmark: &Arc<Benchmark>) -> ToolResult<Vec<Worker>> {
    let mut tasks: JoinSet<_> =
        workers.into_iter().map(|worker| worker.consume(Arc::clone(benchmark))).collect();

    let mut finished = Vec::new();
    while let Some(joined) = tasks.join_next().await {
        let consumed = joined.map_err(std::io::Error::from)?;
        finished.push(consumed?);
    }

    finished.sort_by_key(|worker| worker.number);
    Ok(finished)
}

async fn close_workers(workers: Vec<Worker>) {
    let closing: JoinSet<_> = workers
        .into_iter()
        .map(|worker| timeout(SHORT_CLOSE_TIMEOUT, worker.member.close()))
        .collect();
    if !closing.join_all().await.iter().all(|closed| matches!(closed, Ok(Ok(())))) {
        print_error(
            "WARN some records may be redelivered: their acknowledgements were not confirmed",
        );
    }
}

fn new_workers(options: &Options) -> ToolResult<Vec<Worker>> {
    let mut properties = consumer_properties(options)?;
    properties.set("fetch.max.bytes", options.value("fetch-size")?.unwrap_or("1048576"));
    options.number::<i32>("socket-buffer-size")?;
    let count = options.number("threads")?.map_or(1, NonZeroU32::get);
    let base_id = properties.get("client.id").unwrap_or("perf-share-consumer-client").to_owned();
    let group = options.value("group")?.unwrap_or("perf-share-consumer");
    let topic = options.value("topic")?.unwrap_or_default();
    let new_worker = |number| {
        let client_id = if count == 1 { base_id.clone() } else { format!("{base_id}-{number}") };
        properties.set("client.id", &client_id);
        let (_, member) = new_share_consumer(&properties, &client_id, group, topic)?;
        Ok(Worker { number, client_id, member, totals: Totals::default() })
    };
    (1..=count).map(new_worker).collect()
}

impl Benchmark {
    fn new(options: &Options) -> ToolResult<Self> {
        let interval_ms = options.number("reporting-interval")?.map_or(5000, NonZeroU64::get);
        Ok(Self {
            num_records: options
                .number("num-records")?
                .or(options.number("messages")?)
                .unwrap_or_default(),
            timeout_ms: options.number("timeout")?.unwrap_or(10_000),
            interval_ms: options.has("show-detailed-stats").then_some(interval_ms),
            date_format: to_strftime(
                options.value("date-format")?.unwrap_or("yyyy-MM-dd HH:mm:ss:SSS"),
            )?,
            consumed: AtomicU64::new(0),
        })
    }

    /// Formats the totals at `to`, and the rates since `from`.
    fn format_stats(&self, from: Totals, to: Totals) -> String {
        let megabytes = |bytes: usize| bytes as f64 / 1_048_576.0;
        let elapsed_ms = to.time - from.time;
        let [byte_rate, record_rate] =
            [megabytes(to.bytes - from.bytes), (to.records - from.records) as f64]
                .map(|it| it * 1e3 / elapsed_ms.max(1) as f64);
        let [start, end] = [from.time, to.time].map(|time| format_local(time, &self.date_format));
        format!(
            "{start}, {end}, {:.4}, {byte_rate:.4}, {record_rate:.4}, {}, {elapsed_ms}",
            megabytes(to.bytes),
            to.records
        )
    }
}

impl Worker {
    async fn consume(mut self, benchmark: Arc<Benchmark>) -> ToolResult<Self> {
        self.totals.time = now();
        let mut reported = self.totals;
        let mut last_read = self.totals.time;

        while benchmark.consumed.load(Ordering::Relaxed) < benchmark.num_records
            && self.totals.time - last_read <= benchmark.timeout_ms
        {
            let records = self.member.poll(Duration::from_millis(100)).await?;
            self.totals.time = now();
            if records.is_empty() {
                continue;
            }

            last_read = self.totals.time;
            for shared in &records {
                self.member.acknowledge(shared, Acknowledgement::Accept);
                let parts = shared.record.key.iter().chain(&shared.record.value);
                self.totals.bytes += parts.map(|it| it.len()).sum::<usize>();
            }
            self.totals.records += records.len() as u64;
            benchmark.consumed.fetch_add(records.len() as u64, Ordering::Relaxed);

            let since_report_ms = self.totals.time.abs_diff(reported.time);
            if benchmark.interval_ms.is_some_and(|interval| since_report_ms >= interval) {
                let stats = benchmark.format_stats(reported, self.totals);
                print_line(&format!("{stats} for share consumer {}", self.number));
                reported = self.totals;
            }
        }
        Ok(self)
    }
}
