//! A broker that is not a partition's leader returns the current leader and its address, so that the client can
//! continue there without a Metadata request (KIP-951).

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ottla_conformance::{Driver, RawClient, ensure_java, load};
use ottla_protocol::fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::{
    ApiKey, FetchRequest, FetchResponse, MetadataRequest, MetadataResponse, ProduceResponse,
};
use ottla_testkit::{Cluster, ottla_at, wait_until};
use ottla_types::{ErrorCode, Uuid};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(60);

/// The relevant parts of a response: the error, the leader with its epoch, and the node endpoints.
#[derive(Debug, PartialEq)]
struct Told {
    error: Option<ErrorCode>,
    leader: (i32, i32),
    addresses: Vec<(i32, String)>,
}

impl Told {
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
    let answer: MetadataResponse = client.call(ApiKey::Metadata, 12, &request)?;
    let found = answer.topics.iter().find(|it| it.name.as_deref() == Some(topic));
    Ok(found.with_context(|| format!("{answer:?}"))?.topic_id)
}

/// Produces a record to partition 0 on the broker at this address.
fn produce(address: &str, version: i16, (topic, id): (&str, Uuid)) -> Result<Told> {
    let mut request = load::produce((topic, 0), -1, b"x", 1)?;
    request.topic_data[0].topic_id = id;
    let mut client = RawClient::connect(address)?;
    let answer: ProduceResponse = client.call(ApiKey::Produce, version, &request)?;
    let one = &answer.responses[0].partition_responses[0];
    let nodes = answer.node_endpoints.iter();
    Ok(Told {
        error: ErrorCode::from_code(one.error_code),
        leader: (one.current_leader.leader_id, one.current_leader.leader_epoch),
        addresses: nodes.map(|it| (it.node_id, format!("{}:{}", it.host, it.port))).collect(),
    })
}

/// Fetches from partition 0 on the broker at this address, with this leader epoch.
fn fetch(address: &str, version: i16, id: Uuid, epoch: i32) -> Result<Told> {
    let partition = FetchPartition {
        current_leader_epoch: epoch,
        partition_max_bytes: 1000,
        ..Default::default()
    };
    let topic = FetchTopic { topic_id: id, partitions: [partition].into(), ..Default::default() };
    let request = FetchRequest { topics: [topic].into(), ..Default::default() };
    let mut client = RawClient::connect(address)?;
    let answer: FetchResponse = client.call(ApiKey::Fetch, version, &request)?;
    let one = &answer.responses[0].partitions[0];
    let nodes = answer.node_endpoints.iter();
    Ok(Told {
        error: ErrorCode::from_code(one.error_code),
        leader: (one.current_leader.leader_id, one.current_leader.leader_epoch),
        addresses: nodes.map(|it| (it.node_id, format!("{}:{}", it.host, it.port))).collect(),
    })
}

/// Makes the second replica the preferred leader, elects it and returns its id.
fn move_leader(cluster: &Cluster, topic: &str) -> Result<u64> {
    let mut replicas = cluster.partitions(topic)?[0].replicas.clone();
    replicas.swap(0, 1);
    let to: Vec<String> = replicas.iter().map(u64::to_string).collect();
    cluster.ottla(&["partition", "move", topic, "--to", &to.join(",")], "")?;
    cluster.ottla(&["partition", "elect", topic], "")?;
    Ok(replicas[0])
}

fn three() -> Result<Cluster> {
    let patient = [
        "auto.leader.rebalance.enable=false",
        "broker.session.timeout.ms=120000",
        "replica.lag.time.max.ms=120000",
    ];
    Cluster::start_apart(3, 1, &patient)
}

#[test]
fn whoever_asks_the_wrong_broker_is_told_the_right_one() -> Result<()> {
    let cluster = three()?;
    cluster.ottla(&["topic", "create", "two", "-p", "1", "-r", "2"], "")?;
    let replicas = cluster.wait_in_sync("two")?[0].replicas.clone();
    let (led, other) = (replicas[0], replicas[1]);
    let outside = 6 - led - other;
    let (id, at) = (topic_id(&cluster, "two")?, |node| cluster.bootstrap_of(node).to_owned());
    let moved = ErrorCode::NotLeaderOrFollower;
    for node in [other, outside] {
        let expected = Told::expected(&cluster, moved, led, 0)?;
        for version in [10, 12, 13] {
            ensure!(
                produce(&at(node), version, ("two", id))? == expected,
                "version {version} on node {node}"
            );
        }
    }
    for version in [16, 17] {
        let expected = Told::expected(&cluster, moved, led, 0)?;
        ensure!(fetch(&at(outside), version, id, -1)? == expected, "{version}");
    }
    // A fetch with a stale epoch returns the new leader, even from the new leader itself.
    let now = move_leader(&cluster, "two")?;
    let mut told = None;
    let expected = Told::expected(&cluster, ErrorCode::FencedLeaderEpoch, now, 1)?;
    wait_until("the new leader to report itself", LIMIT, || {
        told = fetch(&at(now), 16, id, 0).ok();
        told.as_ref() == Some(&expected)
    })
    .with_context(|| format!("{told:?}"))?;

    waits_for_a_replica_while_the_leader_changes(&cluster)?;
    cluster.stop()
}

/// The leader changes while a produce request waits for replication.
fn waits_for_a_replica_while_the_leader_changes(cluster: &Cluster) -> Result<()> {
    cluster.ottla(&["topic", "create", "three", "-p", "1", "-r", "3"], "")?;
    let replicas = cluster.wait_in_sync("three")?[0].replicas.clone();
    let (id, led) = (topic_id(cluster, "three")?, cluster.bootstrap_of(replicas[0]).to_owned());
    cluster.pause(replicas[2])?;
    let told = std::thread::scope(|scope| {
        let waiting = scope.spawn(|| produce(&led, 12, ("three", id)));
        let end = "kafka_log_log_logendoffset{topic=\"three\",partition=\"0\"} 1\n";
        wait_until("the record", LIMIT, || {
            cluster.get(replicas[0], "/metrics").is_ok_and(|text| text.contains(end))
        })?;
        let servers = format!("{led},{}", cluster.bootstrap_of(replicas[1]));
        let to = format!("{},{},{}", replicas[1], replicas[0], replicas[2]);
        ottla_at(&servers, &["partition", "move", "three", "--to", &to, "--no-wait"], "")?;
        ottla_at(&servers, &["partition", "elect", "three"], "")?;
        waiting.join().ok().context("the producer panicked")?
    })?;
    cluster.cont(replicas[2])?;
    let expected = Told::expected(cluster, ErrorCode::NotLeaderOrFollower, replicas[1], 1)?;
    ensure!(told == expected, "got {told:?}, expected {expected:?}");
    Ok(())
}

fn acknowledged(driver: &mut Driver) -> u64 {
    let state = driver.call(&json!({"do": "load.state", "load": "l"}));
    state.unwrap_or(Value::Null)["acknowledged"].as_u64().unwrap_or(0)
}

/// Kafka's producer would wait a minute before refreshing metadata, so it can only follow the leader through the hints.
#[test]
fn a_producer_follows_its_leader_without_asking() -> Result<()> {
    ensure_java!();
    let cluster = three()?;
    cluster.ottla(&["topic", "create", "moves", "-p", "1", "-r", "2"], "")?;
    cluster.wait_in_sync("moves")?;
    let mut driver = Driver::start(cluster.bootstrap())?;
    let minute = "60000";
    let config = json!({"acks": "all", "retry.backoff.ms": minute, "retry.backoff.max.ms": minute});
    driver.call(&json!({"do": "load.start", "load": "l", "topic": "moves", "partitions": 1, "per_second": 200, "config": config}))?;
    let wait_for_more = |driver: &mut Driver| {
        let goal = acknowledged(driver) + 400;
        wait_until("acknowledged records", LIMIT, || acknowledged(driver) >= goal)
    };
    wait_for_more(&mut driver)?;
    let begun = Instant::now();
    for _ in 0..2 {
        move_leader(&cluster, "moves")?;
        wait_for_more(&mut driver)?;
    }
    ensure!(
        begun.elapsed() < Duration::from_secs(40),
        "the leader changes took {:?}",
        begun.elapsed()
    );
    driver.call(&json!({"do": "load.stop", "load": "l"}))?;
    let verdict = driver.call(&json!({"do": "load.verify", "load": "l"}))?;
    for sin in ["lost", "duplicated", "reordered"] {
        ensure!(verdict[sin] == json!(0), "{sin} of {verdict}");
    }
    cluster.stop()
}
