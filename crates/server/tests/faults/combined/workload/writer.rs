//! The main load: Produce requests for many partitions at once, which brokers sync through the shared journal.
//!
//! A writer never retries, so it creates no duplicates even though it is not idempotent.

use std::sync::Arc;

use anyhow::Result;
use bytes::Bytes;
use ottla_record::{BatchBuilder, Compression, NewRecord};
use ottla_testkit::Random;
use ottla_types::{ErrorCode, NodeId};

use super::load_interval;
use crate::combined::broker_client::BrokerClient;
use crate::combined::checker::{PartitionId, RecordContent, RecordId, TransactionId};
use crate::combined::context::{BURST_REQUESTS, Context, now};
use crate::combined::feature::Feature;
use crate::combined::schedule::LoadPattern;
use crate::combined::violation::ViolationKind;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Acks {
    All,
    Leader,
    /// `acks=1` in a situation in which the records must survive.
    LeaderWithoutLoss,
}

/// Counter of the partition writes that brokers have acknowledged with `acks=all`.
pub(crate) const ACKNOWLEDGED_BATCHES: &str = "acknowledged_batches";

/// The counter of bytes sent in large records. It is capped at `MAX_LARGE_BYTES / brokers`, so that no disk fills up.
const LARGE_BYTES: &str = "large_record_bytes";
const MAX_LARGE_BYTES: u64 = 320 << 20;

/// After this many records in a run, bursts drop to the normal rate, so that the load fills no disk.
const MAX_BURST_RECORDS: usize = 250_000;

/// A simulated burst ends soon after the fault of its step, because each request costs CPU time.
const MAX_SIMULATED_BURST_REQUESTS: u64 = 16;

/// Older records would let their producer id expire during its retries.
const TIMESTAMP_AGES_MS: [i64; 4] = [0, 300, 1500, 5000];

/// Concurrent writers per broker.
pub(super) const WRITERS: usize = 4;

/// Writes to the partitions that `broker` leads. Under `LoadPattern::Serial`, only writer 0 is active. The last writer
/// uses `acks=1`, which causes appends during an fsync and leaves uncommitted records that replicas may have to
/// truncate.
pub(super) async fn run(context: Arc<Context>, broker: NodeId, number: usize, mut random: Random) {
    let mut client = BrokerClient::new(&context, broker);
    let acks = if number == WRITERS - 1 { Acks::Leader } else { Acks::All };
    let brokers = u64::from(context.plan.brokers);
    let mut fast = load_interval(&context, 5 * brokers);
    let mut normal = load_interval(&context, 50 * brokers);

    loop {
        let load = context.current_load();
        let is_serial = load == LoadPattern::Serial && number == 0;
        let is_burst = load == LoadPattern::Burst && may_burst(&context);
        context.add_to_counter(BURST_REQUESTS, is_burst.into());

        if is_serial || is_burst { &mut fast } else { &mut normal }.tick().await;
        if !is_serial && !load.is_concurrent() {
            continue;
        }
        let mut partitions = client.led_partitions().await.unwrap_or_default();
        if partitions.is_empty() {
            continue;
        }
        if is_serial {
            partitions = vec![*random.choose(&partitions)];
        } else if random.once_in(2) {
            partitions.retain(|_| random.once_in(2));
        }
        let _ = write(&context, &mut client, &partitions, acks, &mut random).await;
    }
}

fn may_burst(context: &Context) -> bool {
    if context.plan.is_simulated() {
        return context.counter(BURST_REQUESTS) < MAX_SIMULATED_BURST_REQUESTS;
    }
    context.checker().sent_count() < MAX_BURST_RECORDS
}

/// Writes one batch to each partition in one request, and returns the partitions that failed.
pub(crate) async fn write(
    context: &Context,
    client: &mut BrokerClient,
    partitions: &[PartitionId],
    acks: Acks,
    random: &mut Random,
) -> Result<Vec<(PartitionId, ErrorCode)>> {
    let (ids, batches): (Vec<_>, Vec<_>) =
        partitions.iter().map(|partition| build_batch(context, *partition, random)).unzip();
    let results = client.produce(acks, &batches).await?;
    let source = format!("acknowledged by broker {}", client.node);
    let mut failed = Vec::new();
    for ((partition, ids), result) in partitions.iter().zip(ids).zip(results) {
        match result {
            Ok(base) if acks != Acks::Leader => {
                context.add_to_counter(ACKNOWLEDGED_BATCHES, 1);
                if acks == Acks::LeaderWithoutLoss {
                    context.add_to_counter("batches_during_proxy_restart", 1);
                }

                for (delta, id) in (0..).zip(ids) {
                    context.ok_or_record_violation(context.checker().commit_record(
                        id,
                        base.plus(delta),
                        &source,
                    ));
                }
            }
            Ok(_) => {}
            Err(ErrorCode::NotEnoughReplicas) if has_one_replica(context, *partition) => {
                let detail = format!(
                    "broker {} needs more replicas of {partition}, which has one",
                    client.node
                );
                context.ok_or_record_violation::<()>(Err(
                    ViolationKind::Unavailable.with_detail(detail)
                ));
            }
            Err(code @ ErrorCode::NotEnoughReplicas) => {
                ids.into_iter().for_each(|id| context.checker().reject_record(id));
                failed.push((*partition, code));
            }
            Err(code) if code.retriable() => failed.push((*partition, code)),
            Err(code) => {
                let detail =
                    format!("broker {} returned {} for {partition}", client.node, code.name());
                context.ok_or_record_violation::<()>(Err(
                    ViolationKind::FatalProduceError.with_detail(detail)
                ));
            }
        }
    }
    Ok(failed)
}

fn has_one_replica(context: &Context, partition: PartitionId) -> bool {
    context.plan.topic(partition.topic).is_some_and(|topic| topic.replication_factor == 1)
}

fn build_batch(
    context: &Context,
    partition: PartitionId,
    random: &mut Random,
) -> (Vec<RecordId>, (PartitionId, Bytes)) {
    let compression = if random.once_in(10) { Compression::Lz4 } else { Compression::None };
    let mut builder = BatchBuilder::new(compression);
    let mut ids = Vec::new();
    for _ in 0..*random.choose(&[1, 1, 1, 3]) {
        let (id, content) = new_record(context, partition, None, random);
        builder.push(&as_new_record(&content, &borrowed_headers(&content)));
        ids.push(id);
    }
    (ids, (partition, builder.build().expect("batch is small")))
}

/// Draws a record and registers it with the checker.
pub(super) fn new_record(
    context: &Context,
    partition: PartitionId,
    transaction: Option<TransactionId>,
    random: &mut Random,
) -> (RecordId, RecordContent) {
    let topic = context.plan.topic(partition.topic).expect("topic is in the plan");
    let key = match random.below(8) {
        0 if !topic.is_compacted => None,
        // Unique keys survive compaction, so their loss is always noticed.
        0 | 1 => Some(format!("unique-{:x}", random.next_u64())),
        _ => Some(format!("key-{}", random.below(topic.keys))),
    };
    let budget =
        MAX_LARGE_BYTES / u64::from(context.plan.brokers) / u64::from(context.plan.size_divisor());
    let value_len =
        if context.current_load() == LoadPattern::Heavy && context.counter(LARGE_BYTES) < budget {
            let len = 4096 + random.index(8192);
            context.add_to_counter(LARGE_BYTES, len);
            len
        } else if context.plan.is_simulated() && random.once_in(20) {
            // Spans pages, which a disk loses separately.
            random.index(10_000)
        } else {
            random.index(200)
        };
    let value = (!random.once_in(16)).then(|| context.payload(value_len, random));
    let header = random.once_in(4).then(|| {
        (Bytes::from_static(b"trace"), random.once_in(2).then(|| context.payload(8, random)))
    });
    let mut content = RecordContent {
        timestamp: now(),
        key: key.map(Bytes::from),
        value,
        headers: Vec::from_iter(header),
    };

    if context.plan.has(Feature::RandomTimestamps) {
        content.timestamp.0 -= random.choose(&TIMESTAMP_AGES_MS);
    }

    // A unique key is never written again, so a replica that misses its tombstone differs until the end.
    if topic.is_compacted
        && random.once_in(5)
        && let Some(key) = context.checker().random_key(partition, random)
    {
        content.key = Some(key);
        content.value = None;
    }

    (context.checker().register_record(partition, &mut content, transaction), content)
}

pub(super) fn borrowed_headers(content: &RecordContent) -> Vec<(&[u8], Option<&[u8]>)> {
    content.headers.iter().map(|(key, value)| (&**key, value.as_deref())).collect()
}

pub(super) fn as_new_record<'a>(
    content: &'a RecordContent,
    headers: &'a [(&'a [u8], Option<&'a [u8]>)],
) -> NewRecord<'a> {
    let (key, value) = (content.key.as_deref(), content.value.as_deref());
    NewRecord { timestamp: content.timestamp, key, value, headers }
}
