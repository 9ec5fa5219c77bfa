//! A metadata record with its version, and the framing of its bytes in the log (KIP-631).
//!
//! Layout of a record's value: unsigned varint 1 (frame version), unsigned varint record id,
//! unsigned varint record version, then the message. Keys are null. The image applies the records.

use std::fmt;

use bytes::Bytes;
use ottla_codec::{DecodeError, DecodeErrorKind, EncodeError, Reader, Sink, Writer};

use crate::generated::MetadataRecord;

/// The only frame version that exists.
const FRAME_VERSION: i16 = 1;

/// A metadata record with its encoding version. Debug output hides SCRAM keys.
#[derive(Clone, PartialEq)]
pub struct Record {
    message: MetadataRecord,
    version: i16,
}

impl fmt::Debug for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("Record");
        match &self.message {
            MetadataRecord::UserScramCredential(record) => debug
                .field("user", &record.name)
                .field("mechanism", &record.mechanism)
                .field("iterations", &record.iterations),
            message => debug.field("message", message),
        };
        debug.field("version", &self.version).finish()
    }
}

impl Record {
    /// Creates a record with version 0, the only version of most record types.
    pub fn new(message: impl Into<MetadataRecord>) -> Self {
        Self::versioned(message, 0)
    }

    /// Creates a record with the given version.
    pub fn versioned(message: impl Into<MetadataRecord>, version: i16) -> Self {
        Self { message: message.into(), version }
    }

    /// The message.
    pub fn message(&self) -> &MetadataRecord {
        &self.message
    }

    /// The version.
    pub fn version(&self) -> i16 {
        self.version
    }

    /// Encodes the value as in the log. Fails if a field has a value that the version does not support.
    pub fn encode(&self) -> Result<Bytes, EncodeError> {
        let mut writer = Writer::with_capacity(128);
        writer.put_uvarint(u32::from(FRAME_VERSION.unsigned_abs()));
        writer.put_uvarint(u32::from(self.message.id().unsigned_abs()));
        writer.put_uvarint(u32::from(self.version.unsigned_abs()));
        self.message.encode(self.version, &mut writer)?;
        Ok(writer.into_bytes())
    }

    /// Decodes a value from the log. Fails on an unknown frame version, record id or record
    /// version, and on trailing bytes.
    pub fn decode(value: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new(value);
        let frame = read_i16_varint(&mut reader, "frame version")?;
        if frame != FRAME_VERSION {
            return Err(unsupported_version_error("frame version", frame));
        }
        let key = read_i16_varint(&mut reader, "record id")?;
        let version = read_i16_varint(&mut reader, "record version")?;
        let message = MetadataRecord::decode(key, version, &mut reader)?;
        match reader.remaining() {
            0 => Ok(Self { message, version }),
            trailing => {
                Err(DecodeError { field: "record", kind: DecodeErrorKind::TrailingBytes(trailing) })
            }
        }
    }
}

fn read_i16_varint(reader: &mut Reader, field: &'static str) -> Result<i16, DecodeError> {
    let raw = reader.uvarint(field)?;
    i16::try_from(raw).map_err(|_| unsupported_version_error(field, i16::MAX))
}

fn unsupported_version_error(field: &'static str, version: i16) -> DecodeError {
    DecodeError { field, kind: DecodeErrorKind::UnsupportedVersion(version) }
}
