//! Warnings about how a cluster is set up. Nothing has failed, so they affect neither `healthy` nor the exit code.

use std::collections::{BTreeMap, BTreeSet};

use futures_util::future::join_all;
use ottla_cli_support::pluralize;
use ottla_client::{Admin, ConfigResource, QuorumDescription, ResourceType};
use ottla_planner::{Broker, Cluster, Goal, Liveness, Plan};
use ottla_types::NodeId;

use super::capped_min_isr::find_capped_min_isr;
use super::{
    Finding, Gap, Observations, Problem, QuorumState, Severity, Unchecked, check, listeners, mixed,
};
use crate::reassignment::snapshot;

/// A broker is imbalanced if balancing would change its load by over a fifth, and by at least these amounts. Comparing
/// with a plan instead of the mean avoids warnings that racks or one huge partition make impossible to act on.
const CHANGE_DIVISOR: u64 = 5;
const COUNT_CHANGE_MIN: u64 = 2;
const BYTES_CHANGE_MIN: u64 = 16 << 20;

/// Returns the advisories, and the checks that could not be made.
pub(super) async fn fetch_advisories(
    admin: &Admin,
    observed: &Observations,
    is_healthy: bool,
) -> (Vec<Finding>, Vec<Unchecked>) {
    let runs_ottla = observed.runs_ottla();
    let mixed = mixed::check_brokers(&runs_ottla);
    // An unhealthy cluster should be repaired before it is balanced, and a canary should not get a full share.
    let checks_balance = is_healthy && mixed.is_none();

    let mut found = listeners::advisories(observed);
    found.extend(observed.quorum().and_then(check_voters));
    found.extend(mixed);
    found.extend(check_strays(admin, &runs_ottla).await);

    let (capped, unchecked) = find_capped_min_isr(admin, observed).await;
    found.extend(capped);
    let mut unchecked = Vec::from_iter(unchecked);

    // This needs the controller, and the same permission as describing the quorum.
    let assignments = match &observed.quorum {
        QuorumState::Led(..) => snapshot::fetch_assignments(admin)
            .await
            .map_err(|error| Gap::from_error(&error, "Describe on the cluster")),
        QuorumState::Leaderless(_) => Err(Gap::no_controller()),
        QuorumState::Unchecked(gap) => Err(gap.clone()),
    };
    let mut cluster = match assignments {
        Ok(cluster) => cluster,
        Err(gap) => {
            unchecked.push(Unchecked { check: "broker modes and balance", gap });
            return (found, unchecked);
        }
    };
    if checks_balance {
        snapshot::add_all_disks(admin, &mut cluster).await;
    }

    let has_balancer = snapshot::balancer_config(&observed.defaults).is_enabled;
    found.extend(check_brokers(&cluster, checks_balance, has_balancer));
    (found, unchecked)
}

fn check_voters(quorum: &QuorumDescription) -> Option<Finding> {
    let [voter] = quorum.voters.as_slice() else { return None };
    let advice = "While it is down, no leader can be elected, and its disk holds the only authoritative metadata. \
        Run three controllers.";

    let detail = "the metadata quorum has a single voter";
    let problem = Problem { check: check::QUORUM, name: "single_voter" };
    Some(Finding::new(problem, Severity::Warning, detail, advice).affecting([voter.id]))
}

/// Asks the brokers that run Ottla. One that does not respond in time is left out.
async fn check_strays(admin: &Admin, runs_ottla: &BTreeMap<NodeId, bool>) -> Option<Finding> {
    let ask = async |id: NodeId| {
        let resource = ConfigResource::new(ResourceType::Broker, id.to_string());
        let status = admin.describe_configs(&resource, Some(&["ottla.status.strays"]), false);
        let status = tokio::time::timeout(mixed::TIMEOUT, status).await.ok()?.ok()?;

        (status.first()?.value.as_deref() == Some("true")).then_some(id)
    };

    let asked = runs_ottla.iter().filter(|(_, is_ottla)| **is_ottla).map(|(id, _)| ask(*id));
    let ids = Vec::from_iter(join_all(asked).await.into_iter().flatten());

    let summary = format!("{} with stray directories", pluralize(ids.len(), "broker"));
    let advice = "The *-stray directories in log.dirs take disk space. Most are replicas that were moved or deleted while the \
        broker was down. After corruption, a quorum recovery or an unclean election, one can be the only copy: check that \
        its partition has the records that you need before you delete it.";
    (!ids.is_empty()).then(|| warning("stray_directories", summary, advice, ids))
}

/// `has_disks` is false if sizes and cordons were not fetched; the balance is then not checked. `has_balancer` is
/// whether automatic balancing is enabled.
fn check_brokers(cluster: &Cluster, has_disks: bool, has_balancer: bool) -> Vec<Finding> {
    let mut findings = Vec::from_iter(check_broker_modes(cluster, has_balancer));
    if has_disks {
        let plan = ottla_planner::plan(cluster, &Goal::Balance);
        findings.extend(check_empty_brokers(cluster, &plan, has_balancer));
        findings.extend(check_imbalance(cluster, &plan, has_balancer));
        findings.extend(check_racks(cluster, &plan));
    }
    findings
}

/// A warning such as "2 brokers draining", unless `applies` to no broker.
fn broker_warning(
    cluster: &Cluster,
    problem: &'static str,
    state: &str,
    advice: &'static str,
    applies: impl Fn(NodeId, &Broker) -> bool,
) -> Option<Finding> {
    let brokers = cluster.brokers.iter().filter(|(id, it)| applies(**id, it));
    let ids = Vec::from_iter(brokers.map(|(id, _)| *id));
    let summary = format!("{} {state}", pluralize(ids.len(), "broker"));
    (!ids.is_empty()).then(|| warning(problem, summary, advice, ids))
}

fn check_broker_modes(cluster: &Cluster, has_balancer: bool) -> impl Iterator<Item = Finding> {
    let has_replicas = |id: NodeId| cluster.partitions.values().any(|it| it.replicas.contains(&id));
    let advice = if has_balancer {
        "The balancer completes the drain. Run `ottla broker drain ID` to do so now, or `ottla broker undrain ID` to \
         end it."
    } else {
        "Run `ottla broker drain ID` to complete the drain, or `ottla broker undrain ID` to end it."
    };
    let draining = broker_warning(cluster, "draining_brokers", "draining", advice, |id, broker| {
        broker.is_draining && has_replicas(id)
    });

    let advice = "Stop the broker and run `ottla broker unregister ID`, or reuse it with `ottla broker undrain ID`.";
    let drained = broker_warning(cluster, "drained_brokers", "drained", advice, |id, broker| {
        // A stopped broker has the `fenced_brokers` finding instead.
        (broker.is_draining || broker.is_cordoned)
            && !has_replicas(id)
            && broker.liveness != Liveness::Down
    });

    let advice = "When the work is done, run `ottla broker maintenance ID --off`.";
    let state = "in maintenance mode";
    let in_maintenance =
        broker_warning(cluster, "maintenance_brokers", state, advice, |_, broker| {
            broker.in_maintenance
        });

    [draining, drained, in_maintenance].into_iter().flatten()
}

fn check_empty_brokers(cluster: &Cluster, plan: &Plan, has_balancer: bool) -> Option<Finding> {
    let loads = Plan::default().loads(cluster);
    let balanced = plan.loads(cluster);
    let is_empty = |id: NodeId, it: &Broker| {
        let has_replicas = loads.get(&id).is_some_and(|load| load.replicas > 0);
        it.is_balanced() && !has_replicas && !cluster.partitions.is_empty()
    };
    let is_filled = |(id, it): (&NodeId, &Broker)| {
        is_empty(*id, it) && balanced.get(id).is_some_and(|load| load.replicas > 0)
    };

    let can_fill = cluster.brokers.iter().any(is_filled);
    let advice = if can_fill && has_balancer {
        "The balancer fills a new broker once the cluster has been stable for ottla.balancer.delay.ms. To fill it \
         now, run `ottla cluster balance`."
    } else if can_fill {
        "Existing partitions do not move to a new broker by default. Run `ottla cluster balance`."
    } else {
        "Balancing would not change this: there are too few replicas, or too little free space. Check `ottla cluster \
         log-dirs`, or add partitions."
    };
    broker_warning(cluster, "empty_brokers", "empty", advice, is_empty)
}

fn check_imbalance(cluster: &Cluster, plan: &Plan, has_balancer: bool) -> Option<Finding> {
    let loads = Plan::default().loads(cluster);
    let balanced = plan.loads(cluster);
    let mut relocated_bytes = BTreeMap::<NodeId, u64>::new();
    for planned in plan.moves.iter().filter(|it| !it.is_running) {
        planned.relocated().for_each(|id| *relocated_bytes.entry(id).or_default() += planned.bytes);
    }

    let is_large =
        |change: u64, total: u64, min: u64| min <= change && total / CHANGE_DIVISOR < change;
    let differs = |old: u64, new: u64, min| is_large(old.abs_diff(new), old.max(new), min);

    let advice = if has_balancer {
        "The balancer acts after a broker joins, but not on an imbalance alone. Run `ottla cluster balance --dry-run` \
         to see what would move."
    } else {
        "Run `ottla cluster balance --dry-run` to see what would move."
    };
    let state = "with an imbalance of replicas, leaders or bytes";
    broker_warning(cluster, "imbalance", state, advice, |id, broker| {
        let [old, new] = [&loads, &balanced].map(|it| it.get(&id).copied().unwrap_or_default());
        let relocated = relocated_bytes.get(&id).copied().unwrap_or_default();
        broker.is_balanced()
            && (differs(old.replicas, new.replicas, COUNT_CHANGE_MIN)
                || differs(old.leaders, new.leaders, COUNT_CHANGE_MIN)
                || differs(old.bytes, new.bytes, BYTES_CHANGE_MIN)
                || is_large(relocated, old.bytes, BYTES_CHANGE_MIN))
    })
}

/// A drain or an evacuation may have had to put two replicas in one rack, and nothing undoes that by itself.
fn check_racks(cluster: &Cluster, plan: &Plan) -> Option<Finding> {
    let racks = |replicas: &[NodeId]| {
        BTreeSet::from_iter(replicas.iter().filter_map(|id| Some(&cluster.brokers.get(id)?.rack)))
            .len()
    };
    let improved = plan.moves.iter().filter(|it| !it.is_running && racks(&it.from) < racks(&it.to));
    let affected = Vec::from_iter(improved.map(|it| it.partition.to_string()));
    if affected.is_empty() {
        return None;
    }

    let detail = format!("{} in fewer racks than possible", pluralize(affected.len(), "partition"));
    let problem = Problem { check: check::PARTITIONS, name: "too_few_racks" };
    Some(
        Finding::new(problem, Severity::Warning, detail, "Run `ottla cluster balance`.")
            .affecting(affected),
    )
}

fn warning(name: &'static str, detail: String, advice: &str, brokers: Vec<NodeId>) -> Finding {
    let problem = Problem { check: check::BROKERS, name };
    Finding::new(problem, Severity::Warning, detail, advice).affecting(brokers)
}

#[cfg(test)]
mod tests {
    use ottla_planner::Partition;
    use ottla_types::{PartitionIndex, TopicName, TopicPartition};

    use super::*;

    /// The findings for brokers in these racks, with ids from 1, and partitions that all have these replicas.
    fn findings(racks: &[&str], partitions: u32, replicas: &[u32]) -> Vec<Finding> {
        check_brokers(&cluster(racks, partitions, replicas), true, false)
    }

    fn cluster(racks: &[&str], partitions: u32, replicas: &[u32]) -> Cluster {
        let mut cluster = Cluster::default();
        for (id, rack) in (1..).zip(racks) {
            cluster.brokers.entry(NodeId(id)).or_default().rack = Some((*rack).to_owned());
        }
        for index in 0..partitions {
            let name = TopicPartition::new(TopicName::parse("t").unwrap(), PartitionIndex(index));
            cluster
                .partitions
                .insert(name, Partition::new(replicas.iter().copied().map(NodeId).collect()));
        }
        cluster
    }

    #[test]
    fn advice_for_an_empty_broker_mentions_an_enabled_balancer() {
        for has_balancer in [false, true] {
            let found = check_brokers(&cluster(&["a", "a"], 2, &[1]), true, has_balancer);
            assert_eq!(found[0].advice.contains("The balancer"), has_balancer);
        }
    }

    #[test]
    fn stopping_a_drained_broker_is_advised_only_while_it_runs() {
        for (liveness, expected) in [(Liveness::Live, true), (Liveness::Down, false)] {
            let mut cluster = cluster(&["a", "a"], 1, &[1]);
            let broker = cluster.brokers.entry(NodeId(2)).or_default();
            (broker.is_draining, broker.liveness) = (true, liveness);
            let found = check_brokers(&cluster, false, false);
            assert_eq!(found.iter().any(|it| it.problem == "drained_brokers"), expected);
        }
    }

    #[test]
    fn balancing_is_advised_for_an_empty_broker_only_if_it_helps() {
        for (partitions, helps) in [(1, false), (2, true)] {
            let found = &findings(&["a", "a"], partitions, &[1])[0];
            assert_eq!(found.problem, "empty_brokers");
            assert_eq!(found.advice.contains("ottla cluster balance"), helps);
        }
    }

    #[test]
    fn replicas_that_needlessly_share_a_rack_are_reported() {
        for (racks, expected) in
            [(["a", "a", "b"], true), (["a", "b", "b"], false), (["a", "a", "a"], false)]
        {
            let found = findings(&racks, 1, &[1, 2]);
            assert_eq!(found.iter().any(|it| it.problem == "too_few_racks"), expected, "{racks:?}");
        }
    }
}
