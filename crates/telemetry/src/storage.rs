//! Log directory metrics and health checks.

use std::path::Path;
use std::sync::Arc;

use ottla_metrics::{label, table as names};
use ottla_partitions::{DirectoryView, Shortage};

use crate::gauges::{bool_to_f64, u64_to_f64, usize_to_f64};
use crate::{Telemetry, register_gauge, register_gauge_table};

pub(crate) fn register(telemetry: &Arc<Telemetry>) {
    register_gauge(telemetry, &names::OFFLINE_LOG_DIRECTORIES, &[], |s| {
        usize_to_f64(s.replicas.directories.offline_directory_count())
    });
    for path in telemetry.replicas.directories.paths() {
        let labels = label::Directory { path }.pairs();

        let owned_path = path.to_owned();
        register_gauge(telemetry, &names::LOG_DIRECTORY_OFFLINE, &labels, move |s| {
            bool_to_f64(s.replicas.directories.is_path_offline(&owned_path))
        });

        let owned_path = path.to_owned();
        register_gauge(telemetry, &names::LOG_DIRECTORY_CORDONED, &labels, move |s| {
            bool_to_f64(s.replicas.directories.is_path_cordoned(&owned_path))
        });

        let owned_path = path.to_owned();
        register_gauge(telemetry, &names::DIRECTORY_REJECTED, &labels, move |s| {
            u64_to_f64(s.replicas.directories.rejected_appends(&owned_path))
        });

        let owned_path = path.to_owned();
        register_gauge(telemetry, &names::DIRECTORY_SATURATED, &labels, move |s| {
            bool_to_f64(s.replicas.directories.is_path_saturated(&owned_path))
        });
    }

    register_hung_gauges(telemetry);

    let definitions = [
        &names::DIRECTORY_FREE,
        &names::DIRECTORY_TOTAL,
        &names::DIRECTORY_FULL,
        &names::DIRECTORY_OUT_OF_DESCRIPTORS,
        &names::DIRECTORY_RESERVED,
    ];
    register_gauge_table(telemetry, &definitions, |s| {
        let row = |view: DirectoryView| {
            let values = vec![
                u64_to_f64(view.usable_bytes.unsigned_abs()),
                u64_to_f64(view.total_bytes.unsigned_abs()),
                bool_to_f64(view.shortage == Some(Shortage::Space)),
                bool_to_f64(view.shortage == Some(Shortage::Descriptors)),
                u64_to_f64(view.reserved_bytes),
            ];
            (label::Directory { path: Arc::from(view.path) }.pairs().into(), values)
        };
        directory_views(s).into_iter().filter(|view| view.total_bytes >= 0).map(row).collect()
    });
    register_gauge(telemetry, &names::CORDONED_LOG_DIRECTORIES, &[], |s| {
        usize_to_f64(s.replicas.directories.cordoned_directories().len())
    });
}

fn register_hung_gauges(telemetry: &Arc<Telemetry>) {
    let metadata_dir = telemetry.quorum.disk_space().dir();
    let mut paths = Vec::from_iter(telemetry.replicas.directories.paths().map(str::to_owned));
    if !paths.iter().any(|path| Path::new(path) == metadata_dir) {
        paths.push(metadata_dir.display().to_string());
    }

    for path in &paths {
        let labels = label::Directory { path: path.as_str() }.pairs();
        let has_metadata_log = Path::new(path) == metadata_dir;
        let path = path.clone();

        register_gauge(telemetry, &names::DIRECTORY_HUNG, &labels, move |s| {
            let is_hung = s.replicas.directories.hung_paths().any(|hung| hung == path);
            bool_to_f64(is_hung || (has_metadata_log && describe_blocked_quorum(s).is_some()))
        });
    }
}

/// The log directories, plus the metadata log directory if it is separate.
fn directory_views(telemetry: &Telemetry) -> Vec<DirectoryView> {
    let directories = &telemetry.replicas.directories;
    let mut views = Vec::new();

    for (index, path) in directories.paths().enumerate() {
        let replicas = telemetry.replicas.clone();
        views.extend(
            telemetry
                .directory_samples
                .sample(path, move || replicas.directories.directory_view(index)),
        );
    }

    if !directories.paths().any(|path| Path::new(path) == telemetry.quorum.disk_space().dir()) {
        views.extend(metadata_directory_view(telemetry));
    }
    views
}

pub(crate) fn metadata_directory_view(telemetry: &Telemetry) -> Option<DirectoryView> {
    let space = telemetry.quorum.disk_space().clone();

    telemetry.directory_samples.sample("metadata.log.dir", move || {
        let shortage = space
            .stalled_by()
            .or_else(|| space.reserve().is_disk_full().then_some(Shortage::Space));
        Some(DirectoryView::online(space.dir(), shortage, space.reserve().remaining()))
    })
}

/// One line for each shortage of disk space or file descriptors. The lines contain no paths, because the health probes
/// that return them are unauthenticated.
pub(crate) fn describe_resource_shortages(telemetry: &Telemetry) -> Vec<String> {
    let directories = &telemetry.replicas.directories;
    let space = telemetry.quorum.disk_space();
    let has = |shortage| directories.shortages().iter().any(|(_, found)| *found == shortage);
    let reasons = [
        (has(Shortage::Space), "a log directory is full: records are rejected"),
        (
            directories.has_full_symlink_targets(),
            "the disk that a partition's symbolic link points to is full",
        ),
        (has(Shortage::Descriptors), "out of file descriptors"),
        (
            ottla_net::is_near_open_files_max(),
            "nearly out of file descriptors: new connections are delayed",
        ),
        (space.reserve().is_disk_full(), "the metadata log directory is full"),
        (space.stalled_by().is_some(), "writes to the metadata log are stalled"),
    ];
    reasons.into_iter().filter(|(applies, _)| *applies).map(|(_, text)| text.to_owned()).collect()
}

/// The lines of [`describe_resource_shortages`], plus the counts of offline or hung log directories and replicas.
pub(crate) fn describe_storage_problems(telemetry: &Telemetry) -> Vec<String> {
    let directories = &telemetry.replicas.directories;
    let offline = [
        ("offline log directories", directories.offline_directory_count()),
        ("hung log directories", directories.hung_paths().count()),
        ("offline replicas", offline_replica_count(telemetry)),
    ];
    let offline = offline.into_iter().filter(|(_, count)| *count > 0);
    let offline = offline.map(|(label, count)| format!("{label}: {count}"));
    describe_resource_shortages(telemetry)
        .into_iter()
        .chain(offline)
        .chain(describe_blocked_quorum(telemetry))
        .collect()
}

/// The problem of a node whose quorum or observer thread has been blocked for a session timeout.
pub(crate) fn describe_blocked_quorum(telemetry: &Telemetry) -> Option<String> {
    let blocked_for = telemetry.quorum.blocked_for();
    let is_blocked = telemetry.node.config.load().lifecycle.session_timeout < blocked_for;

    is_blocked.then(|| {
        format!("the metadata log has been blocked for {} s; check its disk", blocked_for.as_secs())
    })
}

/// Replicas whose log could not be opened, or failed later.
pub(crate) fn offline_replica_count(telemetry: &Telemetry) -> usize {
    let failed = telemetry.replicas.partitions.all().iter().filter(|it| it.is_failed()).count();
    telemetry.replicas.directories.offline_count() + failed
}
