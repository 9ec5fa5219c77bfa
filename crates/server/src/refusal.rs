//! Errors of nodes that do not start and of directories that cannot be formatted: exit code, text and advice.

use std::io::{self, ErrorKind};

use ottla_broker::storage::StorageError;
use ottla_broker::{BindError, StartError};
use ottla_cli::{Exit, Failure, with_causes};
use ottla_log::DirectoryError;
use ottla_types::{Blame, TopicPartition};

/// The setting that determines the ports of a node, for advice.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Ports {
    /// `listeners`.
    Configured,
    /// `ottla dev --port`.
    Argument,
}

/// The error for a node that could not be started.
pub(crate) fn not_started(error: &StartError, ports: Ports) -> Failure {
    let text = with_causes(error);
    let elsewhere = match ports {
        Ports::Configured => "set another port in `listeners`",
        Ports::Argument => "choose another with --port; without it any free one is taken",
    };
    match error {
        StartError::Bind(BindError::Refused { address, source, .. }) => {
            let hint = port_advice(source, address.port(), elsewhere);
            Failure::new(Exit::Conflict, text).with_hint(hint)
        }
        StartError::Bind(_) => {
            Failure::new(Exit::Conflict, text).with_hint("Correct the host in `listeners`.")
        }
        StartError::Http { address, source } => {
            let elsewhere = "set another port in `ottla.http.listener`, or `none`";
            let port = address.rsplit(':').next().and_then(|port| port.parse().ok());
            let hint = port_advice(source, port.unwrap_or_default(), elsewhere);
            Failure::new(Exit::Conflict, text).with_hint(hint)
        }
        StartError::Protection(_) | StartError::Security(_) => Failure::new(Exit::Usage, text)
            .with_hint("docs/security.md shows complete settings, and docs/certificates.md the stores and CRLs that work."),
        StartError::Storage(error) => of_storage(error),
        StartError::Quorum(error) if error.blame() == Blame::Operator => {
            Failure::new(Exit::Failed, text).with_hint(
                "The files are whole and are left as they are: start the program that wrote them, or have this node begin anew as \
                 docs/quorum.md says of a damaged disk.",
            )
        }
        StartError::Metadata(_) | StartError::Quorum(_) => Failure::new(Exit::Failed, text)
            .with_hint(
                "This node keeps out of the metadata quorum until its directory is whole again; \
                 docs/quorum.md says what to do.",
            ),
        _ => Failure::new(Exit::Failed, text),
    }
}

fn port_advice(error: &io::Error, port: u16, elsewhere: &str) -> String {
    match error.kind() {
        ErrorKind::AddrInUse => {
            format!("{} Stop it, or {elsewhere}.", ottla_cli::who_listens(port))
        }
        ErrorKind::AddrNotAvailable => {
            "No interface of this machine has that address: listen on 0.0.0.0 or on one of its \
             own, and put the address that clients use into `advertised.listeners`."
                .to_owned()
        }
        ErrorKind::PermissionDenied => {
            format!("Ports below 1024 need a privilege: {elsewhere}.")
        }
        _ => format!("If nothing else helps, {elsewhere}."),
    }
}

/// The error for a directory that cannot be used or formatted. No advice leads to a loss of records: a node that must
/// start from scratch gets a new directory.
pub(crate) fn of_storage(error: &StorageError) -> Failure {
    let text = with_causes(error);
    let (exit, hint) = match error {
        StorageError::Directory(DirectoryError::Locked(_)) => (
            Exit::Conflict,
            "Another node runs on this directory: stop it, or give this one other log.dirs.",
        ),
        StorageError::Same(..) => {
            (Exit::Conflict, "Name it once in log.dirs and metadata.log.dir.")
        }
        StorageError::Directory(DirectoryError::Malformed { .. }) => (
            Exit::Failed,
            "The directory is left as it is. Put back a good copy of the file, or start the release \
             that wrote it.",
        ),
        StorageError::Formatted(_) => (
            Exit::Conflict,
            "It can be used as it is, and --ignore-formatted leaves it alone. A new cluster needs a \
             new directory in log.dirs.",
        ),
        StorageError::MetadataElsewhere { found, .. } => {
            let hint = format!(
                "Without it the node would know none of its topics. Set metadata.log.dir={0}, or name {0} first in log.dirs, \
                 as before.",
                found.display()
            );
            return Failure::new(Exit::Conflict, text).with_hint(hint);
        }
        StorageError::ZooKeeper(_) => (
            Exit::Conflict,
            "It is left as it is. Migrate its cluster to KRaft with Apache Kafka 3.9 first, which \
             keeps its records, then start Ottla on it; or give this node a new directory in \
             log.dirs.",
        ),
        StorageError::NotFormatted { holds, cluster, .. } => {
            let hint = format_advice(holds, cluster.as_deref());
            return Failure::new(Exit::Failed, text).with_hint(hint);
        }
        StorageError::Foreign { what: "cluster", .. } => (
            Exit::Conflict,
            "Give the cluster id that the directory has (`ottla storage info` shows it), or \
             correct log.dirs. A node of another cluster needs a directory of its own.",
        ),
        StorageError::Foreign { .. } => (
            Exit::Conflict,
            "Correct node.id or log.dirs. Another node needs a directory of its own.",
        ),
        StorageError::Directory(DirectoryError::Disk { source, .. })
        | StorageError::Disk { source, .. } => (Exit::Failed, disk_advice(source)),
        _ => return Failure::new(Exit::Failed, text),
    };
    Failure::new(exit, text).with_hint(hint)
}

/// Advice for a directory without `meta.properties`. It depends on the directory's content, and on the cluster id of
/// the node's other directories.
fn format_advice(holds: &[String], cluster: Option<&str>) -> String {
    let is_partition = |name: &String| TopicPartition::parse(name).is_some();
    let id = cluster.unwrap_or("ID");
    let again = format!(
        "`ottla storage format --cluster-id {id} --ignore-formatted --config FILE`, with \
         --no-initial-controllers if controller.quorum.voters is not set"
    );
    if holds.iter().any(is_partition) {
        let whose = if cluster.is_some() { "" } else { " ID is that of its cluster." };
        return format!(
            "Its records are left as they are. Put its meta.properties back from a copy; without one \
             write it anew: {again}.{whose}"
        );
    }
    if !holds.is_empty() {
        return format!(
            "These are no files of a broker: name another directory in log.dirs. If they may stay there, \
             formatting leaves them alone: {NEW_CLUSTER}."
        );
    }
    if cluster.is_some() {
        return format!(
            "Other directories of this node are formatted. If this one should have data, check that \
             its disk is mounted; to add it: {again}."
        );
    }
    format!(
        "A new cluster of one node: {NEW_CLUSTER}. A container formats it at the start if CLUSTER_ID is set, and \
         STORAGE_FORMAT_ARGS=--standalone if controller.quorum.voters is not. If it should have data, check log.dirs and that its \
         disk is mounted."
    )
}

const NEW_CLUSTER: &str = "`ottla storage format --cluster-id $(ottla storage random-uuid) \
                           --standalone --config FILE`, without --standalone if \
                           controller.quorum.voters is set";

fn disk_advice(error: &io::Error) -> &'static str {
    if error.raw_os_error() == Some(ENOLCK) {
        return "The file system gives no locks, and without one two nodes could write to the \
                directory. On NFS start its lock service (rpc.statd), or mount it with version 4; \
                or set log.dirs to a local disk.";
    }
    match error.kind() {
        ErrorKind::PermissionDenied => {
            "This user may not write there: give it the directory (chown), or set log.dirs to one \
             that it may write."
        }
        ErrorKind::ReadOnlyFilesystem => {
            "The file system is mounted read-only: mount it for writing, or set log.dirs to \
             another."
        }
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => {
            "The disk is full: free space, or set log.dirs to a larger one."
        }
        ErrorKind::AlreadyExists | ErrorKind::NotADirectory => {
            "A file has that name where a directory is needed: correct log.dirs."
        }
        _ => {
            "Check log.dirs, and that the directory is on a mounted disk, is writable for this \
             user and has room."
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
    fn advice_fits_what_the_system_said() {
        let of_disk = |kind: ErrorKind| disk_advice(&kind.into()).to_owned();
        let of_port = |kind: ErrorKind| port_advice(&kind.into(), 80, "set another port");
        for (advice, says) in [
            (of_disk(ErrorKind::PermissionDenied), "chown"),
            (of_disk(ErrorKind::ReadOnlyFilesystem), "mounted read-only"),
            (of_disk(ErrorKind::StorageFull), "free space"),
            (of_disk(ErrorKind::NotADirectory), "correct log.dirs"),
            (of_disk(ErrorKind::Other), "Check log.dirs"),
            (disk_advice(&io::Error::from_raw_os_error(ENOLCK)).to_owned(), "lock service"),
            (of_port(ErrorKind::PermissionDenied), "below 1024"),
            (of_port(ErrorKind::AddrNotAvailable), "advertised.listeners"),
            (of_port(ErrorKind::Other), "set another port"),
        ] {
            assert!(advice.contains(says), "{advice}");
        }
    }

    #[test]
    fn advice_about_a_directory_keeps_its_records() {
        let path = || PathBuf::from("/data");
        let unformatted = |holds: &[&str], cluster: Option<&str>| {
            let holds = holds.iter().map(|name| (*name).to_owned()).collect();
            StorageError::NotFormatted { path: path(), holds, cluster: cluster.map(str::to_owned) }
        };
        let foreign = |what| {
            let (found, expected) = ("a".to_owned(), "b".to_owned());
            StorageError::Foreign { path: path(), what, found, expected }
        };
        let malformed =
            DirectoryError::Malformed { path: path(), reason: "version is 2".to_owned() };
        for (error, says) in [
            (unformatted(&[], None), "$(ottla storage random-uuid)"),
            (unformatted(&[], Some("abc")), "--cluster-id abc --ignore-formatted"),
            (unformatted(&["orders-0"], None), "Put its meta.properties back"),
            (unformatted(&["orders-0"], Some("abc")), "--cluster-id abc --ignore-formatted"),
            (unformatted(&["photos"], None), "name another directory"),
            (StorageError::ZooKeeper(path()), "Apache Kafka 3.9"),
            (
                StorageError::MetadataElsewhere { found: path(), expected: "/other".into() },
                "metadata.log.dir=/data",
            ),
            (StorageError::Formatted(path()), "a new directory in log.dirs"),
            (foreign("cluster"), "correct log.dirs"),
            (foreign("node"), "Correct node.id"),
            (malformed.into(), "left as it is"),
        ] {
            let failure = of_storage(&error);
            let hint = failure.hint.unwrap_or_default();
            assert!(hint.contains(says), "{}: {hint}", failure.message);
            let costs =
                ["empty", "delete", "remove", "wipe"].iter().any(|word| hint.contains(word));
            assert!(!costs, "{}: {hint}", failure.message);
        }
    }
}
