//! Ottla's config keys for certificate revocation lists. Kafka has none: Java uses system properties instead.

use crate::error::ConfigError;
use crate::java_options::SystemProperties;
use crate::provider::Lookup;
use crate::settings::RawConfigs;
use crate::table;

/// Where a node or client gets certificate revocation lists (CRLs). Without any source, revocation is not checked.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct RevocationConfig {
    /// Path of a file with CRLs.
    pub file: Option<String>,
    /// Whether CRLs are fetched from the distribution points that certificates name.
    pub fetches: bool,
}

impl RevocationConfig {
    /// The key of [`Self::file`].
    pub const FILE_KEY: &str = "ottla.ssl.crl.location";
    /// The key of [`Self::fetches`].
    pub const FETCH_KEY: &str = "ottla.ssl.crl.fetch.enable";

    /// Reads the CRL settings of a listener, which also apply to connections to it, from a node's validated configs. An
    /// empty listener-prefixed path turns off the node-wide CRL file for that listener.
    pub fn of_listener(texts: &RawConfigs, listener: &str) -> Self {
        let prefixed = format!("listener.name.{}.{}", listener.to_lowercase(), Self::FILE_KEY);
        let file = texts.get(&prefixed).or_else(|| texts.get(Self::FILE_KEY));
        Self {
            file: file.map(|path| path.trim().to_owned()).filter(|path| !path.is_empty()),
            fetches: texts
                .get(Self::FETCH_KEY)
                .is_some_and(|it| it.trim().eq_ignore_ascii_case("true")),
        }
    }

    /// Rejects an unknown key that resembles a CRL key: ignoring it would leave revocation unchecked.
    pub(crate) fn reject_misspelt(name: &str) -> Result<(), ConfigError> {
        let keys = [Self::FILE_KEY, Self::FETCH_KEY];
        let base = table::listener_base(name).unwrap_or(name);
        // `ssl.crl.` is the prefix that librdkafka uses.
        if keys.contains(&base) || !(base.starts_with("ottla.ssl.") || base.starts_with("ssl.crl."))
        {
            return Ok(());
        }
        Err(ConfigError::rule_violation(format!(
            "unknown key {name}; the keys for CRLs are {}",
            keys.join(" and ")
        )))
    }

    /// Whether `KAFKA_OPTS` contains `-Dcom.sun.net.ssl.checkRevocation=true`, which enables [`Self::fetches`] for the
    /// whole process.
    pub fn is_set_for_java(lookup: &dyn Lookup) -> bool {
        SystemProperties::read(&lookup.env("KAFKA_OPTS").unwrap_or_default(), lookup)
            .checks_revocation()
    }
}
