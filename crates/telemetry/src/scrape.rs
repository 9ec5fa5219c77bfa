//! The state that the gauges of one scrape share, so that each expensive source is read at most once.
//!
//! A scrape is any read of the metrics: Prometheus, Jolokia or OTLP. Nothing is kept between scrapes.

use std::cell::RefCell;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use ottla_config::MetricsDetail;
use ottla_coordinator_service::GroupMetrics;
use ottla_metrics::{Registry, table as names};

use crate::lag::GroupOffset;
use crate::memory::MemoryReleaser;
use crate::mirrors::MirrorOverview;
use crate::overview::{PartitionOverview, PartitionSnapshot};
use crate::{QuotaUsage, Telemetry};

/// One read of the metrics. Hold it until the registry has been read, or each gauge will read its sources again.
pub(crate) struct Scrape {
    /// The node's registry, at the configured level of detail.
    pub(crate) registry: Registry,
    /// The monotonic time.
    pub(crate) now: Duration,
    pub(crate) unix_time: Duration,
    pub(crate) detail: MetricsDetail,
    pub(crate) partitions: OnceLock<Arc<PartitionOverview>>,
    pub(crate) groups: OnceLock<GroupMetrics>,
    pub(crate) offsets: OnceLock<Vec<GroupOffset>>,
    pub(crate) quotas: OnceLock<Vec<QuotaUsage>>,
    pub(crate) mirrors: OnceLock<MirrorOverview>,
    memory: Arc<MemoryReleaser>,
}

thread_local! {
    /// Gauges are computed on the thread that started their scrape, so overlapping scrapes never mix their state.
    static CURRENT: RefCell<Weak<Scrape>> = const { RefCell::new(Weak::new()) };
}

impl Scrape {
    /// Starts a scrape. It never reuses the state of an earlier one, which overlapping scrapes could keep alive forever.
    pub(crate) fn start(telemetry: &Telemetry) -> Arc<Self> {
        let node = &telemetry.node;
        let evictions = node.metrics.meter(&names::FETCH_SESSION_EVICTIONS, &[]);
        evictions
            .mark(telemetry.server.fetch_sessions().evictions.saturating_sub(evictions.count()));

        let detail = MetricsDetail::read(node.layers.load().texts());
        let unix_ms = u64::try_from(node.clock.wall().as_millis()).unwrap_or_default();
        let scrape = Arc::new(Self {
            registry: match detail {
                MetricsDetail::Topic => node.metrics.summed_over("partition"),
                _ => node.metrics.clone(),
            },
            now: Duration::from_nanos(node.clock.now().as_nanos()),
            unix_time: Duration::from_millis(unix_ms),
            detail,
            partitions: OnceLock::new(),
            groups: OnceLock::new(),
            offsets: OnceLock::new(),
            quotas: OnceLock::new(),
            mirrors: OnceLock::new(),
            memory: telemetry.memory.clone(),
        });

        CURRENT.set(Arc::downgrade(&scrape));
        scrape
    }

    /// This thread's scrape in progress; starts one if there is none.
    pub(crate) fn current(telemetry: &Telemetry) -> Arc<Self> {
        CURRENT.with_borrow(Weak::upgrade).unwrap_or_else(|| Self::start(telemetry))
    }
}

impl Drop for Scrape {
    fn drop(&mut self) {
        let partitions = self.partitions.get().map_or(0, |overview| overview.partitions.len());
        let offsets = self.offsets.get().map_or(0, Vec::len);
        self.memory.note_freed(
            partitions * size_of::<PartitionSnapshot>() + offsets * size_of::<GroupOffset>(),
        );
    }
}
