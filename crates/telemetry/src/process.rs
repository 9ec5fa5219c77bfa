//! Process, socket and node state metrics.

use std::sync::Arc;
use std::time::Duration;

use ottla_metrics::{label, table as names};
use ottla_net::{MemoryBudget, StatsSnapshot};
use ottla_node_context::BrokerPhase;
use ottla_sys::ProcessUsage;
use ottla_types::MonoTime;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use crate::gauges::{u64_to_f64, usize_to_f64};
use crate::{Telemetry, VERSION, register_gauge};

type ProcessMetric = fn(&ProcessUsage) -> f64;
type SocketMetric = fn(&StatsSnapshot) -> u64;
type PoolMetric = fn(&MemoryBudget) -> usize;

pub(crate) fn register(telemetry: &Arc<Telemetry>) {
    register_usage_metrics(telemetry);
    register_socket_metrics(telemetry);
    register_idle_ratios(telemetry);
    register_gauge(telemetry, &names::BROKER_STATE, &[], |s| match s.node.phase() {
        Some(BrokerPhase::Starting) => 1.0,
        Some(BrokerPhase::Recovery) => 2.0,
        Some(BrokerPhase::Running | BrokerPhase::Unregistered) => 3.0,
        Some(BrokerPhase::PendingShutdown) => 6.0,
        Some(BrokerPhase::Stopped) => 7.0,
        None => 0.0,
    });
    let registry = &telemetry.node.metrics;
    registry.register_state(&names::APP_INFO, &[], || VERSION.to_owned());
    let cluster = telemetry.node.cluster_id().to_owned();
    registry.register_state(&names::CLUSTER_ID, &[], move || cluster.clone());
    register_gauge(telemetry, &names::APP_START, &[], |_| {
        let started = ottla_sys::process_usage().map(|usage| usage.started);
        started.map_or(0.0, |started| u64_to_f64(started.as_secs()) * 1000.0)
    });
}

fn register_usage_metrics(telemetry: &Arc<Telemetry>) {
    let metrics: [(_, ProcessMetric); 9] = [
        (&names::PROCESS_CPU, |usage| usage.cpu.as_secs_f64()),
        (&names::PROCESS_MEMORY, |usage| u64_to_f64(usage.resident_bytes)),
        (&names::PROCESS_VIRTUAL_MEMORY, |usage| u64_to_f64(usage.virtual_bytes)),
        (&names::PROCESS_THREADS, |usage| u64_to_f64(usage.threads)),
        (&names::PROCESS_OPEN_FDS, |usage| u64_to_f64(usage.open_files)),
        (&names::PROCESS_MAX_FDS, |usage| usage.open_files_max.map_or(f64::INFINITY, u64_to_f64)),
        (&names::DISK_READ_BYTES, |usage| u64_to_f64(usage.disk_read_bytes)),
        (&names::DISK_WRITE_BYTES, |usage| u64_to_f64(usage.disk_written_bytes)),
        (&names::PROCESS_START_TIME, |usage| usage.started.as_secs_f64()),
    ];
    for (definition, metric) in metrics {
        register_gauge(telemetry, definition, &[], move |_| {
            ottla_sys::process_usage().map_or(0.0, |usage| metric(&usage))
        });
    }
}

fn register_socket_metrics(telemetry: &Arc<Telemetry>) {
    // Kafka has these per listener and network thread. Ottla has one set of counters, so the labels are fixed.
    let labels = label::Listener { listener: "all", processor: "0" }.pairs();
    let metrics: [(_, SocketMetric); 7] = [
        (&names::CONNECTION_COUNT, |net| net.open),
        (&names::CONNECTIONS_OPENED, |net| net.accepted),
        (&names::CONNECTIONS_CLOSED, |net| net.accepted.saturating_sub(net.open)),
        (&names::CONNECTIONS_EXPIRED, |net| net.expired),
        (&names::REQUESTS_RECEIVED, |net| net.requests),
        (&names::BYTES_RECEIVED, |net| net.received_bytes),
        (&names::BYTES_SENT, |net| net.sent_bytes),
    ];
    for (definition, metric) in metrics {
        register_gauge(telemetry, definition, &labels, move |s| {
            u64_to_f64(metric(&s.requests.net.snapshot()))
        });
    }

    register_gauge(telemetry, &names::EXPIRED_CONNECTIONS, &[], |s| {
        u64_to_f64(s.requests.net.snapshot().expired)
    });

    let pool: [(_, PoolMetric); 2] = [
        (&names::MEMORY_POOL_AVAILABLE, |pool| pool.total().saturating_sub(pool.used())),
        (&names::MEMORY_POOL_USED, MemoryBudget::used),
    ];
    for (definition, metric) in pool {
        register_gauge(telemetry, definition, &[], move |s| {
            usize_to_f64(metric(&s.requests.budget))
        });
    }
}

/// Measures the idle ratio of a set of threads between two readings.
pub(crate) struct IdleRatio(Mutex<Sample>);

impl Default for IdleRatio {
    fn default() -> Self {
        Self(Mutex::new(Sample { idle: 1.0, ..Sample::default() }))
    }
}

impl IdleRatio {
    /// The current idle ratio; `busy` is the total busy time of all threads.
    pub(crate) fn read(&self, now: MonoTime, busy: Duration, threads: u32) -> f64 {
        self.0.lock().update_idle_ratio(now, busy, threads)
    }
}

/// State at the last reading.
#[derive(Default)]
struct Sample {
    at: MonoTime,
    busy: Duration,
    idle: f64,
}

impl Sample {
    /// Takes a new sample and returns the idle ratio since the previous one. Within `IDLE_WINDOW` of the previous
    /// sample it returns the old ratio, because so short an interval would mostly measure the scrape itself.
    fn update_idle_ratio(&mut self, at: MonoTime, busy: Duration, workers: u32) -> f64 {
        let elapsed = at.since(self.at);
        if elapsed >= IDLE_WINDOW {
            let worked = busy.saturating_sub(self.busy).as_secs_f64();
            let busy_ratio = worked / (elapsed.as_secs_f64() * f64::from(workers.max(1)));
            *self = Self { at, busy, idle: (1.0 - busy_ratio).clamp(0.0, 1.0) };
        }
        self.idle
    }
}

fn register_idle_ratios(telemetry: &Arc<Telemetry>) {
    // Unit tests have no tokio runtime; nothing is measured in that case.
    let Ok(runtime) = Handle::try_current() else { return };

    let idleness = Arc::new(IdleRatio::default());
    for definition in [&names::NETWORK_IDLE, &names::HANDLER_IDLE] {
        let runtime = runtime.clone();
        let idleness = idleness.clone();
        register_gauge(telemetry, definition, &[], move |s| {
            let metrics = runtime.metrics();
            let workers = metrics.num_workers();
            let workers_busy: Duration =
                (0..workers).map(|worker| metrics.worker_total_busy_duration(worker)).sum();

            // Dedicated threads do the workers' job, on the same CPUs.
            let busy = workers_busy + s.requests.net.snapshot().dedicated_thread_cpu_time;
            let workers = u32::try_from(workers).unwrap_or(u32::MAX);
            idleness.read(s.node.clock.now(), busy, workers)
        });
    }

    for worker in 0..runtime.metrics().num_workers() {
        let runtime = runtime.clone();
        let idleness = IdleRatio::default();
        let name = worker.to_string();
        let labels = label::Processor { processor: name.as_str() }.pairs();
        register_gauge(telemetry, &names::WORKER_IDLE, &labels, move |s| {
            idleness.read(
                s.node.clock.now(),
                runtime.metrics().worker_total_busy_duration(worker),
                1,
            )
        });
    }

    register_gauge(telemetry, &names::REQUEST_QUEUE, &[], move |_| {
        usize_to_f64(runtime.metrics().global_queue_depth())
    });
}

const IDLE_WINDOW: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_ratio_is_measured_between_samples() {
        let mut sample = Sample { idle: 1.0, ..Sample::default() };
        let at = |ms| MonoTime::ZERO.after(Duration::from_millis(ms));
        let busy = Duration::from_millis;
        assert_eq!(sample.update_idle_ratio(at(500), busy(400), 2), 1.0);
        assert_eq!(sample.update_idle_ratio(at(2000), busy(1000), 2), 0.75);
        assert_eq!(sample.update_idle_ratio(at(2500), busy(1500), 2), 0.75);
        assert_eq!(sample.update_idle_ratio(at(3000), busy(3000), 2), 0.0);
    }
}
