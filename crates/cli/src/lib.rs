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
mod client_config;
mod commands;
mod connect;
mod diagnosis;
mod embedded;
mod escape;
mod exit;
mod format;
mod http;
mod output;
mod run;
mod settings;
mod spellings;
mod suggest;
mod table;
mod terminal;
mod units;
mod unused_options;

pub use args::{
    Cli, Color, ConnectionArgs, DevArgs, DevFormat, LogFormat, OutputFormat, ServerArgs,
    StorageCommand, StorageFormatArgs, StorageInfoArgs,
};
pub use commands::console::{ConsoleArgs, ConsoleClient};
pub use commands::consume::output::record_to_json;
pub use commands::doctor::describe_port_owner;
pub use commands::link_tools::{LinkArgs, link_tools};
pub use commands::load::{LoadCommand, LoadRunArgs, PerfToolArgs};
pub use commands::produce::record::parse_json_record;
pub use commands::quorum::{QuorumRecoverArgs, QuorumRepairArgs};
pub use commands::storage::joining_node_hint;
pub use commands::topic::require_topic;
pub use connect::build_client_options;
pub use embedded::{CommandOutput, EmbeddedCommand, SharedOutput};
pub use exit::{Exit, Failure, format_with_causes};
pub use ottla_cli_support::{SystemLookup, apply_java_trust_store, read_secrets, write_stderr};
pub use output::{Render, TableRow, Text};
pub use run::{BinaryCommand, StartupCheck, run};
pub use settings::{cluster_id_from_env, read_settings};
pub use table::Table;
pub use terminal::Terminal;
