//! Authentication and TLS settings of the HTTP listener.
//!
//! Secret files are only referenced by path here; the node reads them.

use ottla_types::Secret;

use super::security::{ClientAuth, StoreConfig, TlsConfig, key_store_password, non_empty_secret};
use crate::reader::Reader;

/// Security settings of the HTTP listener.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpConfig {
    /// The username for HTTP Basic authentication.
    pub user: String,
    /// The password for HTTP Basic authentication.
    pub password: Option<SecretSource>,
    /// The token for Bearer authentication.
    pub token: Option<SecretSource>,
    /// The TLS settings; `None` for plain HTTP.
    pub tls: Option<TlsConfig>,
}

/// The source of a secret.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SecretSource {
    /// Inline in the configuration.
    Given(Secret),
    /// The path of a file that contains only the secret.
    File(String),
}

impl HttpConfig {
    pub(super) fn read(r: &mut Reader<'_>) -> Self {
        Self {
            user: r.text("ottla.http.user").unwrap_or_default(),
            password: read_secret_source(r, "ottla.http.password"),
            token: read_secret_source(r, "ottla.http.token"),
            tls: read_tls_config(r),
        }
    }

    /// Whether clients must authenticate.
    pub fn has_login(&self) -> bool {
        self.password.is_some() || self.token.is_some()
    }
}

/// Reads the source of a secret from the key `name` or from `{name}.file`.
fn read_secret_source(r: &mut Reader<'_>, name: &str) -> Option<SecretSource> {
    let file_key = format!("{name}.file");
    let file = r.text(&file_key).filter(|path| !path.trim().is_empty());
    let inline = non_empty_secret(r.value(name));
    r.require(file.is_none() || inline.is_none(), || {
        format!("{name} and {file_key} are mutually exclusive: set only one of them")
    });
    inline.map(SecretSource::Given).or_else(|| file.map(SecretSource::File))
}

fn read_tls_config(r: &mut Reader<'_>) -> Option<TlsConfig> {
    let location = r.text("ottla.http.ssl.keystore.location").filter(|path| !path.is_empty());
    let kind = r.text("ottla.http.ssl.keystore.type").unwrap_or_default().to_uppercase();
    let password =
        key_store_password(r.value("ottla.http.ssl.keystore.password"), location.is_some(), &kind);
    let key_password = non_empty_secret(r.value("ottla.http.ssl.key.password"));

    r.require(location.is_some() || (password.is_none() && key_password.is_none()), || {
        "ottla.http.ssl.keystore.password and ottla.http.ssl.key.password require ottla.http.ssl.keystore.location"
            .to_owned()
    });

    Some(TlsConfig {
        key_store: StoreConfig { location: Some(location?), kind, password, certificates: None },
        key_password,
        key: None,
        trust_store: StoreConfig { kind: "PEM".to_owned(), ..StoreConfig::default() },
        protocols: r.list("ssl.enabled.protocols"),
        cipher_suites: r.list("ssl.cipher.suites"),
        client_auth: ClientAuth::None,
        checks_host: true,
        principal_rules: String::new(),
        allows_dn_changes: r.flag("ssl.allow.dn.changes"),
        allows_san_changes: r.flag("ssl.allow.san.changes"),
    })
}
