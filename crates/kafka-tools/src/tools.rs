//! One module per Kafka tool, and the dispatch to them.

mod acls;
mod broker_api_versions;
mod client_metrics;
mod cluster;
mod configs;
mod console_consumer;
mod console_producer;
mod console_share_consumer;
mod consumer_groups;
mod consumer_perf;
mod delegation_tokens;
mod delete_records;
mod dump_log;
mod e2e_latency;
mod features;
mod get_offsets;
mod group_types;
mod groups;
mod jmx;
mod leader_election;
mod log_dirs;
mod metadata_quorum;
mod metadata_shell;
mod producer_perf;
mod reassign_partitions;
mod replica_verification;
mod run_class;
mod server;
mod share_consumer_perf;
mod share_groups;
mod storage;
mod streams_groups;
mod streams_reset;
mod topics;
mod transactions;
mod verifiable_consumer;
mod verifiable_producer;
mod verifiable_share_consumer;

pub use storage::{FormatRequest, InitialVoters, StorageFormatter};

use crate::early_exit::ToolResult;
use crate::joptsimple::OptionSpec;
use crate::{PerfTool, Tool};

/// Runs a tool. Also returns its options for the usage message; the list is empty if the tool prints its own usage.
pub(crate) async fn run(
    tool: Tool,
    arguments: &[String],
    disk: &dyn StorageFormatter,
) -> (&'static [OptionSpec], ToolResult<()>) {
    match tool {
        Tool::Acls => (acls::OPTIONS, acls::run(arguments).await),
        Tool::Topics => (topics::OPTIONS, topics::run(arguments).await),
        Tool::ConsoleConsumer => {
            (console_consumer::OPTIONS, console_consumer::run(arguments).await)
        }
        Tool::ConsoleProducer => {
            (console_producer::OPTIONS, console_producer::run(arguments).await)
        }
        Tool::GetOffsets => (get_offsets::OPTIONS, get_offsets::run(arguments).await),
        Tool::Groups => (groups::OPTIONS, groups::run(arguments).await),
        Tool::BrokerApiVersions => {
            (broker_api_versions::OPTIONS, broker_api_versions::run(arguments).await)
        }
        Tool::ConsumerGroups => (consumer_groups::OPTIONS, consumer_groups::run(arguments).await),
        Tool::DelegationTokens => {
            (delegation_tokens::OPTIONS, delegation_tokens::run(arguments).await)
        }
        Tool::DeleteRecords => (delete_records::OPTIONS, delete_records::run(arguments).await),
        Tool::LeaderElection => (leader_election::OPTIONS, leader_election::run(arguments).await),
        Tool::ReassignPartitions => {
            (reassign_partitions::OPTIONS, reassign_partitions::run(arguments).await)
        }
        Tool::Cluster => (&[], cluster::run(arguments).await),
        Tool::Configs => (configs::OPTIONS, configs::run(arguments).await),
        Tool::Features => (&[], features::run(arguments).await),
        Tool::MetadataQuorum => (&[], metadata_quorum::run(arguments).await),
        Tool::Storage => (&[], storage::run(arguments, disk)),
        Tool::DumpLog => (dump_log::OPTIONS, dump_log::run(arguments)),
        Tool::ClientMetrics => (client_metrics::OPTIONS, client_metrics::run(arguments).await),
        Tool::Jmx => (jmx::OPTIONS, jmx::run(arguments).await),
        Tool::MetadataShell => (&[], metadata_shell::run(arguments)),
        Tool::ReplicaVerification => {
            (replica_verification::OPTIONS, replica_verification::run(arguments).await)
        }
        Tool::ServerStart => (&[], server::start(arguments)),
        Tool::ServerStop => (&[], server::stop(arguments)),
        Tool::StreamsApplicationReset => {
            (streams_reset::OPTIONS, streams_reset::run(arguments).await)
        }
        Tool::ShareGroups => (share_groups::OPTIONS, share_groups::run(arguments).await),
        Tool::StreamsGroups => (streams_groups::OPTIONS, streams_groups::run(arguments).await),
        Tool::ConsoleShareConsumer => {
            (console_share_consumer::OPTIONS, console_share_consumer::run(arguments).await)
        }
        Tool::VerifiableShareConsumer => (&[], verifiable_share_consumer::run(arguments).await),
        Tool::VerifiableConsumer => (&[], verifiable_consumer::run(arguments).await),
        Tool::VerifiableProducer => (&[], verifiable_producer::run(arguments).await),
        Tool::ShareConsumerPerf => {
            (share_consumer_perf::OPTIONS, share_consumer_perf::run(arguments).await)
        }
        Tool::RunClass => match run_class::resolve(arguments) {
            Ok((tool, arguments)) => Box::pin(run(tool, &arguments, disk)).await,
            Err(exit) => (&[], Err(exit)),
        },
        Tool::Transactions => (&[], transactions::run(arguments).await),
        Tool::PerfTool(tool) => run_perf_tool(tool, arguments).await,
        Tool::LogDirs => (log_dirs::OPTIONS, log_dirs::run(arguments).await),
    }
}

pub(crate) async fn run_perf_tool(
    tool: PerfTool,
    arguments: &[String],
) -> (&'static [OptionSpec], ToolResult<()>) {
    match tool {
        PerfTool::Producer => (&[], run_on_worker(producer_perf::run(arguments.to_vec())).await),
        PerfTool::Consumer => (consumer_perf::OPTIONS, consumer_perf::run(arguments).await),
        PerfTool::EndToEnd => {
            (e2e_latency::OPTIONS, run_on_worker(e2e_latency::run(arguments.to_vec())).await)
        }
    }
}

/// Runs a tool on a Tokio worker thread, because on the main thread every response would cost a cross-thread wakeup.
async fn run_on_worker(
    tool: impl Future<Output = ToolResult<()>> + Send + 'static,
) -> ToolResult<()> {
    tokio::spawn(tool).await.map_err(std::io::Error::from)?
}
