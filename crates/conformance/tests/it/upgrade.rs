//! Upgrades between releases: data directories of earlier releases, rolling restarts under load, feature levels, and
//! the migration from Kafka.

mod commands;
mod formats;
mod golden;
mod journal;
mod migration;
mod migration_crash;
mod migration_guide;
mod nodes;
mod operator;
mod rolling;
mod workload;
