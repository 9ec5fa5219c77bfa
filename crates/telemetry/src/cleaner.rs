//! Metrics of the log cleaner (Kafka's `LogCleaner` and `LogCleanerManager`) and the scrubber.

use std::sync::Arc;

use ottla_metrics::{label, table as names};
use ottla_partitions::{LastPass, Partition};

use crate::gauges::{count, number};
use crate::overview::Overview;
use crate::{Telemetry, computed};

type Figure = fn(&LastPass) -> f64;

/// Registers the cleaner's gauges. As in Kafka, percentages and seconds are truncated to integers.
pub(crate) fn register(telemetry: &Arc<Telemetry>) {
    let most: [(_, Figure); 3] = [
        (&names::CLEANER_UTILIZATION, |pass| 100.0 * pass.stats.map_utilization),
        (&names::CLEANER_TIME, |pass| pass.took.as_secs_f64()),
        (&names::CLEANER_DELAY, |pass| pass.delay.as_secs_f64()),
    ];
    for (definition, figure) in most {
        computed(telemetry, definition, &[], move |s| {
            s.replicas.cleaner.last_passes().iter().map(figure).fold(0.0, f64::max).trunc()
        });
    }
    computed(telemetry, &names::CLEANER_RECOPY, &[], |s| {
        let passes = s.replicas.cleaner.last_passes();
        let written = passes.iter().map(|pass| pass.stats.written_bytes).sum();
        let read = passes.iter().map(|pass| pass.stats.read_bytes).sum::<u64>().max(1);
        (100.0 * number(written) / number(read)).trunc()
    });
    computed(telemetry, &names::CLEANER_DEAD_THREADS, &[], |s| {
        count(s.replicas.cleaner.dead_threads())
    });
    computed(telemetry, &names::CLEANER_DIRTIEST, &[], |s| {
        (100.0 * s.replicas.cleaner.dirtiest()).trunc()
    });
    computed(telemetry, &names::CLEANER_IDLE_TIME, &[], |s| {
        let since = s.replicas.cleaner.looked_at().map(|at| s.node.clock.now().since(at));
        since.map_or(0.0, |since| (1000.0 * since.as_secs_f64()).trunc())
    });
    computed(telemetry, &names::SCRUB_BYTES, &[], |s| number(s.replicas.scrub.bytes()));
    computed(telemetry, &names::SCRUB_PASSES, &[], |s| number(s.replicas.scrub.passes()));
    computed(telemetry, &names::SCRUB_DAMAGED, &[], |s| number(s.replicas.scrub.damaged()));
    for (place, path) in telemetry.replicas.directories.paths().enumerate() {
        let labels = label::Directory { path }.pairs();
        computed(telemetry, &names::UNCLEANABLE_PARTITIONS, &labels, move |s| {
            count(uncleanable(s, place).len())
        });
        computed(telemetry, &names::UNCLEANABLE_BYTES, &labels, move |s| {
            let now = s.node.clock.wall();
            let bytes = uncleanable(s, place).into_iter().map(|partition| {
                partition.cleanable(now).and_then(Result::ok).map_or(0, |found| found.dirty_bytes)
            });
            number(bytes.sum())
        });
    }
}

fn uncleanable(telemetry: &Telemetry, place: usize) -> Vec<Arc<Partition>> {
    let overview = Overview::of(telemetry);
    let all = overview.all.iter().filter(|seen| seen.figures.uncleanable);
    all.map(|seen| seen.partition.clone()).filter(|it| it.directory() == place).collect()
}
