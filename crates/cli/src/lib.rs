//! The `ottla` commands, built on the client crate.
//!
//! [`Cli`] is the parsed command line; [`run()`] executes a command and returns its exit code. Commands that run a node
//! or access its storage (such as `server`, `storage format` and `quorum recover`), `load` and `link-tools` are parsed
//! here but executed by the binary, which links the broker and the other tools: see [`Cli::binary_command`].
//!
//! Conventions: results go to stdout as text, JSON or YAML, and everything else to stderr; colour and progress bars
//! appear only on a terminal; destructive commands prompt on a terminal and require `--yes` otherwise; exit codes are
//! defined by [`Exit`].
//!
//! The crate talks to brokers only through the APIs that they offer to every client. It also reads a node's files, but
//! writes only its partition files, for `ottla log`.

#![doc = include_str!("../README.md")]

mod args;
mod capture;
mod cli;
mod client_config;
mod commands;
mod connect;
mod embedded;
mod escape;
mod format;
mod http;
mod output;
mod registry_args;
mod run;
mod spellings;
mod stop_signals;
mod table;
mod terminal;
mod units;
mod unused_options;

pub use args::{
    ConnectionArgs, DevArgs, DevFormat, LogFormat, ServerArgs, StorageCommand, StorageFormatArgs,
    StorageInfoArgs,
};
pub use capture::{CommandOutput, SharedOutput};
pub use cli::Cli;
pub use commands::console::{ConsoleArgs, ConsoleClient};
pub use commands::consume::output::record_to_json;
pub use commands::link_tools::{LinkArgs, link_tools};
pub use commands::load::{LoadCommand, LoadRunArgs, PerfToolArgs};
pub use commands::produce::record::parse_json_record;
pub use commands::quorum::{QuorumRecoverArgs, QuorumRepairArgs};
pub use connect::build_client_options;
pub use embedded::EmbeddedCommand;
pub use ottla_admin::doctor::describe_port_owner;
pub use ottla_admin::settings::{
    StartupCheck, cluster_id_from_env, joining_node_hint, read_settings,
};
pub use ottla_admin::{Exit, Failure};
pub use ottla_cli_support::{SystemLookup, apply_java_trust_store, read_secrets, write_stderr};
pub use ottla_types::format_with_causes;
pub use output::{OutputFormat, Render, TableRow, Text};
pub use run::{BinaryCommand, run};
pub use stop_signals::StopSignals;
pub use table::Table;
pub use terminal::{Color, Terminal};
