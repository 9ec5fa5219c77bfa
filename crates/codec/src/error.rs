//! Decoding and encoding errors.

/// An error while decoding received bytes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("field {field}: {kind}")]
pub struct DecodeError {
    /// Name of the field that was being read, as the schema spells it.
    pub field: &'static str,
    /// The kind of the error.
    pub kind: DecodeErrorKind,
}

/// The kind of a decoding error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeErrorKind {
    /// The input ended inside the field.
    #[error("needs {needed} bytes, but only {remaining} remain")]
    Truncated {
        /// The number of bytes the field needs.
        needed: usize,
        /// The number of bytes remaining.
        remaining: usize,
    },
    /// A length or count is negative and the field is not nullable.
    #[error("negative length {0}")]
    NegativeLength(i64),
    /// A length or count exceeds its limit.
    #[error("length {len} is above the limit of {limit}")]
    TooLong {
        /// The length declared in the input.
        len: usize,
        /// The maximum accepted length.
        limit: usize,
    },
    /// The field is null, but not nullable in this version.
    #[error("null is not allowed")]
    UnexpectedNull,
    /// A variable-length integer has too many bytes.
    #[error("variable-length integer is too long")]
    VarintTooLong,
    /// A string is not UTF-8. [`Reader`](crate::Reader) never returns this, since it replaces invalid bytes.
    #[error("not valid UTF-8")]
    InvalidUtf8,
    /// Tags of a tagged section are not in ascending order, or one is repeated.
    #[error("tag {0} is out of order")]
    TagOrder(u32),
    /// The value is outside the range that the field allows.
    #[error("invalid value {0}")]
    InvalidValue(i64),
    /// Bytes remain after decoding a tagged field, or a message that must fill its input.
    #[error("{0} bytes left over")]
    TrailingBytes(usize),
    /// The message does not exist in this version.
    #[error("version {0} is not supported")]
    UnsupportedVersion(i16),
    /// Decoding would exceed the reader's memory budget.
    #[error("decoding would exceed the memory budget")]
    BudgetExhausted,
}

/// An error while encoding a value in the requested version.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum EncodeError {
    /// The message does not exist in this version.
    #[error("{message}: version {version} is not supported")]
    UnsupportedVersion {
        /// Name of the message.
        message: &'static str,
        /// The requested version.
        version: i16,
    },
    /// A field has a non-default value, but does not exist in the requested version.
    #[error("field {field} is set but does not exist in version {version}")]
    FieldNotInVersion {
        /// Name of the field.
        field: &'static str,
        /// The requested version.
        version: i16,
    },
    /// A field is null, but not nullable in this version.
    #[error("field {field} may not be null in version {version}")]
    NullNotAllowed {
        /// Name of the field.
        field: &'static str,
        /// The requested version.
        version: i16,
    },
    /// A string or array is too long for its length prefix.
    #[error("field {field} is too long to encode (length {len})")]
    TooLong {
        /// Name of the field.
        field: &'static str,
        /// The actual length.
        len: usize,
    },
}
