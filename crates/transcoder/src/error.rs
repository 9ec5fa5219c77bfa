//! Why a request to a schema registry has failed.

use std::sync::Arc;

use ottla_client::ClientError;
use ottla_types::format_with_causes;

/// An error in finding or calling a schema registry. No message contains a credential.
#[derive(Clone, Debug, thiserror::Error)]
pub enum RegistryError {
    /// The options are invalid.
    #[error("{0}")]
    Invalid(String),
    /// The cluster has no registry that this client can use.
    #[error("{0}")]
    Missing(String),
    /// The brokers could not be asked for their registry.
    #[error("failed to ask the brokers for their schema registry: {}", format_with_causes(&**.0))]
    Discovery(Arc<ClientError>),
    /// There was no response. A request that changes something may still have been applied.
    #[error("the schema registry at {url} is unreachable: {reason}")]
    Unreachable {
        /// The registry's URL.
        url: String,
        /// What went wrong.
        reason: String,
    },
    /// The registry has rejected the request.
    #[error("{message} (schema registry error {code})")]
    Api {
        /// The `error_code`, such as 40401, or the HTTP status if the response has none.
        code: u32,
        /// The registry's explanation.
        message: String,
    },
    /// The response is not what the API specifies, or exceeds a limit.
    #[error("the schema registry's response is unusable: {0}")]
    Malformed(String),
}

impl RegistryError {
    /// The HTTP status of a rejection, which is the first three digits of its code.
    pub fn status(&self) -> Option<u32> {
        let Self::Api { code, .. } = self else { return None };

        std::iter::successors(Some(*code), |code| Some(code / 10)).find(|code| *code < 1000)
    }
}
