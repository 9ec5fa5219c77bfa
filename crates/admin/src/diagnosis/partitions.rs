//! Finds the partitions that are offline, reject writes, or lack replicas.

use std::collections::{BTreeMap, BTreeSet};

use ottla_cli_support::pluralize;
use ottla_client::{PartitionMetadata, Reassignment, TopicMetadata, TopicPartition};
use ottla_types::NodeId;

use super::finding::format_nodes;
use super::observations::Observed;
use super::{Causes, Finding, Gap, Observations, Problem, Severity, check};
use crate::partitions::is_healthy;
use crate::schemas::SCHEMAS_TOPIC;
use crate::text::abbreviate_list;

pub(super) const THROTTLE_KEYS: [&str; 2] =
    ["leader.replication.throttled.rate", "follower.replication.throttled.rate"];

type Partition<'a> = (TopicPartition, &'a PartitionMetadata);

pub(super) fn check(observed: &Observations, causes: &mut Causes) {
    check_unreachable_leaders(observed, causes);

    for (cause, partitions) in unhealthy_by_cause(observed, causes) {
        let findings = [
            check_offline(observed, &partitions),
            check_under_min_isr(observed, &partitions),
            check_under_replicated(observed, &partitions, causes),
        ];

        for finding in findings.into_iter().flatten() {
            causes.add(cause, finding);
        }
    }

    check_stuck_reassignments(observed, causes);
}

/// Why `min.insync.replicas` of some topics is unknown.
pub(super) fn min_isr_gap(min_isr: &BTreeMap<String, Observed<usize>>) -> Option<Gap> {
    let mut unknown = min_isr.iter().filter_map(|(topic, it)| Some((topic, it.as_ref().err()?)));
    let (topic, gap) = unknown.next()?;

    let others = match unknown.count() {
        0 => String::new(),
        count => format!(" and {count} more"),
    };
    let detail = format!("min.insync.replicas of {topic}{others}: {}", gap.detail);
    Some(Gap { reason: gap.reason, detail })
}

/// Why it is unknown whether an offline partition has a replica that can be elected without loss.
pub(super) fn eligible_gap(observed: &Observations) -> Option<Gap> {
    sorted_topics(observed).into_iter().find_map(|topic| {
        let mut partitions = topic.partitions.iter();
        let partition = partitions.find(|it| it.leader.is_none() && it.isr.is_empty())?;
        let gap = electable_replicas(observed, &topic.name, partition).err()?;

        Some(Gap { detail: format!("topic {}: {}", topic.name, gap.detail), ..gap })
    })
}

/// The replicas of an offline partition that have all committed records. Empty only if it is known to have none.
fn electable_replicas<'a>(
    observed: &'a Observations,
    topic: &str,
    partition: &'a PartitionMetadata,
) -> Observed<&'a [NodeId]> {
    match observed.eligible.get(topic) {
        Some(Ok(all)) => {
            let eligible = all.get(&partition.index).filter(|ids| !ids.is_empty());
            Ok(eligible.unwrap_or(&partition.isr))
        }
        _ if !partition.isr.is_empty() => Ok(&partition.isr),
        Some(Err(gap)) => Err(gap.clone()),
        None => Err(Gap::unknown("they were not requested")),
    }
}

/// Users' topics come before internal ones.
pub(super) fn sorted_topics(observed: &Observations) -> Vec<&TopicMetadata> {
    let mut topics = Vec::from_iter(&observed.metadata.topics);
    topics.sort_by_key(|topic| (topic.name.starts_with("__"), &topic.name));
    topics
}

/// Finds the partitions that the metadata lists as led by a broker that seems to be down. That lasts until the
/// controller fences the broker, and indefinitely if there is no controller.
fn check_unreachable_leaders(observed: &Observations, causes: &mut Causes) {
    let unreachable = observed.brokers.iter().filter(|it| !it.node.fenced && !it.is_serving());
    let may_be_down =
        |id: &NodeId| !observed.still_fetching.contains(id) && causes.find(&[*id]).is_some();
    let down = Vec::from_iter(unreachable.map(|broker| broker.node.id).filter(may_be_down));

    let mut led = Vec::new();
    for topic in sorted_topics(observed) {
        for partition in &topic.partitions {
            if partition.leader.is_some_and(|leader| down.contains(&leader)) {
                led.push(TopicPartition::new(topic.name.as_str(), partition.index));
            }
        }
    }
    if led.is_empty() {
        return;
    }

    let finding = Finding::new(
        Problem { check: check::PARTITIONS, name: "unreachable_leaders" },
        Severity::Failed,
        format!("{} whose leader does not respond", pluralize(led.len(), "partition")),
        "They cannot be read or written from this machine until that broker is reachable, or the active controller has \
         elected another leader.",
    );
    causes.add(causes.find(&down), finding.affecting(led));
}

/// The unhealthy partitions, by the index of their cause.
fn unhealthy_by_cause<'a>(
    observed: &'a Observations,
    causes: &Causes,
) -> BTreeMap<Option<usize>, Vec<Partition<'a>>> {
    let mut by_cause = BTreeMap::<_, Vec<_>>::new();

    for topic in sorted_topics(observed) {
        for partition in topic.partitions.iter().filter(|it| !is_healthy(it, None)) {
            let name = TopicPartition::new(topic.name.as_str(), partition.index);
            let moving = observed.reassignments.as_ref().ok().and_then(|all| all.get(&name));
            if is_healthy(partition, moving) {
                continue;
            }

            // An offline partition may keep its last replica in the ISR.
            let suspects = match partition.leader {
                None => partition.replicas.clone(),
                Some(_) => out_of_sync(partition).collect(),
            };
            let cause = causes.find(&suspects).or_else(|| causes.find_leader(partition.leader?));
            by_cause.entry(cause).or_default().push((name, partition));
        }
    }
    by_cause
}

fn out_of_sync(partition: &PartitionMetadata) -> impl Iterator<Item = NodeId> {
    partition.replicas.iter().copied().filter(|id| !partition.isr.contains(id))
}

fn check_offline(observed: &Observations, partitions: &[Partition<'_>]) -> Option<Finding> {
    let offline = Vec::from_iter(partitions.iter().filter(|(_, it)| it.leader.is_none()));
    if offline.is_empty() {
        return None;
    }

    let detail = format!("{} without a leader", pluralize(offline.len(), "partition"));
    let finding = Finding::new(
        Problem { check: check::PARTITIONS, name: "offline_partitions" },
        Severity::Failed,
        detail,
        advice_for_offline(observed, &offline),
    );
    Some(finding.affecting(offline.iter().map(|(name, _)| name)))
}

fn advice_for_offline(observed: &Observations, offline: &[&Partition<'_>]) -> String {
    let mut candidates = BTreeSet::new();
    let mut possible_candidates = BTreeSet::new();
    let mut without_candidate = Vec::new();

    for (name, partition) in offline {
        match electable_replicas(observed, &name.topic, partition) {
            Ok([]) if name.topic == SCHEMAS_TOPIC => {}
            Ok([]) => without_candidate.push(name.to_string()),
            Ok(replicas) => candidates.extend(replicas),
            Err(_) => possible_candidates.extend(&partition.replicas),
        }
    }

    let mut advice = advice_for_candidates(observed, candidates);
    if !possible_candidates.is_empty() {
        advice.push(format!(
            "For some partitions it is unknown which replicas are eligible: start all brokers that host their replicas \
             ({}), and search the broker logs for `offline`.",
            format_nodes("broker", &possible_candidates)
        ));
    }
    if !without_candidate.is_empty() {
        let names = abbreviate_list(&without_candidate);
        advice.push(format!("There is no eligible replica of {names}: {NO_CANDIDATE_ADVICE}"));
    }
    if offline.iter().any(|(name, _)| name.topic == SCHEMAS_TOPIC) {
        advice.push(OFFLINE_SCHEMAS_ADVICE.to_owned());
    }
    advice.join(" ")
}

fn advice_for_candidates(observed: &Observations, candidates: BTreeSet<NodeId>) -> Vec<String> {
    let (running, down): (BTreeSet<_>, BTreeSet<_>) =
        candidates.into_iter().partition(|id| observed.is_live(*id));
    let mut advice = Vec::new();

    let down = &down - &observed.still_fetching;
    if !down.is_empty() {
        let brokers = format_nodes("broker", &down);
        advice.push(format!("Start {brokers} to bring an eligible leader replica back online."));
    }
    // A partition also seems to have no leader if its leader lacks this listener.
    let has_unlisted_broker = !observed.unlisted_brokers().is_disjoint(&observed.still_fetching);
    if has_unlisted_broker {
        advice.push("The leader may be a broker that is not listed.".to_owned());
    } else if !running.is_empty() {
        let brokers = format_nodes("broker", &running);
        advice.push(format!(
            "An eligible replica is offline on {brokers}; search the broker log for `offline`."
        ));
    }
    advice
}

const NO_CANDIDATE_ADVICE: &str = "start all brokers that host the replicas, and search the broker logs for \
    `offline`. Only if those replicas are permanently lost, run `ottla partition elect TOPIC --unclean` to elect the \
    live replica with the longest log; any records missing from that log are lost.";

const OFFLINE_SCHEMAS_ADVICE: &str = "For _schemas, start all brokers that host it. \
    If its in-sync replicas are permanently lost, follow \"Lost replicas\" in docs/operate/schema-registry.md; an unclean \
    election alone would let the ids of lost schemas be assigned again.";

fn check_under_min_isr(observed: &Observations, partitions: &[Partition<'_>]) -> Option<Finding> {
    let is_under = |(name, partition): &&Partition<'_>| {
        let Some(Ok(min)) = observed.min_isr.get(&name.topic) else { return false };

        // As on the broker, the effective minimum is capped at the replication factor.
        partition.leader.is_some() && partition.isr.len() < partition.replicas.len().min(*min)
    };
    let under = Vec::from_iter(partitions.iter().filter(is_under).map(|(name, _)| name));
    if under.is_empty() {
        return None;
    }

    let count = pluralize(under.len(), "partition");
    let finding = Finding::new(
        Problem { check: check::PARTITIONS, name: "under_min_isr" },
        Severity::Failed,
        format!("{count} with fewer in-sync replicas than min.insync.replicas"),
        "Produce requests with acks=all fail on these partitions until a replica has caught up.",
    );
    Some(finding.affecting(under))
}

fn check_under_replicated(
    observed: &Observations,
    partitions: &[Partition<'_>],
    causes: &Causes,
) -> Option<Finding> {
    let under = Vec::from_iter(partitions.iter().filter(|(_, it)| it.leader.is_some()));
    if under.is_empty() {
        return None;
    }

    // Followers are not at fault if their leader is unreachable.
    let mut suspects = BTreeSet::new();
    for (_, partition) in &under {
        match partition.leader.filter(|id| causes.find_leader(*id).is_some()) {
            Some(leader) => suspects.extend([leader]),
            None => suspects.extend(out_of_sync(partition)),
        }
    }

    let finding = Finding::new(
        Problem { check: check::PARTITIONS, name: "under_replicated" },
        Severity::Warning,
        format!("{} with out-of-sync replicas", pluralize(under.len(), "partition")),
        format!(
            "{}Check {}. A broker catches up by itself after a restart; otherwise see its log, and check that it and \
             the other brokers can reach each other. `ottla partition list --unhealthy` shows the replicas.",
            advice_for_throttles(observed).unwrap_or_default(),
            format_nodes("broker", &suspects)
        ),
    );
    Some(finding.affecting(under.iter().map(|(name, _)| name)))
}

/// A sentence and a space, if a throttle is set although no reassignment needs it.
fn advice_for_throttles(observed: &Observations) -> Option<String> {
    let is_limit = |text: &String| text.parse().is_ok_and(|rate: i64| rate < i64::MAX);
    let throttled = observed.brokers.iter().filter(|broker| {
        broker
            .configs
            .iter()
            .any(|configs| THROTTLE_KEYS.iter().any(|key| configs.get(*key).is_some_and(is_limit)))
    });
    let ids = BTreeSet::from_iter(throttled.map(|it| it.node.id));

    (!ids.is_empty() && observed.reassignments.as_ref().is_ok_and(BTreeMap::is_empty)).then(|| {
        format!(
            "A replication throttle is set on {}. If it applies to these replicas, it may keep them from catching up; \
             `ottla partition throttle none` ends that. ",
            format_nodes("broker", &ids)
        )
    })
}

/// Finds reassignments that cannot complete because a target broker is down.
fn check_stuck_reassignments(observed: &Observations, causes: &mut Causes) {
    let Ok(reassignments) = &observed.reassignments else { return };
    let targets_down = |it: &Reassignment| {
        Vec::from_iter(it.adding.iter().copied().filter(|id| !observed.is_live(*id)))
    };

    let stuck = Vec::from_iter(reassignments.values().filter(|it| !targets_down(it).is_empty()));
    if stuck.is_empty() {
        return;
    }

    let down = BTreeSet::from_iter(stuck.iter().flat_map(|it| targets_down(it)));
    let finding = Finding::new(
        Problem { check: check::REASSIGNMENTS, name: "stuck_reassignments" },
        Severity::Warning,
        format!(
            "{} being reassigned to a broker that is down",
            pluralize(stuck.len(), "partition")
        ),
        format!(
            "Start {}, or cancel the reassignment with `ottla partition move TOPIC --cancel`.",
            format_nodes("broker", &down)
        ),
    );

    let cause = causes.find(&Vec::from_iter(down));
    causes.add(cause, finding.affecting(stuck.iter().map(|it| &it.partition)));
}
