//! Reads, decodes, filters and renders records.

mod columns;
mod decode;
mod end_time;
mod export;
mod fetch;
mod filter;
mod json_path;
mod limiter;
mod merge;
mod render;
mod scan;

pub(crate) use columns::Column;
pub(crate) use decode::{Decoder, Formats};
pub(crate) use end_time::find_stop;
pub(crate) use export::check_size as check_export_size;
pub(crate) use fetch::{BatchInfo, Position, read_record, timestamp_at};
pub(crate) use filter::Filter;
pub(crate) use limiter::ScanLimiter;
pub(crate) use merge::{Direction, Order, Range};
pub(crate) use render::{Output, render_detail};
pub(crate) use scan::Scan;
