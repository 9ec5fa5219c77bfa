//! Maps TLS distinguished names and Kerberos principals to Kafka principals, using rules from the broker configuration.

mod java_regex;
mod kerberos;
mod tls;

pub use kerberos::KerberosRules;
pub use tls::TlsNameRules;

/// A mapping rule is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid rule `{rule}`: {why}")]
pub struct InvalidRule {
    /// The invalid rule, or the rest of the rule list starting with it.
    pub rule: String,
    /// The reason the rule is invalid.
    pub why: String,
}

impl InvalidRule {
    fn new(rule: &str, reason: impl Into<String>) -> Self {
        Self { rule: rule.to_owned(), why: reason.into() }
    }
}

/// No rule maps the name to a principal, so authentication fails.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no rule maps `{name}` to a principal: add a rule to `{key}`, or append `DEFAULT`")]
pub struct NoRule {
    /// The name that could not be mapped.
    pub name: String,
    /// The config key that holds the rules.
    pub key: &'static str,
}

/// The case conversion applied to a mapped name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Case {
    Unchanged,
    Lower,
    Upper,
}

impl Case {
    /// Parses a rule's optional `L` or `U` suffix.
    fn from_suffix(suffix: Option<&str>) -> Self {
        match suffix {
            Some("L") => Self::Lower,
            Some("U") => Self::Upper,
            _ => Self::Unchanged,
        }
    }

    fn apply(self, text: String) -> String {
        match self {
            Self::Unchanged => text,
            Self::Lower => text.to_lowercase(),
            Self::Upper => text.to_uppercase(),
        }
    }
}
