//! Exposes the metrics of quotas, fetch sessions and mirrors to telemetry.

use std::collections::BTreeMap;
use std::sync::Arc;

use ottla_mirroring::Mirroring;
use ottla_node_context::NodeContext;
use ottla_telemetry::{FetchSessionStats, MirrorStatus, QuotaUsage, ServerMetrics};

use crate::fetch_session::FetchSessionCache;
use crate::quotas::Quotas;

pub(crate) struct ServerMetricsSource {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) sessions: Arc<FetchSessionCache>,
    pub(crate) mirroring: Arc<Mirroring>,
}

impl ServerMetrics for ServerMetricsSource {
    fn quota_usage(&self) -> Vec<QuotaUsage> {
        self.quotas.usage_report(&self.node.config.load().quotas, self.node.clock.now())
    }

    fn exempt_request_time(&self) -> f64 {
        self.quotas.exempt_rate(&self.node.config.load().quotas, self.node.clock.now())
    }

    fn fetch_sessions(&self) -> FetchSessionStats {
        self.sessions.stats()
    }

    fn mirrors(&self) -> BTreeMap<String, MirrorStatus> {
        self.mirroring.status()
    }
}
