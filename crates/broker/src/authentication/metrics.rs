//! Kafka's metrics of authentications, for each listener.

use ottla_config::Listener;
use ottla_metrics::{Definition, Registry, label, table};

/// How an authentication has ended.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Outcome {
    /// As in Kafka, every connection to a listener without SASL counts too.
    Succeeded,
    /// By SASL, in the TLS handshake, or because no rule maps the certificate to a principal.
    Failed,
    Reauthenticated,
    ReauthenticationFailed,
}

impl Outcome {
    fn metric(self) -> &'static Definition {
        match self {
            Self::Succeeded => &table::SUCCESSFUL_AUTHENTICATIONS,
            Self::Failed => &table::FAILED_AUTHENTICATIONS,
            Self::Reauthenticated => &table::SUCCESSFUL_REAUTHENTICATIONS,
            Self::ReauthenticationFailed => &table::FAILED_REAUTHENTICATIONS,
        }
    }

    pub(crate) fn count(self, registry: &Registry, listener: &str) {
        self.add(registry, listener, 1);
    }

    /// Creates all series at 0, so that a rate shows the first event.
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
