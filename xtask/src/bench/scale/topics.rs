//! The dimensions of topics and partitions, on one node and replicated.
//!
//! Each topic gets a request of its own, which shows any cost per change that depends on the number of topics.

use anyhow::{Result, ensure};
use ottla_testkit::JsonClient;
use serde_json::{Value, json};

use super::harness::{Costs, Harness, QUICK_REPEATS, len, poll, retry};
use super::requests::{
    PartitionView, TIMEOUT_MS, TOPIC, Topic, count_partitions, create_topic, delete_topics,
    end_offset, set_config, topic_layout, write_all,
};

/// Makes the removal of the files part of a deletion.
pub(super) const DELETE_AT_ONCE: (&str, &str) = ("log.segment.delete.delay.ms", "0");

pub(super) fn many_topics(count: u32) -> Result<Costs> {
    measure_on_one_node(&topic_layout(count, 1))
}

pub(super) fn many_partitions(count: u32) -> Result<Costs> {
    measure_on_one_node(&large_topics(count))
}

pub(super) fn replicated_topics(count: u32) -> Result<Costs> {
    measure_on_cluster(&topic_layout(count, 1))
}

pub(super) fn replicated_partitions(count: u32) -> Result<Costs> {
    measure_on_cluster(&large_topics(count))
}

/// As few topics as the limit on the partitions of one request allows.
fn large_topics(partitions: u32) -> Vec<Topic> {
    topic_layout(partitions, 10_000)
}

fn measure_on_one_node(topics: &[Topic]) -> Result<Costs> {
    let total: u32 = topics.iter().map(|(_, partitions)| partitions).sum();
    let (last, last_count) = &topics[topics.len() - 1];
    let all_online = |client: &mut JsonClient| {
        Ok(count_partitions(client, |(leader, ..)| leader == 1)? == total)
    };
    let mut harness = Harness::start(2, &[DELETE_AT_ONCE])?;
    let mut client = harness.connect()?;
    harness.measure("create on two log directories", |_| {
        topics.iter().try_for_each(|topic| {
            create_topic(&mut client, topic, &[], &[("retention.bytes", "1000000")])
        })?;
        retry(|| end_offset(&mut client, last, last_count - 1))?;
        poll("all partitions to be online", || all_online(&mut client))
    })?;
    harness.measure("write to each partition", |_| write_all(&mut client, topics))?;
    harness.measure("change each topic's config", |_| {
        topics.iter().try_for_each(|(name, _)| {
            set_config(&mut client, (TOPIC, name), "retention.bytes", "2000000")
        })
    })?;
    harness.measure("Metadata for all, 20 times", |_| {
        (0..QUICK_REPEATS).try_for_each(|_| {
            ensure!(all_online(&mut client)?, "Metadata lacks partitions");
            Ok(())
        })
    })?;
    harness.measure_scrapes(&format!("topic=\"{last}\""))?;
    harness.measure_restart_and_shutdown(|client| {
        Ok(0 < end_offset(client, last, last_count - 1)? && all_online(client)?)
    })?;
    harness.measure_snapshots()?;
    let mut client = harness.measure("restart after a clean shutdown", |harness| {
        let mut client = harness.restart_with(&[])?;
        poll("all partitions to be online", || all_online(&mut client)).map(|()| client)
    })?;
    harness.measure("delete", |harness| delete_each(harness, &mut client, topics))?;
    Ok(harness.costs)
}

fn delete_each(harness: &Harness, client: &mut JsonClient, topics: &[Topic]) -> Result<()> {
    topics.chunks(1).try_for_each(|topic| delete_topics(client, topic))?;
    poll("the directories to be removed", || Ok(harness.partition_dirs("t")?.is_empty()))?;
    ensure!(count_partitions(client, |_| true)? == 0, "Metadata has deleted partitions");
    Ok(())
}

fn measure_on_cluster(topics: &[Topic]) -> Result<Costs> {
    let total: u32 = topics.iter().map(|(_, partitions)| partitions).sum();
    let wait_for_all = |client: &mut JsonClient, expected: PartitionView| {
        let what =
            format!("all partitions to have the leader, replica count and ISR size {expected:?}");
        poll(&what, || Ok(count_partitions(client, |found| found == expected)? == total))
    };
    let mut harness =
        Harness::start_cluster(&[DELETE_AT_ONCE, ("auto.leader.rebalance.enable", "false")])?;
    let mut client = harness.connect()?;
    harness.measure("create and write", |_| {
        topics.iter().try_for_each(|topic| create_topic(&mut client, topic, &[1, 2], &[]))?;
        write_all(&mut client, topics)?;
        wait_for_all(&mut client, (1, 2, 2))
    })?;
    harness.measure("reassign", |_| {
        topics.iter().try_for_each(|topic| reassign(&mut client, topic, [3, 1]))?;
        poll("the reassignments", || {
            Ok(len(&client.call(("ListPartitionReassignments", 0), &json!({}))?["topics"]) == 0)
        })?;
        wait_for_all(&mut client, (1, 2, 2))
    })?;
    harness.measure("elect preferred leaders", |_| {
        for (name, partitions) in topics {
            let topic = json!({"topic": name, "partitions": Vec::from_iter(0..*partitions)});
            client.call(
                ("ElectLeaders", 1),
                &json!({"topicPartitions": [topic], "timeoutMs": TIMEOUT_MS}),
            )?;
        }
        wait_for_all(&mut client, (3, 2, 2))
    })?;
    harness.measure("controlled shutdown of the leader", |harness| {
        harness.stop(2)?;
        wait_for_all(&mut client, (1, 2, 1))
    })?;
    harness.measure("restart and rejoin the ISR", |harness| {
        harness.nodes[2].restart()?;
        wait_for_all(&mut client, (1, 2, 2))
    })?;
    let mut client = JsonClient::connect(harness.nodes[2].bootstrap())?;
    harness.measure("fail over after `kill -9`", |harness| {
        harness.kill(0)?;
        wait_for_all(&mut client, (3, 2, 1))
    })?;
    harness.nodes[0].restart()?;
    wait_for_all(&mut client, (3, 2, 2))?;
    harness.measure("delete", |harness| delete_each(harness, &mut client, topics))?;
    Ok(harness.costs)
}

fn reassign(client: &mut JsonClient, (name, partitions): &Topic, replicas: [u32; 2]) -> Result<()> {
    let partitions: Value = (0..*partitions)
        .map(|index| json!({"partitionIndex": index, "replicas": replicas}))
        .collect();
    let request = json!({"topics": [{"name": name, "partitions": partitions}]});
    client.call(("AlterPartitionReassignments", 0), &request).map(drop)
}
