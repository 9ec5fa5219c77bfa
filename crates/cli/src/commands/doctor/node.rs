//! Checks a local node from its configuration. The node need not be running.
//!
//! Only reads files, queries the OS, and writes a test object to the store of tiered storage. It takes no locks, so a
//! running node is unaffected.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use ottla_client::HostPort;
use ottla_config::{BrokerConfig, Input, Loaded, RawConfigs, properties};
use ottla_types::WallTime;

use super::{Report, Verdict, certificates, describe_port_owner, endpoint};
use crate::commands::storage::joining_node_hint;
use crate::commands::tier::Store;
use crate::exit::{Exit, Failure};
use crate::run::StartupCheck;
use crate::settings::{config_hint, read_config_sources, validate_config};

/// The local node described by a configuration file.
pub(super) struct LocalNode {
    config: BrokerConfig,
    texts: RawConfigs,
    /// Whether `ottla.http.listener` is set explicitly. If not, a conflict on its port is only a warning.
    is_http_port_explicit: bool,
    /// The file's path, as given on the command line.
    file: String,
    /// The cluster ID in the `meta.properties` of the node's directories.
    pub(super) cluster_id: Option<String>,
}

/// Adds findings about a node's configuration and directories.
///
/// # Errors
/// Fails if the file cannot be read or an override is not of the form `key=value`.
pub(super) fn check(
    file: &Path,
    overrides: &[String],
    check_startup: StartupCheck,
    report: &mut Report,
) -> Result<Option<LocalNode>, Failure> {
    let input = read_config_sources(Some(file), overrides, false)?;
    let Some(loaded) = check_configuration(&input, report) else { return Ok(None) };
    let mut node = LocalNode {
        config: loaded.config.clone(),
        texts: loaded.settings.texts(),
        is_http_port_explicit: loaded.settings.contains(HTTP_LISTENER_KEY),
        file: file.display().to_string(),
        cluster_id: None,
    };

    let mut paths: Vec<&String> = node.config.dirs.log_dirs.iter().collect();
    if !paths.contains(&&node.config.dirs.metadata_log_dir) {
        paths.push(&node.config.dirs.metadata_log_dir);
    }
    let mut clusters: Vec<(String, String)> = Vec::new();
    for path in paths {
        if let Some(cluster) = check_directory(path, &node, report) {
            clusters.push((path.clone(), cluster));
        }
    }
    if let Some((first, cluster)) = clusters.first()
        && let Some((other, other_cluster)) = clusters.iter().find(|(_, other)| other != cluster)
    {
        report.add_with_advice(
            "log directories",
            Verdict::Failed,
            format!(
                "{first} belongs to cluster {cluster}, but {other} belongs to cluster {other_cluster}"
            ),
            "Remove the other cluster's directory from log.dirs.",
        );
    }

    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    certificates::check(&node.config, &node.texts, WallTime::from_millis(0).plus(now), report);

    // The start would only repeat a failure that is already reported.
    if !report.has_failure() {
        check_start(&loaded, check_startup, report);
    }

    node.cluster_id = clusters.into_iter().next().map(|(_, cluster)| cluster);
    Ok(Some(node))
}

fn check_start(loaded: &Loaded, check_startup: StartupCheck, report: &mut Report) {
    match check_startup(loaded) {
        Ok(notes) => {
            for note in notes {
                report.add("metadata log", Verdict::Skipped, note);
            }
        }
        Err(failure) if failure.exit == Exit::Usage => {
            report.findings.retain(|it| it.check != "configuration" || it.verdict != Verdict::Ok);
            report.add_failure("configuration", failure);
        }
        Err(failure) => report.add_failure("metadata log", failure),
    }
}

/// Tests the bucket and its permissions, if the node uses tiered storage.
pub(super) async fn check_store(node: &LocalNode, report: &mut Report) {
    let probed = match Store::open(&node.texts).transpose() {
        Some(Ok(store)) => store.probe().await,
        Some(Err(failure)) => Err(failure),
        None => return,
    };
    let (verdict, detail, advice) = match probed {
        Ok(()) => (Verdict::Ok, "wrote, read and deleted a test object".to_owned(), None),
        Err(Failure { message, hint, .. }) => (Verdict::Failed, message, hint),
    };
    report.add("tiered storage", verdict, detail).advice = advice;
}

fn check_configuration(input: &Input, report: &mut Report) -> Option<Loaded> {
    let name = input.file.as_ref().map(|(name, _)| name.clone()).unwrap_or_default();
    match validate_config(input) {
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
                last.advice = Some(config_hint(&rejected).to_owned());
            }
            None
        }
    }
}

/// Adds findings about a directory, and returns the ID of the cluster that it belongs to.
fn check_directory(path: &str, node: &LocalNode, report: &mut Report) -> Option<String> {
    const CHECK: &str = "log directories";
    let dir = Path::new(path);
    if !dir.exists() {
        let detail = format!("{path} does not exist");
        report.add_with_advice(CHECK, Verdict::Failed, detail, unformatted_dir_advice(node));
        return None;
    }
    if !dir.is_dir() {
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
    check_meta_properties(dir, node, report)
}

/// A log directory, or one of its partitions' directories or segments, if this user cannot write to it.
pub(crate) fn find_unwritable(dir: &Path) -> Option<PathBuf> {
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

fn unformatted_dir_advice(LocalNode { config, file, .. }: &LocalNode) -> String {
    if let Some(hint) = joining_node_hint(config) {
        return hint;
    }
    let standalone = if config.quorum.voters.is_empty() { " --standalone" } else { "" };
    format!(
        "If the directory should contain data, fix log.dirs or mount the disk. For a new single-node cluster, run \
         `ottla storage format --cluster-id $(ottla storage random-uuid){standalone} --config {file}`."
    )
}

/// Checks in `meta.properties` that a directory belongs to this node, and returns its cluster ID.
fn check_meta_properties(dir: &Path, node: &LocalNode, report: &mut Report) -> Option<String> {
    const CHECK: &str = "log directories";
    let path = dir.display();
    let Ok(text) = ottla_cli_support::read_properties(&dir.join("meta.properties")) else {
        let detail = format!("{path} is not formatted");
        report.add_with_advice(CHECK, Verdict::Failed, detail, unformatted_dir_advice(node));
        return None;
    };

    let entries = properties::parse(&text).unwrap_or_default();
    let value = |key: &str| {
        let entry = entries.iter().rev().find(|entry| entry.key == key);
        entry.map(|entry| entry.value.clone())
    };

    let node_id = node.config.node_id;
    if value("version").is_none_or(|version| version == "0")
        && !Path::new(&node.config.dirs.metadata_log_dir).join("__cluster_metadata-0").exists()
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

const HTTP_LISTENER_KEY: &str = "ottla.http.listener";

/// How far in the future a file's modification time may be before the clock check fails.
const MTIME_TOLERANCE: Duration = Duration::from_secs(10);

impl LocalNode {
    /// The address that local clients connect to.
    pub(super) fn client_address(&self) -> Option<HostPort> {
        let listener = self.config.listeners.broker().find(|listener| listener.port != 0)?;
        Some(local_address(listener.host.as_deref(), listener.port))
    }

    /// The address of the HTTP listener, unless it uses TLS.
    pub(super) fn http_address(&self) -> Option<HostPort> {
        let listener = self.config.http_listener.as_ref()?;
        self.config.http.tls.is_none().then(|| local_address(Some(&listener.host), listener.port))
    }

    pub(super) fn first_port(&self) -> Option<u16> {
        self.config.listeners.all.first().map(|listener| listener.port)
    }

    pub(super) fn listens_on(&self, port: u16) -> bool {
        self.config.listeners.all.iter().any(|listener| listener.port == port)
    }

    /// Whether one of the addresses reaches a listener of this node.
    pub(super) async fn is_among(&self, addresses: &[HostPort]) -> bool {
        for address in addresses {
            if self.listens_on(address.port) && endpoint::is_local_address(address).await {
                return true;
            }
        }
        false
    }

    /// The controllers in the node's configuration.
    pub(super) fn controller_addresses(&self) -> Vec<HostPort> {
        let quorum = &self.config.quorum;
        if quorum.voters.is_empty() {
            return quorum.bootstrap_servers.clone();
        }
        quorum.voters.iter().map(|voter| voter.address.clone()).collect()
    }

    /// The config that has those addresses.
    pub(super) fn controllers_key(&self) -> &'static str {
        if self.config.quorum.voters.is_empty() {
            "controller.quorum.bootstrap.servers"
        } else {
            "controller.quorum.voters"
        }
    }

    pub(super) fn has_plaintext_controllers(&self) -> bool {
        let listeners = &self.config.listeners;
        let protocol =
            listeners.controller_names.first().and_then(|it| listeners.protocols.get(it));

        protocol.is_some_and(|it| !it.has_tls() && !it.has_sasl())
    }

    /// Reports which processes hold this node's ports. Called when the node did not respond.
    pub(super) fn check_ports(&self, report: &mut Report) {
        let listeners = self.config.listeners.all.iter();
        let mut ports: Vec<_> = listeners
            .map(|listener| (format!("listener {}", listener.name), listener.port))
            .collect();
        let http = self.config.http_listener.as_ref();
        ports.extend(http.map(|http| (HTTP_LISTENER_KEY.to_owned(), http.port)));

        // A node that fails to bind a port exits, so an Ottla process with all the listeners' ports is this node.
        let process_of =
            |port| ottla_sys::port_holder(port).ok().flatten().and_then(|it| it.process);
        let own = self.first_port().and_then(process_of).filter(|own| {
            let mut listeners = self.config.listeners.all.iter();
            own.1 == "ottla" && listeners.all(|it| process_of(it.port).as_ref() == Some(own))
        });

        for (purpose, port) in ports {
            match ottla_sys::port_holder(port) {
                Ok(None) => {
                    report.add("port", Verdict::Ok, format!("{port} for {purpose} is free"));
                }
                Ok(Some(holder)) if own.is_some() && holder.process == own => {}
                Ok(Some(_)) => {
                    let detail = format!("{port} for {purpose} is in use");
                    let advice = format!(
                        "{} Unless that process is this node, stop it or configure another port.",
                        describe_port_owner(port)
                    );
                    let optional = purpose == HTTP_LISTENER_KEY && !self.is_http_port_explicit;
                    let verdict = if optional { Verdict::Warning } else { Verdict::Failed };
                    report.add_with_advice("port", verdict, detail, advice);
                }
                Err(error) => {
                    report.add("port", Verdict::Skipped, format!("{port} for {purpose}: {error}"));
                }
            }
        }
    }
}

/// The address at which this machine reaches one of its listeners.
fn local_address(host: Option<&str>, port: u16) -> HostPort {
    let host = host.filter(|host| !["", "0.0.0.0", "::"].contains(host));
    HostPort::new(host.unwrap_or("127.0.0.1"), port)
}
