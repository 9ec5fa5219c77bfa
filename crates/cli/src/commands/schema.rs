//! `ottla schema`: manages the subjects of any Confluent-compatible schema registry, and Ottla's own registry.

mod changes;
mod diff;
mod ownership;
mod settings;
mod subjects;
mod transfer;

use clap::{Args, Subcommand};
use ottla_admin::{Exit, Failure};

use self::changes::{DeleteArgs, SchemaFileArgs};
use self::diff::DiffArgs;
use self::ownership::TakeOverArgs;
use self::settings::{ConfigArgs, ModeArgs};
use self::subjects::{ListArgs, ShowArgs};
use self::transfer::{ImportArgs, OtherRegistryArgs};
use crate::args::ConnectionArgs;
use crate::connect::create_admin;
use crate::registry_args::RegistryArgs;
use crate::terminal::Terminal;

const EXAMPLES: &str = "\
Examples:
  ottla schema register orders-value order.avsc
  ottla schema check orders-value order.avsc          exits with 10 if the schema is incompatible
  ottla schema diff orders-value --file order.avsc
  ottla schema show --id 7
  ottla schema config orders-value --compatibility FULL_TRANSITIVE
  ottla schema list --registry http://registry:8081
  ottla schema import http://old-registry:8081 --dry-run

Serializers use the subjects TOPIC-key and TOPIC-value by default. A subject in a context is :.CONTEXT:SUBJECT.";

/// Arguments of `ottla schema`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLES)]
pub(crate) struct SchemaArgs {
    #[command(subcommand)]
    command: SchemaCommand,
    #[command(flatten)]
    registry: RegistryArgs,
}

#[derive(Debug, Subcommand)]
enum SchemaCommand {
    /// List subjects with their type, latest version and compatibility level
    List(ListArgs),
    /// Show a schema, by its subject and version, its id or its GUID
    ///
    /// For example, `ottla schema show orders-value --version 2 --raw > order.avsc` saves a version as it is stored.
    #[command(disable_version_flag = true)]
    Show(ShowArgs),
    /// List a subject's versions, including the soft-deleted ones
    Versions {
        /// Subject, such as orders-value
        #[arg(value_parser = parse_subject)]
        subject: String,
    },
    /// Show the difference between two versions, or between a version and a file
    ///
    /// `ottla schema diff orders-value` shows the latest change, `ottla schema diff orders-value 1 3` that from version
    /// 1 to 3, and `ottla schema diff orders-value --file order.avsc` what registering the file would change. With
    /// --file, comments, whitespace and the order of JSON keys are ignored.
    Diff(DiffArgs),
    /// Register a schema as a subject's next version, unless the subject has it already
    ///
    /// For example: `ottla schema register orders-value order.proto --reference money.proto=money:1`. Exits with 7 if
    /// the schema is incompatible.
    Register(changes::RegisterArgs),
    /// Check whether a subject would accept a schema, without registering it
    ///
    /// Compares with the latest version, or at a transitive level with all; a schema that the subject has already
    /// passes. Exits with 10 if the schema is incompatible. For example, in a build: `ottla schema check orders-value
    /// order.avsc`.
    Check(SchemaFileArgs),
    /// Delete a subject or one of its versions
    ///
    /// After a soft delete, consumers can still look up the schema by its id. After --permanent they cannot, unless
    /// another subject has the same schema.
    #[command(disable_version_flag = true)]
    Delete(DeleteArgs),
    /// Show the configs of the registry, a context or a subject, or set its compatibility level
    ///
    /// For example: `ottla schema config orders-value --compatibility FULL_TRANSITIVE`.
    Config(ConfigArgs),
    /// Show or set the mode of the registry, a context or a subject
    ///
    /// For example, `ottla schema mode --set READONLY` stops changes in the default context, except to subjects with a
    /// mode of their own.
    Mode(ModeArgs),
    /// Show the state of an Ottla broker's registry
    ///
    /// Exits with 10 if the broker reports a problem, or has not read the topic to its end.
    Status,
    /// Compare every subject, version and id with those of another registry
    ///
    /// Includes soft-deleted versions and all contexts, but not configs and modes. Exits with 10 if the registries
    /// differ. For example, before a takeover: `ottla schema compare http://old-registry:8081`.
    Compare(OtherRegistryArgs),
    /// Copy all subjects from another registry, keeping their ids and versions
    ///
    /// Also copies soft-deleted versions, contexts, configs and modes, except the global mode and the settings of
    /// subjects without versions, such as aliases. Nothing is written if an id, a version or a setting conflicts.
    ///
    /// While it runs, this registry is in IMPORT mode, in which clients cannot register schemas. Run it again to resume
    /// it, or to copy what is new. For example: `ottla schema import http://old-registry:8081 --dry-run`.
    Import(ImportArgs),
    /// Make Ottla the writer of another registry's topic in this cluster
    ///
    /// Until then, Ottla serves the topic read-only. Run `ottla schema compare` with the old registry's URL, stop all
    /// its instances, and then take over. Afterwards, brokers reject other writers of the topic.
    TakeOver(TakeOverArgs),
    /// Make Ottla's registry read-only, so that another registry can write its topic again
    HandBack {
        /// Do not ask for confirmation
        #[arg(short, long)]
        yes: bool,
    },
}

/// A version on the command line; `None` is the latest.
#[derive(Clone, Copy, Debug)]
struct Version(Option<i32>);

pub(crate) async fn run(
    args: SchemaArgs,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let registry = &args.registry.client(connection, terminal).await?;

    match args.command {
        SchemaCommand::List(args) => subjects::list(registry, args, terminal).await,
        SchemaCommand::Show(args) => subjects::show(registry, args, terminal).await,
        SchemaCommand::Versions { subject } => {
            subjects::versions(registry, &subject, terminal).await
        }
        SchemaCommand::Diff(args) => diff::run(registry, args, terminal).await,
        SchemaCommand::Register(args) => changes::register(registry, args, terminal).await,
        SchemaCommand::Check(args) => changes::check(registry, args, terminal).await,
        SchemaCommand::Delete(args) => changes::delete(registry, args, terminal).await,
        SchemaCommand::Config(args) => settings::config(registry, args, terminal).await,
        SchemaCommand::Mode(args) => settings::mode(registry, args, terminal).await,
        SchemaCommand::Status => ownership::status(registry, terminal).await,
        SchemaCommand::Compare(args) => {
            transfer::compare(registry, &args.client(connection)?, terminal).await
        }
        SchemaCommand::Import(args) => transfer::import(registry, args, connection, terminal).await,
        SchemaCommand::TakeOver(args) => {
            ownership::take_over(&create_admin(connection)?, registry, args, terminal).await
        }
        SchemaCommand::HandBack { yes } => {
            ownership::hand_back(&create_admin(connection)?, registry, yes, terminal).await
        }
    }
}

/// A registry may take an empty subject, as from an unset shell variable, for the global scope.
fn parse_subject(text: &str) -> Result<String, &'static str> {
    if text.trim().is_empty() { Err("the subject is empty") } else { Ok(text.to_owned()) }
}

fn parse_version(text: &str) -> Result<Version, &'static str> {
    match text.parse() {
        Ok(number @ 1..) => Ok(Version(Some(number))),
        _ if text == "latest" => Ok(Version(None)),
        _ => Err("expected a number from 1, or latest"),
    }
}
