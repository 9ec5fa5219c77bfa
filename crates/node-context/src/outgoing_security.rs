//! Security settings for this node's connections to other nodes. As in Kafka, they come from this node's own
//! configuration of the inter-broker or controller listener.

use std::path::PathBuf;
use std::sync::Arc;

use ottla_client::{Login, LoginError, Security};
use ottla_config::{
    BrokerConfig, ClientAuth, ListenerSecurity, RawConfigs, RevocationConfig, TlsConfig,
};
use ottla_tls::{ClientTls, TlsError, TlsSettings};
use ottla_types::Secret;

/// Security settings for this node's outgoing connections.
#[derive(Clone, Debug, Default)]
pub struct OutgoingSecurity {
    /// For connections to other brokers.
    pub brokers: Security,
    /// For connections to controllers.
    pub controllers: Security,
}

/// A listener's security settings are invalid.
#[derive(Debug, thiserror::Error)]
#[error("listener {listener}: {reason}")]
pub struct ListenerSecurityError {
    /// The listener.
    pub listener: String,
    /// The cause.
    pub reason: SecurityProblem,
}

/// The problem with a listener's security settings.
#[derive(Debug, thiserror::Error)]
pub enum SecurityProblem {
    /// Invalid certificates or keys.
    #[error("{0}{cause}", cause = io_cause_suffix(.0))]
    Tls(#[from] TlsError),
    /// Invalid SASL credentials for this node.
    #[error("invalid SASL credentials for this node: {0}")]
    Login(#[from] LoginError),
    /// There is no login module for the mechanism.
    #[error("sasl.jaas.config has no login module for this node to authenticate with {0}")]
    NoLoginModule(String),
}

/// Why a key store or trust store is unreadable, formatted as a suffix for the error message.
fn io_cause_suffix(error: &TlsError) -> String {
    std::error::Error::source(error).map(|cause| format!(": {cause}")).unwrap_or_default()
}

impl OutgoingSecurity {
    /// Reads the settings of the inter-broker and controller listeners. `config` must have been parsed from `texts`.
    ///
    /// # Errors
    /// Fails if a key store, trust store or login module is unusable.
    pub fn from_config(
        config: &BrokerConfig,
        texts: &RawConfigs,
    ) -> Result<Self, ListenerSecurityError> {
        Ok(Self {
            brokers: Self::for_brokers(config, texts)?,
            controllers: Self::for_controllers(config, texts)?,
        })
    }

    /// Reads only the settings for connections to other brokers.
    ///
    /// # Errors
    /// See [`Self::from_config`].
    pub fn for_brokers(
        config: &BrokerConfig,
        texts: &RawConfigs,
    ) -> Result<Security, ListenerSecurityError> {
        let listener = config.roles.broker.then_some(&config.listeners.inter_broker);
        let security = security_for_listener(
            config,
            texts,
            listener,
            &config.security.inter_broker_mechanism,
        )?;
        security.tls.iter().for_each(|tls| tls.set_inter_broker());
        Ok(security)
    }

    /// Reads only the settings for connections to controllers.
    ///
    /// # Errors
    /// See [`Self::from_config`].
    pub fn for_controllers(
        config: &BrokerConfig,
        texts: &RawConfigs,
    ) -> Result<Security, ListenerSecurityError> {
        let listener = config.listeners.controller_names.first();
        security_for_listener(config, texts, listener, &config.security.controller_mechanism)
    }
}

fn security_for_listener(
    config: &BrokerConfig,
    texts: &RawConfigs,
    listener: Option<&String>,
    mechanism: &str,
) -> Result<Security, ListenerSecurityError> {
    let Some((listener, security)) =
        listener.and_then(|it| config.security.listeners.get_key_value(it))
    else {
        return Ok(Security::default());
    };
    client_security(security, &RevocationConfig::of_listener(texts, listener), mechanism)
        .map_err(|reason| ListenerSecurityError { listener: listener.clone(), reason })
}

fn client_security(
    security: &ListenerSecurity,
    revocation: &RevocationConfig,
    mechanism: &str,
) -> Result<Security, SecurityProblem> {
    let mut result = Security::default();
    if security.protocol.has_tls() {
        result.tls = Some(Arc::new(ClientTls::client(tls_settings(&security.tls, revocation)?)?));
    }
    if security.protocol.has_sasl() {
        let mechanism = mechanism.to_uppercase();
        let jaas = security.sasl.jaas.get(&mechanism);
        let jaas = jaas.ok_or_else(|| SecurityProblem::NoLoginModule(mechanism.clone()))?;
        let sasl = &security.sasl;
        let setting = |name: &str| match name {
            "sasl.kerberos.service.name" => sasl.kerberos_service.as_deref(),
            _ => sasl.own_tokens.get(name).map(Secret::expose),
        };
        result.login = Some(Login::from_settings(&mechanism, jaas.expose(), &setting)?);
    }
    Ok(result)
}

/// Converts a listener's TLS config into settings for the `tls` crate.
///
/// # Errors
/// Fails if a store type is unknown.
pub fn tls_settings(
    config: &TlsConfig,
    revocation: &RevocationConfig,
) -> Result<TlsSettings, TlsError> {
    let mut settings = TlsSettings::default();
    settings.key_store = config.key_store.location.as_ref().map(PathBuf::from);
    settings.key_store_type = config.key_store.kind.parse()?;
    settings.key_store_password.clone_from(&config.key_store.password);
    settings.key_password.clone_from(&config.key_password);
    settings.key.clone_from(&config.key);
    settings.certificate_chain.clone_from(&config.key_store.certificates);

    settings.trust_store = config.trust_store.location.as_ref().map(PathBuf::from);
    settings.trust_store_type = config.trust_store.kind.parse()?;
    settings.trust_store_password.clone_from(&config.trust_store.password);
    settings.trust_certificates.clone_from(&config.trust_store.certificates);

    settings.protocols.clone_from(&config.protocols);
    settings.cipher_suites.clone_from(&config.cipher_suites);
    settings.client_auth = match config.client_auth {
        ClientAuth::None => ottla_tls::ClientAuth::None,
        ClientAuth::Requested => ottla_tls::ClientAuth::Requested,
        ClientAuth::Required => ottla_tls::ClientAuth::Required,
    };
    settings.verify_host = config.checks_host;
    settings.allow_dn_changes = config.allows_dn_changes;
    settings.allow_san_changes = config.allows_san_changes;

    settings.crl_file = revocation.file.as_ref().map(PathBuf::from);
    settings.crl_fetcher = revocation.fetches.then_some(ottla_net::CRL_FETCHER);
    Ok(settings)
}
