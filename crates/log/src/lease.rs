//! A lease that lets a job use its log's directory path without holding the log's lock.
//!
//! After a deletion or a move, the same path may refer to another log's directory, and after a truncation the job's
//! data may be stale. The log therefore revokes the lease first, which waits for the job's current operation and
//! prevents all later ones.

use ottla_sys::threads::Mutex;

/// Shared by a job and its log.
#[derive(Debug, Default)]
pub(crate) struct Lease {
    revoked: Mutex<bool>,
}

impl Lease {
    /// Runs an operation that uses the path; returns `None` if the lease was revoked.
    pub(crate) fn run_if_valid<T>(&self, operation: impl FnOnce() -> T) -> Option<T> {
        let revoked = self.revoked.lock();
        (!*revoked).then(operation)
    }

    pub(crate) fn is_revoked(&self) -> bool {
        *self.revoked.lock()
    }

    /// Waits for the current operation to finish, and prevents later ones.
    pub(crate) fn revoke(&self) {
        *self.revoked.lock() = true;
    }
}
