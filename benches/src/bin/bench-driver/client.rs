//! Helpers shared by the benchmark clients: raw requests, pacing and percentiles.

use std::fmt;
use std::io::Read;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use ottla_codec::{RecordData, decode_exact};
use ottla_conformance::RawClient;
use ottla_conformance::produce_requests::PRODUCE_VERSION;
use ottla_protocol::{
    ApiKey, FetchRequest, FetchResponse, FindCoordinatorRequest, FindCoordinatorResponse,
    ListOffsetsRequest, ListOffsetsResponse, ProduceResponse, fetch_request, list_offsets_request,
};
use ottla_record::{Batches, DecompressLimits};
use serde_json::{Value, json};

/// The Fetch and ListOffsets versions to send. They identify topics by name, not by ID.
pub(crate) const FETCH: i16 = 12;
const LIST_OFFSETS: i16 = 6;

const COORDINATOR_TIMEOUT: Duration = Duration::from_secs(120);

/// Which offset ListOffsets looks up: the earliest or the latest.
#[derive(Clone, Copy, Debug)]
pub(crate) enum OffsetBound {
    Start,
    End,
}

/// Fails if the Produce response has an error for any partition.
pub(crate) fn check_produce_response(response: &ProduceResponse) -> Result<()> {
    let mut partitions = response.responses.iter().flat_map(|topic| &topic.partition_responses);
    ensure!(partitions.all(|partition| partition.error_code == 0), "produce failed: {response:?}");
    Ok(())
}

/// Reads and checks the next Produce response.
pub(crate) fn read_response(mut stream: impl Read) -> Result<()> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).context("a producer's connection was lost")?;
    let mut response = vec![0; usize::try_from(i32::from_be_bytes(length))?];
    stream.read_exact(&mut response)?;
    ensure!(5 < response.len(), "the response has only {} bytes", response.len());
    // Skip the 5-byte response header: the correlation id and an empty tag buffer.
    check_produce_response(&decode_exact(Bytes::from(response).slice(5..), PRODUCE_VERSION)?)
}

/// Returns a partition's earliest or latest offset.
pub(crate) fn look_up_offset(
    client: &mut RawClient,
    topic_partition: (&str, i32),
    end: OffsetBound,
) -> Result<i64> {
    let partition = list_offsets_request::ListOffsetsPartition {
        partition_index: topic_partition.1,
        current_leader_epoch: -1,
        timestamp: match end {
            OffsetBound::Start => -2,
            OffsetBound::End => -1,
        },
    };
    let topic = list_offsets_request::ListOffsetsTopic {
        name: topic_partition.0.into(),
        partitions: [partition].into(),
    };
    let request =
        ListOffsetsRequest { replica_id: -1, topics: [topic].into(), ..Default::default() };
    let response: ListOffsetsResponse = client.call(ApiKey::ListOffsets, LIST_OFFSETS, &request)?;
    let found = response.topics.iter().flat_map(|topic| &topic.partitions).next();
    let found = found.context("no partition in the response")?;
    ensure!(found.error_code == 0, "ListOffsets failed with error code {}", found.error_code);
    Ok(found.offset)
}

/// Fetches up to about `bytes_max` bytes of batches; waits half a second if there are none.
pub(crate) fn fetch(
    client: &mut RawClient,
    topic_partition: (&str, i32),
    offset: i64,
    bytes_max: i32,
) -> Result<Bytes> {
    let request = fetch_request(topic_partition, offset, bytes_max);
    let response: FetchResponse = client.call(ApiKey::Fetch, FETCH, &request)?;
    let data = response.responses.into_iter().flat_map(|topic| topic.partitions).next();
    let data = data.context("no partition in the response")?;
    ensure!(data.error_code == 0, "Fetch failed with error code {}", data.error_code);
    match data.records {
        Some(RecordData::Bytes(records)) => Ok(records),
        _ => Ok(Bytes::new()),
    }
}

pub(crate) fn fetch_request(
    (topic, partition): (&str, i32),
    offset: i64,
    bytes_max: i32,
) -> FetchRequest {
    let partition = fetch_request::FetchPartition {
        partition,
        current_leader_epoch: -1,
        fetch_offset: offset,
        partition_max_bytes: bytes_max,
        ..Default::default()
    };
    let topic = fetch_request::FetchTopic {
        topic: topic.into(),
        partitions: [partition].into(),
        ..Default::default()
    };
    FetchRequest {
        max_wait_ms: 500,
        min_bytes: 1,
        max_bytes: bytes_max,
        session_epoch: -1,
        topics: [topic].into(),
        ..Default::default()
    }
}

/// Calls `visit` with each record's value. The first batch must start at `offset`. Returns the next offset to fetch.
pub(crate) fn for_each_value(
    batches: Bytes,
    mut offset: i64,
    mut visit: impl FnMut(&[u8]) -> Result<()>,
) -> Result<i64> {
    for batch in Batches::new(batches) {
        let batch = batch?;
        ensure!(i64::try_from(batch.header().base_offset.0)? == offset, "gap in the offsets");
        offset = i64::try_from(batch.header().next_offset().0)?;
        for record in batch.records(&DecompressLimits::default())? {
            visit(&record?.value.context("a record without a value")?)?;
        }
    }
    Ok(offset)
}

/// Waits until a group's coordinator is available; the first request makes the broker create `__consumer_offsets`.
pub(crate) fn wait_for_coordinator(client: &mut RawClient, group: &str) -> Result<()> {
    let coordinator_keys = vec![group.into()];
    let request = FindCoordinatorRequest { coordinator_keys, ..Default::default() };
    let start = Instant::now();
    loop {
        let response: FindCoordinatorResponse =
            client.call(ApiKey::FindCoordinator, 4, &request)?;
        if response.coordinators.iter().all(|one| one.error_code == 0) {
            return Ok(());
        }
        ensure!(
            start.elapsed() < COORDINATOR_TIMEOUT,
            "timed out waiting for the coordinator: {response:?}"
        );
        thread::park_timeout(Duration::from_millis(50));
    }
}

/// Blocks until `due` has elapsed since `start`. Kernel timers fire about 50 microseconds late.
pub(crate) fn sleep_until_due(start: Instant, due: Duration) {
    while let Some(early) = due.checked_sub(start.elapsed()) {
        thread::park_timeout(early);
    }
}

/// Percentiles and maximum, in microseconds.
#[derive(Debug)]
pub(crate) struct Percentiles {
    pub(crate) count: usize,
    pub(crate) p50: u64,
    pub(crate) p99: u64,
    pub(crate) p999: u64,
    pub(crate) max: u64,
}

impl Percentiles {
    /// Computes the percentiles of latencies in microseconds; all are 0 for an empty list.
    pub(crate) fn of(mut micros: Vec<u64>) -> Self {
        micros.sort_unstable();
        let at = |per_mille: usize| {
            let index = micros.len() * per_mille / 1000;
            micros.get(index).or_else(|| micros.last()).copied().unwrap_or_default()
        };
        Self { count: micros.len(), p50: at(500), p99: at(990), p999: at(999), max: at(1000) }
    }

    pub(crate) fn json(&self) -> Value {
        let Self { count, p50, p99, p999, max } = self;
        json!({"count": count, "p50": p50, "p99": p99, "p999": p999, "max": max})
    }
}

impl fmt::Display for Percentiles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "p50 {} p99 {} p99.9 {} max {} us", self.p50, self.p99, self.p999, self.max)
    }
}

/// Takes latencies in nanoseconds, and returns their percentiles in microseconds as a JSON object.
pub(crate) fn percentiles_json(nanos: Vec<u64>) -> Result<Value> {
    ensure!(!nanos.is_empty(), "nothing was measured");
    Ok(Percentiles::of(nanos.into_iter().map(|nanos| nanos / 1000).collect()).json())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_computed_from_unsorted_input() {
        let nanos = (1..=1000).rev().map(|micros| micros * 1000 + 999).collect();
        let expected = json!({"count": 1000, "p50": 501, "p99": 991, "p999": 1000, "max": 1000});
        assert_eq!(percentiles_json(nanos).unwrap(), expected);
        assert!(percentiles_json(Vec::new()).is_err());
    }
}
