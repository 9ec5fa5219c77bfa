//! Checks the bootstrap addresses, and finds out why a client cannot use them.

use ottla_client::{Admin, ClientError};

use super::node::LocalNode;
use super::{Report, Verdict, endpoint, machine, readiness};
use crate::diagnosis::service::{explain_missing_sasl, is_tls_failure};
use crate::{Exit, Failure};

/// Connects to a bootstrap address, and returns its port. Otherwise adds findings, with the cause first.
pub(super) async fn check(
    admin: &Admin,
    local: Option<&LocalNode>,
    report: &mut Report,
) -> Option<u16> {
    match admin.client().connect_to_any_broker().await {
        Ok(connection) => {
            let apis = connection.api_versions().api_keys.len();
            report.add(
                "bootstrap",
                Verdict::Ok,
                format!("{} supports {apis} APIs", connection.address()),
            );
            Some(connection.address().port)
        }
        Err(error) => {
            explain_connection_error(admin, &error, local, report).await;
            None
        }
    }
}

async fn explain_connection_error(
    admin: &Admin,
    error: &ClientError,
    local: Option<&LocalNode>,
    report: &mut Report,
) {
    // A broker has responded, so the error is the cause.
    if Failure::from(error).exit == Exit::Denied || !error.is_connection_failure() {
        return report.add_error("bootstrap", error);
    }

    let findings_before = report.findings.len();
    let mut is_running = false;
    for address in &admin.client().options().bootstrap {
        // Each check returns true, and adds a finding, only for a process that is running.
        let is_explained = readiness::check(Some(address), local, report).await
            || machine::check_lack_of_files(address, report).await;
        if is_explained {
            is_running = true;
        } else {
            endpoint::check(address, is_tls_failure(error), report).await;
        }
    }

    let has_found_cause = report.findings.len() != findings_before;
    if has_found_cause {
        report.add("bootstrap", Verdict::Failed, error.to_string()).is_symptom = true;
    } else {
        report.add_error("bootstrap", error);
    }

    if let Some(node) = local
        && !is_running
    {
        node.check_ports(report);
    }
}

/// Reports why a broker that has responded to ApiVersions returns no metadata.
pub(super) async fn explain_metadata_error(
    admin: &Admin,
    error: &ClientError,
    report: &mut Report,
) {
    match explain_missing_sasl(admin, error).await {
        Some(failure) => report.add_failure("authentication", failure),
        None => report.add_error("metadata", error),
    }
}
