//! The API's errors and their codes.

use ottla_serdes::{SchemaError, TooComplex};
use serde_json::json;

/// Messages quote names from requests, and are cut at this length.
const MESSAGE_BYTES_MAX: usize = 16 << 10;

pub(crate) mod code {
    pub(crate) const BAD_REQUEST: u32 = 400;
    pub(crate) const PATH_NOT_FOUND: u32 = 404;
    pub(crate) const METHOD_NOT_ALLOWED: u32 = 405;
    pub(crate) const DENIED: u32 = 40301;
    pub(crate) const SUBJECT_NOT_FOUND: u32 = 40401;
    pub(crate) const VERSION_NOT_FOUND: u32 = 40402;
    pub(crate) const SCHEMA_NOT_FOUND: u32 = 40403;
    pub(crate) const SUBJECT_SOFT_DELETED: u32 = 40404;
    pub(crate) const SUBJECT_NOT_SOFT_DELETED: u32 = 40405;
    pub(crate) const VERSION_SOFT_DELETED: u32 = 40406;
    pub(crate) const VERSION_NOT_SOFT_DELETED: u32 = 40407;
    pub(crate) const CONFIG_NOT_FOUND: u32 = 40408;
    pub(crate) const MODE_NOT_FOUND: u32 = 40409;
    pub(crate) const INCOMPATIBLE: u32 = 40901;
    pub(crate) const INVALID_SCHEMA: u32 = 42201;
    pub(crate) const INVALID_VERSION: u32 = 42202;
    pub(crate) const INVALID_CONFIG: u32 = 42203;
    pub(crate) const INVALID_MODE: u32 = 42204;
    pub(crate) const NOT_PERMITTED: u32 = 42205;
    pub(crate) const REFERENCED: u32 = 42206;
    pub(crate) const INVALID_SUBJECT: u32 = 42208;
    pub(crate) const TOO_LARGE: u32 = 42209;
    pub(crate) const INVALID_RULE_SET: u32 = 42210;
    pub(crate) const CONTEXT_NOT_EMPTY: u32 = 42211;
}

/// An error response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct ApiError {
    code: u32,
    message: String,
}

impl ApiError {
    /// An error with one of Confluent's codes, such as 40401, or with a plain HTTP status.
    pub fn new(code: u32, message: impl Into<String>) -> Self {
        let mut message = message.into();
        if message.len() > MESSAGE_BYTES_MAX {
            message.truncate(message.floor_char_boundary(MESSAGE_BYTES_MAX));
            message.push_str("...");
        }

        Self { code, message }
    }

    /// The `error_code` of the response.
    pub fn code(&self) -> u32 {
        self.code
    }

    /// The HTTP status: the first three digits of the code.
    pub fn status(&self) -> u16 {
        let mut status = self.code;
        while status > 999 {
            status /= 10;
        }

        u16::try_from(status).unwrap_or(500)
    }

    /// The JSON body of the response.
    pub fn body(&self) -> String {
        json!({"error_code": self.code, "message": self.message}).to_string()
    }

    pub(crate) fn subject_not_found(subject: &str) -> Self {
        // Some clients match this wording.
        Self::new(code::SUBJECT_NOT_FOUND, format!("Subject '{subject}' not found."))
    }
}

impl From<SchemaError> for ApiError {
    fn from(error: SchemaError) -> Self {
        match error {
            SchemaError::TooLarge(message) => Self::new(code::TOO_LARGE, message),
            other => Self::new(code::INVALID_SCHEMA, format!("invalid schema: {other}")),
        }
    }
}

impl From<TooComplex> for ApiError {
    fn from(error: TooComplex) -> Self {
        let advice = "simplify them, delete old versions, or use a level that is not transitive";
        Self::new(code::TOO_LARGE, format!("{error}; {advice}"))
    }
}

/// Shorthand for returning an error.
pub(crate) fn fail<T>(code: u32, message: impl Into<String>) -> Result<T, ApiError> {
    Err(ApiError::new(code, message))
}
