//! The messages between the balancer and the brokers, as laid out in `docs/formats/balancer.md`.
//!
//! Heartbeats carry them as opaque bytes, so that encoding and decoding never delay a heartbeat.

use bytes::Bytes;
use ottla_codec::{DecodeError, EncodeError, Message, Reader, Sink, Str, encode_to_bytes, wire};
use ottla_planner::Disk;
use ottla_protocol::BrokerHeartbeatResponse;
use ottla_types::{PartitionIndex, TopicId, Uuid};

use crate::heartbeat::{USAGE_TAG, parse_field, put_opaque_field, take_opaque_field};

/// Position of the tagged field count in all versions: after the throttle time, the error code and three flags.
const TAG_COUNT_POSITION: usize = 4 + 2 + 3;
/// Minimum encoded sizes in bytes.
const PARTITION_LEN: usize = 16 + 4;
const DISK_LEN: usize = 1 + 8 + 8 + 1 + 1 + 1;

/// A BrokerHeartbeat response, with the balancer's request to the broker if there is one.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HeartbeatResponse {
    /// The standard Kafka response.
    pub heartbeat: BrokerHeartbeatResponse,
    /// An encoded request for a disk usage report.
    pub usage_request: Option<Bytes>,
}

/// Asks a broker to put these replicas into these log directories, and then to report its disk usage.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct UsageRequest(pub(super) Vec<((TopicId, PartitionIndex), Str)>);

/// A broker's log directories, each with its logs.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct UsageReport(pub(super) Vec<(Disk, Vec<LogUsage>)>);

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct LogUsage {
    pub(super) partition: (TopicId, PartitionIndex),
    pub(super) bytes: u64,
    pub(super) is_future: bool,
}

impl Message for HeartbeatResponse {
    const NAME: &'static str = BrokerHeartbeatResponse::NAME;
    const VERSIONS: (i16, i16) = BrokerHeartbeatResponse::VERSIONS;

    fn decode(reader: &mut Reader, version: i16) -> Result<Self, DecodeError> {
        let mut tags = reader.clone();
        let mut usage_request = None;
        let heartbeat = BrokerHeartbeatResponse::decode(reader, version)?;
        tags.skip("heartbeat", TAG_COUNT_POSITION)?;
        tags.tags("tags", |tag, field| {
            if tag == USAGE_TAG {
                usage_request = Some(take_opaque_field(field)?);
            }
            Ok(tag == USAGE_TAG)
        })?;
        Ok(Self { heartbeat, usage_request })
    }

    fn encode<S: Sink>(&self, version: i16, sink: &mut S) -> Result<(), EncodeError> {
        let Some(request) = &self.usage_request else {
            return self.heartbeat.encode(version, sink);
        };
        let mut encoded = encode_to_bytes(&self.heartbeat, version)?.to_vec();
        *encoded.get_mut(TAG_COUNT_POSITION).expect("the response has tagged fields") += 1;
        sink.put(&encoded);
        put_opaque_field(sink, USAGE_TAG, request)
    }

    fn throttle_time_ms(&mut self) -> Option<&mut i32> {
        self.heartbeat.throttle_time_ms()
    }
}

impl Message for UsageRequest {
    const NAME: &'static str = "UsageRequest";
    const VERSIONS: (i16, i16) = (0, 0);

    fn decode(reader: &mut Reader, _: i16) -> Result<Self, DecodeError> {
        let placement = |r: &mut Reader| Ok((decode_partition(r)?, r.compact_string("Path")?));
        wire::array(reader, "Placements", true, PARTITION_LEN, placement).map(Self)
    }

    fn encode<S: Sink>(&self, _: i16, sink: &mut S) -> Result<(), EncodeError> {
        wire::put_array(sink, "Placements", true, &self.0, |sink, (partition, path)| {
            encode_partition(sink, *partition);
            wire::put_string(sink, "Path", true, path)
        })
    }
}

impl Message for UsageReport {
    const NAME: &'static str = "UsageReport";
    const VERSIONS: (i16, i16) = (0, 0);

    fn decode(reader: &mut Reader, _: i16) -> Result<Self, DecodeError> {
        let size = |r: &mut Reader, field| {
            parse_field(field, r.i64(field)?, |raw| u64::try_from(raw).ok())
        };
        let log = |r: &mut Reader| {
            Ok(LogUsage {
                partition: decode_partition(r)?,
                bytes: size(r, "Size")?,
                is_future: r.bool("IsFuture")?,
            })
        };
        let disk = |r: &mut Reader| {
            let path = r.compact_string("Path")?;
            let mut disk = Disk::new(path.as_str(), size(r, "TotalBytes")?, size(r, "FreeBytes")?);
            disk.is_cordoned = r.bool("IsCordoned")?;
            disk.is_offline = r.bool("IsOffline")?;
            Ok((disk, wire::array(r, "Logs", true, PARTITION_LEN, log)?))
        };
        wire::array(reader, "Directories", true, DISK_LEN, disk).map(Self)
    }

    fn encode<S: Sink>(&self, _: i16, sink: &mut S) -> Result<(), EncodeError> {
        let size = |bytes: u64| i64::try_from(bytes).unwrap_or(i64::MAX);
        wire::put_array(sink, "Directories", true, &self.0, |sink, (disk, logs)| {
            wire::put_string(sink, "Path", true, &Str::from(disk.path.as_str()))?;
            sink.put_i64(size(disk.total_bytes));
            sink.put_i64(size(disk.free_bytes));
            sink.put(&[disk.is_cordoned.into(), disk.is_offline.into()]);
            wire::put_array(sink, "Logs", true, logs, |sink, log| {
                encode_partition(sink, log.partition);
                sink.put_i64(size(log.bytes));
                sink.put_i8(log.is_future.into());
                Ok(())
            })
        })
    }
}

fn encode_partition<S: Sink>(sink: &mut S, (topic, index): (TopicId, PartitionIndex)) {
    sink.put(&topic.0.bytes());
    sink.put_i32(index.to_wire());
}

fn decode_partition(reader: &mut Reader) -> Result<(TopicId, PartitionIndex), DecodeError> {
    let topic = TopicId(Uuid(reader.array16("TopicId")?));
    Ok((topic, parse_field("Partition", reader.i32("Partition")?, PartitionIndex::from_wire)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_round_trip<M: Message + PartialEq + std::fmt::Debug>(
        message: &M,
        version: i16,
    ) -> Bytes {
        let bytes = encode_to_bytes(message, version).unwrap();
        assert_eq!(M::decode(&mut Reader::new(bytes.clone()), version).unwrap(), *message);
        for len in 0..bytes.len() {
            assert!(
                M::decode(&mut Reader::new(bytes.slice(..len)), version).is_err(),
                "{len} bytes"
            );
        }
        bytes
    }

    #[test]
    fn messages_round_trip_and_standard_decoder_skips_the_request() {
        let partition = (TopicId(Uuid([5; 16])), PartitionIndex(3));
        let mut disk = Disk::new("/data", 100, 40);
        disk.is_cordoned = true;
        check_round_trip(
            &UsageReport(vec![(disk, vec![LogUsage { partition, bytes: 7, is_future: true }])]),
            0,
        );
        let usage_request =
            Some(check_round_trip(&UsageRequest(vec![(partition, "/data".into())]), 0));
        let response = HeartbeatResponse { usage_request, ..Default::default() };
        for version in HeartbeatResponse::VERSIONS.0..=HeartbeatResponse::VERSIONS.1 {
            let mut reader = Reader::new(check_round_trip(&response, version));
            assert_eq!(
                BrokerHeartbeatResponse::decode(&mut reader, version).unwrap(),
                response.heartbeat
            );
            assert!(reader.is_empty());
        }
    }
}
