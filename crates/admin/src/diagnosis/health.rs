//! The verdict on a cluster, with advice on how it is set up.

use ottla_client::{Admin, ClientError};
use ottla_net::CallError;
use serde::Serialize;

use super::advisories::fetch_advisories;
use super::internal_topics::NO_SHARE_GROUPS;
use super::service::{explain_missing_sasl, explain_protocol_mismatch};
use super::{Diagnosis, Finding, Severity, Unchecked, Vantage, diagnose, observe};
use crate::{Exit, Failure};

const STARTING_HINT: &str = "A broker does not respond until it has joined the cluster, which needs a majority of the \
    controllers; on its machine, `ottla doctor --config FILE` says what it waits for.";

/// The result of [`check_health`].
#[derive(Debug, Serialize)]
pub struct Health {
    /// Whether there is no finding, other than that share groups cannot work.
    pub healthy: bool,
    /// The registered brokers.
    pub brokers: usize,
    /// The brokers that are unfenced and respond.
    pub serving_brokers: usize,
    /// The topics that the user may describe.
    pub topics: usize,
    /// Their partitions.
    pub partitions: usize,
    /// The partitions that are being reassigned. Also 0 if `unchecked` lists the reassignments.
    pub moving: usize,
    /// Each cause is followed by its symptoms. Failures come before warnings.
    pub findings: Vec<Finding>,
    /// Warnings that do not make the cluster unhealthy.
    pub advisories: Vec<Finding>,
    /// The checks that could not be made.
    pub unchecked: Vec<Unchecked>,
}

/// Observes and diagnoses a cluster. Fails, with the cause if that can be found, if no broker returns its metadata.
pub async fn check_health(admin: &Admin, vantage: Vantage) -> Result<Health, Failure> {
    let (observed, admin) = match Box::pin(observe(admin, vantage)).await {
        Ok(observed) => observed,
        Err(error) => return Err(explain_error(admin, &error).await),
    };
    let Diagnosis { mut findings, mut unchecked } = diagnose(&observed);

    // Configs from Kafka 3 have no keys for share groups. On one or two brokers, a rolling restart that waits for
    // this command would never continue.
    let healthy = findings.iter().all(|it| it.problem == NO_SHARE_GROUPS);
    if healthy {
        findings.iter_mut().for_each(|it| it.severity = Severity::Warning);
    }

    let (advisories, gaps) = Box::pin(fetch_advisories(&admin, &observed, healthy)).await;
    unchecked.extend(gaps);

    let topics = &observed.metadata.topics;
    Ok(Health {
        healthy,
        brokers: observed.brokers.len(),
        serving_brokers: observed.brokers.iter().filter(|it| it.is_serving()).count(),
        topics: topics.len(),
        partitions: topics.iter().map(|topic| topic.partitions.len()).sum(),
        moving: observed.reassignments.as_ref().map_or(0, |all| all.len()),
        findings,
        advisories,
        unchecked,
    })
}

/// Explains why no broker has returned the cluster's metadata.
async fn explain_error(admin: &Admin, error: &ClientError) -> Failure {
    let failure = Failure::from(error);
    if failure.exit == Exit::Denied || !error.is_connection_failure() {
        return failure;
    }
    if let Some(mismatch) = explain_protocol_mismatch(error).await {
        return mismatch;
    }
    if matches!(error, ClientError::Call(_))
        && !is_silent(error)
        && let Some(missing) = explain_missing_sasl(admin, error).await
    {
        return missing;
    }

    // A listener of another protocol would have responded or closed the connection.
    if is_silent(error) {
        return failure.with_hint(STARTING_HINT);
    }

    let hint = format!("{} {STARTING_HINT}", failure.hint.as_deref().unwrap_or_default());
    failure.with_hint(hint.trim_start())
}

/// Whether every address has accepted the connection, and then not responded.
fn is_silent(error: &ClientError) -> bool {
    match error {
        ClientError::NoBroker { tried } => {
            !tried.is_empty() && tried.iter().all(|(_, error)| is_silent(error))
        }
        other => matches!(other, ClientError::Call(CallError::TimedOut { .. })),
    }
}
