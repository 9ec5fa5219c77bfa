//! Runs a command inside another program, the web console, with that program's client and without a terminal.
//!
//! The words come from a browser. Only the commands and options in [`ALLOWED`] are accepted, and none of them reads a
//! file, starts a program or selects other credentials.

use clap::parser::ValueSource;
use clap::{ArgMatches, CommandFactory, FromArgMatches, Parser};
use ottla_admin::diagnosis::Vantage;
use ottla_admin::{Exit, Failure};
use ottla_client::Admin;
use ottla_types::{LocalBoxFuture, Secret};

use crate::args::ConnectionArgs;
use crate::capture::{SharedOutput, capture};
use crate::commands::{
    acl, broker, cluster, config, group, partition, quorum, quota, tier, topic, txn, user,
};
use crate::terminal::Terminal;

/// Whether a command changes the cluster, unless it has `--dry-run`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Effect {
    Reads,
    Changes,
}

const ACL_ARGUMENTS: &str =
    "user operations topic group transactional_id cluster prefixed host deny";

/// Each command with its effect and the ids of its permitted arguments.
const ALLOWED: &[(&str, Effect, &str)] = {
    use Effect::{Changes, Reads};
    &[
        ("acl explain", Reads, "user operation topic group transactional_id cluster host"),
        ("acl grant", Changes, ACL_ARGUMENTS),
        ("acl list", Reads, ""),
        ("acl revoke", Changes, ACL_ARGUMENTS),
        ("broker list", Reads, ""),
        ("cluster balance", Changes, "yes throttle dry_run"),
        ("cluster health", Reads, ""),
        ("config alter", Changes, "kind name set delete"),
        ("config describe", Reads, "kind name all docs"),
        ("group archive", Changes, "group topic partition offset yes"),
        ("group delete", Changes, "groups yes"),
        ("group delete-offsets", Changes, "group topic yes"),
        ("group describe", Reads, "groups"),
        ("group list", Reads, ""),
        ("group release", Changes, "group topic partition offset yes"),
        (
            "group reset-offsets",
            Changes,
            "group topics to_earliest to_latest to_offset to_timestamp shift_by dry_run yes",
        ),
        ("partition elect", Changes, "topics"),
        ("partition list", Reads, "moving"),
        (
            "partition move",
            Changes,
            "topic partitions to replication_factor cancel throttle dry_run",
        ),
        ("quorum describe", Reads, ""),
        (
            "quota alter",
            Changes,
            "user user_defaults client client_defaults ip ip_defaults set delete",
        ),
        ("quota list", Reads, ""),
        ("tier status", Reads, "topics"),
        ("topic alter", Changes, "topic partitions"),
        ("topic create", Changes, "topics partitions replication_factor configs"),
        ("topic delete", Changes, "topics yes"),
        ("topic trim", Changes, "topic before partitions yes dry_run"),
        ("txn abort", Changes, "topic partition offset yes"),
        ("txn fence", Changes, "ids yes"),
        ("txn list", Reads, ""),
        ("txn open", Reads, "topics"),
        ("user add", Changes, "user mechanism"),
        ("user delete", Changes, "user yes"),
        ("user list", Reads, ""),
        ("user password", Changes, "user"),
    ]
};

/// The commands that are clients of a cluster, without the global options.
#[derive(Debug, Parser)]
#[command(name = "ottla", no_binary_name = true)]
enum ClientCommand {
    #[command(subcommand)]
    Acl(acl::AclCommand),
    #[command(subcommand)]
    Broker(broker::BrokerCommand),
    #[command(subcommand)]
    Cluster(cluster::ClusterCommand),
    #[command(subcommand)]
    Config(config::ConfigCommand),
    #[command(subcommand)]
    Group(group::GroupCommand),
    #[command(subcommand)]
    Partition(partition::PartitionCommand),
    #[command(subcommand)]
    Quorum(quorum::QuorumCommand),
    #[command(subcommand)]
    Quota(quota::QuotaCommand),
    #[command(subcommand)]
    Tier(tier::TierCommand),
    #[command(subcommand)]
    Topic(topic::TopicCommand),
    #[command(subcommand)]
    Txn(txn::TxnCommand),
    #[command(subcommand)]
    User(user::UserCommand),
}

/// A parsed command that may run inside another program.
#[derive(Debug)]
pub struct EmbeddedCommand {
    command: ClientCommand,
    changes_cluster: bool,
    vantage: Vantage,
}

impl EmbeddedCommand {
    /// Parses the words after `ottla`.
    ///
    /// # Errors
    /// Fails if the words are invalid, or the command or one of its options is not available to other programs.
    pub fn parse(words: &[String]) -> Result<Self, Failure> {
        let name = Vec::from_iter(words.iter().take(2).map(String::as_str)).join(" ");
        let unavailable =
            |what: &str| Failure::usage(format!("{what} is only available on the command line"));
        let (_, effect, permitted) =
            ALLOWED.iter().find(|it| it.0 == name).ok_or_else(|| unavailable("this command"))?;

        let mut definition = ClientCommand::command();
        let matches = definition.try_get_matches_from_mut(words).map_err(usage_failure)?;
        let (mut leaf, mut given): (&clap::Command, &ArgMatches) = (&definition, &matches);
        while let Some((name, inner)) = given.subcommand() {
            leaf = leaf.find_subcommand(name).ok_or_else(|| unavailable("this command"))?;
            given = inner;
        }

        let ids = leaf.get_arguments().map(|argument| argument.get_id().as_str());
        let is_given = |id: &&str| {
            given.ids().any(|it| it == *id)
                && given.value_source(id) != Some(ValueSource::DefaultValue)
        };
        let ids = Vec::from_iter(ids.filter(is_given));
        if let Some(id) = ids.iter().find(|id| permitted.split(' ').all(|it| it != **id)) {
            return Err(unavailable(&format!("the option {}", id.replace('_', "-"))));
        }

        Ok(Self {
            changes_cluster: *effect == Effect::Changes && !ids.contains(&"dry_run"),
            command: ClientCommand::from_arg_matches(&matches).map_err(usage_failure)?,
            vantage: Vantage::Client,
        })
    }

    /// Declares that the program is a broker, so that `cluster health` checks all listeners.
    #[must_use]
    pub fn in_broker(self) -> Self {
        Self { vantage: Vantage::Broker, ..self }
    }

    /// Whether the command may change the cluster.
    pub fn changes_cluster(&self) -> bool {
        self.changes_cluster
    }

    /// Runs the command. `password` is what `ottla user` would read from standard input.
    pub fn run(
        self,
        admin: Admin,
        password: Option<Secret>,
        output: SharedOutput,
    ) -> LocalBoxFuture<'static, Exit> {
        Box::pin(async move {
            let connection = &ConnectionArgs::with_admin(admin.clone());
            let terminal = Terminal::embedded();

            let run = async {
                let result = match self.command {
                    ClientCommand::Acl(it) => Box::pin(acl::run(it, connection, terminal)).await,
                    ClientCommand::Broker(it) => {
                        Box::pin(broker::run(it, connection, terminal)).await
                    }
                    ClientCommand::Cluster(cluster::ClusterCommand::Health) => {
                        Box::pin(cluster::health::run(&admin, self.vantage, terminal)).await
                    }
                    ClientCommand::Cluster(it) => {
                        Box::pin(cluster::run(it, connection, terminal)).await
                    }
                    ClientCommand::Config(it) => {
                        let no_check =
                            |_: &_| Err(Failure::usage("a node's files cannot be checked here"));
                        Box::pin(config::run(it, connection, terminal, no_check)).await
                    }
                    ClientCommand::Group(it) => {
                        Box::pin(group::run(it, connection, terminal)).await
                    }
                    ClientCommand::Partition(it) => {
                        Box::pin(partition::run(it, connection, terminal)).await
                    }
                    ClientCommand::Quorum(it) => {
                        Box::pin(quorum::run(it, connection, terminal)).await
                    }
                    ClientCommand::Quota(it) => {
                        Box::pin(quota::run(it, connection, terminal)).await
                    }
                    ClientCommand::Tier(it) => Box::pin(tier::run(it, connection, terminal)).await,
                    ClientCommand::Topic(it) => {
                        Box::pin(topic::run(it, connection, terminal)).await
                    }
                    ClientCommand::Txn(it) => Box::pin(txn::run(it, connection, terminal)).await,
                    ClientCommand::User(it) => Box::pin(user::run(it, connection, terminal)).await,
                };

                result.unwrap_or_else(|failure| {
                    terminal.report_failure(&failure);
                    failure.exit
                })
            };

            capture(output, password, run).await
        })
    }
}

/// Clap's message without the usage text that follows it.
fn usage_failure(error: clap::Error) -> Failure {
    let text = error.to_string();
    let message = text.split("\n\n").next().unwrap_or_default();
    Failure::usage(message.trim_start_matches("error: "))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<bool, String> {
        let words = Vec::from_iter(line.split(' ').map(str::to_owned));
        EmbeddedCommand::parse(&words).map(|it| it.changes_cluster()).map_err(|it| it.message)
    }

    #[test]
    fn only_listed_commands_and_options_are_accepted() {
        for (line, expected) in [
            (
                "group reset-offsets g --from-file offsets.csv --dry-run",
                "the option from-file is only",
            ),
            ("partition elect --unclean", "the option unclean is only"),
            ("cluster roll --command true", "this command is only"),
            ("config check server.properties", "this command is only"),
            ("quorum add server.properties", "this command is only"),
            ("tier restore server.properties", "this command is only"),
            ("quota top", "this command is only"),
            ("group history", "this command is only"),
            ("server", "this command is only"),
            ("", "this command is only"),
            ("group list -F client.properties", "unexpected argument '-F'"),
            ("group list -b other:9092", "unexpected argument '-b'"),
            ("group list -X client.id=x", "unexpected argument '-X'"),
            ("topic create t -p 0", "invalid value '0'"),
        ] {
            let message = parse(line).unwrap_err();
            assert!(message.starts_with(expected), "{line}: {message}");
        }
    }

    #[test]
    fn a_command_changes_the_cluster_unless_it_reads_or_has_the_dry_run_option() {
        for (line, changes) in [
            ("group list", false),
            ("cluster balance --dry-run", false),
            ("cluster balance --yes", true),
            ("topic trim t --before end --dry-run", false),
            ("topic trim --before end --yes -- --dry-run", true),
            ("topic trim t --before=--dry-run --yes", true),
        ] {
            assert_eq!(parse(line), Ok(changes), "{line}");
        }
    }

    #[test]
    fn every_listed_argument_exists_and_names_no_file() {
        let definition = ClientCommand::command();
        for (name, _, permitted) in ALLOWED {
            let command =
                name.split(' ').fold(&definition, |it, word| it.find_subcommand(word).unwrap());
            for id in permitted.split_whitespace() {
                let argument = command.get_arguments().find(|it| it.get_id() == id);
                let names = argument.unwrap_or_else(|| panic!("{name}: {id}")).get_value_names();
                assert!(
                    names.unwrap_or_default().iter().all(|it| it != "FILE" && it != "DIR"),
                    "{name}"
                );
            }
        }
    }
}
