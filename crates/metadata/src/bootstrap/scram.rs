//! SCRAM credentials in the bootstrap records: the `--add-scram` option of `kafka-storage format`.
//!
//! The argument is `MECHANISM=[name=...,password=...]`, or has base64 `salt` and `saltedpassword` instead of the
//! password. With a password, `salt` and `iterations` are optional. Source: Kafka's `ScramParser`.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::alphabet::STANDARD;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use ottla_types::Secret;

use super::Bootstrap;
use crate::image::{ScramCredential, ScramMechanism};
use crate::record::Record;

/// As lenient as Java's base64 decoder.
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

/// Why an `--add-scram` argument is rejected. The messages match those of Kafka's tool, but omit any part of the
/// argument that may belong to a password.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum ScramArgumentError {
    /// The initial metadata version does not support SCRAM.
    #[error("SCRAM is only supported in metadata.version 3.5-IV2 or later.")]
    OldVersion,
    /// There is no equals sign after the mechanism.
    #[error("Failed to find equals sign in SCRAM argument")]
    NoEqualsSign,
    /// The mechanism is unknown.
    #[error(
        "The add-scram mechanism is not supported. Supported mechanisms are SCRAM-SHA-256 and SCRAM-SHA-512."
    )]
    Mechanism,
    /// The configuration does not begin with a bracket.
    #[error("Expected configuration string to start with [")]
    Start,
    /// The configuration does not end with a bracket.
    #[error("Expected configuration string to end with ]")]
    End,
    /// A component of the configuration is not `name=value`.
    #[error("No equals sign found in SCRAM component; values cannot contain commas")]
    Component,
    /// A required component is missing.
    #[error("You must supply {0} to add-scram")]
    Missing(&'static str),
    /// The salt is not base64.
    #[error("Failed to decode given salt: invalid base64")]
    Salt,
    /// The salted password is not base64.
    #[error("Failed to decode given saltedPassword: invalid base64")]
    SaltedPassword,
    /// The iteration count is not a number.
    #[error("Failed to parse iterations count: {0}")]
    Iterations(String),
    /// The iteration count is out of range.
    #[error("The 'iterations' value must be {0} for add-scram using {name}", name = .1.name())]
    IterationsRange(&'static str, ScramMechanism),
    /// The configuration has unknown components.
    #[error(
        "Unknown SCRAM configurations: valid keys are name, salt, iterations, password and saltedpassword, and \
         values cannot contain commas"
    )]
    Unknown,
    /// The password is empty.
    #[error("The password for add-scram is empty")]
    Empty,
}

impl Bootstrap {
    /// Adds the user from an `--add-scram` argument. `salt` must be random; it is used if the argument has a password
    /// but no salt.
    pub fn add_scram(&mut self, argument: &str, salt: [u8; 16]) -> Result<(), ScramArgumentError> {
        if !self.metadata_version().supports_scram() {
            return Err(ScramArgumentError::OldVersion);
        }
        self.push(parse(argument, salt)?);
        Ok(())
    }
}

/// Parses one `--add-scram` argument. `default_salt` is used if the argument has no salt.
fn parse(argument: &str, default_salt: [u8; 16]) -> Result<Record, ScramArgumentError> {
    use ScramArgumentError as E;
    let (mechanism, config) = argument.trim().split_once('=').ok_or(E::NoEqualsSign)?;
    let mechanism = ScramMechanism::from_name(mechanism).ok_or(E::Mechanism)?;
    let config = config.strip_prefix('[').ok_or(E::Start)?;
    let mut parts = parse_components(config.strip_suffix(']').ok_or(E::End)?)?;

    let name = parts.remove("name").ok_or(E::Missing("'name'"))?;
    let given_salt = parts.remove("salt").map(|text| BASE64.decode(text).map_err(|_| E::Salt));
    let given_salt = given_salt.transpose()?;
    let iterations = match parts.remove("iterations") {
        None => ScramMechanism::MIN_ITERATIONS,
        Some(text) => text.parse().map_err(|_| E::Iterations(text.to_owned()))?,
    };
    let password = parts.remove("password");
    let given_salted = parts.remove("saltedpassword");

    if password.is_none() && given_salted.is_none() {
        return Err(E::Missing("one of 'password' or 'saltedpassword'"));
    }
    if password.is_none() && given_salt.is_none() {
        return Err(E::Missing("'salt' with 'saltedpassword'"));
    }
    if !parts.is_empty() {
        return Err(E::Unknown);
    }
    if iterations < ScramMechanism::MIN_ITERATIONS {
        return Err(E::IterationsRange(">= 4096", mechanism));
    }
    if iterations > ScramMechanism::MAX_ITERATIONS {
        return Err(E::IterationsRange("<= 16384", mechanism));
    }

    let salt = given_salt.map_or_else(|| Bytes::copy_from_slice(&default_salt), Bytes::from);
    let salted = match password {
        Some("") => return Err(E::Empty),
        // A password takes precedence over a salted password.
        Some(password) => {
            mechanism.salted_password(&Secret::from(password), &salt, iterations.unsigned_abs())
        }
        None => {
            let decoded = BASE64.decode(given_salted.unwrap_or_default());
            Bytes::from(decoded.map_err(|_| E::SaltedPassword)?)
        }
    };
    if salted.is_empty() {
        return Err(E::Empty);
    }

    let credential = ScramCredential::new(mechanism, salt, &salted, iterations);
    Ok(Record::new(credential.to_record(mechanism, name)))
}

/// Parses the components of a configuration by name; the last duplicate wins.
fn parse_components(config: &str) -> Result<BTreeMap<&str, &str>, ScramArgumentError> {
    // As in Java, trailing empty components are ignored.
    let parts = config.trim_end_matches(',').split(',');
    let pairs = parts.map(|part| {
        let (name, value) = part.split_once('=').ok_or(ScramArgumentError::Component)?;
        let unquoted = value.strip_prefix('"').and_then(|value| value.strip_suffix('"'));
        Ok((name, unquoted.unwrap_or(value)))
    });
    pairs.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::MetadataRecord;
    use crate::features::MetadataVersion;
    use crate::generated::UserScramCredentialRecord;

    const SALT: [u8; 16] = [7; 16];

    fn record_for_argument(
        argument: &str,
    ) -> Result<UserScramCredentialRecord, ScramArgumentError> {
        let mut bootstrap = Bootstrap::new(None, &BTreeMap::new(), false).unwrap();
        bootstrap.add_scram(argument, SALT)?;
        let last = bootstrap.records().pop().unwrap();
        let MetadataRecord::UserScramCredential(record) = last.message() else {
            panic!("{last:?}")
        };
        Ok(UserScramCredentialRecord::clone(record))
    }

    /// The expected keys were written by Kafka 4.3.1.
    #[test]
    fn accepts_salted_password() {
        let argument =
            r#"SCRAM-SHA-512=[name=alice,iterations=8192,salt="N3E=",saltedpassword="YCE="]"#;
        let record = record_for_argument(argument).unwrap();
        assert_eq!((record.name.as_str(), record.mechanism, record.iterations), ("alice", 2, 8192));
        assert_eq!(&record.salt[..], b"7q");
        assert_eq!(&record.stored_key[..4], [113, 118, 0xa3, 73]);
        assert_eq!(&record.server_key[..4], [76, 97, 124, 14]);
        assert_eq!(
            record_for_argument(&argument.replace('"', "").replace("N3E=", "N3E")).unwrap(),
            record
        );
    }

    #[test]
    fn salts_plain_password() {
        let record =
            record_for_argument(" SCRAM-SHA-256=[name=alice,password=alice-secret] ").unwrap();
        assert_eq!((record.mechanism, record.iterations), (1, 4096));
        assert_eq!(&record.salt[..], SALT);
        // A salt that Kafka 4.3.1 generated, and the first bytes of the keys that it wrote.
        let salt = "MTd3YjA4MjJwb3ZtNGE1aGlwemhleWJpbnI=";
        let record = record_for_argument(&format!(
            "SCRAM-SHA-256=[name=alice,salt={salt},password=alice-secret,]"
        ));
        let record = record.unwrap();
        assert_eq!(&record.stored_key[..4], [115, 0xfd, 0xb5, 127]);
        assert_eq!(&record.server_key[..4], [0xcf, 0xd4, 104, 0xae]);
    }

    #[test]
    fn errors_give_the_reason_and_hide_the_password() {
        for (argument, expected) in [
            ("hunter2", "Failed to find equals sign"),
            ("SCRAM-MD5=[name=a,password=hunter2]", "mechanism is not supported"),
            ("SCRAM-SHA-256=name=a,password=hunter2]", "to start with ["),
            ("SCRAM-SHA-256=[name=a,password=hunter2", "to end with ]"),
            ("SCRAM-SHA-256=[]", "No equals sign"),
            ("SCRAM-SHA-256=[name=a,password=x,hunter2]", "No equals sign"),
            ("SCRAM-SHA-256=[name=a,password=x,hunter2=]", "Unknown SCRAM configurations"),
            ("SCRAM-SHA-256=[password=hunter2]", "supply 'name' to"),
            ("SCRAM-SHA-256=[name=a]", "one of 'password' or 'saltedpassword'"),
            ("SCRAM-SHA-256=[name=a,saltedpassword=hunter2]", "'salt' with 'saltedpassword'"),
            ("SCRAM-SHA-256=[name=a,salt=%,password=hunter2]", "Failed to decode given salt"),
            ("SCRAM-SHA-256=[name=a,salt=N3E=,saltedpassword=hunter2%]", "given saltedPassword"),
            ("SCRAM-SHA-256=[name=a,iterations=x,password=hunter2]", "iterations count: x"),
            ("SCRAM-SHA-256=[name=a,iterations=5,password=hunter2]", "must be >= 4096"),
            ("SCRAM-SHA-512=[name=a,iterations=16385,password=hunter2]", "must be <= 16384"),
            ("SCRAM-SHA-512=[name=a,password=]", "is empty"),
        ] {
            let text = record_for_argument(argument).unwrap_err().to_string();
            assert!(text.contains(expected) && !text.contains("hunter2"), "{argument}: {text}");
        }
        let old = MetadataVersion::parse("3.4");
        let mut bootstrap = Bootstrap::new(old, &BTreeMap::new(), false).unwrap();
        assert_eq!(bootstrap.add_scram("", SALT), Err(ScramArgumentError::OldVersion));
    }
}
