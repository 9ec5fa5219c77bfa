//! Applies `-X` or `ottla profile set` on top of other client configs.
//!
//! Several keys can configure the same thing, and the client prefers one of them. An override therefore also removes
//! its alternatives.

use super::{Properties, librdkafka};

/// Each key on the left replaces the keys on the right.
const REPLACED_KEYS: &[(&[&str], &[&str])] = &[
    (&["ssl.ca.location"], &["ssl.ca.pem"]),
    (&["ssl.ca.pem"], &["ssl.ca.location"]),
    (&["ssl.key.location"], &["ssl.key.pem"]),
    (&["ssl.key.pem"], &["ssl.key.location"]),
    (&["ssl.certificate.location"], &["ssl.certificate.pem"]),
    (&["ssl.certificate.pem"], &["ssl.certificate.location"]),
    (&["ssl.truststore.location"], &["ssl.truststore.certificates"]),
    (&["ssl.truststore.certificates"], &["ssl.truststore.location", "ssl.truststore.password"]),
    (&["ssl.keystore.location"], PEM_IDENTITY),
    (PEM_IDENTITY, &["ssl.keystore.location", "ssl.keystore.password"]),
    (&[ASSERTION_ISSUER, ASSERTION_KEY], &[ASSERTION_FILE]),
    (&[CLIENT_SECRET], &[ASSERTION_FILE, ASSERTION_ISSUER]),
    (&["default.api.timeout.ms"], &["max.block.ms"]),
];

const PEM_IDENTITY: &[&str] = &["ssl.keystore.key", "ssl.keystore.certificate.chain"];
const CLIENT_SECRET: &str = "sasl.oauthbearer.client.credentials.client.secret";
const ASSERTION_FILE: &str = "sasl.oauthbearer.assertion.file";
const ASSERTION_ISSUER: &str = "sasl.oauthbearer.assertion.claim.iss";
const ASSERTION_KEY: &str = "sasl.oauthbearer.assertion.private.key.file";

/// Adds `overrides`, whose keys are not aliases, and removes the configs that would take precedence over them.
pub(crate) fn override_with(properties: &mut Properties, overrides: Properties) {
    librdkafka::remove_overridden(properties, &overrides);
    // A profile that was edited by hand may have aliases.
    properties.retain(|key, _| !overrides.contains_key(librdkafka::java_name(key)));
    for (keys, replaced) in REPLACED_KEYS {
        if keys.iter().any(|key| overrides.contains_key(*key)) {
            properties.retain(|key, _| !replaced.contains(&key.as_str()));
        }
    }
    properties.extend(overrides);
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The keys that remain when the keys `overrides` are applied to the keys `base`.
    fn remaining(base: &str, overrides: &str) -> String {
        let parse =
            |keys: &str| keys.split(' ').map(|key| (key.to_owned(), String::new())).collect();
        let mut properties: Properties = parse(base);
        override_with(&mut properties, parse(overrides));
        librdkafka::remove_shadowed(&mut properties);
        Vec::from_iter(properties.into_keys()).join(" ")
    }

    #[test]
    fn override_wins_over_every_other_form_of_a_credential() {
        let trust = [
            "ssl.ca.location",
            "ssl.ca.pem",
            "ssl.truststore.certificates",
            "ssl.truststore.location ssl.truststore.password",
        ];
        let identity = [
            "ssl.certificate.location ssl.key.location",
            "ssl.certificate.pem ssl.key.pem",
            "ssl.keystore.certificate.chain ssl.keystore.key",
            "ssl.keystore.location ssl.keystore.password",
        ];
        for forms in [&trust[..], &identity, &["sasl.jaas.config", "sasl.password sasl.username"]] {
            for base in forms {
                for overrides in forms {
                    assert_eq!(remaining(base, overrides), *overrides, "over {base}");
                }
            }
        }
    }

    #[test]
    fn override_removes_only_its_alternatives() {
        for (base, key, expected) in [
            ("max.block.ms", "default.api.timeout.ms", "default.api.timeout.ms"),
            ("metadata.broker.list acks", "bootstrap.servers", "acks bootstrap.servers"),
            (ASSERTION_FILE, ASSERTION_ISSUER, ASSERTION_ISSUER),
            (ASSERTION_FILE, CLIENT_SECRET, CLIENT_SECRET),
            (
                "ssl.certificate.location ssl.key.location",
                "ssl.key.pem",
                "ssl.certificate.location ssl.key.pem",
            ),
        ] {
            assert_eq!(remaining(base, key), expected);
        }
    }
}
