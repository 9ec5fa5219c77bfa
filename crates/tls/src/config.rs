//! Builds rustls configurations, and maps protocols and cipher suites to their Java names.

use std::sync::Arc;

use openssl::x509::X509;
use ottla_types::WallTime;
use rustls::client::{ResolvesClientCert, Resumption};
use rustls::crypto::{CryptoProvider, ring};
use rustls::server::{Acceptor, ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::version::{TLS12, TLS13};
use rustls::{
    CipherSuite, ClientConfig, NamedGroup, ProtocolVersion, ServerConfig, SignatureScheme,
    SupportedProtocolVersion,
};

use crate::error::TlsError;
use crate::revocation::RevocationChecker;
use crate::settings::{ClientAuth, TlsSettings};
use crate::store::{Identity, Stores};
use crate::trust::TrustManager;
use crate::verifier::{ClientVerifier, ServerVerifier};
use crate::{default_trust, inter_broker};

impl TlsSettings {
    /// Reads the stores and builds the configuration for a listener.
    ///
    /// # Errors
    /// Fails if a store is unusable or the settings conflict; the message names the file and the cause.
    pub fn server_config(&self) -> Result<Arc<ServerConfig>, TlsError> {
        build_server_config(self, &Stores::load(self)?, Curves::All)
    }

    /// Reads the stores and builds the configuration for connections to other nodes.
    ///
    /// # Errors
    /// See [`Self::server_config`].
    pub fn client_config(&self) -> Result<Arc<ClientConfig>, TlsError> {
        build_client_config(self, &Stores::load(self)?)
    }

    /// Checks that two nodes with these settings could connect to each other, as brokers do. Kafka requires this of the
    /// inter-broker listener.
    ///
    /// # Errors
    /// Fails like [`Self::server_config`], and also if the certificate has expired or the trust store does not trust
    /// it.
    pub fn check_own_certificate(&self, now: WallTime) -> Result<(), TlsError> {
        inter_broker::check_brokers_connect(self, &Stores::load(self)?, now)
    }

    /// The names in `ssl.cipher.suites` that are ignored because the suites are obsolete or unknown. Existing Kafka
    /// configs may list them, so they are not an error as long as one supported suite remains.
    pub fn ignored_cipher_suites(&self) -> Vec<&str> {
        let suites = ring::ALL_CIPHER_SUITES;
        let is_supported =
            |name: &str| suites.iter().any(|suite| cipher_suite_name(suite.suite()) == name);
        self.cipher_suites.iter().map(String::as_str).filter(|name| !is_supported(name)).collect()
    }
}

/// The curves that a listener offers for key exchange.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Curves {
    All,
    /// X25519 and P-256 only. If P-384 is offered too, rustls picks it for every client that supports it, which costs a
    /// second round trip and ten times the CPU time.
    Fast,
}

impl Curves {
    /// Returns `Fast` if `bytes`, the start of a connection, is a ClientHello that offers one of the fast curves.
    pub(crate) fn for_client_hello(mut bytes: &[u8]) -> Self {
        let mut acceptor = Acceptor::default();
        let hello = acceptor.read_tls(&mut bytes).ok().and_then(|_| acceptor.accept().ok()?);
        let offered = hello
            .as_ref()
            .and_then(|hello| hello.client_hello().named_groups())
            .unwrap_or_default();
        if offered.iter().any(|group| FAST_CURVES.contains(group)) { Self::Fast } else { Self::All }
    }
}

const FAST_CURVES: [NamedGroup; 2] = [NamedGroup::X25519, NamedGroup::secp256r1];

/// Builds a listener's configuration from loaded stores.
pub(crate) fn build_server_config(
    settings: &TlsSettings,
    stores: &Stores,
    curves: Curves,
) -> Result<Arc<ServerConfig>, TlsError> {
    let mut provider = provider(settings)?;
    if curves == Curves::Fast {
        Arc::make_mut(&mut provider).kx_groups.retain(|group| FAST_CURVES.contains(&group.name()));
    }

    let identity = stores.identity.as_ref();
    let identity = identity.ok_or_else(|| {
        TlsError::Setting(
            "a TLS listener needs ssl.keystore.location or ssl.keystore.key".to_owned(),
        )
    })?;

    let builder = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&enabled_protocol_versions(settings)?)
        .map_err(incompatible_settings_error)?;
    let builder = match settings.client_auth {
        ClientAuth::None => builder.with_no_client_auth(),
        client_auth => {
            let verifier = ClientVerifier::new(
                build_trust(settings, stores)?,
                client_auth == ClientAuth::Required,
            );
            builder.with_client_cert_verifier(Arc::new(verifier))
        }
    };

    let mut config = builder.with_cert_resolver(Arc::new(KeyResolver::new(identity)));
    if settings.client_auth != ClientAuth::None && settings.checks_revocation() {
        // Disable resumption: a resumed session would skip the revocation check.
        config.session_storage = Arc::new(NoServerSessionStorage {});
    }
    Ok(Arc::new(config))
}

/// Builds the configuration for outbound connections from loaded stores.
pub(crate) fn build_client_config(
    settings: &TlsSettings,
    stores: &Stores,
) -> Result<Arc<ClientConfig>, TlsError> {
    let provider = provider(settings)?;
    let verifier =
        ServerVerifier { trust: build_trust(settings, stores)?, verify_host: settings.verify_host };
    let builder = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&enabled_protocol_versions(settings)?)
        .map_err(incompatible_settings_error)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier));
    let mut config = match &stores.identity {
        Some(identity) => builder.with_client_cert_resolver(Arc::new(KeyResolver::new(identity))),
        None => builder.with_no_client_auth(),
    };
    if settings.checks_revocation() {
        // Disable resumption: a resumed session would skip the revocation check.
        config.resumption = Resumption::disabled();
    }
    Ok(Arc::new(config))
}

fn build_trust(settings: &TlsSettings, stores: &Stores) -> Result<TrustManager, TlsError> {
    let revocation = RevocationChecker { file: stores.crls.clone(), fetcher: settings.crl_fetcher };
    Ok(TrustManager::new(trusted_certificates(stores)?, revocation))
}

/// The configured trusted certificates, or the default ones.
pub(crate) fn trusted_certificates(stores: &Stores) -> Result<Vec<X509>, TlsError> {
    stores.trusted.clone().map_or_else(default_trust::load_certificates, Ok)
}

fn incompatible_settings_error(error: rustls::Error) -> TlsError {
    TlsError::Setting(format!(
        "ssl.enabled.protocols and ssl.cipher.suites are incompatible: {error}"
    ))
}

#[allow(deprecated, reason = "ring lacks post-quantum key exchange, but so do Java clients")]
fn provider(settings: &TlsSettings) -> Result<Arc<CryptoProvider>, TlsError> {
    let mut provider = ring::default_provider();
    // Like Java and OpenSSL, a client offers the fast curves first.
    provider.kx_groups.sort_by_key(|group| !FAST_CURVES.contains(&group.name()));
    if !settings.cipher_suites.is_empty() {
        let all = std::mem::take(&mut provider.cipher_suites);
        let find_suite = |name: &String| {
            all.iter().find(|suite| cipher_suite_name(suite.suite()) == name).copied()
        };
        provider.cipher_suites = settings.cipher_suites.iter().filter_map(find_suite).collect();
        if provider.cipher_suites.is_empty() {
            let supported: Vec<_> =
                all.iter().map(|suite| cipher_suite_name(suite.suite())).collect();
            return Err(TlsError::Setting(format!(
                "ssl.cipher.suites lists no supported cipher suite; use one of {}",
                supported.join(", ")
            )));
        }
    }
    Ok(Arc::new(provider))
}

fn enabled_protocol_versions(
    settings: &TlsSettings,
) -> Result<Vec<&'static SupportedProtocolVersion>, TlsError> {
    let enabled = |name: &str| settings.protocols.iter().any(|protocol| protocol == name);
    let all = [("TLSv1.3", &TLS13), ("TLSv1.2", &TLS12)];
    let found: Vec<_> = all.iter().filter(|(name, _)| enabled(name)).map(|(_, v)| *v).collect();
    if found.is_empty() && !settings.protocols.is_empty() {
        return Err(TlsError::Setting(format!(
            "ssl.enabled.protocols={} lists no secure protocol; add TLSv1.2 or TLSv1.3",
            settings.protocols.join(",")
        )));
    }
    Ok(if found.is_empty() { vec![&TLS13, &TLS12] } else { found })
}

/// The Java name of a cipher suite, for example `TLS_AES_256_GCM_SHA384`.
pub fn cipher_suite_name(suite: CipherSuite) -> &'static str {
    match suite {
        CipherSuite::TLS13_AES_256_GCM_SHA384 => "TLS_AES_256_GCM_SHA384",
        CipherSuite::TLS13_AES_128_GCM_SHA256 => "TLS_AES_128_GCM_SHA256",
        CipherSuite::TLS13_CHACHA20_POLY1305_SHA256 => "TLS_CHACHA20_POLY1305_SHA256",
        other => other.as_str().unwrap_or("unknown"),
    }
}

/// The Java name of a protocol version, for example `TLSv1.3`.
pub fn protocol_name(version: ProtocolVersion) -> &'static str {
    match version {
        ProtocolVersion::TLSv1_3 => "TLSv1.3",
        ProtocolVersion::TLSv1_2 => "TLSv1.2",
        _ => "unknown",
    }
}

/// The keys of a key store. Each connection uses the first key whose signatures its peer can verify.
struct KeyResolver(Vec<Arc<CertifiedKey>>);

impl KeyResolver {
    fn new(identity: &Identity) -> Self {
        Self(identity.keys.clone())
    }

    fn first_usable(&self, schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.iter().find(|key| key.key.choose_scheme(schemes).is_some()).cloned()
    }
}

impl std::fmt::Debug for KeyResolver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} keys", self.0.len())
    }
}

impl ResolvesServerCert for KeyResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.first_usable(hello.signature_schemes())
    }
}

impl ResolvesClientCert for KeyResolver {
    fn resolve(&self, _: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.first_usable(schemes)
    }

    fn has_certs(&self) -> bool {
        !self.0.is_empty()
    }
}
