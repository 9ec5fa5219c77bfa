//! The error for a part of a request, with details for the client.

use std::borrow::Cow;

use ottla_types::{ErrorCode, InvalidTopicName, Offset};

/// The error for one partition, topic or resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refusal {
    /// Kafka's error code.
    pub code: ErrorCode,
    /// Message for the client, if it adds to the error code.
    text: Option<Cow<'static, str>>,
    /// The log start offset, if the response includes it with the error.
    pub log_start_offset: Option<Offset>,
    /// Invalid records of a batch: index in the batch and reason.
    pub record_errors: Vec<(i32, String)>,
}

impl Refusal {
    /// An error without a message.
    pub const fn new(code: ErrorCode) -> Self {
        Self { code, text: None, log_start_offset: None, record_errors: Vec::new() }
    }

    /// An error with a fixed message.
    pub const fn with_text(code: ErrorCode, text: &'static str) -> Self {
        let text = Some(Cow::Borrowed(text));
        Self { code, text, log_start_offset: None, record_errors: Vec::new() }
    }

    /// An error with a formatted message.
    pub fn with_string(code: ErrorCode, text: String) -> Self {
        Self { text: Some(Cow::Owned(text)), ..Self::new(code) }
    }

    /// The error for an invalid topic name.
    pub fn invalid_topic(name: &str, why: &InvalidTopicName) -> Self {
        Self::with_string(ErrorCode::InvalidTopicException, why.message(name))
    }

    /// The message for the client, if there is one.
    pub fn text(&self) -> Option<&str> {
        self.text.as_deref()
    }
}

impl From<ErrorCode> for Refusal {
    fn from(code: ErrorCode) -> Self {
        Self::new(code)
    }
}
