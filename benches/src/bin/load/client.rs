//! What the clients share: requests, waiting until a request is due, percentiles.

use std::fmt;
use std::io::Read;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use ottla_codec::{RecordData, decode_exact};
use ottla_conformance::RawClient;
use ottla_conformance::load::PRODUCE_VERSION;
use ottla_protocol::{
    ApiKey, FetchRequest, FetchResponse, FindCoordinatorRequest, FindCoordinatorResponse,
    ListOffsetsRequest, ListOffsetsResponse, ProduceResponse, fetch_request, list_offsets_request,
};
use ottla_record::{Batches, DecompressLimits};
use serde_json::{Value, json};

/// Versions that name topics, which every broker since Kafka 2.7 speaks.
const FETCH: i16 = 12;
const LIST_OFFSETS: i16 = 6;

/// Warm-up: requests that are due earlier are not counted.
pub(crate) const WARM: Duration = Duration::from_secs(2);

/// The longest that a broker may take until it has a coordinator.
const PATIENCE: Duration = Duration::from_secs(120);

/// A timestamp of ListOffsets.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Side {
    Start,
    End,
}

/// Returns an error unless every partition was written.
pub(crate) fn check(answer: &ProduceResponse) -> Result<()> {
    let mut partitions = answer.responses.iter().flat_map(|topic| &topic.partition_responses);
    ensure!(partitions.all(|partition| partition.error_code == 0), "refused: {answer:?}");
    Ok(())
}

/// Reads the next answer to a produce request and checks it.
pub(crate) fn read_answer(mut stream: impl Read) -> Result<()> {
    let mut length = [0; 4];
    stream.read_exact(&mut length).context("a producer's connection was lost")?;
    let mut answer = vec![0; usize::try_from(i32::from_be_bytes(length))?];
    stream.read_exact(&mut answer)?;
    ensure!(5 < answer.len(), "an answer of {} bytes", answer.len());
    // Correlation id and an empty tag buffer.
    check(&decode_exact(Bytes::from(answer).slice(5..), PRODUCE_VERSION)?)
}

/// Returns the offset at which a partition begins or ends.
pub(crate) fn offset(client: &mut RawClient, place: (&str, i32), side: Side) -> Result<i64> {
    let partition = list_offsets_request::ListOffsetsPartition {
        partition_index: place.1,
        current_leader_epoch: -1,
        timestamp: match side {
            Side::Start => -2,
            Side::End => -1,
        },
    };
    let topic = list_offsets_request::ListOffsetsTopic {
        name: place.0.into(),
        partitions: [partition].into(),
    };
    let request =
        ListOffsetsRequest { replica_id: -1, topics: [topic].into(), ..Default::default() };
    let answer: ListOffsetsResponse = client.call(ApiKey::ListOffsets, LIST_OFFSETS, &request)?;
    let found = answer.topics.iter().flat_map(|topic| &topic.partitions).next();
    let found = found.context("no answer")?;
    ensure!(found.error_code == 0, "list offsets: error {}", found.error_code);
    Ok(found.offset)
}

/// Fetches up to about `bytes_max` bytes of batches; waits half a second if there are none.
pub(crate) fn fetch(
    client: &mut RawClient,
    (topic, partition): (&str, i32),
    offset: i64,
    bytes_max: i32,
) -> Result<Bytes> {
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
    let request = FetchRequest {
        max_wait_ms: 500,
        min_bytes: 1,
        max_bytes: bytes_max,
        session_epoch: -1,
        topics: [topic].into(),
        ..Default::default()
    };
    let answer: FetchResponse = client.call(ApiKey::Fetch, FETCH, &request)?;
    let data = answer.responses.into_iter().flat_map(|topic| topic.partitions).next();
    let data = data.context("no partition in the answer")?;
    ensure!(data.error_code == 0, "fetch: error {}", data.error_code);
    match data.records {
        Some(RecordData::Bytes(records)) => Ok(records),
        _ => Ok(Bytes::new()),
    }
}

/// Calls `each` with the value of every record of these batches, which begin at `offset`; returns the offset after them.
pub(crate) fn for_each_value(
    batches: Bytes,
    mut offset: i64,
    mut each: impl FnMut(&[u8]) -> Result<()>,
) -> Result<i64> {
    for batch in Batches::new(batches) {
        let batch = batch?;
        ensure!(i64::try_from(batch.header().base_offset.0)? == offset, "a gap");
        offset = i64::try_from(batch.header().next_offset().0)?;
        for record in batch.records(&DecompressLimits::default())? {
            each(&record?.value.context("a record without a value")?)?;
        }
    }
    Ok(offset)
}

/// Lets the broker create the topic that coordinators need; `key_type` is 0 for groups and 1 for transactions.
pub(crate) fn find_coordinator(client: &mut RawClient, key_type: i8, key: &str) -> Result<()> {
    let coordinator_keys = vec![key.into()];
    let request = FindCoordinatorRequest { key_type, coordinator_keys, ..Default::default() };
    let begun = Instant::now();
    loop {
        let answer: FindCoordinatorResponse = client.call(ApiKey::FindCoordinator, 4, &request)?;
        if answer.coordinators.iter().all(|one| one.error_code == 0) {
            return Ok(());
        }
        ensure!(begun.elapsed() < PATIENCE, "there is no coordinator: {answer:?}");
        thread::park_timeout(Duration::from_millis(50));
    }
}

/// Returns when `due` has passed since `begun`; the kernel's timers are some 50 microseconds late.
pub(crate) fn wait_for_due(begun: Instant, due: Duration) {
    while let Some(early) = due.checked_sub(begun.elapsed()) {
        thread::park_timeout(early);
    }
}

/// Waits until standard input ends, by which `cargo xtask bench` ends a client.
pub(crate) fn wait_for_end() {
    std::io::stdin().read_to_end(&mut Vec::new()).ok();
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
    /// Of these times in microseconds; without any, all are 0.
    pub(crate) fn of(mut micros: Vec<u64>) -> Self {
        micros.sort_unstable();
        let at = |share: usize| {
            let place = micros.len() * share / 1000;
            micros.get(place).or_else(|| micros.last()).copied().unwrap_or_default()
        };
        Self { count: micros.len(), p50: at(500), p99: at(990), p999: at(999), max: at(1000) }
    }

    /// As an object.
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

/// Returns the percentiles of times in nanoseconds, as a JSON object.
pub(crate) fn percentiles(nanos: Vec<u64>) -> Result<Value> {
    ensure!(!nanos.is_empty(), "nothing was measured");
    Ok(Percentiles::of(nanos.into_iter().map(|nanos| nanos / 1000).collect()).json())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_of_sorted_times() {
        let nanos = (1..=1000).rev().map(|micros| micros * 1000 + 999).collect();
        let expected = json!({"count": 1000, "p50": 501, "p99": 991, "p999": 1000, "max": 1000});
        assert_eq!(percentiles(nanos).unwrap(), expected);
        assert!(percentiles(Vec::new()).is_err());
    }
}
