//! Deprecated names from earlier releases, kept so that existing programs still compile.

use std::sync::Arc;
use std::time::Duration;

use crate::{
    Columns, Definition, Format, Phases, Registry, RequestMetrics, RequestTypeMetrics,
    SnapshotChunks, WindowedStats, collector_error,
};

// Enum variants cannot be imported through a type alias, so this is a re-export, which causes no warning.
#[deprecated(since = "0.1.2", note = "renamed to `MetricType`")]
#[doc(hidden)]
pub use crate::MetricType as Shape;

/// Deprecated alias of [`SnapshotChunks`].
#[deprecated(since = "0.1.2", note = "renamed to `SnapshotChunks`")]
#[doc(hidden)]
pub type Pieces = SnapshotChunks;

/// Deprecated alias of [`WindowedStats`].
#[deprecated(since = "0.1.2", note = "renamed to `WindowedStats`")]
#[doc(hidden)]
pub type Recent = WindowedStats;

/// Deprecated alias of [`RequestTypeMetrics`].
#[deprecated(since = "0.1.2", note = "renamed to `RequestTypeMetrics`")]
pub type OneRequest = RequestTypeMetrics;

/// Deprecated alias of [`collector_error`].
#[deprecated(since = "0.1.2", note = "renamed to `collector_error`")]
pub fn collector_said(is_success: bool, body: &[u8]) -> Option<String> {
    collector_error(is_success, body)
}

impl Format {
    /// Deprecated alias of [`Self::render_chunks`].
    #[deprecated(since = "0.1.2", note = "renamed to `render_chunks`")]
    pub fn pieces(self, registry: &Registry, now: Duration) -> SnapshotChunks {
        self.render_chunks(registry, now)
    }
}

impl Registry {
    /// Deprecated alias of [`Self::register_computed`].
    #[deprecated(since = "0.1.2", note = "renamed to `register_computed`")]
    pub fn computed(
        &self,
        definition: &'static Definition,
        labels: &[(&'static str, &str)],
        compute: impl Fn() -> f64 + Send + Sync + 'static,
    ) {
        self.register_computed(definition, labels, compute)
    }

    /// Deprecated alias of [`Self::register_state`].
    #[deprecated(since = "0.1.2", note = "renamed to `register_state`")]
    pub fn state(
        &self,
        definition: &'static Definition,
        labels: &[(&'static str, &str)],
        compute: impl Fn() -> String + Send + Sync + 'static,
    ) {
        self.register_state(definition, labels, compute)
    }

    /// Deprecated alias of [`Self::register_gauge_table`].
    #[deprecated(since = "0.1.2", note = "renamed to `register_gauge_table`")]
    pub fn listed(
        &self,
        definitions: &[&'static Definition],
        read: impl Fn() -> Columns + Send + Sync + 'static,
    ) {
        self.register_gauge_table(definitions, read)
    }

    /// Deprecated alias of [`Self::remove_by_label`].
    #[deprecated(since = "0.1.2", note = "renamed to `remove_by_label`")]
    pub fn remove(&self, tag: &str, value: &str) {
        self.remove_by_label(tag, value)
    }
}

impl RequestMetrics {
    /// Deprecated alias of [`Self::for_request_type`].
    #[deprecated(since = "0.1.2", note = "renamed to `for_request_type`")]
    pub fn of(&self, name: &'static str) -> Arc<RequestTypeMetrics> {
        self.for_request_type(name)
    }
}

impl RequestTypeMetrics {
    /// Deprecated alias of [`Self::record_request`].
    #[deprecated(since = "0.1.2", note = "renamed to `record_request`")]
    pub fn answered(&self, version: i16, bytes: u64, phases: &Phases) {
        self.record_request(version, bytes, phases)
    }

    /// Deprecated alias of [`Self::record_errors`].
    #[deprecated(since = "0.1.2", note = "renamed to `record_errors`")]
    pub fn errors(&self, error: &'static str, count: u64) {
        self.record_errors(error, count)
    }
}
