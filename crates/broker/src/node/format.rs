//! Prepares a node's log directories at startup: formats new ones and reads their ids.

use std::path::Path;

use ottla_config::BrokerConfig;
use ottla_log::{DirectoryError, FsStorage, LogDirectory, Shortage};
use ottla_metadata::Bootstrap;
use ottla_node_context::Clock;
use ottla_partitions::{ConfiguredDirectory, OpenedDirectory};
use ottla_types::{DirectoryId, ErrorOrigin};

use super::StartError;
use crate::storage::{self, FormatOptions, InitialVoterSource, StorageError};

/// Returns the directories' cluster id and the id of the metadata log directory.
pub(super) fn identify_directories(
    config: &BrokerConfig,
    directories: &mut [LogDirectory<FsStorage>],
    given: Option<&str>,
) -> Result<(String, DirectoryId), StorageError> {
    let cluster_id = storage::check_directories(config, directories)?;
    if let Some(given) = given.filter(|given| *given != cluster_id) {
        tracing::warn!(
            cluster_id,
            given,
            "ignoring the given cluster id, because the log directories already have one"
        );
    }
    let directory = storage::ensure_directory_ids(config, directories)?;
    Ok((cluster_id, directory))
}

/// Formats empty directories, if this node is allowed to.
pub(super) fn format_if_new(
    config: &BrokerConfig,
    directories: &mut [LogDirectory<FsStorage>],
    cluster_id: Option<&str>,
    explicit: Option<FormatOptions>,
    clock: Clock,
) -> Result<(), StartError> {
    let metadata = Path::new(&config.dirs.metadata_log_dir);
    // Additional empty directories are formatted only if the metadata log directory is already formatted. Otherwise the
    // node would start with empty metadata.
    let may_add_directories = explicit.as_ref().is_some_and(|explicit| explicit.ignore_formatted)
        && directories.iter().any(|dir| dir.path() == metadata && dir.meta().is_some());

    let mut existing_id = None;
    for directory in directories.iter() {
        match directory.meta() {
            Some(meta) if may_add_directories => existing_id = Some(meta.cluster_id.clone()),
            // The node has been formatted before.
            Some(_) => return Ok(()),
            // Format nothing if an unformatted directory already has files.
            None => {
                if !directory.is_empty().map_err(StorageError::from)? {
                    return Ok(());
                }
            }
        }
    }

    let options = match explicit {
        Some(explicit) => Some(explicit),
        None => default_format_options(config, cluster_id.is_some())?,
    };
    let Some(mut options) = options else { return Ok(()) };
    options.cluster_id = match existing_id.as_deref().or(cluster_id) {
        Some(id) => id.to_owned(),
        None if options.voters == InitialVoterSource::Standalone
            || storage::may_format_itself(config) =>
        {
            storage::random_uuid().to_string()
        }
        None => return Ok(()),
    };

    let formatted = storage::format(config, directories, &options, clock.wall())?;
    if !formatted.is_empty() {
        tracing::info!(cluster_id = options.cluster_id, directories = ?formatted, "formatted empty log directories");
    }
    Ok(())
}

/// The options for formatting at startup, derived from the config. `None` if the node must not format itself.
fn default_format_options(
    config: &BrokerConfig,
    has_cluster_id: bool,
) -> Result<Option<FormatOptions>, StartError> {
    let dynamic = config.quorum.voters.is_empty();
    let voters = match storage::may_format_itself(config) {
        true if dynamic => InitialVoterSource::Standalone,
        false if !has_cluster_id => return Ok(None),
        false if dynamic && config.roles.controller => return Ok(None),
        false if dynamic => InitialVoterSource::None,
        _ => InitialVoterSource::Static,
    };
    let bootstrap =
        Bootstrap::new(None, &Default::default(), dynamic).map_err(StorageError::from)?;
    Ok(Some(FormatOptions::new("", voters, bootstrap)))
}

/// Removes the clean-shutdown markers, so that a later crash is detected at the next startup. A directory whose disk
/// fails is added to `failed`, if the node can run without it.
pub(super) fn take_clean_shutdown_markers(
    config: &BrokerConfig,
    directories: Vec<LogDirectory<FsStorage>>,
    failed: &mut Vec<(String, std::io::Error)>,
) -> Result<Vec<OpenedDirectory>, StorageError> {
    let (data, metadata) = directories
        .into_iter()
        .partition(|log| config.dirs.log_dirs.iter().any(|path| log.path() == Path::new(path)));

    let mut on_error = |path: &Path, error| {
        let is_last = failed.len() + 1 >= config.dirs.log_dirs.len();
        let is_essential = is_last || path == Path::new(&config.dirs.metadata_log_dir);

        match error {
            DirectoryError::Disk { source, .. }
                if !is_essential && Shortage::of(&source).is_none() =>
            {
                failed.push((path.display().to_string(), source));
                Ok(())
            }
            other => Err(other),
        }
    };

    let mut opened = OpenedDirectory::take_markers(data, &mut on_error)?;
    opened.extend(OpenedDirectory::take_markers(metadata, &mut on_error)?);
    Ok(opened)
}

/// Restores the clean-shutdown markers if startup failed only because the data needs a different release. Without the
/// markers, the next startup would assume a crash, and the broker would no longer be an eligible leader replica.
pub(super) fn restore_clean_shutdown_markers(directories: &[OpenedDirectory], error: &StartError) {
    let is_other_release =
        matches!(error, StartError::Quorum(error) if error.blame() == ErrorOrigin::Operator);
    if !is_other_release && !matches!(error, StartError::Level(_)) {
        return;
    }
    for directory in directories {
        if let Some(Err(error)) =
            directory.clean_marker.map(|marker| directory.log.write_clean_shutdown_marker(marker))
        {
            tracing::warn!(%error, "failed to restore the clean-shutdown marker; the next startup will run log recovery");
        }
    }
}

/// Sorts the directories into `log.dirs` order. Also returns the dedicated metadata log directory, if any, which must
/// stay open to hold its lock.
pub(super) fn sort_by_log_dirs_order(
    config: &BrokerConfig,
    mut directories: Vec<OpenedDirectory>,
    mut failed: Vec<(String, std::io::Error)>,
) -> (Vec<ConfiguredDirectory>, Option<OpenedDirectory>) {
    let mut data: Vec<ConfiguredDirectory> = Vec::new();
    for path in &config.dirs.log_dirs {
        let has_path = |opened: &OpenedDirectory| opened.log.path() == Path::new(path);
        if let Some(at) = directories.iter().position(has_path) {
            data.push((path.clone(), Ok(directories.swap_remove(at))));
        } else if let Some(at) = failed.iter().position(|(other, _)| other == path) {
            data.push((path.clone(), Err(failed.swap_remove(at).1)));
        }
    }
    (data, directories.pop())
}
