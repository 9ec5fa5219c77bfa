//! The `ottla` binary: argument parsing, startup, signal handling and exit codes.
//!
//! The `ottla_cli` crate implements the commands that talk to a cluster, and `ottla_devcluster` runs several nodes for
//! `ottla dev`. This crate contains the commands that run a single node or write its files, and connects
//! `ottla load` and `ottla console` to their crates.

mod console;
mod escape;
mod load;
mod logging;
mod node;
mod quorum;
mod restart;
mod runtime;
mod signals;
mod startup_error;
mod storage;

use std::process::ExitCode;

use ottla_cli::{BinaryCommand, Cli, Exit, Failure, write_stderr};
use ottla_kafka_tools::Tool;

use runtime::block_on;

fn main() -> ExitCode {
    ottla_cli::apply_java_trust_store();
    let mut arguments = std::env::args_os();
    match arguments.next().as_deref().map_or(Ok(None), Tool::from_program_name) {
        Ok(Some(tool)) => {
            let run = tool.run(arguments.collect(), &storage::LocalStorageFormatter);
            return ExitCode::from(block_on(None, run).unwrap_or_else(|failure| {
                write_stderr(&format!("error: {failure}\n"));
                failure.exit.code()
            }));
        }
        Ok(None) => {}
        Err(missing) => {
            write_stderr(&format!("{missing}\n"));
            return ExitCode::FAILURE;
        }
    }
    let cli = Cli::from_arguments(std::env::args_os()).unwrap_or_else(|error| error.exit());
    cli.warn_about_unused_options();
    if matches!(cli.binary_command(), Some(BinaryCommand::Server(_) | BinaryCommand::Dev(_))) {
        ottla_sys::limit_retained_memory();
        ottla_sys::essential::set_panic_handler(node::exit_after_panic);
    }
    let terminal = cli.terminal();
    let result = match cli.binary_command() {
        None => block_on(None, ottla_cli::run(cli, storage::check_startup)),
        Some(local) => run(local, terminal),
    };
    let exit = result.unwrap_or_else(|failure| {
        terminal.report_failure(&failure);
        failure.exit
    });
    ExitCode::from(exit.code())
}

fn run(local: BinaryCommand, terminal: ottla_cli::Terminal) -> Result<Exit, Failure> {
    match local {
        BinaryCommand::Server(args) => node::run_server(&args, terminal),
        BinaryCommand::Dev(args) if args.is_cluster() => {
            block_on(None, node::run_dev_cluster(args))?
        }
        BinaryCommand::Dev(args) => node::run_dev_node(args, terminal),
        BinaryCommand::Console(args, connection) => {
            block_on(Some(1), console::run(args, *connection, terminal))?
        }
        BinaryCommand::StorageFormat(args) => block_on(None, storage::format(&args, terminal))?,
        BinaryCommand::QuorumRecover(args) => block_on(None, quorum::recover(&args, terminal))?,
        BinaryCommand::QuorumRejoin(args) => block_on(None, quorum::rejoin(&args, terminal))?,
        BinaryCommand::StorageInfo(args) => storage::print_storage_info(&args, terminal),
        BinaryCommand::Load(command, connection) => {
            block_on(None, load::run(command, *connection, terminal))?
        }
        BinaryCommand::LinkTools(args) => {
            ottla_cli::link_tools(&args, &Vec::from_iter(Tool::names()), terminal)
        }
    }
}
