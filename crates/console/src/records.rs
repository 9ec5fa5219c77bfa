//! Reads, decodes, filters and renders records.

mod avro;
mod decode;
mod filter;
mod json_path;
mod limiter;
mod merge;
mod protobuf;
mod registry;
mod render;
mod scan;

pub(crate) use decode::{Decoder, Formats};
pub(crate) use filter::Filter;
pub(crate) use limiter::ScanLimiter;
pub(crate) use merge::{Direction, Range};
pub use registry::SchemaRegistry;
pub(crate) use render::{Output, render_detail};
pub(crate) use scan::{Scan, read_record, timestamp_at};
