//! Finds the brokers that keep failing to fetch from a running leader, and which side is at fault.

use std::collections::{BTreeMap, BTreeSet};

use ottla_cli_support::pluralize;
use ottla_client::{PartitionMetadata, TopicMetadata, TopicPartition};
use ottla_types::NodeId;

use super::finding::format_nodes;
use super::partitions::sorted_topics;
use super::{Causes, Finding, Gap, Observations, Problem, Severity, check};

const REPLICATION_FAILURE: Problem = Problem { check: check::BROKERS, name: "replication_failure" };

/// A follower that keeps failing to fetch from a leader.
struct FailedFetch<'a> {
    follower: NodeId,
    leader: NodeId,
    error: &'a str,
    /// As in [`FetchError::partitions`](super::observations::FetchError::partitions).
    partitions: Option<&'a BTreeSet<(String, u32)>>,
}

impl FailedFetch<'_> {
    fn stalls(&self, topic: &TopicMetadata, partition: &PartitionMetadata) -> bool {
        partition.leader == Some(self.leader)
            && partition.isr.contains(&self.follower)
            && self
                .partitions
                .is_none_or(|it| it.contains(&(topic.id.to_string(), partition.index.0)))
    }
}

/// The broker that a group of failed fetches has in common.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Suspect {
    Follower(NodeId),
    Leader(NodeId),
}

pub(super) fn check(observed: &Observations, causes: &mut Causes) {
    let mut remaining = Vec::new();
    for broker in &observed.brokers {
        remaining.extend(broker.fetch_errors.iter().map(|it| FailedFetch {
            follower: broker.node.id,
            leader: NodeId(it.leader),
            error: &it.error,
            partitions: it.partitions.as_ref(),
        }));
    }

    // Failed fetches from a leader that is down, or reports a problem itself, need no finding of their own.
    remaining.retain(|fetch| {
        let mut working =
            observed.brokers.iter().filter(|it| it.is_serving() && it.storage_problems.is_empty());
        working.any(|it| it.node.id == fetch.leader)
            || (observed.is_live(fetch.leader) && causes.find(&[fetch.leader]).is_none())
    });

    while let Some(suspect) = find_suspect(&remaining, causes) {
        let (fetches, others): (Vec<_>, Vec<_>) = remaining.into_iter().partition(|it| {
            [Suspect::Follower(it.follower), Suspect::Leader(it.leader)].contains(&suspect)
        });

        report(observed, suspect, &fetches, causes);
        remaining = others;
    }
}

/// Why it is not known whether a broker can fetch from the others.
pub(super) fn gap(observed: &Observations) -> Option<Gap> {
    if observed.brokers.len() < 2 {
        return None;
    }

    let mut serving = observed.brokers.iter().filter(|it| it.is_serving());
    serving.find_map(|it| it.configs.as_ref().err().or(it.fetch_errors_gap.as_ref()).cloned())
}

/// A leader with a wrong address, or else the broker that explains the most failures. One failure alone is attributed
/// to the follower, whose replicas it takes out of sync.
fn find_suspect(fetches: &[FailedFetch<'_>], causes: &Causes) -> Option<Suspect> {
    if let Some(explained) = fetches.iter().find(|it| causes.find_leader(it.leader).is_some()) {
        return Some(Suspect::Leader(explained.leader));
    }

    let mut counts = BTreeMap::<Suspect, usize>::new();
    for fetch in fetches {
        *counts.entry(Suspect::Follower(fetch.follower)).or_default() += 1;
        *counts.entry(Suspect::Leader(fetch.leader)).or_default() += 1;
    }
    counts.retain(|suspect, count| matches!(suspect, Suspect::Follower(_)) || *count > 1);

    // Of equal counts this takes the last, which is a leader if there is one.
    counts.into_iter().max_by_key(|(_, count)| *count).map(|(suspect, _)| suspect)
}

fn report(
    observed: &Observations,
    suspect: Suspect,
    fetches: &[FailedFetch<'_>],
    causes: &mut Causes,
) {
    let (Suspect::Follower(id) | Suspect::Leader(id)) = suspect;
    let ids = BTreeSet::from([id]);

    let detail = describe(fetches);
    let advice = advise(observed, suspect);
    let finding = Finding::new(REPLICATION_FAILURE, Severity::Warning, detail, advice).naming(&ids);

    let cause = match causes.find_leader(id) {
        Some(cause) => {
            causes.add(Some(cause), finding);
            cause
        }
        None => causes.add_leader_cause(finding, BTreeSet::new()),
    };
    match suspect {
        Suspect::Follower(_) => causes.explain_broker(cause, id),
        Suspect::Leader(_) => causes.explain_leader(cause, id),
    }

    if let Some(stalled) = check_stalled(observed, fetches) {
        causes.add(Some(cause), stalled);
    }
}

fn describe(fetches: &[FailedFetch<'_>]) -> String {
    let followers = BTreeSet::from_iter(fetches.iter().map(|it| it.follower));
    let leaders = BTreeSet::from_iter(fetches.iter().map(|it| it.leader));
    let error = fetches.first().map(|it| it.error).unwrap_or_default();

    format!(
        "{} cannot fetch from {}: {error}",
        format_nodes("broker", &followers),
        format_nodes("broker", &leaders)
    )
}

fn advise(observed: &Observations, suspect: Suspect) -> String {
    let listener = match &observed.listeners {
        Ok(listeners) => format!("the inter-broker listener {}", listeners.inter_broker),
        Err(_) => "the inter-broker listener".to_owned(),
    };

    match suspect {
        Suspect::Follower(_) => format!(
            "Check the address, password and certificates of {listener} on both sides, and the network between them."
        ),
        Suspect::Leader(id) => format!(
            "Check {listener} of broker {id}: its address in advertised.listeners, its users and certificates, and the \
             network to it."
        ),
    }
}

/// Finds the partitions whose high watermark waits for a follower that cannot fetch.
fn check_stalled(observed: &Observations, fetches: &[FailedFetch<'_>]) -> Option<Finding> {
    let mut stalled = Vec::new();
    for topic in sorted_topics(observed) {
        let partitions = topic
            .partitions
            .iter()
            .filter(|it| fetches.iter().any(|fetch| fetch.stalls(topic, it)));
        stalled.extend(partitions.map(|it| TopicPartition::new(topic.name.as_str(), it.index)));
    }
    if stalled.is_empty() {
        return None;
    }

    let finding = Finding::new(
        Problem { check: check::PARTITIONS, name: "stalled_partitions" },
        Severity::Failed,
        format!(
            "{} with an in-sync replica that cannot fetch",
            pluralize(stalled.len(), "partition")
        ),
        "Writes with acks=all time out, and consumers see no new records, until the replica fetches again or has lagged \
         for replica.lag.time.max.ms and leaves the ISR.",
    );
    Some(finding.affecting(stalled))
}
