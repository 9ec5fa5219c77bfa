//! Sends mutation-fuzzed frames over the socket and opens connections that make no progress. The broker must not crash,
//! must keep its memory bounded, and must keep serving a well-behaved client.
//!
//! `cargo xtask fuzz` sends 100,000 frames.
#![allow(clippy::indexing_slicing, reason = "random indexes are always below the length")]

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::{
    RawClient, WellBehavedClient, encode_frame, repetitions, stalled_connections,
};
use ottla_protocol::{ApiKey, ApiVersionsRequest, ApiVersionsResponse};
use ottla_testkit::wire::MessageVersion;
use ottla_testkit::{Node, NodeKind, NodeOptions, Random, ReplayHint, seed};

/// The maximum growth in resident memory that these frames may cause.
const MAX_MEMORY_GROWTH: u64 = 64 << 20;

/// How long to wait for a response. Requests that take longer, such as long-polling fetches, are abandoned.
const RESPONSE_TIMEOUT: Duration = Duration::from_millis(20);

/// APIs that are never sent, because even a valid request could take the node out of service.
const FATAL_APIS: [ApiKey; 4] = [
    ApiKey::UnregisterBroker,
    ApiKey::UpdateFeatures,
    ApiKey::AddRaftVoter,
    ApiKey::RemoveRaftVoter,
];

const SCHEMA_TABLE: &str = include_str!("../../../protocol/schemas/rpc.schema");

#[test]
fn mutated_frames_cause_no_crash_or_memory_growth() -> Result<()> {
    if NodeKind::under_test() == NodeKind::Kafka {
        // A JVM's heap hides memory growth, and Kafka's robustness is not under test.
        return Ok(());
    }
    let frames = repetitions("OTTLA_FRAMES", 5000);
    let seed = seed(0x0066_7265_6173);
    let _replay =
        ReplayHint::new(format!("cargo xtask fuzz --frames {frames} --cases 0 --seed {seed}"));
    let mut random = Random::new(seed);
    let mut node = Node::start(NodeKind::Ottla, NodeOptions::default())?;
    let mut well_behaved = WellBehavedClient::start(&node)?;
    let messages = supported_requests(&mut well_behaved.client)?;
    // Warm up with ordinary requests, so that only growth caused by hostile frames is measured.
    for round in 0..50 {
        well_behaved.produce_and_fetch(round)?;
    }
    let before = node.usage()?.resident;
    let (mut sent, mut response_count) = (0, 0);
    let mut round = 50;
    while sent < frames {
        let batch_size = 1 + random.below(4);
        let mut bytes = Vec::new();
        for _ in 0..batch_size {
            bytes.extend(hostile_frame(&messages, &mut random)?);
        }
        let client = RawClient::connect(node.bootstrap())
            .context("the broker no longer accepts connections")?;
        response_count += client.send_bytes(&bytes, RESPONSE_TIMEOUT);
        sent += u32::try_from(batch_size)?;
        if random.once_in(50) {
            ensure!(
                node.process()?.exit_status().is_none(),
                "the broker exited after {sent} frames\n{}",
                node.output_tail()
            );
            well_behaved
                .produce_and_fetch(round)
                .with_context(|| format!("after {sent} frames\n{}", node.output_tail()))?;
            round += 1;
        }
    }
    well_behaved.produce_and_fetch(round).with_context(|| node.output_tail())?;
    let after = node.usage()?.resident;
    println!(
        "{sent} frames, {response_count} responses: resident {} KiB before, {} KiB after",
        before >> 10,
        after >> 10
    );
    // Require that some frames get a response. Otherwise the fuzzing would exercise only the first validation steps.
    ensure!(response_count > sent / 10, "only {response_count} of {sent} frames got a response");
    ensure!(
        after.saturating_sub(before) <= MAX_MEMORY_GROWTH,
        "resident memory grew from {before} to {after} bytes"
    );
    let output = node.process()?.output();
    ensure!(!output.contains("panicked"), "{}", node.output_tail());
    node.stop()?;
    Ok(())
}

/// Opens 1,000 stalled and 1,000 half-open connections, whose requests together exceed `queued.max.request.bytes`.
#[test]
fn stuck_connections_use_bounded_memory_and_block_no_clients() -> Result<()> {
    if NodeKind::under_test() == NodeKind::Kafka {
        return Ok(());
    }
    let options = NodeOptions::default()
        .with_property("queued.max.request.bytes", "8388608")
        .with_property("socket.request.max.bytes", "2097152");
    let mut node = Node::start(NodeKind::Ottla, options)?;
    let mut well_behaved = WellBehavedClient::start(&node)?;
    well_behaved.produce_records(32, 1_000_000)?;
    well_behaved.produce_and_fetch(0)?;
    let before = node.usage()?.resident;
    let stalled = stalled_connections::connect_stalled(node.bootstrap(), "honest", 1000)?;
    let half_open = stalled_connections::connect_half_open(node.bootstrap(), 1000)?;
    for round in 1..=50 {
        well_behaved.produce_and_fetch(round).with_context(|| node.output_tail())?;
    }
    // A new client is served as well.
    let mut late = WellBehavedClient { client: RawClient::connect(node.bootstrap())? };
    late.produce_and_fetch(51).with_context(|| node.output_tail())?;
    let after = node.usage()?.resident;
    ensure!(
        after.saturating_sub(before) <= MAX_MEMORY_GROWTH,
        "resident memory grew from {before} to {after} bytes"
    );
    drop((stalled, half_open));
    well_behaved.produce_and_fetch(52)?;
    node.stop()?;
    Ok(())
}

/// Returns the request types that the broker supports. It rejects all others without decoding them.
fn supported_requests(client: &mut RawClient) -> Result<Vec<ottla_schema::Message>> {
    let request = ApiVersionsRequest::default();
    let response: ApiVersionsResponse = client.call(ApiKey::ApiVersions, 0, &request)?;
    let keys: Vec<i16> = response.api_keys.iter().map(|a| a.api_key).collect();
    let mut messages = ottla_schema::parse(SCHEMA_TABLE)?;
    messages.retain(|m| m.kind == "request" && m.key.is_some_and(|k| keys.contains(&k)));
    ensure!(messages.len() > 30, "{keys:?}");
    Ok(messages)
}

/// Generates a valid request with a few random mutations, or random bytes.
fn hostile_frame(requests: &[ottla_schema::Message], random: &mut Random) -> Result<Vec<u8>> {
    let message = random.choose(requests);
    let api = message.key.and_then(ApiKey::from_key).context("the request has no API key")?;
    if random.once_in(30) || FATAL_APIS.contains(&api) {
        let len = random.index(300);
        return Ok(random.bytes(len));
    }
    let versions: Vec<i16> = (0..=20).filter(|v| message.versions.contains(*v)).collect();
    let version = *random.choose(&versions);
    let shape = MessageVersion { message, version };
    let body = shape.encode(&shape.random_value(random));
    let mut frame = encode_frame(api, version, 1, &body)?;
    for _ in 0..random.below(3) {
        mutate(&mut frame, random);
    }
    Ok(frame)
}

fn mutate(frame: &mut Vec<u8>, random: &mut Random) {
    if frame.is_empty() {
        return;
    }
    let at = random.index(frame.len());
    match random.below(7) {
        0 => frame[at] ^= 1 << random.below(8),
        1 => frame[at] = *random.choose(&[0, 1, 0x7f, 0x80, 0xff]),
        2 => frame.truncate(at),
        3 => drop(frame.splice(at..at, [0xff; 4])),
        4 => drop(frame.drain(at..(at + 4).min(frame.len()))),
        // Change the length, the API key or the version.
        5 => frame[at.min(7)] = *random.choose(&[0, 1, 0x7f, 0xff]),
        // Write `i32::MAX`, a count too large for any frame.
        _ => drop(frame.splice(at..(at + 4).min(frame.len()), [0x7f, 0xff, 0xff, 0xff])),
    }
}
