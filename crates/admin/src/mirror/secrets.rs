//! Decides how the secrets for a source reach the brokers.

use ottla_auth::JaasModule;
use ottla_config::{MirrorConfig, RawConfigs};

use crate::Failure;

/// Where the brokers get the secrets of a client config file from.
#[derive(Clone, Debug, Default)]
pub enum SecretStorage {
    /// The file must have only references to files on the brokers.
    #[default]
    References,
    /// From a copy of the file at this path on each broker.
    File(String),
    /// From the metadata log.
    Metadata,
    /// The definition is only validated, so a placeholder takes the place of each secret.
    Nowhere,
}

/// The client configs to store in a mirror's definition. `configs` has unresolved references, and `file_keys` are the
/// keys that the file has under these names.
pub fn prepare_client_configs(
    mut configs: RawConfigs,
    file_keys: &[String],
    storage: &SecretStorage,
) -> Result<RawConfigs, Failure> {
    configs.retain(|key, _| MirrorConfig::is_client_config(key));

    for (key, value) in configs.iter_mut().filter(|(key, value)| has_literal_secret(key, value)) {
        match storage {
            SecretStorage::Metadata => {}
            SecretStorage::Nowhere => *value = format!("${{file:/placeholder:{key}}}"),
            SecretStorage::File(path) if file_keys.contains(key) && !value.contains("${") => {
                *value = format!("${{file:{path}:{key}}}")
            }
            SecretStorage::File(_) => {
                let message = format!(
                    "--secrets-file needs the key {key} in the file, with its value in Java's syntax and without references"
                );
                return Err(Failure::usage(message));
            }
            SecretStorage::References => {
                return Err(Failure::usage(format!("{key} of --source-config contains a secret")).with_hint(
                    "Copy the file to ottla.mirror.secrets.dir on every broker, and pass its path there with --secrets-file. \
                     Or pass --store-secrets, which keeps the secret unencrypted in every node's metadata log.",
                ));
            }
        }
    }
    Ok(configs)
}

fn has_literal_secret(key: &str, value: &str) -> bool {
    let is_reference = |text: &str| text.trim().starts_with("${") && text.trim().ends_with('}');
    let names_secret = |name: &str| {
        let name = name.to_ascii_lowercase();
        ["password", "secret", "passphrase", "sessiontoken", ".key"]
            .iter()
            .any(|word| name.ends_with(word))
            || name.contains("secretaccesskey")
    };

    if key != "sasl.jaas.config" || is_reference(value) {
        return names_secret(key) && !value.is_empty() && !is_reference(value);
    }

    // What cannot be parsed may contain anything.
    let Ok(modules) = JaasModule::parse_all(value) else { return true };
    modules
        .iter()
        .flat_map(JaasModule::options)
        .any(|(name, value)| names_secret(name) && !is_reference(value.expose()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_literal_passwords_and_keys_are_secrets() {
        for (key, value, is_secret) in [
            ("sasl.jaas.config", r#"M required username="a" password="b";"#, true),
            ("sasl.jaas.config", r#"M required username="${file:/s/a:u}" password="b";"#, true),
            ("sasl.jaas.config", r#"M required username="a" password="${file:/s/a:p}";"#, false),
            ("sasl.jaas.config", r#"M required awsAccessKeyId="a" awsSecretAccessKey="b";"#, true),
            ("sasl.jaas.config", r#"M required useKeyTab=true keyTab="/s/k";"#, false),
            ("sasl.jaas.config", "${file:/s/a:sasl.jaas.config}", false),
            ("sasl.jaas.config", "password", true),
            ("ssl.keystore.key", "-----BEGIN", true),
            ("ssl.key.password", "${file:/s/a:p}", false),
            ("ssl.truststore.certificates", "-----BEGIN", false),
            ("sasl.oauthbearer.client.credentials.client.secret", "b", true),
        ] {
            assert_eq!(has_literal_secret(key, value), is_secret, "{key}={value}");
        }
    }
}
