//! A BrokerHeartbeat request that also reports the state of the broker's logs for leaderless partitions.
//!
//! The reports, used for unclean recovery, are sent in an Ottla-specific tagged field that Kafka controllers and older
//! releases skip. The field is not in the protocol schema, so a request without reports is byte-for-byte identical to
//! Kafka's. See `docs/formats/quorum.md` for the layout. A second such field carries disk usage for the balancer.

use bytes::Bytes;
use ottla_client::Request;
use ottla_codec::{
    Counter, DecodeError, DecodeErrorKind, EncodeError, Message, Reader, Sink, encode_to_bytes,
    wire,
};
use ottla_metadata::controller::{LogCondition, ReplicaLog};
use ottla_node_context::Downgrade;
use ottla_protocol::{ApiKey, BrokerHeartbeatRequest};
use ottla_types::{DirectoryId, LeaderEpoch, Offset, PartitionIndex, TopicId, Uuid};

use crate::quorum::balancer::HeartbeatResponse;

/// A BrokerHeartbeat request together with the broker's log reports.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct HeartbeatWithLogReports {
    /// The standard Kafka request.
    pub heartbeat: BrokerHeartbeatRequest,
    /// End offsets and epochs of the broker's logs for leaderless partitions.
    pub logs: Vec<ReplicaLog>,
    /// An encoded disk usage report, if the balancer has asked for one.
    pub usage: Option<Bytes>,
}

/// Tag of the logs field, far above the tags that Kafka uses. A new layout requires a new tag.
const LOGS_TAG: u32 = 20_000;
/// The same layout, for logs that cannot be opened. Release 0.1.2 would elect a stale replica after such a report.
const UNREADABLE_LOGS_TAG: u32 = 20_003;
/// Tag of the balancer's field, in both the request and the response.
pub(crate) const USAGE_TAG: u32 = 20_001;
/// Position of the tagged field count in all versions: after broker id, epoch, metadata offset and two flags.
const TAG_COUNT_POSITION: usize = 4 + 8 + 8 + 1 + 1;
/// Encoded sizes in bytes: `LOG_LEN` for a log report without its epoch entries, `EPOCH_LEN` for one epoch entry.
const LOG_LEN: usize = 16 + 4 + 4 + 16 + 1 + 8 + 1;
const EPOCH_LEN: usize = 4 + 8;
/// The log conditions, indexed by wire code.
const CONDITIONS: [LogCondition; 3] =
    [LogCondition::Intact, LogCondition::Uncertain, LogCondition::Incomplete];

impl Message for HeartbeatWithLogReports {
    const NAME: &'static str = BrokerHeartbeatRequest::NAME;
    const VERSIONS: (i16, i16) = BrokerHeartbeatRequest::VERSIONS;

    fn decode(reader: &mut Reader, version: i16) -> Result<Self, DecodeError> {
        let mut tags = reader.clone();
        let heartbeat = BrokerHeartbeatRequest::decode(reader, version)?;
        let mut logs = Vec::new();
        let mut usage = None;
        tags.skip("heartbeat", TAG_COUNT_POSITION)?;
        tags.tags("tags", |tag, field| {
            if tag == LOGS_TAG || tag == UNREADABLE_LOGS_TAG {
                let reports: Vec<_> = wire::array(field, "Logs", true, LOG_LEN, decode_log_report)?;
                logs.extend(reports);
            } else if tag == USAGE_TAG {
                usage = Some(take_opaque_field(field)?);
            }
            Ok(matches!(tag, LOGS_TAG | USAGE_TAG | UNREADABLE_LOGS_TAG))
        })?;
        Ok(Self { heartbeat, logs, usage })
    }

    fn encode<S: Sink>(&self, version: i16, sink: &mut S) -> Result<(), EncodeError> {
        let (unreadable, readable): (Vec<_>, Vec<_>) =
            self.logs.iter().cloned().partition(|log| log.directory == DirectoryId::LOST);
        let own_fields = u8::from(!readable.is_empty())
            + u8::from(!unreadable.is_empty())
            + u8::from(self.usage.is_some());
        if own_fields == 0 {
            return self.heartbeat.encode(version, sink);
        }
        let mut encoded = encode_to_bytes(&self.heartbeat, version)?.to_vec();
        // Kafka defines only two tagged fields, so their count still fits in one byte.
        *encoded.get_mut(TAG_COUNT_POSITION).expect("the request has tagged fields") += own_fields;
        sink.put(&encoded);

        put_log_reports(sink, LOGS_TAG, &readable)?;
        self.usage.iter().try_for_each(|usage| put_opaque_field(sink, USAGE_TAG, usage))?;
        put_log_reports(sink, UNREADABLE_LOGS_TAG, &unreadable)
    }
}

fn put_log_reports<S: Sink>(
    sink: &mut S,
    tag: u32,
    logs: &[ReplicaLog],
) -> Result<(), EncodeError> {
    if logs.is_empty() {
        return Ok(());
    }

    let mut size = Counter::default();
    wire::put_array(&mut size, "Logs", true, logs, encode_log_report)?;
    wire::put_tag(sink, "Logs", tag, size)?;
    wire::put_array(sink, "Logs", true, logs, encode_log_report)
}

impl Request for HeartbeatWithLogReports {
    type Response = HeartbeatResponse;
    const API: ApiKey = ApiKey::BrokerHeartbeat;
}

impl Downgrade for HeartbeatWithLogReports {
    fn downgrade(&self, version: i16) -> Option<Self> {
        self.heartbeat.downgrade(version).map(|heartbeat| Self { heartbeat, ..self.clone() })
    }
}

pub(crate) fn put_opaque_field<S: Sink>(
    sink: &mut S,
    tag: u32,
    value: &[u8],
) -> Result<(), EncodeError> {
    let mut size = Counter::default();
    size.put(value);
    wire::put_tag(sink, "Usage", tag, size)?;
    sink.put(value);
    Ok(())
}

pub(crate) fn take_opaque_field(field: &mut Reader) -> Result<Bytes, DecodeError> {
    // Copied, so that the value does not keep the connection's buffer alive.
    Ok(Bytes::copy_from_slice(&field.bytes_exact("Usage", field.remaining())?))
}

fn encode_log_report<S: Sink>(sink: &mut S, log: &ReplicaLog) -> Result<(), EncodeError> {
    sink.put(&log.topic.0.bytes());
    sink.put_i32(log.partition.to_wire());
    sink.put_i32(log.leader_epoch.to_wire());
    sink.put(&log.directory.0.bytes());
    let condition = (0..).zip(CONDITIONS).find(|(_, condition)| *condition == log.condition);
    sink.put_i8(condition.map_or(-1, |(code, _)| code));
    sink.put_i64(log.end.to_wire());
    wire::put_array(sink, "Epochs", true, &log.epochs, |sink, (epoch, end)| {
        sink.put_i32(epoch.to_wire());
        sink.put_i64(end.to_wire());
        Ok(())
    })
}

fn decode_log_report(reader: &mut Reader) -> Result<ReplicaLog, DecodeError> {
    let topic = TopicId(Uuid(reader.array16("TopicId")?));
    let partition = parse_field("Partition", reader.i32("Partition")?, PartitionIndex::from_wire)?;
    let epoch = parse_field("LeaderEpoch", reader.i32("LeaderEpoch")?, LeaderEpoch::from_wire)?;
    let directory = DirectoryId(Uuid(reader.array16("Directory")?));
    let mut log = ReplicaLog::new(topic, partition, epoch, directory);
    let condition = |code: u8| CONDITIONS.get(usize::from(code)).copied();
    log.condition = parse_field("Condition", reader.u8("Condition")?, condition)?;
    log.end = parse_field("EndOffset", reader.i64("EndOffset")?, Offset::from_wire)?;
    log.epochs = wire::array(reader, "Epochs", true, EPOCH_LEN, |reader| {
        let epoch = parse_field("Epoch", reader.i32("Epoch")?, LeaderEpoch::from_wire)?;
        Ok((epoch, parse_field("EndOffset", reader.i64("EndOffset")?, Offset::from_wire)?))
    })?;
    Ok(log)
}

pub(crate) fn parse_field<R: Copy + Into<i64>, T>(
    field: &'static str,
    raw: R,
    parse: impl Fn(R) -> Option<T>,
) -> Result<T, DecodeError> {
    parse(raw).ok_or_else(|| DecodeError { field, kind: DecodeErrorKind::InvalidValue(raw.into()) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logs_round_trip_and_standard_decoder_skips_them() {
        let id = Uuid([5; 16]);
        let mut log =
            ReplicaLog::new(TopicId(id), PartitionIndex(3), LeaderEpoch(9), DirectoryId(id));
        (log.condition, log.end) = (LogCondition::Incomplete, Offset(70));
        log.epochs = vec![(LeaderEpoch(8), Offset(70)), (LeaderEpoch(2), Offset(11))];
        let heartbeat = BrokerHeartbeatRequest {
            offline_log_dirs: vec![id],
            cordoned_log_dirs: Some(Vec::new()),
            ..Default::default()
        };
        let newest = HeartbeatWithLogReports {
            heartbeat,
            logs: vec![log],
            usage: Some(Bytes::from_static(b"usage")),
        };
        let (oldest, latest) = HeartbeatWithLogReports::VERSIONS;
        for version in oldest..=latest {
            let sent = newest.downgrade(version).unwrap_or_else(|| newest.clone());
            let bytes = encode_to_bytes(&sent, version).unwrap();
            let mut reader = Reader::new(bytes.clone());
            assert_eq!(
                BrokerHeartbeatRequest::decode(&mut reader, version).unwrap(),
                sent.heartbeat
            );
            assert!(reader.is_empty());
            assert_eq!(
                HeartbeatWithLogReports::decode(&mut Reader::new(bytes), version).unwrap(),
                sent
            );
        }
    }

    #[test]
    fn unreadable_log_is_not_in_the_field_that_older_controllers_read() {
        let log = ReplicaLog::new(
            TopicId::default(),
            PartitionIndex(0),
            LeaderEpoch(1),
            DirectoryId::LOST,
        );
        let sent = HeartbeatWithLogReports { logs: vec![log], ..Default::default() };
        let mut reader = Reader::new(encode_to_bytes(&sent, 1).unwrap());
        assert_eq!(HeartbeatWithLogReports::decode(&mut reader.clone(), 1).unwrap(), sent);

        reader.skip("heartbeat", TAG_COUNT_POSITION).unwrap();
        assert_eq!(reader.uvarint("count").unwrap(), 1);
        assert_eq!(reader.uvarint("tag").unwrap(), 20_003);
    }
}
