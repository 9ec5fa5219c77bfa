//! `--failover`: kills one of three nodes while it leads all partitions, each of which has three replicas.
//!
//! The killed node is not the active controller. Each of the other nodes is next in line for half of the topics.

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::JsonClient;
use serde_json::json;

use super::Measurements;
use super::harness::{Harness, TIMEOUT, join, poll};
use super::requests::{
    PartitionView, Topic, count_partitions, create_topic, topic_layout, write_all,
};

/// An extra topic with one partition, which is cheap to poll.
const PROBE: &str = "probe";

pub(super) fn measure(count: u32) -> Result<Measurements> {
    let mut harness = Harness::start_cluster(&[])?;
    let controller = active_controller(&mut harness.connect()?)?;
    let (victim, other) = (controller % 3 + 1, (controller + 1) % 3 + 1);
    let addresses: Vec<_> = harness.nodes.iter().map(|node| node.bootstrap().to_owned()).collect();
    let connect = |id: u32| JsonClient::connect(&addresses[usize::try_from(id)? - 1]);
    let topics = topic_layout(count, count.div_ceil(2).min(1_000));
    let (first, second) = topics.split_at(topics.len() / 2);
    let mut client = connect(victim)?;
    harness.measure("create and write", |_| {
        for (topics, replicas) in
            [(first, [victim, controller, other]), (second, [victim, other, controller])]
        {
            topics.iter().try_for_each(|topic| create_topic(&mut client, topic, &replicas, &[]))?;
        }
        create_topic(&mut client, &(PROBE.to_owned(), 1), &[victim, other, controller], &[])?;
        write_all(&mut client, &topics)
    })?;
    let count = count + 1;
    let mut wait_until_in_sync = || {
        poll("all replicas to be in sync", || {
            Ok(count_partitions(&mut client, |it| it == (victim.into(), 3, 3))? == count)
        })
    };
    wait_until_in_sync()?;
    harness.measure("write again", |_| write_all(&mut connect(victim)?, &topics))?;
    let write_seconds = harness.elapsed.as_secs_f64();
    wait_until_in_sync()?;
    let survivors = [(connect(controller)?, first), (connect(other)?, second)];
    let [one, two] = harness.measure("fail over", |harness| {
        let start = Instant::now();
        std::thread::scope(|scope| {
            harness.kill(usize::try_from(victim)? - 1)?;
            let threads = survivors.map(|(client, topics)| {
                scope.spawn(move || time_recovery(client, topics, (victim, count), start))
            });
            let [one, two] = threads.map(join);
            Ok([one?, two?])
        })
    })?;
    Ok(vec![
        (
            "until both other brokers report a new leader for each, seconds".to_owned(),
            one.0.max(two.0),
        ),
        ("until each has accepted a write with `acks=all`, seconds".to_owned(), one.1.max(two.1)),
        ("for comparison, one write to each before the kill, seconds".to_owned(), write_seconds),
    ])
}

fn active_controller(client: &mut JsonClient) -> Result<u32> {
    let request = json!({"topics": [{"topicName": "__cluster_metadata", "partitions": [{}]}]});
    let response = client.call(("DescribeQuorum", 0), &request)?;
    Ok(response["topics"][0]["partitions"][0]["leaderId"]
        .as_u64()
        .context("the quorum has no leader")?
        .try_into()?)
}

/// Returns the seconds from `start` until a broker reports new leaders for all `count` partitions, and until it has
/// accepted a write to each partition of `topics`.
fn time_recovery(
    mut client: JsonClient,
    topics: &[Topic],
    (victim, count): (u32, u32),
    start: Instant,
) -> Result<(f64, f64)> {
    let has_new_leader = |(leader, ..): PartitionView| 0 < leader && leader != i64::from(victim);
    // Polling all partitions, or at growing intervals, would add to the result.
    let request = json!({"topics": [{"name": PROBE}]});
    loop {
        let response = client.call(("Metadata", 1), &request)?;
        if response["topics"][0]["partitions"][0]["leaderId"] != victim {
            break;
        }
        ensure!(start.elapsed() < TIMEOUT, "timed out waiting for a new leader");
        std::thread::sleep(Duration::from_millis(10));
    }
    poll("new leaders", || Ok(count_partitions(&mut client, has_new_leader)? == count))?;
    let elected = start.elapsed().as_secs_f64();
    write_all(&mut client, topics)?;
    Ok((elected, start.elapsed().as_secs_f64()))
}
