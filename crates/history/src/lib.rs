//! Checks the sends and reads that clients observed on one topic for anomalies that a correct cluster cannot produce.
//!
//! A test records [`Operation`]s as JSON lines while it runs and passes them to [`check`], which returns a [`Report`]
//! of every [`Anomaly`]. The test decides which anomalies matter: without idempotence, for example, duplicates are
//! allowed.
//!
//! This crate does not connect to a cluster, read the clock or files, or check transactions.

#![doc = include_str!("../README.md")]

mod commits;
mod deprecated;
mod json_lines;
mod operation;
mod order;
mod report;
mod values;

pub use deprecated::*;
pub use json_lines::LineError;
pub use operation::{ClientId, Operation, OperationKind, Outcome, Read, Sent, Value};
pub use report::{Anomaly, Finding, Report};

/// Checks a history for all anomalies.
pub fn check(operations: &[Operation]) -> Report {
    let mut report = Report::default();
    let observed_offsets = values::check(operations, &mut report);
    order::check(operations, &observed_offsets, &mut report);
    commits::check(operations, &mut report);
    report
}
