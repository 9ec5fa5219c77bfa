//! The audit log, `kafka.authorizer.logger`.
//!
//! It records every admin change made by a client, and denied requests. Denials are rate-limited, so that a client
//! cannot fill the disk. As in Kafka, DEBUG adds allowed requests, and TRACE adds checks that only filter a response.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use ottla_auth::Action;
use ottla_types::MonoTime;

use super::Permissions;
use crate::authentication::ClientIdentity;

/// Name of the logger.
pub const AUDIT_LOGGER: &str = "kafka.authorizer.logger";

/// Maximum number of denials logged per second; the rest are only counted.
const DENIALS_PER_SECOND: u64 = 100;

#[derive(Debug, Default)]
pub(super) struct AuditLog {
    second: AtomicU64,
    denials: AtomicU64,
}

/// One decision, formatted as in Kafka's audit log.
pub(super) struct AuditEntry<'a> {
    pub(super) permissions: &'a Permissions,
    pub(super) action: Action<'a>,
    pub(super) is_allowed: bool,
    pub(super) rule: &'a dyn fmt::Display,
}

impl AuditLog {
    /// Logs a decision; `is_requested` is false if it only filters a response.
    pub(super) fn log_decision(&self, entry: &AuditEntry<'_>, is_requested: bool) {
        match (is_requested, entry.is_allowed) {
            (false, _) => tracing::trace!(target: AUDIT_LOGGER, "{entry}"),
            (true, true) => tracing::debug!(target: AUDIT_LOGGER, "{entry}"),
            (true, false) if self.should_log_denial(entry.permissions.now) => {
                tracing::info!(target: AUDIT_LOGGER, "{entry}");
            }
            (true, false) => {}
        }
    }

    fn should_log_denial(&self, now: MonoTime) -> bool {
        let second = now.as_millis() / 1000;
        // Use `fetch_max`, because a request that has waited carries an old timestamp and must not reset the count.
        if self.second.fetch_max(second, Ordering::Relaxed) < second {
            let previous = self.denials.swap(0, Ordering::Relaxed);
            if previous > DENIALS_PER_SECOND {
                let left_out = previous - DENIALS_PER_SECOND;
                tracing::info!(target: AUDIT_LOGGER, left_out, "additional denied requests were not logged");
            }
        }
        self.denials.fetch_add(1, Ordering::Relaxed) < DENIALS_PER_SECOND
    }
}

impl fmt::Display for AuditEntry<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { permissions, action: Action { operation, resource_type, name }, rule, .. } =
            self;
        let ClientIdentity { principal, host, .. } = &*permissions.identity;
        let operation = operation.title();
        let kind = resource_type.title();
        let api = permissions.api;
        let result = if self.is_allowed { "Allowed" } else { "Denied" };
        write!(
            f,
            "Principal = {principal} is {result} operation = {operation} from host = {host} on resource = \
             {kind}:LITERAL:{name} for request = {api} with resourceRefCount = 1 based on rule {rule}"
        )
    }
}

impl Permissions {
    /// Logs a change made by the client, if an authorizer is configured. `change` must not contain secrets.
    pub(crate) fn log_change(&self, change: fmt::Arguments<'_>) {
        if self.has_authorizer() {
            let ClientIdentity { principal, host, .. } = &*self.identity;
            let api = self.api;
            tracing::info!(target: AUDIT_LOGGER, "Principal = {principal} from host = {host} {change} for request = {api}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denials_are_limited_per_second() {
        let log = AuditLog::default();
        let logged = |millis| {
            (0..150).filter(|_| log.should_log_denial(MonoTime::from_millis(millis))).count()
        };
        assert_eq!([logged(1_000), logged(1_999), logged(2_000), logged(0)], [100, 0, 100, 0]);
    }
}
