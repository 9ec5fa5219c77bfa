//! `ottla cluster health`: prints the [diagnosis](crate::diagnosis) of a cluster, and advice on how it is set up.

use ottla_cli_support::pluralize;
use ottla_client::{Admin, ClientError};
use serde::Serialize;

use crate::diagnosis::service::{explain_missing_sasl, explain_protocol_mismatch};
use crate::diagnosis::{
    Diagnosis, Finding, NO_SHARE_GROUPS, Severity, Unchecked, diagnose, fetch_advisories, observe,
};
use crate::exit::{Exit, Failure};
use crate::output::{Render, Text};
use crate::terminal::Terminal;

const STARTING_HINT: &str = "A broker does not respond until it has joined the cluster; on its machine, `ottla doctor \
    --config FILE` says what it waits for.";

#[derive(Serialize)]
struct Health {
    healthy: bool,
    brokers: usize,
    /// The brokers that are unfenced and respond.
    serving_brokers: usize,
    topics: usize,
    partitions: usize,
    /// Also 0 if `unchecked` lists the reassignments.
    moving: usize,
    findings: Vec<Finding>,
    /// Warnings that do not make the cluster unhealthy.
    advisories: Vec<Finding>,
    unchecked: Vec<Unchecked>,
}

impl Render for Health {
    fn text(&self, text: &mut Text) {
        for finding in self.findings.iter().chain(&self.advisories) {
            let (label, indent) = match (finding.cause, finding.severity) {
                (Some(_), _) => ("        - ", "          "),
                (None, Severity::Warning) => ("warning ", "        "),
                (None, Severity::Failed) => ("FAILED  ", "        "),
            };

            text.line(format!("{label}{}", finding.summary()));
            if let Some(advice) = finding.own_advice() {
                text.line(format!("{indent}{advice}"));
            }
        }

        for Unchecked { check, gap } in &self.unchecked {
            text.line(format!("skipped {check}: {}", gap.detail));
        }

        let verdict = match (self.healthy, self.findings.is_empty()) {
            (true, true) => "healthy",
            (true, false) => "healthy except for share groups",
            (false, _) => "not healthy",
        };
        let brokers = pluralize(self.brokers, "broker");
        let topics = pluralize(self.topics, "topic");
        let partitions = pluralize(self.partitions, "partition");
        let moving = match self.moving {
            0 => String::new(),
            moving => format!(", {moving} being reassigned"),
        };
        text.line(format!("{verdict}: {brokers}, {topics}, {partitions}{moving}"));
    }
}

pub(super) async fn run(admin: &Admin, terminal: Terminal) -> Result<Exit, Failure> {
    let (observed, admin) = match Box::pin(observe(admin)).await {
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

    let (advisories, gap) = Box::pin(fetch_advisories(&admin, &observed, healthy)).await;
    unchecked.extend(gap);

    let topics = &observed.metadata.topics;
    terminal.print(&Health {
        healthy,
        brokers: observed.brokers.len(),
        serving_brokers: observed.brokers.iter().filter(|it| it.is_serving()).count(),
        topics: topics.len(),
        partitions: topics.iter().map(|topic| topic.partitions.len()).sum(),
        moving: observed.reassignments.as_ref().map_or(0, |all| all.len()),
        findings,
        advisories,
        unchecked,
    })?;

    Ok(if healthy { Exit::Ok } else { Exit::Unhealthy })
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
        && let Some(missing) = explain_missing_sasl(admin, error).await
    {
        return missing;
    }

    let hint = format!("{} {STARTING_HINT}", failure.hint.as_deref().unwrap_or_default());
    failure.with_hint(hint.trim_start())
}
