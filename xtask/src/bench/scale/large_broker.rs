//! `--partitions`: memory, restart, shutdown, `/metrics` and deletion on one node with default settings, and the memory
//! of producer ids on another.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::JsonClient;

use super::Measurements;
use super::harness::{Harness, TIMEOUT, join, poll, retry};
use super::logs::{ALL_BROKERS, FREQUENT_CHECKS};
use super::requests::{
    Topic, count_partitions, create_and_write, create_topic, delete_topics, end_offset, now_millis,
    produce, record_batch, set_config, topic_layout, write_all,
};

const PARTITIONS_PER_TOPIC: u32 = 1_000;

/// The topic of the client whose latency is measured.
const PROBE: &str = "probe";

/// The setting that leaves the partitions' series out of `/metrics`.
const TOPIC_LEVEL_METRICS: (&str, &str) = ("ottla.metrics.detail", "topic");

/// How long a node may take to return free memory to the operating system.
const RELEASE_DELAY: Duration = Duration::from_secs(12);

/// The number of producers that write to each partition of one topic.
const PRODUCERS: i64 = 500;

struct LargeBroker {
    harness: Harness,
    topics: Vec<Topic>,
    results: Measurements,
}

pub(super) fn measure(count: u32) -> Result<Measurements> {
    let (harness, topics) = (Harness::start(1, &[])?, topic_layout(count, PARTITIONS_PER_TOPIC));
    let mut broker = LargeBroker { harness, topics, results: Measurements::new() };
    broker.time("create", |harness, topics| {
        let mut client = harness.connect()?;
        topics.iter().try_for_each(|topic| create_topic(&mut client, topic, &[], &[]))?;
        wait_until_online(&mut client, topics, 0)
    })?;
    broker.record_memory("after the creation")?;
    broker.harness.kill(0)?;
    broker.time("restart after `kill -9`, empty", |harness, topics| restart(harness, topics, 0))?;
    broker.record_memory("after that restart")?;
    broker.time("clean shutdown, empty", |harness, _| harness.stop(0))?;
    broker.time("restart after a clean shutdown, empty", |harness, topics| {
        restart(harness, topics, 0)
    })?;
    let write =
        |harness: &mut Harness, topics: &[Topic]| write_all(&mut harness.connect()?, topics);
    broker.time("write to each partition", write)?;
    broker.record_memory("with all written")?;
    broker.harness.kill(0)?;
    broker.time("restart after `kill -9`, all written", |harness, topics| {
        restart(harness, topics, 1)
    })?;
    broker.record_memory("after that restart")?;
    write(&mut broker.harness, &broker.topics)?;
    broker.record_scrape("", false)?;
    broker.record_scrape(" with gzip", true)?;
    broker.record_memory("after the scrapes")?;
    broker.time("clean shutdown, all written", |harness, _| harness.stop(0))?;
    let mut client = broker.harness.restart_with(&[TOPIC_LEVEL_METRICS])?;
    wait_until_online(&mut client, &broker.topics, 2)?;
    broker.record_scrape(
        &format!(" with `{}={}`", TOPIC_LEVEL_METRICS.0, TOPIC_LEVEL_METRICS.1),
        false,
    )?;
    broker.measure_deletion(&mut client)?;
    broker.measure_producer_expiry()?;
    Ok(broker.results)
}

impl LargeBroker {
    fn time(
        &mut self,
        name: &'static str,
        operation: impl FnOnce(&mut Harness, &[Topic]) -> Result<()>,
    ) -> Result<()> {
        self.harness.measure(name, |harness| operation(harness, &self.topics))?;
        let (_, cpu) = self.harness.costs.pop().context("no cost was recorded")?;
        self.results.push((format!("{name}, CPU seconds"), cpu));
        self.results.push((format!("{name}, seconds"), self.harness.elapsed.as_secs_f64()));
        Ok(())
    }

    fn record(&mut self, metric: String, value: f64) {
        eprintln!("  {metric}: {value:.2}");
        self.results.push((metric, value));
    }

    fn record_memory(&mut self, when: &str) -> Result<()> {
        std::thread::sleep(RELEASE_DELAY);
        let resident = self.harness.nodes[0].usage()?.resident;
        self.record(format!("resident memory {when}, MB"), resident as f64 / 1e6);
        Ok(())
    }

    fn record_scrape(&mut self, variant: &str, gzip: bool) -> Result<()> {
        let mut stream = TcpStream::connect(&self.harness.http)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let encoding = if gzip { "gzip" } else { "identity" };
        write!(
            stream,
            "GET /metrics HTTP/1.0\r\nHost: {}\r\nAccept-Encoding: {encoding}\r\n\r\n",
            self.harness.http
        )?;
        let mut response = Vec::new();
        stream.read_to_end(&mut response)?;
        let head_len = response
            .windows(4)
            .position(|it| it == b"\r\n\r\n")
            .context("incomplete HTTP response")?;
        let head = String::from_utf8_lossy(&response[..head_len]);
        ensure!(head.split(' ').nth(1) == Some("200"), "the scrape failed: {head}");
        self.record(
            format!("`/metrics`{variant}, MB"),
            (response.len() - head_len - 4) as f64 / 1e6,
        );
        Ok(())
    }

    /// Deletes all topics in one request, while another client produces. The deletion ends when the directories are
    /// gone, which is after `log.segment.delete.delay.ms`.
    fn measure_deletion(&mut self, client: &mut JsonClient) -> Result<()> {
        create_and_write(client, &(PROBE.to_owned(), 1), &[])?;
        let (before, ()) = probe_during(self.harness.connect()?, || {
            std::thread::sleep(Duration::from_secs(10));
            Ok(())
        })?;
        let (prober, mut response_seconds) = (self.harness.connect()?, 0.0);
        let (during, ()) = probe_during(prober, || {
            self.time("delete all, until the files are removed", |harness, topics| {
                let start = Instant::now();
                delete_topics(client, topics)?;
                response_seconds = start.elapsed().as_secs_f64();
                poll("the directories to be removed", || is_deleted(harness))
            })
        })?;
        ensure!(count_partitions(client, |_| true)? == 1, "Metadata has deleted partitions");
        self.record("response to DeleteTopics, seconds".to_owned(), response_seconds);
        for (when, latencies) in [("before", before), ("during", during)] {
            for (name, index) in
                [("p99", latencies.len() * 99 / 100), ("maximum", latencies.len() - 1)]
            {
                let millis = latencies[index].as_secs_f64() * 1e3;
                self.record(
                    format!("another client's produce {name} {when} the deletion, ms"),
                    millis,
                );
            }
        }
        self.record_memory("after the deletion")
    }

    /// Replaces the node with a new one, which has a single topic.
    fn measure_producer_expiry(&mut self) -> Result<()> {
        self.harness = Harness::start(1, &FREQUENT_CHECKS)?;
        let (mut client, topic) = (self.harness.connect()?, &self.topics[0].clone());
        create_and_write(&mut client, topic, &[])?;
        self.record_memory(&format!("of a node with {} partitions", topic.1))?;
        for id in 0..PRODUCERS {
            produce(&mut client, &topic.0, 0..topic.1, &record_batch(now_millis(), id))?;
        }
        self.record_memory(&format!("with {PRODUCERS} producer ids in each"))?;
        set_config(&mut client, ALL_BROKERS, "producer.id.expiration.ms", "1")?;
        self.record_memory("after they have expired")
    }
}

/// Stops at the first remaining directory, because listing them all would compete with the node.
fn is_deleted(harness: &Harness) -> Result<bool> {
    for entry in std::fs::read_dir(&harness.log_dirs[0])? {
        if entry?.file_name().as_encoded_bytes().starts_with(b"t") {
            return Ok(false);
        }
    }
    Ok(true)
}

fn restart(harness: &mut Harness, topics: &[Topic], records: u64) -> Result<()> {
    wait_until_online(&mut harness.restart_with(&[])?, topics, records)
}

/// Waits until all partitions have a leader, and checks that the last one of each topic has at least `records`.
fn wait_until_online(client: &mut JsonClient, topics: &[Topic], records: u64) -> Result<()> {
    for (name, partitions) in topics {
        let end = retry(|| end_offset(client, name, partitions - 1))?;
        ensure!(records <= end, "topic {name} has lost records");
    }
    let total: u32 = topics.iter().map(|(_, partitions)| partitions).sum();
    poll("all partitions to be online", || {
        Ok(count_partitions(client, |(leader, ..)| leader == 1)? == total)
    })
}

/// Produces a record every 10 ms while `operation` runs, and returns the sorted latencies. After a slow response, the
/// latencies count from when each record was due, so that a stall is not just one sample.
fn probe_during<T>(
    mut client: JsonClient,
    operation: impl FnOnce() -> Result<T>,
) -> Result<(Vec<Duration>, T)> {
    let is_done = AtomicBool::new(false);
    let probe = || -> Result<Vec<Duration>> {
        let (mut latencies, mut due, batch) =
            (Vec::new(), Instant::now(), record_batch(now_millis(), -1));
        while latencies.is_empty() || !is_done.load(Ordering::Relaxed) {
            if let Some(early) = due.checked_duration_since(Instant::now()) {
                std::thread::sleep(early);
                due = Instant::now();
            }
            produce(&mut client, PROBE, 0..1, &batch)?;
            latencies.push(due.elapsed());
            due += Duration::from_millis(10);
        }
        latencies.sort();
        Ok(latencies)
    };
    std::thread::scope(|scope| {
        let thread = scope.spawn(probe);
        let result = operation();
        is_done.store(true, Ordering::Relaxed);
        let latencies = join(thread);
        result.and_then(|value| Ok((latencies?, value)))
    })
}
