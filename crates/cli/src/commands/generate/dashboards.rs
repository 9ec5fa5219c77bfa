//! The dashboards, one file each.

mod clients;
mod cluster;
mod groups;
mod log;
mod quorum;
mod topics;

use super::dashboard::Dashboard;

/// All dashboards, most important first.
pub(super) static ALL: &[&Dashboard] = &[
    &cluster::DASHBOARD,
    &quorum::DASHBOARD,
    &topics::DASHBOARD,
    &groups::DASHBOARD,
    &clients::DASHBOARD,
    &log::DASHBOARD,
];
