//! Scenarios with a real log. The cluster simulation combines them with faults.
#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests fail by panicking")]

mod encryption;
mod fixture;
mod formats;
mod import;
mod local_log;
mod planning;
mod reading;
mod scheduling;
mod schemas_backup;
