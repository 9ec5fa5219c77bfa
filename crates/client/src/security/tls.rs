//! Builds a client's TLS configuration from Kafka's `ssl.*` properties.

use std::path::PathBuf;
use std::sync::Arc;

use ottla_net::CRL_FETCHER;
use ottla_tls::{ClientTls, StoreType, TlsError, TlsSettings};
use ottla_types::Secret;

pub(crate) const CRL_FETCH_KEY: &str = "ottla.ssl.crl.fetch.enable";
const CRL_FILE_KEY: &str = "ottla.ssl.crl.location";

/// Rejects unknown keys that look like CRL settings, because ignoring one would silently disable revocation checks.
pub(super) fn reject_misspelt_crl_keys<'a>(
    mut keys: impl Iterator<Item = &'a str>,
) -> Result<(), TlsError> {
    // `ssl.crl.` is the prefix of librdkafka's CRL setting, which this client does not read.
    let is_for_crls = |key: &str| key.contains("ottla.ssl.") || key.starts_with("ssl.crl.");
    match keys.find(|key| {
        is_for_crls(key) && ![CRL_FILE_KEY, CRL_FETCH_KEY].iter().any(|it| key.ends_with(it))
    }) {
        None => Ok(()),
        Some(key) => Err(TlsError::Setting(format!(
            "unknown key {key}; the keys for CRLs are {CRL_FILE_KEY} and {CRL_FETCH_KEY}"
        ))),
    }
}

/// Parses the value of [`CRL_FETCH_KEY`].
pub(crate) fn parse_crl_fetch_flag(text: Option<&str>) -> Result<bool, TlsError> {
    let Some(text) = text else { return Ok(false) };
    let invalid =
        |_| TlsError::Setting(format!("{CRL_FETCH_KEY} must be true or false, not {text:?}"));
    text.trim().to_ascii_lowercase().parse().map_err(invalid)
}

/// Builds the TLS configuration from `ssl.*`. `raw` looks up a setting, and may return a blank value.
pub(super) fn client_tls<'a>(
    raw: impl Fn(&str) -> Option<&'a str>,
) -> Result<Arc<ClientTls>, TlsError> {
    let mut settings =
        tls_settings(&|name| raw(name).map(str::trim).filter(|text| !text.is_empty()))?;

    let trust_keys = ["ssl.truststore.location", "ssl.truststore.certificates"];
    if settings.trust_store.is_none()
        && settings.trust_certificates.is_none()
        && let Some(key) = trust_keys.into_iter().find(|key| raw(key).is_some())
    {
        return Err(TlsError::Setting(format!(
            "{key} is empty: set it, or remove it to trust the default CAs"
        )));
    }

    // An empty value disables host name verification.
    settings.verify_host = raw("ssl.endpoint.identification.algorithm")
        .is_none_or(|algorithm| !algorithm.trim().is_empty());

    // A JKS or PKCS12 key store requires a password, which may be empty.
    if settings.key_store.is_some() && settings.key_store_type != StoreType::Pem {
        let empty = raw("ssl.keystore.password").map(|_| Secret::default());
        settings.key_store_password = settings.key_store_password.or(empty);
    }

    ClientTls::client(settings).map(Arc::new)
}

fn tls_settings<'a>(text: &impl Fn(&str) -> Option<&'a str>) -> Result<TlsSettings, TlsError> {
    let secret = |name: &str| text(name).map(Secret::from);
    let list = |name: &str| -> Vec<String> {
        let entries = text(name).unwrap_or_default().split(',').map(str::trim);
        entries.filter(|entry| !entry.is_empty()).map(str::to_owned).collect()
    };

    let mut settings = TlsSettings::default();
    settings.key_store = text("ssl.keystore.location").map(PathBuf::from);
    settings.key_store_password = secret("ssl.keystore.password");
    settings.key_password = secret("ssl.key.password");
    settings.key = secret("ssl.keystore.key");
    settings.certificate_chain = secret("ssl.keystore.certificate.chain");
    settings.trust_store = text("ssl.truststore.location").map(PathBuf::from);
    settings.trust_store_password = secret("ssl.truststore.password");
    settings.trust_certificates = secret("ssl.truststore.certificates");
    settings.cipher_suites = list("ssl.cipher.suites");
    settings.crl_file = text(CRL_FILE_KEY).map(PathBuf::from);
    settings.crl_fetcher = parse_crl_fetch_flag(text(CRL_FETCH_KEY))?.then_some(CRL_FETCHER);

    if let Some(kind) = text("ssl.keystore.type") {
        settings.key_store_type = kind.parse()?;
    }
    if let Some(kind) = text("ssl.truststore.type") {
        settings.trust_store_type = kind.parse()?;
    }

    let protocols = list("ssl.enabled.protocols");
    if !protocols.is_empty() {
        settings.protocols = protocols;
    }

    Ok(settings)
}

#[cfg(test)]
mod tests {
    use super::super::*;

    #[test]
    fn an_empty_trust_store_value_is_rejected() {
        let properties = [("security.protocol", "SSL"), ("ssl.truststore.location", " ")];
        let read = Security::from_properties(&properties.map(|(k, v)| (k.into(), v.into())).into());
        assert!(read.is_err_and(|error| error.to_string().contains("location is empty")));
    }

    #[test]
    fn a_misspelt_crl_key_is_rejected() {
        let read = |key: &str| Security::from_properties(&[(key.into(), "true".into())].into());
        for key in [
            "ottla.ssl.crl.fetch",
            "ottla.ssl.clr.location",
            "ssl.crl.location",
            "listener.name.a.ottla.ssl.crl",
        ] {
            assert!(read(key).is_err_and(|error| error.to_string().contains(key)), "{key}");
        }
        assert!(read(CRL_FETCH_KEY).is_ok() && read("ssl.other").is_ok());
    }
}
