//! Maps startup and storage formatting errors to an exit code, a message and a hint.

use std::io::{self, ErrorKind};
use std::path::Path;

use ottla_broker::storage::StorageError;
use ottla_broker::{BindError, StartError};
use ottla_cli::{Exit, Failure, format_with_causes};
use ottla_config::{BrokerConfig, RegistryConfig};
use ottla_log::DirectoryError;
use ottla_types::{ErrorOrigin, TopicPartition};

/// Where a node's ports were set, so that hints can name the setting.
#[derive(Clone, Copy, Debug)]
pub(crate) enum PortSource {
    /// `listeners`.
    ListenersConfig,
    /// `ottla dev --port`.
    PortFlag,
}

/// The failure to report for a node that failed to start, with a hint that is safe for its kind of quorum.
pub(crate) fn node_failure(
    error: &StartError,
    config: &BrokerConfig,
    ports: PortSource,
) -> Failure {
    let failure = startup_failure(error, ports);
    let hint = match error {
        StartError::Storage(StorageError::NotFormatted { path, .. })
            if path == Path::new(&config.dirs.metadata_log_dir)
                && !path.join("ottla-quorum.state").exists() =>
        {
            ottla_cli::joining_node_hint(config)
        }
        StartError::Quorum(_) | StartError::Metadata(_)
            if config.roles.controller && config.quorum.voters.len() > 1 =>
        {
            failure.hint.as_ref().map(|hint| format!("{hint} {STATIC_QUORUM_CAUTION}"))
        }
        _ => None,
    };
    Failure { hint: hint.or(failure.hint), ..failure }
}

const STATIC_QUORUM_CAUTION: &str = "Do not simply empty the directory: in a static quorum, voters with empty disks can \
    outvote the others and erase the cluster's metadata.";

fn startup_failure(error: &StartError, ports: PortSource) -> Failure {
    let text = format_with_causes(error);
    let change_port_hint = match ports {
        PortSource::ListenersConfig => "set another port in `listeners`",
        PortSource::PortFlag => {
            "choose another port with --port, or omit --port to use any free port"
        }
    };

    match error {
        StartError::Bind(BindError::Refused { address, source, .. }) => {
            let hint = port_hint(source, address.port(), change_port_hint);
            Failure::new(Exit::Conflict, text).with_hint(hint)
        }
        StartError::Bind(_) => {
            Failure::new(Exit::Conflict, text).with_hint("Correct the host in `listeners`.")
        }
        StartError::Http { address, source } => {
            let hint = http_port_hint(source, address, "ottla.http.listener");
            Failure::new(Exit::Conflict, text).with_hint(hint)
        }
        StartError::SchemaRegistry { address, source } => {
            let hint = http_port_hint(source, address, RegistryConfig::LISTENER);
            Failure::new(Exit::Conflict, text).with_hint(hint)
        }
        StartError::Tiering(_) => Failure::new(Exit::Usage, text),
        StartError::Protection(_) | StartError::Security(_) => Failure::new(Exit::Usage, text)
            .with_hint("See docs/operate/security.md for complete example configs, and docs/operate/certificates.md for the supported \
                 stores and CRLs."),
        StartError::Storage(error) => storage_failure(error),
        StartError::Quorum(error) if error.blame() == ErrorOrigin::Operator => {
            Failure::new(Exit::Failed, text).with_hint(
                "The files were not modified. If another program or release wrote them, start that one; otherwise see \
                 \"Troubleshooting\" in docs/operate/quorum.md.",
            )
        }
        StartError::Metadata(_) | StartError::Quorum(_) => Failure::new(Exit::Failed, text)
            .with_hint(
                "This node cannot join the metadata quorum until its directory is repaired; see docs/operate/quorum.md.",
            ),
        _ => Failure::new(Exit::Failed, text),
    }
}

/// `key` is the config that holds `address`.
fn http_port_hint(error: &io::Error, address: &str, key: &str) -> String {
    let port = address.rsplit(':').next().and_then(|port| port.parse().ok());
    port_hint(error, port.unwrap_or_default(), &format!("set another port in `{key}`, or `none`"))
}

fn port_hint(error: &io::Error, port: u16, change_port_hint: &str) -> String {
    match error.kind() {
        ErrorKind::AddrInUse => {
            format!("{} Stop it, or {change_port_hint}.", ottla_cli::describe_port_owner(port))
        }
        ErrorKind::AddrNotAvailable => {
            "No network interface on this machine has that address. Listen on 0.0.0.0 or on a local address, \
             and set `advertised.listeners` to the address that clients use."
                .to_owned()
        }
        ErrorKind::PermissionDenied => {
            format!("Ports below 1024 are privileged: {change_port_hint}.")
        }
        _ => format!("As a last resort, {change_port_hint}."),
    }
}

/// The failure to report for a directory that cannot be used or formatted. Following a hint must never lose data, so
/// hints suggest using a new directory, never emptying the old one.
pub(crate) fn storage_failure(error: &StorageError) -> Failure {
    let text = format_with_causes(error);
    let (exit, hint) = match error {
        StorageError::Directory(DirectoryError::Locked(_)) => (
            Exit::Conflict,
            "Another node is using this directory. Stop it, or set different log.dirs for this node.",
        ),
        StorageError::Same(..) => {
            (Exit::Conflict, "List the directory only once in log.dirs and metadata.log.dir.")
        }
        StorageError::Directory(DirectoryError::Malformed { .. }) => (
            Exit::Failed,
            "The directory was not modified. Restore the file from a backup, or start the release that wrote it.",
        ),
        StorageError::Formatted(_) => (
            Exit::Conflict,
            "The directory is ready to use; pass --ignore-formatted to skip it. A new cluster needs a new \
             directory in log.dirs.",
        ),
        StorageError::MetadataElsewhere { found, .. } => {
            let hint = format!(
                "Without its metadata log the node would not know any of its topics. Set metadata.log.dir={0}, \
                 or list {0} first in log.dirs, as before.",
                found.display()
            );
            return Failure::new(Exit::Conflict, text).with_hint(hint);
        }
        StorageError::ZooKeeper(_) => (
            Exit::Conflict,
            "The directory was not modified. Migrate the cluster to KRaft with Apache Kafka 3.9 first, which \
             preserves the records, then start Ottla on it; or give this node a new directory in log.dirs.",
        ),
        StorageError::NotFormatted { holds: entries, cluster, .. } => {
            let hint = format_hint(entries, cluster.as_deref());
            return Failure::new(Exit::Failed, text).with_hint(hint);
        }
        StorageError::Foreign { what: "cluster", .. } => (
            Exit::Conflict,
            "Use the directory's cluster id (`ottla storage info` shows it), or correct log.dirs. A node of a \
             different cluster needs a separate directory.",
        ),
        StorageError::Foreign { .. } => {
            (Exit::Conflict, "Correct node.id or log.dirs. Each node needs a separate directory.")
        }
        StorageError::Directory(DirectoryError::Disk { source, .. })
        | StorageError::Disk { source, .. } => (Exit::Failed, disk_hint(source)),
        _ => return Failure::new(Exit::Failed, text),
    };

    Failure::new(exit, text).with_hint(hint)
}

/// The hint for a directory without `meta.properties`. `entries` are the names in that directory, and `cluster` is the
/// cluster id found in the node's other directories.
fn format_hint(entries: &[String], cluster: Option<&str>) -> String {
    let is_partition = |name: &String| TopicPartition::parse(name).is_some();
    let id = cluster.unwrap_or("ID");
    let format_command = format!(
        "`ottla storage format --cluster-id {id} --ignore-formatted --config FILE`, with \
         --no-initial-controllers if controller.quorum.voters is not set"
    );

    if entries.iter().any(is_partition) {
        let id_note = if cluster.is_some() { "" } else { " Replace ID with the cluster id." };
        return format!(
            "The records in the directory were not modified. Restore meta.properties from a backup, or recreate \
             it: {format_command}.{id_note}"
        );
    }

    if !entries.is_empty() {
        return format!(
            "These are not broker files: set log.dirs to another directory. If they can stay there, formatting \
             does not touch them: {NEW_CLUSTER_COMMAND}."
        );
    }

    if cluster.is_some() {
        return format!(
            "This node's other directories are formatted. If this directory should contain data, check that its \
             disk is mounted; to add it as a new directory, run {format_command}."
        );
    }

    format!(
        "To create a single-node cluster, run {NEW_CLUSTER_COMMAND}. In a container, set CLUSTER_ID to format the \
         directory at startup, and also STORAGE_FORMAT_ARGS=--standalone if controller.quorum.voters is not set. \
         If the directory should contain data, check log.dirs and that its disk is mounted."
    )
}

const NEW_CLUSTER_COMMAND: &str = "`ottla storage format --cluster-id $(ottla storage random-uuid) \
                           --standalone --config FILE`, without --standalone if \
                           controller.quorum.voters is set";

fn disk_hint(error: &io::Error) -> &'static str {
    if error.raw_os_error() == Some(ENOLCK) {
        return "The file system does not support locks, so two nodes could write to the directory. On NFS, start \
             the lock service (rpc.statd) or mount with version 4; or set log.dirs to a local disk.";
    }

    match error.kind() {
        ErrorKind::PermissionDenied => {
            "This user has no write permission. Change the directory's owner (chown), or set log.dirs to a \
             writable directory."
        }
        ErrorKind::ReadOnlyFilesystem => {
            "The file system is mounted read-only: remount it read-write, or set log.dirs to another file system."
        }
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            "The disk is full: free space, or set log.dirs to a larger disk. Never delete ottla-journal: after a crash \
             it holds acknowledged records, and their replay needs at most its size in free space."
        }
        ErrorKind::AlreadyExists | ErrorKind::NotADirectory => {
            "The path is a file, but a directory is required: correct log.dirs."
        }
        _ => {
            "Check log.dirs, and that the directory is on a mounted disk, is writable by this user and has free \
             space."
        }
    }
}

/// Linux's error number for "no locks available", which has no `ErrorKind`.
const ENOLCK: i32 = 37;

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    #[test]
    fn hint_matches_the_io_error_kind() {
        let for_disk = |kind: ErrorKind| disk_hint(&kind.into()).to_owned();
        let for_port = |kind: ErrorKind| port_hint(&kind.into(), 80, "set another port");
        for (hint, fragment) in [
            (for_disk(ErrorKind::PermissionDenied), "chown"),
            (for_disk(ErrorKind::ReadOnlyFilesystem), "mounted read-only"),
            (for_disk(ErrorKind::StorageFull), "free space"),
            (for_disk(ErrorKind::NotADirectory), "correct log.dirs"),
            (for_disk(ErrorKind::Other), "Check log.dirs"),
            (disk_hint(&io::Error::from_raw_os_error(ENOLCK)).to_owned(), "lock service"),
            (for_port(ErrorKind::PermissionDenied), "below 1024"),
            (for_port(ErrorKind::AddrNotAvailable), "advertised.listeners"),
            (for_port(ErrorKind::Other), "set another port"),
        ] {
            assert!(hint.contains(fragment), "{hint}");
        }
    }

    #[test]
    fn storage_hints_never_suggest_deleting_data() {
        let path = || PathBuf::from("/data");
        let unformatted = |entries: &[&str], cluster: Option<&str>| {
            let entries = entries.iter().map(|name| (*name).to_owned()).collect();
            StorageError::NotFormatted {
                path: path(),
                holds: entries,
                cluster: cluster.map(str::to_owned),
            }
        };
        let id_mismatch = |what| {
            let (found, expected) = ("a".to_owned(), "b".to_owned());
            StorageError::Foreign { path: path(), what, found, expected }
        };
        let malformed =
            DirectoryError::Malformed { path: path(), reason: "version is 2".to_owned() };
        for (error, fragment) in [
            (unformatted(&[], None), "$(ottla storage random-uuid)"),
            (unformatted(&[], Some("abc")), "--cluster-id abc --ignore-formatted"),
            (unformatted(&["orders-0"], None), "Restore meta.properties"),
            (unformatted(&["orders-0"], Some("abc")), "--cluster-id abc --ignore-formatted"),
            (unformatted(&["photos"], None), "set log.dirs to another directory"),
            (StorageError::ZooKeeper(path()), "Apache Kafka 3.9"),
            (
                StorageError::MetadataElsewhere { found: path(), expected: "/other".into() },
                "metadata.log.dir=/data",
            ),
            (StorageError::Formatted(path()), "a new directory in log.dirs"),
            (id_mismatch("cluster"), "correct log.dirs"),
            (id_mismatch("node"), "Correct node.id"),
            (malformed.into(), "was not modified"),
        ] {
            let failure = storage_failure(&error);
            let hint = failure.hint.unwrap_or_default();
            assert!(hint.contains(fragment), "{}: {hint}", failure.message);
            let is_destructive =
                ["empty", "delete", "remove", "wipe"].iter().any(|word| hint.contains(word));
            assert!(!is_destructive, "{}: {hint}", failure.message);
        }
    }
}
