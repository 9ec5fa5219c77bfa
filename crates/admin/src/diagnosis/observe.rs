//! Sends the requests whose results the diagnosis needs. None of them writes.

mod broker;
mod listeners;
mod races;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use futures_util::future::{join_all, select_ok};
use ottla_client::{
    Admin, BrokerError, Client, ClientError, ClusterMetadata, NewTopic, PartitionMetadata,
    QuorumDescription, ResourceType,
};
use ottla_codec::Str;
use ottla_protocol::describe_configs_request::DescribeConfigsResource;
use ottla_protocol::{ApiKey, DescribeConfigsRequest};
use ottla_types::{ErrorCode, NodeId};

use super::observations::{BrokerObservation, EligibleReplicas, Observed};
use super::{Contact, Gap, Observations, QuorumState, Vantage, internal_topics, mixed};
use crate::partitions::fetch_reassignments;
use crate::quorum::find_quorum_conflict;
use crate::reassignment::snapshot;

/// How long the first broker may take to reach the controller before others are asked too.
const SECOND_OPINION_DELAY: Duration = Duration::from_secs(1);
/// A running node fetches the metadata at least twice in this time.
const METADATA_FETCH_INTERVAL: Duration = Duration::from_millis(1_200);
/// Several times as long as an election takes.
const CONTROLLER_TIMEOUT: Duration = Duration::from_secs(10);
const JITTER_MS: i64 = 100;
const SECOND_OPINIONS_MAX: usize = 4;
const TOPICS_PER_REQUEST: usize = 1_000;
/// Each topic takes a request.
const ELIGIBLE_TOPICS_MAX: usize = 100;

/// Observes the cluster of `admin`. Also returns the client for further requests, which is another one if the first
/// broker is cut off from the controllers.
///
/// # Errors
/// Fails if no broker returns the cluster's metadata.
pub(crate) async fn observe(
    admin: &Admin,
    vantage: Vantage,
) -> Result<(Observations, Admin), ClientError> {
    let mut observed = Box::pin(observe_brokers(admin, vantage)).await?;

    // After the other requests, because one that waits for a controller delays later ones on its connection.
    let (quorum, other_broker) = Box::pin(find_quorum(admin, &observed.brokers)).await;
    let admin = other_broker.as_ref().unwrap_or(admin);
    if other_broker.is_some() {
        // The first broker may be cut off from the controllers, and have stale metadata.
        observed = Box::pin(observe_brokers(admin, vantage)).await?;
    }

    observed.quorum = quorum;
    Box::pin(add_controller_state(admin, &mut observed)).await;
    Ok((observed, admin.clone()))
}

/// Observes what needs no controller.
async fn observe_brokers(admin: &Admin, vantage: Vantage) -> Result<Observations, ClientError> {
    let metadata = admin.client().metadata(None, false).await?;
    let nodes = admin.describe_cluster().await?.brokers;
    let brokers = nodes.into_iter().map(|node| broker::observe(admin, node, &metadata));
    let brokers = join_all(brokers).await;

    let connection = admin.client().connect_to_any_broker().await?;
    let versions = connection.supported_version_range(ApiKey::DescribeCluster);
    let lists_fenced = versions.is_some_and(|(_, newest)| newest >= 2);

    let features = admin.describe_features().await?;
    let has_share_groups = features
        .iter()
        .any(|it| it.name == "share.version" && it.finalized.is_some_and(|it| it > 0));
    let under_replicated = topics_with(&metadata, |it| it.isr.len() < it.replicas.len());

    let mut observed = Observations {
        // The defaults only refine the advice.
        defaults: snapshot::fetch_defaults(admin).await.unwrap_or_default(),
        min_isr: fetch_min_isr(admin, &under_replicated).await,
        eligible: fetch_eligible_replicas(admin, &metadata).await,
        listeners: Box::pin(listeners::observe(admin, &brokers, vantage)).await,
        vantage,
        hidden_topics: BTreeSet::new(),
        still_fetching: BTreeSet::new(),
        lists_fenced,
        default_replicas_rejection: Ok(None),
        has_share_groups,
        metadata,
        brokers,
        reassignments: Err(Gap::no_controller()),
        quorum: QuorumState::Unchecked(Gap::no_controller()),
        quorum_conflict: None,
        standbys: BTreeSet::new(),
    };

    // A denied request is a line in the audit log, so this is sent only if a finding depends on it.
    let suspects = internal_topics::at_risk(&observed);
    if !suspects.is_empty() {
        let topics = admin.client().metadata(Some(&suspects), false).await?.topics;
        for topic in topics {
            if topic.error.is_none_or(|it| it.code != ErrorCode::UnknownTopicOrPartition) {
                observed.hidden_topics.insert(topic.name);
            }
        }
    }
    Ok(observed)
}

/// The names of the topics with a partition that `predicate` selects.
fn topics_with(metadata: &ClusterMetadata, predicate: fn(&PartitionMetadata) -> bool) -> Vec<&str> {
    let topics = metadata.topics.iter().filter(|topic| topic.partitions.iter().any(predicate));
    topics.map(|topic| topic.name.as_str()).collect()
}

pub(super) async fn fetch_min_isr(
    admin: &Admin,
    names: &[&str],
) -> BTreeMap<String, Observed<usize>> {
    const PERMISSION: &str = "DescribeConfigs on the topic";

    let resource = |name: &&str| DescribeConfigsResource {
        resource_type: ResourceType::Topic.code(),
        resource_name: Str::from(*name),
        configuration_keys: Some(vec![Str::from_static("min.insync.replicas")]),
    };
    let mut found = BTreeMap::new();

    for (index, chunk) in names.chunks(TOPICS_PER_REQUEST).enumerate() {
        let resources = chunk.iter().map(resource).collect();
        let request = DescribeConfigsRequest { resources, ..Default::default() };
        let response = async { admin.client().connect_to_any_broker().await?.send(&request).await };

        let results = match response.await {
            Ok(response) => response.results,
            Err(error) => {
                // Each further request could take a timeout of its own.
                let gap = Gap::from_error(&error, PERMISSION);
                let remaining = names.iter().skip(index * TOPICS_PER_REQUEST);
                found.extend(remaining.map(|name| ((*name).to_owned(), Err(gap.clone()))));
                break;
            }
        };

        for result in results {
            let name = result.resource_name.as_str().to_owned();
            let value = result.configs.first().and_then(|it| it.value.as_deref()?.parse().ok());
            let min_isr =
                match BrokerError::check(result.error_code, None, || format!("topic {name}")) {
                    Ok(()) => value.ok_or_else(|| Gap::unknown("the broker returned no value")),
                    Err(error) => Err(Gap::from_error(&error.into(), PERMISSION)),
                };
            found.insert(name, min_isr);
        }
    }
    found
}

async fn fetch_eligible_replicas(
    admin: &Admin,
    metadata: &ClusterMetadata,
) -> BTreeMap<String, Observed<EligibleReplicas>> {
    let mut found = BTreeMap::new();
    // The result for all remaining topics, once further requests are pointless.
    let mut rest = None;

    for (index, name) in topics_with(metadata, |it| it.leader.is_none()).into_iter().enumerate() {
        if index == ELIGIBLE_TOPICS_MAX {
            rest.get_or_insert_with(|| Err(Gap::unknown("too many topics have no leader")));
        }
        if let Some(rest) = &rest {
            found.insert(name.to_owned(), rest.clone());
            continue;
        }

        let eligible = match admin.eligible_leaders(name).await {
            Ok(eligible) => Ok(eligible.into_iter().collect()),
            // Older brokers have no eligible leader replicas.
            Err(ClientError::Unsupported { .. }) => rest.insert(Ok(BTreeMap::new())).clone(),
            // Each further request could take a timeout of its own.
            Err(error) if error.is_connection_failure() => {
                rest.insert(Err(Gap::unknown(error))).clone()
            }
            Err(error) => Err(Gap::from_error(&error, "Describe on the topic")),
        };
        found.insert(name.to_owned(), eligible);
    }
    found
}

/// Describes the quorum. If only another broker than that of `admin` reaches the leader, also returns its client.
async fn find_quorum(admin: &Admin, brokers: &[BrokerObservation]) -> (QuorumState, Option<Admin>) {
    let ask = async |other: Option<Admin>| {
        if other.is_some() {
            tokio::time::sleep(SECOND_OPINION_DELAY).await;
        }

        match describe_quorum(other.as_ref().unwrap_or(admin)).await {
            QuorumState::Leaderless(reason) => Err(reason),
            state => Ok((state, other)),
        }
    };

    let serving = Vec::from_iter(brokers.iter().filter(|it| it.is_serving()));
    let others = if serving.len() > 1 { serving.as_slice() } else { &[] };
    let others = others.iter().take(SECOND_OPINIONS_MAX).map(|broker| {
        let mut options = admin.client().options().clone();
        options.bootstrap = vec![broker.node.address.clone()];
        Some(Admin::new(Client::new(options)))
    });

    let attempts = std::iter::once(None).chain(others).map(|other| Box::pin(ask(other)));
    match select_ok(attempts).await {
        Ok((found, _)) => found,
        Err(reason) => (QuorumState::Leaderless(reason), None),
    }
}

async fn describe_quorum(admin: &Admin) -> QuorumState {
    const NO_LEADER_CODES: [ErrorCode; 3] =
        [ErrorCode::RequestTimedOut, ErrorCode::NotLeaderOrFollower, ErrorCode::NotController];

    let sent_at = SystemTime::now();
    let described =
        tokio::time::timeout(CONTROLLER_TIMEOUT, Box::pin(admin.describe_quorum())).await;
    let timed_out = || Err(ClientError::TimedOut { what: String::new(), last: None });

    match described.unwrap_or_else(|_| timed_out()) {
        Ok(quorum) if quorum.leader.is_some() => {
            QuorumState::Led(quorum, [sent_at, SystemTime::now()])
        }
        Ok(_) => QuorumState::Leaderless("the quorum has no leader".to_owned()),
        Err(ClientError::TimedOut { .. }) => {
            QuorumState::Leaderless("timed out describing the metadata quorum".to_owned())
        }
        Err(error) if error.code().is_some_and(|code| NO_LEADER_CODES.contains(&code)) => {
            QuorumState::Leaderless(error.to_string())
        }
        Err(error) => QuorumState::Unchecked(Gap::from_error(&error, "Describe on the cluster")),
    }
}

/// Adds what only the active controller knows.
async fn add_controller_state(admin: &Admin, observed: &mut Observations) {
    let quorum = match &observed.quorum {
        QuorumState::Led(quorum, _) => quorum,
        QuorumState::Leaderless(_) => return,
        QuorumState::Unchecked(gap) => {
            // Listing them needs the same permission, and the controller.
            observed.reassignments = Err(gap.clone());
            return;
        }
    };

    let still_fetching = Box::pin(find_still_fetching(admin, quorum, observed)).await;
    observed.still_fetching =
        &still_fetching - &Box::pin(races::find_restarted(admin, observed, &still_fetching)).await;

    let reassignments = fetch_reassignments(admin).await;
    observed.reassignments =
        reassignments.map_err(|it| Gap::from_error(&it, "Describe on the cluster"));
    observed.standbys = mixed::find_standbys(admin, quorum, &observed.runs_ottla()).await;
    Box::pin(races::update_reassigned(admin, observed)).await;

    match find_quorum_conflict(admin).await {
        Ok(conflict) => observed.quorum_conflict = conflict,
        Err(error) => observed.quorum = QuorumState::Unchecked(Gap::unknown(error)),
    }

    if internal_topics::uses_controller_default(observed) {
        observed.default_replicas_rejection = Box::pin(validate_default_replicas(admin)).await;
    }
}

/// Tells a wrong advertised address from a broker that has just stopped.
async fn find_still_fetching(
    admin: &Admin,
    before: &QuorumDescription,
    observed: &Observations,
) -> BTreeSet<NodeId> {
    let live = observed.brokers.iter().filter(|it| !it.node.fenced);
    let mut ids = observed.unlisted_brokers();

    ids.extend(live.filter(|it| it.contact != Contact::Responds).map(|it| it.node.id));
    if ids.is_empty() {
        return ids;
    }

    tokio::time::sleep(METADATA_FETCH_INTERVAL).await;
    let QuorumState::Led(after, _) = describe_quorum(admin).await else { return BTreeSet::new() };

    let last_fetch = |quorum: &QuorumDescription, id: NodeId| {
        let entries = quorum.voters.iter().chain(&quorum.observers).filter(|it| it.id == id);
        entries.filter_map(|it| it.last_fetch).max()
    };
    // The leader reports its current time as its own last fetch. A stopped broker's time can jitter by a millisecond.
    let observed_at = before.leader.and_then(|leader| last_fetch(before, leader));
    let has_fetched_since = |id: NodeId| {
        let earlier = last_fetch(before, id).max(observed_at);
        last_fetch(&after, id)
            .is_some_and(|now| earlier.is_none_or(|it| now.0 > it.0.saturating_add(JITTER_MS)))
    };
    ids.retain(|id| after.leader == before.leader && has_fetched_since(*id));
    ids
}

/// No client API has a controller's configs, so this validates a topic with its defaults, which creates nothing.
async fn validate_default_replicas(admin: &Admin) -> Observed<Option<String>> {
    let topic =
        NewTopic { name: "ottla-diagnosis".to_owned(), partitions: Some(1), ..NewTopic::default() };
    let results = admin.create_topics(&[topic], true).await.map_err(Gap::unknown)?;

    match results.into_iter().find_map(Result::err) {
        None => Ok(None),
        Some(error) if error.code == ErrorCode::InvalidReplicationFactor => {
            Ok(Some(error.message.unwrap_or_else(|| error.code.message().to_owned())))
        }
        Some(error) => Err(Gap::from_error(&error.into(), "Create on the cluster")),
    }
}
