//! Consumers that read the partitions of one broker. They often rewind to the start, so that they read a corrupt
//! segment before retention or compaction removes it.

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::{Context as _, Result, ensure};
use ottla_protocol::fetch_response::PartitionData;
use ottla_testkit::Random;
use ottla_types::{ErrorCode, NodeId, Offset};

use super::load_interval;
use crate::combined::batches::{append_response, empty_read};
use crate::combined::broker_client::{BrokerClient, error_code};
use crate::combined::checker::{Isolation, PartitionId, PartitionRead};
use crate::combined::context::Context;
use crate::combined::feature::Feature;
use crate::combined::imports;
use crate::combined::violation::ViolationKind;

const PARTITION_MAX_BYTES: i32 = 64 << 10;
const SCAN_MAX_BYTES: i32 = 4 << 20;

/// At 20 ms each, these outlast the 11 s window of the quota for remote fetches.
const PENDING_READS_MAX: u32 = 600;

/// The ListOffsets timestamp that selects the record with the highest timestamp.
const MAX_TIMESTAMP: i64 = -3;

pub(super) async fn run(
    context: Arc<Context>,
    broker: NodeId,
    isolation: Isolation,
    mut random: Random,
) {
    let mut client = BrokerClient::new(&context, broker);
    let mut positions = HashMap::new();
    let mut pace = load_interval(&context, 150);
    loop {
        pace.tick().await;
        positions.retain(|_, _| !random.once_in(60));
        if fetch_once(&context, &mut client, isolation, &mut positions).await.is_err() {
            // Reread everything, because the broker may have restarted and changed its logs during recovery.
            positions.clear();
        }
    }
}

async fn fetch_once(
    context: &Context,
    client: &mut BrokerClient,
    isolation: Isolation,
    positions: &mut HashMap<PartitionId, Offset>,
) -> Result<()> {
    let partitions = if context.plan.has(Feature::FollowerFetching) {
        let all = client.assignments().await?.into_iter();
        all.filter(|it| it.replicas.contains(&client.node)).map(|it| it.partition).collect()
    } else {
        client.led_partitions().await?
    };

    let fetch_offsets = Vec::from_iter(
        partitions.into_iter().map(|it| (it, positions.get(&it).copied().unwrap_or_default())),
    );
    let responses = client.fetch(&fetch_offsets, isolation, PARTITION_MAX_BYTES).await?;
    for ((partition, from), response) in fetch_offsets.into_iter().zip(responses) {
        if response.error_code == 0 {
            let mut read =
                empty_read(partition, format!("broker {}", client.node), isolation, from);
            append_checked(context, client.node, &mut read, response)?;
            context.ok_or_record_violation(context.checker().check_read(&read));
            positions.insert(partition, read.range.end);
        } else if error_code(response.error_code) == ErrorCode::OffsetOutOfRange {
            check_out_of_range(context, partition, from);
            positions
                .insert(partition, log_start(context, client, partition).await.unwrap_or_default());
        }
    }
    Ok(())
}

/// A real consumer would reset its position, and skip or repeat records.
fn check_out_of_range(context: &Context, partition: PartitionId, offset: Offset) {
    let plan = &context.plan;
    let keeps_all_records = plan
        .topic(partition.topic)
        .is_some_and(|it| it.has_stable_offsets() && !it.is_trimmed && !it.is_compacted);

    // Any replica serves a fetch, and one that is out of sync may end before the offset.
    if keeps_all_records && (offset == Offset::ZERO || plan.brokers == 1) {
        let detail = format!("offset {offset} of {partition} is out of range");
        context.ok_or_record_violation::<()>(Err(
            ViolationKind::InconsistentOffsets.with_detail(detail)
        ));
    }
}

/// A follower rejects ListOffsets, so this may have to ask the leader.
async fn log_start(
    context: &Context,
    client: &mut BrokerClient,
    partition: PartitionId,
) -> Result<Offset> {
    if let Ok(start) = client.log_start(partition).await {
        return Ok(start);
    }

    let assignment = client.assignments().await?.into_iter().find(|it| it.partition == partition);
    let leader = assignment.and_then(|it| it.leader).context("no leader")?;
    BrokerClient::new(context, leader).log_start(partition).await
}

/// Reads a partition from its log start offset to its high watermark. Fails if a transaction is still open.
pub(crate) async fn read_to_end(
    context: &Context,
    client: &mut BrokerClient,
    partition: PartitionId,
    isolation: Isolation,
) -> Result<PartitionRead> {
    let start = client.log_start(partition).await?;
    let mut read = empty_read(partition, format!("broker {}", client.node), isolation, start);
    let mut pending_reads = if context.plan.has_store() { PENDING_READS_MAX } else { 0 };
    loop {
        let from = read.range.end;
        let response =
            client.fetch(&[(partition, from)], isolation, SCAN_MAX_BYTES).await?.remove(0);
        let code = error_code(response.error_code);
        ensure!(code.is_none(), "fetching offset {from} of {partition}: {}", code.name());
        let (high_watermark, last_stable) = (response.high_watermark, response.last_stable_offset);
        append_checked(context, client.node, &mut read, response)?;

        // Read at least to the last committed record, because a new leader's high watermark may briefly be lower.
        let end = context.checker().committed_end(partition).to_wire().max(high_watermark);
        if end <= read.range.end.to_wire() {
            return Ok(read);
        }

        // The marker of a transaction may not have been copied yet.
        if partition.topic == imports::TOPIC
            && isolation == Isolation::ReadCommitted
            && last_stable <= read.range.end.to_wire()
        {
            return Ok(read);
        }

        if from == read.range.end && from.to_wire() < last_stable && pending_reads > 0 {
            pending_reads -= 1;
            continue;
        }
        ensure!(
            from < read.range.end,
            "{partition} returns nothing from offset {from}: high watermark {high_watermark}, \
             last stable offset {last_stable}, committed up to {end}"
        );
    }
}

/// A leader serves a batch that the test has corrupted until the scrubber finds it.
fn append_checked(
    context: &Context,
    broker: NodeId,
    read: &mut PartitionRead,
    response: PartitionData,
) -> Result<()> {
    let Err(violation) = append_response(read, response) else { return Ok(()) };

    if violation.kind != ViolationKind::CorruptBatch
        || !context.corrupt_replicas().contains(&(broker, read.partition))
    {
        context.ok_or_record_violation::<()>(Err(violation.clone()));
    }
    Err(violation.into())
}

/// Compares ListOffsets with a complete read. Retention or compaction in between can fail an attempt, and a result may be
/// a transaction marker, which the read omits.
pub(crate) async fn check_lookups(
    context: &Context,
    client: &mut BrokerClient,
    read: &PartitionRead,
) -> Result<()> {
    let timestamps = Vec::from_iter(read.records.iter().map(|(_, content)| content.timestamp.0));
    let Some(&highest) = timestamps.iter().max() else { return Ok(()) };

    let topic = context.plan.topic(read.partition.topic);
    let mismatch = |problem| {
        let violation = ViolationKind::InconsistentOffsets
            .with_detail(format!("{}: {problem}", read.partition));
        if topic.is_some_and(|topic| !topic.is_trimmed && !topic.is_compacted) {
            context.ok_or_record_violation::<()>(Err(violation.clone()));
        }
        violation
    };

    let found = client.list_offset(read.partition, MAX_TIMESTAMP).await?;
    ensure!(
        found.timestamp >= highest,
        mismatch(format!("the highest timestamp is {highest}, not {found:?}"))
    );

    let target = timestamps[timestamps.len() / 2];
    let (expected, _) = read.records[timestamps.iter().take_while(|it| **it < target).count()];
    let found = Offset::from_wire(client.list_offset(read.partition, target).await?.offset);

    let is_earlier_marker =
        |offset| (read.log_start..expected).contains(&offset) && !read.contains(offset);
    ensure!(
        found.is_some_and(|offset| offset == expected || is_earlier_marker(offset)),
        mismatch(format!("timestamp {target} is at offset {expected}, not {found:?}"))
    );
    Ok(())
}
