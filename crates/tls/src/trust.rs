//! Whether a peer's certificate is trusted, as Java decides it.
//!
//! The chain is checked by rustls's webpki. Three things that Java accepts and webpki does not are in use with Kafka, and
//! are decided here: a certificate that is itself in the trust store, a certificate of version 1 (what `openssl x509 -req`
//! makes), and a host that is only in the common name. Revocation is not checked, as by default in Java.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, ServerName, SubjectPublicKeyInfoDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, RootCertStore,
    SignatureScheme,
};

use crate::certificate::{Certificate, PublicKey};
use crate::name;

/// Names of trusted issuers that a client is told of, in bytes; Java rejects handshake messages above 32 KiB.
const HINTS_MAX: usize = 30_000;

/// The certificates that are trusted.
#[derive(Debug)]
pub(crate) struct Trust {
    /// All, each of which is trusted itself.
    certificates: Vec<CertificateDer<'static>>,
    /// Those that may vouch for others. Otherwise each client whose own certificate is trusted could make more.
    authorities: Vec<CertificateDer<'static>>,
    roots: Arc<RootCertStore>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl Trust {
    pub(crate) fn new(
        certificates: Vec<CertificateDer<'static>>,
        provider: &CryptoProvider,
    ) -> Self {
        let is_authority = |der: &CertificateDer<'_>| {
            Certificate::parse(der).and_then(|parsed| parsed.is_authority()).unwrap_or(false)
        };
        let authorities: Vec<_> =
            certificates.iter().filter(|der| is_authority(der)).cloned().collect();
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(authorities.iter().cloned());
        let algorithms = provider.signature_verification_algorithms;
        Self { certificates, authorities, roots: Arc::new(roots), algorithms }
    }

    fn check(
        &self,
        own: &CertificateDer<'_>,
        now: UnixTime,
        by_chain: impl FnOnce() -> Result<(), Error>,
    ) -> Result<(), Error> {
        if self.certificates.iter().any(|trusted| trusted == own) {
            return Ok(());
        }
        match parse(own)? {
            parsed if parsed.version < 3 => self.check_old(&parsed, now),
            _ => by_chain(),
        }
    }

    /// Certificates before version 3 say nothing of their use, so only one that a trusted authority has signed itself is
    /// accepted.
    fn check_old(&self, own: &Certificate<'_>, now: UnixTime) -> Result<(), Error> {
        let now = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        if own.expires.as_millis() / 1000 < now {
            return Err(CertificateError::Expired.into());
        }
        if now < own.begins.as_millis() / 1000 {
            return Err(CertificateError::NotValidYet.into());
        }
        let signed_by = |issuer: &CertificateDer<'_>| {
            let Ok(issuer) = Certificate::parse(issuer) else { return false };
            let signs = |key: PublicKey<'_>| {
                self.algorithms.all.iter().any(|algorithm| {
                    algorithm.public_key_alg_id().as_ref() == key.algorithm
                        && algorithm.signature_alg_id().as_ref() == own.signature_algorithm
                        && algorithm.verify_signature(key.bits, own.signed, own.signature).is_ok()
                })
            };
            issuer.subject == own.issuer && !issuer.constrains_names() && signs(issuer.key)
        };
        if self.authorities.iter().any(signed_by) {
            return Ok(());
        }
        Err(CertificateError::UnknownIssuer.into())
    }

    /// As [`ServerCertVerifier::verify_server_cert`], without the name.
    pub(crate) fn check_server(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        self.check(own, now, || {
            let parsed = ParsedCertificate::try_from(own)?;
            let algorithms = self.algorithms.all;
            verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, others, now, algorithms)
        })
    }

    fn signature_12(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let parsed = parse(own)?;
        if parsed.version >= 3 {
            return verify_tls12_signature(message, own, signed, &self.algorithms);
        }
        let mapping = self.algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
        let valid = mapping.is_some_and(|(_, algorithms)| {
            algorithms.iter().any(|algorithm| {
                algorithm.public_key_alg_id().as_ref() == parsed.key.algorithm
                    && algorithm
                        .verify_signature(parsed.key.bits, message, signed.signature())
                        .is_ok()
            })
        });
        if valid {
            return Ok(HandshakeSignatureValid::assertion());
        }
        Err(CertificateError::BadSignature.into())
    }

    fn signature_13(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let key = SubjectPublicKeyInfoDer::from(parse(own)?.key.whole);
        verify_tls13_signature_with_raw_key(message, &key, signed, &self.algorithms)
    }
}

fn parse<'a>(der: &'a CertificateDer<'_>) -> Result<Certificate<'a>, Error> {
    Certificate::parse(der).map_err(|_| CertificateError::BadEncoding.into())
}

/// Checks servers for a client.
#[derive(Debug)]
pub(crate) struct ServerVerifier {
    pub(crate) trust: Trust,
    pub(crate) verify_host: bool,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.trust.check_server(own, others, now)?;
        if self.verify_host {
            check_host(own, host)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.signature_12(message, own, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.signature_13(message, own, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.algorithms.supported_schemes()
    }
}

/// Whether a client that checks names accepts this certificate, in DER, from a host.
pub(crate) fn is_for_host(own: &CertificateDer<'_>, host: &str) -> bool {
    let host = host.trim_start_matches('[').trim_end_matches(']');
    ServerName::try_from(host).is_ok_and(|host| check_host(own, &host).is_ok())
}

/// The host must be an alternative name; if the certificate has none of a host, the common name counts.
fn check_host(own: &CertificateDer<'_>, host: &ServerName<'_>) -> Result<(), Error> {
    let parsed = parse(own)?;
    let names = parsed.alternative_names().map_err(|_| CertificateError::BadEncoding)?;
    let has_hosts = names.iter().any(|name| name.first() == Some(&0x82));
    match host {
        ServerName::DnsName(host) if !has_hosts => {
            let common = name::common_name(parsed.subject).ok().flatten();
            let fits = common.is_some_and(|pattern| host_fits(host.as_ref(), &pattern));
            if fits { Ok(()) } else { Err(CertificateError::NotValidForName.into()) }
        }
        _ if names.is_empty() => Err(CertificateError::NotValidForName.into()),
        _ if parsed.version >= 3 => verify_server_name(&ParsedCertificate::try_from(own)?, host),
        _ => Err(CertificateError::NotValidForName.into()),
    }
}

/// Whether a pattern, which may have `*` for its first label, means the host.
fn host_fits(host: &str, pattern: &str) -> bool {
    let host = host.trim_end_matches('.');
    match pattern.strip_prefix("*.") {
        Some(domain) => host.split_once('.').is_some_and(|(label, rest)| {
            !label.is_empty() && domain.contains('.') && rest.eq_ignore_ascii_case(domain)
        }),
        None => host.eq_ignore_ascii_case(pattern),
    }
}

/// Checks clients for a server.
#[derive(Debug)]
pub(crate) struct ClientVerifier {
    trust: Trust,
    required: bool,
    hints: Vec<DistinguishedName>,
    /// None without any authority: then only the trusted certificates themselves are accepted.
    by_chain: Option<Arc<dyn ClientCertVerifier>>,
}

impl ClientVerifier {
    pub(crate) fn new(trust: Trust, required: bool, provider: &Arc<CryptoProvider>) -> Self {
        let roots = Arc::clone(&trust.roots);
        let by_chain = WebPkiClientVerifier::builder_with_provider(roots, Arc::clone(provider));
        let parsed = trust.certificates.iter().filter_map(|der| Certificate::parse(der).ok());
        let mut hints: Vec<_> =
            parsed.map(|parsed| DistinguishedName::in_sequence(parsed.subject)).collect();
        if hints.iter().map(|hint| hint.as_ref().len() + 2).sum::<usize>() > HINTS_MAX {
            hints.clear();
        }
        Self { trust, required, hints, by_chain: by_chain.build().ok() }
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn client_auth_mandatory(&self) -> bool {
        self.required
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.hints
    }

    fn verify_client_cert(
        &self,
        own: &CertificateDer<'_>,
        others: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let by_chain = || match &self.by_chain {
            Some(verifier) => verifier.verify_client_cert(own, others, now).map(|_| ()),
            None => Err(CertificateError::UnknownIssuer.into()),
        };
        self.trust.check(own, now, by_chain)?;
        Ok(ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.signature_12(message, own, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        own: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.trust.signature_13(message, own, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_star_stands_for_one_label() {
        for (host, pattern, fits) in [
            ("localhost", "LocalHost", true),
            ("a.example.com", "*.example.com", true),
            ("a.example.com.", "*.example.com", true),
            ("a.b.example.com", "*.example.com", false),
            ("example.com", "*.example.com", false),
            ("example.com", "*.com", false),
            (".example.com", "*.example.com", false),
        ] {
            assert_eq!(host_fits(host, pattern), fits, "{host} {pattern}");
        }
    }
}
