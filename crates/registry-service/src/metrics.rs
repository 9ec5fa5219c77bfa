//! The registry's gauges.

use std::sync::Arc;

use ottla_metrics::{Definition, table};
use ottla_registry::Stats;

use crate::context::Context;

/// Registers the gauges. Those of the state are NaN while it is not loaded.
#[expect(clippy::cast_precision_loss, reason = "metrics are floating point numbers")]
pub(crate) fn register(context: &Arc<Context>) {
    let metrics = &context.node.metrics;
    let register_count = |definition: &'static Definition, count: fn(&Stats) -> usize| {
        let context = Arc::downgrade(context);
        metrics.register_computed(definition, &[], move || {
            let snapshot = context.upgrade().map(|it| it.topic.snapshot());
            let loaded = snapshot.filter(|it| it.is_loaded);
            loaded.map_or(f64::NAN, |it| count(&it.state.stats()) as f64)
        });
    };

    register_count(&table::REGISTRY_SUBJECTS, |stats| stats.subjects);
    register_count(&table::REGISTRY_VERSIONS, |stats| stats.versions);
    register_count(&table::REGISTRY_BYTES, |stats| stats.text_bytes);
    register_count(&table::REGISTRY_UNREADABLE_RECORDS, |stats| stats.unreadable_records);

    let context = Arc::downgrade(context);
    metrics.register_computed(&table::REGISTRY_STALE_TIME, &[], move || {
        context.upgrade().map_or(f64::NAN, |it| it.topic.replay_failing_for().as_secs_f64())
    });
}
