//! Dynamic reconfiguration of key stores, trust stores and SASL settings (KIP-226).
//!
//! A change is validated before it is stored. It applies to new connections, both incoming and outgoing.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use ottla_client::Security;
use ottla_config::{
    BrokerConfig, Layers, RawConfigs, RevocationConfig, is_listener_config, is_security_config,
    is_sensitive,
};
use ottla_net::run_blocking;
use ottla_node_context::{OutgoingSecurity, tls_settings};
use ottla_tls::{ServerTls, TlsError};
use ottla_types::format_with_causes;

use super::catch_up::has_caught_up;
use super::{certificates, dynamic_listeners};
use crate::parts::NodeParts;

/// How often to retry applying the security settings of a listener that cannot open without them.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The entry for outgoing connections in `outdated_listeners`. It cannot collide with listener names, which are upper
/// case.
const OUTGOING: &str = "outgoing";

/// The target of outgoing connections. It selects the inter-broker or the controller listener's security settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Destination {
    Brokers,
    Controllers,
}

impl Destination {
    const ALL: [Self; 2] = [Self::Brokers, Self::Controllers];

    fn listener(self, config: &BrokerConfig) -> Option<&String> {
        match self {
            Self::Brokers => Some(&config.listeners.inter_broker),
            Self::Controllers => config.listeners.controller_names.first(),
        }
    }

    fn security(self, outgoing: &mut OutgoingSecurity) -> &mut Security {
        match self {
            Self::Brokers => &mut outgoing.brokers,
            Self::Controllers => &mut outgoing.controllers,
        }
    }
}

/// Checks that the node could apply these configs now; `request_keys` are the keys in the request. This reads files and
/// binds ports, so the caller must be authorized.
pub(crate) fn validate_security(
    parts: &NodeParts,
    layers: &Layers,
    request_keys: &[&str],
) -> Result<(), String> {
    let current = parts.node.layers.load_full();
    let keys = Vec::from_iter(changed_keys(&current, layers).chain(request_keys.iter().copied()));

    // An unreadable store on one listener must not block a change to another listener.
    let is_affected = |listener: &str| {
        let prefix = format!("listener.name.{}.", listener.to_lowercase());
        let mut keys = keys.iter().filter(|key| affects_listeners(key));
        keys.any(|key| key.starts_with(&prefix) || !key.starts_with("listener.name."))
    };

    let (is_resolved, validated) = run_blocking(|| match resolve_config(parts, layers) {
        Ok((config, texts)) => {
            (true, validate_resolved_config(parts, layers, &config, &texts, &is_affected))
        }
        Err(error) => (false, Err(error)),
    });

    if validated.is_err()
        && let Some(key) = find_leakable_reference(layers.texts(), is_resolved)
    {
        return Err(format!(
            "the change is invalid. The reason is withheld, because {key} refers to a config provider and the \
             reason could contain a secret: to see it, set the value without a reference"
        ));
    }
    validated
}

/// A security config that refers to a config provider, and whose value an error may quote. Such an error must be
/// withheld; otherwise a client could read any secret that the provider can access. `is_resolved` is false for an error
/// from resolving the configs, and true for one from validating them.
///
/// Checks all configs, not only those in the request, because a change can activate a config that was stored earlier.
fn find_leakable_reference(texts: &RawConfigs, is_resolved: bool) -> Option<&String> {
    let may_leak = |key: &str| {
        if is_resolved { may_appear_in_errors(key, texts) } else { !is_sensitive(key) }
    };
    let mut references = texts.iter().filter(|(_, text)| text.contains("${")).map(|(key, _)| key);
    references.find(|key| is_security_config(key) && may_leak(key))
}

fn validate_resolved_config(
    parts: &NodeParts,
    layers: &Layers,
    config: &BrokerConfig,
    texts: &RawConfigs,
    is_affected: &dyn Fn(&str) -> bool,
) -> Result<(), String> {
    reject_ineffective_configs(parts, layers, config)?;
    validate_certificates(parts, config, texts, is_affected)?;
    parts.authentication.build_listeners(config)?;

    for destination in Destination::ALL {
        if destination.listener(config).is_some_and(|it| is_affected(it)) {
            let is_running = !parts.outgoing_with_static_settings.lock().contains(&destination);
            outgoing_security(parts, destination, config, texts, is_running)?;
        }
    }
    dynamic_listeners::check_addresses(parts, config)
}

/// Whether a validation error may quote part of this config's value. Errors may quote the JAAS options of OAUTHBEARER
/// and GSSAPI, which include paths.
fn may_appear_in_errors(key: &str, texts: &RawConfigs) -> bool {
    // If a listener name contains a dot, the SASL mechanism cannot be reliably parsed from the key.
    let is_ambiguous =
        texts.get("listener.security.protocol.map").is_some_and(|map| map.contains('.'));
    let has_only_passwords = ["plain", "scram-sha-256", "scram-sha-512"]
        .iter()
        .any(|mechanism| key.split('.').nth(3) == Some(mechanism));
    !is_sensitive(key) || key.ends_with("sasl.jaas.config") && (is_ambiguous || !has_only_passwords)
}

/// Whether a config defines listeners or their security settings.
pub(crate) fn affects_listeners(name: &str) -> bool {
    is_security_config(name) || is_listener_config(name)
}

/// The keys whose effective values differ.
pub(crate) fn changed_keys<'a>(old: &'a Layers, new: &'a Layers) -> impl Iterator<Item = &'a str> {
    let old = old.texts();
    let new = new.texts();
    old.keys().chain(new.keys()).filter(|key| old.get(*key) != new.get(*key)).map(String::as_str)
}

fn reject_ineffective_configs(
    parts: &NodeParts,
    layers: &Layers,
    config: &BrokerConfig,
) -> Result<(), String> {
    let current = parts.node.layers.load();
    let is_changed = |(name, text): &(&String, &String)| current.texts().get(*name) != Some(text);
    for (name, _) in layers.texts().iter().filter(is_changed).filter(|it| is_security_config(it.0))
    {
        let Some(reason) = layers.ineffective_reason(name, config) else { continue };
        if !Layers::allows_ineffective_config(name, config) {
            return Err(format!("{name} would have no effect: {reason}"));
        }
        tracing::warn!("{name} has no effect: {reason}");
    }
    Ok(())
}

fn validate_certificates(
    parts: &NodeParts,
    config: &BrokerConfig,
    texts: &RawConfigs,
    is_affected: &dyn Fn(&str) -> bool,
) -> Result<(), String> {
    let current = parts.certificates.load_full();
    let now = parts.node.clock.wall();
    for (listener, settings) in
        certificates::listener_settings(config, texts).filter(|(it, _)| is_affected(it))
    {
        let check = || {
            let settings = settings?;
            let Some(tls) = current.get(listener) else {
                // The listener has no certificates yet, so there are none to compare with.
                return ServerTls::server(settings)?.check_expiry(now);
            };
            let is_changed = tls.check_replacement(&settings, now)?;
            // As in Kafka: other brokers use the same trust store, and must accept this broker's certificate.
            if is_changed && listener == config.listeners.inter_broker {
                settings.check_own_certificate(now)?;
                // Skip an unopened listener: it still has its static stores, which other brokers may no longer use.
                if parts.opened_listeners.lock().contains(listener) {
                    tls.check_rolling_change(&settings, now)?;
                }
            }
            Ok(())
        };
        check().map_err(|error: TlsError| {
            format!("listener {listener}: {}", format_with_causes(&error))
        })?;
    }
    Ok(())
}

/// Applies the node's current security configs, reloading their files and config provider references. Settings that
/// fail to load keep their previous values.
pub(crate) fn apply_security(parts: &NodeParts) {
    run_blocking(|| {
        let mut outdated = parts.outdated_listeners.lock();
        let config = parts.node.config.load();
        *outdated = try_apply_security(parts).unwrap_or_else(|error| {
            tracing::error!(error, "failed to apply security settings; keeping the previous ones");
            config.security.listeners.keys().cloned().collect()
        });
        let is_closed = config.listeners.advertised.iter().any(|it| outdated.contains(&it.name));
        parts.node.registration.has_closed_listener.store(is_closed, Ordering::Release);
    });
    parts.listeners_changed.notify_one();
}

/// Applies the security configs, and returns the listeners whose certificates could not be applied. An error means that
/// the configs could not be resolved or the authentication settings are invalid, which affects every secured listener.
fn try_apply_security(parts: &NodeParts) -> Result<BTreeSet<String>, String> {
    let awaiting = &parts.outgoing_with_static_settings;
    if !has_caught_up(parts) {
        awaiting.lock().extend(Destination::ALL);
    }

    let (config, texts) = resolve_config(parts, &parts.node.layers.load())?;
    let mut outdated = certificates::apply_tls_settings(parts, &config, &texts);

    let mut outgoing = OutgoingSecurity::clone(&parts.node.outgoing.load());
    for destination in Destination::ALL {
        let is_running = !awaiting.lock().contains(&destination);
        match outgoing_security(parts, destination, &config, &texts, is_running) {
            Ok(security) => {
                *destination.security(&mut outgoing) = security;
                awaiting.lock().remove(&destination);
            }
            Err(error) => {
                tracing::error!(
                    error,
                    "failed to apply security settings to outgoing connections; keeping the previous ones"
                );
                outdated.insert(OUTGOING.to_owned());
            }
        }
    }
    parts.node.outgoing.store(Arc::new(outgoing));

    parts.authentication.replace(parts.authentication.build_listeners(&config)?);
    Ok(outdated)
}

/// Completes when the node is `ready` and the listener's dynamic configs are applied. Until then the listener has only
/// its static settings, which may include users and CAs that have since been removed.
pub(crate) async fn wait_until_listener_may_open(
    parts: &NodeParts,
    listener: &str,
    ready: impl Future<Output = ()>,
) {
    let mut ready = std::pin::pin!(ready);
    // Retry during the wait: until the listener's settings are applied, a broker stays fenced and never becomes ready.
    while tokio::time::timeout(RETRY_INTERVAL, &mut ready).await.is_err() {
        reapply_security_if_failed(parts, listener);
    }
    while reapply_security_if_failed(parts, listener) {
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

/// Applies the security configs again if they failed for this listener. Returns whether they still fail.
fn reapply_security_if_failed(parts: &NodeParts, listener: &str) -> bool {
    let is_outdated = || parts.outdated_listeners.lock().contains(listener);
    if is_outdated() {
        apply_security(parts);
    }
    let is_outdated = is_outdated();
    if is_outdated {
        tracing::error!(
            listener,
            "failed to apply the listener's dynamic security configs; until they apply, the listener stays \
             closed and a starting broker that advertises it stays fenced: restore the files they refer to, or \
             change them with kafka-configs --bootstrap-controller"
        );
    }
    is_outdated
}

/// Builds the security settings for outgoing connections. If `is_running`, a certificate change must pass the same
/// checks as on a listener; at startup, dynamic settings replace the static ones without being compared to them.
fn outgoing_security(
    parts: &NodeParts,
    destination: Destination,
    config: &BrokerConfig,
    texts: &RawConfigs,
    is_running: bool,
) -> Result<Security, String> {
    let mut current = OutgoingSecurity::clone(&parts.node.outgoing.load());
    if let Some(current_tls) = &destination.security(&mut current).tls
        && let Some(listener) = destination.listener(config)
        && let Some(listener_security) = config.security.listeners.get(listener)
    {
        let is_starting = !is_running;
        let check = || {
            let settings = tls_settings(
                &listener_security.tls,
                &RevocationConfig::of_listener(texts, listener),
            )?;
            let is_changed = !current_tls.has_settings(&settings);
            let now = parts.node.clock.wall();
            if is_changed && destination == Destination::Brokers {
                certificates::check_inter_broker(&settings, is_starting, now)?;
            }
            if is_changed && is_starting {
                return Ok(());
            }
            current_tls.check_replacement(&settings, now).map(drop)
        };
        check().map_err(|error| format!("listener {listener}: {}", format_with_causes(&error)))?;
    }

    let security = match destination {
        Destination::Brokers => OutgoingSecurity::for_brokers(config, texts),
        Destination::Controllers => OutgoingSecurity::for_controllers(config, texts),
    };
    security.map_err(|error| error.to_string())
}

fn resolve_config(
    parts: &NodeParts,
    layers: &Layers,
) -> Result<(BrokerConfig, RawConfigs), String> {
    layers.resolve_provider_references(&*parts.lookup).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_passwords_and_keys_never_appear_in_errors() {
        for (listener, key, expected) in [
            ("A", "ssl.keystore.location", true),
            ("A", "ssl.keystore.password", false),
            ("A", "plain.sasl.jaas.config", false),
            ("A", "gssapi.sasl.jaas.config", true),
            ("A", "sasl.jaas.config", true),
            ("A.PLAIN", "gssapi.sasl.jaas.config", true),
        ] {
            let map = ("listener.security.protocol.map".into(), format!("{listener}:SASL_SSL"));
            let key = format!("listener.name.{}.{key}", listener.to_lowercase());
            assert_eq!(may_appear_in_errors(&key, &[map].into()), expected, "{key}");
        }
    }
}
