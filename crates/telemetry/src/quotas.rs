//! Client quota usage metrics.

use std::sync::Arc;

use ottla_metrics::{Columns, Definition, Labels, Row, label, table as names};
use ottla_quota::QuotaKind;

use crate::scrape::Scrape;
use crate::{QuotaUsage, Telemetry, register_gauge, register_gauge_table};

/// The metrics for each quota kind.
const KINDS: [(QuotaKind, &[&Definition]); 4] = [
    (QuotaKind::Produce, &[&names::QUOTA_PRODUCE_THROTTLE, &names::QUOTA_PRODUCE_RATE]),
    (QuotaKind::Fetch, &[&names::QUOTA_FETCH_THROTTLE, &names::QUOTA_FETCH_RATE]),
    (QuotaKind::Request, &[&names::QUOTA_REQUEST_THROTTLE, &names::QUOTA_REQUEST_TIME]),
    (
        QuotaKind::ControllerMutation,
        &[
            &names::QUOTA_MUTATION_THROTTLE,
            &names::QUOTA_MUTATION_RATE,
            &names::QUOTA_MUTATION_TOKENS,
        ],
    ),
];

pub(crate) fn register(telemetry: &Arc<Telemetry>) {
    for (kind, definitions) in KINDS {
        register_gauge_table(telemetry, definitions, move |s| {
            let row = |usage: &QuotaUsage| -> Row {
                let values = [usage.throttled_ms, usage.rate, usage.tokens];
                let labels = label::Quota { user: &*usage.user, client: &*usage.client_id };
                (
                    non_empty_labels(&labels.pairs()),
                    values.into_iter().take(definitions.len()).collect(),
                )
            };
            rows_per_quota(s, |usage| (usage.kind == kind).then(|| row(usage)))
        });
    }
    register_gauge_table(telemetry, &[&names::QUOTA_LIMIT, &names::QUOTA_USED], |s| {
        let row = |usage: &QuotaUsage| -> Row {
            let resource = usage.kind.name();
            let user = &*usage.user;
            let client = &*usage.client_id;
            let labels = label::QuotaLimit { resource, user, client };
            (non_empty_labels(&labels.pairs()), vec![usage.limit, usage.utilization()])
        };
        rows_per_quota(s, |usage| Some(row(usage)))
    });
    register_gauge(telemetry, &names::REQUEST_TIME_EXEMPT, &[], |s| s.server.exempt_request_time());
}

fn rows_per_quota(telemetry: &Telemetry, row: impl Fn(&QuotaUsage) -> Option<Row>) -> Columns {
    let scrape = Scrape::current(telemetry);
    scrape.quotas.get_or_init(|| telemetry.server.quota_usage()).iter().filter_map(row).collect()
}

/// Drops empty labels: as in Kafka's MBean names, a quota for any user or client id omits that label.
fn non_empty_labels(all: &[(&'static str, &str)]) -> Labels {
    let non_empty_labels = all.iter().filter(|(_, value)| !value.is_empty());
    non_empty_labels.map(|(name, value)| (*name, Arc::from(*value))).collect()
}
