//! Resolves client settings as Kafka's Java clients do at startup.

use crate::error::ConfigError;
use crate::jaas_file;
use crate::java_options::SystemProperties;
use crate::provider::{Lookup, Providers};
use crate::revocation::RevocationConfig;
use crate::settings::RawConfigs;

/// Resolves config provider references. A SASL client without `sasl.jaas.config` uses the `KafkaClient` section of the
/// JAAS file named in `KAFKA_OPTS`. Java's `checkRevocation` option in `KAFKA_OPTS` enables CRL fetching.
///
/// # Errors
/// Fails if a reference cannot be resolved or the JAAS file is unusable.
pub fn resolve_client_settings(
    mut texts: RawConfigs,
    lookup: &dyn Lookup,
) -> Result<RawConfigs, ConfigError> {
    let java = SystemProperties::read(&lookup.env("KAFKA_OPTS").unwrap_or_default(), lookup);

    let providers = Providers::read_with_implicit(&texts)?;
    for (name, text) in &mut texts {
        if let Some(resolved) = providers.resolve(name, text, lookup)? {
            *text = resolved;
        }
    }

    if java.checks_revocation() {
        texts.insert(RevocationConfig::FETCH_KEY.to_owned(), "true".to_owned());
    }

    let get = |name| texts.get(name).map(|text| text.trim()).filter(|text| !text.is_empty());
    let protocol = get("security.protocol").unwrap_or_default().to_uppercase();
    if !protocol.starts_with("SASL_") {
        return Ok(texts);
    }

    let mechanism = get("sasl.mechanism").unwrap_or("GSSAPI").to_owned();
    let mut modules = get("sasl.jaas.config").map(str::to_owned);
    if modules.is_none()
        && let Some(path) = java.jaas_file()
    {
        let file_error = |error| {
            ConfigError::rule_violation(format!("JAAS file {path} (set in KAFKA_OPTS): {error}"))
        };
        let module = jaas_file::find_client_login_module(path, &java, lookup, &mechanism)
            .map_err(file_error)?;
        let resolved = providers.resolve(path, &module, lookup)?;
        modules = Some(resolved.unwrap_or(module));
    }

    if let Some(modules) = modules {
        // Apply Kafka's default mechanism, GSSAPI, only with a Kerberos login module. With any other module, an error
        // about the missing `sasl.mechanism` is more helpful than a failed GSSAPI login.
        if modules.contains("Krb5LoginModule") {
            texts.insert("sasl.mechanism".to_owned(), mechanism);
        }
        texts.insert("sasl.jaas.config".to_owned(), modules);
    }

    Ok(texts)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct FakeLookup(&'static str);

    impl Lookup for FakeLookup {
        fn env(&self, name: &str) -> Option<String> {
            let vars = [("KAFKA_OPTS", self.0), ("WORD", "hush")];
            vars.iter().find(|(vars, _)| *vars == name).map(|(_, text)| (*text).to_owned())
        }

        fn file(&self, _: &str) -> Result<String, String> {
            Ok("KafkaServer { a.PlainLoginModule required; };\r\nKafkaClient { a.Krb5LoginModule required;\r\n\
                a.PlainLoginModule required password=\"${word}\"; };"
                .to_owned())
        }
    }

    fn resolved_value(options: &'static str, settings: &str, key: &str) -> String {
        let pairs = settings.split(',').filter_map(|pair| pair.split_once('='));
        let texts = pairs.map(|(name, text)| (name.to_owned(), text.to_owned())).collect();
        match resolve_client_settings(texts, &FakeLookup(options)) {
            Ok(mut texts) => texts.remove(key).unwrap_or_default(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn login_module_falls_back_to_the_jaas_file() {
        let file = "-Djava.security.auth.login.config=/j -Dword=hush";
        let (sasl, jaas) = ("security.protocol=SASL_PLAINTEXT", "sasl.jaas.config");
        let jaas_config_with = |extra: &str| resolved_value(file, &format!("{sasl},{extra}"), jaas);
        assert_eq!(
            jaas_config_with("sasl.mechanism=PLAIN"),
            "a.PlainLoginModule required password=\"hush\";"
        );
        assert_eq!(jaas_config_with("sasl.jaas.config=own ${env:WORD}"), "own hush");
        assert!(
            jaas_config_with("sasl.mechanism=SCRAM-SHA-256")
                .contains("no login module for SCRAM-SHA-256")
        );
        assert_eq!(resolved_value(file, sasl, "sasl.mechanism"), "GSSAPI");
        assert_eq!(resolved_value(file, "", jaas), "");
    }

    #[test]
    fn java_check_revocation_option_enables_crl_fetching() {
        let option = "-Dcom.sun.net.ssl.checkRevocation=true";
        assert_eq!(
            resolved_value(option, "security.protocol=SSL", RevocationConfig::FETCH_KEY),
            "true"
        );
        assert_eq!(resolved_value(option, "security.protocol=PLAINTEXT", ""), "");
    }
}
