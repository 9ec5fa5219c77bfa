//! The errors of parsing, comparing and validating.

/// Why a text is not a usable schema.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SchemaError {
    /// The text is invalid. The message says where and why.
    #[error("{0}")]
    Invalid(String),
    /// The text or its imports exceed a [limit](crate::limits). The message names it.
    #[error("{0}")]
    TooLarge(String),
}

/// An operation needs more steps than its [`Budget`](crate::Budget) has, or nests too deeply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the schemas are too complex to check within the limit on work")]
#[non_exhaustive]
pub struct TooComplex;

/// Why a payload is not accepted. No message quotes a value from the payload.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum PayloadError {
    /// The payload does not match its schema. The message names the field and the rule.
    #[error("{0}")]
    Invalid(String),
    /// Validation was abandoned.
    #[error("the payload is too complex to validate within the limit on work")]
    TooComplex,
}

impl From<TooComplex> for PayloadError {
    fn from(_: TooComplex) -> Self {
        Self::TooComplex
    }
}
