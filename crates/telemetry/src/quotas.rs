//! Client quota usage metrics.

use std::sync::Arc;

use ottla_metrics::{Definition, Labels, Row, label, table as names};
use ottla_quota::QuotaKind;

use crate::{QuotaUse, Telemetry, computed, listed};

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

/// Registers the gauges.
pub(crate) fn register(telemetry: &Arc<Telemetry>) {
    for (kind, definitions) in KINDS {
        listed(telemetry, definitions, move |s| {
            let of_kind = uses(s).into_iter().filter(|used| used.kind == kind);
            let row = |used: QuotaUse| -> Row {
                let values = [used.throttled_ms, used.rate, used.tokens];
                let labels = label::Quota { user: &*used.user, client: &*used.client_id };
                (named(&labels.pairs()), values.into_iter().take(definitions.len()).collect())
            };
            of_kind.map(row).collect()
        });
    }
    listed(telemetry, &[&names::QUOTA_LIMIT, &names::QUOTA_USED], |s| {
        let row = |used: QuotaUse| -> Row {
            let (resource, user, client) = (used.kind.name(), &*used.user, &*used.client_id);
            let labels = label::QuotaLimit { resource, user, client };
            (named(&labels.pairs()), vec![used.limit, used.share()])
        };
        uses(s).into_iter().map(row).collect()
    });
    computed(telemetry, &names::REQUEST_TIME_EXEMPT, &[], |s| s.server.exempt_request_time());
}

fn uses(telemetry: &Telemetry) -> Vec<QuotaUse> {
    telemetry.server.quota_uses()
}

/// Drops empty labels: as in Kafka's MBean names, a quota for any user or client id omits that label.
fn named(all: &[(&'static str, &str)]) -> Labels {
    let named = all.iter().filter(|(_, value)| !value.is_empty());
    named.map(|(name, value)| (*name, Arc::from(*value))).collect()
}
