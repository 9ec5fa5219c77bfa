//! The `ottla` binary: argument parsing, startup, signal handling and exit codes.
//!
//! The `ottla_cli` crate implements the commands that talk to a cluster, and `ottla_devcluster` runs several nodes for
//! `ottla dev`. This crate contains the commands that run a single node or write its files.

mod escape;
mod logging;
mod node;
mod quorum;
mod restart;
mod signals;
mod startup_error;
mod storage;

use std::process::ExitCode;

use ottla_cli::{BinaryCommand, Cli, Exit, Failure, Tool, write_stderr};

fn main() -> ExitCode {
    ottla_cli::apply_java_trust_store();
    let mut arguments = std::env::args_os();
    match arguments.next().as_deref().map_or(Ok(None), Tool::from_program_name) {
        Ok(Some(tool)) => {
            return block_on(tool.run(arguments.collect(), &storage::LocalStorageFormatter));
        }
        Ok(None) => {}
        Err(missing) => {
            write_stderr(&format!("{missing}\n"));
            return ExitCode::FAILURE;
        }
    }
    let cli = Cli::from_arguments(std::env::args_os()).unwrap_or_else(|error| error.exit());
    cli.warn_about_unused_options();
    block_on(async {
        let exit = match cli.binary_command() {
            None => ottla_cli::run(cli, storage::check_startup).await,
            Some(local) => {
                let terminal = cli.terminal();
                run(local, terminal).await.unwrap_or_else(|failure| {
                    terminal.report_failure(&failure);
                    failure.exit
                })
            }
        };
        exit.code()
    })
}

/// Until a hung disk is detected, each connection that writes to it blocks one thread. They are started on demand.
const BLOCKING_THREADS_MAX: usize = 4096;

/// Runs a command to completion and returns its exit code.
fn block_on(command: impl Future<Output = u8>) -> ExitCode {
    let mut builder = tokio::runtime::Builder::new_multi_thread();
    let Ok(runtime) = builder.max_blocking_threads(BLOCKING_THREADS_MAX).enable_all().build()
    else {
        write_stderr("error: failed to start the async runtime's threads\n");
        return ExitCode::FAILURE;
    };
    let code = runtime.block_on(command);
    // A thread may still be reading stdin; the process does not wait for it.
    runtime.shutdown_background();
    ExitCode::from(code)
}

async fn run(local: BinaryCommand, terminal: ottla_cli::Terminal) -> Result<Exit, Failure> {
    match local {
        BinaryCommand::Server(args) => node::run_server(args, terminal).await,
        BinaryCommand::Dev(args) if args.is_cluster() => node::run_dev_cluster(args).await,
        BinaryCommand::Dev(args) => node::run_dev_node(args, terminal).await,
        BinaryCommand::StorageFormat(args) => storage::format(&args, terminal).await,
        BinaryCommand::QuorumRecover(args) => quorum::recover(&args, terminal).await,
        BinaryCommand::QuorumRejoin(args) => quorum::rejoin(&args, terminal).await,
        BinaryCommand::StorageInfo(args) => storage::print_storage_info(&args, terminal),
    }
}
