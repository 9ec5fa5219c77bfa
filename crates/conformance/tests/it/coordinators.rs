//! Group coordinator failover: the new coordinator restores the members, their assignments and their offsets.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use bytes::Bytes;
use ottla_codec::{Message, Str};
use ottla_conformance::RawClient;
use ottla_protocol::{
    ApiKey, ConsumerGroupHeartbeatRequest, ConsumerGroupHeartbeatResponse, FindCoordinatorRequest,
    FindCoordinatorResponse, HeartbeatRequest, HeartbeatResponse, JoinGroupRequest,
    JoinGroupResponse, OffsetCommitRequest, OffsetCommitResponse, OffsetFetchRequest,
    OffsetFetchResponse, SyncGroupRequest, SyncGroupResponse, join_group_request,
    offset_commit_request, offset_fetch_request, sync_group_request,
};
use ottla_testkit::{Cluster, wait_for};

/// The timeout for a group's coordinator to become available, allowing for a loaded machine.
const LIMIT: Duration = Duration::from_secs(60);

const TOPIC: &str = "read-by-groups";

/// Errors after which a client rediscovers the coordinator or waits for it.
const LOADING: i16 = 14;
const NOT_AVAILABLE: i16 = 15;
const NOT_COORDINATOR: i16 = 16;

fn three() -> Result<Cluster> {
    let overrides = [
        "offsets.topic.replication.factor=3",
        "offsets.topic.num.partitions=3",
        "min.insync.replicas=2",
        "broker.session.timeout.ms=3000",
        "broker.heartbeat.interval.ms=500",
        "replica.lag.time.max.ms=3000",
    ];
    let cluster = Cluster::start(3, &overrides)?;
    let create = ["topic", "create", TOPIC, "--partitions", "4", "--replication-factor", "3"];
    cluster.ottla(&create, "")?;
    Ok(cluster)
}

/// Returns the coordinator of a group, as reported by node `asked`.
fn coordinator(cluster: &Cluster, asked: u64, group: &str) -> Result<u64> {
    let request = FindCoordinatorRequest {
        coordinator_keys: vec![Str::from(group)],
        ..FindCoordinatorRequest::default()
    };
    let mut client = RawClient::connect(cluster.bootstrap_of(asked))?;
    let found: FindCoordinatorResponse = client.call(ApiKey::FindCoordinator, 4, &request)?;
    let found = found.coordinators.first().context("no coordinator in the response")?;
    ensure!(found.error_code == 0, "error {}", found.error_code);
    Ok(u64::try_from(found.node_id)?)
}

/// Sends a request to the group's coordinator, retrying until it responds with something other than the three errors
/// above.
fn ask<Q: Message, A: Message>(
    cluster: &Cluster,
    asked: u64,
    group: &str,
    (api, version): (ApiKey, i16),
    request: &Q,
    code: impl Fn(&A) -> i16,
) -> Result<A> {
    wait_for("the coordinator", LIMIT, || {
        let node = coordinator(cluster, asked, group).ok()?;
        // The response may still name a node that has just died.
        let mut client = RawClient::connect(cluster.bootstrap_of(node)).ok()?;
        let answer: A = client.call(api, version, request).ok()?;
        let again = [LOADING, NOT_AVAILABLE, NOT_COORDINATOR].contains(&code(&answer));
        (!again).then_some(answer)
    })
}

/// The only member of a classic group.
struct Classic<'a> {
    group: &'a str,
    member: Str,
    generation: i32,
}

impl<'a> Classic<'a> {
    fn join(cluster: &Cluster, asked: u64, group: &'a str) -> Result<Self> {
        let mut request = JoinGroupRequest {
            group_id: Str::from(group),
            session_timeout_ms: 30_000,
            rebalance_timeout_ms: 30_000,
            protocol_type: Str::from_static("consumer"),
            protocols: vec![join_group_request::JoinGroupRequestProtocol {
                name: Str::from_static("range"),
                metadata: Bytes::new(),
            }],
            ..JoinGroupRequest::default()
        };
        let api = (ApiKey::JoinGroup, 5);
        let code = |joined: &JoinGroupResponse| joined.error_code;
        // The first response only assigns a member id (KIP-394).
        request.member_id = ask(cluster, asked, group, api, &request, code)?.member_id;
        let joined = ask(cluster, asked, group, api, &request, code)?;
        ensure!(joined.error_code == 0, "join: {}", joined.error_code);
        let (member, generation) = (joined.member_id, joined.generation_id);
        let request = SyncGroupRequest {
            group_id: Str::from(group),
            generation_id: generation,
            member_id: member.clone(),
            assignments: vec![sync_group_request::SyncGroupRequestAssignment {
                member_id: member.clone(),
                assignment: Bytes::from_static(b"mine"),
            }],
            ..SyncGroupRequest::default()
        };
        let synced: SyncGroupResponse = ask(
            cluster,
            asked,
            group,
            (ApiKey::SyncGroup, 3),
            &request,
            |it: &SyncGroupResponse| it.error_code,
        )?;
        ensure!(synced.error_code == 0 && synced.assignment == b"mine"[..], "{synced:?}");
        Ok(Self { group, member, generation })
    }

    /// Sends a heartbeat, which fails after a rebalance or if the coordinator lost the member.
    fn beat(&self, cluster: &Cluster, asked: u64) -> Result<()> {
        let request = HeartbeatRequest {
            group_id: Str::from(self.group),
            generation_id: self.generation,
            member_id: self.member.clone(),
            ..HeartbeatRequest::default()
        };
        let code = |beat: &HeartbeatResponse| beat.error_code;
        let beat = ask(cluster, asked, self.group, (ApiKey::Heartbeat, 3), &request, code)?;
        ensure!(beat.error_code == 0, "heartbeat: {}", beat.error_code);
        Ok(())
    }
}

fn commit(cluster: &Cluster, asked: u64, member: &Classic<'_>, offset: i64) -> Result<()> {
    let partition = offset_commit_request::OffsetCommitRequestPartition {
        partition_index: 1,
        committed_offset: offset,
        committed_leader_epoch: -1,
        ..Default::default()
    };
    let request = OffsetCommitRequest {
        group_id: Str::from(member.group),
        generation_id_or_member_epoch: member.generation,
        member_id: member.member.clone(),
        topics: vec![offset_commit_request::OffsetCommitRequestTopic {
            name: Str::from_static(TOPIC),
            partitions: vec![partition],
            ..Default::default()
        }],
        ..OffsetCommitRequest::default()
    };
    let code = |done: &OffsetCommitResponse| {
        done.topics
            .first()
            .and_then(|topic| topic.partitions.first())
            .map_or(-1, |it| it.error_code)
    };
    let done = ask(cluster, asked, member.group, (ApiKey::OffsetCommit, 8), &request, code)?;
    ensure!(code(&done) == 0, "commit: {}", code(&done));
    Ok(())
}

/// Builds a request for all offsets of a group. With `stable`, offsets pending in an open transaction are not returned.
fn offsets_of(group: &str, stable: bool) -> OffsetFetchRequest {
    OffsetFetchRequest {
        groups: vec![offset_fetch_request::OffsetFetchRequestGroup {
            group_id: Str::from(group),
            topics: None,
            ..Default::default()
        }],
        require_stable: stable,
        ..OffsetFetchRequest::default()
    }
}

fn error_of(found: &OffsetFetchResponse) -> i16 {
    found.groups.first().map_or(-1, |group| group.error_code)
}

fn committed(cluster: &Cluster, asked: u64, group: &str) -> Result<i64> {
    let request = offsets_of(group, false);
    let found = ask(cluster, asked, group, (ApiKey::OffsetFetch, 8), &request, error_of)?;
    let topics = found.groups.iter().flat_map(|group| &group.topics);
    let partition = topics.flat_map(|topic| &topic.partitions).next();
    partition.map(|it| it.committed_offset).context("no committed offset")
}

/// Sends a ConsumerGroupHeartbeat (KIP-848). Epoch 0 joins the group.
fn beat(
    cluster: &Cluster,
    asked: u64,
    group: &str,
    epoch: i32,
) -> Result<ConsumerGroupHeartbeatResponse> {
    let joins = epoch == 0;
    let request = ConsumerGroupHeartbeatRequest {
        group_id: Str::from(group),
        member_id: Str::from_static("bWVtYmVyLW9mLWdyb3Vw"),
        member_epoch: epoch,
        rebalance_timeout_ms: if joins { 30_000 } else { -1 },
        subscribed_topic_names: joins.then(|| vec![Str::from_static(TOPIC)]),
        topic_partitions: joins.then(Vec::new),
        ..ConsumerGroupHeartbeatRequest::default()
    };
    let code = |beat: &ConsumerGroupHeartbeatResponse| beat.error_code;
    let done = ask(cluster, asked, group, (ApiKey::ConsumerGroupHeartbeat, 1), &request, code)?;
    ensure!(done.error_code == 0, "heartbeat: {done:?}");
    Ok(done)
}

#[test]
fn members_and_offsets_outlive_their_coordinators() -> Result<()> {
    let cluster = three()?;
    let (old, new) = ("classic-group", "consumer-group");
    let member = Classic::join(&cluster, 1, old)?;
    commit(&cluster, 1, &member, 1)?;
    let joined = wait_for("an assignment", LIMIT, || {
        let joined = beat(&cluster, 1, new, 0).ok()?;
        joined
            .assignment
            .as_ref()
            .is_some_and(|all| !all.topic_partitions.is_empty())
            .then_some(joined)
    })?;
    for round in 0..2 {
        cluster.wait_in_sync("__consumer_offsets")?;
        // Take down the coordinator of one group, then that of the other. One node may coordinate both.
        let group = if round % 2 == 0 { old } else { new };
        let led = coordinator(&cluster, 1, group)?;
        let other = led % 3 + 1;
        let pauses = round == 1;
        if pauses {
            cluster.pause(led)?
        } else {
            cluster.kill9(led)?
        }
        wait_for("another coordinator", LIMIT, || {
            coordinator(&cluster, other, group).ok().filter(|now| *now != led)
        })?;
        // No member has to rejoin, and no offset is lost.
        member.beat(&cluster, other)?;
        ensure!(
            committed(&cluster, other, old)? == i64::from(round) + 1,
            "the committed offset regressed"
        );
        commit(&cluster, other, &member, i64::from(round) + 2)?;
        let now = beat(&cluster, other, new, joined.member_epoch)?;
        ensure!(now.member_epoch == joined.member_epoch, "{now:?} after {joined:?}");
        if pauses {
            cluster.cont(led)?
        } else {
            cluster.start_node(led)?
        }
        cluster.wait_ready()?;
    }
    cluster.stop()
}

/// Another broker may have become the coordinator and hold newer offsets. With stale offsets, a
/// consume-transform-produce client would process records twice.
#[test]
fn a_coordinator_without_a_controller_tells_no_stable_offsets() -> Result<()> {
    let overrides = ["broker.session.timeout.ms=2000", "broker.heartbeat.interval.ms=300"];
    let cluster = Cluster::start_apart(1, 1, &overrides)?;
    let fetch = |stable| {
        let request = offsets_of("g", stable);
        ask(&cluster, 1, "g", (ApiKey::OffsetFetch, 8), &request, error_of)
    };
    ensure!(error_of(&fetch(true)?) == 0);
    cluster.pause(2)?;
    let mut client = RawClient::connect(cluster.bootstrap_of(1))?;
    let mut told = |stable| -> Result<i16> {
        Ok(error_of(&client.call(ApiKey::OffsetFetch, 8, &offsets_of("g", stable))?))
    };
    wait_for("NOT_COORDINATOR", LIMIT, || (told(true).ok()? == NOT_COORDINATOR).then_some(()))?;
    // As in Kafka, a request without `require_stable` still returns the cached offsets.
    ensure!(told(false)? == 0);
    cluster.cont(2)?;
    wait_for("the coordinator to serve stable offsets again", LIMIT, || {
        (told(true).ok()? == 0).then_some(())
    })
}
