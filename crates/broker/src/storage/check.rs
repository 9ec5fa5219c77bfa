//! Runs the checks that a start applies to the log directories, without locking or changing them.

use std::io::ErrorKind;
use std::path::Path;

use ottla_config::BrokerConfig;
use ottla_log::{DirectoryError, FsStorage, MetaProperties};
use ottla_metadata_service::quorum::{
    MetadataCopy, MetadataDiskError, check_not_superseded, has_pending_replacement, is_observer_log,
};
use ottla_node_context::Clock;
use ottla_quorum::{OpenError, QuorumState, ReplicaKey};

use super::{StorageError, check_identities, configured_paths};
use crate::StartError;
use crate::node::{open_controller_role, quorum_config};

/// Checks that the node would start on its formatted directories. Returns notes on what could not be checked.
///
/// # Errors
/// The error that the start would fail with.
pub fn check_startup(config: &BrokerConfig) -> Result<Vec<String>, StartError> {
    // A running node may replace a file between two reads, so only a repeated failure counts.
    check_once(config).or_else(|_| check_once(config))
}

fn check_once(config: &BrokerConfig) -> Result<Vec<String>, StartError> {
    let mut found = Vec::new();
    let mut notes = Vec::new();
    for path in configured_paths(config).into_iter().map(Path::new) {
        match read_meta(path) {
            Ok(meta) => found.push((path, meta)),
            Err(DirectoryError::Disk { source, .. }) => {
                notes.push(format!("{} was not checked: {source}", path.display()))
            }
            Err(error) => return Err(StorageError::from(error).into()),
        }
    }

    let (formatted, unformatted): (Vec<_>, Vec<_>) = found
        .iter()
        .map(|(path, meta)| (*path, meta.as_ref()))
        .partition(|(_, meta)| meta.is_some());
    // A config is usually checked before its directories are formatted.
    if formatted.is_empty() {
        return Ok(notes);
    }

    notes.extend(
        unformatted
            .iter()
            .map(|(path, _)| format!("log directory {} is not formatted", path.display())),
    );
    check_identities(config, &formatted)?;

    let root = Path::new(&config.dirs.metadata_log_dir);
    let Some((_, Some(meta))) = formatted.iter().find(|(path, _)| *path == root) else {
        return Ok(notes);
    };
    notes.extend(check_metadata_directory(config, root, meta)?);
    Ok(notes)
}

/// Checks the formatted metadata log directory. Returns a note if part of it could not be checked.
fn check_metadata_directory(
    config: &BrokerConfig,
    root: &Path,
    meta: &MetaProperties,
) -> Result<Option<String>, StartError> {
    if has_pending_replacement(root)? {
        let note = "the next start completes an interrupted replacement of the metadata log";
        return Ok(Some(note.to_owned()));
    }

    let copy = match MetadataCopy::read(root) {
        Ok(copy) => copy,
        Err(MetadataDiskError::Io { path, source })
            if matches!(
                source.kind(),
                ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem
            ) =>
        {
            return Ok(Some(format!("{} was not checked: {source}", path.display())));
        }
        Err(error) => return Err(error.into()),
    };

    check_metadata(config, root, meta, &copy)?;
    if !copy.has_unreadable_tail {
        return Ok(None);
    }
    Ok(Some(format!(
        "the metadata log is unreadable from offset {}; a start truncates it there, or fails if that could lose a commit",
        copy.image.end()
    )))
}

fn check_metadata(
    config: &BrokerConfig,
    root: &Path,
    meta: &MetaProperties,
    copy: &MetadataCopy,
) -> Result<(), StartError> {
    check_not_superseded(root)?;
    // After a crash, the start truncates such a tail instead, if it is a torn write or its batches exist elsewhere.
    if copy.has_unreadable_tail && root.join(".kafka_cleanshutdown").exists() {
        return Err(StartError::Metadata(format!(
            "the metadata log is corrupt at offset {}",
            copy.image.end()
        )));
    }

    copy.contents
        .quorum_state
        .as_deref()
        .map(QuorumState::parse)
        .transpose()
        .map_err(OpenError::from)?;

    if config.roles.controller {
        let key = ReplicaKey::new(config.node_id, meta.directory_id.unwrap_or_default());
        let quorum = quorum_config(config, &[], &meta.cluster_id, key);
        if !is_observer_log(&FsStorage::default(), root, &copy.image, &copy.contents, &quorum)? {
            open_controller_role(root, quorum, &copy.contents, Clock::start().mono_and_wall())?;
        }
        super::read_bootstrap(root)?;
    }
    Ok(())
}

/// Reads a directory's `meta.properties` without its lock; `None` if it is not formatted.
pub(super) fn read_meta(directory: &Path) -> Result<Option<MetaProperties>, DirectoryError> {
    let path = directory.join("meta.properties");
    let bytes = match std::fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
        Err(source) => return Err(DirectoryError::Disk { path, source }),
    };
    let text = String::from_utf8(bytes).map_err(|_| "not UTF-8".to_owned());
    let meta = text.and_then(|text| MetaProperties::parse(&text));
    meta.map(Some).map_err(|reason| DirectoryError::Malformed { path, reason })
}
