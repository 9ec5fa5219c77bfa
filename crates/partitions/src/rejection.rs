//! The error for a part of a request, with details for the client.

use std::borrow::Cow;

use ottla_types::{ErrorCode, InvalidTopicName, Offset};

/// The error for one partition, topic or resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rejection {
    /// Kafka's error code.
    pub code: ErrorCode,
    /// Message for the client; `None` if the error code says enough.
    message: Option<Cow<'static, str>>,
    /// The log start offset, if the response includes it with the error.
    pub log_start_offset: Option<Offset>,
    /// Invalid records of a batch: index in the batch and reason.
    pub record_errors: Vec<(i32, String)>,
}

impl Rejection {
    /// An error without a message.
    pub const fn new(code: ErrorCode) -> Self {
        Self { code, message: None, log_start_offset: None, record_errors: Vec::new() }
    }

    /// An error with a fixed message.
    pub const fn with_static_message(code: ErrorCode, message: &'static str) -> Self {
        let message = Some(Cow::Borrowed(message));
        Self { code, message, log_start_offset: None, record_errors: Vec::new() }
    }

    /// An error with a formatted message.
    pub fn with_message(code: ErrorCode, message: String) -> Self {
        Self { message: Some(Cow::Owned(message)), ..Self::new(code) }
    }

    /// The error for an invalid topic name.
    pub fn invalid_topic(name: &str, reason: &InvalidTopicName) -> Self {
        Self::with_message(ErrorCode::InvalidTopicException, reason.message(name))
    }

    /// The message for the client, if there is one.
    pub fn message(&self) -> Option<&str> {
        self.message.as_deref()
    }
}

impl From<ErrorCode> for Rejection {
    fn from(code: ErrorCode) -> Self {
        Self::new(code)
    }
}
