//! `ottla doctor`: diagnoses whether clients can use a cluster from this machine, and whether a node can run on it.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use ottla_admin::doctor::{Doctor, Finding, Report, Verdict};
use ottla_admin::settings::StartupCheck;
use ottla_admin::{Exit, Failure};

use crate::args::{ConnectionArgs, Origin};
use crate::connect::create_admin;
use crate::output::{Render, Text};
use crate::registry_args::RegistryArgs;
use crate::terminal::Terminal;

/// Arguments of `ottla doctor`.
#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    /// server.properties of a node on this machine to check as well; --brokers then defaults to that node's listener
    #[arg(short, long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Set a config, overriding the --config file and the environment (repeatable)
    #[arg(long = "override", value_name = "KEY=VALUE")]
    overrides: Vec<String>,
    #[command(flatten)]
    registry: RegistryArgs,
}

impl Render for Report {
    fn text(&self, text: &mut Text) {
        for finding in &self.findings {
            let verdict = match finding.verdict {
                Verdict::Ok => "ok",
                Verdict::Skipped => "skipped",
                Verdict::Warning => "warning",
                Verdict::Failed if finding.is_waiting() => "WAITING",
                Verdict::Failed => "FAILED",
            };

            if finding.is_symptom {
                text.line(format!("{:30}- {}", "", finding.detail));
            } else {
                text.line(format!("{verdict:<8}{:<22}{}", finding.check, finding.detail));
            }

            if let Some(advice) = &finding.advice {
                let indent = if finding.is_symptom { 32 } else { 30 };
                text.line(format!("{:indent$}{advice}", ""));
            }
        }

        if self.healthy {
            text.line("healthy");
        } else if self.findings.iter().any(Finding::is_waiting) {
            text.line("not ready");
        } else if !self.has_failure() {
            text.line("unknown: writes with acks=all may fail");
        } else {
            text.line("not healthy");
        }
    }
}

/// Timeout of each request; a broker that takes longer is reported as failed.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn run(
    args: DoctorArgs,
    connection: &ConnectionArgs,
    terminal: Terminal,
    check_startup: StartupCheck,
) -> Result<Exit, Failure> {
    let mut connection = connection.clone();
    connection.timeout = connection.timeout.min(REQUEST_TIMEOUT.as_secs());
    connection.origins.timeout = Origin::CommandLine;

    let mut doctor = Doctor::default();
    if let Some(file) = &args.config {
        doctor.check_node(file, &args.overrides, check_startup).await?;
    }

    let configs = &connection.configs.properties;
    let configured_url = configs.get("schema.registry.url").filter(|url| !url.trim().is_empty());
    let RegistryArgs { registry: url, registry_ca_file } = &args.registry;
    if url.is_some() || registry_ca_file.is_some() || configured_url.is_some() {
        doctor.add_registry(args.registry.client(&connection, terminal).await);
    }

    let report = match choose_brokers(&args, &connection, &doctor) {
        Some(brokers) => {
            connection.brokers.clone_from(&brokers);
            doctor.finish_with_cluster(&create_admin(&connection)?, brokers).await
        }
        None => doctor.finish_without_cluster().await,
    };

    terminal.print(&report)?;
    Ok(if report.healthy { Exit::Ok } else { Exit::Unhealthy })
}

/// The bootstrap addresses. With `--config` and no `--brokers`, that is the node's own address, if it has one.
fn choose_brokers(
    args: &DoctorArgs,
    connection: &ConnectionArgs,
    doctor: &Doctor,
) -> Option<String> {
    if connection.brokers_given || args.config.is_none() {
        return Some(connection.brokers.clone());
    }
    doctor.node_address().map(|address| address.to_string())
}
