//! Checks the certificates configured for a node's listeners. The node need not be running.

use std::io::ErrorKind;

use ottla_config::{BrokerConfig, RevocationConfig, Texts, TlsConfig};
use ottla_links::tls_settings;
use ottla_tls::{RENEWAL_DAYS, ServerTls, TlsError, TlsSettings};
use ottla_types::WallTime;

use super::{Report, Verdict};
use crate::exit::with_causes;

const CHECK: &str = "certificates";

/// A listener's TLS settings and advertised host.
struct Shown<'a> {
    listener: &'a str,
    tls: &'a TlsConfig,
    revocation: RevocationConfig,
    /// The advertised host.
    host: Option<&'a str>,
    /// Whether other nodes connect to this listener, using the same TLS settings.
    between_nodes: bool,
}

/// Adds a finding for each listener that has a certificate.
pub(super) fn examine(config: &BrokerConfig, texts: &Texts, now: WallTime, report: &mut Report) {
    let listeners = &config.listeners;
    for listener in listeners.all.iter().filter(|listener| listener.protocol.has_tls()) {
        let name = listener.name.as_str();
        let Some(security) = config.security.listeners.get(name) else { continue };
        let mut told = listeners.advertised.iter().chain(&listeners.advertised_controller);
        let host = told.find(|told| told.name == name).and_then(|told| told.host.as_deref());
        let between_nodes = listeners.inter_broker == name || listeners.is_controller(name);
        let revocation = RevocationConfig::of_listener(texts, name);
        Shown { listener: name, tls: &security.tls, revocation, host, between_nodes }
            .examine(now, report);
    }
    if let (Some(_), Some(tls)) = (&config.http_listener, &config.http.tls) {
        let listener = "ottla.http.listener";
        Shown {
            listener,
            tls,
            revocation: RevocationConfig::default(),
            host: None,
            between_nodes: false,
        }
        .examine(now, report);
    }
}

impl Shown<'_> {
    fn examine(&self, now: WallTime, report: &mut Report) {
        let settings = tls_settings(self.tls, &self.revocation);
        let opened =
            settings.and_then(|settings| Ok((ServerTls::server(settings.clone())?, settings)));
        match opened {
            Ok((tls, settings)) => self.judge(&tls, &settings, now, report),
            Err(TlsError::Unreadable { place, source })
                if source.kind() == ErrorKind::PermissionDenied =>
            {
                let detail = format!("{}: permission denied reading {place}", self.listener);
                report.advise(
                    CHECK,
                    Verdict::Skipped,
                    detail,
                    "Run `ottla doctor` as the node's user.",
                );
            }
            Err(error) => {
                let detail = format!("{}: {}", self.listener, with_causes(&error));
                report.advise(
                    CHECK,
                    Verdict::Failed,
                    detail,
                    "The node will not start: fix the file or the ssl.* configs.",
                );
            }
        }
    }

    fn judge(&self, tls: &ServerTls, settings: &TlsSettings, now: WallTime, report: &mut Report) {
        const RENEW: &str =
            "Replace the file with a new certificate; a running node reloads it within a minute.";
        for crl in tls.crls().iter().filter(|crl| crl.next_update().is_none_or(|it| it < now)) {
            let detail = format!("{}: the CRL of {} has expired", self.listener, crl.issuer());
            let advice = "All certificates of this CA are rejected: replace the file in ottla.ssl.crl.location.";
            report.advise(CHECK, Verdict::Failed, detail, advice);
        }
        let Some(own) = tls.certificate() else { return };
        let (listener, days) = (self.listener, own.days_left(now));
        let what = format!("{listener}: the certificate of {}", own.name);
        if days < 0 {
            let detail = format!("{what} expired {} days ago", -days - 1);
            report.advise(CHECK, Verdict::Failed, detail, format!("Clients reject it. {RENEW}"));
        } else if now < own.begins {
            let advice = "Check this machine's clock, or keep the old certificate until the new one is valid.";
            report.advise(CHECK, Verdict::Failed, format!("{what} is not valid yet"), advice);
        } else if days < RENEWAL_DAYS {
            report.advise(CHECK, Verdict::Warning, format!("{what} expires in {days} days"), RENEW);
        } else {
            report.add(CHECK, Verdict::Ok, format!("{what} is valid for {days} days"));
        }
        if let Some(host) = self.host.filter(|host| !tls.is_for_host(host)) {
            let names =
                if own.hosts.is_empty() { "no host".to_owned() } else { own.hosts.join(", ") };
            // If hostname verification is disabled on the node, the cluster's clients may skip it too.
            let verdict = if settings.verify_host { Verdict::Failed } else { Verdict::Warning };
            let detail = format!("{what} is not valid for the advertised host {host}");
            let advice = format!(
                "It is valid for {names}: issue a certificate that includes {host}, or fix advertised.listeners."
            );
            report.advise(CHECK, verdict, detail, advice);
        }
        if self.between_nodes
            && 0 <= days
            && let Err(error) = settings.check_own_certificate(now)
        {
            let advice = match error.to_string().contains("UnknownIssuer") {
                true => {
                    "Other nodes use the same trust store and will reject this certificate: add its CA to \
                     ssl.truststore.location."
                }
                false => {
                    "Other nodes reject this certificate for the same reason; see docs/certificates.md."
                }
            };
            report.advise(
                CHECK,
                Verdict::Failed,
                format!("{listener}: {}", with_causes(&error)),
                advice,
            );
        }
    }
}
