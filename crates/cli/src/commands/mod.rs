//! One module per command, each with the command's arguments, implementation and output format.

pub(crate) mod acl;
pub(crate) mod broker;
pub(crate) mod client;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod console;
pub(crate) mod consume;
pub(crate) mod doctor;
pub(crate) mod generate;
pub(crate) mod group;
mod group_describe;
mod group_history;
mod group_records;
pub(crate) mod jmx;
pub(crate) mod link_tools;
pub(crate) mod load;
pub(crate) mod log;
pub(crate) mod metadata;
mod metadata_hash;
pub(crate) mod metrics;
pub(crate) mod migrate;
pub(crate) mod mirror;
pub(crate) mod partition;
pub(crate) mod produce;
pub(crate) mod profile;
pub(crate) mod quorum;
pub(crate) mod quota;
pub(crate) mod reassignment;
pub(crate) mod schema;
pub(crate) mod security;
pub(crate) mod storage;
pub(crate) mod tier;
pub(crate) mod top;
pub(crate) mod topic;
pub(crate) mod txn;
pub(crate) mod user;
pub(crate) mod version;

use ottla_admin::{Exit, Failure};

use crate::terminal::Terminal;

/// Reports the failures of an operation on `total` resources, and returns the overall exit code.
pub(crate) fn report_failures(terminal: Terminal, total: usize, failures: Vec<Failure>) -> Exit {
    for failure in &failures {
        terminal.report_failure(failure);
    }
    match failures.first() {
        None => Exit::Ok,
        Some(first) if failures.len() == total => first.exit,
        Some(_) => Exit::PartialFailure,
    }
}
