//! Checks a local node from its configuration. The node need not be running.
//!
//! Only reads files and queries the OS. It opens no logs and takes no locks, so a running node is unaffected.

use std::path::Path;
use std::time::{Duration, SystemTime};

use ottla_client::HostPort;
use ottla_config::{BrokerConfig, Input, Loaded, properties};
use ottla_types::WallTime;

use super::{Report, Verdict, certificates, who_listens};
use crate::exit::Failure;
use crate::settings::{advice, input, judge};

/// The local node described by a configuration file.
pub(super) struct LocalNode {
    config: BrokerConfig,
    /// Whether the metrics port is configured explicitly. If not, a port conflict is only a warning.
    http_chosen: bool,
    /// The file's path, as given on the command line.
    file: String,
    /// The cluster that its directories belong to.
    pub(super) cluster_id: Option<String>,
}

/// Adds findings about a node's configuration and directories.
///
/// # Errors
/// Fails if the file cannot be read or an override is not of the form `key=value`.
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
            format!(
                "{first} belongs to cluster {cluster}, but {other} belongs to cluster {foreign}"
            ),
            "Remove the other cluster's directory from log.dirs.",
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
            report.add("configuration", Verdict::Ok, format!("{name} is valid"));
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

/// Adds findings about a directory, and returns the ID of the cluster that it belongs to.
fn directory(path: &str, node: &LocalNode, report: &mut Report) -> Option<String> {
    const CHECK: &str = "log directories";
    let folder = Path::new(path);
    if !folder.exists() {
        let detail = format!("{path} does not exist");
        report.advise(CHECK, Verdict::Failed, detail, format_advice(&node.file));
        return None;
    }
    if !folder.is_dir() {
        let advice = "The path is a file: fix log.dirs.";
        report.advise(CHECK, Verdict::Failed, format!("{path} is not a directory"), advice);
        return None;
    }
    if !ottla_sys::is_writable(folder) {
        // Only a warning: the node may run as another user.
        report.advise(
            CHECK,
            Verdict::Warning,
            format!("the current user cannot write to {path}"),
            "If the node runs as this user, change the directory's owner (chown) or point log.dirs at a \
             writable directory; otherwise run `ottla doctor` as the node's user.",
        );
    }
    match ottla_sys::disk_space(folder) {
        Ok(space) => report.space(path.to_owned(), space.usable, space.total),
        Err(error) => report.add(
            CHECK,
            Verdict::Skipped,
            format!("failed to get the free space of {path}: {error}"),
        ),
    }
    times(folder, SystemTime::now(), report);
    owner(folder, node, report)
}

fn format_advice(file: &str) -> String {
    format!(
        "If it should contain data, fix log.dirs or mount the disk. To create a new single-node cluster, run \
         `ottla storage format --cluster-id $(ottla storage random-uuid) --standalone --config {file}`."
    )
}

/// Checks in `meta.properties` that a directory belongs to this node, and returns its cluster ID.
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
            format!("{path} belongs to a ZooKeeper-mode broker"),
            "To keep its records, first migrate the cluster to KRaft with Apache Kafka 3.9; otherwise set \
             log.dirs to a new directory.",
        );
    }
    // Kafka called it broker.id before KRaft.
    let found = value("node.id").or_else(|| value("broker.id")).unwrap_or_default();
    if found != own.to_string() {
        report.advise(
            CHECK,
            Verdict::Failed,
            format!("{path} belongs to node {found}, not {own}"),
            "Fix node.id or log.dirs.",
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
        format!("{} has a modification time {} s in the future", path.display(), ahead.as_secs()),
        "This machine's clock is behind, or was ahead when the node last ran: correct it and synchronize it \
         with NTP (chrony, systemd-timesyncd). Retention depends on record timestamps.",
    );
}

const HTTP: &str = "ottla.http.listener";

/// How far in the future a file's modification time may be.
const FUTURE: Duration = Duration::from_secs(10);

impl LocalNode {
    /// The address that local clients connect to.
    pub(super) fn client_address(&self) -> Option<HostPort> {
        let listener = self.config.listeners.broker().find(|listener| listener.port != 0)?;
        let host = listener.host.as_deref().filter(|host| !["0.0.0.0", "::"].contains(host));
        Some(HostPort::new(host.unwrap_or("127.0.0.1"), listener.port))
    }

    /// Reports which processes hold this node's ports. Called when the node did not respond.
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
                    let detail = format!("{port} for {what} is in use");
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
