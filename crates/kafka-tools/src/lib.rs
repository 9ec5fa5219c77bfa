//! Drop-in replacements for Kafka's command-line tools: when `ottla` is invoked through a link named `kafka-topics.sh`,
//! it acts as that tool.
//!
//! Flags, output and exit codes match Kafka 4.3's tools; `crates/conformance/tests/it/tool_parity.rs` runs both and
//! compares them. The usage messages differ, and there are no stack traces.
//!
//! `ottla`'s own subcommands are not available through these links. If the link is named after an unsupported Kafka
//! script, the binary reports that the tool is missing instead of parsing the arguments as an `ottla` command.

#![doc = include_str!("../README.md")]

mod argparse4j;
mod connect;
mod early_exit;
mod feature_levels;
mod group_config;
mod input;
mod java;
mod java_time;
mod joptsimple;
mod json_events;
mod json_file;
mod latencies;
mod missing_topics;
mod output;
mod tools;

use std::ffi::{OsStr, OsString};
use std::path::Path;

use ottla_types::LocalBoxFuture;

use early_exit::{EarlyExit, ToolResult};
use joptsimple::{OptionSpec, Options};
use output::{print_error, print_line};

pub use tools::{FormatRequest, InitialVoters, StorageFormatter};

/// A Kafka command-line tool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tool {
    /// `kafka-acls`
    Acls,
    /// `kafka-topics`
    Topics,
    /// `kafka-console-consumer`
    ConsoleConsumer,
    /// `kafka-console-producer`
    ConsoleProducer,
    /// `kafka-get-offsets`
    GetOffsets,
    /// `kafka-groups`
    Groups,
    /// `kafka-broker-api-versions`
    BrokerApiVersions,
    /// `kafka-log-dirs`
    LogDirs,
    /// `kafka-cluster`
    Cluster,
    /// `kafka-configs`
    Configs,
    /// `kafka-features`
    Features,
    /// `kafka-storage`
    Storage,
    /// `kafka-dump-log`
    DumpLog,
    /// `kafka-consumer-groups`
    ConsumerGroups,
    /// `kafka-delete-records`
    DeleteRecords,
    /// `kafka-leader-election`
    LeaderElection,
    /// `kafka-metadata-quorum`
    MetadataQuorum,
    /// `kafka-reassign-partitions`
    ReassignPartitions,
    /// `kafka-delegation-tokens`
    DelegationTokens,
    /// `kafka-client-metrics`
    ClientMetrics,
    /// `kafka-jmx`
    Jmx,
    /// `kafka-metadata-shell`
    MetadataShell,
    /// `kafka-replica-verification`
    ReplicaVerification,
    /// `kafka-server-start`
    ServerStart,
    /// `kafka-server-stop`
    ServerStop,
    /// `kafka-streams-application-reset`
    StreamsApplicationReset,
    /// `kafka-share-groups`
    ShareGroups,
    /// `kafka-streams-groups`
    StreamsGroups,
    /// `kafka-console-share-consumer`
    ConsoleShareConsumer,
    /// `kafka-verifiable-share-consumer`
    VerifiableShareConsumer,
    /// `kafka-verifiable-consumer`
    VerifiableConsumer,
    /// `kafka-verifiable-producer`
    VerifiableProducer,
    /// `kafka-share-consumer-perf-test`
    ShareConsumerPerf,
    /// `kafka-run-class`
    RunClass,
    /// `kafka-transactions`
    Transactions,
    /// `kafka-producer-perf-test`, `kafka-consumer-perf-test` or `kafka-e2e-latency`
    PerfTool(PerfTool),
}

/// A Kafka performance test tool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PerfTool {
    /// `kafka-producer-perf-test`
    Producer,
    /// `kafka-consumer-perf-test`
    Consumer,
    /// `kafka-e2e-latency`
    EndToEnd,
}

/// Each tool by program name, without the optional `.sh` suffix.
const TOOLS: [(&str, Tool); 38] = [
    ("kafka-acls", Tool::Acls),
    ("kafka-broker-api-versions", Tool::BrokerApiVersions),
    ("kafka-client-metrics", Tool::ClientMetrics),
    ("kafka-cluster", Tool::Cluster),
    ("kafka-configs", Tool::Configs),
    ("kafka-console-consumer", Tool::ConsoleConsumer),
    ("kafka-console-producer", Tool::ConsoleProducer),
    ("kafka-console-share-consumer", Tool::ConsoleShareConsumer),
    ("kafka-consumer-groups", Tool::ConsumerGroups),
    ("kafka-consumer-perf-test", Tool::PerfTool(PerfTool::Consumer)),
    ("kafka-delegation-tokens", Tool::DelegationTokens),
    ("kafka-delete-records", Tool::DeleteRecords),
    ("kafka-dump-log", Tool::DumpLog),
    ("kafka-e2e-latency", Tool::PerfTool(PerfTool::EndToEnd)),
    ("kafka-features", Tool::Features),
    ("kafka-get-offsets", Tool::GetOffsets),
    ("kafka-groups", Tool::Groups),
    ("kafka-jmx", Tool::Jmx),
    ("kafka-leader-election", Tool::LeaderElection),
    ("kafka-log-dirs", Tool::LogDirs),
    ("kafka-metadata-quorum", Tool::MetadataQuorum),
    ("kafka-metadata-shell", Tool::MetadataShell),
    ("kafka-producer-perf-test", Tool::PerfTool(PerfTool::Producer)),
    ("kafka-reassign-partitions", Tool::ReassignPartitions),
    ("kafka-replica-verification", Tool::ReplicaVerification),
    ("kafka-run-class", Tool::RunClass),
    ("kafka-server-start", Tool::ServerStart),
    ("kafka-server-stop", Tool::ServerStop),
    ("kafka-share-consumer-perf-test", Tool::ShareConsumerPerf),
    ("kafka-share-groups", Tool::ShareGroups),
    ("kafka-storage", Tool::Storage),
    ("kafka-streams-application-reset", Tool::StreamsApplicationReset),
    ("kafka-streams-groups", Tool::StreamsGroups),
    ("kafka-topics", Tool::Topics),
    ("kafka-transactions", Tool::Transactions),
    ("kafka-verifiable-consumer", Tool::VerifiableConsumer),
    ("kafka-verifiable-producer", Tool::VerifiableProducer),
    ("kafka-verifiable-share-consumer", Tool::VerifiableShareConsumer),
];

/// Kafka's scripts that are not supported.
const UNSUPPORTED: [&str; 4] =
    ["connect-distributed", "connect-mirror-maker", "connect-plugin-path", "connect-standalone"];

/// The Kafka release whose tools are reproduced.
const VERSION: &str = "4.3.1";

impl Tool {
    /// The names of all tools, in alphabetical order.
    pub fn names() -> impl Iterator<Item = &'static str> {
        TOOLS.into_iter().map(|(name, _)| name)
    }

    /// Looks up the tool for a program name.
    ///
    /// # Errors
    /// Returns a message for the user if the name is that of an unsupported Kafka script.
    pub fn from_program_name(program: &OsStr) -> Result<Option<Self>, String> {
        let Some(name) = Path::new(program).file_name().and_then(OsStr::to_str) else {
            return Ok(None);
        };
        let name = name.strip_suffix(".sh").unwrap_or(name);
        if UNSUPPORTED.contains(&name) {
            let hint =
                "Apache Kafka's own tool works with Ottla if Ottla supports the APIs that it uses.";
            return Err(format!("ottla does not include the tool {name}. {hint}"));
        }
        Ok(TOOLS.iter().find(|(known, _)| *known == name).map(|(_, tool)| *tool))
    }

    /// Runs the tool and returns its exit code. `arguments` excludes the program name.
    pub fn run(
        self,
        arguments: Vec<OsString>,
        disk: &dyn StorageFormatter,
    ) -> LocalBoxFuture<'_, u8> {
        Box::pin(async move {
            let arguments: Vec<String> =
                arguments.into_iter().map(|arg| arg.to_string_lossy().into_owned()).collect();
            let (options, result) = tools::run(self, &arguments, disk).await;
            report_exit(options, result)
        })
    }
}

impl PerfTool {
    /// Runs the tool and returns its exit code. Unlike [`Tool::run`], it needs no [`StorageFormatter`].
    pub fn run(self, arguments: &[String]) -> LocalBoxFuture<'_, u8> {
        Box::pin(async move {
            let (options, result) = tools::run_perf_tool(self, arguments).await;
            report_exit(options, result)
        })
    }
}

/// Prints the output of an early exit, if any, and returns the tool's exit code.
fn report_exit(options: &[OptionSpec], result: ToolResult<()>) -> u8 {
    match result {
        Ok(()) => 0,
        Err(EarlyExit::Usage(message)) => {
            print_error(&message);
            print_error(joptsimple::usage(options).trim_end());
            1
        }
        Err(EarlyExit::Exit { out, err, code }) => {
            if !out.is_empty() {
                print_line(&out);
            }
            if !err.is_empty() {
                print_error(&err);
            }
            code
        }
        Err(EarlyExit::Exception { message, .. }) => {
            print_error(&message);
            1
        }
    }
}

/// Handles `--help`, `--version` and an empty command line, which most tools check first.
fn handle_help_or_version(options: &Options, about: &str) -> ToolResult<()> {
    if options.is_empty() || options.has("help") {
        return Err(EarlyExit::Usage(about.to_owned()));
    }
    if options.has("version") {
        return Err(EarlyExit::success(VERSION));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_names_resolve_to_tools() {
        let tool = |name: &str| Tool::from_program_name(OsStr::new(name)).unwrap();
        assert_eq!(tool("/usr/bin/kafka-topics.sh"), Some(Tool::Topics));
        assert_eq!(tool("kafka-topics"), Some(Tool::Topics));
        let page = include_str!("../../../docs/reference/kafka-tools.md");
        for (name, _) in TOOLS {
            assert!(
                page.contains(&format!("| `{name}` |")),
                "{name} is missing from docs/reference/kafka-tools.md"
            );
        }
        for other in ["ottla", "kafka-topic", "kafka-topics.bat", "/kafka-topics/ottla", ""] {
            assert_eq!(tool(other), None, "{other}");
        }
        for name in UNSUPPORTED {
            assert!(
                !TOOLS.iter().any(|(known, _)| *known == name),
                "{name} is listed as both supported and unsupported"
            );
            let error =
                Tool::from_program_name(OsStr::new(&format!("/bin/{name}.sh"))).unwrap_err();
            assert!(error.contains(name), "{error}");
        }
    }
}
