//! Connections: version negotiation, advertised addresses, IPv4 and IPv6, idle timeouts and response ordering.

use std::io::Read as _;
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_codec::decode_exact;
use ottla_conformance::script::ScriptRunner;
use ottla_conformance::{RawClient, encode_frame};
use ottla_protocol::{ApiKey, ApiVersionsRequest, ApiVersionsResponse};
use ottla_testkit::{Node, NodeKind, NodeOptions, report_skip};
use serde_json::{Value as Json, json};

use super::{Fixture, TIMEOUT, send_script};

/// A client that is newer than the broker first sends an unsupported version. The response uses version 0 and contains
/// UNSUPPORTED_VERSION and the supported versions, and the connection stays open.
#[test]
fn api_versions_responds_to_any_version() -> Result<()> {
    let fixture = Fixture::start()?;
    let mut client = RawClient::connect(fixture.node.bootstrap())?;
    for version in [6, 99, i16::MAX] {
        let body = client.exchange(ApiKey::ApiVersions, version, b"\x01\x02\x03")?;
        let response: ApiVersionsResponse = decode_exact(body, 0)?;
        ensure!(response.error_code == 35, "version {version}: {response:?}");
        let range = response
            .api_keys
            .iter()
            .find(|api| api.api_key == 18)
            .context("ApiVersions is not listed")?;
        ensure!((range.min_version, range.max_version >= 4) == (0, true), "{range:?}");
    }
    let request = ApiVersionsRequest {
        client_software_name: "habits".into(),
        client_software_version: "1".into(),
        ..ApiVersionsRequest::default()
    };
    // The response header has no tagged fields even though the body does, so that old clients can parse it.
    let response: ApiVersionsResponse = client.call(ApiKey::ApiVersions, 3, &request)?;
    ensure!(response.error_code == 0 && response.api_keys.len() > 30, "{response:?}");
    Ok(())
}

fn supported_apis(fixture: &mut Fixture) -> Result<Vec<Json>> {
    let response = fixture.send("ApiVersions 0")?;
    response["apiKeys"].as_array().cloned().context("keys")
}

fn version_range(keys: &[Json], key: i64) -> Option<(i64, i64)> {
    let found = keys.iter().find(|api| api["apiKey"] == json!(key))?;
    Some((found["minVersion"].as_i64()?, found["maxVersion"].as_i64()?))
}

/// librdkafka before 2.11.1 compresses only if the broker lists Produce version 0 (KAFKA-18659).
#[test]
fn produce_is_listed_from_version_0() -> Result<()> {
    let mut fixture = Fixture::start()?;
    let keys = supported_apis(&mut fixture)?;
    ensure!(version_range(&keys, 0) == Some((0, 13)), "{:?}", version_range(&keys, 0));
    // The other versions that KIP-896 removed are not listed.
    ensure!(
        version_range(&keys, 1).is_some_and(|(low, _)| low == 4),
        "{:?}",
        version_range(&keys, 1)
    );
    Ok(())
}

/// Clients with a configured Kafka version (sarama, kafka-go) skip ApiVersions and send old request versions at once.
#[test]
fn a_client_that_does_not_negotiate_is_served() -> Result<()> {
    let mut fixture = Fixture::start()?;
    fixture.create_topic("t", 1, "")?;
    // The requests that sarama sends for Kafka 2.1, each as the first request on a connection.
    let requests = [
        r#"Metadata 5 {"topics": [{"name": "t"}]}"#,
        r#"Produce 7 {"acks": -1, "timeoutMs": 20000, "topicData": [{"name": "t", "partitionData": [{"index": 0, "records": "batch:count=2"}]}]}"#,
        r#"Fetch 10 {"maxWaitMs": 0, "minBytes": 1, "maxBytes": 1000, "topics": [{"topic": "t", "partitions": [{"partition": 0, "fetchOffset": 0, "partitionMaxBytes": 1000}]}]}"#,
        r#"ListOffsets 1 {"replicaId": -1, "topics": [{"name": "t", "partitions": [{"partitionIndex": 0, "timestamp": -1}]}]}"#,
        r#"FindCoordinator 1 {"key": "g", "keyType": 0}"#,
        r#"InitProducerId 1 {"transactionalId": null, "transactionTimeoutMs": 60000}"#,
        r#"DescribeConfigs 1 {"resources": [{"resourceType": 2, "resourceName": "t"}]}"#,
        r#"ListGroups 1 {}"#,
    ];
    for request in requests {
        send_script(&mut ScriptRunner::connect(&fixture.node)?, request)
            .with_context(|| request.to_string())?;
    }
    // Replace the `w` in the client id `raw` with an ISO 8859-1 umlaut, which is not valid UTF-8.
    let frame = encode_frame(ApiKey::ListGroups, 1, 1, &[])?;
    let frame: Vec<u8> = frame.into_iter().map(|b| if b == b'w' { 0xfc } else { b }).collect();
    ensure!(frame.contains(&0xfc), "the client id has no `w` to replace");
    let response_count = RawClient::connect(fixture.node.bootstrap())?.send_bytes(&frame, TIMEOUT);
    ensure!(response_count == 1, "the request got no response");
    Ok(())
}

/// Clients push metrics to brokers that advertise the telemetry APIs, keys 71 and 72 (KIP-714). Ottla advertises them
/// by default, Kafka only with a receiver plugin.
#[test]
fn telemetry_is_advertised_only_with_a_receiver() -> Result<()> {
    let mut fixture = Fixture::start()?;
    let keys = supported_apis(&mut fixture)?;
    let has_receiver = NodeKind::under_test() != NodeKind::Kafka;
    ensure!(
        [71, 72].iter().all(|key| version_range(&keys, *key).is_some() == has_receiver),
        "{keys:?}"
    );
    Ok(())
}

#[test]
fn an_idle_connection_is_closed_and_a_busy_one_is_not() -> Result<()> {
    let fixture = Fixture::start_with(
        NodeOptions::default().with_property("connections.max.idle.ms", "3000"),
    )?;
    let mut idle = TcpStream::connect(fixture.node.bootstrap())?;
    idle.set_read_timeout(Some(Duration::from_millis(200)))?;
    let mut busy = ScriptRunner::connect(&fixture.node)?;
    let closed = ottla_testkit::wait_until("the idle connection to be closed", TIMEOUT, || {
        assert!(send_script(&mut busy, "ApiVersions 0").is_ok(), "{}", fixture.node.output_tail());
        matches!(idle.read(&mut [0; 1]), Ok(0))
    });
    closed.with_context(|| fixture.node.output_tail())
}

/// Responses contain the advertised address, not the bind address.
#[test]
fn clients_are_sent_to_the_advertised_address() -> Result<()> {
    let advertised = "PLAINTEXT://kafka.example:12345";
    let mut fixture = Fixture::start_with(
        NodeOptions::default().with_property("advertised.listeners", advertised),
    )?;
    let expected = json!(["kafka.example", 12345]);
    let metadata = fixture.send("Metadata 12 {}")?;
    let host_and_port = |broker: &Json| json!([broker["host"], broker["port"]]);
    ensure!(host_and_port(&metadata["brokers"][0]) == expected, "{metadata}");
    let cluster = fixture.send("DescribeCluster 1 {}")?;
    ensure!(host_and_port(&cluster["brokers"][0]) == expected, "{cluster}");
    let found = fixture.send(
        "FindCoordinator 4 {\"keyType\": 0, \"coordinatorKeys\": [\"g\"]}\n  until coordinators[0].errorCode = 0",
    )?;
    ensure!(host_and_port(&found["coordinators"][0]) == expected, "{found}");
    Ok(())
}

/// librdkafka first tries ::1 for `localhost`.
#[test]
fn localhost_is_served_over_ipv4_and_ipv6() -> Result<()> {
    // Skip Kafka, which binds only the first address that `localhost` resolves to.
    if NodeKind::under_test() == NodeKind::Ottla {
        check_ipv4_and_ipv6("localhost")
    } else {
        Ok(())
    }
}

#[test]
fn wildcard_is_served_over_ipv4_and_ipv6() -> Result<()> {
    check_ipv4_and_ipv6("")?;
    check_ipv4_and_ipv6("0.0.0.0")
}

fn check_ipv4_and_ipv6(host: &str) -> Result<()> {
    if TcpListener::bind("[::1]:0").is_err() {
        report_skip("check_ipv4_and_ipv6", "IPv6", "this machine has no ::1");
        return Ok(());
    }
    let mut node = Node::prepare(NodeOptions::default())?;
    let file = node.properties_file();
    let original = std::fs::read_to_string(&file)?;
    let modified = original
        .replace("\nlisteners=PLAINTEXT://127.0.0.1:", &format!("\nlisteners=PLAINTEXT://{host}:"));
    ensure!(original != modified, "{original}");
    std::fs::write(&file, modified)?;
    node.format(NodeKind::under_test())?;
    node.start_as(NodeKind::under_test())?;
    let port = node.bootstrap().rsplit(':').next().context("port")?.to_string();
    for address in ["127.0.0.1", "[::1]"] {
        let mut client = RawClient::connect(&format!("{address}:{port}"))?;
        let body = client.exchange(ApiKey::ApiVersions, 0, b"");
        body.with_context(|| format!("{host} at {address}"))?;
    }
    Ok(())
}

#[test]
fn responses_arrive_in_request_order() -> Result<()> {
    let mut fixture = Fixture::start()?;
    fixture.create_topic("t", 1, "")?;
    let mut stream = TcpStream::connect(fixture.node.bootstrap())?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    let mut requests = Vec::new();
    for id in 1..=50 {
        requests.extend(encode_frame(ApiKey::ApiVersions, 0, id, b"")?);
    }
    std::io::Write::write_all(&mut stream, &requests)?;
    for id in 1..=50_i32 {
        let mut head = [0; 8];
        stream.read_exact(&mut head)?;
        let length = u64::from(u32::from_be_bytes(head[..4].try_into()?));
        ensure!(head[4..] == id.to_be_bytes(), "response {id}: {head:?}");
        std::io::copy(&mut (&stream).take(length - 4), &mut std::io::sink())?;
    }
    Ok(())
}
