//! The defaults for the bootstrap brokers: the port, and which commands may fall back to localhost.

use clap::ArgMatches;
use ottla_client::HostPort;

const DEFAULT_PORT: u16 = 9092;

/// The commands that never change a cluster. Any other command counts as one that does.
const READ_ONLY_COMMANDS: &str = "acl explain, acl list, broker describe, broker list, client list, client show, \
    cluster api-versions, cluster features, cluster health, cluster id, cluster info, cluster log-dirs, \
    cluster upgrade status, config describe, config list, consume, doctor, group describe, group history, group list, \
    jmx list, jmx read, jmx search, metrics get, metrics list, metrics watch, migrate plan, migrate status, \
    mirror check, mirror status, mirror verify, partition list, quorum describe, quota list, quota top, schema check, schema compare, \
    schema diff, schema list, schema show, schema status, schema versions, tier status, top, topic describe, \
    topic list, txn describe, txn list, txn open, user list";

/// Whether the command line only reads from the cluster.
pub(crate) fn is_read_only(mut matches: &ArgMatches) -> bool {
    let mut names = Vec::new();
    while let Some((name, inner)) = matches.subcommand() {
        names.push(name);
        matches = inner;
    }

    let name = names.join(" ");
    // A member commits offsets or acknowledges records.
    let joins_group =
        name == "consume" && ["group", "share_group"].iter().any(|id| matches.contains_id(id));
    !joins_group && READ_ONLY_COMMANDS.split(", ").any(|it| it == name)
}

/// Adds the default port to each host in a list that has none, as kcat and rpk do.
pub(crate) fn with_default_ports(brokers: &str) -> String {
    let complete = |address: &str| {
        let host = address.trim();
        let completed = format!("{host}:{DEFAULT_PORT}");
        // A number is a port without a host.
        let is_number = host.bytes().all(|byte| byte.is_ascii_digit());
        let lacks_port = host.parse::<HostPort>().is_err() && !is_number && !host.ends_with('/');

        if lacks_port && completed.parse::<HostPort>().is_ok() {
            completed
        } else {
            address.to_owned()
        }
    };
    Vec::from_iter(brokers.split(',').map(complete)).join(",")
}

/// Whether two lists of brokers have an address in common.
pub(crate) fn overlap(one: &str, other: &str) -> bool {
    let parse = |list: &str| {
        let list = with_default_ports(list);
        Vec::from_iter(list.split(',').filter_map(|it| it.trim().parse::<HostPort>().ok()))
    };

    let other = parse(other);
    parse(one).iter().any(|address| other.contains(address))
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory as _;
    use ottla_testkit::TempDir;

    use super::*;
    use crate::args::Origin;
    use crate::cli::Cli;

    #[test]
    fn only_hosts_without_a_port_are_completed() {
        for (given, expected) in [
            ("localhost", "localhost:9092"),
            ("a, b:1,10.0.0.1,[::1],SSL://c", "a:9092, b:1,10.0.0.1:9092,[::1]:9092,SSL://c:9092"),
        ] {
            assert_eq!(with_default_ports(given), expected);
        }

        for unchanged in ["", "9092", "a:", "a:b", "a:0", "a:1,", "http://a:1/", "PLAINTEXT://"] {
            assert_eq!(with_default_ports(unchanged), unchanged);
        }
    }

    #[test]
    fn read_only_commands_exist() {
        let root = Cli::command();

        for name in READ_ONLY_COMMANDS.split(", ") {
            let found =
                name.split(' ').try_fold(&root, |command, word| command.find_subcommand(word));
            assert!(found.is_some_and(|command| !command.has_subcommands()), "{name}");
        }
    }

    #[test]
    fn file_for_another_cluster_than_the_environment_stops_changes() {
        let dir = TempDir::new("client-config").unwrap();
        let file = dir.path().join("client.properties");

        for (text, line, is_accepted) in [
            ("bootstrap.servers=staging", "topic delete t --yes", false),
            (r#"{"bootstrap.servers": "staging"}"#, "topic delete t --yes", false),
            ("bootstrap.servers=staging", "topic list", true),
            ("bootstrap.servers=b, a:9092", "topic delete t --yes", true),
            ("security.protocol=PLAINTEXT", "topic delete t --yes", true),
        ] {
            std::fs::write(&file, text).unwrap();
            let options = ["ottla", "-b", "a", "-F", file.to_str().unwrap()];
            let mut cli = Cli::from_arguments(options.into_iter().chain(line.split(' '))).unwrap();
            cli.connection.origins.brokers = Origin::Environment;

            let loaded = cli.connection.load_configs(false, cli.terminal());

            assert_eq!(loaded.is_ok(), is_accepted, "{text}: {line}");
        }
    }

    #[test]
    fn file_without_brokers_selects_localhost_only_for_reading() {
        let dir = TempDir::new("client-config").unwrap();
        let file = dir.path().join("client.properties");
        std::fs::write(&file, "security.protocol=PLAINTEXT\n").unwrap();

        for (line, expected) in [
            ("topic list", Some("localhost:9092")),
            ("consume t", Some("localhost:9092")),
            ("topic delete t --yes -b localhost", Some("localhost:9092")),
            ("topic delete t --yes -X bootstrap.servers=a", Some("a:9092")),
            ("topic delete t --yes", None),
            ("topic delete t --dry-run", None),
            ("produce t", None),
            ("consume t -g g", None),
            ("consume t --share-group g", None),
            ("console", None),
        ] {
            let words = ["ottla", "-F", file.to_str().unwrap()].into_iter().chain(line.split(' '));
            let mut cli = Cli::from_arguments(words).unwrap();

            let loaded = cli.connection.load_configs(false, cli.terminal());

            assert_eq!(loaded.ok().map(|()| cli.connection.brokers.as_str()), expected, "{line}");
        }
    }
}
