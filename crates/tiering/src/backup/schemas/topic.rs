//! Looks up the state of `_schemas`, and whether the topic still continues the log that was copied.

use std::time::Duration;

use ottla_client::{Admin, Client, Consumer, ConsumerOptions, OffsetAt, OffsetSpec};
use ottla_config::RegistryConfig;
use ottla_metadata::ConfigResource;
use ottla_tier::{SchemasHeader, SchemasRecord};
use ottla_types::{Offset, PartitionIndex, Timestamp};

use super::TOPIC;
use crate::backup::Error;
use crate::context::Context;

const PARTITION: PartitionIndex = PartitionIndex(0);
const FETCH_BYTES_MAX: u32 = 1 << 20;
pub(super) const POLL_TIMEOUT: Duration = Duration::from_millis(100);

pub(super) async fn look_up_state(
    context: &Context,
    client: &Client,
) -> Result<SchemasHeader, Error> {
    let mut state = SchemasHeader::default();
    state.time_ms = context.node.clock.wall().as_millis();

    state.start_offset = look_up_offset(client, OffsetSpec::Earliest).await?;
    state.end_offset = look_up_offset(client, OffsetSpec::Latest).await?;

    // After the end offset, so that it covers every record before that.
    state.max_timestamp = look_up(client, OffsetSpec::MaxTimestamp).await?.timestamp.map(|it| it.0);
    state.last_checksum = read_last_checksum(client, &state).await?;

    let configs = context.node.image.load().config(&ConfigResource::topic(TOPIC)).cloned();
    state.is_managed = configs.is_some_and(|it| RegistryConfig::is_managed(&it));
    Ok(state)
}

/// Describes the evidence that the topic has lost records of the copy with the header `stored`. Leader epochs would be
/// none, because a cluster that is restored from a cold backup uses them again.
pub(super) async fn find_loss(
    client: &Client,
    stored: &SchemasHeader,
    current: &SchemasHeader,
) -> Result<Option<String>, Error> {
    if current.has_lost_records_since(stored) {
        return Ok(Some(format!(
            "it has offsets {}..{} while the topic has only {}..{}",
            stored.start_offset, stored.end_offset, current.start_offset, current.end_offset
        )));
    }

    let diverged = find_divergence(client, stored).await?;
    Ok(diverged.map(|offset| {
        format!(
            "the topic was truncated and written again, and has another record at offset {offset}"
        )
    }))
}

/// Returns an offset at which the topic has a record that it did not have in the state `stored`.
async fn find_divergence(client: &Client, stored: &SchemasHeader) -> Result<Option<Offset>, Error> {
    if let Some(expected) = stored.last_checksum
        && let Some(found) = read_last_checksum(client, stored).await?
    {
        return Ok((found != expected).then_some(Offset(stored.end_offset - 1)));
    }

    // Compaction has removed that record. This evidence is weaker, because it relies on the writers' clocks.
    let Some(max_timestamp) = stored.max_timestamp else { return Ok(None) };
    let newer = OffsetSpec::At(Timestamp(max_timestamp.saturating_add(1)));
    Ok(look_up(client, newer).await?.offset.filter(|offset| offset.0 < stored.end_offset))
}

/// The checksum of the record that is now directly before the end offset of `state`, if there is one.
async fn read_last_checksum(client: &Client, state: &SchemasHeader) -> Result<Option<u32>, Error> {
    if state.end_offset <= state.start_offset {
        return Ok(None);
    }

    let last = Offset(state.end_offset - 1);
    let mut consumer = consumer_at(client.clone(), last);
    let read = async {
        while consumer.positions().any(|(.., next)| next <= last) {
            if let Some(first) = consumer.poll(POLL_TIMEOUT).await?.into_iter().next() {
                let record = SchemasRecord::new(first.offset, first.key, first.value);
                return Ok((record.offset == last).then(|| record.checksum(first.timestamp)));
            }
        }
        Ok(None)
    };

    let read = tokio::time::timeout(client.options().api_timeout, read).await;
    read.map_err(|_| format!("timed out reading {TOPIC} at offset {last}"))?
}

/// A consumer that fails if `offset` is out of range.
pub(super) fn consumer_at(client: Client, offset: Offset) -> Consumer {
    let mut options = ConsumerOptions::default();
    options.reset = None;
    options.max_wait = POLL_TIMEOUT;
    options.max_bytes = FETCH_BYTES_MAX;

    let mut consumer = Consumer::new(client, options);
    consumer.assign(TOPIC, PARTITION, offset);
    consumer
}

async fn look_up_offset(client: &Client, spec: OffsetSpec) -> Result<u64, Error> {
    Ok(look_up(client, spec).await?.offset.ok_or("the leader returned no offset")?.0)
}

async fn look_up(client: &Client, spec: OffsetSpec) -> Result<OffsetAt, Error> {
    let mut results = Admin::new(client.clone()).list_offsets(TOPIC, &[PARTITION], spec).await?;
    Ok(results.remove(&PARTITION).ok_or("the leader's response lacks the partition")??)
}
