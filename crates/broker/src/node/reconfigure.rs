//! Changes key stores, trust stores and SASL settings while the node runs (KIP-226).
//!
//! A change is validated before it is stored. It applies to new connections, both accepted and outgoing ones.

use std::sync::Arc;

use ottla_config::{BrokerConfig, Layers, table};
use ottla_links::{Outgoing, tls_settings};
use ottla_tls::TlsError;

use super::certificates::log_renewal;
use crate::parts::Parts;

/// Whether a config may change how connections are protected.
pub(crate) fn is_security_config(name: &str) -> bool {
    let key = table::broker_key(table::listener_base(name).unwrap_or(name));
    key.is_some_and(|key| key.is_of_secure_listeners())
}

/// Checks that the node could apply these configs now. It reads files, so the caller must be authorized.
pub(crate) fn validate_security(parts: &Parts, layers: &Layers) -> Result<(), String> {
    let (config, now) = (resolved(parts, layers)?, parts.node.clock.wall());
    for (listener, tls) in &parts.certificates {
        let Some(security) = config.security.listeners.get(listener) else { continue };
        let check = || {
            let settings = tls_settings(&security.tls)?;
            // As in Kafka: other brokers have the same trust store, and must accept this one.
            if tls.check_replacement(&settings, now)? && *listener == config.listeners.inter_broker
            {
                settings.check_own_certificate(now)?;
            }
            Ok(())
        };
        check().map_err(|error: TlsError| format!("listener {listener}: {error}"))?;
    }
    parts.authentication.logins(&config)?;
    Outgoing::of_node(&config).map(drop).map_err(|error| error.to_string())
}

/// Applies the node's current configs, and reads their files and references again. Whatever cannot be used stays as it was.
pub(crate) fn apply_security(parts: &Parts) {
    let _one = parts.reconfiguring.lock();
    let config = match resolved(parts, &parts.node.layers.load()) {
        Ok(config) => config,
        Err(error) => return tracing::error!(error, "the old security settings stay in use"),
    };
    for (listener, tls) in &parts.certificates {
        let Some(security) = config.security.listeners.get(listener) else { continue };
        let now = parts.node.clock.wall();
        log_renewal(listener, tls_settings(&security.tls).and_then(|it| tls.replace(it, now)));
    }
    match parts.authentication.logins(&config) {
        Ok(logins) => parts.authentication.replace(logins),
        Err(error) => tracing::error!(error, "the old SASL settings stay in use"),
    }
    match Outgoing::of_node(&config) {
        Ok(outgoing) => parts.node.outgoing.store(Arc::new(outgoing)),
        Err(error) => tracing::error!(%error, "connections to other nodes keep their old settings"),
    }
}

fn resolved(parts: &Parts, layers: &Layers) -> Result<BrokerConfig, String> {
    layers.resolved_config(&*parts.lookup).map_err(|error| error.to_string())
}
