//! The log directories of a node at its start: formatted if they are new, and identified.

use std::path::Path;

use ottla_config::BrokerConfig;
use ottla_links::Clock;
use ottla_log::{FsStorage, LogDirectory};
use ottla_metadata::Bootstrap;
use ottla_partitions::{Found, OpenedDirectory};
use ottla_types::{Blame, DirectoryId};

use super::StartError;
use crate::storage::{self, FirstVoters, FormatOptions, StorageError};

/// The cluster id of the directories, and the directory id of the one with the metadata.
pub(super) fn own_directories(
    config: &BrokerConfig,
    directories: &mut [LogDirectory<FsStorage>],
    given: Option<&str>,
) -> Result<(String, DirectoryId), StorageError> {
    let cluster_id = storage::check(config, directories)?;
    if let Some(given) = given.filter(|given| *given != cluster_id) {
        tracing::warn!(
            cluster_id,
            given,
            "the given cluster id is ignored, because the log directories have one already"
        );
    }
    let directory = storage::identify(config, directories)?;
    Ok((cluster_id, directory))
}

/// Formats empty directories, if this node may.
pub(super) fn format_if_new(
    config: &BrokerConfig,
    directories: &mut [LogDirectory<FsStorage>],
    cluster_id: Option<&str>,
    ordered: Option<FormatOptions>,
    clock: Clock,
) -> Result<(), StartError> {
    let metadata = Path::new(&config.dirs.metadata_log_dir);
    // Further empty directories are formatted only if the one with the metadata already is. Without it the node would
    // start with empty metadata.
    let may_follow = ordered.as_ref().is_some_and(|ordered| ordered.ignore_formatted)
        && directories.iter().any(|dir| dir.path() == metadata && dir.meta().is_some());
    let mut own = None;
    for directory in directories.iter() {
        match directory.meta() {
            Some(meta) if may_follow => own = Some(meta.cluster_id.clone()),
            None if directory.is_empty().map_err(StorageError::from)? => {}
            _ => return Ok(()),
        }
    }
    let options = match ordered {
        Some(ordered) => Some(ordered),
        None => suggested(config, cluster_id.is_some())?,
    };
    let Some(mut options) = options else { return Ok(()) };
    options.cluster_id = match own.as_deref().or(cluster_id) {
        Some(id) => id.to_owned(),
        None if options.voters == FirstVoters::Standalone || storage::may_format_itself(config) => {
            storage::random_uuid().to_string()
        }
        None => return Ok(()),
    };
    let done = storage::format(config, directories, &options, clock.wall())?;
    if !done.is_empty() {
        tracing::info!(cluster_id = options.cluster_id, directories = ?done, "formatted empty log directories");
    }
    Ok(())
}

/// How a node formats its directories on its own, if it may.
fn suggested(config: &BrokerConfig, is_told: bool) -> Result<Option<FormatOptions>, StartError> {
    let dynamic = config.quorum.voters.is_empty();
    let voters = match storage::may_format_itself(config) {
        true if dynamic => FirstVoters::Standalone,
        false if !is_told => return Ok(None),
        false if dynamic && config.roles.controller => return Ok(None),
        false if dynamic => FirstVoters::None,
        _ => FirstVoters::Static,
    };
    let bootstrap =
        Bootstrap::new(None, &Default::default(), dynamic).map_err(StorageError::from)?;
    Ok(Some(FormatOptions::new("", voters, bootstrap)))
}

/// Removes the clean shutdown marks, so that a crash from here on is noticed at the next start.
pub(super) fn take_marks(
    directories: Vec<LogDirectory<FsStorage>>,
) -> Result<Vec<OpenedDirectory>, StorageError> {
    directories
        .into_iter()
        .map(|log| {
            let mark = log.take_clean_mark()?;
            Ok(OpenedDirectory { log, mark })
        })
        .collect()
}

/// Puts the marks back if the files are whole but for another release. That one would otherwise take the last stop for a
/// crash, and lose its place among the eligible leaders.
pub(super) fn return_marks(directories: &[OpenedDirectory], error: &StartError) {
    let is_foreign = matches!(error, StartError::Quorum(error) if error.blame() == Blame::Operator);
    if !is_foreign && !matches!(error, StartError::Level(_)) {
        return;
    }
    for directory in directories {
        if let Some(Err(error)) = directory.mark.map(|mark| directory.log.write_clean_mark(mark)) {
            tracing::warn!(%error, "the next start will recover the logs");
        }
    }
}

/// Sorts the directories by the configuration. What is left is a directory that holds only the metadata; it must stay
/// open, because that keeps its lock.
pub(super) fn in_configured_order(
    config: &BrokerConfig,
    mut directories: Vec<OpenedDirectory>,
    mut failed: Vec<(String, std::io::Error)>,
) -> (Vec<Found>, Option<OpenedDirectory>) {
    let mut data: Vec<Found> = Vec::new();
    for path in &config.dirs.log_dirs {
        let is_here = |opened: &OpenedDirectory| opened.log.path() == Path::new(path);
        if let Some(at) = directories.iter().position(is_here) {
            data.push((path.clone(), Ok(directories.swap_remove(at))));
        } else if let Some(at) = failed.iter().position(|(other, _)| other == path) {
            data.push((path.clone(), Err(failed.swap_remove(at).1)));
        }
    }
    (data, directories.pop())
}
