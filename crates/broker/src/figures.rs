//! Exposes this crate's quota and fetch session metrics to telemetry.

use std::sync::Arc;

use ottla_links::NodeContext;
use ottla_telemetry::{FetchSessions, QuotaUse, ServerFigures};
use parking_lot::Mutex;

use crate::fetch_session::FetchSessionCache;
use crate::quotas::Quotas;

/// Reads the quota and fetch session metrics.
pub(crate) struct Figures {
    pub(crate) node: Arc<NodeContext>,
    pub(crate) quotas: Arc<Quotas>,
    pub(crate) sessions: Arc<Mutex<FetchSessionCache>>,
}

impl ServerFigures for Figures {
    fn quota_uses(&self) -> Vec<QuotaUse> {
        self.quotas.uses(&self.node.config.load().quotas, self.node.clock.now())
    }

    fn exempt_request_time(&self) -> f64 {
        self.quotas.exempt_rate(&self.node.config.load().quotas, self.node.clock.now())
    }

    fn fetch_sessions(&self) -> FetchSessions {
        let sessions = self.sessions.lock();
        FetchSessions {
            open: sessions.len(),
            partitions: sessions.partitions(),
            evictions: sessions.evictions,
        }
    }
}
