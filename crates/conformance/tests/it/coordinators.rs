//! Group coordinator failover: the new coordinator restores the members, their assignments and their offsets.

mod undecodable_records;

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
const TIMEOUT: Duration = Duration::from_secs(60);

const TOPIC: &str = "read-by-groups";

/// Error codes after which a client rediscovers the coordinator and retries. 14 is COORDINATOR_LOAD_IN_PROGRESS.
const LOADING: i16 = 14;
const NOT_AVAILABLE: i16 = 15;
const NOT_COORDINATOR: i16 = 16;

fn start_cluster() -> Result<Cluster> {
    let overrides = [
        "offsets.topic.replication.factor=3",
        "offsets.topic.num.partitions=3",
        "min.insync.replicas=2",
        "broker.session.timeout.ms=3000",
        "broker.heartbeat.interval.ms=500",
        "replica.lag.time.max.ms=3000",
    ];
    let cluster = Cluster::start(3, &overrides)?;
    cluster.create_topic(TOPIC, 4, 3)?;
    Ok(cluster)
}

/// Returns the coordinator of a group, as reported by node `via_node`.
fn find_coordinator(cluster: &Cluster, via_node: u64, group: &str) -> Result<u64> {
    let request = FindCoordinatorRequest {
        coordinator_keys: vec![Str::from(group)],
        ..FindCoordinatorRequest::default()
    };
    let mut client = RawClient::connect(cluster.bootstrap_of(via_node))?;
    let response: FindCoordinatorResponse = client.call(ApiKey::FindCoordinator, 4, &request)?;
    let response = response.coordinators.first().context("no coordinator in the response")?;
    ensure!(response.error_code == 0, "error {}", response.error_code);
    Ok(u64::try_from(response.node_id)?)
}

/// Sends a request to the group's coordinator, retrying on [`LOADING`], [`NOT_AVAILABLE`] and [`NOT_COORDINATOR`].
fn call_coordinator<Q: Message, A: Message>(
    cluster: &Cluster,
    via_node: u64,
    group: &str,
    (api, version): (ApiKey, i16),
    request: &Q,
    code: impl Fn(&A) -> i16,
) -> Result<A> {
    wait_for("the coordinator", TIMEOUT, || {
        let node = find_coordinator(cluster, via_node, group).ok()?;
        // FindCoordinator may still name a node that has just died, so retry if the connection fails.
        let mut client = RawClient::connect(cluster.bootstrap_of(node)).ok()?;
        let response: A = client.call(api, version, request).ok()?;
        let should_retry = [LOADING, NOT_AVAILABLE, NOT_COORDINATOR].contains(&code(&response));
        (!should_retry).then_some(response)
    })
}

/// The only member of a classic group.
struct ClassicMember<'a> {
    group: &'a str,
    member_id: Str,
    generation: i32,
}

impl<'a> ClassicMember<'a> {
    fn join(cluster: &Cluster, via_node: u64, group: &'a str) -> Result<Self> {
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
        request.member_id =
            call_coordinator(cluster, via_node, group, api, &request, code)?.member_id;
        let joined = call_coordinator(cluster, via_node, group, api, &request, code)?;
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
        let synced: SyncGroupResponse = call_coordinator(
            cluster,
            via_node,
            group,
            (ApiKey::SyncGroup, 3),
            &request,
            |it: &SyncGroupResponse| it.error_code,
        )?;
        ensure!(synced.error_code == 0 && synced.assignment == b"mine"[..], "{synced:?}");
        Ok(Self { group, member_id: member, generation })
    }

    /// Sends a heartbeat, which fails after a rebalance or if the coordinator lost the member.
    fn heartbeat(&self, cluster: &Cluster, via_node: u64) -> Result<()> {
        let request = HeartbeatRequest {
            group_id: Str::from(self.group),
            generation_id: self.generation,
            member_id: self.member_id.clone(),
            ..HeartbeatRequest::default()
        };
        let code = |heartbeat: &HeartbeatResponse| heartbeat.error_code;
        let heartbeat = call_coordinator(
            cluster,
            via_node,
            self.group,
            (ApiKey::Heartbeat, 3),
            &request,
            code,
        )?;
        ensure!(heartbeat.error_code == 0, "heartbeat: {}", heartbeat.error_code);
        Ok(())
    }
}

fn commit(cluster: &Cluster, via_node: u64, member: &ClassicMember<'_>, offset: i64) -> Result<()> {
    let partition = offset_commit_request::OffsetCommitRequestPartition {
        partition_index: 1,
        committed_offset: offset,
        committed_leader_epoch: -1,
        ..Default::default()
    };
    let request = OffsetCommitRequest {
        group_id: Str::from(member.group),
        generation_id_or_member_epoch: member.generation,
        member_id: member.member_id.clone(),
        topics: vec![offset_commit_request::OffsetCommitRequestTopic {
            name: Str::from_static(TOPIC),
            partitions: vec![partition],
            ..Default::default()
        }],
        ..OffsetCommitRequest::default()
    };
    let code = |response: &OffsetCommitResponse| {
        response
            .topics
            .first()
            .and_then(|topic| topic.partitions.first())
            .map_or(-1, |it| it.error_code)
    };
    let response = call_coordinator(
        cluster,
        via_node,
        member.group,
        (ApiKey::OffsetCommit, 8),
        &request,
        code,
    )?;
    ensure!(code(&response) == 0, "commit: {}", code(&response));
    Ok(())
}

/// Builds a request for all offsets of a group. `stable` sets `require_stable`, as transactional consumers do.
fn offset_fetch_request_for(group: &str, stable: bool) -> OffsetFetchRequest {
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

fn group_error(response: &OffsetFetchResponse) -> i16 {
    response.groups.first().map_or(-1, |group| group.error_code)
}

fn committed_offset(cluster: &Cluster, via_node: u64, group: &str) -> Result<i64> {
    let request = offset_fetch_request_for(group, false);
    let response = call_coordinator(
        cluster,
        via_node,
        group,
        (ApiKey::OffsetFetch, 8),
        &request,
        group_error,
    )?;
    let topics = response.groups.iter().flat_map(|group| &group.topics);
    let partition = topics.flat_map(|topic| &topic.partitions).next();
    partition.map(|it| it.committed_offset).context("no committed offset")
}

/// Sends a ConsumerGroupHeartbeat (KIP-848). Epoch 0 joins the group.
fn heartbeat(
    cluster: &Cluster,
    via_node: u64,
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
    let code = |heartbeat: &ConsumerGroupHeartbeatResponse| heartbeat.error_code;
    let response = call_coordinator(
        cluster,
        via_node,
        group,
        (ApiKey::ConsumerGroupHeartbeat, 1),
        &request,
        code,
    )?;
    ensure!(response.error_code == 0, "heartbeat: {response:?}");
    Ok(response)
}

#[test]
fn members_and_offsets_survive_coordinator_failover() -> Result<()> {
    let cluster = start_cluster()?;
    let (classic_group, consumer_group) = ("classic-group", "consumer-group");
    let member = ClassicMember::join(&cluster, 1, classic_group)?;
    commit(&cluster, 1, &member, 1)?;
    let joined = wait_for("an assignment", TIMEOUT, || {
        let joined = heartbeat(&cluster, 1, consumer_group, 0).ok()?;
        joined
            .assignment
            .as_ref()
            .is_some_and(|all| !all.topic_partitions.is_empty())
            .then_some(joined)
    })?;
    for round in 0..2 {
        cluster.wait_in_sync("__consumer_offsets")?;
        // Take down the coordinator of one group, then that of the other. One node may coordinate both.
        let group = if round % 2 == 0 { classic_group } else { consumer_group };
        let victim = find_coordinator(&cluster, 1, group)?;
        let other = victim % 3 + 1;
        let pauses = round == 1;
        if pauses {
            cluster.pause(victim)?
        } else {
            cluster.kill9(victim)?
        }
        wait_for("another coordinator", TIMEOUT, || {
            find_coordinator(&cluster, other, group).ok().filter(|now| *now != victim)
        })?;
        // No member has to rejoin, and no offset is lost.
        member.heartbeat(&cluster, other)?;
        ensure!(
            committed_offset(&cluster, other, classic_group)? == i64::from(round) + 1,
            "the committed offset regressed"
        );
        commit(&cluster, other, &member, i64::from(round) + 2)?;
        let now = heartbeat(&cluster, other, consumer_group, joined.member_epoch)?;
        ensure!(now.member_epoch == joined.member_epoch, "{now:?} after {joined:?}");
        if pauses {
            cluster.resume(victim)?
        } else {
            cluster.start_node(victim)?
        }
        cluster.wait_ready()?;
    }
    cluster.stop()
}

/// While a coordinator is cut off from the controller and its followers, another broker may have taken over its groups
/// and hold newer offsets. Stale offsets would make a consume-transform-produce client process records twice.
#[test]
fn stable_offsets_need_the_controller_or_the_followers() -> Result<()> {
    let overrides = [
        "broker.session.timeout.ms=4000",
        "broker.heartbeat.interval.ms=300",
        "offsets.topic.replication.factor=2",
    ];
    let cluster = Cluster::start_with_separate_roles(2, 1, &overrides)?;
    let fetch = |stable| {
        let request = offset_fetch_request_for("g", stable);
        call_coordinator(&cluster, 1, "g", (ApiKey::OffsetFetch, 8), &request, group_error)
    };
    ensure!(group_error(&fetch(true)?) == 0);
    let coordinator = find_coordinator(&cluster, 1, "g")?;
    let follower = 3 - coordinator;
    cluster.pause(3)?;
    cluster.pause(follower)?;

    let mut client = RawClient::connect(cluster.bootstrap_of(coordinator))?;
    let mut fetch_error = |stable| -> Result<i16> {
        Ok(group_error(&client.call(
            ApiKey::OffsetFetch,
            8,
            &offset_fetch_request_for("g", stable),
        )?))
    };
    wait_for("NOT_COORDINATOR", TIMEOUT, || {
        (fetch_error(true).ok()? == NOT_COORDINATOR).then_some(())
    })?;
    // As in Kafka, a request without `require_stable` still returns the cached offsets.
    ensure!(fetch_error(false)? == 0);
    cluster.resume(follower)?;
    wait_for("the coordinator to serve stable offsets again", TIMEOUT, || {
        (fetch_error(true).ok()? == 0).then_some(())
    })
}
