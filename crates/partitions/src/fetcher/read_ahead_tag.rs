//! The wire format of read-ahead positions: a tagged field in the header of a Fetch request, which Kafka and older
//! Ottla releases ignore (KIP-482). See `docs/decisions/follower-read-ahead.md`.

use std::collections::HashMap;
use std::time::Duration;

use bytes::Bytes;
use ottla_client::{ClientError, Connection};
use ottla_codec::{DecodeError, EncodeError, Message, Parts, Reader, Sink, Str, Writer};
use ottla_node_context::Downgrade;
use ottla_protocol::{ApiKey, FetchRequest, FetchResponse, RequestHeader, ResponseHeader};
use ottla_replica::Position;
use ottla_types::{LeaderEpoch, TopicId, Uuid};

use super::Key;
use crate::changed_partitions::{PartitionKey, TopicKey};

/// Far above the tags that Kafka uses. A new layout requires a new tag.
const TAG: u32 = 20_002;
/// Topic id 16, partition 4, offset 8, last epoch 4.
const ENTRY_BYTES: usize = 32;
/// After the API key, the version and the correlation id.
const CLIENT_ID_POSITION: usize = 8;
/// The first version of the request header with tagged fields.
const FLEXIBLE_HEADER_VERSION: i16 = 2;

/// The positions from which a follower wants records, for the partitions whose fetch offset is before its log end.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ReadAheadPositions(HashMap<(TopicId, i32), (i64, i32)>);

impl ReadAheadPositions {
    /// The undecoded tagged fields of a Fetch request's header, which takes the first `header_len` bytes of `frame`.
    /// `None` if there are none.
    pub fn header_tags(frame: &Bytes, header_len: usize) -> Option<Bytes> {
        let client_id_len = i16::from_be_bytes(*frame.get(CLIENT_ID_POSITION..)?.first_chunk()?);
        let tags_at = CLIENT_ID_POSITION + 2 + usize::try_from(client_id_len).unwrap_or(0);
        // An empty list of tagged fields takes one byte.
        (tags_at + 1 < header_len).then(|| frame.slice(tags_at..header_len))
    }

    /// Decodes the positions from [`Self::header_tags`]. They take memory, so authorize the sender first.
    ///
    /// # Errors
    /// Fails if the tagged field is malformed.
    pub fn from_header_tags(tags: Bytes) -> Result<Self, DecodeError> {
        let mut positions = Self::default();
        Reader::new(tags).tags("tags", |tag, field| {
            if tag == TAG {
                positions = Self::decode(field)?;
            }
            Ok(tag == TAG)
        })?;
        Ok(positions)
    }

    fn decode(field: &mut Reader) -> Result<Self, DecodeError> {
        let count = field.compact_array_len("ReadAhead", ENTRY_BYTES)?;
        // A hash table may be less than half full.
        field.charge("ReadAhead", count.saturating_mul(3 * ENTRY_BYTES))?;
        let entries = (0..count).map(|_| {
            let key = (TopicId(Uuid(field.array16("TopicId")?)), field.i32("Partition")?);
            Ok((key, (field.i64("ReadOffset")?, field.i32("LastFetchedEpoch")?)))
        });
        entries.collect::<Result<_, _>>().map(Self)
    }

    /// The offset to read a partition from, and the epoch of the record before it, as wire values.
    pub fn get(&self, (topic, partition): &PartitionKey) -> Option<(i64, i32)> {
        let TopicKey::Id(topic) = topic else { return None };
        self.0.get(&(*topic, *partition)).copied()
    }
}

/// Sends a Fetch request with read-ahead positions.
pub(super) async fn send(
    connection: &Connection,
    client_id: &Str,
    timeout: Duration,
    request: &FetchRequest,
    positions: &[(Key, Position)],
) -> Result<FetchResponse, ClientError> {
    let version = connection.version_of::<FetchRequest>(i16::MAX)?;
    let downgraded = request.downgrade(version);
    let encode = |correlation_id| {
        let header = RequestHeader {
            request_api_key: ApiKey::Fetch.key(),
            request_api_version: version,
            correlation_id,
            client_id: Some(client_id.clone()),
        };
        encode(&header, positions, downgraded.as_ref().unwrap_or(request))
    };

    let mut frame = Reader::new(connection.outbound().call(timeout, encode).await?);
    ResponseHeader::decode(&mut frame, ApiKey::Fetch.response_header_version(version))
        .and_then(|_| FetchResponse::decode(&mut frame, version))
        .map_err(|source| ClientError::Malformed {
            peer: connection.address().clone(),
            api: ApiKey::Fetch.name(),
            source,
        })
}

fn encode(
    header: &RequestHeader,
    positions: &[(Key, Position)],
    request: &FetchRequest,
) -> Result<Parts, EncodeError> {
    let version = header.request_api_version;
    let mut field = Writer::with_capacity((positions.len() + 1) * ENTRY_BYTES);
    field.put_compact_len("ReadAhead", Some(positions.len()))?;
    for ((topic, partition), position) in positions {
        field.put(&topic.0.0);
        field.put_i32(partition.to_wire());
        field.put_i64(position.offset.to_wire());
        field.put_i32(LeaderEpoch::option_to_wire(position.last_epoch));
    }
    let field = field.into_bytes();
    let mut frame = Writer::with_capacity(field.len() + request.encoded_len(version)?);
    // The flexible header is the previous version followed by the tagged fields.
    header.encode(FLEXIBLE_HEADER_VERSION - 1, &mut frame)?;
    if ApiKey::Fetch.request_header_version(version) >= FLEXIBLE_HEADER_VERSION {
        frame.put_uvarint(1);
        frame.put_uvarint(TAG);
        frame.put_base128(field.len() as u64);
        frame.put(&field);
    }
    request.encode(version, &mut frame)?;
    Ok(frame.into_parts())
}

#[cfg(test)]
mod tests {
    use ottla_codec::Part;
    use ottla_types::{Offset, PartitionIndex};

    use super::*;

    const TOPIC: TopicId = TopicId(Uuid([7; 16]));

    fn frame() -> Vec<u8> {
        let header = RequestHeader {
            request_api_key: ApiKey::Fetch.key(),
            request_api_version: 17,
            correlation_id: 1,
            client_id: Some(Str::from_static("fetcher")),
        };
        let position = Position {
            leader_epoch: LeaderEpoch(4),
            offset: Offset(42),
            last_epoch: Some(LeaderEpoch(3)),
            log_start: Offset::ZERO,
        };
        let request = FetchRequest { session_id: 5, ..FetchRequest::default() };
        let parts = encode(&header, &[((TOPIC, PartitionIndex(2)), position)], &request).unwrap();
        let bytes = |part| match part {
            Part::Bytes(bytes) => bytes,
            other => panic!("unexpected part {other:?}"),
        };
        parts.into_iter().flat_map(bytes).collect()
    }

    fn decode(frame: Vec<u8>) -> Result<Option<ReadAheadPositions>, DecodeError> {
        let frame = Bytes::from(frame);
        let mut reader = Reader::new(frame.clone());
        RequestHeader::decode(&mut reader, FLEXIBLE_HEADER_VERSION)?;
        let header_len = reader.position();
        // A reader that does not know the tag still finds the body.
        assert_eq!(FetchRequest::decode(&mut reader, 17)?.session_id, 5);
        ReadAheadPositions::header_tags(&frame, header_len)
            .map(ReadAheadPositions::from_header_tags)
            .transpose()
    }

    #[test]
    fn positions_round_trip() {
        let positions = decode(frame()).unwrap().unwrap();
        assert_eq!(positions.get(&(TopicKey::Id(TOPIC), 2)), Some((42, 3)));
        assert_eq!(positions.get(&(TopicKey::Id(TOPIC), 3)), None);
    }

    #[test]
    fn client_id_need_not_be_utf8() {
        let mut frame = frame();
        frame[CLIENT_ID_POSITION + 2] = 0xff;
        assert_eq!(decode(frame).unwrap().unwrap().get(&(TopicKey::Id(TOPIC), 2)), Some((42, 3)));
    }

    #[test]
    fn wrong_entry_count_is_rejected() {
        // After the client id come the number of tags, the tag and the field's length.
        let count_at = CLIENT_ID_POSITION + 2 + "fetcher".len() + 1 + 3 + 1;
        for count in [0, 1, 3, 127] {
            let mut frame = frame();
            assert_eq!(std::mem::replace(&mut frame[count_at], count), 2);
            assert!(decode(frame).is_err(), "{count}");
        }
    }
}
