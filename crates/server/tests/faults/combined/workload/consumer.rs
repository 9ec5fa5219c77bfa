//! Consumers that read the partitions led by one broker. They often rewind to the start, so that they read a corrupt
//! segment before retention or compaction removes it.

use std::collections::HashMap;
use std::sync::Arc;

use anyhow::{Result, bail, ensure};
use ottla_testkit::Random;
use ottla_types::{ErrorCode, NodeId, Offset};

use super::pacing_interval;
use crate::combined::batches::{append_response, empty_read};
use crate::combined::broker_client::{BrokerClient, error_code};
use crate::combined::checker::{Isolation, PartitionId, PartitionRead};
use crate::combined::context::Context;

const PARTITION_MAX_BYTES: i32 = 64 << 10;
const PENDING_READS_MAX: u32 = 20;
const SCAN_MAX_BYTES: i32 = 4 << 20;

pub(super) async fn run(
    context: Arc<Context>,
    broker: NodeId,
    isolation: Isolation,
    mut random: Random,
) {
    let mut client = BrokerClient::new(&context, broker);
    let mut positions = HashMap::new();
    let mut pace = pacing_interval(150);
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
    let led = client.led_partitions().await?.into_iter();
    let fetch_offsets =
        Vec::from_iter(led.map(|it| (it, positions.get(&it).copied().unwrap_or_default())));
    let responses = client.fetch(&fetch_offsets, isolation, PARTITION_MAX_BYTES).await?;
    for ((partition, from), response) in fetch_offsets.into_iter().zip(responses) {
        if response.error_code == 0 {
            let mut read =
                empty_read(partition, format!("broker {}", client.node), isolation, from);
            let appended = append_response(&mut read, response);
            context.ok_or_record_violation(
                appended.and_then(|()| context.checker().check_read(&read)),
            );
            positions.insert(partition, read.range.end);
        } else if error_code(response.error_code) == ErrorCode::OffsetOutOfRange {
            positions.insert(partition, client.log_start(partition).await.unwrap_or_default());
        }
    }
    Ok(())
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
        if context.ok_or_record_violation(append_response(&mut read, response)).is_none() {
            bail!("{partition} is corrupt");
        }
        // Read at least to the last committed record, because a new leader's high watermark may briefly be lower.
        let end = context.checker().committed_end(partition).to_wire().max(high_watermark);
        if end <= read.range.end.to_wire() {
            return Ok(read);
        }
        if from == read.range.end && 0 < pending_reads {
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
