//! A node's security setup. It is loaded before anything else, because certificates and credentials are the most common
//! misconfiguration.

use std::sync::Arc;

use ottla_config::{BrokerConfig, RawConfigs};
use ottla_node_context::OutgoingSecurity;
use tokio::task::JoinHandle;

use super::StartError;
use super::certificates::{self, Certificates};
use crate::authentication::Authentication;
use crate::authorization::Authorization;
use crate::parts::NodeParts;

/// A node's TLS, authentication and authorization setup.
pub(super) struct NodeSecurity {
    pub(super) outgoing: OutgoingSecurity,
    pub(super) authentication: Authentication,
    pub(super) authorization: Authorization,
    pub(super) certificates: Certificates,
}

impl NodeSecurity {
    pub(super) fn load(config: &BrokerConfig, texts: &RawConfigs) -> Result<Self, StartError> {
        let security = &config.security;
        Ok(Self {
            outgoing: OutgoingSecurity::from_config(config, texts)?,
            authentication: Authentication::new(config, ottla_sys::random_bytes())
                .map_err(StartError::Security)?,
            authorization: Authorization::new(security.authorizer.as_ref())
                .map_err(StartError::Security)?,
            certificates: certificates::load_all(config, texts)?,
        })
    }
}

/// Starts the tasks that reload changed certificates and refresh the JWKS of identity providers.
pub(super) fn start_refresh_tasks(parts: &Arc<NodeParts>) -> impl Iterator<Item = JoinHandle<()>> {
    let task_parts = parts.clone();
    let keys = tokio::spawn(ottla_sys::essential::task("JWKS refresh", async move {
        task_parts.authentication.refresh_keys(task_parts.node.clock).await
    }));
    [certificates::spawn_reload_task(parts), keys].into_iter()
}
