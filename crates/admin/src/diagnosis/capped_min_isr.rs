//! Finds the topics whose `min.insync.replicas` exceeds their replication factor.

use std::collections::{BTreeMap, BTreeSet};

use ottla_cli_support::pluralize;
use ottla_client::{Admin, TopicMetadata};

use super::observations::Observed;
use super::observe::fetch_min_isr;
use super::partitions::min_isr_gap;
use super::{Finding, Gap, Observations, Problem, QuorumState, Severity, Unchecked, check};

/// What follows from a `min.insync.replicas` above the replication factor.
pub const CAPPED_MIN_ISR_ADVICE: &str = "The replication factor is the effective minimum, so acks=all writes fewer \
    copies than configured. Kafka before 3.7 rejects those writes instead. Add replicas with `ottla partition move \
    TOPIC --replication-factor N`, or lower min.insync.replicas.";

/// Returns the advisory, and why some topics could not be checked.
pub(crate) async fn find_capped_min_isr(
    admin: &Admin,
    observed: &Observations,
) -> (Option<Finding>, Option<Unchecked>) {
    let topics = Vec::from_iter(observed.metadata.topics.iter().filter(|it| !it.internal));
    if topics.is_empty() {
        return (None, None);
    }

    if let Some(gap) = find_obstacle(observed) {
        return (None, Some(Unchecked { check: check::MIN_ISR, gap }));
    }

    let names = Vec::from_iter(topics.iter().map(|it| it.name.as_str()));
    check_topics(&topics, &fetch_min_isr(admin, &names).await)
}

/// Why the topics' configs should not be requested.
pub(super) fn find_obstacle(observed: &Observations) -> Option<Gap> {
    // The requests might only delay the report.
    if matches!(observed.quorum, QuorumState::Leaderless(_)) {
        return Some(Gap::no_controller());
    }

    // Each denied topic would be a line in the audit log, and a user who may not describe the brokers' configs is
    // likely to be denied on many.
    if observed.brokers.iter().any(|it| it.configs.is_ok()) {
        return None;
    }
    observed.brokers.iter().max_by_key(|it| it.is_serving())?.configs.clone().err()
}

fn check_topics(
    topics: &[&TopicMetadata],
    min_isr: &BTreeMap<String, Observed<usize>>,
) -> (Option<Finding>, Option<Unchecked>) {
    let unchecked = min_isr_gap(min_isr).map(|gap| Unchecked { check: check::MIN_ISR, gap });

    let is_capped = |topic: &TopicMetadata| {
        let Some(Ok(min)) = min_isr.get(&topic.name) else { return false };
        topic.partitions.iter().any(|it| it.replicas.len() < *min)
    };
    let capped = topics.iter().filter(|topic| is_capped(topic));
    let capped = BTreeSet::from_iter(capped.map(|topic| &topic.name));
    if capped.is_empty() {
        return (None, unchecked);
    }

    let count = pluralize(capped.len(), "topic");
    let finding = Finding::new(
        Problem { check: check::MIN_ISR, name: "min_isr_above_replication_factor" },
        Severity::Warning,
        format!("{count} with min.insync.replicas above the replication factor"),
        CAPPED_MIN_ISR_ADVICE,
    );
    (Some(finding.affecting(capped)), unchecked)
}

#[cfg(test)]
mod tests {
    use ottla_client::PartitionMetadata;
    use ottla_types::NodeId;

    use super::*;

    fn topic_with_one_replica(name: &str) -> TopicMetadata {
        let mut partition = PartitionMetadata::default();
        partition.replicas = vec![NodeId(1)];

        let mut topic = TopicMetadata::default();
        name.clone_into(&mut topic.name);
        topic.partitions.push(partition);
        topic
    }

    #[test]
    fn topic_with_an_unknown_min_isr_is_reported_as_unchecked() {
        let topics = ["capped", "denied", "fine"].map(topic_with_one_replica);
        let min_isr = BTreeMap::from([
            ("capped".to_owned(), Ok(2)),
            ("denied".to_owned(), Err(Gap::not_permitted("an ACL"))),
            ("fine".to_owned(), Ok(1)),
        ]);

        let (finding, unchecked) = check_topics(&topics.each_ref(), &min_isr);
        assert_eq!(finding.unwrap().affected, ["capped"]);
        assert!(unchecked.unwrap().gap.detail.contains("of denied: not permitted"));
    }
}
