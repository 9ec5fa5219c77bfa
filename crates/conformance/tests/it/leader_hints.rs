//! A broker that is not a partition's leader returns the current leader and its address, so that the client can
//! continue there without a Metadata request (KIP-951).

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ottla_conformance::{Driver, RawClient, ensure_java, produce_requests};
use ottla_protocol::fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::{
    ApiKey, FetchRequest, FetchResponse, MetadataRequest, MetadataResponse, ProduceResponse,
};
use ottla_testkit::{Cluster, run_ottla_at, wait_until};
use ottla_types::{ErrorCode, Uuid};
use serde_json::json;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The relevant parts of a response: the error, the leader with its epoch, and the node endpoints.
#[derive(Debug, PartialEq)]
struct LeaderHint {
    error: Option<ErrorCode>,
    leader: (i32, i32),
    addresses: Vec<(i32, String)>,
}

impl LeaderHint {
    /// Returns the expected response from a broker other than `leader`.
    fn expected(cluster: &Cluster, error: ErrorCode, leader: u64, epoch: i32) -> Result<Self> {
        let id = i32::try_from(leader)?;
        let addresses = vec![(id, cluster.bootstrap_of(leader).to_owned())];
        Ok(Self { error: Some(error), leader: (id, epoch), addresses })
    }
}

fn topic_id(cluster: &Cluster, topic: &str) -> Result<Uuid> {
    let mut client = RawClient::connect(cluster.bootstrap_of(1))?;
    let request = MetadataRequest { topics: None, ..Default::default() };
    let response: MetadataResponse = client.call(ApiKey::Metadata, 12, &request)?;
    let found = response.topics.iter().find(|it| it.name.as_deref() == Some(topic));
    Ok(found.with_context(|| format!("{response:?}"))?.topic_id)
}

/// Produces a record to partition 0 on the broker at this address.
fn produce(address: &str, version: i16, (topic, id): (&str, Uuid)) -> Result<LeaderHint> {
    let mut request = produce_requests::build_produce_request((topic, 0), -1, b"x", 1)?;
    request.topic_data[0].topic_id = id;
    let mut client = RawClient::connect(address)?;
    let response: ProduceResponse = client.call(ApiKey::Produce, version, &request)?;
    let partition_response = &response.responses[0].partition_responses[0];
    let nodes = response.node_endpoints.iter();
    Ok(LeaderHint {
        error: ErrorCode::from_code(partition_response.error_code),
        leader: (
            partition_response.current_leader.leader_id,
            partition_response.current_leader.leader_epoch,
        ),
        addresses: nodes.map(|it| (it.node_id, format!("{}:{}", it.host, it.port))).collect(),
    })
}

/// Fetches from partition 0 on the broker at this address, with this leader epoch.
fn fetch(address: &str, version: i16, id: Uuid, epoch: i32) -> Result<LeaderHint> {
    let partition = FetchPartition {
        current_leader_epoch: epoch,
        partition_max_bytes: 1000,
        ..Default::default()
    };
    let topic = FetchTopic { topic_id: id, partitions: [partition].into(), ..Default::default() };
    let request = FetchRequest { topics: [topic].into(), ..Default::default() };
    let mut client = RawClient::connect(address)?;
    let response: FetchResponse = client.call(ApiKey::Fetch, version, &request)?;
    let partition_response = &response.responses[0].partitions[0];
    let nodes = response.node_endpoints.iter();
    Ok(LeaderHint {
        error: ErrorCode::from_code(partition_response.error_code),
        leader: (
            partition_response.current_leader.leader_id,
            partition_response.current_leader.leader_epoch,
        ),
        addresses: nodes.map(|it| (it.node_id, format!("{}:{}", it.host, it.port))).collect(),
    })
}

/// Makes the second replica the preferred leader, elects it and returns its id.
fn move_leader(cluster: &Cluster, topic: &str) -> Result<u64> {
    let mut replicas = cluster.partitions(topic)?[0].replicas.clone();
    replicas.swap(0, 1);
    let to: Vec<String> = replicas.iter().map(u64::to_string).collect();
    cluster.run_ottla(&["partition", "move", topic, "--to", &to.join(",")], "")?;
    cluster.run_ottla(&["partition", "elect", topic], "")?;
    Ok(replicas[0])
}

/// Changes the leader of a partition with two replicas, so that the new leader learns of it before the old one. A
/// producer that reaches the new leader before the metadata does would back off in spite of the hint.
fn move_leader_while_paused(cluster: &Cluster, topic: &str) -> Result<()> {
    let replicas = cluster.partitions(topic)?[0].replicas.clone();
    let old_leader = replicas[0];
    let new_leader = replicas[1];
    let address = cluster.bootstrap_of(new_leader);
    let id = topic_id(cluster, topic)?;

    let to = format!("{new_leader},{old_leader}");
    cluster.run_ottla(&["partition", "move", topic, "--to", &to], "")?;
    wait_until("the new order of replicas", TIMEOUT, || {
        cluster.partitions_via(address, topic).is_ok_and(|it| it[0].replicas[0] == new_leader)
    })?;

    cluster.pause(old_leader)?;
    run_ottla_at(address, &["partition", "elect", topic], "")?;
    wait_until("the new leader to serve", TIMEOUT, || {
        fetch(address, 16, id, -1).is_ok_and(|hint| hint.error == Some(ErrorCode::None))
    })?;
    cluster.resume(old_leader)
}

fn start_cluster() -> Result<Cluster> {
    let overrides = [
        "auto.leader.rebalance.enable=false",
        "broker.session.timeout.ms=120000",
        "replica.lag.time.max.ms=120000",
    ];
    Cluster::start_with_separate_roles(3, 1, &overrides)
}

#[test]
fn non_leader_returns_the_current_leader() -> Result<()> {
    let cluster = start_cluster()?;
    cluster.create_topic("two", 1, 2)?;
    let replicas = cluster.wait_in_sync("two")?[0].replicas.clone();
    let (leader, other) = (replicas[0], replicas[1]);
    let non_replica = 6 - leader - other;
    let (id, address_of) =
        (topic_id(&cluster, "two")?, |node| cluster.bootstrap_of(node).to_owned());
    let not_leader = ErrorCode::NotLeaderOrFollower;
    for node in [other, non_replica] {
        let expected = LeaderHint::expected(&cluster, not_leader, leader, 0)?;
        for version in [10, 12, 13] {
            ensure!(
                produce(&address_of(node), version, ("two", id))? == expected,
                "version {version} on node {node}"
            );
        }
    }
    for version in [16, 17] {
        let expected = LeaderHint::expected(&cluster, not_leader, leader, 0)?;
        ensure!(fetch(&address_of(non_replica), version, id, -1)? == expected, "{version}");
    }
    // The response to a fetch with a stale leader epoch names the new leader, even if that is the responding broker.
    let new_leader = move_leader(&cluster, "two")?;
    let mut hint = None;
    let expected = LeaderHint::expected(&cluster, ErrorCode::FencedLeaderEpoch, new_leader, 1)?;
    wait_until("the new leader to report itself", TIMEOUT, || {
        hint = fetch(&address_of(new_leader), 16, id, 0).ok();
        hint.as_ref() == Some(&expected)
    })
    .with_context(|| format!("{hint:?}"))?;

    check_leader_change_during_produce(&cluster)?;
    cluster.stop()
}

/// The leader changes while a produce request waits for replication.
fn check_leader_change_during_produce(cluster: &Cluster) -> Result<()> {
    cluster.create_topic("three", 1, 3)?;
    let replicas = cluster.wait_in_sync("three")?[0].replicas.clone();
    let (id, leader) = (topic_id(cluster, "three")?, cluster.bootstrap_of(replicas[0]).to_owned());
    cluster.pause(replicas[2])?;
    let hint = std::thread::scope(|scope| {
        let waiting = scope.spawn(|| produce(&leader, 12, ("three", id)));
        let end = "kafka_log_log_logendoffset{topic=\"three\",partition=\"0\"} 1\n";
        wait_until("the record", TIMEOUT, || {
            cluster.http_get(replicas[0], "/metrics").is_ok_and(|text| text.contains(end))
        })?;
        let servers = format!("{leader},{}", cluster.bootstrap_of(replicas[1]));
        let to = format!("{},{},{}", replicas[1], replicas[0], replicas[2]);
        run_ottla_at(&servers, &["partition", "move", "three", "--to", &to, "--no-wait"], "")?;
        run_ottla_at(&servers, &["partition", "elect", "three"], "")?;
        waiting.join().ok().context("the producer panicked")?
    })?;
    cluster.resume(replicas[2])?;
    let expected = LeaderHint::expected(cluster, ErrorCode::NotLeaderOrFollower, replicas[1], 1)?;
    ensure!(hint == expected, "got {hint:?}, expected {expected:?}");
    Ok(())
}

/// With a one-minute retry backoff, the Java producer can follow a leader change in time only through the leader hint.
#[test]
fn producer_follows_the_leader_without_a_metadata_refresh() -> Result<()> {
    ensure_java!();
    let cluster = start_cluster()?;
    cluster.create_topic("moves", 1, 2)?;
    cluster.wait_in_sync("moves")?;
    let mut driver = Driver::start(cluster.bootstrap())?;
    let minute = "60000";
    // With several requests in flight, a new batch can overtake a retry. The new leader rejects its sequence number,
    // and the producer backs off.
    let config = json!({"acks": "all", "retry.backoff.ms": minute, "retry.backoff.max.ms": minute,
        "max.in.flight.requests.per.connection": "1"});
    driver.call(&json!({"do": "load.start", "load": "l", "topic": "moves", "partitions": 1, "per_second": 200, "config": config}))?;
    let wait_for_more = |driver: &mut Driver| {
        let goal = driver.acknowledged_count("l") + 400;
        wait_until("acknowledged records", TIMEOUT, || driver.acknowledged_count("l") >= goal)
    };
    wait_for_more(&mut driver)?;

    // Without hints, at least one of any two consecutive changes would take a minute.
    let started = Instant::now();
    for _ in 0..2 {
        move_leader_while_paused(&cluster, "moves")?;
        wait_for_more(&mut driver)?;
    }
    let elapsed = started.elapsed();
    ensure!(elapsed < Duration::from_secs(50), "the leader changes took {elapsed:?}");

    driver.call(&json!({"do": "load.stop", "load": "l"}))?;
    let report = driver.call(&json!({"do": "load.verify", "load": "l"}))?;
    for anomaly in ["lost", "duplicated", "reordered"] {
        ensure!(report[anomaly] == json!(0), "{anomaly} records: {report}");
    }
    cluster.stop()
}
