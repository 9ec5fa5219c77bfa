//! Tests of the producer with oversized and expiring batches.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use ottla_client::{OutgoingRecord, Producer, ProducerOptions};
use ottla_codec::{RecordData, Str};
use ottla_protocol::*;
use ottla_record::{Batches, DecompressLimits};
use ottla_types::ErrorCode;

use super::{decode, default_response, encode, mock_broker_with_port, with_timeout};

/// `max.message.bytes` of the scripted broker.
const MAX_MESSAGE_BYTES: usize = 400;

#[tokio::test]
async fn oversized_batch_is_split_and_only_an_oversized_record_fails() {
    let written = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&written);
    let broker = mock_broker_with_port(|port| {
        move |api, version, body: Bytes| {
            if api != ApiKey::Produce {
                return default_response(port, 1, api, version, body);
            }
            let request: ProduceRequest = decode(version, body);
            let Some(RecordData::Bytes(records)) =
                request.topic_data[0].partition_data[0].records.clone()
            else {
                panic!("no records");
            };
            let mut log = log.lock().unwrap();
            let base_offset = i64::try_from(log.len()).unwrap();
            let is_too_large = MAX_MESSAGE_BYTES < records.len();
            let batch = Batches::new(records).next().unwrap().unwrap();
            let sequence = i64::from(batch.header().base_sequence.unwrap().0);
            // As in Kafka, a batch must have the next sequence number.
            assert_eq!(sequence, base_offset);
            if !is_too_large {
                for record in batch.records(&DecompressLimits::default()).unwrap() {
                    log.push(record.unwrap().value.unwrap().len());
                }
            }
            let error_code = if is_too_large { ErrorCode::MessageTooLarge.code() } else { 0 };
            let partition = produce_response::PartitionProduceResponse {
                error_code,
                base_offset,
                ..Default::default()
            };
            let topic = produce_response::TopicProduceResponse {
                name: Str::from_static("t"),
                partition_responses: [partition].into(),
                ..Default::default()
            };
            encode(&ProduceResponse { responses: [topic].into(), ..Default::default() }, version)
        }
    });
    let mut options = ProducerOptions::default();
    options.linger = Duration::from_millis(50);
    let mut producer = Producer::new(broker.client(), options);
    // The records are identified by their lengths; the fifth one is too large by itself.
    let lengths = [101, 102, 103, 104, 500, 106, 107, 108];
    let mut sent = Vec::new();
    for length in lengths {
        let value = Some(Bytes::from(vec![b'x'; length]));
        sent.push(
            producer.send("t", OutgoingRecord { value, ..Default::default() }).await.unwrap(),
        );
    }
    let mut outcomes = Vec::new();
    for delivery in sent {
        let outcome = with_timeout(delivery).await.unwrap();
        outcomes.push(
            outcome
                .map(|acknowledged| acknowledged.offset.unwrap().0)
                .map_err(|error| error.code().unwrap()),
        );
    }
    let too_large = Err(ErrorCode::MessageTooLarge);
    assert_eq!(outcomes, [Ok(0), Ok(1), Ok(2), Ok(3), too_large, Ok(4), Ok(5), Ok(6)]);
    with_timeout(producer.close()).await;
    assert_eq!(*written.lock().unwrap(), [101, 102, 103, 104, 106, 107, 108]);
}

#[tokio::test]
async fn batches_queued_after_an_expired_batch_fail_with_its_error() {
    let attempts = Arc::new(Mutex::new(Vec::new()));
    let log = Arc::clone(&attempts);
    let broker = mock_broker_with_port(|port| {
        move |api, version, body: Bytes| {
            if api != ApiKey::Produce {
                return default_response(port, 1, api, version, body);
            }
            let request: ProduceRequest = decode(version, body);
            let records = request.topic_data[0].partition_data[0].records.clone();
            let Some(RecordData::Bytes(records)) = records else { panic!("no records") };
            let batch = Batches::new(records).next().unwrap().unwrap();
            let mut records = batch.records(&DecompressLimits::default()).unwrap();
            log.lock().unwrap().push(records.next().unwrap().unwrap().value.unwrap().len());
            let partition = produce_response::PartitionProduceResponse {
                error_code: ErrorCode::KafkaStorageError.code(),
                ..Default::default()
            };
            let topic = produce_response::TopicProduceResponse {
                name: Str::from_static("t"),
                partition_responses: [partition].into(),
                ..Default::default()
            };
            encode(&ProduceResponse { responses: [topic].into(), ..Default::default() }, version)
        }
    });
    let mut options = ProducerOptions::default();
    options.batch_bytes = 1;
    options.delivery_timeout = Duration::from_millis(300);
    let mut producer = Producer::new(broker.client(), options);
    let mut sent = Vec::new();
    for length in [1, 2, 3, 4] {
        let value = Some(Bytes::from(vec![b'x'; length]));
        sent.push(
            producer.send("t", OutgoingRecord { value, ..Default::default() }).await.unwrap(),
        );
    }
    for delivery in sent {
        assert_eq!(
            with_timeout(delivery).await.unwrap().unwrap_err().code(),
            Some(ErrorCode::KafkaStorageError)
        );
    }
    with_timeout(producer.close()).await;
    let attempts = attempts.lock().unwrap();
    assert!(1 < attempts.iter().filter(|length| **length == 1).count(), "{attempts:?}");
    assert!(attempts.is_sorted(), "{attempts:?}");
}
