//! Quotas, metrics and telemetry.
//!
//! Data only: names, types, defaults and bounds match Apache Kafka 4.4; descriptions and support status are Ottla's.

use crate::key::{Key, class, int, list, long, string};

#[rustfmt::skip] // keep one entry per key
pub(super) const KEYS: &[Key] = &[
    int("quota.window.num").default_to("11").at_least(1).low_importance()
        .doc("The number of samples retained for client quotas and connection rate limits."),
    int("quota.window.size.seconds").default_to("1").at_least(1).low_importance()
        .doc("The duration of each sample for client quotas and connection rate limits."),
    int("replication.quota.window.num").default_to("11").at_least(1).low_importance()
        .doc("The number of samples retained for replication quotas."),
    int("replication.quota.window.size.seconds").default_to("1").at_least(1).low_importance()
        .doc("The duration of each sample for replication quotas."),
    int("alter.log.dirs.replication.quota.window.num").default_to("11").at_least(1).low_importance()
        .no_effect("moves between log directories are throttled at a steady rate, without sampling")
        .doc("The number of samples retained for the quota on moves between log directories."),
    int("alter.log.dirs.replication.quota.window.size.seconds").default_to("1").at_least(1).low_importance()
        .no_effect("moves between log directories are throttled at a steady rate, without sampling")
        .doc("The duration of each sample for the quota on moves between log directories."),
    int("controller.quota.window.num").default_to("11").at_least(1).low_importance()
        .doc("The number of samples retained for controller mutation quotas."),
    int("controller.quota.window.size.seconds").default_to("1").at_least(1).low_importance()
        .doc("The duration of each sample for controller mutation quotas."),
    class("client.quota.callback.class").default_null().low_importance().unsupported("policy plug-ins")
        .doc("The Java class that determines client quotas."),
    list("metric.reporters").default_to("org.apache.kafka.common.metrics.JmxReporter").list_of(&[], true).low_importance().cluster_wide()
        .no_effect("Java reporters cannot be loaded; metrics are exposed in Prometheus format")
        .doc("The Java classes used as metrics reporters."),
    list("kafka.metrics.reporters").default_to("").list_of(&[], true).low_importance()
        .no_effect("Java reporters cannot be loaded; metrics are exposed in Prometheus format")
        .doc("The Java classes used as reporters for server (Yammer) metrics."),
    int("kafka.metrics.polling.interval.secs").default_to("10").at_least(1).low_importance()
        .no_effect("Java reporters cannot be loaded; metrics are exposed in Prometheus format")
        .doc("The interval at which Java metrics reporters poll the metrics."),
    int("metrics.num.samples").default_to("2").at_least(1).low_importance()
        .no_effect("rates are moving averages over 1, 5 and 15 minutes, or use the quota windows")
        .doc("The number of samples retained for computing rates."),
    long("metrics.sample.window.ms").default_to("30000").at_least(1).low_importance()
        .no_effect("rates are moving averages over 1, 5 and 15 minutes, or use the quota windows")
        .doc("The duration of each sample for computing rates."),
    string("metrics.recording.level").default_to("INFO").low_importance()
        .no_effect("all metrics are always recorded")
        .doc("The level of detail at which metrics are recorded."),
    int("telemetry.max.bytes").default_to("1048576").at_least(1).low_importance()
        .doc("The maximum size of a client's telemetry push, both compressed and decompressed."),
];
