//! A pipeline of two transactional applications, which copy `in` to `mid`, and `mid` to `out`.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_client::{
    ConsumerOptions, GroupConsumer, GroupOptions, OffsetSpec, OutgoingRecord, Producer,
    ProducerOptions,
};
use ottla_testkit::{Signal, wait_until};
use tokio::runtime::Runtime;
use tokio::time::{Interval, MissedTickBehavior};

use super::logs::committed_records;
use super::{Clusters, TIMEOUT, advance, client};
use crate::feature_pairs::isolation::begin_transaction;

pub(super) const TOPICS: [&str; 3] = ["in", "mid", "out"];

/// Makes an output record much larger than its input, so that a throttle delays only the output.
const PADDING_BYTES: usize = 400;

pub(super) fn transactional_producer(brokers: &str, id: &str) -> Result<Producer> {
    let mut options = ProducerOptions::default();
    options.transactional_id = Some(id.to_owned());
    options.transaction_timeout = Duration::from_secs(20);
    options.delivery_timeout = Duration::from_secs(15);

    Ok(Producer::new(client(brokers)?, options))
}

/// The rate of a client's work. It does not catch up after a delay.
pub(super) fn pace(period: Duration) -> Interval {
    let mut interval = tokio::time::interval(period);
    interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
    interval
}

/// Runs both applications until the runtime is dropped. Each transaction stays open for `hold`.
pub(super) fn start(brokers: &str, hold: Duration) -> Result<Runtime> {
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;

    for (input, output) in [("in", "mid"), ("mid", "out")] {
        let brokers = brokers.to_owned();
        runtime.spawn(async move {
            let mut restarts = pace(Duration::from_millis(500));
            loop {
                restarts.tick().await;
                drop(copy(&brokers, input, output, hold).await);
            }
        });
    }
    Ok(runtime)
}

/// Returns only with an error, after which the application restarts.
async fn copy(brokers: &str, input: &str, output: &str, hold: Duration) -> Result<()> {
    let id = format!("to-{output}");
    let mut consumer = ConsumerOptions::default();
    consumer.reset = Some(OffsetSpec::Earliest);
    consumer.read_committed = true;
    let mut group = GroupOptions::default();
    group.commit_interval = None;
    group.instance_id = Some(id.clone());

    let mut producer = transactional_producer(brokers, &id)?;
    let mut member = GroupConsumer::new(client(brokers)?, id, vec![input.into()], consumer, group);
    let mut commits = pace(hold);
    loop {
        let records = member.poll(Duration::from_secs(1)).await?;
        if records.is_empty() {
            continue;
        }

        commits.reset();
        for record in records {
            let headers = vec![("padding".into(), Some(vec![b'x'; PADDING_BYTES].into()))];
            let copy = OutgoingRecord {
                key: record.key,
                value: record.value,
                headers,
                ..Default::default()
            };
            drop(producer.send(output, copy).await?);
        }
        producer.send_offsets(&member.position()).await?;
        commits.tick().await;
        producer.commit().await?;
    }
}

/// Runs the applications until `out` has every record of `in`. They may repeat records, but not skip one.
pub(super) fn finish(brokers: &str) -> Result<()> {
    let values = |topic| {
        let records = committed_records(brokers, topic)?;
        anyhow::Ok(BTreeSet::from_iter(records.into_values().map(|it| it.value)))
    };
    let expected = values("in")?;
    let missing = || anyhow::Ok(Vec::from_iter(expected.difference(&values("out")?).cloned()));

    let _running = start(brokers, Duration::from_millis(1))?;
    wait_until("the pipeline", TIMEOUT, || missing().is_ok_and(|it| it.is_empty()))
        .with_context(|| format!("skipped records: {:?}", missing()))
}

#[test]
fn pause_of_the_whole_mirror_releases_no_offsets() -> Result<()> {
    simulated!(only);

    let mut clusters = Clusters::with_mirrored_topic("", "a\n")?;
    let runtime = Runtime::new()?;
    let _open = runtime.block_on(begin_transaction(&clusters.source, "t"))?;
    advance(Duration::from_secs(1));
    clusters.source.ottla("group reset-offsets g -t t --to-offset 1 --yes", "")?;

    // The source is slow, so the pause begins during a sync.
    advance(Duration::from_secs(7));
    clusters.source.process()?.signal(Signal::STOP)?;
    advance(Duration::from_secs(4));
    clusters.target.ottla("mirror pause old", "")?;
    clusters.source.process()?.signal(Signal::CONT)?;

    advance(Duration::from_secs(5));
    ensure!(!clusters.target.ottla("group list --json", "")?.contains("\"g\""));
    Ok(())
}

#[test]
fn pipeline_skips_no_record_after_a_failover_within_a_transaction() -> Result<()> {
    simulated!(only);

    let mut clusters = Clusters::start()?;
    let source = clusters.source.bootstrap().to_owned();
    let produce = |clusters: &Clusters, numbers: std::ops::Range<u32>| {
        let lines = String::from_iter(numbers.map(|it| format!("{it}:{it}\n")));
        clusters.source.ottla("produce in -K :", &lines)
    };
    TOPICS.iter().try_for_each(|topic| clusters.source.create_topic(topic, 2))?;

    // The first records pass both applications, and their offsets are copied.
    produce(&clusters, 0..20)?;
    finish(&source)?;
    clusters.create_mirror("-t in|mid|out")?;
    clusters.target.ottla("mirror status old --wait --group to-mid --group to-out", "")?;

    // The next ones are in a transaction whose records are copied, but whose marker is not.
    produce(&clusters, 20..40)?;
    let running = start(&source, Duration::from_secs(15))?;
    advance(Duration::from_secs(8));
    clusters.catch_up()?;
    let status = super::status(clusters.target.bootstrap(), "old")?;
    ensure!(status.to_string().contains("first_offset"), "no open transaction: {status}");

    // The applications get far ahead of the copy of their output.
    produce(&clusters, 40..400)?;
    clusters.catch_up()?;
    clusters.target.ottla("mirror alter old --throttle 1KB", "")?;
    advance(Duration::from_secs(2));
    clusters.source.ottla("produce out --partition 0", &("x".repeat(500_000) + "\n"))?;
    advance(Duration::from_secs(2));
    drop(running);
    finish(&source)?;
    advance(Duration::from_secs(10));

    clusters.source.kill9()?;
    let report = clusters.target.ottla("mirror failover old --yes --json", "")?;
    ensure!(report.contains("first_offset"), "no transaction was aborted: {report}");

    let target = clusters.target.bootstrap();
    ensure!(committed_records(target, "in")?.len() == 400);
    ensure!(committed_records(target, "mid")?.len() <= 40);
    finish(target)?;

    // The first records are not repeated, so the applications have resumed at the copied offsets.
    let records = committed_records(target, "mid")?.into_values();
    ensure!(records.filter(|it| it.value.parse().is_ok_and(|it: u32| it < 20)).count() == 20);
    Ok(())
}
