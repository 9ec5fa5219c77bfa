//! A client's TLS and SASL settings, read from Kafka's client properties.

#[cfg(feature = "tls")]
pub(crate) mod tls;

use std::collections::BTreeMap;
#[cfg(feature = "tls")]
use std::sync::Arc;

use ottla_auth::JaasModule;
use ottla_net::{ConnectError, Endpoint, FetchError};
#[cfg(feature = "tls")]
use ottla_tls::{ClientTls, TlsError};

#[cfg(feature = "tls")]
use self::tls::{CRL_FETCH_KEY, client_tls, reject_misspelt_crl_keys};
use crate::connection::ConnectionOptions;
use crate::login::{Login, LoginError};

/// The TLS and SASL settings of connections.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Security {
    /// The TLS settings; `None` for plaintext connections.
    #[cfg(feature = "tls")]
    pub tls: Option<Arc<ClientTls>>,
    /// The SASL authentication settings.
    pub login: Option<Login>,
}

/// An error in a client's security settings.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SecurityError {
    /// The security protocol is unknown.
    #[error("unknown security.protocol {0}; use PLAINTEXT, SSL, SASL_PLAINTEXT or SASL_SSL")]
    Protocol(String),
    /// A key that SASL requires is not set.
    #[error("security.protocol requires {0}, which is not set")]
    Missing(&'static str),
    /// The SASL settings are invalid.
    #[error(transparent)]
    Login(#[from] LoginError),
    /// The TLS settings are invalid.
    #[cfg(feature = "tls")]
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The security protocol requires TLS, but this crate was built without its feature `tls`.
    #[error("security.protocol={0} requires TLS; build ottla-client with its feature `tls`")]
    TlsDisabled(String),
}

impl Security {
    /// Reads `security.protocol`, `sasl.*` and `ssl.*` as Kafka's clients do.
    ///
    /// # Errors
    /// See [`SecurityError`].
    pub fn from_properties(properties: &BTreeMap<String, String>) -> Result<Self, SecurityError> {
        let text = |name: &str| {
            properties.get(name).map(|text| text.trim()).filter(|text| !text.is_empty())
        };
        #[cfg(feature = "tls")]
        reject_misspelt_crl_keys(properties.keys().map(String::as_str))?;
        let protocol = text("security.protocol").unwrap_or("PLAINTEXT").to_uppercase();
        let (encrypted, uses_sasl) = match protocol.as_str() {
            "PLAINTEXT" => (false, false),
            "SSL" => (true, false),
            "SASL_PLAINTEXT" => (false, true),
            "SASL_SSL" => (true, true),
            _ => return Err(SecurityError::Protocol(protocol)),
        };
        if encrypted && !cfg!(feature = "tls") {
            return Err(SecurityError::TlsDisabled(protocol));
        }

        let login = uses_sasl.then(|| {
            let require = |name| text(name).ok_or(SecurityError::Missing(name));
            let mechanism = require("sasl.mechanism")?;
            let jaas = require("sasl.jaas.config")?;
            Ok::<_, SecurityError>(Login::from_settings(mechanism, jaas, &text)?)
        });
        #[cfg(feature = "tls")]
        let tls = encrypted.then(|| client_tls(|name| properties.get(name).map(String::as_str)));
        Ok(Self {
            #[cfg(feature = "tls")]
            tls: tls.transpose()?,
            login: login.transpose()?,
        })
    }

    /// Applies these settings to connection options.
    pub fn apply(&self, options: &mut ConnectionOptions) {
        #[cfg(feature = "tls")]
        options.outbound.tls.clone_from(&self.tls);
        options.login.clone_from(&self.login);
    }
}

/// Returns the endpoint for an identity provider's URL. As in Kafka, the login module's `ssl.*` options configure
/// `https`; without them the system trust store is used.
///
/// # Errors
/// Fails if the URL or a certificate is invalid.
pub fn identity_provider(url: &str, module: Option<&JaasModule>) -> Result<Endpoint, LoginError> {
    identity_provider_with_crls(url, module, false)
}

/// Like [`identity_provider`]. If `fetches_crls` is true, the provider's certificate is checked against the CRLs at its
/// distribution points, even if the login module's options do not enable that.
///
/// # Errors
/// See [`identity_provider`].
#[cfg(feature = "tls")]
pub fn identity_provider_with_crls(
    url: &str,
    module: Option<&JaasModule>,
    fetches_crls: bool,
) -> Result<Endpoint, LoginError> {
    let mut endpoint = Endpoint::parse(url)?;
    let options = module.into_iter().flat_map(|module| module.options().map(|(name, _)| name));
    reject_misspelt_crl_keys(options).map_err(|error| LoginError::Provider(error.to_string()))?;
    if endpoint.is_encrypted() {
        let option = |name: &str| match name {
            CRL_FETCH_KEY if fetches_crls => Some("true"),
            _ => Some(module?.option(name)?.expose()),
        };
        let tls = client_tls(option).map_err(|error| LoginError::Provider(error.to_string()))?;
        endpoint.tls = Some(tls);
    }
    Ok(endpoint)
}

/// Like [`identity_provider`]. Without TLS, there is no certificate to check against CRLs.
///
/// # Errors
/// Fails if the URL is invalid or uses `https`.
#[cfg(not(feature = "tls"))]
pub fn identity_provider_with_crls(
    url: &str,
    _module: Option<&JaasModule>,
    _fetches_crls: bool,
) -> Result<Endpoint, LoginError> {
    let endpoint = Endpoint::parse(url)?;
    if endpoint.is_encrypted() {
        return Err(LoginError::TlsDisabled("an identity provider with an https URL"));
    }
    Ok(endpoint)
}

/// Returns text to append to the error message if the TLS handshake with an identity provider failed; otherwise empty.
pub fn certificate_hint(error: &FetchError) -> &'static str {
    match error {
        FetchError::Connect(ConnectError::Insecure { .. }) => {
            "; configure the provider's trusted certificates as options in sasl.jaas.config, such as \
             ssl.truststore.location"
        }
        _ => "",
    }
}

#[cfg(test)]
#[cfg(not(feature = "tls"))]
mod tests {
    use super::*;

    #[test]
    fn settings_that_need_tls_are_rejected() {
        let oauth = [
            ("security.protocol", "SASL_PLAINTEXT"),
            ("sasl.mechanism", "OAUTHBEARER"),
            ("sasl.jaas.config", "OAuthBearerLoginModule required clientId=a clientSecret=b;"),
            ("sasl.oauthbearer.token.endpoint.url", "http://localhost/token"),
        ];
        let parse = |setting| {
            let settings = oauth.into_iter().chain([setting]);
            Security::from_properties(
                &settings.map(|(key, value)| (key.into(), value.into())).collect(),
            )
        };

        parse(("client.id", "a")).unwrap();
        for setting in [
            ("security.protocol", "SSL"),
            ("security.protocol", "sasl_ssl"),
            ("sasl.oauthbearer.token.endpoint.url", "https://localhost/token"),
            ("sasl.oauthbearer.assertion.claim.iss", "a"),
        ] {
            let error = parse(setting).unwrap_err().to_string();
            assert!(error.contains("feature `tls`"), "{setting:?}: {error}");
        }
    }
}
