//! `ottla cluster health`: reports cluster problems and how to fix them.
//!
//! The cluster state is fetched first; the findings are a pure function of that state. `ottla doctor` checks whether
//! clients can use the cluster from this machine.

mod advisories;
mod mixed;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ottla_cli_support::pluralize;
use ottla_client::{
    Admin, ClientError, ClusterMetadata, ConfigResource, Node, PartitionMetadata,
    QuorumDescription, QuorumReplica, Reassignment, ResourceType, TopicPartition,
};
use ottla_metadata::controller::BrokerMode;
use ottla_planner::throttle::Configs;
use ottla_types::{ErrorCode, NodeId};
use serde::Serialize;

pub(crate) use self::mixed::{
    LEADERLESS_ADVICE, MIXED_BROKERS_ADVICE, MIXED_QUORUM_ADVICE, list_standbys,
};
use super::super::partition::{fetch_reassignments, is_healthy};
use super::super::quorum::{QUORUM_CONFLICT_ADVICE, find_quorum_conflict};
use super::super::reassignment::snapshot;
use crate::exit::{Exit, Failure};
use crate::output::{Render, Text};
use crate::terminal::Terminal;

/// A metadata log follower counts as lagging if it has not caught up for this long.
const MAX_LAG: Duration = Duration::from_secs(10);
/// Maximum number of names listed on one line.
const MAX_NAMES: usize = 8;

#[derive(Debug, Default)]
struct ClusterState {
    metadata: ClusterMetadata,
    /// Registered brokers, including fenced ones.
    brokers: Vec<Node>,
    /// The cluster-wide broker defaults, which hold the broker modes and the balancer's configs.
    defaults: Configs,
    reassignments: BTreeMap<TopicPartition, Reassignment>,
    /// `min.insync.replicas` of each topic with out-of-sync replicas.
    min_isr: BTreeMap<String, usize>,
    /// The eligible leader replicas (those with all committed records) of each leaderless partition.
    eligible: BTreeMap<TopicPartition, Vec<NodeId>>,
    /// The quorum, or the error from describing it.
    quorum: Option<Result<QuorumDescription, String>>,
    /// The leader's description of another quorum with this cluster's id.
    quorum_conflict: Option<String>,
    /// The voters that follow a leader of the other implementation, Kafka or Ottla.
    standbys: BTreeSet<NodeId>,
    /// Whether a node runs Ottla, as far as that is known.
    runs_ottla: BTreeMap<NodeId, bool>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Severity {
    /// The cluster works, but another failure may cause a partial outage.
    Warning,
    /// Part of the cluster is unavailable.
    Failed,
}

#[derive(Debug, Serialize)]
struct Finding {
    problem: &'static str,
    severity: Severity,
    detail: String,
    advice: String,
    /// The affected partitions, brokers or controllers.
    affected: Vec<String>,
}

#[derive(Serialize)]
struct Health {
    healthy: bool,
    brokers: usize,
    topics: usize,
    partitions: usize,
    moving: usize,
    findings: Vec<Finding>,
    /// Warnings that do not make the cluster unhealthy.
    advisories: Vec<Finding>,
}

impl Render for Health {
    fn text(&self, text: &mut Text) {
        for finding in self.findings.iter().chain(&self.advisories) {
            let severity = match finding.severity {
                Severity::Warning => "warning ",
                Severity::Failed => "FAILED  ",
            };
            let affected = match finding.affected.as_slice() {
                [] => String::new(),
                names => format!(": {}", abbreviate_list(names)),
            };
            text.line(format!("{severity}{}{affected}", finding.detail));
            text.line(format!("        {}", finding.advice));
        }
        let (brokers, topics) =
            (pluralize(self.brokers, "broker"), pluralize(self.topics, "topic"));
        let partitions = pluralize(self.partitions, "partition");
        let moving = match self.moving {
            0 => String::new(),
            moving => format!(", {moving} being reassigned"),
        };
        let verdict = if self.healthy { "healthy" } else { "not healthy" };
        text.line(format!("{verdict}: {brokers}, {topics}, {partitions}{moving}"));
    }
}

pub(crate) fn abbreviate_list(names: &[String]) -> String {
    let shown = names.iter().take(MAX_NAMES).cloned().collect::<Vec<_>>().join(", ");
    match names.len().saturating_sub(MAX_NAMES) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

pub(super) async fn run(admin: &Admin, terminal: Terminal) -> Result<Exit, Failure> {
    let state = fetch_state(admin, terminal).await?;
    let findings = findings(&state);
    let topics = &state.metadata.topics;
    let healthy = findings.is_empty();
    terminal.print(&Health {
        healthy,
        brokers: state.brokers.len(),
        topics: topics.len(),
        partitions: topics.iter().map(|topic| topic.partitions.len()).sum(),
        moving: state.reassignments.len(),
        findings,
        advisories: fetch_advisories(admin, &state, healthy, terminal).await,
    })?;
    Ok(if healthy { Exit::Ok } else { Exit::Unhealthy })
}

async fn fetch_advisories(
    admin: &Admin,
    state: &ClusterState,
    is_healthy: bool,
    terminal: Terminal,
) -> Vec<Finding> {
    // Without a controller, the requests below would only delay the report.
    let Some(Ok(quorum @ QuorumDescription { leader: Some(_), .. })) = &state.quorum else {
        return Vec::new();
    };
    let mut found = Vec::from_iter(advisories::check_voters(quorum));
    let mixed = mixed::check_brokers(&state.runs_ottla);
    // An unhealthy cluster should be repaired before it is balanced, and a canary should not get a full share.
    let checks_balance = is_healthy && mixed.is_none();
    found.extend(mixed);
    found.extend(advisories::check_strays(admin, &state.runs_ottla).await);
    match snapshot::fetch_assignments(admin).await {
        Ok(mut cluster) => {
            if checks_balance {
                snapshot::add_all_disks(admin, &mut cluster).await;
            }
            let has_balancer = snapshot::balancer_config(&state.defaults).is_enabled;
            found.extend(advisories::check_brokers(&cluster, checks_balance, has_balancer));
        }
        Err(error) => terminal.warn(format!("cannot check broker modes and balance: {error}")),
    }
    found
}

async fn fetch_state(admin: &Admin, terminal: Terminal) -> Result<ClusterState, Failure> {
    let metadata = admin.client().metadata(None, false).await?;
    let mut state = ClusterState {
        brokers: admin.describe_cluster().await?.brokers,
        // Ignore errors: the defaults only refine the advice.
        defaults: snapshot::fetch_defaults(admin).await.unwrap_or_default(),
        ..ClusterState::default()
    };
    for topic in &metadata.topics {
        let is_under_replicated =
            |partition: &&PartitionMetadata| partition.isr.len() < partition.replicas.len();
        if topic.partitions.iter().any(|partition| is_under_replicated(&partition)) {
            match fetch_min_isr(admin, &topic.name).await {
                Err(error) if error.code() == Some(ErrorCode::TopicAuthorizationFailed) => {
                    terminal.warn(format!("cannot check min.insync.replicas: {error}"));
                }
                min_isr => drop(state.min_isr.insert(topic.name.clone(), min_isr?)),
            }
        }
        if topic.partitions.iter().any(|partition| partition.leader.is_none()) {
            // Older brokers cannot list eligible leader replicas; the advice is then based on the ISR alone.
            let eligible = admin.eligible_leaders(&topic.name).await.unwrap_or_default();
            let with_topic = |(index, ids)| (TopicPartition::new(topic.name.as_str(), index), ids);
            state.eligible.extend(eligible.into_iter().map(with_topic));
        }
    }
    state.metadata = metadata;
    state.runs_ottla = mixed::identify_brokers(admin, &state.brokers).await;
    // Last, because a request that waits for a controller holds up later requests on the same connection.
    add_controller_state(admin, &mut state, terminal).await;
    if let Some(Ok(quorum)) = &state.quorum {
        state.standbys = mixed::find_standbys(admin, quorum, &state.runs_ottla).await;
    }
    Ok(state)
}

/// Adds what only the active controller knows. Without one, this takes a single timeout.
async fn add_controller_state(admin: &Admin, state: &mut ClusterState, terminal: Terminal) {
    let quorum = admin.describe_quorum().await;
    let may_have_controller = match &quorum {
        Ok(quorum) => quorum.leader.is_some(),
        Err(error) => {
            !error.is_connection_failure() && error.code() != Some(ErrorCode::RequestTimedOut)
        }
    };
    // Ignore errors below: the controller has changed or failed since, or `check_active_controller` reports them.
    if may_have_controller {
        state.reassignments = fetch_reassignments(admin).await.unwrap_or_default();
    }
    if may_have_controller && quorum.is_ok() {
        state.quorum_conflict = find_quorum_conflict(admin).await.unwrap_or_default();
    }
    state.quorum = match quorum {
        Ok(quorum) => Some(Ok(quorum)),
        Err(ClientError::TimedOut { .. }) => {
            Some(Err("timed out describing the metadata quorum".to_owned()))
        }
        Err(error)
            if matches!(error, ClientError::Unsupported { .. })
                || error.code() == Some(ErrorCode::ClusterAuthorizationFailed) =>
        {
            terminal.warn(format!("cannot check the controllers: {error}"));
            None
        }
        Err(other) => Some(Err(other.to_string())),
    };
}

/// A topic's `min.insync.replicas`, or 0 if the topic has been deleted since it was listed.
pub(super) async fn fetch_min_isr(admin: &Admin, topic: &str) -> Result<usize, ClientError> {
    let resource = ConfigResource::new(ResourceType::Topic, topic);
    let configs =
        match admin.describe_configs(&resource, Some(&["min.insync.replicas"]), false).await {
            Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => {
                return Ok(0);
            }
            response => response?,
        };
    Ok(configs.first().and_then(|config| config.value.as_deref()?.parse().ok()).unwrap_or(1))
}

/// The findings, most severe first.
fn findings(state: &ClusterState) -> Vec<Finding> {
    let mut findings = Vec::new();
    if let Some(mut finding) = state.quorum.as_ref().and_then(check_active_controller) {
        if mixed::check_brokers(&state.runs_ottla).is_some() {
            finding.advice = format!("{LEADERLESS_ADVICE} {}", finding.advice);
        }
        findings.push(finding);
    }
    findings.extend(state.quorum_conflict.clone().map(|detail| Finding {
        problem: "quorum_conflict",
        severity: Severity::Failed,
        detail,
        advice: QUORUM_CONFLICT_ADVICE.to_owned(),
        affected: Vec::new(),
    }));
    findings.extend(check_offline_partitions(state));
    findings.extend(check_under_min_isr(state));
    findings.extend(check_under_replicated(state));
    findings.extend(check_fenced_brokers(state));
    findings.extend(check_stuck_reassignments(state));
    if let Some(Ok(quorum)) = &state.quorum {
        let live = state.brokers.iter().filter(|node| !node.fenced);
        findings.extend(mixed::check_quorum(&state.standbys));
        findings.extend(check_metadata_lag(
            quorum,
            &live.map(|node| node.id).collect(),
            &state.standbys,
        ));
    }
    findings
}

fn partitions_where<'p>(
    state: &'p ClusterState,
    predicate: impl Fn(&TopicPartition, &PartitionMetadata) -> bool + 'p,
) -> impl Iterator<Item = (TopicPartition, &'p PartitionMetadata)> + 'p {
    let topics = state.metadata.topics.iter();
    let all = topics.flat_map(|topic| {
        topic
            .partitions
            .iter()
            .map(|partition| (TopicPartition::new(topic.name.as_str(), partition.index), partition))
    });
    all.filter(move |(topic_partition, partition)| predicate(topic_partition, partition))
}

fn to_strings<T: ToString>(items: impl IntoIterator<Item = T>) -> Vec<String> {
    items.into_iter().map(|item| item.to_string()).collect()
}

fn format_brokers(ids: &BTreeSet<NodeId>) -> String {
    let noun = if ids.len() == 1 { "broker" } else { "brokers" };
    format!("{noun} {}", to_strings(ids).join(", "))
}

fn check_active_controller(quorum: &Result<QuorumDescription, String>) -> Option<Finding> {
    let reason = match quorum {
        Ok(quorum) if quorum.leader.is_some() => return None,
        Ok(_) => "the quorum has no leader",
        Err(error) => error,
    };
    Some(Finding {
        problem: "no_controller",
        severity: Severity::Failed,
        detail: format!("no active controller: {reason}"),
        advice: "Start controllers until a majority are running and can reach each other. Until then, topics cannot \
             be created, leaders cannot be elected, and brokers report their last known state. Partitions whose leader \
             is running still serve clients, but a new idempotent producer may wait for a producer id."
            .to_owned(),
        affected: Vec::new(),
    })
}

fn check_offline_partitions(state: &ClusterState) -> Option<Finding> {
    let offline: Vec<_> =
        partitions_where(state, |_, partition| partition.leader.is_none()).collect();
    let mut candidates = BTreeSet::new();
    let mut has_no_candidate = false;
    for (topic_partition, partition) in &offline {
        let eligible = state.eligible.get(topic_partition).filter(|ids| !ids.is_empty());
        let replicas = eligible.unwrap_or(&partition.isr);
        has_no_candidate |= replicas.is_empty();
        candidates.extend(replicas.iter().copied());
    }
    let is_live = |id: &NodeId| state.brokers.iter().any(|node| node.id == *id && !node.fenced);
    let (running, down): (BTreeSet<_>, BTreeSet<_>) = candidates.into_iter().partition(is_live);
    let mut advice = String::new();
    if !down.is_empty() {
        advice += &format!(
            "Start {} to bring an eligible leader replica back online. ",
            format_brokers(&down)
        );
    }
    if !running.is_empty() {
        advice += &format!(
            "An eligible replica is offline on {}; search the broker log for `offline`. ",
            format_brokers(&running)
        );
    }
    if has_no_candidate {
        advice.push_str(
            "Some partitions have no eligible replica: start all brokers that host their replicas, and search \
             the broker logs for `offline`. Only if those replicas are permanently lost, run `ottla partition \
             elect --unclean` to elect the live replica with the longest log; any records missing from that log \
             are lost.",
        );
    }
    (!offline.is_empty()).then(|| Finding {
        problem: "offline_partitions",
        severity: Severity::Failed,
        detail: format!("{} without a leader", pluralize(offline.len(), "partition")),
        advice: advice.trim_end().to_owned(),
        affected: to_strings(offline.into_iter().map(|(topic_partition, _)| topic_partition)),
    })
}

fn check_under_min_isr(state: &ClusterState) -> Option<Finding> {
    let predicate = |topic_partition: &TopicPartition, partition: &PartitionMetadata| {
        let min = state.min_isr.get(&topic_partition.topic).copied().unwrap_or(1);
        // As on the broker, the effective minimum is capped at the replication factor.
        partition.leader.is_some() && partition.isr.len() < min.min(partition.replicas.len())
    };
    let under =
        to_strings(partitions_where(state, predicate).map(|(topic_partition, _)| topic_partition));
    (!under.is_empty()).then(|| Finding {
        problem: "under_min_isr",
        severity: Severity::Failed,
        detail: format!(
            "{} with fewer in-sync replicas than min.insync.replicas",
            pluralize(under.len(), "partition")
        ),
        advice: "Produce requests with acks=all fail on these partitions. Repair or start the lagging or stopped \
             brokers listed below."
            .to_owned(),
        affected: under,
    })
}

fn check_under_replicated(state: &ClusterState) -> Option<Finding> {
    let predicate = |topic_partition: &TopicPartition, partition: &PartitionMetadata| {
        partition.leader.is_some()
            && !is_healthy(partition, state.reassignments.get(topic_partition))
    };
    let under: Vec<_> = partitions_where(state, predicate).collect();
    let missing: BTreeSet<NodeId> = under
        .iter()
        .flat_map(|(_, partition)| {
            partition.replicas.iter().filter(|id| !partition.isr.contains(id)).copied()
        })
        .collect();
    (!under.is_empty()).then(|| Finding {
        problem: "under_replicated",
        severity: Severity::Warning,
        detail: format!("{} with out-of-sync replicas", pluralize(under.len(), "partition")),
        advice: format!(
            "Check {}: start any broker that is down; otherwise see its log for why it is lagging.",
            format_brokers(&missing)
        ),
        affected: to_strings(under.into_iter().map(|(topic_partition, _)| topic_partition)),
    })
}

fn check_fenced_brokers(state: &ClusterState) -> Option<Finding> {
    let fenced =
        Vec::from_iter(state.brokers.iter().filter(|node| node.fenced).map(|node| node.id));
    let mut by_advice = BTreeMap::<&str, BTreeSet<NodeId>>::new();
    for id in &fenced {
        by_advice.entry(fenced_broker_advice(state, *id)).or_default().insert(*id);
    }
    let advice = Vec::from_iter(by_advice.iter().map(|(advice, ids)| match by_advice.len() {
        1 => (*advice).to_owned(),
        _ => format!("For {}: {advice}", format_brokers(ids)),
    }));
    (!fenced.is_empty()).then(|| Finding {
        problem: "fenced_brokers",
        severity: Severity::Warning,
        detail: format!("{} registered but fenced", pluralize(fenced.len(), "broker")),
        advice: advice.join(" "),
        affected: to_strings(fenced),
    })
}

fn fenced_broker_advice(state: &ClusterState, id: NodeId) -> &'static str {
    let is_draining = |id| snapshot::has_mode(&state.defaults, BrokerMode::Draining, id);
    let targets =
        Vec::from_iter(state.brokers.iter().filter(|node| !node.fenced && !is_draining(node.id)));
    let partitions = state.metadata.topics.iter().flat_map(|topic| &topic.partitions);
    let hosted = Vec::from_iter(partitions.filter(|partition| partition.replicas.contains(&id)));
    let has_target = |partition: &&PartitionMetadata| {
        targets.iter().any(|node| !partition.replicas.contains(&node.id))
    };
    if hosted.is_empty() && is_draining(id) {
        "The broker is drained and stopped. Remove it with `ottla broker unregister ID`."
    } else if hosted.is_empty() {
        "Start the broker. If it is no longer needed, remove it with `ottla broker unregister ID`."
    } else if hosted.iter().all(has_target) {
        "Start the broker. If it is permanently lost, reassign its replicas with `ottla broker drain ID` and remove \
         it with `ottla broker unregister ID`."
    } else {
        "Start the broker. If it is permanently lost, add a broker to replace it: too few remain to take its replicas."
    }
}

/// Finds reassignments that cannot complete because a target broker is down.
fn check_stuck_reassignments(state: &ClusterState) -> Option<Finding> {
    let live = |id: &NodeId| state.metadata.broker(*id).is_some();
    let stuck: Vec<&Reassignment> = state
        .reassignments
        .values()
        .filter(|reassignment| !reassignment.adding.iter().all(live))
        .collect();
    let down = stuck.iter().flat_map(|reassignment| &reassignment.adding).filter(|id| !live(id));
    let down: BTreeSet<NodeId> = down.copied().collect();
    (!stuck.is_empty()).then(|| Finding {
        problem: "stuck_reassignments",
        severity: Severity::Warning,
        detail: format!(
            "{} being reassigned to a broker that is down",
            pluralize(stuck.len(), "partition")
        ),
        advice: format!(
            "Start {}, or cancel the reassignment with `ottla partition move TOPIC --cancel`.",
            format_brokers(&down)
        ),
        affected: to_strings(stuck.into_iter().map(|reassignment| &reassignment.partition)),
    })
}

/// Whether a follower of the metadata log has not caught up for [`MAX_LAG`].
pub(crate) fn lags(quorum: &QuorumDescription, replica: &QuorumReplica) -> bool {
    // Take "now" from the leader's clock: the leader reports its current time as its own last fetch time.
    let now = quorum.voters.iter().chain(&quorum.observers).filter_map(|it| it.last_fetch).max();
    let max_lag_ms = i64::try_from(MAX_LAG.as_millis()).unwrap_or(i64::MAX);
    Some(replica.id) != quorum.leader
        && now.is_some_and(|now| {
            replica.last_caught_up.is_none_or(|then| max_lag_ms < now.0.saturating_sub(then.0))
        })
}

/// Finds controllers that are lagging or down, and brokers that are lagging. Brokers that are down have a separate
/// finding. Unregistered brokers are ignored: the leader keeps listing them for a few minutes.
fn check_metadata_lag(
    quorum: &QuorumDescription,
    brokers: &BTreeSet<NodeId>,
    standbys: &BTreeSet<NodeId>,
) -> Option<Finding> {
    let is_lagging =
        |replica: &&QuorumReplica| lags(quorum, replica) && !standbys.contains(&replica.id);
    let voters: Vec<NodeId> =
        quorum.voters.iter().filter(is_lagging).map(|member| member.id).collect();
    // A broker that has become a voter may still be listed as an observer too.
    let live = quorum.observers.iter().filter(|member| {
        brokers.contains(&member.id) && quorum.voters.iter().all(|voter| voter.id != member.id)
    });
    let observers: Vec<NodeId> = live.filter(is_lagging).map(|member| member.id).collect();
    if voters.is_empty() && observers.is_empty() {
        return None;
    }
    let tolerated_failures = (quorum.voters.len() - 1) / 2;
    let remaining = tolerated_failures.saturating_sub(voters.len() + standbys.len());
    let advice = match voters.len() {
        0 => "These brokers are serving stale metadata; check their logs for the cause.".to_owned(),
        _ => format!(
            "Start the controllers that are down. If one was reformatted, run `ottla quorum remove ID`, then \
             `ottla quorum add FILE`. {} more can fail without the quorum losing its majority.",
            if remaining == 0 { "No".to_owned() } else { remaining.to_string() }
        ),
    };
    Some(Finding {
        problem: "lagging_metadata",
        severity: Severity::Warning,
        detail: match (voters.len(), observers.len()) {
            (voters, 0) => {
                format!("{} lagging behind the metadata log", pluralize(voters, "controller"))
            }
            (0, others) => {
                format!("{} lagging behind the metadata log", pluralize(others, "broker"))
            }
            (voters, others) => format!(
                "{} and {} lagging behind the metadata log",
                pluralize(voters, "controller"),
                pluralize(others, "broker")
            ),
        },
        advice,
        affected: to_strings(voters.into_iter().chain(observers)),
    })
}

#[cfg(test)]
mod tests {
    use ottla_client::TopicMetadata;
    use ottla_types::{PartitionIndex, Timestamp};

    use super::*;

    fn nodes(ids: &[u32]) -> Vec<NodeId> {
        ids.iter().copied().map(NodeId).collect()
    }

    /// Builds a state with brokers 1, 2 and 3, of which `live` are unfenced, and one topic whose partitions are given
    /// as (leader, replicas, ISR). min.insync.replicas is 2.
    fn cluster_state(live: &[u32], topic: &[(Option<u32>, &[u32], &[u32])]) -> ClusterState {
        let mut cluster_state = ClusterState::default();
        for id in nodes(&[1, 2, 3]) {
            let mut node = Node::default();
            (node.id, node.fenced) = (id, !live.contains(&id.0));
            if !node.fenced {
                cluster_state.metadata.brokers.push(node.clone());
            }
            cluster_state.brokers.push(node);
        }
        let mut found = TopicMetadata::default();
        "t".clone_into(&mut found.name);
        for (at, (leader, replicas, isr)) in (0..).zip(topic) {
            let mut partition = PartitionMetadata::default();
            (partition.index, partition.leader) = (PartitionIndex(at), leader.map(NodeId));
            (partition.replicas, partition.isr) = (nodes(replicas), nodes(isr));
            found.partitions.push(partition);
        }
        cluster_state.metadata.topics.push(found);
        cluster_state.min_isr.insert("t".to_owned(), 2);
        cluster_state
    }

    fn check(state: &ClusterState, expected: &[(&str, &str, &str)]) {
        let found = findings(state);
        let found: Vec<_> = found
            .iter()
            .map(|finding| (finding.problem, finding.affected.join(","), &finding.advice))
            .collect();
        assert_eq!(found.len(), expected.len(), "{found:?}");
        for ((problem, affected, advice), expected) in found.iter().zip(expected) {
            assert_eq!((*problem, affected.as_str()), (expected.0, expected.1));
            assert!(advice.contains(expected.2), "{advice}");
        }
    }

    #[test]
    fn healthy_cluster_has_no_findings() {
        check(&cluster_state(&[1, 2, 3], &[(Some(1), &[1, 2, 3], &[1, 2, 3])]), &[]);
    }

    #[test]
    fn broker_failures_are_reported_with_advice() {
        let one_down =
            cluster_state(&[1, 2], &[(Some(1), &[1, 2, 3], &[1, 2]), (Some(2), &[2, 1], &[2, 1])]);
        let fenced = ("fenced_brokers", "3", "add a broker");
        check(&one_down, &[("under_replicated", "t-0", "broker 3"), fenced]);
        let two_down = cluster_state(&[1], &[(Some(1), &[1, 2, 3], &[1]), (None, &[2, 3], &[])]);
        let fenced = ("fenced_brokers", "2,3", "");
        let offline = ("offline_partitions", "t-1", "--unclean");
        let others =
            [("under_min_isr", "t-0", "acks=all"), ("under_replicated", "t-0", "brokers 2, 3")];
        check(&two_down, &[offline, others[0], others[1], fenced]);
        let mut with_eligible = two_down;
        let topic_partition = TopicPartition::new("t", PartitionIndex(1));
        with_eligible.eligible.insert(topic_partition, nodes(&[3]));
        let offline = ("offline_partitions", "t-1", "Start broker 3 to bring an eligible");
        check(&with_eligible, &[offline, others[0], others[1], fenced]);
        assert!(!findings(&with_eligible)[0].advice.contains("unclean"));
    }

    #[test]
    fn min_isr_is_capped_at_the_replication_factor() {
        let state = cluster_state(&[1, 2], &[(Some(1), &[1], &[1]), (None, &[3], &[3])]);
        check(&state, &[("offline_partitions", "t-1", ""), ("fenced_brokers", "3", "")]);
    }

    #[test]
    fn fenced_broker_advice_depends_on_its_replicas_and_mode() {
        for (live, replicas, draining, expected) in [
            (&[1, 2][..], &[1, 3][..], "", "ottla broker drain"),
            (&[1, 2], &[1, 3], "2", "add a broker"),
            (&[1, 2], &[1, 2, 3], "", "add a broker"),
            (&[1, 2], &[1, 2], "", "no longer needed"),
            (&[1, 2], &[1, 2], "3", "drained and stopped"),
            (&[1], &[1, 2], "3", "For broker 3: The broker is drained"),
        ] {
            let mut state = cluster_state(live, &[(Some(1), replicas, &[1])]);
            state
                .defaults
                .insert(BrokerMode::Draining.config_key().to_owned(), Some(draining.to_owned()));
            let advice = check_fenced_brokers(&state).unwrap().advice;
            assert!(advice.contains(expected), "{advice}");
        }
    }

    #[test]
    fn only_stuck_reassignments_are_reported() {
        let topic_partition = TopicPartition::new("t", PartitionIndex(0));
        let mut moving = Reassignment::default();
        (moving.partition, moving.adding) = (topic_partition.clone(), nodes(&[3]));
        let mut progressing = cluster_state(&[1, 2, 3], &[(Some(1), &[1, 3, 2], &[1, 2])]);
        progressing.reassignments.insert(topic_partition.clone(), moving.clone());
        check(&progressing, &[]);
        let mut stuck = cluster_state(&[1, 2], &[(Some(1), &[1, 3, 2], &[1, 2])]);
        stuck.reassignments.insert(topic_partition, moving);
        check(&stuck, &[("fenced_brokers", "3", ""), ("stuck_reassignments", "t-0", "broker 3")]);
    }

    #[test]
    fn lagging_controllers_and_lost_quorum_are_reported() {
        let replica = |id, caught_up| {
            let mut replica = QuorumReplica::default();
            replica.id = NodeId(id);
            replica.last_fetch = Some(Timestamp(caught_up));
            replica.last_caught_up = Some(Timestamp(caught_up));
            replica
        };
        let mut quorum = QuorumDescription::default();
        quorum.leader = Some(NodeId(1));
        quorum.voters = vec![replica(1, 60_000), replica(2, 59_000), replica(3, 20_000)];
        // Broker 4 was unregistered.
        quorum.observers = vec![replica(4, 20_000)];
        let mut cluster = cluster_state(&[1, 2, 3], &[]);
        cluster.quorum = Some(Ok(quorum.clone()));
        check(&cluster, &[("lagging_metadata", "3", "No more can fail")]);
        quorum.leader = None;
        cluster.quorum = Some(Ok(quorum));
        assert_eq!(findings(&cluster)[0].problem, "no_controller");
        cluster.quorum = Some(Err("no answer".to_owned()));
        check(&cluster, &[("no_controller", "", "a majority")]);
    }
}
