//! Says why a starting broker cannot use the controllers. The texts name no address, because the probes that return them
//! are unauthenticated.

use ottla_client::ClientError;
use ottla_net::ConnectError;
use ottla_node_context::ForwardError;
use ottla_types::{ErrorCode, NodeId};

use crate::lifecycle::rejection_reason;
use crate::quorum::FetchError;

/// The obstacle, if a failed fetch of the metadata shows a misconfiguration.
pub(crate) fn of_fetch(error: &FetchError) -> Option<String> {
    let reason = match error {
        FetchError::Rejected(code @ ErrorCode::ClusterAuthorizationFailed) => {
            rejection_reason(*code)
        }
        FetchError::Rejected(ErrorCode::InconsistentClusterId) => {
            "this node's directories are formatted with a different cluster id than a controller's"
        }
        FetchError::Rejected(ErrorCode::UnknownTopicId | ErrorCode::UnknownTopicOrPartition) => {
            "an address in controller.quorum.bootstrap.servers or controller.quorum.voters is a broker listener, not a \
             controller listener"
        }
        FetchError::Client(error) => of_connection(error)?,
        _ => return None,
    };
    Some(format!("it cannot fetch the cluster metadata: {reason}"))
}

/// The obstacle, if a failed registration shows more than that the controller is not available yet.
pub(crate) fn of_registration(error: &ForwardError) -> Option<String> {
    match error {
        ForwardError::TimedOut(last) => of_registration(last.as_deref()?),
        ForwardError::Client(ClientError::Connect(
            ConnectError::Refused { .. } | ConnectError::Unresolved { .. } | ConnectError::TimedOut { .. },
        )) => Some(
            "it cannot connect to the active controller; unless that has just stopped, check its address in \
             controller.quorum.voters or its advertised.listeners"
                .to_owned(),
        ),
        ForwardError::Client(error) => {
            Some(format!("it cannot register with the controller: {}", of_connection(error)?))
        }
        _ => None,
    }
}

/// The obstacle of a controller that has found the leader, but is not contacted by it.
pub(crate) fn of_silent_leader(leader: NodeId) -> String {
    format!(
        "it gets no messages from the metadata quorum leader, node {leader}; check the controller listener's address in \
         advertised.listeners, its certificate and users, and that super.users has the controllers' principal"
    )
}

fn of_connection(error: &ClientError) -> Option<&'static str> {
    match error {
        ClientError::Connect(ConnectError::Insecure { .. }) => {
            Some("the TLS handshake with the controller failed")
        }
        ClientError::Login { .. } | ClientError::Refused(_) => {
            Some("SASL authentication with the controller failed")
        }
        _ => None,
    }
}
