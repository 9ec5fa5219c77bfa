//! The interface of generated messages.

use bytes::Bytes;

use crate::{Counter, DecodeError, DecodeErrorKind, EncodeError, Parts, Reader, Sink, Writer};

/// A message defined by a Kafka schema. One struct covers all of its versions.
pub trait Message: Sized {
    /// Name in the schema, such as `FetchRequest`.
    const NAME: &'static str;
    /// Lowest and highest version that can be read and written.
    const VERSIONS: (i16, i16);

    /// Reads the message in `version`; fields that the version lacks get their defaults.
    fn decode(reader: &mut Reader, version: i16) -> Result<Self, DecodeError>;

    /// Writes the message in `version`.
    fn encode<S: Sink>(&self, version: i16, sink: &mut S) -> Result<(), EncodeError>;

    /// The response's `throttle_time_ms` field, if it has one.
    fn throttle_time_ms(&mut self) -> Option<&mut i32> {
        None
    }

    /// The number of bytes that [`Message::encode`] will write.
    fn encoded_len(&self, version: i16) -> Result<usize, EncodeError> {
        let mut counter = Counter::default();
        self.encode(version, &mut counter)?;
        Ok(counter.len())
    }
}

/// Encodes a message into one contiguous buffer. File ranges are not supported.
///
/// # Errors
/// See [`Message::encode`].
///
/// # Panics
/// Panics if the message contains a [`Part::File`](crate::Part::File), since this crate cannot read files.
pub fn encode_to_bytes<M: Message>(message: &M, version: i16) -> Result<Bytes, EncodeError> {
    let mut writer = Writer::with_capacity(message.encoded_len(version)?);
    message.encode(version, &mut writer)?;
    Ok(writer.into_bytes())
}

/// Encodes `prefix` as an `int16`, followed by the message. Coordinators prefix record keys with the record type id,
/// and record values with their version.
///
/// # Errors
/// See [`Message::encode`].
///
/// # Panics
/// See [`encode_to_bytes`].
pub fn encode_with_prefix<M: Message>(
    prefix: i16,
    message: &M,
    version: i16,
) -> Result<Bytes, EncodeError> {
    let mut writer = Writer::with_capacity(2 + message.encoded_len(version)?);
    writer.put_i16(prefix);
    message.encode(version, &mut writer)?;
    Ok(writer.into_bytes())
}

/// Encodes a message as a list of parts; record data is shared, not copied.
///
/// # Errors
/// See [`Message::encode`].
pub fn encode_to_parts<M: Message>(message: &M, version: i16) -> Result<Parts, EncodeError> {
    let mut writer = Writer::default();
    message.encode(version, &mut writer)?;
    Ok(writer.into_parts())
}

/// Decodes a message that must consume all of `bytes`.
///
/// # Errors
/// Fails if [`Message::decode`] fails or there are trailing bytes.
pub fn decode_exact<M: Message>(bytes: Bytes, version: i16) -> Result<M, DecodeError> {
    let mut reader = Reader::new(bytes);
    let message = M::decode(&mut reader, version)?;
    match reader.remaining() {
        0 => Ok(message),
        trailing => {
            Err(DecodeError { field: M::NAME, kind: DecodeErrorKind::TrailingBytes(trailing) })
        }
    }
}
