//! The dimensions of the group coordinator: groups, and the members of one group.

use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_testkit::JsonClient;
use serde_json::{Value, json};

use super::harness::{Costs, Harness, QUICK_REPEATS, len, poll, retry};
use super::requests::{create_and_write, create_topic, delete_topics, topic_layout};

const TOPIC: &str = "input";

/// Starts a node whose group coordinator is loaded.
fn start(partitions: u32) -> Result<(Harness, JsonClient)> {
    let harness = Harness::start(1, &[("group.initial.rebalance.delay.ms", "1000")])?;
    let mut client = harness.connect()?;
    create_and_write(&mut client, &(TOPIC.to_owned(), partitions), &[])?;
    retry(|| client.call(("FindCoordinator", 1), &json!({"key": "g"})))?;
    retry(|| count_groups(&mut client))?;
    Ok((harness, client))
}

fn count_groups(client: &mut JsonClient) -> Result<u32> {
    Ok(len(&client.call(("ListGroups", 0), &json!({}))?["groups"]))
}

pub(super) fn groups(count: u32) -> Result<Costs> {
    let (mut harness, mut client) = start(1)?;
    harness.measure("commit an offset in each", |_| {
        (0..count).try_for_each(|number| {
            // The offsets expire at the first check, which is ten minutes after a start.
            let topics = json!([{"name": TOPIC, "partitions": [{"committedOffset": 1}]}]);
            let request =
                json!({"groupId": format!("g{number}"), "retentionTimeMs": 1, "topics": topics});
            client.call(("OffsetCommit", 2), &request).map(drop)
        })
    })?;
    harness.measure("ListGroups, 20 times", |_| {
        (0..QUICK_REPEATS).try_for_each(|_| {
            let found = count_groups(&mut client)?;
            ensure!(found == count, "the coordinator has {found} groups");
            Ok(())
        })
    })?;
    harness.measure_scrapes(&format!("\"g{}\"", count - 1))?;
    harness.measure("create and delete N/20 topics", |_| {
        topic_layout(count.div_ceil(20), 1).chunks(1).try_for_each(|topic| {
            create_topic(&mut client, &topic[0], &[], &[])?;
            delete_topics(&mut client, topic)
        })
    })?;
    harness.measure_restart_and_shutdown(|client| Ok(count_groups(client)? == count))?;
    let mut client = harness.restart_with(&[("offsets.retention.check.interval.ms", "3000")])?;
    retry(|| client.call(("ListGroups", 4), &json!({"statesFilter": ["Dead"]})))?;
    let has_expired = |client: &mut JsonClient| {
        let described = retry(|| client.call(("DescribeGroups", 0), &json!({"groups": ["g0"]})))?;
        Ok::<_, anyhow::Error>(described["groups"][0]["groupState"] == "Dead")
    };
    harness.measure("expire", |_| {
        ensure!(!has_expired(&mut client)?, "the groups expired before the measurement");
        // Wait for the check, because a poll before it would cost as much as the expiry.
        std::thread::sleep(Duration::from_secs(3));
        poll("the groups to expire", || Ok(count_groups(&mut client)? == 0))
    })?;
    Ok(harness.costs)
}

pub(super) fn members(count: u32) -> Result<Costs> {
    let (mut harness, mut client) = start(100)?;
    let mut epochs = vec![json!(0); count.try_into()?];
    harness.measure("join, consumer protocol", |_| heartbeat_each(&mut client, &mut epochs))?;
    // Outwait the assignment interval, so that at both sizes every heartbeat moves its member to a new epoch.
    std::thread::sleep(Duration::from_millis(1_100));
    harness
        .measure("reconcile, consumer protocol", |_| heartbeat_each(&mut client, &mut epochs))?;
    let found = harness.measure("ConsumerGroupDescribe", |_| count_consumers(&mut client))?;
    ensure!(found == count, "the group has {found} members");
    harness.measure_restart_and_shutdown(|client| Ok(count_consumers(client)? == count))?;
    let mut client = harness.restart_with(&[])?;
    retry(|| count_consumers(&mut client))?;
    epochs.fill(json!(-1));
    harness.measure("leave, consumer protocol", |_| heartbeat_each(&mut client, &mut epochs))?;
    ensure!(count_consumers(&mut client)? == 0, "the group still has members");
    let mut clients = (0..count).map(|_| harness.connect()).collect::<Result<Vec<_>>>()?;
    let members =
        harness.measure("join and sync, classic protocol", |_| join_classic_group(&mut clients))?;
    harness.measure("leave, classic protocol", |_| {
        let mut leave =
            |id| client.call(("LeaveGroup", 1), &json!({"groupId": "classic", "memberId": id}));
        members.iter().try_for_each(|id| leave(id).map(drop))
    })?;
    Ok(harness.costs)
}

/// Sends a heartbeat for each member, with its epoch, and stores the epoch of the response.
fn heartbeat_each(client: &mut JsonClient, epochs: &mut [Value]) -> Result<()> {
    for (number, epoch) in epochs.iter_mut().enumerate() {
        let mut request =
            json!({"groupId": "g", "memberId": format!("m{number}"), "memberEpoch": epoch});
        if *epoch == 0 {
            request["rebalanceTimeoutMs"] = json!(300_000);
            (request["subscribedTopicNames"], request["topicPartitions"]) =
                (json!([TOPIC]), json!([]));
        }
        *epoch = client.call(("ConsumerGroupHeartbeat", 1), &request)?["memberEpoch"].take();
    }
    Ok(())
}

fn count_consumers(client: &mut JsonClient) -> Result<u32> {
    Ok(len(
        &client.call(("ConsumerGroupDescribe", 0), &json!({"groupIds": ["g"]}))?["groups"][0]["members"],
    ))
}

/// Joins one generation with a member on each connection, and returns the member ids.
fn join_classic_group(clients: &mut [JsonClient]) -> Result<Vec<Value>> {
    const JOIN: (&str, i16) = ("JoinGroup", 2);
    const SYNC: (&str, i16) = ("SyncGroup", 1);
    let request = json!({
        "groupId": "classic", "sessionTimeoutMs": 300_000, "rebalanceTimeoutMs": 300_000,
        "protocolType": "benchmark", "protocols": [{"name": "p", "metadata": "00"}],
    });
    clients.iter_mut().try_for_each(|client| client.send(JOIN, &request))?;
    let joined =
        clients.iter_mut().map(|client| client.receive(JOIN)).collect::<Result<Vec<_>>>()?;
    for (client, joined) in clients.iter_mut().zip(&joined) {
        ensure!(joined["generationId"] == 1, "the members joined in several generations");
        // Only the leader's response lists the members.
        let members = joined["members"].as_array().into_iter().flatten();
        let assignments: Value =
            members.map(|it| json!({"memberId": it["memberId"], "assignment": "01"})).collect();
        let id = &joined["memberId"];
        client.send(SYNC, &json!({"groupId": "classic", "generationId": 1, "memberId": id, "assignments": assignments}))?;
    }
    for client in clients {
        ensure!(client.receive(SYNC)?["assignment"] != "", "a member got no assignment");
    }
    Ok(joined.into_iter().map(|mut joined| joined["memberId"].take()).collect())
}
