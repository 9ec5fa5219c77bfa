//! `ottla broker drain` and `undrain`. Where the cluster has no draining state, they use cordons (KIP-1066).

use std::collections::BTreeSet;

use clap::Args;
use ottla_client::{Admin, AlterOp, ConfigAlteration, ConfigResource, ResourceType};
use ottla_metadata::controller::BrokerMode;
use ottla_metadata::features::{METADATA_VERSION, MetadataVersion};
use ottla_planner::{Cluster, Goal, Obstacle, Plan};
use ottla_types::{ErrorCode, NodeId};
use tokio::time::Instant;

use super::modes::{registered_ids, set_mode};
use super::{list, not_registered};
use crate::commands::reassignment::snapshot::{self, BROKER_TIMEOUT, SETTLE_INTERVAL};
use crate::commands::reassignment::{
    Execution, ExecutionArgs, blocked_failure, warn_about_side_effects,
};
use crate::exit::{Exit, Failure};
use crate::terminal::Terminal;

/// A drain plans again until nothing is left, because brokers and partitions may change while it runs.
const PLANS_MAX: usize = 10;

/// Arguments of `ottla broker drain`.
#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// Broker IDs
    #[arg(value_name = "ID", required = true)]
    ids: Vec<u32>,
    #[command(flatten)]
    execution: ExecutionArgs,
}

pub(super) async fn drain(
    admin: &Admin,
    args: &DrainArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let leaving = BTreeSet::from_iter(args.ids.iter().copied().map(NodeId));
    let mut cluster = snapshot::fetch_for_planning(admin, terminal).await?;
    let hidden = find_hidden_topic(admin, &cluster, &leaving).await?;
    let unplanned = |cluster: &Cluster, plan: &Plan| {
        blocked_failure(cluster, plan).or_else(|| hidden.as_deref().map(hidden_topic_failure))
    };

    for id in
        leaving.iter().filter(|id| !cluster.partitions.values().any(|it| it.replicas.contains(id)))
    {
        cluster.brokers.get(id).ok_or_else(|| not_registered(*id))?;
        if hidden.is_none() {
            terminal.info(format!("broker {id} has no replicas"));
        }
    }

    let goal = Goal::Drain(leaving.clone());
    let mut plan = ottla_planner::plan(&cluster, &goal);
    // An impossible drain changes nothing. Offline partitions must not keep the others from regaining their replicas.
    let is_impossible = plan.blocked.iter().any(|(_, obstacle)| *obstacle != Obstacle::NoLeader);
    if let Some(failure) = blocked_failure(&cluster, &plan)
        && is_impossible
    {
        return Err(failure);
    }

    let mut execution = Execution::new(admin, args.execution, terminal);
    if !args.execution.dry_run {
        execution.draining = mark_as_draining(admin, &cluster, &leaving, terminal).await?;
    }

    for _ in 0..PLANS_MAX {
        warn_about_side_effects(&cluster, &plan, &leaving, terminal);
        execution.run(&cluster, &plan).await?;
        if !execution.may_continue() {
            return execution.finish("Nothing to reassign.", unplanned(&cluster, &plan)).await;
        }

        cluster = snapshot::fetch_for_planning(admin, terminal).await?;
        plan = ottla_planner::plan(&cluster, &goal);
        if plan.moves.is_empty() {
            execution.run(&cluster, &plan).await?;
            return execution.finish("Nothing to reassign.", unplanned(&cluster, &plan)).await;
        }
    }

    let failure = Failure::new(
        Exit::Failed,
        format!("the brokers still have replicas after {PLANS_MAX} plans"),
    );
    execution
        .finish(
            "",
            Some(failure.with_hint("Check `ottla cluster health`, and run the command again.")),
        )
        .await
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

pub(super) async fn undrain(
    admin: &Admin,
    ids: &[u32],
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let mut cluster = snapshot::fetch_assignments(admin).await?;
    let ids = registered_ids(&cluster, ids)?;
    let has_state = set_mode(admin, BrokerMode::Draining, &ids, false).await?;
    snapshot::add_disks(admin, &mut cluster, ids.clone()).await;
    for (id, broker) in cluster.brokers.iter().filter(|(id, _)| ids.contains(id)) {
        if broker.is_cordoned || (!has_state && broker.disks.is_empty()) {
            set_cordon(admin, &cluster, *id, false).await?;
        }
    }
    terminal.info("Run `ottla cluster balance` to move replicas back.");
    list(admin, Some(&ids), terminal).await
}

/// Keeps new replicas off the brokers, and returns those that are now in the draining state. Only warns where that is
/// not possible, because the replicas of a lost broker must be reassigned regardless.
async fn mark_as_draining(
    admin: &Admin,
    cluster: &Cluster,
    leaving: &BTreeSet<NodeId>,
    terminal: Terminal,
) -> Result<BTreeSet<NodeId>, Failure> {
    let ids =
        BTreeSet::from_iter(leaving.iter().copied().filter(|id| cluster.brokers.contains_key(id)));
    if ids.is_empty() {
        return Ok(ids);
    }

    let has_state = match set_mode(admin, BrokerMode::Draining, &ids, true).await {
        Err(failure) if failure.exit == Exit::Denied => false,
        result => result?,
    };

    for id in &ids {
        let marked = if has_state {
            Ok("draining")
        } else {
            set_cordon(admin, cluster, *id, true).await.map(|()| "cordoned")
        };
        match marked {
            Ok(state) => terminal.info(format!(
                "Broker {id} is {state}: it gets no new replicas. To undo: `ottla broker undrain {id}`."
            )),
            Err(failure) => terminal.warn(format!(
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

async fn set_cordon(
    admin: &Admin,
    cluster: &Cluster,
    id: NodeId,
    is_cordoned: bool,
) -> Result<(), Failure> {
    let verb = if is_cordoned { "cordon" } else { "uncordon" };
    let conflict =
        |reason| Err(Failure::new(Exit::Conflict, format!("cannot {verb} broker {id}: {reason}")));

    // Only the broker itself can validate a new value of the config.
    if !cluster.is_up(id) {
        return conflict("the broker is down");
    }
    // Check first, because Kafka before 4.3 would store the unknown config without applying it.
    if !supports_cordoning(admin).await? {
        return conflict("cordoning needs metadata.version 4.3-IV0");
    }

    let op = if is_cordoned { AlterOp::Set } else { AlterOp::Delete };
    let change = ConfigAlteration {
        name: "cordoned.log.dirs".to_owned(),
        op,
        value: is_cordoned.then(|| "*".to_owned()),
    };
    admin
        .alter_configs(&ConfigResource::new(ResourceType::Broker, id.to_string()), &[change], false)
        .await?;

    let started = Instant::now();
    while started.elapsed() < BROKER_TIMEOUT {
        let responses = snapshot::describe_log_dirs(admin, vec![id], false).await;
        if responses.values().flatten().any(|it| snapshot::is_cordoned(it) == is_cordoned) {
            return Ok(());
        }
        tokio::time::sleep(SETTLE_INTERVAL).await;
    }

    conflict(
        "the change has had no effect; check cordoned.log.dirs in the broker's properties file",
    )
}

async fn supports_cordoning(admin: &Admin) -> Result<bool, Failure> {
    let features = admin.describe_features().await?;
    let feature = features.iter().find(|feature| feature.name == METADATA_VERSION);
    let Some(level) = feature.and_then(|feature| feature.finalized) else { return Ok(false) };
    // The cluster may be newer than this program.
    let version = MetadataVersion::from_level(level.min(MetadataVersion::LATEST.level()));
    Ok(version.is_some_and(MetadataVersion::supports_cordoned_directories))
}
