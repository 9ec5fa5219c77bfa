//! Bounded big-endian reader and writer for Kafka's wire and disk formats.
//!
//! [`Reader`] parses untrusted bytes: every read names its field, every count is checked against the remaining bytes
//! before anything is allocated, and no input causes a panic. Strings ([`Str`]) and payloads are slices of the frame,
//! not copies. A slice keeps its entire frame alive, so copy any slice that outlives the request.
//!
//! [`Sink`] receives encoded values. A message has a single, generic encoder: it writes to a [`Counter`] to compute the
//! size, or to a [`Writer`] to produce a list of [`Part`]s without copying record data.
//!
//! Messages and their versions are defined by generated code in other crates. See the README for an example.

#![doc = include_str!("../README.md")]

mod block;
mod deprecated;
mod error;
mod message;
mod reader;
mod records;
mod sink;
mod str;
pub mod wire;

use smallvec::SmallVec;

pub use deprecated::*;
pub use error::{DecodeError, DecodeErrorKind, EncodeError};
pub use message::{Message, decode_exact, encode_to_bytes, encode_to_parts, encode_with_prefix};
pub use reader::{MAX_ARRAY_LEN, MAX_TAGS, Reader};
pub use records::{FileRange, Part, RecordData};
pub use sink::{Counter, ErrorTally, Sink, Writer, uvarint_len, varint_len, varlong_len};
pub use str::Str;

/// A list that stores its first element inline, for lists that usually have one element.
pub type InlineVec<T> = SmallVec<[T; 1]>;

/// The parts of an encoded message. Up to three are stored inline: enough for bytes, a file range and more bytes.
pub type Parts = SmallVec<[Part; 3]>;
