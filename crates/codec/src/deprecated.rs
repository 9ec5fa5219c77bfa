//! Deprecated names from earlier releases, kept so that existing programs still compile.

use bytes::Bytes;

use crate::{EncodeError, InlineVec, Message, encode_with_prefix};

/// Deprecated alias of [`InlineVec`].
#[deprecated(since = "0.1.2", note = "renamed to `InlineVec`")]
#[doc(hidden)]
pub type Few<T> = InlineVec<T>;

/// Deprecated alias of [`encode_with_prefix`].
#[deprecated(since = "0.1.2", note = "renamed to `encode_with_prefix`")]
pub fn encode_led<M: Message>(
    prefix: i16,
    message: &M,
    version: i16,
) -> Result<Bytes, EncodeError> {
    encode_with_prefix(prefix, message, version)
}
