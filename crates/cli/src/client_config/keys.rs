//! The client config keys that the commands support, and validation of a single entry.

use ottla_admin::Failure;
use ottla_admin::config_units::{describe_units, expand_units};
use ottla_client::{ClientOptions, HostPort, Settings};

use super::brokers::with_default_ports;
use super::{Properties, librdkafka};
use crate::spellings::equivalent_of_rpk_key;
use crate::units::parse_key_value;

/// All supported keys, with both Java's and librdkafka's names.
pub(crate) fn all() -> impl Iterator<Item = &'static str> {
    let general = Settings::keys().filter(|key| unsupported_reason(key).is_none());
    let listed = SECURITY_KEYS.split_whitespace().chain(REGISTRY_KEYS.split_whitespace());
    general.chain(listed).chain(librdkafka::keys())
}

/// Parses and validates `key=value` arguments.
pub(crate) fn parse_arguments(arguments: &[String]) -> Result<Properties, Failure> {
    let parse = |argument: &String| {
        let (key, value) = parse_key_value(argument)?;
        let (key, value) = normalize(&key, &value)?;
        if key == "bootstrap.servers" && !value.contains("${") {
            HostPort::parse_list(&with_default_ports(&value)).map_err(|error| error.to_string())?;
        }
        Ok((key, value))
    };
    let parsed: Result<_, String> = arguments.iter().map(parse).collect();
    parsed.map_err(|reason| {
        Failure::usage(reason).with_hint("`ottla profile keys` lists the client configs.")
    })
}

/// Validates an entry, replacing aliases and units. The error says why this client cannot apply the entry.
pub(super) fn normalize(key: &str, value: &str) -> Result<(String, String), String> {
    let key = librdkafka::java_name(key);
    if let Some(reason) = unsupported_reason(key) {
        return Err(format!("{key} is not supported: {reason}"));
    }

    // The client rejects a misspelt CRL key, which must not be reduced to a warning.
    let is_passed_on = key.starts_with("config.providers")
        || key.contains("ottla.ssl.")
        || key.starts_with("ssl.crl.");
    if !is_passed_on && !all().any(|known| known == key) {
        return Err(describe_unknown(key));
    }

    // The client reads this key only for Amazon MSK, so it would ignore another handler without a warning.
    let is_msk_class = value.trim().starts_with("software.amazon.msk.auth.iam.");
    if key == "sasl.client.callback.handler.class" && !is_msk_class && !value.contains("${") {
        return Err(format!("{key} is supported only with the handlers of Amazon MSK"));
    }

    let value = expand_units(key, librdkafka::java_value(key, value)?);
    // References are resolved later, and security configs can only be validated together. Invalid brokers must
    // not be ignored, or the command would go to the default address.
    if !value.contains("${") && !["security.protocol", "bootstrap.servers"].contains(&key) {
        let entry = Properties::from([(key.to_owned(), value.clone())]);
        Settings::new(ClientOptions::new(Vec::new()), &entry).map_err(
            |error| match describe_units(key) {
                Some(units) if value.contains(char::is_alphabetic) => format!("{error}; {units}"),
                _ => error.to_string(),
            },
        )?;
    }

    Ok((key.to_owned(), value))
}

/// What may be displayed of a config's value; `None` for a secret.
pub(crate) fn displayed_value(key: &str, value: String) -> Option<String> {
    if is_secret(key) {
        return None;
    }

    // A password may contain any delimiter, so in a list of URLs everything up to the last user info is masked.
    match value.rsplit_once('@') {
        Some((_, rest)) if key.split('.').next_back() == Some("url") => {
            let scheme = ["https://", "http://"].into_iter().find(|it| value.starts_with(it));
            Some(format!("{}***@{rest}", scheme.unwrap_or_default()))
        }
        _ => Some(value),
    }
}

fn is_secret(key: &str) -> bool {
    let suffixes = [
        "password",
        "secret",
        "passphrase",
        "jaas.config",
        "keystore.key",
        "key.pem",
        "user.info",
        "auth.token",
    ];
    suffixes.iter().any(|suffix| key.ends_with(suffix)) || !all().any(|known| known == key)
}

/// Taking these keys from an application's file would take over its partitions or fence it.
fn unsupported_reason(key: &str) -> Option<&'static str> {
    match key {
        "group.id" => Some("`ottla consume` joins a group only with --group"),
        "transactional.id" | "transaction.timeout.ms" => {
            Some("`ottla produce` does not use transactions")
        }
        _ => None,
    }
}

fn describe_unknown(key: &str) -> String {
    if let Some(equivalent) = equivalent_of_rpk_key(key) {
        return format!("{key} is not a supported client config: use {equivalent}");
    }

    // Anything else may be part of a password that has slipped onto its own line.
    let is_key_like = key.len() < 100
        && key.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'.' || byte == b'_');
    let similar = is_key_like.then(|| ottla_config::nearest(key, all())).flatten();
    match similar {
        Some(similar) => {
            format!("{key} is not a supported client config (did you mean {similar}?)")
        }
        None if is_key_like && (key.contains('.') || ["debug", "partitioner"].contains(&key)) => {
            format!("{key} is not a supported client config")
        }
        None => "the key is not a supported client config".to_owned(),
    }
}

/// The TLS, SASL and config provider keys that the client reads.
const SECURITY_KEYS: &str = "
    config.providers ottla.ssl.crl.fetch.enable ottla.ssl.crl.location
    sasl.client.callback.handler.class sasl.jaas.config sasl.kerberos.service.name sasl.mechanism
    sasl.login.callback.handler.class sasl.login.connect.timeout.ms sasl.login.read.timeout.ms
    sasl.login.refresh.buffer.seconds sasl.login.refresh.min.period.seconds sasl.login.refresh.window.factor
    sasl.login.refresh.window.jitter sasl.login.retry.backoff.max.ms sasl.login.retry.backoff.ms
    sasl.oauthbearer.assertion.algorithm sasl.oauthbearer.assertion.claim.aud
    sasl.oauthbearer.assertion.claim.exp.seconds sasl.oauthbearer.assertion.claim.iss
    sasl.oauthbearer.assertion.claim.jti.include sasl.oauthbearer.assertion.claim.nbf.seconds
    sasl.oauthbearer.assertion.claim.sub sasl.oauthbearer.assertion.file sasl.oauthbearer.assertion.private.key.file
    sasl.oauthbearer.assertion.private.key.passphrase sasl.oauthbearer.assertion.template.file
    sasl.oauthbearer.client.credentials.client.id sasl.oauthbearer.client.credentials.client.secret
    sasl.oauthbearer.header.urlencode sasl.oauthbearer.jwt.retriever.class sasl.oauthbearer.scope
    sasl.oauthbearer.token.endpoint.url
    ssl.cipher.suites ssl.enabled.protocols ssl.endpoint.identification.algorithm ssl.key.password
    ssl.keystore.certificate.chain ssl.keystore.key ssl.keystore.location ssl.keystore.password ssl.keystore.type
    ssl.truststore.certificates ssl.truststore.location ssl.truststore.password ssl.truststore.type";

/// The keys of Confluent's serializers that say how to reach the schema registry.
const REGISTRY_KEYS: &str = "
    basic.auth.credentials.source basic.auth.user.info bearer.auth.credentials.source bearer.auth.token
    schema.registry.basic.auth.user.info schema.registry.url
    schema.registry.ssl.ca.location schema.registry.ssl.certificate.location schema.registry.ssl.cipher.suites
    schema.registry.ssl.enabled.protocols schema.registry.ssl.endpoint.identification.algorithm
    schema.registry.ssl.key.location schema.registry.ssl.key.password schema.registry.ssl.keystore.certificate.chain
    schema.registry.ssl.keystore.key schema.registry.ssl.keystore.location schema.registry.ssl.keystore.password
    schema.registry.ssl.keystore.type schema.registry.ssl.truststore.certificates
    schema.registry.ssl.truststore.location schema.registry.ssl.truststore.password
    schema.registry.ssl.truststore.type";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_normalized_or_rejected_without_showing_secrets() {
        for (argument, expected) in [
            ("queue.buffering.max.ms=1s", "linger.ms=1000"),
            ("auto.offset.reset=smallest", "auto.offset.reset=earliest"),
            ("linger.ms=${env:LINGER}", "linger.ms=${env:LINGER}"),
            ("acks=2", "invalid value \"2\" for acks: expected 0, 1 or all"),
            (
                "sasl.pasword=hunter2",
                "sasl.pasword is not a supported client config (did you mean sasl.password?)",
            ),
            (
                "sasl.client.callback.handler.class=software.amazon.msk.auth.iam.IAMClientCallbackHandler",
                "sasl.client.callback.handler.class=software.amazon.msk.auth.iam.IAMClientCallbackHandler",
            ),
            (
                "sasl.client.callback.handler.class=com.example.Handler",
                "sasl.client.callback.handler.class is supported only with the handlers of Amazon MSK",
            ),
            ("hunter2=", "the key is not a supported client config"),
            ("brokers=a", "brokers is not a supported client config: use -b or bootstrap.servers"),
            (
                "pass=hunter2",
                "pass is not a supported client config: use sasl.password, with security.protocol and sasl.mechanism",
            ),
            ("hunter2", "expected key=value"),
            (
                "group.id=g",
                "group.id is not supported: `ottla consume` joins a group only with --group",
            ),
        ] {
            let actual = match parse_arguments(&[argument.to_owned()]) {
                Ok(parsed) => parsed.iter().map(|(key, value)| format!("{key}={value}")).collect(),
                Err(failure) => failure.message,
            };
            assert_eq!(actual, expected);
        }
    }

    #[test]
    fn user_info_in_urls_is_masked() {
        for (key, value, expected) in [
            ("schema.registry.url", "https://a,https://b", Some("https://a,https://b")),
            ("schema.registry.url", "https://ada:hush@a:8081", Some("https://***@a:8081")),
            ("schema.registry.url", "http://ada:h@/,sh@a,http://ada:hush@b", Some("http://***@b")),
            ("schema.registry.url", "ada:hu://sh@a", Some("***@a")),
            ("sasl.oauthbearer.token.endpoint.url", "https://ada:hush@a", Some("https://***@a")),
            ("client.id", "ada@a", Some("ada@a")),
            ("basic.auth.user.info", "ada:hush", None),
        ] {
            assert_eq!(displayed_value(key, value.to_owned()).as_deref(), expected);
        }
    }

    /// A key that is missing from the list would be dropped from users' files.
    #[test]
    fn every_security_key_in_the_client_is_listed() {
        let source = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join("../client/src");
        let mut has_tls_key = false;

        for file in
            ["security.rs", "security/tls.rs", "login.rs", "tokens.rs", "tokens/credentials.rs"]
        {
            let text = std::fs::read_to_string(source.join(file)).unwrap();
            let code = text.split("#[cfg(test)]").next().unwrap();
            let is_key = |word: &&str| {
                (word.starts_with("ssl.") || word.starts_with("sasl."))
                    && !word.ends_with('.')
                    && !word.contains(' ')
            };
            for key in code.split('"').filter(is_key) {
                assert!(all().any(|known| known == key), "{key} in {file}");
                has_tls_key |= key == "ssl.truststore.location";
            }
        }
        assert!(has_tls_key, "the TLS keys have moved to another file");
    }
}
