//! The certificates of listeners: read at the start, read again when they are renewed, and watched for their end.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ottla_config::BrokerConfig;
use ottla_links::{ProtectionError, tls_settings};
use ottla_metrics::{Registry, label, table};
use ottla_tls::{RENEWAL_DAYS, ServerTls, TlsError, TlsSettings};
use ottla_types::WallTime;
use tokio::task::JoinHandle;

use crate::parts::Parts;

/// How often the files of certificates are looked at.
const RENEWAL: Duration = Duration::from_secs(60);

/// How often the end of a certificate is told.
const REMINDER: Duration = Duration::from_secs(86_400);

/// The certificates of each listener that encrypts, by its name.
pub(crate) type Certificates = BTreeMap<String, Arc<ServerTls>>;

/// Among them the HTTP listener has the name of its key, which no other listener can have.
pub(super) const HTTP: &str = "ottla.http.listener";

/// Reads the certificates of all listeners.
pub(super) fn read(config: &BrokerConfig) -> Result<Certificates, ProtectionError> {
    let all = config.listeners.all.iter().filter(|listener| listener.protocol.has_tls());
    let secured = all.filter_map(|listener| {
        let security = config.security.listeners.get(&listener.name)?;
        Some((listener.name.as_str(), &security.tls))
    });
    let http = config.http.tls.as_ref().filter(|_| config.http_listener.is_some());
    secured
        .chain(http.map(|tls| (HTTP, tls)))
        .map(|(name, tls)| {
            let warn = |settings: &TlsSettings| {
                for suite in settings.ignored_cipher_suites() {
                    tracing::warn!(listener = name, suite, "ssl.cipher.suites names an unknown or outdated suite; clients that have only this one cannot connect");
                }
            };
            let made = tls_settings(tls).inspect(warn).and_then(ServerTls::server);
            let made = made.map_err(|error| ProtectionError {
                listener: name.to_owned(),
                reason: error.into(),
            })?;
            Ok((name.to_owned(), Arc::new(made)))
        })
        .collect()
}

/// The certificate of the HTTP listener, if it has one.
pub(super) fn of_http(certificates: &Certificates) -> Option<Arc<ServerTls>> {
    certificates.get(HTTP).cloned()
}

pub(super) fn log_renewal(listener: &str, renewed: Result<bool, TlsError>) {
    match renewed {
        Ok(true) => tracing::info!(%listener, "new certificates are in use"),
        Ok(false) => {}
        Err(error) => tracing::error!(%listener, %error, "the old certificates stay in use"),
    }
}

/// Shows when each listener's certificate ends.
fn show(certificates: &Certificates, registry: &Registry) {
    for (listener, tls) in certificates {
        let (tls, labels) = (tls.clone(), label::ListenerName { listener: listener.as_str() });
        registry.computed(&table::CERTIFICATE_EXPIRES, &labels.pairs(), move || {
            tls.certificate().map_or(f64::NAN, |own| seconds(own.expires))
        });
    }
}

#[expect(clippy::cast_precision_loss, reason = "metrics are floating point numbers")]
fn seconds(time: WallTime) -> f64 {
    (time.as_millis() / 1000) as f64
}

/// Looks regularly for changed files of certificates, which new connections use, and for certificates that end.
pub(super) fn watch(parts: &Arc<Parts>) -> Option<JoinHandle<()>> {
    let outgoing = parts.node.outgoing.load();
    let own = [&outgoing.brokers, &outgoing.controllers].map(|security| security.tls.is_some());
    if parts.certificates.is_empty() && !own.contains(&true) {
        return None;
    }
    show(&parts.certificates, &parts.node.metrics);
    let parts = parts.clone();
    Some(tokio::spawn(async move {
        let mut reminders = Reminders::default();
        loop {
            remind(&parts, &mut reminders);
            tokio::time::sleep(RENEWAL).await;
            let parts = parts.clone();
            if tokio::task::spawn_blocking(move || look(&parts)).await.is_err() {
                tracing::error!("certificates could not be looked at");
            }
        }
    }))
}

fn look(parts: &Parts) {
    let _one = parts.outdated_listeners.lock();
    let now = parts.node.clock.wall();
    for (listener, tls) in &parts.certificates {
        log_renewal(listener, tls.reload(now));
    }
    let outgoing = parts.node.outgoing.load_full();
    for security in [&outgoing.brokers, &outgoing.controllers] {
        let renewed = security.tls.as_ref().map_or(Ok(false), |tls| tls.reload(now));
        log_renewal("of other nodes", renewed);
    }
}

fn remind(parts: &Parts, reminders: &mut Reminders) {
    let now = parts.node.clock.wall();
    for (listener, tls) in &parts.certificates {
        let Some(own) = tls.certificate() else { continue };
        let name = &own.name;
        match reminders.due(listener, own.days_left(now), now) {
            None => {}
            Some(days) if days < 0 => tracing::error!(
                %listener, %name,
                "the certificate has expired, and clients refuse it: put a new one in the place of the old file"
            ),
            Some(days) => tracing::warn!(
                %listener, %name, days,
                "the certificate expires soon: put a new one in the place of the old file, which is read within a minute"
            ),
        }
    }
}

/// When the end of each listener's certificate was told last.
#[derive(Default)]
struct Reminders(BTreeMap<String, WallTime>);

impl Reminders {
    /// The days that are left, if it is time to tell them.
    fn due(&mut self, listener: &str, days: i64, now: WallTime) -> Option<i64> {
        let told = self.0.get(listener).is_some_and(|told| now < told.plus(REMINDER));
        if RENEWAL_DAYS <= days || told {
            return None;
        }
        self.0.insert(listener.to_owned(), now);
        Some(days)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_end_is_told_once_a_day_from_thirty_days_ahead() {
        let mut reminders = Reminders::default();
        let mut due = |days: i64, hour: u32| {
            reminders.due("A", days, WallTime::from_millis(0).plus(REMINDER * hour / 24))
        };
        assert_eq!([due(30, 0), due(29, 1), due(29, 2), due(28, 24)], [None, Some(29), None, None]);
        assert_eq!([due(28, 25), due(-1, 48), due(-1, 49)], [Some(28), None, Some(-1)]);
        assert_eq!(reminders.due("B", 3, WallTime::from_millis(0)), Some(3));
    }
}
