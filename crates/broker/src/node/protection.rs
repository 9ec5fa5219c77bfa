//! A node's security setup. It is loaded before anything else, because certificates and credentials are the most common
//! misconfiguration.

use std::sync::Arc;

use ottla_config::{BrokerConfig, Texts};
use ottla_links::Outgoing;
use tokio::task::JoinHandle;

use super::StartError;
use super::certificates::{self, Certificates};
use crate::authentication::Authentication;
use crate::authorization::Authorization;
use crate::parts::Parts;

/// A node's TLS, authentication and authorization setup.
pub(super) struct Protection {
    pub(super) outgoing: Outgoing,
    pub(super) authentication: Authentication,
    pub(super) authorization: Authorization,
    pub(super) certificates: Certificates,
}

impl Protection {
    pub(super) fn read(config: &BrokerConfig, texts: &Texts) -> Result<Self, StartError> {
        let security = &config.security;
        Ok(Self {
            outgoing: Outgoing::of_node(config, texts)?,
            authentication: Authentication::new(config, ottla_sys::random_bytes())
                .map_err(StartError::Security)?,
            authorization: Authorization::new(security.authorizer.as_ref())
                .map_err(StartError::Security)?,
            certificates: certificates::read(config, texts)?,
        })
    }
}

/// Starts the tasks that reload changed certificates and refresh the JWKS of identity providers.
pub(super) fn keep_current(parts: &Arc<Parts>) -> impl Iterator<Item = JoinHandle<()>> {
    let theirs = parts.clone();
    let keys =
        tokio::spawn(async move { theirs.authentication.keep_keys(theirs.node.clock).await });
    [certificates::watch(parts), keys].into_iter()
}
