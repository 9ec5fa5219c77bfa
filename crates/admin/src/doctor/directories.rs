//! Checks a local node's log directories. The node need not be running.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use ottla_config::{BrokerConfig, properties};

use super::{Report, Verdict};
use crate::diagnosis::check::LOG_DIRECTORIES as CHECK;
use crate::log::METADATA_DIRECTORY;
use crate::settings::joining_node_hint;

/// How far in the future a file's modification time may be before the clock check fails.
const MTIME_TOLERANCE: Duration = Duration::from_secs(10);

/// Adds findings about all directories of the node with this config file, and returns the first cluster ID in them.
pub(super) fn check(config: &BrokerConfig, file: &Path, report: &mut Report) -> Option<String> {
    let mut paths: Vec<&String> = config.dirs.log_dirs.iter().collect();
    if !paths.contains(&&config.dirs.metadata_log_dir) {
        paths.push(&config.dirs.metadata_log_dir);
    }

    let mut clusters = Vec::new();
    for path in paths {
        if let Some(cluster) = check_directory(path, config, file, report) {
            clusters.push((path, cluster));
        }
    }

    let (first, cluster) = clusters.first()?;
    if let Some((other, other_cluster)) = clusters.iter().find(|(_, other)| other != cluster) {
        let detail = format!(
            "{first} belongs to cluster {cluster}, but {other} belongs to cluster {other_cluster}"
        );
        let advice = "Remove the other cluster's directory from log.dirs.";
        report.add_with_advice(CHECK, Verdict::Failed, detail, advice);
    }
    Some(cluster.clone())
}

/// Adds findings about a directory, and returns the ID of the cluster that it belongs to.
fn check_directory(
    path: &str,
    config: &BrokerConfig,
    file: &Path,
    report: &mut Report,
) -> Option<String> {
    let dir = Path::new(path);
    // After any other error, the read of `meta.properties` reports it.
    if dir.try_exists().is_ok_and(|exists| !exists) {
        let detail = format!("{path} does not exist");
        report.add_with_advice(
            CHECK,
            Verdict::Failed,
            detail,
            unformatted_dir_advice(config, file),
        );
        return None;
    }
    if dir.metadata().is_ok_and(|it| !it.is_dir()) {
        let advice = "The path is a file: fix log.dirs.";
        report.add_with_advice(
            CHECK,
            Verdict::Failed,
            format!("{path} is not a directory"),
            advice,
        );
        return None;
    }

    if let Some(unwritable) = find_unwritable(dir) {
        let detail = format!("the current user cannot write to {}", unwritable.display());

        // Only a warning: the node may run as another user, also if this one can write to the log directory itself.
        let advice = format!(
            "If the node runs as this user, give it everything in {path} (chown -R) or point log.dirs at a writable \
             directory; otherwise run `ottla doctor` as the node's user."
        );
        report.add_with_advice(CHECK, Verdict::Warning, detail, advice);
    }

    match ottla_sys::disk_space(dir) {
        Ok(space) => report.add_disk_space(path, space.usable, space.total),
        Err(error) => {
            report.add(
                CHECK,
                Verdict::Skipped,
                format!("failed to get the free space of {path}: {error}"),
            );
        }
    }

    check_future_mtimes(dir, SystemTime::now(), report);
    check_meta_properties(dir, config, file, report)
}

/// A log directory, or one of its partitions' directories or segments, if this user cannot write to it.
pub(super) fn find_unwritable(dir: &Path) -> Option<PathBuf> {
    let children =
        |dir: &Path| std::fs::read_dir(dir).into_iter().flatten().flatten().map(|it| it.path());
    // A running node may delete a file at any time.
    let is_unwritable = |path: &Path| !ottla_sys::is_writable(path) && path.exists();

    if is_unwritable(dir) {
        return Some(dir.to_owned());
    }

    let has_dash =
        |path: &Path| path.file_name().is_some_and(|it| it.as_encoded_bytes().contains(&b'-'));
    let partitions = children(dir).filter(|it| has_dash(it) && it.is_dir());

    let mut paths = partitions.flat_map(|partition| {
        let segments =
            children(&partition).filter(|it| it.extension().is_some_and(|it| it == "log"));
        std::iter::once(partition).chain(segments)
    });
    paths.find(|it| is_unwritable(it))
}

fn unformatted_dir_advice(config: &BrokerConfig, file: &Path) -> String {
    if let Some(hint) = joining_node_hint(config) {
        return hint;
    }

    let file = file.display();
    let standalone = if config.quorum.voters.is_empty() { " --standalone" } else { "" };
    format!(
        "If the directory should contain data, fix log.dirs or mount the disk. For a new single-node cluster, run \
         `ottla storage format --cluster-id $(ottla storage random-uuid){standalone} --config {file}`."
    )
}

/// Checks in `meta.properties` that a directory belongs to this node, and returns its cluster ID.
fn check_meta_properties(
    dir: &Path,
    config: &BrokerConfig,
    file: &Path,
    report: &mut Report,
) -> Option<String> {
    let path = dir.display();
    let text = match ottla_cli_support::read_properties(&dir.join("meta.properties")) {
        Ok(text) => text,
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            let advice = unformatted_dir_advice(config, file);
            report.add_with_advice(
                CHECK,
                Verdict::Failed,
                format!("{path} is not formatted"),
                advice,
            );
            return None;
        }
        Err(error) => {
            let detail = format!("failed to read {path}/meta.properties: {error}");
            let advice = "Check its permissions, the disk and the kernel log. Do not format the directory: it may have data.";
            report.add_with_advice(CHECK, Verdict::Failed, detail, advice);
            return None;
        }
    };

    let entries = properties::parse(&text).unwrap_or_default();
    let value = |key: &str| {
        let entry = entries.iter().rev().find(|entry| entry.key == key);
        entry.map(|entry| entry.value.clone())
    };

    if value("version").is_none_or(|version| version == "0")
        && !Path::new(&config.dirs.metadata_log_dir).join(METADATA_DIRECTORY).exists()
    {
        report.add_with_advice(
            CHECK,
            Verdict::Failed,
            format!("{path} belongs to a ZooKeeper-mode broker"),
            "To keep its records, first migrate the cluster to KRaft with Apache Kafka 3.9; otherwise set \
             log.dirs to a new directory.",
        );
    }

    // Before KRaft, `meta.properties` stored the node ID as `broker.id`.
    let stored_id = value("node.id").or_else(|| value("broker.id")).unwrap_or_default();
    let node_id = config.node_id;
    if stored_id != node_id.to_string() {
        report.add_with_advice(
            CHECK,
            Verdict::Failed,
            format!("{path} belongs to node {stored_id}, not {node_id}"),
            "Fix node.id or log.dirs.",
        );
    }

    value("cluster.id")
}

/// Reports files with a modification time in the future: the clock was set back, or is wrong now.
fn check_future_mtimes(dir: &Path, now: SystemTime, report: &mut Report) {
    let entries = std::fs::read_dir(dir).into_iter().flatten().flatten();
    let future_mtimes = entries.filter_map(|entry| {
        let modified = entry.metadata().ok()?.modified().ok()?;
        Some((modified.duration_since(now).ok()?, entry.path()))
    });
    let Some((ahead, path)) = future_mtimes.max().filter(|(ahead, _)| *ahead > MTIME_TOLERANCE)
    else {
        return;
    };

    report.add_with_advice(
        "clock",
        Verdict::Failed,
        format!("{} has a modification time {} s in the future", path.display(), ahead.as_secs()),
        "This machine's clock is behind, or was ahead when the node last ran: correct it and synchronize it \
         with NTP (chrony, systemd-timesyncd). Retention depends on record timestamps.",
    );
}
