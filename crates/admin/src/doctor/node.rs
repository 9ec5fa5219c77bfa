//! Checks a local node from its configuration. The node need not be running.
//!
//! Only reads files, queries the OS, and writes a test object to the store of tiered storage. It takes no locks, so a
//! running node is unaffected.

use std::path::Path;
use std::time::SystemTime;

use ottla_client::HostPort;
use ottla_config::{BrokerConfig, Input, Loaded, RawConfigs, RegistryConfig};
use ottla_types::WallTime;

use super::{Report, Verdict, certificates, describe_port_owner, directories, endpoint};
use crate::settings::{StartupCheck, config_hint, read_config_sources, validate_config};
use crate::tier::Store;
use crate::{Exit, Failure};

const HTTP_LISTENER_KEY: &str = "ottla.http.listener";

/// The local node described by a configuration file.
pub(super) struct LocalNode {
    config: BrokerConfig,
    texts: RawConfigs,
    /// Whether `ottla.http.listener` is set explicitly. If not, a conflict on its port is only a warning.
    is_http_port_explicit: bool,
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

    let node = LocalNode {
        config: loaded.config.clone(),
        texts: loaded.settings.texts(),
        is_http_port_explicit: loaded.settings.contains(HTTP_LISTENER_KEY),
        cluster_id: directories::check(&loaded.config, file, report),
    };

    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    certificates::check(&node.config, &node.texts, WallTime::from_millis(0).plus(now), report);

    // The start would only repeat a failure that is already reported.
    if !report.has_failure() {
        check_start(&loaded, check_startup, report);
    }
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

    match probed {
        Ok(()) => {
            report.add("tiered storage", Verdict::Ok, "wrote, read and deleted a test object");
        }
        Err(failure) => report.add_failure("tiered storage", failure),
    }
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

    pub(super) fn has_static_voters(&self) -> bool {
        !self.config.quorum.voters.is_empty()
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

    /// Warns if the node is stopped. Called when another broker has responded.
    pub(super) fn check_running(&self, report: &mut Report) {
        let is_free = |port| matches!(ottla_sys::port_holder(port), Ok(None));

        if self.first_port().is_some_and(|port| port != 0 && is_free(port)) {
            let advice =
                "Start it with `ottla server FILE`. If it has exited, the end of its log says why.";
            report.add_with_advice("node", Verdict::Warning, "the node is not running", advice);
        }
    }

    /// Reports which processes hold this node's ports. Called when the node did not respond.
    pub(super) fn check_ports(&self, report: &mut Report) {
        let listeners = self.config.listeners.all.iter();
        let mut ports: Vec<_> = listeners
            .map(|listener| (format!("listener {}", listener.name), listener.port))
            .collect();
        let http = self.config.http_listener.as_ref();
        ports.extend(http.map(|http| (HTTP_LISTENER_KEY.to_owned(), http.port)));
        // The configuration check reports an error in these settings.
        if let Ok(Some(registry)) = RegistryConfig::read(&self.config, &self.texts) {
            ports.push((RegistryConfig::LISTENER.to_owned(), registry.listener.port));
        }

        let own = self.find_own_process();
        for (purpose, port) in ports {
            match ottla_sys::port_holder(port) {
                Ok(None) => {
                    report.add("port", Verdict::Ok, format!("{port} for {purpose} is free"));
                }
                // The node itself holds the port.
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

    /// This node's process ID and name. A node that fails to bind a port exits, so an Ottla process with all the
    /// listeners' ports is this node.
    fn find_own_process(&self) -> Option<(u32, String)> {
        let process_at = |port| ottla_sys::port_holder(port).ok()??.process;

        let process = process_at(self.first_port()?)?;
        let (_, name) = &process;
        let mut ports = self.config.listeners.all.iter().map(|listener| listener.port);

        let is_own =
            name == "ottla" && ports.all(|port| process_at(port).as_ref() == Some(&process));
        is_own.then_some(process)
    }
}

/// The address at which this machine reaches one of its listeners.
fn local_address(host: Option<&str>, port: u16) -> HostPort {
    let host = host.filter(|host| !["", "0.0.0.0", "::"].contains(host));
    HostPort::new(host.unwrap_or("127.0.0.1"), port)
}
