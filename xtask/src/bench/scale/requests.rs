//! The requests that several measurements send.
//!
//! Produce and Metadata are encoded and decoded by hand: they carry up to 100,000 partitions while a clock runs, and
//! JSON would be too slow.

use std::ops::Range;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::JsonClient;
use serde_json::{Value, json};

use super::harness::retry;

pub(super) const TIMEOUT_MS: i32 = 600_000;

/// The config resource type of a topic.
pub(super) const TOPIC: i8 = 2;

/// A topic's name and partition count.
pub(super) type Topic = (String, u32);

/// Divides `partitions` among topics `t0`, `t1`, ... of at most `per_topic` partitions.
pub(super) fn topic_layout(partitions: u32, per_topic: u32) -> Vec<Topic> {
    let topic = |number| (format!("t{number}"), per_topic.min(partitions - number * per_topic));
    (0..partitions.div_ceil(per_topic)).map(topic).collect()
}

/// Creates a topic. If `replicas` is empty, it has one replica, which the controller places.
pub(super) fn create_topic(
    client: &mut JsonClient,
    (name, partitions): &Topic,
    replicas: &[u32],
    configs: &[(&str, &str)],
) -> Result<()> {
    let configs: Value =
        configs.iter().map(|(name, value)| json!({"name": name, "value": value})).collect();
    let mut topic = json!({"name": name, "numPartitions": partitions, "replicationFactor": 1, "configs": configs});
    if !replicas.is_empty() {
        (topic["numPartitions"], topic["replicationFactor"]) = (json!(-1), json!(-1));
        let assignment = |index| json!({"partitionIndex": index, "brokerIds": replicas});
        topic["assignments"] = (0..*partitions).map(assignment).collect();
    }
    client.call(("CreateTopics", 4), &json!({"topics": [topic], "timeoutMs": TIMEOUT_MS})).map(drop)
}

/// Creates a topic, and writes one record to each partition to make sure that it is online.
pub(super) fn create_and_write(
    client: &mut JsonClient,
    topic: &Topic,
    configs: &[(&str, &str)],
) -> Result<()> {
    create_topic(client, topic, &[], configs)?;
    write_all(client, std::slice::from_ref(topic))
}

pub(super) fn delete_topics(client: &mut JsonClient, topics: &[Topic]) -> Result<()> {
    let names: Vec<_> = topics.iter().map(|(name, _)| name).collect();
    client
        .call(("DeleteTopics", 3), &json!({"topicNames": names, "timeoutMs": TIMEOUT_MS}))
        .map(drop)
}

/// Sets a config of a resource, which is given by type and name.
pub(super) fn set_config(
    client: &mut JsonClient,
    resource: (i8, &str),
    key: &str,
    value: &str,
) -> Result<()> {
    let configs = json!([{"name": key, "value": value}]);
    let resource =
        json!({"resourceType": resource.0, "resourceName": resource.1, "configs": configs});
    client.call(("IncrementalAlterConfigs", 0), &json!({"resources": [resource]})).map(drop)
}

/// The log end offset of a partition.
pub(super) fn end_offset(client: &mut JsonClient, topic: &str, partition: u32) -> Result<u64> {
    let topic =
        json!({"name": topic, "partitions": [{"partitionIndex": partition, "timestamp": -1}]});
    let response = client.call(("ListOffsets", 1), &json!({"replicaId": -1, "topics": [topic]}))?;
    response["topics"][0]["partitions"][0]["offset"]
        .as_u64()
        .context("ListOffsets returned no offset")
}

/// Writes one record to each partition, in requests of up to 1,000 partitions. A request that fails is repeated.
pub(super) fn write_all(client: &mut JsonClient, topics: &[Topic]) -> Result<()> {
    let batch = record_batch(now_millis(), -1);
    for (name, partitions) in topics {
        for first in (0..*partitions).step_by(1_000) {
            retry(|| produce(client, name, first..(first + 1_000).min(*partitions), &batch))?;
        }
    }
    Ok(())
}

/// Writes `batch` to each of the partitions with `acks=all`.
pub(super) fn produce(
    client: &mut JsonClient,
    topic: &str,
    partitions: Range<u32>,
    batch: &[u8],
) -> Result<()> {
    const API: (&str, i16) = ("Produce", 3);
    let (count, batch_len) =
        (partitions.end - partitions.start, u32::try_from(batch.len())?.to_be_bytes());
    // A null transactional id and acks=-1, the timeout, and one topic.
    let mut body = [[0xff; 4], TIMEOUT_MS.to_be_bytes(), 1_u32.to_be_bytes()].concat();
    body.extend(u16::try_from(topic.len())?.to_be_bytes());
    body.extend(topic.bytes().chain(count.to_be_bytes()));
    for index in partitions {
        [&index.to_be_bytes(), &batch_len, batch]
            .iter()
            .for_each(|part| body.extend_from_slice(part));
    }
    client.send_bytes(API, &body)?;
    let response = client.receive_bytes(API)?;
    let mut cursor = Cursor(&response);
    cursor.take(4 + 2 + topic.len())?;
    ensure!(
        cursor.number(4)? == i64::from(count),
        "Produce to {topic} returned too few partitions"
    );
    for _ in 0..count {
        let (index, error) = (cursor.number(4)?, cursor.number(2)?);
        ensure!(error == 0, "Produce to {topic}-{index} failed with error code {error}");
        cursor.take(16)?;
    }
    Ok(())
}

/// A batch of one empty record. `producer` is a producer id, or -1.
pub(super) fn record_batch(timestamp: i64, producer: i64) -> Vec<u8> {
    let (timestamp, epoch_and_sequence) =
        (timestamp.to_be_bytes(), [if producer < 0 { 0xff } else { 0 }; 6]);
    let count_and_record = [0, 0, 0, 1, 12, 0, 0, 0, 1, 0, 0];
    let checked = [
        &[0; 6][..],
        &timestamp,
        &timestamp,
        &producer.to_be_bytes(),
        &epoch_and_sequence,
        &count_and_record,
    ]
    .concat();
    // The base offset, the length of the rest, the leader epoch and the magic byte.
    [
        &[0; 8][..],
        &56_u32.to_be_bytes(),
        &[0xff; 4],
        &[2],
        &crc32c(&checked).to_be_bytes(),
        &checked,
    ]
    .concat()
}

fn crc32c(bytes: &[u8]) -> u32 {
    let shift = |crc: u32, _| (crc >> 1) ^ ((crc & 1) * 0x82f6_3b78);
    !bytes.iter().fold(!0, |crc, byte| (0..8).fold(crc ^ u32::from(*byte), shift))
}

pub(super) fn now_millis() -> i64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    since_epoch.as_millis().try_into().unwrap_or(i64::MAX)
}

/// A partition's leader (-1 for none), and its numbers of replicas and of in-sync replicas.
pub(super) type PartitionView = (i64, i64, i64);

/// Requests the metadata of all topics, and counts the partitions that `matches` accepts.
pub(super) fn count_partitions(
    client: &mut JsonClient,
    matches: impl Fn(PartitionView) -> bool,
) -> Result<u32> {
    const API: (&str, i16) = ("Metadata", 1);
    client.send_bytes(API, &[0xff; 4])?;
    let response = client.receive_bytes(API)?;
    let (mut cursor, mut count) = (Cursor(&response), 0);
    for _ in 0..cursor.number(4)? {
        // The broker's id and host, then its port and rack.
        (0..2).try_for_each(|_| cursor.skip_field_and_string(4))?;
    }
    cursor.take(4)?;
    for _ in 0..cursor.number(4)? {
        cursor.skip_field_and_string(2)?;
        cursor.take(1)?;
        for _ in 0..cursor.number(4)? {
            cursor.take(6)?;
            count +=
                u32::from(matches((cursor.number(4)?, cursor.skip_ids()?, cursor.skip_ids()?)));
        }
    }
    Ok(count)
}

/// The unread part of a response.
struct Cursor<'a>(&'a [u8]);

impl<'a> Cursor<'a> {
    fn take(&mut self, len: usize) -> Result<&'a [u8]> {
        self.0.split_off(..len).context("the response is too short")
    }

    /// Reads a signed integer of 2 or 4 bytes.
    fn number(&mut self, len: usize) -> Result<i64> {
        Ok(match *self.take(len)? {
            [a, b] => i16::from_be_bytes([a, b]).into(),
            [a, b, c, d] => i32::from_be_bytes([a, b, c, d]).into(),
            _ => unreachable!("an integer of {len} bytes"),
        })
    }

    fn skip_field_and_string(&mut self, field_len: usize) -> Result<()> {
        self.take(field_len)?;
        let len = self.number(2)?;
        self.take(len.try_into().unwrap_or(0)).map(drop)
    }

    /// Skips an array of broker ids, and returns its length.
    fn skip_ids(&mut self) -> Result<i64> {
        let count = self.number(4)?;
        self.take(4 * usize::try_from(count)?).map(|_| count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batch_has_a_valid_length_and_checksum() {
        assert_eq!(crc32c(b"123456789"), 0xe306_9283);
        let batch = record_batch(1, -1);
        assert_eq!(usize::from(batch[11]), batch.len() - 12);
    }

    #[test]
    fn last_topic_gets_the_remaining_partitions() {
        assert_eq!(topic_layout(5, 3), [("t0".to_owned(), 3), ("t1".to_owned(), 2)]);
    }
}
