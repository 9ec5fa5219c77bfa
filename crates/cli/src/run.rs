//! Parses the arguments, dispatches the command, and returns its exit code.

use std::ffi::OsString;

use clap::error::ErrorKind;
use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches};
use ottla_admin::settings::StartupCheck;
use ottla_admin::{Exit, Failure};
use ottla_types::LocalBoxFuture;

use crate::args::{
    ConnectionArgs, DevArgs, Origin, Origins, ServerArgs, StorageCommand, StorageFormatArgs,
    StorageInfoArgs,
};
use crate::cli::{Cli, Command};
use crate::client_config::brokers;
use crate::commands;
use crate::commands::config::ConfigCommand;
use crate::commands::console::ConsoleArgs;
use crate::commands::group::GroupCommand;
use crate::commands::link_tools::LinkArgs;
use crate::commands::load::LoadCommand;
use crate::commands::migrate::MigrateCommand;
use crate::commands::quorum::{QuorumCommand, QuorumRecoverArgs, QuorumRepairArgs};
use crate::commands::quota::QuotaCommand;
use crate::http::HttpArgs;
use crate::output::OutputFormat;
use crate::spellings::add_equivalents;
use crate::terminal::Terminal;

/// Commands that the `ottla` binary executes itself, because they need code that this crate does not link.
#[derive(Clone, Debug)]
pub enum BinaryCommand {
    /// Run a node.
    Server(ServerArgs),
    /// Run a throwaway node or cluster.
    Dev(DevArgs),
    /// Serve the web console.
    Console(ConsoleArgs, Box<ConnectionArgs>),
    /// Format a node's directories.
    StorageFormat(StorageFormatArgs),
    /// Show how a node's directories are formatted.
    StorageInfo(StorageInfoArgs),
    /// Recover a quorum that has lost its majority.
    QuorumRecover(QuorumRecoverArgs),
    /// Prepare a former voter to join a recovered quorum.
    QuorumRejoin(QuorumRepairArgs),
    /// Run a load test.
    Load(LoadCommand, Box<ConnectionArgs>),
    /// Create links that are named after Kafka's tools.
    LinkTools(LinkArgs),
}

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
        let mut matches = command
            .try_get_matches_from_mut(&arguments)
            .map_err(|error| add_equivalents(error, Self::command(), &arguments))?;
        let is_read_only = brokers::is_read_only(&matches);
        let origins = find_origins(&matches);
        let cli = Self::from_arg_matches_mut(&mut matches);
        let mut cli = cli.map_err(|error| error.format(&mut command))?;

        cli.connection.origins = origins;
        cli.connection.brokers_given = origins.brokers != Origin::Default;
        cli.connection.quiet = cli.quiet;
        cli.connection.is_read_only = is_read_only;
        restore_properties(&arguments, &mut cli.connection.properties);

        if let Some(message) = cli.find_unused_client_option() {
            return Err(command.error(ErrorKind::ArgumentConflict, message));
        }
        cli.warnings = cli.describe_unused_options();
        Ok(cli)
    }

    /// Returns the command if the `ottla` binary must execute it itself; `None` if [`run`] executes it.
    pub fn binary_command(&self) -> Option<BinaryCommand> {
        match &self.command {
            None => Some(BinaryCommand::Server(ServerArgs::default())),
            Some(Command::Server(args)) => Some(BinaryCommand::Server(args.clone())),
            Some(Command::Dev(args)) => Some(BinaryCommand::Dev(args.clone())),
            Some(Command::Console(args)) => {
                Some(BinaryCommand::Console(args.clone(), Box::new(self.connection.clone())))
            }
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
            Some(Command::Load(command)) => {
                Some(BinaryCommand::Load(command.clone(), Box::new(self.connection.clone())))
            }
            Some(Command::LinkTools(args)) => Some(BinaryCommand::LinkTools(args.clone())),
            Some(_) => None,
        }
    }

    /// The terminal, configured from the global options.
    pub fn terminal(&self) -> Terminal {
        let output = if self.json { OutputFormat::Json } else { self.output };
        let terminal = Terminal::new(output, self.color, self.no_header, self.quiet);

        if self.command.as_ref().is_none_or(Command::quotes_own_files) {
            terminal.with_line_feeds()
        } else {
            terminal
        }
    }
}

impl Command {
    /// Whether the command is a Kafka client.
    pub(crate) fn connects(&self) -> bool {
        match self {
            Self::Config(command) => matches!(
                command,
                ConfigCommand::Describe(_) | ConfigCommand::Alter(_) | ConfigCommand::List { .. }
            ),
            Self::Quorum(QuorumCommand::Recover(_) | QuorumCommand::Rejoin(_)) => false,
            Self::Migrate(command) => !matches!(command, MigrateCommand::Rehearse { .. }),
            Self::Topic(_)
            | Self::Partition(_)
            | Self::Produce(_)
            | Self::Consume(_)
            | Self::Schema(_)
            | Self::Load(_)
            | Self::Group(_)
            | Self::Txn(_)
            | Self::Tier(_)
            | Self::Mirror(_)
            | Self::Broker(_)
            | Self::Cluster(_)
            | Self::Quorum(_)
            | Self::Quota(_)
            | Self::User(_)
            | Self::Acl(_)
            | Self::Console(_)
            | Self::Doctor(_) => true,
            Self::Server(_)
            | Self::Dev(_)
            | Self::Storage(_)
            | Self::Profile(_)
            | Self::Log(_)
            | Self::Metadata(_)
            | Self::Client(_)
            | Self::Security(_)
            | Self::Top(_)
            | Self::Metrics(_)
            | Self::Jmx(_)
            | Self::Generate(_)
            | Self::LinkTools(_)
            | Self::Version
            | Self::Completion { .. } => false,
        }
    }

    /// Whether the command's messages are about the user's config or scenario files, and may have several lines.
    fn quotes_own_files(&self) -> bool {
        matches!(
            self,
            Self::Server(_)
                | Self::Dev(_)
                | Self::Storage(_)
                | Self::Load(_)
                | Self::Config(ConfigCommand::Check { .. } | ConfigCommand::Explain { .. })
                | Self::Quorum(QuorumCommand::Recover(_) | QuorumCommand::Rejoin(_))
        )
    }

    /// The HTTP options, if the command reads a node's HTTP listener.
    pub(crate) fn http_args(&mut self) -> Option<&mut HttpArgs> {
        match self {
            Self::Top(args) => Some(&mut args.http),
            Self::Group(GroupCommand::History(args)) => Some(&mut args.http),
            Self::Quota(QuotaCommand::Top { http }) => Some(http),
            Self::Metrics(command) => Some(command.http_args()),
            Self::Client(command) => Some(command.http_args()),
            Self::Jmx(command) => Some(command.http_args()),
            _ => None,
        }
    }
}

fn find_origins(matches: &ArgMatches) -> Origins {
    if let Some((_, matches)) = matches.subcommand() {
        return find_origins(matches);
    }
    // `value_source` panics for an option that the command does not have.
    let origin = |id: &str| match matches
        .ids()
        .find(|it| *it == id)
        .and_then(|_| matches.value_source(id))
    {
        Some(ValueSource::CommandLine) => Origin::CommandLine,
        Some(ValueSource::EnvVariable) => Origin::Environment,
        _ => Origin::Default,
    };
    Origins {
        brokers: origin("brokers"),
        file: origin("command_config"),
        profile: origin("profile"),
        timeout: origin("timeout"),
        client_id: origin("client_id"),
        http: origin("http"),
        http_token: origin("http_token_file"),
        http_password: origin("http_password_file"),
    }
}

/// Restores the `-X` options before a subcommand, which clap drops if there are more after it.
fn restore_properties(arguments: &[OsString], properties: &mut Vec<String>) {
    let mut words = arguments.iter().filter_map(|it| it.to_str()).take_while(|word| *word != "--");
    let mut dropped = Vec::new();
    while let Some(word) = words.next() {
        let value =
            match word.strip_prefix("-X").or_else(|| word.strip_prefix("--command-property")) {
                Some("") => words.next(),
                attached => attached.map(|value| value.strip_prefix('=').unwrap_or(value)),
            };
        dropped.extend(
            value.filter(|value| properties.iter().all(|it| it != value)).map(str::to_owned),
        );
    }
    if !properties.is_empty() {
        properties.splice(..0, dropped);
    }
}

/// Runs a command for which [`Cli::binary_command`] is `None`; reports its failure on stderr.
pub fn run(cli: Cli, check_startup: StartupCheck) -> LocalBoxFuture<'static, Exit> {
    Box::pin(async move {
        let terminal = cli.terminal();
        match dispatch(cli, terminal, check_startup).await {
            Ok(exit) => exit,
            Err(failure) => {
                terminal.report_failure(&failure);
                failure.exit
            }
        }
    })
}

async fn dispatch(
    mut cli: Cli,
    terminal: Terminal,
    check_startup: StartupCheck,
) -> Result<Exit, Failure> {
    if let Some(command) = &mut cli.command {
        if let Some(http) = command.http_args() {
            Box::pin(http.select_node(&mut cli.connection, terminal)).await?;
        } else if command.connects() {
            let has_own_brokers = matches!(command, Command::Doctor(args) if args.config.is_some());
            cli.connection.load_configs(has_own_brokers, terminal)?;
        }
    }

    let connection = &cli.connection;
    match cli.command {
        Some(Command::Topic(command)) => commands::topic::run(command, connection, terminal).await,
        Some(Command::Partition(command)) => {
            commands::partition::run(command, connection, terminal).await
        }
        Some(Command::Broker(command)) => {
            commands::broker::run(command, connection, terminal).await
        }
        Some(Command::Produce(args)) => commands::produce::run(args, connection, terminal).await,
        Some(Command::Consume(args)) => commands::consume::run(args, connection, terminal).await,
        Some(Command::Schema(args)) => {
            Box::pin(commands::schema::run(args, connection, terminal)).await
        }
        Some(Command::Group(command)) => commands::group::run(command, connection, terminal).await,
        Some(Command::Migrate(command)) => {
            Box::pin(commands::migrate::run(command, connection, terminal)).await
        }
        Some(Command::Mirror(command)) => {
            Box::pin(commands::mirror::run(command, connection, terminal)).await
        }
        Some(Command::Tier(command)) => commands::tier::run(command, connection, terminal).await,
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
        Some(Command::Profile(command)) => commands::profile::run(command, connection, terminal),
        Some(Command::Log(command)) => commands::log::run(command, terminal),
        Some(Command::Metadata(command)) => commands::metadata::run(command, terminal),
        Some(Command::Storage(command)) => commands::storage::run(&command, terminal),
        Some(Command::Generate(command)) => {
            commands::generate::run(&command, Cli::command, terminal)
        }
        Some(Command::Version) => commands::version::run(terminal),
        Some(Command::Completion { shell }) => {
            // The generator panics if a write fails.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "ottla", &mut script);
            terminal.write_raw(&script).map(|()| Exit::Ok)
        }
        None
        | Some(
            Command::Server(_)
            | Command::Dev(_)
            | Command::Console(_)
            | Command::Load(_)
            | Command::LinkTools(_),
        ) => Err(Failure::usage("this command is only available in the `ottla` binary")),
    }
}
