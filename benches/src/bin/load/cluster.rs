//! A client that measures a cluster, for `cargo xtask bench cluster`.
//!
//! `load cluster BROKERS WHAT ...`, where BROKERS are the addresses of all brokers, separated by commas:
//!
//! - `create TOPIC PARTITIONS`: creates a topic with three replicas and waits until every broker shows all its
//!   leaders;
//! - `serial TOPIC SECONDS`: writes one record at a time with acks=all and measures the time of each answer;
//! - `paced TOPIC RATE SECONDS`: writes RATE records a second as a producer without linger does: with up to five
//!   requests in flight, each with all records that are due; measures the time of each record from when it was due;
//! - `batched TOPIC RATE SECONDS`: the same with full batches, as a producer that lingers sends them;
//! - `visible NUMBER`: creates topics one after another and times each until every broker shows its leader;
//! - `writes TOPIC PARTITION` and `creates`: writes records or creates topics until standard input ends, and prints
//!   the longest time without a success and the number of successes;
//! - `led PARTITIONS`: waits until every broker shows this many partitions, all with leaders.
//!
//! One JSON object goes to stdout. Records have 1 KiB.

use std::io::Write;
use std::net::TcpStream;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use ottla_codec::encode_to_bytes;
use ottla_conformance::load::{PRODUCE_VERSION, produce};
use ottla_conformance::{RawClient, frame};
use ottla_protocol::create_topics_request::CreatableTopic;
use ottla_protocol::metadata_request::MetadataRequestTopic;
use ottla_protocol::{
    ApiKey, CreateTopicsRequest, CreateTopicsResponse, MetadataRequest, MetadataResponse,
};
use serde_json::{Value, json};

use crate::client::{WARM, check, percentiles, read_answer, wait_for_due, wait_for_end};

const METADATA: i16 = 9;
const CREATE_TOPICS: i16 = 5;

/// A record has 1 KiB, with its lengths and deltas.
const VALUE: [u8; 1016] = [b'x'; 1016];
/// Defaults of Kafka's producer: `max.in.flight.requests.per.connection`, and the records that fit into `batch.size`.
const UNDER_WAY: usize = 5;
const BATCH: usize = 15;
/// Pauses between two writes and between two created topics, while the benchmark injects a fault.
const WRITE_EVERY: Duration = Duration::from_millis(5);
const CREATE_EVERY: Duration = Duration::from_millis(20);
/// Pause before a retry.
const AGAIN: Duration = Duration::from_millis(1);
/// The longest that a cluster may take to create partitions, or to have leaders for them again.
const PATIENCE: Duration = Duration::from_secs(300);

pub(crate) fn run(words: &[&str]) -> Result<()> {
    let (brokers, words) = words.split_first().context("no brokers")?;
    let brokers: Vec<&str> = brokers.split(',').collect();
    let result = match words {
        ["create", topic, partitions] => create_and_wait(&brokers, topic, partitions.parse()?)?,
        ["serial", topic, seconds] => serial(&brokers, topic, seconds.parse()?)?,
        ["paced", topic, rate, seconds] => {
            paced(&brokers, topic, rate.parse()?, seconds.parse()?, 1)?
        }
        ["batched", topic, rate, seconds] => {
            paced(&brokers, topic, rate.parse()?, seconds.parse()?, BATCH)?
        }
        ["visible", number] => visible(&brokers, number.parse()?)?,
        ["writes", topic, partition] => {
            let place = (*topic, partition.parse()?);
            until_told(WRITE_EVERY, |client, _| write_one(client, &brokers, place))
        }
        ["creates"] => until_told(CREATE_EVERY, |client, turn| create_one(client, &brokers, turn)),
        ["led", partitions] => led(&brokers, partitions.parse()?)?,
        _ => bail!("what is to be measured?"),
    };
    println!("{result}");
    Ok(())
}

fn metadata(client: &mut RawClient, topic: Option<&str>) -> Result<MetadataResponse> {
    let named = |name: &str| MetadataRequestTopic { name: Some(name.into()), ..Default::default() };
    let request =
        MetadataRequest { topics: topic.map(|name| vec![named(name)]), ..Default::default() };
    client.call(ApiKey::Metadata, METADATA, &request)
}

/// Returns the number of partitions in the answer if all of them have a leader.
fn leaders(shown: &MetadataResponse) -> Option<usize> {
    let mut partitions = shown.topics.iter().flat_map(|topic| &topic.partitions);
    let all = shown.topics.iter().all(|topic| topic.error_code == 0)
        && partitions.clone().all(|partition| partition.leader_id >= 0);
    all.then(|| partitions.by_ref().count())
}

/// Connects to the leader of a partition, which the first broker that answers names.
fn leader_of(brokers: &[&str], (topic, partition): (&str, i32)) -> Result<RawClient> {
    let ask = |broker: &&str| metadata(&mut RawClient::connect(broker).ok()?, Some(topic)).ok();
    let shown = brokers.iter().find_map(ask).context("no broker answers")?;
    let mut partitions = shown.topics.iter().flat_map(|topic| &topic.partitions);
    let found = partitions.find(|shown| shown.partition_index == partition);
    let leader = found.context("no such partition")?.leader_id;
    let broker = shown.brokers.iter().find(|broker| broker.node_id == leader);
    let broker = broker.context("the partition has no leader")?;
    RawClient::connect(&format!("{}:{}", broker.host, broker.port))
}

fn create(client: &mut RawClient, topic: &str, partitions: i32) -> Result<()> {
    let topic = CreatableTopic {
        name: topic.into(),
        num_partitions: partitions,
        replication_factor: 3,
        ..Default::default()
    };
    let request =
        CreateTopicsRequest { topics: vec![topic], timeout_ms: 60_000, ..Default::default() };
    let answer: CreateTopicsResponse =
        client.call(ApiKey::CreateTopics, CREATE_TOPICS, &request)?;
    ensure!(answer.topics.iter().all(|topic| topic.error_code == 0), "refused: {answer:?}");
    Ok(())
}

fn create_and_wait(brokers: &[&str], topic: &str, partitions: i32) -> Result<Value> {
    let begun = Instant::now();
    create(&mut RawClient::connect(brokers.first().context("no broker")?)?, topic, partitions)?;
    let wanted = usize::try_from(partitions)?;
    for broker in brokers {
        let mut client = RawClient::connect(broker)?;
        while leaders(&metadata(&mut client, Some(topic))?) != Some(wanted) {
            ensure!(begun.elapsed() < PATIENCE, "{broker} does not show {topic}");
            thread::park_timeout(Duration::from_millis(10));
        }
    }
    Ok(json!({"seconds": begun.elapsed().as_secs_f64()}))
}

fn led(brokers: &[&str], wanted: usize) -> Result<Value> {
    let begun = Instant::now();
    for broker in brokers {
        let shown = || leaders(&metadata(&mut RawClient::connect(broker).ok()?, None).ok()?);
        while shown().is_none_or(|led| led < wanted) {
            ensure!(begun.elapsed() < PATIENCE, "{broker} does not show {wanted} leaders");
            thread::park_timeout(Duration::from_millis(10));
        }
    }
    Ok(json!({"seconds": begun.elapsed().as_secs_f64()}))
}

fn serial(brokers: &[&str], topic: &str, seconds: u64) -> Result<Value> {
    let mut client = leader_of(brokers, (topic, 0))?;
    let one = produce((topic, 0), -1, &VALUE, 1)?;
    let (begun, mut nanos) = (Instant::now(), Vec::new());
    while begun.elapsed() < Duration::from_secs(seconds) {
        let sent = Instant::now();
        check(&client.call(ApiKey::Produce, PRODUCE_VERSION, &one)?)?;
        if begun.elapsed() > WARM {
            nanos.push(u64::try_from(sent.elapsed().as_nanos())?);
        }
    }
    percentiles(nanos)
}

/// When each record of a request was due, since the start.
type Due = Vec<Duration>;

/// Sends requests of at least `least` records.
fn paced(brokers: &[&str], topic: &str, rate: u32, seconds: u32, least: usize) -> Result<Value> {
    let mut stream = leader_of(brokers, (topic, 0))?.into_stream();
    let answers = stream.try_clone()?;
    let begun = Instant::now();
    let (sent, to_come) = channel::<Due>();
    let (give_back, free) = channel();
    (0..UNDER_WAY).try_for_each(|_| give_back.send(()))?;
    let reader = thread::spawn(move || time_answers(answers, &to_come, &give_back, begun));
    let due = |number: u32| Duration::from_secs(1) * number / rate;
    let (mut next, total) = (0, rate * seconds);
    // Stops after twice the time if the cluster cannot keep up.
    while next < total && begun.elapsed() < Duration::from_secs(2 * u64::from(seconds)) {
        free.recv()?;
        wait_for_due(begun, due((next + u32::try_from(least)?).min(total) - 1));
        let now = begun.elapsed();
        let batch: Due = (next..total).map(due).take_while(|due| *due <= now).take(BATCH).collect();
        next += u32::try_from(batch.len())?;
        let request = produce((topic, 0), -1, &VALUE, batch.len())?;
        sent.send(batch)?;
        let body = encode_to_bytes(&request, PRODUCE_VERSION)?;
        stream.write_all(&frame(ApiKey::Produce, PRODUCE_VERSION, 0, &body)?)?;
    }
    drop(sent);
    let (mut nanos, requests) = reader.join().ok().context("the reader panicked")??;
    let took = begun.elapsed();
    let unsent = (next..total).map(|number| took.saturating_sub(due(number)).as_nanos());
    // Records that were never sent count with the time that they have waited until now.
    nanos.extend(unsent.map(|late| u64::try_from(late).unwrap_or(u64::MAX)));
    let mut result = percentiles(nanos)?;
    if let Some(result) = result.as_object_mut() {
        result.insert("sent".into(), next.into());
        result.insert("unsent".into(), (total - next).into());
        result.insert("requests".into(), requests.into());
        result.insert("seconds".into(), took.as_secs_f64().into());
    }
    Ok(result)
}

/// Reads the answers; returns the latencies of the records in nanoseconds, and the number of requests.
fn time_answers(
    stream: TcpStream,
    to_come: &Receiver<Due>,
    give_back: &Sender<()>,
    begun: Instant,
) -> Result<(Vec<u64>, u64)> {
    let (mut nanos, mut requests) = (Vec::new(), 0);
    for batch in to_come {
        read_answer(&stream)?;
        let now = begun.elapsed();
        requests += 1;
        for due in batch.into_iter().filter(|due| *due > WARM) {
            nanos.push(u64::try_from(now.saturating_sub(due).as_nanos())?);
        }
        // Fails only if the sender has ended already.
        give_back.send(()).ok();
    }
    Ok((nanos, requests))
}

fn visible(brokers: &[&str], number: u32) -> Result<Value> {
    let mut clients =
        brokers.iter().map(|broker| RawClient::connect(broker)).collect::<Result<Vec<_>>>()?;
    let mut nanos = Vec::new();
    for turn in 0..number {
        // Lets the cluster become idle again, so that each topic is measured alone.
        thread::park_timeout(Duration::from_millis(100));
        let (topic, begun) = (format!("visible-{turn}"), Instant::now());
        create(clients.first_mut().context("no broker")?, &topic, 1)?;
        for client in &mut clients {
            while leaders(&metadata(client, Some(&topic))?) != Some(1) {
                ensure!(begun.elapsed() < PATIENCE, "{topic} is not shown");
            }
        }
        nanos.push(u64::try_from(begun.elapsed().as_nanos())?);
    }
    percentiles(nanos)
}

/// Calls `act` until standard input ends; `act` reuses its connection until a call fails.
fn until_told(every: Duration, act: impl Fn(&mut Option<RawClient>, u32) -> Result<()>) -> Value {
    let told = Arc::new(AtomicBool::new(false));
    let tells = told.clone();
    thread::spawn(move || {
        wait_for_end();
        tells.store(true, Ordering::Release);
    });
    let mut client = None;
    let (mut last, mut longest, mut times) = (Instant::now(), Duration::ZERO, 0);
    let mut turn = 0;
    while !told.load(Ordering::Acquire) {
        turn += 1;
        if act(&mut client, turn).is_err() {
            client = None;
            thread::park_timeout(AGAIN);
            continue;
        }
        // The time until the first success is no gap: it has the first connection in it.
        if times > 0 {
            longest = longest.max(last.elapsed());
        }
        last = Instant::now();
        times += 1;
        thread::park_timeout(every);
    }
    json!({"longest_gap_ms": longest.max(last.elapsed()).as_secs_f64() * 1000.0, "times": times})
}

fn write_one(client: &mut Option<RawClient>, brokers: &[&str], to: (&str, i32)) -> Result<()> {
    let leader = match client.take() {
        Some(leader) => leader,
        None => leader_of(brokers, to)?,
    };
    let one = produce(to, -1, &VALUE, 1)?;
    check(&client.insert(leader).call(ApiKey::Produce, PRODUCE_VERSION, &one)?)
}

fn create_one(client: &mut Option<RawClient>, brokers: &[&str], turn: u32) -> Result<()> {
    let connect = || brokers.iter().find_map(|broker| RawClient::connect(broker).ok());
    let broker = match client.take() {
        Some(broker) => broker,
        None => connect().context("no broker answers")?,
    };
    create(client.insert(broker), &format!("created-{turn}"), 1)
}
