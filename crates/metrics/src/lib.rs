//! Kafka-compatible metrics that are cheap to record.
//!
//! A [`Registry`] is an ordinary value, not a global. Instrumented code gets an instrument from it once and keeps the
//! handle; readers pass in the current time. [`table`] defines the name, unit and description of every Kafka and Ottla
//! metric, [`label`] defines their label sets, and [`Definition`] lets you define more. [`TopicMetrics`] and
//! [`RequestMetrics`] bundle metrics that are recorded together.
//!
//! The crate reads no clock, opens no socket and does not depend on the broker.

#![doc = include_str!("../README.md")]
#![allow(
    clippy::indexing_slicing,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "indexes are bucket numbers, enum discriminants and known string positions, and rates are deliberately \
         floating point"
)]

mod attribute;
mod definition;
mod deprecated;
mod docs;
mod instrument;
mod jolokia;
pub mod label;
mod object_name;
mod otlp;
mod prometheus;
mod registry;
mod request;
mod rules;
mod snapshot;
pub mod table;
mod text;
mod topic;

pub use definition::{Definition, MetricType};
pub use deprecated::*;
pub use docs::page;
pub use instrument::{
    Counter, Distribution, Gauge, Histogram, IntervalReader, Meter, QUANTILES, Rates, WindowedStats,
};
pub use jolokia::{Jolokia, JolokiaReply};
pub use otlp::{
    OtlpError, Point, Span, collector_error, read_otlp, render_points, write_otlp,
    write_otlp_parts, write_points, write_spans,
};
pub use prometheus::{CONTENT_TYPE, SnapshotChunks, render};
pub use registry::Registry;
pub use request::{Phases, RequestMetrics, RequestTypeMetrics};
pub use rules::{MetricsRules, RulesError};
pub use snapshot::{Columns, LabelTable, Labels, Reading, Row, Series};
pub use text::Format;
pub use topic::{TopicEvent, TopicMetrics};
