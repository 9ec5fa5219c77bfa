//! Checks a node of this machine by its configuration, whether it runs or not.
//!
//! It reads files and asks the system; it opens no log and takes no lock, so a running node does not
//! notice.

use std::path::Path;
use std::time::{Duration, SystemTime};

use ottla_client::HostPort;
use ottla_config::{BrokerConfig, Input, Loaded, properties};
use ottla_types::WallTime;

use super::{Report, Verdict, certificates, who_listens};
use crate::exit::Failure;
use crate::settings::{advice, input, judge};

/// A node that a configuration describes.
pub(super) struct LocalNode {
    config: BrokerConfig,
    /// Whether the configuration sets the port for metrics. If not, a taken port is only a warning.
    http_chosen: bool,
    /// The file's path, as the user gave it.
    file: String,
    /// The cluster that its directories belong to.
    pub(super) cluster_id: Option<String>,
}

/// Adds findings about a node's configuration and directories.
///
/// # Errors
/// The file cannot be read, or an override is no `key=value`.
pub(super) fn examine(
    file: &Path,
    overrides: &[String],
    report: &mut Report,
) -> Result<Option<LocalNode>, Failure> {
    let input = input(Some(file), overrides, false)?;
    let Some(Loaded { settings, config, .. }) = configuration(&input, report) else {
        return Ok(None);
    };
    let http_chosen = settings.contains("ottla.http.listener");
    let file = file.display().to_string();
    let mut node = LocalNode { config, http_chosen, file, cluster_id: None };
    let mut paths: Vec<&String> = node.config.dirs.log_dirs.iter().collect();
    if !paths.contains(&&node.config.dirs.metadata_log_dir) {
        paths.push(&node.config.dirs.metadata_log_dir);
    }
    let mut clusters: Vec<(String, String)> = Vec::new();
    for path in paths {
        if let Some(cluster) = directory(path, &node, report) {
            clusters.push((path.clone(), cluster));
        }
    }
    if let Some((first, cluster)) = clusters.first()
        && let Some((other, foreign)) = clusters.iter().find(|(_, other)| other != cluster)
    {
        report.advise(
            "log directories",
            Verdict::Failed,
            format!("{first} belongs to cluster {cluster}, {other} to cluster {foreign}"),
            "Remove the directory of the other cluster from log.dirs.",
        );
    }
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    certificates::examine(
        &node.config,
        &settings.texts(),
        WallTime::from_millis(0).plus(now),
        report,
    );
    node.cluster_id = clusters.into_iter().next().map(|(_, cluster)| cluster);
    Ok(Some(node))
}

fn configuration(input: &Input, report: &mut Report) -> Option<Loaded> {
    let name = input.file.as_ref().map(|(name, _)| name.clone()).unwrap_or_default();
    match judge(input) {
        Ok(loaded) => {
            report.add("configuration", Verdict::Ok, format!("a node can start with {name}"));
            for notice in &loaded.notices {
                report.add("configuration", Verdict::Warning, notice.to_string());
            }
            Some(loaded)
        }
        Err(rejected) => {
            for problem in &rejected.problems {
                report.add("configuration", Verdict::Failed, problem.to_string());
            }
            if let Some(last) = report.findings.last_mut() {
                last.advice = Some(advice(&rejected).to_owned());
            }
            None
        }
    }
}

/// Adds findings about a directory, and returns the id of the cluster that it belongs to.
fn directory(path: &str, node: &LocalNode, report: &mut Report) -> Option<String> {
    const CHECK: &str = "log directories";
    let folder = Path::new(path);
    if !folder.exists() {
        let detail = format!("{path} does not exist");
        report.advise(CHECK, Verdict::Failed, detail, format_advice(&node.file));
        return None;
    }
    if !folder.is_dir() {
        let advice = "It is a file: correct log.dirs.";
        report.advise(CHECK, Verdict::Failed, format!("{path} is not a directory"), advice);
        return None;
    }
    if !ottla_sys::is_writable(folder) {
        // Only a warning: the node may run as another user.
        report.advise(
            CHECK,
            Verdict::Warning,
            format!("this user cannot write to {path}"),
            "If the node runs as this user, change the owner of the directory (chown), or set log.dirs \
            to a writable one; else run `ottla doctor` as the node's user.",
        );
    }
    match ottla_sys::disk_space(folder) {
        Ok(space) => report.space(path.to_owned(), space.usable, space.total),
        Err(error) => report.add(CHECK, Verdict::Skipped, format!("space of {path}: {error}")),
    }
    times(folder, SystemTime::now(), report);
    owner(folder, node, report)
}

fn format_advice(file: &str) -> String {
    format!(
        "If it should have data, correct log.dirs or mount its disk. To create a new cluster of one node, \
        run `ottla storage format --cluster-id $(ottla storage random-uuid) --standalone \
         --config {file}`."
    )
}

/// Checks by `meta.properties` that a directory belongs to this node, and returns its cluster id.
fn owner(folder: &Path, node: &LocalNode, report: &mut Report) -> Option<String> {
    const CHECK: &str = "log directories";
    let path = folder.display();
    let Ok(text) = std::fs::read_to_string(folder.join("meta.properties")) else {
        let detail = format!("{path} is not formatted");
        report.advise(CHECK, Verdict::Failed, detail, format_advice(&node.file));
        return None;
    };
    let entries = properties::parse(&text).unwrap_or_default();
    let value = |key: &str| {
        let entry = entries.iter().rev().find(|entry| entry.key == key);
        entry.map(|entry| entry.value.clone())
    };
    let own = node.config.node_id;
    if value("version").is_none_or(|version| version == "0")
        && !Path::new(&node.config.dirs.metadata_log_dir).join("__cluster_metadata-0").exists()
    {
        report.advise(
            CHECK,
            Verdict::Failed,
            format!("{path} belongs to a broker that ran with ZooKeeper"),
            "Migrate its cluster to KRaft with Apache Kafka 3.9 first, which keeps its records; or \
             give this node a new directory in log.dirs.",
        );
    }
    // Kafka called it broker.id before KRaft.
    let found = value("node.id").or_else(|| value("broker.id")).unwrap_or_default();
    if found != own.to_string() {
        report.advise(
            CHECK,
            Verdict::Failed,
            format!("{path} belongs to node {found}, not {own}"),
            "Correct node.id or log.dirs.",
        );
    }
    value("cluster.id")
}

/// Reports files with a modification time in the future: the clock was set back, or is wrong now.
fn times(folder: &Path, now: SystemTime, report: &mut Report) {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let times = entries.filter_map(|entry| {
        let modified = entry.metadata().ok()?.modified().ok()?;
        Some((modified.duration_since(now).ok()?, entry.path()))
    });
    let Some((ahead, path)) = times.max().filter(|(ahead, _)| FUTURE < *ahead) else { return };
    report.advise(
        "clock",
        Verdict::Failed,
        format!("{} was written {} s in the future", path.display(), ahead.as_secs()),
        "This machine's clock is behind, or was ahead when the node ran: set it, and synchronize it with \
        NTP (chrony, systemd-timesyncd). Retention depends on the timestamps of records.",
    );
}

const HTTP: &str = "ottla.http.listener";

/// Tolerated difference between times of the file system and the clock.
const FUTURE: Duration = Duration::from_secs(10);

impl LocalNode {
    /// The address at which clients on this machine connect.
    pub(super) fn client_address(&self) -> Option<HostPort> {
        let listener = self.config.listeners.broker().find(|listener| listener.port != 0)?;
        let host = listener.host.as_deref().filter(|host| !["0.0.0.0", "::"].contains(host));
        Some(HostPort::new(host.unwrap_or("127.0.0.1"), listener.port))
    }

    /// Reports which processes use the ports of this node, after it did not answer.
    pub(super) fn ports(&self, report: &mut Report) {
        let listeners = self.config.listeners.all.iter();
        let mut ports: Vec<_> =
            listeners.map(|one| (format!("listener {}", one.name), one.port)).collect();
        let http = self.config.http_listener.as_ref();
        ports.extend(http.map(|http| (HTTP.to_owned(), http.port)));
        for (what, port) in ports {
            match ottla_sys::port_holder(port) {
                Ok(None) => report.add("port", Verdict::Ok, format!("{port} for {what} is free")),
                Ok(Some(_)) => {
                    let detail = format!("{port} for {what} is taken");
                    let advice = format!(
                        "{} If that is not this node, stop it or set another port.",
                        who_listens(port)
                    );
                    let optional = what == HTTP && !self.http_chosen;
                    let verdict = if optional { Verdict::Warning } else { Verdict::Failed };
                    report.advise("port", verdict, detail, advice);
                }
                Err(error) => {
                    report.add("port", Verdict::Skipped, format!("{port} for {what}: {error}"));
                }
            }
        }
    }
}
