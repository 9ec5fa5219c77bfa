//! Metrics of the log cleaner (Kafka's `LogCleaner` and `LogCleanerManager`) and the scrubber.

use std::sync::Arc;

use ottla_metrics::{label, table as names};
use ottla_partitions::{CleanerPassMetrics, Partition};

use crate::gauges::{u64_to_f64, usize_to_f64};
use crate::overview::PartitionOverview;
use crate::{Telemetry, register_gauge};

type PassMetric = fn(&CleanerPassMetrics) -> f64;

/// Registers the cleaner's gauges. As in Kafka, percentages and seconds are truncated to integers.
pub(crate) fn register(telemetry: &Arc<Telemetry>) {
    let maxima: [(_, PassMetric); 3] = [
        (&names::CLEANER_UTILIZATION, |pass| 100.0 * pass.stats.map_utilization),
        (&names::CLEANER_TIME, |pass| pass.duration.as_secs_f64()),
        (&names::CLEANER_DELAY, |pass| pass.delay.as_secs_f64()),
    ];
    for (definition, metric) in maxima {
        register_gauge(telemetry, definition, &[], move |s| {
            s.replicas.cleaner.last_passes().iter().map(metric).fold(0.0, f64::max).trunc()
        });
    }

    register_gauge(telemetry, &names::CLEANER_RECOPY, &[], |s| {
        let passes = s.replicas.cleaner.last_passes();
        let written = passes.iter().map(|pass| pass.stats.written_bytes).sum();
        let read = passes.iter().map(|pass| pass.stats.read_bytes).sum::<u64>().max(1);
        (100.0 * u64_to_f64(written) / u64_to_f64(read)).trunc()
    });
    register_gauge(telemetry, &names::CLEANER_DEAD_THREADS, &[], |s| {
        usize_to_f64(s.replicas.cleaner.dead_threads())
    });
    register_gauge(telemetry, &names::CLEANER_DIRTIEST, &[], |s| {
        (100.0 * s.replicas.cleaner.max_dirty_ratio()).trunc()
    });
    register_gauge(telemetry, &names::CLEANER_IDLE_TIME, &[], |s| {
        let since = s.replicas.cleaner.last_scan_time().map(|at| s.node.clock.now().since(at));
        since.map_or(0.0, |since| (1000.0 * since.as_secs_f64()).trunc())
    });

    register_gauge(telemetry, &names::SCRUB_BYTES, &[], |s| {
        u64_to_f64(s.replicas.scrub.bytes_verified())
    });
    register_gauge(telemetry, &names::SCRUB_PASSES, &[], |s| {
        u64_to_f64(s.replicas.scrub.completed_passes())
    });
    register_gauge(telemetry, &names::SCRUB_DAMAGED, &[], |s| {
        u64_to_f64(s.replicas.scrub.corrupt_partition_count())
    });

    for (dir_index, path) in telemetry.replicas.directories.paths().enumerate() {
        let labels = label::Directory { path }.pairs();
        register_gauge(telemetry, &names::UNCLEANABLE_PARTITIONS, &labels, move |s| {
            usize_to_f64(uncleanable_partitions(s, dir_index).len())
        });
        register_gauge(telemetry, &names::UNCLEANABLE_BYTES, &labels, move |s| {
            let now = s.node.clock.wall();
            let readable =
                uncleanable_partitions(s, dir_index).into_iter().filter(|it| !it.is_hung());
            let bytes = readable.map(|partition| {
                partition
                    .cleanable_range(now)
                    .and_then(Result::ok)
                    .map_or(0, |found| found.dirty_bytes)
            });
            u64_to_f64(bytes.sum())
        });
    }
}

fn uncleanable_partitions(telemetry: &Telemetry, dir_index: usize) -> Vec<Arc<Partition>> {
    let overview = PartitionOverview::current(telemetry);
    let all = overview.partitions.iter().filter(|row| row.stats.uncleanable);
    all.map(|row| row.partition.clone()).filter(|it| it.dir_index() == dir_index).collect()
}
