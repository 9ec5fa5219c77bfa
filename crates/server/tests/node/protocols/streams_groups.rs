//! When a streams task may change its owner.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use ottla_protocol::offset_commit_request::OffsetCommitRequestTopic;
use ottla_protocol::streams_group_heartbeat_request::{
    Subtopology, TaskIds, TaskOffset, TopicInfo, Topology,
};
use ottla_protocol::{OffsetCommitRequest, StreamsGroupHeartbeatRequest, offset_commit_request};
use ottla_testkit::{Node, wait_until};
use ottla_types::ErrorCode;

use super::{BlockingConnection, LEAVE_EPOCH, TIMEOUT, ensure_code, options};
use crate::support::{create_assigned_topic, running_node};

const TASK_COUNT: i32 = 4;

/// Far above the acceptable recovery lag.
const CHANGELOG_END: i64 = 1_000_000;

/// Returns the node, and a member that owns all tasks.
fn start_with_owner(settings: &str) -> Result<(Node, Member)> {
    let node = running_node(options(&format!(
        "group.streams.initial.rebalance.delay.ms=0 group.streams.assignment.interval.ms=0 \
         group.streams.min.session.timeout.ms=16000 group.streams.session.timeout.ms=16000 {settings}"
    )))?;
    create_assigned_topic(node.bootstrap(), "__consumer_offsets", "1", "")?;
    node.ottla(&format!("topic create t -p {TASK_COUNT}"), "")?;

    let mut owner = Member::new("owner", "first");
    owner.wait_for_all_tasks(&node)?;
    Ok((node, owner))
}

#[derive(Default)]
struct Member {
    id: &'static str,
    process: &'static str,
    epoch: i32,
    active: BTreeSet<i32>,
    standby: BTreeSet<i32>,
    warmup: BTreeSet<i32>,
    /// How far it reports to be behind the changelog of each task.
    lag: i64,
}

impl Member {
    fn new(id: &'static str, process: &'static str) -> Self {
        Self { id, process, ..Self::default() }
    }

    /// Takes the new assignment. Only the next heartbeat confirms a revocation.
    fn heartbeat(&mut self, node: &Node) -> Result<()> {
        let request = StreamsGroupHeartbeatRequest {
            group_id: "g".into(),
            member_id: self.id.into(),
            member_epoch: self.epoch,
            process_id: Some(self.process.into()),
            rebalance_timeout_ms: 600_000,
            topology: (self.epoch == 0).then(topology),
            active_tasks: Some(task_ids(&self.active)),
            standby_tasks: Some(task_ids(&self.standby)),
            warmup_tasks: Some(task_ids(&self.warmup)),
            task_offsets: Some(task_offsets(CHANGELOG_END - self.lag)),
            task_end_offsets: Some(task_offsets(CHANGELOG_END)),
            ..Default::default()
        };
        let response = BlockingConnection::open(node)?.retry(&request, |it| it.error_code)?;
        ensure_code(response.error_code, ErrorCode::None)?;

        self.epoch = response.member_epoch;
        for (owned, assigned) in [
            (&mut self.active, response.active_tasks),
            (&mut self.standby, response.standby_tasks),
            (&mut self.warmup, response.warmup_tasks),
        ] {
            if let Some(tasks) = assigned {
                *owned = tasks.into_iter().flat_map(|it| it.partitions).collect();
            }
        }
        Ok(())
    }

    fn wait_for_all_tasks(&mut self, node: &Node) -> Result<()> {
        wait_until("all tasks", TIMEOUT, || {
            self.heartbeat(node).unwrap();
            self.active.iter().copied().eq(0..TASK_COUNT)
        })
    }
}

fn topology() -> Topology {
    let subtopology = Subtopology {
        subtopology_id: "0".into(),
        source_topics: vec!["t".into()],
        state_changelog_topics: vec![TopicInfo {
            name: "g-changelog".into(),
            ..Default::default()
        }],
        ..Default::default()
    };
    Topology { epoch: 0, subtopologies: vec![subtopology] }
}

fn task_ids(tasks: &BTreeSet<i32>) -> Vec<TaskIds> {
    if tasks.is_empty() {
        return Vec::new();
    }
    vec![TaskIds { subtopology_id: "0".into(), partitions: tasks.iter().copied().collect() }]
}

fn task_offsets(offset: i64) -> Vec<TaskOffset> {
    (0..TASK_COUNT)
        .map(|partition| TaskOffset { subtopology_id: "0".into(), partition, offset })
        .collect()
}

/// Sends enough heartbeats to complete a rebalance.
fn reconcile(node: &Node, members: &mut [&mut Member]) -> Result<()> {
    (0..5).try_for_each(|_| members.iter_mut().try_for_each(|member| member.heartbeat(node)))
}

#[test]
fn unrevoked_task_moves_only_when_its_owner_expires_despite_a_restart() -> Result<()> {
    simulated!();

    let (mut node, mut owner) = start_with_owner("")?;
    let mut joiner = Member::new("joiner", "second");
    joiner.heartbeat(&node)?;
    owner.heartbeat(&node)?;
    ensure!(owner.active.len() == 2);

    node.stop()?;
    node.restart()?;
    reconcile(&node, &mut [&mut joiner])?;
    ensure!(joiner.active.is_empty());
    joiner.wait_for_all_tasks(&node)?;

    let client = BlockingConnection::open(&node)?;
    let topic = OffsetCommitRequestTopic {
        name: "t".into(),
        topic_id: client.topic()?.topic_id,
        partitions: vec![offset_commit_request::OffsetCommitRequestPartition::default()],
    };
    let response = client.send(&OffsetCommitRequest {
        group_id: "g".into(),
        member_id: owner.id.into(),
        generation_id_or_member_epoch: owner.epoch,
        topics: vec![topic],
        ..Default::default()
    })?;
    ensure_code(response.topics[0].partitions[0].error_code, ErrorCode::UnknownMemberId)
}

#[test]
fn thread_gets_no_task_that_its_process_still_has() -> Result<()> {
    simulated!();

    let (node, mut owner) = start_with_owner("group.streams.num.standby.replicas=1")?;
    let mut first = Member::new("first-thread", "second");
    reconcile(&node, &mut [&mut owner, &mut first])?;
    ensure!(first.active.len() == 2 && first.standby.len() == 2);

    let mut second = Member::new("second-thread", "second");
    second.heartbeat(&node)?;

    // The second thread is to get the tasks of which the first has standbys.
    owner.epoch = LEAVE_EPOCH;
    owner.heartbeat(&node)?;
    reconcile(&node, &mut [&mut second])?;
    ensure!(second.active.is_empty() && second.standby.is_empty());

    reconcile(&node, &mut [&mut first, &mut second])?;
    ensure!(!second.active.is_empty());
    Ok(())
}

#[test]
fn warm_up_task_becomes_active_once_it_has_caught_up() -> Result<()> {
    simulated!();

    let (node, mut owner) = start_with_owner("")?;
    let mut joiner = Member { lag: CHANGELOG_END, ..Member::new("joiner", "second") };
    reconcile(&node, &mut [&mut owner, &mut joiner])?;
    ensure!(joiner.active.is_empty() && joiner.warmup.len() == 2);

    joiner.lag = 0;
    reconcile(&node, &mut [&mut owner, &mut joiner])?;
    ensure!(joiner.active.len() == 2 && joiner.warmup.is_empty());
    Ok(())
}
