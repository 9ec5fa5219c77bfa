//! Parses the arguments, dispatches the command, and returns its exit code.

use std::ffi::OsString;
use std::io;

use clap::parser::ValueSource;
use clap::{CommandFactory, FromArgMatches};

use crate::args::StorageInfoArgs;
use crate::args::{
    Cli, Command, DevArgs, OutputFormat, ServerArgs, StorageCommand, StorageFormatArgs,
};
use crate::commands;
use crate::commands::quorum::{QuorumCommand, QuorumRecoverArgs, QuorumRepairArgs};
use crate::exit::{Exit, Failure};
use crate::terminal::Terminal;

/// Commands that the `ottla` binary executes itself, because they need broker code that this crate does not link.
#[derive(Clone, Debug)]
pub enum BinaryCommand {
    /// Run a node.
    Server(ServerArgs),
    /// Run a throwaway node or cluster.
    Dev(DevArgs),
    /// Format a node's directories.
    StorageFormat(StorageFormatArgs),
    /// Show how a node's directories are formatted.
    StorageInfo(StorageInfoArgs),
    /// Recover a quorum that has lost its majority.
    QuorumRecover(QuorumRecoverArgs),
    /// Prepare a former voter to join a recovered quorum.
    QuorumRejoin(QuorumRepairArgs),
}

/// Checks a node's directories with the broker's startup code, which this crate does not link. Returns notices, or the
/// failure that a start would report.
pub type StartupCheck = fn(&ottla_config::BrokerConfig) -> Result<Vec<String>, Failure>;

impl Cli {
    /// Parses a command line, program name first. The default command is `server`: `ottla a.properties --override k=v`
    /// means `ottla server a.properties --override k=v`.
    ///
    /// # Errors
    /// Returns clap's error; calling `exit` on it prints the message and exits with its code.
    pub fn from_arguments<I, T>(arguments: I) -> Result<Self, clap::Error>
    where
        I: IntoIterator<Item = T>,
        T: Into<OsString>,
    {
        let mut arguments: Vec<OsString> = arguments.into_iter().map(Into::into).collect();
        let is_server_arg =
            arguments.get(1).and_then(|first| first.to_str()).is_some_and(|first| {
                let option = first.split('=').next().unwrap_or(first);
                ["--override", "--strict", "--log-format", "--metrics-rules"].contains(&option)
                    || first.ends_with(".properties")
            });
        if is_server_arg {
            arguments.insert(1, OsString::from("server"));
        }
        commands::load::escape_tool_flags(&mut arguments);
        let mut command = Self::command();
        let mut matches = command.try_get_matches_from_mut(arguments)?;
        let is_explicit = matches.value_source("brokers") != Some(ValueSource::DefaultValue);
        let cli = Self::from_arg_matches_mut(&mut matches);
        let mut cli = cli.map_err(|error| error.format(&mut command))?;
        cli.connection.brokers_given = is_explicit;
        cli.connection.quiet = cli.quiet;
        Ok(cli)
    }

    /// Returns the command if the `ottla` binary must execute it itself; `None` if [`run`] executes it.
    pub fn binary_command(&self) -> Option<BinaryCommand> {
        match &self.command {
            None => Some(BinaryCommand::Server(ServerArgs::default())),
            Some(Command::Server(args)) => Some(BinaryCommand::Server(args.clone())),
            Some(Command::Dev(args)) => Some(BinaryCommand::Dev(args.clone())),
            Some(Command::Storage(StorageCommand::Format(args))) => {
                Some(BinaryCommand::StorageFormat(args.clone()))
            }
            Some(Command::Storage(StorageCommand::Info(args))) => {
                Some(BinaryCommand::StorageInfo(args.clone()))
            }
            Some(Command::Quorum(QuorumCommand::Recover(args))) => {
                Some(BinaryCommand::QuorumRecover(args.clone()))
            }
            Some(Command::Quorum(QuorumCommand::Rejoin(args))) => {
                Some(BinaryCommand::QuorumRejoin(args.clone()))
            }
            Some(_) => None,
        }
    }

    /// The terminal, configured from the global options.
    pub fn terminal(&self) -> Terminal {
        let output = if self.json { OutputFormat::Json } else { self.output };
        Terminal::new(output, self.color, self.no_header, self.quiet)
    }
}

/// Runs a command for which [`Cli::binary_command`] is `None`; reports its failure on stderr.
pub async fn run(cli: Cli, check_startup: StartupCheck) -> Exit {
    let terminal = cli.terminal();
    match dispatch(cli, terminal, check_startup).await {
        Ok(exit) => exit,
        Err(failure) => {
            terminal.report_failure(&failure);
            failure.exit
        }
    }
}

async fn dispatch(
    cli: Cli,
    terminal: Terminal,
    check_startup: StartupCheck,
) -> Result<Exit, Failure> {
    let connection = &cli.connection;
    let result = match cli.command {
        Some(Command::Topic(command)) => commands::topic::run(command, connection, terminal).await,
        Some(Command::Partition(command)) => {
            commands::partition::run(command, connection, terminal).await
        }
        Some(Command::Broker(command)) => {
            commands::broker::run(command, connection, terminal).await
        }
        Some(Command::Produce(args)) => commands::produce::run(args, connection, terminal).await,
        Some(Command::Consume(args)) => commands::consume::run(args, connection, terminal).await,
        Some(Command::Group(command)) => commands::group::run(command, connection, terminal).await,
        Some(Command::Load(command)) => commands::load::run(command, connection, terminal).await,
        Some(Command::Txn(command)) => commands::txn::run(command, connection, terminal).await,
        Some(Command::Config(command)) => {
            commands::config::run(command, connection, terminal, check_startup).await
        }
        Some(Command::Cluster(command)) => {
            commands::cluster::run(command, connection, terminal).await
        }
        Some(Command::Quorum(command)) => {
            commands::quorum::run(command, connection, terminal).await
        }
        Some(Command::Doctor(args)) => {
            commands::doctor::run(args, connection, terminal, check_startup).await
        }
        Some(Command::Metrics(command)) => commands::metrics::run(command, terminal).await,
        Some(Command::Client(command)) => commands::client::run(command, terminal).await,
        Some(Command::Quota(command)) => commands::quota::run(command, connection, terminal).await,
        Some(Command::User(command)) => commands::user::run(command, connection, terminal).await,
        Some(Command::Security(command)) => commands::security::run(command, terminal),
        Some(Command::Acl(command)) => commands::acl::run(command, connection, terminal).await,
        Some(Command::Top(args)) => commands::top::run(args, terminal).await,
        Some(Command::Jmx(command)) => commands::jmx::run(command, terminal).await,
        Some(Command::Log(command)) => commands::log::run(command, terminal),
        Some(Command::Metadata(command)) => commands::metadata::run(command, terminal),
        Some(Command::Storage(command)) => commands::storage::run(&command, terminal),
        Some(Command::Generate(command)) => commands::generate::run(&command, terminal),
        Some(Command::LinkTools(args)) => commands::link_tools::run(&args, terminal),
        Some(Command::Version) => commands::version::run(terminal),
        Some(Command::Completion { shell }) => {
            clap_complete::generate(shell, &mut Cli::command(), "ottla", &mut io::stdout());
            Ok(Exit::Ok)
        }
        None | Some(Command::Server(_) | Command::Dev(_)) => {
            Err(Failure::usage("this command is only available in the `ottla` binary"))
        }
    };
    match result {
        // A failure with `Exit::Ok` means that stdout was closed early, as by `| head`; exit without a message.
        Err(failure) if failure.exit == Exit::Ok => Ok(Exit::Ok),
        result => result,
    }
}
