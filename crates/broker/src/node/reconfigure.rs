//! Changes key stores, trust stores and SASL settings while the node runs (KIP-226).
//!
//! A change is validated before it is stored. It applies to new connections, both accepted and outgoing ones.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use ottla_config::{BrokerConfig, Layers, is_security_config};
use ottla_links::{Outgoing, tls_settings};
use ottla_tls::TlsError;

use super::certificates::log_renewal;
use crate::parts::Parts;

/// How often a listener that is still closed tries its settings again.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Checks that the node could apply these configs now. It reads files, so the caller must be authorized.
pub(crate) fn validate_security(parts: &Parts, layers: &Layers) -> Result<(), String> {
    let (config, now) = (resolved(parts, layers)?, parts.node.clock.wall());
    let before = parts.node.layers.load();
    let is_set = |(name, text): &(&String, &String)| before.texts().get(*name) != Some(text);
    for (name, _) in layers.texts().iter().filter(is_set).filter(|it| is_security_config(it.0)) {
        let Some(reason) = layers.why_inert(name, &config) else { continue };
        // A key without a prefix may be meant for listeners that come later.
        if name.starts_with("listener.name.") {
            return Err(format!("{name} would have no effect: {reason}"));
        }
        tracing::warn!("{name} has no effect: {reason}");
    }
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
    outgoing(parts, &config).map(drop)
}

/// Applies the node's current configs, and reads their files and references again. Whatever cannot be used stays as it was.
pub(crate) fn apply_security(parts: &Parts) {
    let mut outdated = parts.outdated_listeners.lock();
    let all = || BTreeSet::from_iter(parts.node.config.load().security.listeners.keys().cloned());
    let config = match resolved(parts, &parts.node.layers.load()) {
        Ok(config) => config,
        Err(error) => {
            *outdated = all();
            return tracing::error!(error, "the old security settings stay in use");
        }
    };
    outdated.clear();
    for (listener, tls) in &parts.certificates {
        let Some(security) = config.security.listeners.get(listener) else { continue };
        let now = parts.node.clock.wall();
        let renewed = tls_settings(&security.tls).and_then(|it| tls.replace(it, now));
        outdated.extend(renewed.is_err().then(|| listener.clone()));
        log_renewal(listener, renewed);
    }
    match parts.authentication.logins(&config) {
        Ok(logins) => parts.authentication.replace(logins),
        Err(error) => {
            *outdated = all();
            tracing::error!(error, "the old SASL settings stay in use");
        }
    }
    match outgoing(parts, &config) {
        Ok(outgoing) => parts.node.outgoing.store(Arc::new(outgoing)),
        Err(error) => tracing::error!(error, "connections to other nodes keep their old settings"),
    }
}

/// Completes when a listener has its dynamic configs. Before it opens, its old settings are the static ones, which may
/// still have users and certificate authorities that were removed.
pub(crate) async fn until_security_is_applied(parts: &Parts, listener: &str) {
    while parts.outdated_listeners.lock().contains(listener) {
        tracing::error!(
            listener,
            "the listener stays closed until its dynamic security configs can be applied: restore their files, or \
             change them through another listener or with kafka-configs --bootstrap-controller"
        );
        tokio::time::sleep(RETRY_INTERVAL).await;
        apply_security(parts);
    }
}

/// The protection of outgoing connections, whose certificates may change only as those of listeners may.
fn outgoing(parts: &Parts, config: &BrokerConfig) -> Result<Outgoing, String> {
    let (current, listeners) = (parts.node.outgoing.load(), &config.listeners);
    let targets = [
        (&current.brokers, Some(&listeners.inter_broker)),
        (&current.controllers, listeners.controller_names.first()),
    ];
    for (current, listener) in targets {
        let security = listener.and_then(|it| config.security.listeners.get_key_value(it));
        let Some((tls, (listener, security))) = current.tls.as_ref().zip(security) else {
            continue;
        };
        let checked = tls_settings(&security.tls)
            .and_then(|it| tls.check_replacement(&it, parts.node.clock.wall()));
        checked.map_err(|error| format!("listener {listener}: {error}"))?;
    }
    Outgoing::of_node(config).map_err(|error| error.to_string())
}

fn resolved(parts: &Parts, layers: &Layers) -> Result<BrokerConfig, String> {
    layers.resolved_config(&*parts.lookup).map_err(|error| error.to_string())
}
