//! Checks the certificates configured for a node's listeners. The node need not be running.

use std::io::ErrorKind;

use ottla_cli_support::pluralize;
use ottla_config::{BrokerConfig, RawConfigs, RevocationConfig, TlsConfig};
use ottla_node_context::tls_settings;
use ottla_tls::{CertificateInfo, RENEWAL_DAYS, ServerTls, TlsError, TlsSettings};
use ottla_types::{WallTime, format_with_causes};

use super::{Report, Verdict};

const CHECK: &str = "certificates";
const RENEW_ADVICE: &str =
    "Replace the file with a new certificate; a running node reloads it within a minute.";

/// A listener whose certificate is to be checked.
struct TlsListener<'a> {
    listener: &'a str,
    tls: &'a TlsConfig,
    revocation: RevocationConfig,
    /// The advertised host, which the certificate must be valid for.
    host: Option<&'a str>,
    /// Whether other nodes connect to this listener, using the same TLS settings.
    is_inter_node: bool,
}

/// Adds a finding for each listener that has a certificate.
pub(super) fn check(config: &BrokerConfig, texts: &RawConfigs, now: WallTime, report: &mut Report) {
    let listeners = &config.listeners;
    for listener in listeners.all.iter().filter(|listener| listener.protocol.has_tls()) {
        let name = listener.name.as_str();
        let Some(security) = config.security.listeners.get(name) else { continue };

        let mut advertised = listeners.advertised.iter().chain(&listeners.advertised_controller);
        let host = advertised
            .find(|advertised| advertised.name == name)
            .and_then(|advertised| advertised.host.as_deref());
        let is_inter_node = listeners.inter_broker == name || listeners.is_controller(name);
        let revocation = RevocationConfig::of_listener(texts, name);

        TlsListener { listener: name, tls: &security.tls, revocation, host, is_inter_node }
            .check(now, report);
    }

    if let (Some(_), Some(tls)) = (&config.http_listener, &config.http.tls) {
        let listener = "ottla.http.listener";
        TlsListener {
            listener,
            tls,
            revocation: RevocationConfig::default(),
            host: None,
            is_inter_node: false,
        }
        .check(now, report);
    }
}

impl TlsListener<'_> {
    fn check(&self, now: WallTime, report: &mut Report) {
        let settings = tls_settings(self.tls, &self.revocation);
        let opened =
            settings.and_then(|settings| Ok((ServerTls::server(settings.clone())?, settings)));

        match opened {
            Ok((tls, settings)) => self.check_certificate(&tls, &settings, now, report),
            Err(TlsError::Unreadable { place: location, source })
                if source.kind() == ErrorKind::PermissionDenied =>
            {
                let detail = format!("{}: permission denied reading {location}", self.listener);
                report.add_with_advice(
                    CHECK,
                    Verdict::Skipped,
                    detail,
                    "Run `ottla doctor` as the node's user.",
                );
            }
            Err(error) => {
                let detail = format!("{}: {}", self.listener, format_with_causes(&error));
                report.add_with_advice(
                    CHECK,
                    Verdict::Failed,
                    detail,
                    "The node will not start: fix the file or the ssl.* configs.",
                );
            }
        }
    }

    fn check_certificate(
        &self,
        tls: &ServerTls,
        settings: &TlsSettings,
        now: WallTime,
        report: &mut Report,
    ) {
        self.check_crls(tls, now, report);

        let Some(certificate) = tls.certificate() else { return };
        let subject = format!("{}: the certificate of {}", self.listener, certificate.name);
        check_validity(&certificate, &subject, now, report);

        if let Some(host) = self.host
            && !tls.is_for_host(host)
        {
            let names = if certificate.hosts.is_empty() {
                "no host".to_owned()
            } else {
                certificate.hosts.join(", ")
            };
            // Only warn if the node has hostname verification disabled, since its clients may have disabled it too.
            let verdict = if settings.verify_host { Verdict::Failed } else { Verdict::Warning };
            let detail = format!("{subject} is not valid for the advertised host {host}");
            let advice = format!(
                "It is valid for {names}: issue a certificate that includes {host}, or fix advertised.listeners."
            );
            report.add_with_advice(CHECK, verdict, detail, advice);
        }

        if self.is_inter_node && certificate.days_left(now) >= 0 {
            self.check_trust(settings, now, report);
        }
    }

    fn check_crls(&self, tls: &ServerTls, now: WallTime, report: &mut Report) {
        for crl in tls.crls().iter().filter(|crl| crl.next_update().is_none_or(|it| it < now)) {
            let detail = format!("{}: the CRL of {} has expired", self.listener, crl.issuer());
            let advice = "All certificates of this CA are rejected: replace the file in ottla.ssl.crl.location.";
            report.add_with_advice(CHECK, Verdict::Failed, detail, advice);
        }
    }

    /// Checks that a node with the same TLS settings accepts the certificate.
    fn check_trust(&self, settings: &TlsSettings, now: WallTime, report: &mut Report) {
        let Err(error) = settings.check_own_certificate(now) else { return };

        let detail = format!("{}: {}", self.listener, format_with_causes(&error));
        let advice = if error.to_string().contains("UnknownIssuer") {
            "Other nodes use the same trust store and will reject this certificate: add its CA to \
             ssl.truststore.location."
        } else {
            "Other nodes reject this certificate for the same reason; see docs/operate/certificates.md."
        };
        report.add_with_advice(CHECK, Verdict::Failed, detail, advice);
    }
}

/// Checks the validity period. `subject` names the certificate in the finding.
fn check_validity(
    certificate: &CertificateInfo,
    subject: &str,
    now: WallTime,
    report: &mut Report,
) {
    let days = certificate.days_left(now);

    if days < 0 {
        // `days` is rounded down, so it is -1 during the first day after the expiry.
        let days_ago = -days - 1;
        let detail = format!("{subject} expired {} ago", pluralize(days_ago, "day"));
        report.add_with_advice(
            CHECK,
            Verdict::Failed,
            detail,
            format!("Clients reject expired certificates. {RENEW_ADVICE}"),
        );
    } else if now < certificate.begins {
        let advice =
            "Check this machine's clock, or keep the old certificate until the new one is valid.";
        report.add_with_advice(
            CHECK,
            Verdict::Failed,
            format!("{subject} is not valid yet"),
            advice,
        );
    } else if days < RENEWAL_DAYS {
        report.add_with_advice(
            CHECK,
            Verdict::Warning,
            format!("{subject} expires in {}", pluralize(days, "day")),
            RENEW_ADVICE,
        );
    } else {
        report.add(CHECK, Verdict::Ok, format!("{subject} is valid for {days} days"));
    }
}
