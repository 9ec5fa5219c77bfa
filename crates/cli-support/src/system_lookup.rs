//! Resolves references to environment variables and files in config values.

use ottla_config::Lookup;
use ottla_config::properties::decode;

/// The environment and the file system of this process.
#[derive(Clone, Copy, Debug)]
pub struct SystemLookup;

impl Lookup for SystemLookup {
    fn env(&self, name: &str) -> Option<String> {
        std::env::var_os(name).map(|value| decode(value.as_encoded_bytes()))
    }

    fn file(&self, path: &str) -> Result<String, String> {
        crate::read_properties(path.as_ref()).map_err(|error| error.to_string())
    }
}

/// Whether `KAFKA_OPTS` enables certificate revocation checks, for HTTPS connections that have no client config.
pub fn is_revocation_check_enabled() -> bool {
    ottla_config::RevocationConfig::is_set_for_java(&SystemLookup)
}

/// Makes `-Djavax.net.ssl.trustStore` in `KAFKA_OPTS` the default trust store. Call it once, when the process starts.
pub fn apply_java_trust_store() {
    if let Some((path, password)) = ottla_config::java_trust_store(&SystemLookup) {
        ottla_tls::set_default_trust_store(path.into(), password);
    }
}
