//! Listener certificates: loaded at startup, reloaded when they are renewed, and monitored for expiry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use ottla_config::{BrokerConfig, RawConfigs, RevocationConfig};
use ottla_metrics::{Registry, label, table};
use ottla_node_context::{ListenerSecurityError, tls_settings};
use ottla_tls::{RENEWAL_DAYS, ServerTls, TlsError, TlsSettings};
use ottla_types::{WallTime, format_with_causes};
use tokio::task::JoinHandle;

use super::catch_up::has_caught_up;
use super::reconfigure::apply_security;
use crate::parts::NodeParts;

/// How often certificate files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(60);

/// How often an expiry warning is repeated.
const WARNING_INTERVAL: Duration = Duration::from_secs(86_400);

/// The certificates of each TLS listener, by listener name.
pub(crate) type Certificates = BTreeMap<String, Arc<ServerTls>>;

/// The key of the HTTP listener in `Certificates`. It is a config name, so it cannot collide with a listener name.
pub(super) const HTTP_LISTENER: &str = "ottla.http.listener";

/// The settings of each TLS listener. `texts` are the raw values that `config` was parsed from.
pub(super) fn listener_settings<'a>(
    config: &'a BrokerConfig,
    texts: &'a RawConfigs,
) -> impl Iterator<Item = (&'a str, Result<TlsSettings, TlsError>)> {
    let all = config.listeners.all.iter().filter(|listener| listener.protocol.has_tls());
    let secured = all.filter_map(|listener| {
        let (name, security) = config.security.listeners.get_key_value(&listener.name)?;
        Some((
            name.as_str(),
            tls_settings(&security.tls, &RevocationConfig::of_listener(texts, name)),
        ))
    });
    let http = if config.http_listener.is_some() { config.http.tls.as_ref() } else { None };
    secured.chain(http.map(|tls| (HTTP_LISTENER, tls_settings(tls, &RevocationConfig::default()))))
}

/// Reads the certificates of all listeners.
pub(super) fn load_all(
    config: &BrokerConfig,
    texts: &RawConfigs,
) -> Result<Certificates, ListenerSecurityError> {
    listener_settings(config, texts)
        .map(|(name, settings)| match settings.and_then(|settings| load(name, settings)) {
            Ok(tls) => {
                if config.roles.broker && name == config.listeners.inter_broker {
                    tls.set_inter_broker();
                }
                Ok((name.to_owned(), tls))
            }
            Err(error) => {
                Err(ListenerSecurityError { listener: name.to_owned(), reason: error.into() })
            }
        })
        .collect()
}

fn load(listener: &str, settings: TlsSettings) -> Result<Arc<ServerTls>, TlsError> {
    warn_about_ignored_suites(listener, &settings);
    ServerTls::server(settings).map(Arc::new)
}

fn warn_about_ignored_suites(listener: &str, settings: &TlsSettings) {
    for suite in settings.ignored_cipher_suites() {
        tracing::warn!(
            listener,
            suite,
            "ssl.cipher.suites contains an unknown or obsolete cipher suite; clients that support only this \
             suite cannot connect"
        );
    }
}

/// Applies changed TLS settings and loads the certificates of added listeners. Returns the names of the listeners for
/// which this failed; they keep their previous certificates.
pub(super) fn apply_tls_settings(
    parts: &NodeParts,
    config: &BrokerConfig,
    texts: &RawConfigs,
) -> BTreeSet<String> {
    let old = parts.certificates.load_full();
    let now = parts.node.clock.wall();
    let mut new = Certificates::new();
    let mut failed = BTreeSet::new();

    for (listener, settings) in listener_settings(config, texts) {
        let reloaded = match old.get(listener) {
            Some(tls) => {
                new.insert(listener.to_owned(), tls.clone());
                settings.and_then(|settings| {
                    update_listener(parts, config, listener, tls, settings, now)
                })
            }
            None => settings.and_then(|settings| {
                let tls = load(listener, settings)?;
                let is_added = new.insert(listener.to_owned(), tls).is_none();
                Ok(is_added)
            }),
        };

        if reloaded.is_err() {
            failed.insert(listener.to_owned());
        }
        log_reload(listener, reloaded);
    }

    register_expiry_metrics(&new, &parts.node.metrics);
    parts.certificates.store(Arc::new(new));
    failed
}

/// Applies `settings` to a listener that already has certificates; returns whether any were reloaded.
fn update_listener(
    parts: &NodeParts,
    config: &BrokerConfig,
    listener: &str,
    tls: &ServerTls,
    settings: TlsSettings,
    now: WallTime,
) -> Result<bool, TlsError> {
    if tls.has_settings(&settings) {
        return tls.reload(now);
    }

    warn_about_ignored_suites(listener, &settings);
    let is_starting = !has_caught_up(parts) || !parts.opened_listeners.lock().contains(listener);
    // Validate here too, because no broker has seen a change that was sent directly to a controller.
    if config.roles.broker && listener == config.listeners.inter_broker {
        check_inter_broker(&settings, is_starting, now)?;
    }

    // At startup, skip the compatibility check against the static stores. The dynamic settings were validated when they
    // were set, against the stores in use at that time.
    if is_starting {
        return tls.reset(settings).map(|()| true);
    }
    tls.replace(settings, now)
}

/// Checks that brokers with these dynamic settings accept each other's certificates. At startup the CRL is ignored, as
/// it is for static settings, so that an expired CRL does not prevent the settings from being applied.
pub(super) fn check_inter_broker(
    settings: &TlsSettings,
    is_starting: bool,
    now: WallTime,
) -> Result<(), TlsError> {
    let mut settings = settings.clone();
    settings.crl_file.take_if(|_| is_starting);
    settings.check_own_certificate(now)
}

/// The certificate of the HTTP listener, if it has one.
pub(super) fn http_certificate(certificates: &Certificates) -> Option<Arc<ServerTls>> {
    certificates.get(HTTP_LISTENER).cloned()
}

fn log_reload(listener: &str, reloaded: Result<bool, TlsError>) {
    match reloaded {
        Ok(true) => tracing::info!(%listener, "reloaded TLS certificates"),
        Ok(false) => {}
        Err(error) => {
            tracing::error!(%listener, error = %format_with_causes(&error), "failed to reload TLS certificates; keeping the previous ones")
        }
    }
}

/// Exports each listener's certificate expiry time as a metric. A removed listener reports NaN.
fn register_expiry_metrics(certificates: &Certificates, registry: &Registry) {
    for (listener, tls) in certificates {
        let tls = Arc::downgrade(tls);
        let labels = label::ListenerName { listener: listener.as_str() };
        registry.register_computed(&table::CERTIFICATE_EXPIRES, &labels.pairs(), move || {
            tls.upgrade()
                .and_then(|tls| tls.certificate())
                .map_or(f64::NAN, |certificate| to_epoch_seconds(certificate.expires))
        });
    }
}

#[expect(clippy::cast_precision_loss, reason = "metrics are floating point numbers")]
fn to_epoch_seconds(time: WallTime) -> f64 {
    (time.as_millis() / 1000) as f64
}

/// Periodically reloads changed certificate files for new connections, and warns about expiring certificates.
pub(super) fn spawn_reload_task(parts: &Arc<NodeParts>) -> JoinHandle<()> {
    register_expiry_metrics(&parts.certificates.load(), &parts.node.metrics);
    let parts = parts.clone();
    tokio::spawn(ottla_sys::essential::task("certificate reload", async move {
        let mut warnings = ExpiryWarnings::default();
        loop {
            warn_about_expiry(&parts, &mut warnings);
            tokio::time::sleep(RELOAD_INTERVAL).await;
            let is_unused = parts.node.config.load().security.listeners.is_empty()
                && parts.certificates.load().is_empty();
            let parts = parts.clone();
            if !is_unused
                && tokio::task::spawn_blocking(move || reload_changed(&parts)).await.is_err()
            {
                tracing::error!("failed to check certificates for changes");
            }
        }
    }))
}

fn reload_changed(parts: &NodeParts) {
    let is_outdated = !parts.outdated_listeners.lock().is_empty();
    if is_outdated {
        apply_security(parts);
    }
    let _guard = parts.outdated_listeners.lock();
    let now = parts.node.clock.wall();
    for (listener, tls) in parts.certificates.load().iter() {
        log_reload(listener, tls.reload(now));
    }
    let outgoing = parts.node.outgoing.load_full();
    for security in [&outgoing.brokers, &outgoing.controllers] {
        let reloaded = security.tls.as_ref().map_or(Ok(false), |tls| tls.reload(now));
        log_reload("(outgoing)", reloaded);
    }
}

fn warn_about_expiry(parts: &NodeParts, warnings: &mut ExpiryWarnings) {
    let now = parts.node.clock.wall();
    for (listener, tls) in parts.certificates.load().iter() {
        for crl in tls.crls().iter() {
            let Some(next_update) = crl.next_update() else { continue };
            if next_update >= now.plus(WARNING_INTERVAL) {
                continue;
            }

            // The key changes when the CRL expires, so that this is logged immediately.
            let issuer = crl.issuer();
            let has_expired = next_update < now;
            let key = format!("{listener} {issuer} {has_expired}");
            if warnings.mark_logged_if_due(&key, now) {
                let state = if has_expired { "has expired" } else { "expires within a day" };
                tracing::warn!(%listener, issuer, "a CRL in ottla.ssl.crl.location {state}: replace the file, or all certificates from this \
                     CA will be rejected");
            }
        }

        let Some(certificate) = tls.certificate() else { continue };
        let name = &certificate.name;
        match warnings.days_left_if_due(listener, certificate.days_left(now), now) {
            None => {}
            Some(days) if days < 0 => tracing::error!(
                %listener, %name,
                "the certificate has expired and clients will reject it: replace the certificate file"
            ),
            Some(days) => tracing::warn!(
                %listener, %name, days,
                "the certificate expires soon: replace the certificate file; it is reloaded within a minute"
            ),
        }
    }
}

/// When each expiry warning was last logged.
#[derive(Default)]
struct ExpiryWarnings(BTreeMap<String, WallTime>);

impl ExpiryWarnings {
    /// Returns the remaining days if a warning is due.
    fn days_left_if_due(&mut self, listener: &str, days: i64, now: WallTime) -> Option<i64> {
        (days < RENEWAL_DAYS && self.mark_logged_if_due(listener, now)).then_some(days)
    }

    /// Whether the warning with this key is due. If so, it is marked as logged.
    fn mark_logged_if_due(&mut self, key: &str, now: WallTime) -> bool {
        let is_due = self.0.get(key).is_none_or(|logged| logged.plus(WARNING_INTERVAL) <= now);
        if is_due {
            self.0.insert(key.to_owned(), now);
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expiry_warning_is_logged_daily_within_thirty_days() {
        let mut warnings = ExpiryWarnings::default();
        let mut due = |days: i64, hour: u32| {
            warnings.days_left_if_due(
                "A",
                days,
                WallTime::from_millis(0).plus(WARNING_INTERVAL * hour / 24),
            )
        };
        assert_eq!([due(30, 0), due(29, 1), due(29, 2), due(28, 24)], [None, Some(29), None, None]);
        assert_eq!([due(28, 25), due(-1, 48), due(-1, 49)], [Some(28), None, Some(-1)]);
        assert_eq!(warnings.days_left_if_due("B", 3, WallTime::from_millis(0)), Some(3));
    }
}
