//! Reports the diagnosis of a cluster, and the checks that it has passed.

use ottla_cli_support::pluralize;
use ottla_client::{Admin, QuorumDescription};
use ottla_transcoder::RegistryClient;

use super::node::LocalNode;
use super::{
    Report, Verdict, bootstrap, describe_port_owner, leaders, machine, mirrors, permissions,
    read_only_topics, schema_registry,
};
use crate::diagnosis::{
    Contact, Diagnosis, DiskSpace, GapKind, Observations, QuorumState, Severity, Vantage, check,
    diagnose, find_capped_min_isr, observe,
};

/// Adds findings about the cluster of the broker that has responded on `port`.
pub(super) async fn check(
    admin: &Admin,
    port: u16,
    local: Option<&LocalNode>,
    registry: Option<&RegistryClient>,
    report: &mut Report,
) {
    let (observed, connected) = match Box::pin(observe(admin, Vantage::Client)).await {
        Ok(observed) => observed,
        Err(error) => return bootstrap::explain_metadata_error(admin, &error, report).await,
    };
    // The first broker may be cut off from the controllers.
    let admin = &connected;

    if observed.metadata.brokers.is_empty() {
        return report.add_with_advice(
            "metadata",
            Verdict::Failed,
            "no broker is registered and unfenced",
            "Check the broker's log for why it cannot register; `ottla quorum describe` shows whether the \
             quorum has a leader.",
        );
    }
    check_cluster_id(port, &observed, local, report);

    // Before the diagnosis, which sees only the timeout that follows from it.
    for broker in observed.brokers.iter().filter(|it| it.contact == Contact::Silent) {
        machine::check_lack_of_files(&broker.node.address, report).await;
    }

    let diagnosis = diagnose(&observed);
    report.may_reject_writes = diagnosis.may_reject_writes();
    for finding in &diagnosis.findings {
        report.add_diagnosed(finding);
    }

    let (capped, min_isr_gap) = find_capped_min_isr(admin, &observed).await;
    if let Some(finding) = &capped {
        report.add_diagnosed(finding);
    }

    let serving = Vec::from_iter(observed.brokers.iter().filter(|it| it.is_serving()));
    let has_storage_failure = diagnosis
        .findings
        .iter()
        .any(|it| it.check == check::LOG_DIRECTORIES && it.severity == Severity::Failed);
    if !has_storage_failure {
        for broker in &serving {
            leaders::check(admin, &broker.node, &observed.metadata, report).await;
        }
    }

    report_passed_checks(&observed, &diagnosis, report);
    for broker in &serving {
        machine::check_open_files(&broker.node, report).await;
    }

    Box::pin(read_only_topics::check(admin, &observed.metadata, report)).await;

    Box::pin(mirrors::check(admin, report)).await;

    let nodes = Vec::from_iter(serving.iter().map(|it| &it.node));
    Box::pin(schema_registry::check(admin, &nodes, &observed.metadata, registry, report)).await;

    for unchecked in diagnosis.unchecked.iter().chain(&min_isr_gap) {
        report.add_unchecked(unchecked);
    }
    if diagnosis.unchecked.iter().any(|it| it.gap.reason == GapKind::NotPermitted) {
        permissions::check(admin, report).await;
    }
}

fn check_cluster_id(
    port: u16,
    observed: &Observations,
    local: Option<&LocalNode>,
    report: &mut Report,
) {
    let id = observed.metadata.cluster_id.as_deref().unwrap_or("unknown");
    let brokers = pluralize(observed.brokers.len(), "broker");
    let topics = pluralize(observed.metadata.topics.len(), "topic");
    report.add("metadata", Verdict::Ok, format!("cluster {id}, {brokers}, {topics}"));

    if let Some(local) = local
        && let Some(local_id) = local.cluster_id.as_deref()
        && local_id != id
    {
        let advice = if local.listens_on(port) {
            format!("{} Stop it, or set another port in `listeners`.", describe_port_owner(port))
        } else {
            "If this node is to join that cluster, it was formatted with the wrong cluster id. Otherwise, select its own \
             cluster with -b.".to_owned()
        };

        report.add_with_advice(
            "metadata",
            Verdict::Failed,
            format!("the responding broker belongs to cluster {id}, but the log directories belong to cluster {local_id}"),
            advice,
        );
    }
}

fn report_passed_checks(observed: &Observations, diagnosis: &Diagnosis, report: &mut Report) {
    for broker in observed.brokers.iter().filter(|it| it.is_serving()) {
        let detail = format!("broker {} is reachable at {}", broker.node.id, broker.node.address);
        report.add(check::ADVERTISED_LISTENER, Verdict::Ok, detail);
    }

    // Without a controller, the brokers report their last known state.
    let is_current = !matches!(observed.quorum, QuorumState::Leaderless(_));
    let has_storage_error = report.findings.iter().any(|it| it.check == check::PARTITIONS);
    if diagnosis.has_passed(check::PARTITIONS) && is_current && !has_storage_error {
        let total: usize = observed.metadata.topics.iter().map(|it| it.partitions.len()).sum();
        report.add(
            check::PARTITIONS,
            Verdict::Ok,
            format!("{total} total, none offline or under-replicated"),
        );
    }

    if diagnosis.has_passed(check::INTERNAL_TOPICS) && is_current {
        report.add(
            check::INTERNAL_TOPICS,
            Verdict::Ok,
            "they exist, or can be created on first use",
        );
    }

    if let QuorumState::Led(quorum, times) = &observed.quorum {
        if diagnosis.has_passed(check::QUORUM) {
            report_quorum(quorum, observed, report);
        }
        machine::check_clock(quorum, *times, report);
    }

    report_free_space(observed, report);
}

fn report_quorum(quorum: &QuorumDescription, observed: &Observations, report: &mut Report) {
    // The leader takes some seconds to list a stopped voter as lagging.
    let mut unusable = observed.brokers.iter().filter(|it| !it.is_serving());
    let may_lack_voter =
        unusable.any(|broker| quorum.voters.iter().any(|voter| voter.id == broker.node.id));

    if let Some(leader) = quorum.leader
        && !may_lack_voter
    {
        let voters = pluralize(quorum.voters.len(), "voter");
        let observers = pluralize(quorum.observers.len(), "observer");
        report.add(
            check::QUORUM,
            Verdict::Ok,
            format!("leader is node {leader}; {voters}, {observers}"),
        );
    }
}

/// The diagnosis has reported the directories that are offline or full.
fn report_free_space(observed: &Observations, report: &mut Report) {
    for broker in &observed.brokers {
        for directory in broker.directories.iter().flatten().filter(|it| it.error.is_none()) {
            let subject = format!("broker {} {}", broker.node.id, directory.path);

            match directory.space {
                Some((usable, total)) if DiskSpace::of(usable, total) >= DiskSpace::AlmostFull => {}
                Some((usable, total)) => report.add_disk_space(&subject, usable, total),
                None => {
                    let detail = format!("{subject}: the broker does not report its free space");
                    report.add(check::LOG_DIRECTORIES, Verdict::Skipped, detail);
                }
            }
        }
    }
}
