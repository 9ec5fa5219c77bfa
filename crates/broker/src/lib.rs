//! Assembly of Ottla's layers into a Kafka broker and controller.
//!
//! [`Node::start`] makes a running node from a configuration: it opens directories, resumes the
//! metadata quorum, follows the metadata, and serves Kafka's protocol. API handlers are in
//! `api`, one file each; `parts` is what they use, made by `node`. [`storage`] formats directories.
//!
//! What this crate is not: it parses no command line and prints nothing; decisions are made by
//! the cores that it drives.

#![doc = include_str!("../README.md")]

mod api;
mod authentication;
mod authorization;
mod config_rules;
mod coordinated;
mod dispatch;
mod error_code;
mod fetch_session;
mod figures;
mod log_levels;
mod node;
mod parts;
mod permissions;
mod quotas;
mod request;
mod request_timer;
pub mod storage;
mod topic_creation;

pub use authorization::AUDIT_LOGGER;
pub use log_levels::{LogLevel, LogLevels, ROOT_LOGGER};
pub use node::{Node, StartError, StartOptions};
pub use ottla_net::BindError;
