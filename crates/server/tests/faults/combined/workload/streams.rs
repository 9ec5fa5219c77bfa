//! Members of a streams group whose one subtopology reads the first topic. They join, leave and vanish.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use ottla_client::Connection;
use ottla_protocol::StreamsGroupHeartbeatRequest;
use ottla_protocol::streams_group_heartbeat_request::{
    Subtopology, TaskIds, TaskOffset, TopicInfo, Topology,
};
use ottla_testkit::Random;
use ottla_types::ErrorCode;

use super::pacing_interval;
use crate::combined::broker_client::error_code;
use crate::combined::context::Context;
use crate::combined::feature::Feature;
use crate::combined::plan::TOPICS;
use crate::combined::violation::ViolationKind;

const GROUP: &str = "counters";
const SUBTOPOLOGY: &str = "0";
const SESSION_TIMEOUT: Duration = Duration::from_secs(4);

/// Longer than a run, so that only an expired session takes tasks from a member.
const REBALANCE_TIMEOUT_MS: i32 = 3_600_000;

const JOIN_EPOCH: i32 = 0;
const LEAVE_EPOCH: i32 = -1;

pub(crate) struct Application {
    members: [Member; 2],
    coordinator: Option<Connection>,
}

struct Member {
    id: String,
    epoch: i32,
    tasks: BTreeSet<i32>,
    /// The coordinator cannot have expired the session before this time.
    session_end: Instant,
}

pub(super) async fn run(context: Arc<Context>, mut random: Random) {
    let mut application = Application::new(&mut random);
    let mut pace = pacing_interval(300);

    for index in [0, 1].into_iter().cycle() {
        pace.tick().await;

        let leaves = random.once_in(12);
        if leaves && !random.once_in(4) {
            application.members[index].epoch = LEAVE_EPOCH;
        }

        let _ = application.heartbeat(&context, index).await;
        if leaves {
            application.members[index] = Member::new(&mut random);
        }
    }
}

impl Application {
    pub(crate) fn new(random: &mut Random) -> Self {
        Self { members: [Member::new(random), Member::new(random)], coordinator: None }
    }

    /// Sends one round of heartbeats, and succeeds if each task has one owner and the load is even.
    pub(crate) async fn ensure_assigned(
        &mut self,
        context: &Context,
        task_count: usize,
    ) -> Result<()> {
        self.heartbeat(context, 0).await?;
        self.heartbeat(context, 1).await?;

        let [one, other] = self.members.each_ref().map(|member| &member.tasks);
        ensure!(
            one.is_disjoint(other)
                && one.len() + other.len() == task_count
                && one.len().abs_diff(other.len()) <= 1,
            "the members have {one:?} and {other:?} of {task_count} tasks"
        );
        Ok(())
    }

    async fn heartbeat(&mut self, context: &Context, index: usize) -> Result<()> {
        let coordinator = match self.coordinator.take() {
            Some(connection) => connection,
            None => context.client().connect_to_coordinator(GROUP).await?,
        };
        self.members[index].heartbeat(context, &coordinator).await?;
        self.coordinator = Some(coordinator);

        // With several brokers, a deposed coordinator may still extend a session.
        let [one, other] = &self.members;
        let are_both_live = one.session_end.min(other.session_end) > Instant::now();
        if context.plan.brokers == 1 && are_both_live && !one.tasks.is_disjoint(&other.tasks) {
            let detail = format!("streams members own tasks {:?} and {:?}", one.tasks, other.tasks);
            context
                .ok_or_record_violation::<()>(Err(ViolationKind::SharedTask.with_detail(detail)));
        }
        Ok(())
    }
}

impl Member {
    fn new(random: &mut Random) -> Self {
        let id = format!("member-{:x}", random.next_u64());
        Self { id, epoch: JOIN_EPOCH, tasks: BTreeSet::new(), session_end: Instant::now() }
    }

    async fn heartbeat(&mut self, context: &Context, coordinator: &Connection) -> Result<()> {
        let owned = TaskIds {
            subtopology_id: SUBTOPOLOGY.into(),
            partitions: self.tasks.iter().copied().collect(),
        };

        // A stateful task moves only to a member that has caught up.
        let task_count = i32::try_from(context.plan.topics[0].partitions)?;
        let offsets = Vec::from_iter((0..task_count).map(|partition| TaskOffset {
            subtopology_id: SUBTOPOLOGY.into(),
            partition,
            offset: 0,
        }));

        let request = StreamsGroupHeartbeatRequest {
            group_id: GROUP.into(),
            member_id: self.id.as_str().into(),
            member_epoch: self.epoch,
            process_id: Some(self.id.as_str().into()),
            rebalance_timeout_ms: REBALANCE_TIMEOUT_MS,
            topology: (self.epoch == JOIN_EPOCH).then(|| topology(context)),
            active_tasks: Some(if self.tasks.is_empty() { Vec::new() } else { vec![owned] }),
            standby_tasks: Some(Vec::new()),
            warmup_tasks: Some(Vec::new()),
            task_offsets: Some(offsets.clone()),
            task_end_offsets: Some(offsets),
            ..StreamsGroupHeartbeatRequest::default()
        };

        let sent = Instant::now();
        let response = coordinator.send(&request).await?;

        let code = error_code(response.error_code);
        if matches!(code, ErrorCode::FencedMemberEpoch | ErrorCode::UnknownMemberId) {
            self.epoch = JOIN_EPOCH;
            self.tasks.clear();
        }
        ensure!(
            code.is_none(),
            "StreamsGroupHeartbeat: {} {:?}",
            code.name(),
            response.error_message
        );

        if self.epoch == LEAVE_EPOCH {
            self.tasks.clear();
        } else if let Some(tasks) = response.active_tasks {
            self.tasks = tasks.into_iter().flat_map(|it| it.partitions).collect();
            context.add_to_counter("streams_tasks_assigned", self.tasks.len());
        }

        self.epoch = response.member_epoch;
        self.session_end = sent + SESSION_TIMEOUT;
        Ok(())
    }
}

fn topology(context: &Context) -> Topology {
    let mut subtopology = Subtopology {
        subtopology_id: SUBTOPOLOGY.into(),
        source_topics: vec![TOPICS[0].into()],
        ..Subtopology::default()
    };

    // A changelog must have as many partitions as its source.
    if !context.plan.has(Feature::AddPartitions) {
        let changelog = TopicInfo { name: "counters-changelog".into(), ..TopicInfo::default() };
        subtopology.state_changelog_topics.push(changelog);
    }
    Topology { epoch: 0, subtopologies: vec![subtopology] }
}
