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
    if let Some(code) = console::run_decoder_if_requested() {
        return code;
    }

    ottla_cli::apply_java_trust_store();

    // Under the name of a Kafka tool, such as `kafka-topics.sh`, the binary acts as that tool.
    let mut arguments = std::env::args_os();
    match arguments.next().as_deref().map_or(Ok(None), Tool::from_program_name) {
        Ok(Some(tool)) => {
            let run = tool.run(arguments.collect(), &storage::LocalStorageFormatter);
            let code = block_on(None, run).unwrap_or_else(|failure| {
                write_stderr(&format!("error: {failure}\n"));
                failure.exit.code()
            });
            return ExitCode::from(code);
        }
        Ok(None) => {}
        Err(missing) => {
            write_stderr(&format!("{missing}\n"));
            return ExitCode::FAILURE;
        }
    }

    let cli = Cli::from_arguments(std::env::args_os()).unwrap_or_else(|error| error.exit());
    cli.warn_about_unused_options();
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
    if matches!(local, BinaryCommand::Server(_) | BinaryCommand::Dev(_)) {
        ottla_sys::limit_retained_memory();
        ottla_sys::essential::set_panic_handler(node::exit_after_panic);
    }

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

#[cfg(test)]
mod tests {
    use std::process::Command;
    use std::time::Duration;

    use ottla_testkit::{TempDir, run_with_timeout};
    use tracing_subscriber::layer::{Context, Layer, SubscriberExt as _};
    use tracing_subscriber::util::SubscriberInitExt as _;

    use super::*;

    /// Set in the child process, which runs the node.
    const CHILD_VARIABLE: &str = "RUN_PANICKING_NODE";

    /// Makes the quorum thread panic when it logs anything but an error.
    struct PanicInQuorum;

    impl<S: tracing::Subscriber> Layer<S> for PanicInQuorum {
        fn on_event(&self, event: &tracing::Event<'_>, _: Context<'_, S>) {
            let is_error = *event.metadata().level() == tracing::Level::ERROR;
            assert!(is_error || std::thread::current().name() != Some("quorum"), "injected");
        }
    }

    #[test]
    fn panic_of_an_essential_thread_ends_the_process() {
        if std::env::var_os(CHILD_VARIABLE).is_some() {
            tracing_subscriber::registry()
                .with(tracing_subscriber::fmt::layer())
                .with(PanicInQuorum)
                .init();

            let arguments =
                ["ottla", "dev", "--port", "0", "--data", "data"].map(std::ffi::OsString::from);
            let cli = Cli::from_arguments(arguments).unwrap();
            run(cli.binary_command().unwrap(), cli.terminal()).unwrap();
            return;
        }

        let dir = TempDir::new("panic").unwrap();
        let mut node = Command::new(std::env::current_exe().unwrap());
        node.args(["panic_of_an_essential_thread", "--nocapture"])
            .env(CHILD_VARIABLE, "1")
            .current_dir(dir.path());

        let result = run_with_timeout(&mut node, "", Duration::from_secs(60)).unwrap();
        assert_eq!(result.code, Some(1), "{}", result.stderr);
        assert!(
            result.stdout.contains("essential thread or task has panicked"),
            "{}",
            result.stdout
        );
    }
}
