//! Upgrades between releases: data directories of earlier releases, rolling restarts under load, and feature levels.

mod commands;
mod formats;
mod golden;
mod journal;
mod nodes;
mod rolling;
mod workload;
