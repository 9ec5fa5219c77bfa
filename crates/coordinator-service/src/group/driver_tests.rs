//! Tests the driver on a partition with real files: records are fsynced before the response is sent, and the next
//! coordinator loads everything that the previous one acknowledged.

use std::future::Future;
use std::time::Duration;

use ottla_group::{
    CommittedOffset, GroupError, JoinGroup, OffsetCommit, OffsetCommitPartition, OffsetCommitTopic,
    OffsetFetch, OffsetFetchTopic,
};
use ottla_partitions::testing::{empty_manager, set_in_sync, standalone_partition};
use ottla_partitions::{Durability, Partition};
use ottla_testkit::TempDir;
use ottla_types::{LeaderEpoch, TopicId, TopicName, TopicPartition, Uuid};

use super::*;

const INDEX: PartitionIndex = PartitionIndex(3);

/// Runs a test with an offsets topic partition that this broker leads.
fn with_partition<F: Future<Output = ()>>(
    durability: Durability,
    test: impl FnOnce(GroupHandle, Arc<Partition>) -> F,
) {
    let dir = TempDir::new("groups").unwrap();
    let name = TopicPartition::new(TopicName::parse(OFFSETS_TOPIC).unwrap(), INDEX);
    let alone = standalone_partition(dir.path(), name, durability);
    let partition = alone.partition.clone();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let test = test(coordinator(), partition);
        tokio::time::timeout(Duration::from_secs(60), test).await.unwrap();
    });
}

fn coordinator() -> GroupHandle {
    let core = GroupConfig::default();
    // Smaller than the batches, so that loading takes more than one read.
    let settings = GroupSettings { core, compression: Compression::Zstd, load_buffer_size: 1 };
    GroupHandle::with_settings(&empty_manager(), settings)
}

/// Submits a request, retrying until the shard is loaded.
async fn submit(groups: &GroupHandle, request: Request) -> Response {
    loop {
        let response = match groups.submit_to_partition(INDEX, request.clone()) {
            CoordinatorResponse::Ready(response) => response,
            CoordinatorResponse::Pending(receiver) => receiver.await.unwrap(),
        };
        let loading =
            request.clone().into_rejection_response(GroupError::CoordinatorLoadInProgress);
        if response != loading {
            return response;
        }
        tokio::task::yield_now().await;
    }
}

fn commit_request(offset: i64) -> Request {
    let partition = OffsetCommitPartition {
        partition: PartitionIndex(0),
        offset: CommittedOffset(offset),
        leader_epoch: None,
        metadata: String::new(),
    };
    let topic_id = TopicId::default();
    Request::OffsetCommit(OffsetCommit {
        group: "g".into(),
        generation: None,
        member: "".into(),
        instance: None,
        retention: None,
        knows_group_id_not_found: true,
        topics: vec![OffsetCommitTopic {
            topic: "t".into(),
            topic_id,
            partitions: [partition].into(),
        }],
    })
}

fn join_request() -> Request {
    Request::JoinGroup(JoinGroup {
        group: "g".into(),
        member: "".into(),
        instance: None,
        client_id: "c".to_owned(),
        client_host: "/127.0.0.1".to_owned(),
        session_timeout: Duration::from_secs(10),
        rebalance_timeout: Duration::from_secs(10),
        protocol_type: "consumer".into(),
        protocols: vec![("range".into(), bytes::Bytes::new())],
        random: Uuid([1; 16]),
        member_id_required: false,
        skip_assignment: false,
        reason: None,
    })
}

async fn committed_offset(groups: &GroupHandle) -> Option<i64> {
    let topic = OffsetFetchTopic {
        topic: "t".into(),
        topic_id: TopicId::default(),
        partitions: vec![PartitionIndex(0)],
    };
    let group = "g".into();
    let topics = Some(vec![topic]);
    let request = Request::OffsetFetch(OffsetFetch {
        group,
        member: None,
        member_epoch: None,
        topics,
        require_stable: false,
    });
    match submit(groups, request).await {
        Response::OffsetFetch(Ok(topics)) => {
            let value = topics[0].partitions[0].1.clone().unwrap();
            value.map(|value| value.offset.0)
        }
        other => panic!("{other:?}"),
    }
}

fn is_ok(response: &Response) -> bool {
    match response {
        Response::OffsetCommit(topics) => topics[0].partitions[0].1.is_ok(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn new_coordinator_loads_committed_offsets() {
    with_partition(Durability::Fsync, async |groups, partition| {
        groups.shards.on_election(partition.clone(), LeaderEpoch(0));
        assert_eq!(committed_offset(&groups).await, None);
        for offset in 0..20 {
            assert!(is_ok(&submit(&groups, commit_request(offset)).await));
            let durable = partition.with_log(|log| log.flushed_to() == log.end_offset());
            assert_eq!(durable, Some(true), "responded before the commit was durable");
        }
        assert_eq!(committed_offset(&groups).await, Some(19));
        // The same coordinator is re-elected in the next epoch, so it keeps its state without reloading.
        groups.shards.on_election(partition.clone(), LeaderEpoch(1));
        assert_eq!(committed_offset(&groups).await, Some(19));
        let other = coordinator();
        other.shards.on_election(partition.clone(), LeaderEpoch(2));
        assert_eq!(committed_offset(&other).await, Some(19));
        // The first coordinator misses this commit, so it must reload when it is re-elected.
        assert!(is_ok(&submit(&other, commit_request(30)).await));
        groups.shards.on_election(partition, LeaderEpoch(3));
        assert_eq!(committed_offset(&groups).await, Some(30));
    });
}

#[test]
fn os_durability_responds_without_waiting_for_fsync() {
    with_partition(Durability::Os, async |groups, partition| {
        groups.shards.on_election(partition, LeaderEpoch(0));
        assert_eq!(committed_offset(&groups).await, None);
        let CoordinatorResponse::Pending(mut receiver) =
            groups.submit_to_partition(INDEX, commit_request(5))
        else {
            panic!("a response to a write is never ready");
        };
        assert!(is_ok(&receiver.try_recv().expect("the response should be immediate")));
    });
}

#[test]
fn losing_leadership_rejects_pending_requests() {
    with_partition(Durability::Fsync, async |groups, partition| {
        groups.shards.on_election(partition.clone(), LeaderEpoch(0));
        assert_eq!(committed_offset(&groups).await, None);
        let submitted = groups.submit_to_partition(INDEX, join_request());
        let CoordinatorResponse::Pending(waiting) = submitted else {
            panic!("the first rebalance is delayed")
        };
        groups.shards.on_resignation(partition.topic_id(), INDEX);
        match waiting.await {
            Ok(Response::JoinGroup(joined)) => {
                assert_eq!(joined.error, Some(GroupError::NotCoordinator));
            }
            other => panic!("{other:?}"),
        }
        assert!(!is_ok(&submit(&groups, commit_request(1)).await));
        // Once this broker leads again, the partition is loaded again.
        groups.shards.on_election(partition, LeaderEpoch(0));
        assert_eq!(committed_offset(&groups).await, None);
        assert!(is_ok(&submit(&groups, commit_request(1)).await));
    });
}

#[test]
fn rejected_append_returns_error_and_timers_fire() {
    with_partition(Durability::Fsync, async |groups, partition| {
        // With too few in-sync replicas the append is rejected, and the client gets an error.
        set_in_sync(&partition, false);
        groups.shards.on_election(partition.clone(), LeaderEpoch(0));
        assert_eq!(committed_offset(&groups).await, None);
        let rejected = submit(&groups, commit_request(1)).await;
        let unavailable =
            commit_request(1).into_rejection_response(GroupError::CoordinatorNotAvailable);
        assert_eq!(rejected, unavailable);
        set_in_sync(&partition, true);
        let mut core = GroupConfig::default();
        core.initial_rebalance_delay = Duration::from_millis(20);
        for shard in groups.shards.shards() {
            shard.deliver_event(|groups, _| groups.set_config(core.clone()));
        }
        match submit(&groups, join_request()).await {
            Response::JoinGroup(joined) => {
                assert_eq!((joined.error, joined.members.len()), (None, 1))
            }
            other => panic!("{other:?}"),
        }
    });
}
