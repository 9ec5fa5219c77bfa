//! Kafka's per-listener authentication metrics.

use ottla_config::Listener;
use ottla_metrics::{Definition, Registry, label, table};

/// The outcome of an authentication.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AuthOutcome {
    /// As in Kafka, this includes every connection to a non-SASL listener.
    Succeeded,
    /// SASL or the TLS handshake failed, or no rule maps the certificate to a principal.
    Failed,
    Reauthenticated,
    ReauthenticationFailed,
}

impl AuthOutcome {
    fn metric(self) -> &'static Definition {
        match self {
            Self::Succeeded => &table::SUCCESSFUL_AUTHENTICATIONS,
            Self::Failed => &table::FAILED_AUTHENTICATIONS,
            Self::Reauthenticated => &table::SUCCESSFUL_REAUTHENTICATIONS,
            Self::ReauthenticationFailed => &table::FAILED_REAUTHENTICATIONS,
        }
    }

    pub(crate) fn record(self, registry: &Registry, listener: &str) {
        self.add(registry, listener, 1);
    }

    /// Initializes all series to 0, so that rates include the first event.
    pub(crate) fn register(registry: &Registry, listeners: &[Listener]) {
        for outcome in
            [Self::Succeeded, Self::Failed, Self::Reauthenticated, Self::ReauthenticationFailed]
        {
            listeners.iter().for_each(|listener| outcome.add(registry, &listener.name, 0));
        }
    }

    fn add(self, registry: &Registry, listener: &str, count: u64) {
        let labels = label::Listener { listener, processor: "0" };
        registry.counter(self.metric(), &labels.pairs()).add(count);
    }
}
