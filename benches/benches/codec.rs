//! Benchmarks of the hot-path messages: decoding Produce and Fetch requests, and encoding a Fetch response.

#![allow(clippy::unwrap_used, reason = "a benchmark should panic if its setup fails")]
#![allow(missing_docs, reason = "criterion's macros generate public items")]

use std::hint::black_box;

use criterion::{Criterion, criterion_group, criterion_main};
use ottla_benches::batch;
use ottla_codec::{RecordData, Str, decode_exact, encode_to_bytes, encode_to_parts};
use ottla_protocol::fetch_request::{FetchPartition, FetchRequest, FetchTopic};
use ottla_protocol::fetch_response::{FetchResponse, FetchableTopicResponse, PartitionData};
use ottla_protocol::produce_request::{PartitionProduceData, ProduceRequest, TopicProduceData};

const PRODUCE_VERSION: i16 = 12;
const FETCH_VERSION: i16 = 12;

fn bench_decode(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("codec decode");
    let request = ProduceRequest {
        acks: 1,
        topic_data: [TopicProduceData {
            name: Str::from("orders"),
            partition_data: [PartitionProduceData {
                index: 0,
                records: Some(RecordData::from(batch(16, 1024))),
            }]
            .into(),
            ..TopicProduceData::default()
        }]
        .into(),
        ..ProduceRequest::default()
    };
    let frame = encode_to_bytes(&request, PRODUCE_VERSION).unwrap();
    group.bench_function("produce, one batch of 16 KiB", |bencher| {
        bencher.iter(|| decode_exact::<ProduceRequest>(frame.clone(), PRODUCE_VERSION).unwrap());
    });
    let request = FetchRequest {
        topics: [FetchTopic {
            topic: Str::from("orders"),
            partitions: (0..100)
                .map(|partition| FetchPartition { partition, ..FetchPartition::default() })
                .collect(),
            ..FetchTopic::default()
        }]
        .into(),
        ..FetchRequest::default()
    };
    let frame = encode_to_bytes(&request, FETCH_VERSION).unwrap();
    group.bench_function("fetch, 100 partitions", |bencher| {
        bencher.iter(|| decode_exact::<FetchRequest>(frame.clone(), FETCH_VERSION).unwrap());
    });
    group.finish();
}

fn bench_encode(criterion: &mut Criterion) {
    let mut group = criterion.benchmark_group("codec encode");
    let response = FetchResponse {
        responses: [FetchableTopicResponse {
            topic: Str::from("orders"),
            partitions: [PartitionData {
                records: Some(RecordData::from(batch(1000, 1024))),
                ..PartitionData::default()
            }]
            .into(),
            ..FetchableTopicResponse::default()
        }]
        .into(),
        ..FetchResponse::default()
    };
    // The encoding time must not depend on the size of the records, because they are not copied.
    group.bench_function("fetch, one batch of 1 MiB", |bencher| {
        bencher.iter(|| black_box(encode_to_parts(&response, FETCH_VERSION).unwrap()));
    });
    group.finish();
}

criterion_group!(benches, bench_decode, bench_encode);
criterion_main!(benches);
