//! Kafka's `ssl.*` settings as plain values.

use std::path::PathBuf;

use ottla_types::Secret;

use crate::error::TlsError;
use crate::revocation::CrlFetcher;

/// Kafka's `ssl.*` settings, with Kafka's defaults.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TlsSettings {
    /// `ssl.keystore.location`: the file with the private key and its certificate chain.
    pub key_store: Option<PathBuf>,
    /// `ssl.keystore.type`.
    pub key_store_type: StoreType,
    /// `ssl.keystore.password`.
    pub key_store_password: Option<Secret>,
    /// `ssl.key.password`; defaults to the key store password.
    pub key_password: Option<Secret>,
    /// `ssl.keystore.key`: the inline private key, in PEM.
    pub key: Option<Secret>,
    /// `ssl.keystore.certificate.chain`: the chain for that key, in PEM.
    pub certificate_chain: Option<Secret>,
    /// `ssl.truststore.location`: the file with the trusted certificates. Without a trust store, the system's
    /// certificates are trusted.
    pub trust_store: Option<PathBuf>,
    /// `ssl.truststore.type`.
    pub trust_store_type: StoreType,
    /// `ssl.truststore.password`.
    pub trust_store_password: Option<Secret>,
    /// `ssl.truststore.certificates`: the inline trusted certificates, in PEM.
    pub trust_certificates: Option<Secret>,
    /// `ssl.enabled.protocols`.
    pub protocols: Vec<String>,
    /// `ssl.cipher.suites`, by their Java names; empty enables all secure suites.
    pub cipher_suites: Vec<String>,
    /// `ssl.client.auth`; applies only to servers.
    pub client_auth: ClientAuth,
    /// Whether `ssl.endpoint.identification.algorithm` is `https`, in which case a client verifies that the certificate
    /// matches the host it connects to.
    pub verify_host: bool,
    /// `ssl.allow.dn.changes`: whether a running listener accepts a new key store with a different distinguished name.
    pub allow_dn_changes: bool,
    /// `ssl.allow.san.changes`: whether a running listener accepts a new certificate that drops subject alternative
    /// names.
    pub allow_san_changes: bool,
    /// `ottla.ssl.crl.location`: a file with certificate revocation lists, in PEM or DER. If this or
    /// [`Self::crl_fetcher`] is set, a peer's certificate and its intermediate CAs each need a current CRL that does
    /// not list them.
    pub crl_file: Option<PathBuf>,
    /// Fetches CRLs from the distribution points that certificates name.
    pub crl_fetcher: Option<CrlFetcher>,
}

impl Default for TlsSettings {
    fn default() -> Self {
        Self {
            key_store: None,
            key_store_type: StoreType::default(),
            key_store_password: None,
            key_password: None,
            key: None,
            certificate_chain: None,
            trust_store: None,
            trust_store_type: StoreType::default(),
            trust_store_password: None,
            trust_certificates: None,
            protocols: vec!["TLSv1.2".to_owned(), "TLSv1.3".to_owned()],
            cipher_suites: Vec::new(),
            client_auth: ClientAuth::default(),
            verify_host: true,
            allow_dn_changes: false,
            allow_san_changes: false,
            crl_file: None,
            crl_fetcher: None,
        }
    }
}

/// The format of a store. As in Java, `Jks` and `Pkcs12` are interchangeable: either one reads both formats.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum StoreType {
    /// Java's own format.
    #[default]
    Jks,
    /// The format of keytool since Java 9.
    Pkcs12,
    /// The text format that most other programs use.
    Pem,
}

impl std::str::FromStr for StoreType {
    type Err = TlsError;

    fn from_str(name: &str) -> Result<Self, TlsError> {
        match name.to_ascii_uppercase().as_str() {
            "JKS" => Ok(Self::Jks),
            "PKCS12" => Ok(Self::Pkcs12),
            "PEM" => Ok(Self::Pem),
            _ => Err(TlsError::Setting(format!(
                "store type {name} is not supported; use JKS, PKCS12 or PEM"
            ))),
        }
    }
}

/// Whether clients must present a certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientAuth {
    /// No client certificate is requested.
    #[default]
    None,
    /// A client certificate is optional, but must be trusted if it is presented.
    Requested,
    /// Clients without a trusted certificate are rejected.
    Required,
}

impl std::str::FromStr for ClientAuth {
    type Err = TlsError;

    fn from_str(name: &str) -> Result<Self, TlsError> {
        match name.to_ascii_lowercase().as_str() {
            "none" => Ok(Self::None),
            "requested" => Ok(Self::Requested),
            "required" => Ok(Self::Required),
            _ => Err(TlsError::Setting(format!(
                "ssl.client.auth must be none, requested or required, not {name}"
            ))),
        }
    }
}

impl TlsSettings {
    pub(crate) fn checks_revocation(&self) -> bool {
        self.crl_file.is_some() || self.crl_fetcher.is_some()
    }

    /// Rejects the same combinations as Kafka: settings that lack a required companion, or are mutually exclusive.
    pub(crate) fn check_stores(&self) -> Result<(), TlsError> {
        let is_pem = |kind| kind == StoreType::Pem;
        let has_file = self.key_store.is_some();
        let has_password = self.key_store_password.is_some();

        let problem = match (&self.key, &self.certificate_chain) {
            (Some(_), None) => "ssl.keystore.key needs ssl.keystore.certificate.chain",
            (None, Some(_)) => "ssl.keystore.certificate.chain needs ssl.keystore.key",
            (Some(_), _) if !is_pem(self.key_store_type) => {
                "ssl.keystore.key needs ssl.keystore.type=PEM"
            }
            (Some(_), _) if has_file => {
                "ssl.keystore.key and ssl.keystore.location are mutually exclusive"
            }
            _ if is_pem(self.key_store_type) && has_password => {
                "ssl.keystore.password is not supported with PEM; use ssl.key.password for an encrypted key"
            }
            (None, _) if !has_file && has_password => {
                "ssl.keystore.password needs ssl.keystore.location"
            }
            (None, _) if has_file && !has_password && !is_pem(self.key_store_type) => {
                "ssl.keystore.location needs ssl.keystore.password"
            }
            _ => self.trust_store_problem(),
        };

        if problem.is_empty() { Ok(()) } else { Err(TlsError::Setting(problem.to_owned())) }
    }

    fn trust_store_problem(&self) -> &'static str {
        let is_pem = self.trust_store_type == StoreType::Pem;
        let has_file = self.trust_store.is_some();
        match &self.trust_certificates {
            Some(_) if !is_pem => "ssl.truststore.certificates needs ssl.truststore.type=PEM",
            Some(_) if has_file => {
                "ssl.truststore.certificates and ssl.truststore.location are mutually exclusive"
            }
            _ if self.trust_store_password.is_none() => "",
            _ if is_pem => "ssl.truststore.password is not supported with PEM",
            None if !has_file => "ssl.truststore.password needs ssl.truststore.location",
            _ => "",
        }
    }
}
