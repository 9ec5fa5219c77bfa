//! Groups of applications other than consumers: opaque metadata, concurrent joins and unusual group ids.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use ottla_conformance::script::ScriptRunner;
use ottla_conformance::{ensure_java, run_tool};
use ottla_testkit::NodeOptions;
use serde_json::{Value as Json, json};

use super::{Fixture, send_script};

/// Waits for the coordinator, as clients do. The first FindCoordinator request creates the offsets topic.
fn wait_for_coordinator(fixture: &mut Fixture) -> Result<()> {
    fixture
        .send("FindCoordinator 3 {\"keyType\": 0, \"key\": \"g\"}\n  until errorCode = 0")
        .map(drop)
}

/// A member that joins and syncs on its own connection.
struct Member {
    runner: ScriptRunner,
    group: String,
    protocol_type: &'static str,
    id: String,
}

impl Member {
    fn new(fixture: &Fixture, group: &str, protocol_type: &'static str) -> Result<Self> {
        let runner = ScriptRunner::connect(&fixture.node)?;
        Ok(Self { runner, group: group.into(), protocol_type, id: String::new() })
    }

    /// Joins the group, with the additional round trip for the member id (KIP-394).
    fn join(&mut self, metadata: &str) -> Result<Json> {
        for _ in 0..1000 {
            let (group, protocol_type, id) = (json!(self.group), self.protocol_type, &self.id);
            let response = send_script(
                &mut self.runner,
                &format!(
                    r#"JoinGroup 5 {{"groupId": {group}, "sessionTimeoutMs": 30000, "rebalanceTimeoutMs": 30000, "memberId": "{id}", "protocolType": "{protocol_type}", "protocols": [{{"name": "v0", "metadata": "{metadata}"}}]}}"#
                ),
            )?;
            self.id = response["memberId"].as_str().unwrap_or_default().into();
            match response["errorCode"].as_i64() {
                Some(0) => return Ok(response),
                // MEMBER_ID_REQUIRED, or the coordinator is not ready yet.
                Some(79 | 14 | 15 | 16) => {}
                _ => anyhow::bail!("{response}"),
            }
        }
        anyhow::bail!("failed to join group {}", self.group)
    }

    /// Sends SyncGroup. `assignments` contains pairs of member id and assignment.
    fn sync(&mut self, generation: &Json, assignments: &[(String, &str)]) -> Result<Json> {
        let assignments: Vec<Json> = assignments
            .iter()
            .map(|(id, bytes)| json!({"memberId": id, "assignment": bytes}))
            .collect();
        let request = json!({"groupId": self.group, "generationId": generation, "memberId": self.id, "assignments": assignments});
        send_script(&mut self.runner, &format!("SyncGroup 3 {request}"))
    }
}

/// Connect, schema registries and others use their own formats for metadata and assignments. The broker does not parse
/// them, and returns each member's assignment to it, even an empty one.
#[test]
fn member_metadata_and_assignments_are_opaque() -> Result<()> {
    let mut fixture = Fixture::start()?;
    fixture.create_topic("t", 1, "")?;
    wait_for_coordinator(&mut fixture)?;
    for protocol_type in ["sr", "connect", "stream", "consumer"] {
        let group = format!("g-{protocol_type}");
        let mut leader = Member::new(&fixture, &group, protocol_type)?;
        let first = leader.join("ffff00fe")?;
        let mut other = Member::new(&fixture, &group, protocol_type)?;
        // The second member's join blocks until the leader sees the rebalance in a heartbeat and rejoins.
        let waiter = std::thread::spawn(move || (other.join("00"), other));
        let heartbeat =
            json!({"groupId": group, "generationId": first["generationId"], "memberId": leader.id});
        let await_rebalance = format!("Heartbeat 3 {heartbeat}\n  until errorCode = 27");
        leader.sync(&first["generationId"], &[])?;
        send_script(&mut leader.runner, &await_rebalance)?;
        let joined = leader.join("ffff00fe")?;
        let (second, mut other) = waiter.join().ok().context("the joining thread panicked")?;
        second?;
        let metadata: BTreeSet<&str> = joined["members"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|m| m["metadata"].as_str())
            .collect();
        ensure!(metadata == BTreeSet::from(["00", "ffff00fe"]), "{protocol_type}: {joined}");
        let generation = joined["generationId"].clone();
        let pairs = [(leader.id.clone(), "deadbeef"), (other.id.clone(), "")];
        let synced = leader.sync(&generation, &pairs)?;
        ensure!(
            (&synced["errorCode"], &synced["assignment"]) == (&json!(0), &json!("deadbeef")),
            "{synced}"
        );
        let empty = other.sync(&generation, &[])?;
        ensure!((&empty["errorCode"], &empty["assignment"]) == (&json!(0), &json!("")), "{empty}");
    }
    Ok(())
}

/// No member gets UNKNOWN_MEMBER_ID because others join concurrently.
#[test]
fn concurrent_joins_share_one_generation() -> Result<()> {
    let options = NodeOptions::default().with_property("group.initial.rebalance.delay.ms", "3000");
    let mut fixture = Fixture::start_with(options)?;
    fixture.create_topic("t", 1, "")?;
    wait_for_coordinator(&mut fixture)?;
    let join = |_| -> Result<_> {
        let mut member = Member::new(&fixture, "g", "consumer")?;
        Ok(std::thread::spawn(move || member.join("00").map(|joined| (member, joined))))
    };
    let threads: Vec<_> = (0..8).map(join).collect::<Result<_>>()?;
    let mut members = Vec::new();
    for thread in threads {
        members.push(thread.join().ok().context("a joining thread panicked")??);
    }
    let generations: BTreeSet<String> =
        members.iter().map(|(_, joined)| joined["generationId"].to_string()).collect();
    ensure!(generations.len() == 1, "{generations:?}");
    let is_leader = |(member, joined): &&(Member, Json)| joined["leader"] == json!(member.id);
    let leaders: Vec<_> = members.iter().filter(is_leader).collect();
    ensure!(leaders.len() == 1, "{} leaders", leaders.len());
    ensure!(leaders[0].1["members"].as_array().map(Vec::len) == Some(8), "{}", leaders[0].1);
    let generation = members[0].1["generationId"].clone();
    for (member, _) in &mut members {
        let heartbeat = json!({"groupId": "g", "generationId": generation, "memberId": member.id});
        let response = send_script(&mut member.runner, &format!("Heartbeat 3 {heartbeat}"))?;
        ensure!(response["errorCode"] == 0, "{response}");
    }
    Ok(())
}

#[test]
fn committed_offsets_keep_metadata_and_leader_epoch() -> Result<()> {
    let mut fixture = Fixture::start()?;
    fixture.create_topic("t", 3, "")?;
    wait_for_coordinator(&mut fixture)?;
    let commit = |group: &str, offset: u32| {
        format!(
            "OffsetCommit 8 {{\"groupId\": \"{group}\", \"generationIdOrMemberEpoch\": -1, \"memberId\": \"\", \"topics\": [{{\"name\": \"t\", \"partitions\": [{{\"partitionIndex\": 0, \"committedOffset\": {offset}, \"committedLeaderEpoch\": 7, \"committedMetadata\": \"\u{00fc}ber {group}\"}}, {{\"partitionIndex\": 1, \"committedOffset\": 0, \"committedMetadata\": null}}]}}]}}\n  until topics[0].partitions[0].errorCode = 0"
        )
    };
    for (group, offset) in [("one", 11), ("two", 22)] {
        fixture.send(&commit(group, offset))?;
    }
    // Several groups in one request (version 8), one of them unknown.
    let response = fixture.send(r#"OffsetFetch 8 {"requireStable": true, "groups": [{"groupId": "one", "topics": [{"name": "t", "partitionIndexes": [0, 1, 2]}]}, {"groupId": "two", "topics": null}, {"groupId": "nobody", "topics": [{"name": "t", "partitionIndexes": [0]}]}]}"#)?;
    let group = |name: &str| {
        let groups = response["groups"].as_array().into_iter().flatten();
        groups.clone().find(|group| group["groupId"] == json!(name)).cloned().unwrap_or_default()
    };
    let partition = |name: &str, index: u32| {
        let group = group(name);
        let all = group["topics"][0]["partitions"].as_array().cloned().unwrap_or_default();
        let found = all.into_iter().find(|p| p["partitionIndex"] == json!(index));
        let p = found.unwrap_or_default();
        json!([p["committedOffset"], p["committedLeaderEpoch"], p["metadata"], p["errorCode"]])
    };
    assert_eq!(partition("one", 0), json!([11, 7, "\u{fc}ber one", 0]));
    assert_eq!(partition("one", 1), json!([0, -1, "", 0]));
    assert_eq!(
        partition("one", 2),
        json!([-1, -1, "", 0]),
        "a partition without a commit should not be an error"
    );
    assert_eq!(partition("two", 0), json!([22, 7, "\u{fc}ber two", 0]));
    assert_eq!(partition("nobody", 0), json!([-1, -1, "", 0]));
    assert_eq!(group("nobody")["errorCode"], 0);
    Ok(())
}

/// A group id may be any string. JoinGroup only rejects the empty string.
#[test]
fn group_ids_may_be_any_string() -> Result<()> {
    let mut fixture = Fixture::start()?;
    fixture.create_topic("t", 1, "")?;
    wait_for_coordinator(&mut fixture)?;
    let long = "n".repeat(30_000);
    let names =
        ["with space", "a/b\\c", "..", "quote\"s", "line\nbreak", "\u{1F980}\u{0}nul", " ", &long];
    for name in names {
        let request = json!({"groupId": name, "generationIdOrMemberEpoch": -1, "memberId": "", "topics": [{"name": "t", "partitions": [{"partitionIndex": 0, "committedOffset": 1}]}]});
        fixture.send(&format!(
            "OffsetCommit 8 {request}\n  until topics[0].partitions[0].errorCode = 0"
        ))?;
        let mut member = Member::new(&fixture, name, "consumer")?;
        member.join("00").with_context(|| name.chars().take(20).collect::<String>())?;
    }
    let check = |fixture: &mut Fixture| -> Result<()> {
        let listed = fixture.send("ListGroups 4 {}\n  until errorCode = 0")?;
        let listed: BTreeSet<&str> = listed["groups"]
            .as_array()
            .into_iter()
            .flatten()
            .filter_map(|g| g["groupId"].as_str())
            .collect();
        ensure!(names.iter().all(|name| listed.contains(name)), "{listed:?}");
        Ok(())
    };
    check(&mut fixture)?;
    let empty = send_script(
        &mut fixture.runner,
        r#"JoinGroup 5 {"groupId": "", "sessionTimeoutMs": 30000, "rebalanceTimeoutMs": 30000, "memberId": "", "protocolType": "consumer", "protocols": [{"name": "v0", "metadata": "00"}]}"#,
    )?;
    ensure!(empty["errorCode"] == 24, "INVALID_GROUP_ID: {empty}");
    fixture.node.kill9()?;
    fixture.node.restart()?;
    fixture.runner = ScriptRunner::connect(&fixture.node)?;
    wait_for_coordinator(&mut fixture)?;
    check(&mut fixture)
}

/// Burrow, kminion and others read committed offsets from `__consumer_offsets`.
#[test]
fn kafka_formatter_reads_offset_commit_records() -> Result<()> {
    ensure_java!();
    let mut fixture = Fixture::start()?;
    fixture.create_topic("t", 1, "")?;
    wait_for_coordinator(&mut fixture)?;
    fixture.send("OffsetCommit 8 {\"groupId\": \"g\", \"generationIdOrMemberEpoch\": -1, \"memberId\": \"\", \"topics\": [{\"name\": \"t\", \"partitions\": [{\"partitionIndex\": 0, \"committedOffset\": 5, \"committedLeaderEpoch\": 2, \"committedMetadata\": \"m\"}]}]}\n  until topics[0].partitions[0].errorCode = 0")?;
    let described = fixture.send(r#"DescribeConfigs 4 {"resources": [{"resourceType": 2, "resourceName": "__consumer_offsets", "configurationKeys": ["cleanup.policy"]}]}"#)?;
    ensure!(described["results"][0]["configs"][0]["value"] == "compact", "{described}");
    let printed = run_tool(
        "kafka-console-consumer",
        &[
            "--bootstrap-server",
            fixture.node.bootstrap(),
            "--topic",
            "__consumer_offsets",
            // Group `g` commits to partition 3. The console consumer's own group commits to a different partition.
            "--partition",
            "3",
            "--offset",
            "earliest",
            "--max-messages",
            "1",
            "--timeout-ms",
            "40000",
            "--formatter",
            "org.apache.kafka.tools.consumer.OffsetsMessageFormatter",
        ],
        "",
    )?;
    let record: Json = serde_json::from_str(printed.stdout.trim())
        .with_context(|| format!("{}{}", printed.stdout, printed.stderr))?;
    let key = json!({"type": 1, "data": {"group": "g", "topic": "t", "partition": 0}});
    let normalize = |part: &Json| json!({"type": part.get("type").or_else(|| part.get("version")), "data": part["data"]});
    ensure!(normalize(&record["key"]) == key, "{record}");
    let version = record["value"]["version"].as_i64();
    ensure!(matches!(version, Some(3 | 4)), "{record}");
    let value = &record["value"]["data"];
    let read = json!([value["offset"], value["leaderEpoch"], value["metadata"]]);
    ensure!(read == json!([5, 2, "m"]), "{record}");
    Ok(())
}
