//! Explains what a plan cannot do, and what it does beyond the request.

use std::collections::BTreeSet;

use ottla_cli_support::pluralize;
use ottla_planner::{Cluster, Move, Obstacle, Plan};
use ottla_types::{NodeId, TopicPartition};

use crate::{Exit, Failure, Reporter};

/// Warns about what a plan does beyond what was asked for. `leaving` are the brokers being drained.
pub(crate) fn warn_about_side_effects(
    cluster: &Cluster,
    plan: &Plan,
    leaving: &BTreeSet<NodeId>,
    reporter: &dyn Reporter,
) {
    if !cluster.keeps_cordoned_replicas {
        let cordoned = cluster.brokers.iter().filter(|(id, broker)| {
            broker.is_cordoned && !broker.is_draining && !leaving.contains(id)
        });
        for (id, _) in cordoned {
            let leaves_broker = |planned: &Move| {
                !planned.is_running && planned.from.contains(id) && !planned.to.contains(id)
            };
            if plan.moves.iter().any(leaves_broker) {
                reporter.warn(&format!(
                    "the reassigned partitions also leave broker {id}, because the controller rejects a target that \
                     includes a cordoned broker"
                ));
            }
        }
    }

    if let Some(first) = plan.fewer_racks.first() {
        reporter.warn(&format!(
            "{}, such as {first}, will span fewer racks, because no broker in another rack can take the replica",
            pluralize(plan.fewer_racks.len(), "partition")
        ));
    }
}

/// The failure for the partitions that a plan could not reassign, if there are any.
pub(crate) fn blocked_failure(cluster: &Cluster, plan: &Plan) -> Option<Failure> {
    let (name, obstacle) = plan.blocked.iter().min_by_key(|(_, it)| *it == Obstacle::NoLeader)?;
    let others = match plan.blocked.iter().filter(|(_, it)| it == obstacle).count() - 1 {
        0 => String::new(),
        count => format!(" and {count} more"),
    };

    let TopicPartition { topic, partition } = name;
    let hint = match obstacle {
        Obstacle::NoLeader => format!(
            "Run `ottla cluster health` to see which broker to start. To abandon the records instead, run `ottla \
             partition move {topic} -p {partition} --to ID --no-wait`, then `ottla partition elect {topic} --unclean`."
        ),
        Obstacle::NoSpace => {
            "Add a broker or disk space; `ottla cluster log-dirs` shows the free space.".to_owned()
        }
        _ => too_few_brokers_hint(cluster, name),
    };

    let message = format!("cannot reassign {name}{others}: {obstacle}");
    Some(Failure::new(Exit::Conflict, message).with_hint(hint))
}

fn too_few_brokers_hint(cluster: &Cluster, name: &TopicPartition) -> String {
    let mut remedies = vec!["Add a broker".to_owned()];

    if let Some(closed) = format_closed_brokers(cluster) {
        remedies.push(format!(
            "reuse a drained or cordoned one ({closed}) with `ottla broker undrain ID`"
        ));
    }

    let factor = cluster.partitions.get(name).map_or(0, |partition| partition.target().count());
    if factor > 1 {
        remedies.push(format!(
            "lower the replication factor: `ottla partition move {} --replication-factor {}`",
            name.topic,
            factor - 1
        ));
    }

    format!("{}.", remedies.join(", or "))
}

/// The failure for a replication factor that exceeds the number of brokers that accept replicas.
pub(super) fn factor_too_large(cluster: &Cluster, factor: u16) -> Failure {
    let live = cluster.brokers.values().filter(|broker| broker.accepts_replicas()).count();
    let mut message =
        format!("replication factor {factor} is larger than the number of live brokers ({live})");
    if let Some(closed) = format_closed_brokers(cluster) {
        message += &format!(", not counting draining and cordoned ones: {closed}");
    }
    Failure::new(Exit::Conflict, message)
}

/// The brokers that are draining or cordoned, as in `1,2`; `None` if there are none.
fn format_closed_brokers(cluster: &Cluster) -> Option<String> {
    let closed =
        cluster.brokers.iter().filter(|(_, broker)| broker.is_draining || broker.is_cordoned);
    let ids = Vec::from_iter(closed.map(|(id, _)| id.to_string()));
    if ids.is_empty() { None } else { Some(ids.join(",")) }
}
