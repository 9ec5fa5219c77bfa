//! Drains and undrains brokers. Where the cluster has no draining state, it uses cordons.

use std::collections::BTreeSet;

use ottla_client::Admin;
use ottla_metadata::controller::BrokerMode;
use ottla_planner::{Cluster, Goal, Obstacle, Plan};
use ottla_types::{ErrorCode, NodeId};

use super::cordon::set_cordon;
use super::modes::set_mode;
use super::{not_registered, require_registered};
use crate::reassignment::{
    Execution, ExecutionObserver, ExecutionOptions, ExecutionReport, blocked_failure, snapshot,
    warn_about_side_effects,
};
use crate::{Exit, Failure, Reporter};

/// A drain plans again until nothing is left, because brokers and partitions may change while it runs.
const PLANS_MAX: usize = 10;

/// Marks the brokers as draining, and reassigns all their replicas.
pub async fn drain(
    admin: &Admin,
    ids: &[NodeId],
    options: ExecutionOptions,
    reporter: &dyn Reporter,
    observer: &mut dyn ExecutionObserver,
) -> Result<ExecutionReport, Failure> {
    let leaving = BTreeSet::from_iter(ids.iter().copied());
    let mut cluster = snapshot::fetch_for_planning(admin, reporter).await?;
    let hidden_topic = find_hidden_topic(admin, &cluster, &leaving).await?;

    for id in leaving.iter().filter(|id| !has_replicas(&cluster, **id)) {
        if !cluster.brokers.contains_key(id) {
            return Err(not_registered(*id));
        }
        // A broker with a hidden topic only seems empty.
        if hidden_topic.is_none() {
            reporter.info(&format!("broker {id} has no replicas"));
        }
    }

    let goal = Goal::Drain(leaving.clone());
    let mut plan = ottla_planner::plan(&cluster, &goal);
    reject_impossible_drain(&cluster, &plan)?;

    let mut execution = Execution::new(admin, options, reporter);
    if !options.dry_run {
        execution.draining = mark_as_draining(admin, &cluster, &leaving, reporter).await?;
    }

    for _ in 0..PLANS_MAX {
        warn_about_side_effects(&cluster, &plan, &leaving, reporter);
        execution.run(&cluster, &plan, observer).await?;

        if execution.may_continue() {
            cluster = snapshot::fetch_for_planning(admin, reporter).await?;
            plan = ottla_planner::plan(&cluster, &goal);
            if !plan.moves.is_empty() {
                continue;
            }

            // Nothing is left to move. Run the empty plan all the same: it supersedes the outdated moves, which would
            // otherwise count as failures.
            execution.run(&cluster, &plan, observer).await?;
        }

        let unplanned = blocked_failure(&cluster, &plan)
            .or_else(|| hidden_topic.as_deref().map(hidden_topic_failure));
        return Ok(execution.finish(unplanned).await);
    }

    let message = format!("the brokers still have replicas after {PLANS_MAX} plans");
    let failure = Failure::new(Exit::Failed, message)
        .with_hint("Check `ottla cluster health`, and run the command again.");
    Ok(execution.finish(Some(failure)).await)
}

/// Fails, before anything is changed, if a partition that has a leader cannot be reassigned. Offline partitions must not
/// keep the others from regaining their replicas.
fn reject_impossible_drain(cluster: &Cluster, plan: &Plan) -> Result<(), Failure> {
    let is_impossible = plan.blocked.iter().any(|(_, obstacle)| *obstacle != Obstacle::NoLeader);
    if is_impossible && let Some(failure) = blocked_failure(cluster, plan) {
        return Err(failure);
    }
    Ok(())
}

fn has_replicas(cluster: &Cluster, id: NodeId) -> bool {
    cluster.partitions.values().any(|partition| partition.replicas.contains(&id))
}

/// A topic that has a log on one of the live `brokers`, but that the user may not describe. Metadata responses omit
/// such topics, so the brokers would look empty.
async fn find_hidden_topic(
    admin: &Admin,
    cluster: &Cluster,
    brokers: &BTreeSet<NodeId>,
) -> Result<Option<String>, Failure> {
    let live = brokers.iter().copied().filter(|id| cluster.is_up(*id)).collect();
    let responses = snapshot::describe_log_dirs(admin, live, true).await;
    let topics =
        responses.values().flatten().flat_map(|it| &it.results).flat_map(|dir| &dir.topics);
    let stored = BTreeSet::from_iter(topics.map(|topic| topic.name.as_str()));

    let visible = BTreeSet::from_iter(cluster.partitions.keys().map(|it| it.topic.as_str()));
    let unknown = Vec::from_iter(stored.difference(&visible).copied());
    if unknown.is_empty() {
        return Ok(None);
    }

    // The others have just been created or deleted.
    let mut topics = admin.client().metadata(Some(&unknown), false).await?.topics.into_iter();
    let denied = topics.find(|it| {
        it.error.as_ref().is_some_and(|it| it.code == ErrorCode::TopicAuthorizationFailed)
    });
    Ok(denied.map(|topic| topic.name))
}

fn hidden_topic_failure(topic: &str) -> Failure {
    let message =
        format!("cannot reassign the replicas of topic {topic}: access to the topic is denied");
    Failure::new(Exit::Denied, message).with_hint(
        "The drain is incomplete. Run it again as a user with the Describe permission on all topics.",
    )
}

/// Keeps new replicas off the brokers, and returns those that are now in the draining state. Only warns where that is
/// not possible, because the replicas of a lost broker must be reassigned regardless.
async fn mark_as_draining(
    admin: &Admin,
    cluster: &Cluster,
    leaving: &BTreeSet<NodeId>,
    reporter: &dyn Reporter,
) -> Result<BTreeSet<NodeId>, Failure> {
    let ids =
        BTreeSet::from_iter(leaving.iter().copied().filter(|id| cluster.brokers.contains_key(id)));
    if ids.is_empty() {
        return Ok(ids);
    }

    // If the cluster has no draining state, or the user may not set it, the brokers are cordoned instead.
    let is_state_set = match set_mode(admin, BrokerMode::Draining, &ids, true).await {
        Err(failure) if failure.exit == Exit::Denied => false,
        result => result?,
    };

    for id in &ids {
        let marked = if is_state_set {
            Ok("draining")
        } else {
            set_cordon(admin, cluster, *id, true).await.map(|()| "cordoned")
        };
        match marked {
            Ok(state) => reporter.info(&format!(
                "Broker {id} is {state}: it gets no new replicas. To undo: `ottla broker undrain {id}`."
            )),
            Err(failure) => reporter.warn(&format!(
                "{failure}; new topics and later drains may place replicas on broker {id}"
            )),
        }
    }

    let defaults = snapshot::fetch_defaults(admin).await?;
    Ok(ids
        .into_iter()
        .filter(|id| snapshot::has_mode(&defaults, BrokerMode::Draining, *id))
        .collect())
}

/// Lets drained or cordoned brokers receive replicas again. Does not move any back.
pub async fn undrain(admin: &Admin, ids: &[NodeId]) -> Result<(), Failure> {
    let mut cluster = snapshot::fetch_assignments(admin).await?;
    let ids = require_registered(&cluster, ids)?;
    let has_state = set_mode(admin, BrokerMode::Draining, &ids, false).await?;

    snapshot::add_disks(admin, &mut cluster, ids.clone()).await;
    for (id, broker) in cluster.brokers.iter().filter(|(id, _)| ids.contains(id)) {
        if broker.is_cordoned || (!has_state && broker.disks.is_empty()) {
            set_cordon(admin, &cluster, *id, false).await?;
        }
    }
    Ok(())
}
