//! Checks the controller addresses in a node's config. The node need not be running.

use std::time::Duration;

use futures_util::future::join_all;
use ottla_client::{Admin, Client, ClientError, ClientOptions, HostPort};
use ottla_types::ErrorCode;

use super::node::LocalNode;
use super::{Finding, Report, Verdict, endpoint};
use crate::diagnosis::check;

const TIMEOUT: Duration = Duration::from_secs(2);

/// Adds a finding if an address leads to a broker or to another cluster. Of bootstrap servers, one right one is enough.
pub(super) async fn check(node: &LocalNode, report: &mut Report) {
    // Other protocols need the node's own credentials. A running node reports such errors itself.
    if !node.has_plaintext_controllers() {
        return;
    }
    let Some(own_id) = &node.cluster_id else { return };

    let addresses = node.controller_addresses();
    let responses = join_all(addresses.iter().map(|it| ask_cluster_id(node, it))).await;
    let reaches_own_cluster =
        responses.iter().any(|response| matches!(response, Some(Ok(id)) if id == own_id));
    if reaches_own_cluster && !node.has_static_voters() {
        return;
    }

    // With another controller to follow, a wrong voter shows only at the next election.
    let verdict = if reaches_own_cluster { Verdict::Warning } else { Verdict::Failed };

    let key = node.controllers_key();
    for (address, response) in addresses.iter().zip(responses) {
        match response {
            Some(Ok(id)) if id != *own_id => {
                let detail = format!(
                    "the log directories belong to cluster {own_id}, but the controller at {address} to cluster {id}"
                );
                let advice = format!(
                    "Correct {key} or log.dirs. If this node is new, empty its directories and format them with {id}."
                );
                return report.add_with_advice(check::QUORUM, verdict, detail, advice);
            }
            Some(Err(error)) if error.code() == Some(ErrorCode::MismatchedEndpointType) => {
                let detail = format!("{address} in {key} is a broker listener");
                let advice = "Use the ports of the controller listeners.";
                return report.add_with_advice(check::QUORUM, verdict, detail, advice);
            }
            Some(_) | None => {}
        }
    }
}

/// Warns of the static voters that this machine cannot connect to. Followers do not contact each other, so a wrong address
/// would otherwise show only at the next election.
pub(super) async fn check_voters(node: &LocalNode, report: &mut Report) {
    if node.has_static_voters() {
        report_unreachable(node, report).await;
    }
}

/// Adds a finding, and returns it, if a controller in the config accepts no connection.
pub(super) async fn report_unreachable<'a>(
    node: &LocalNode,
    report: &'a mut Report,
) -> Option<&'a mut Finding> {
    let addresses = node.controller_addresses();
    let streams = join_all(addresses.iter().map(endpoint::connect)).await;

    let unreachable = addresses.iter().zip(streams).filter(|(_, stream)| stream.is_none());
    let unreachable = Vec::from_iter(unreachable.map(|(address, _)| address.to_string()));
    if unreachable.is_empty() {
        return None;
    }

    let detail = format!("no controller accepts connections at {}", unreachable.join(", "));
    let finding = report.add(check::QUORUM, Verdict::Warning, detail);
    finding.advice = Some(format!(
        "Start them, or correct {}. The quorum needs a majority of its voters.",
        node.controllers_key()
    ));
    Some(finding)
}

/// `None` if the address is the node's own, or nothing responds there.
async fn ask_cluster_id(
    node: &LocalNode,
    address: &HostPort,
) -> Option<Result<String, ClientError>> {
    drop(endpoint::connect(address).await?);
    if node.is_among(std::slice::from_ref(address)).await {
        return None;
    }

    let admin = Admin::new(Client::new(ClientOptions::new(vec![address.clone()])));
    let described =
        tokio::time::timeout(TIMEOUT, Box::pin(admin.describe_controllers())).await.ok()?;

    Some(described.map(|it| it.id))
}
