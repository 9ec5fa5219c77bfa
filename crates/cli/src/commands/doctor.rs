//! `ottla doctor`: diagnoses whether clients can use a cluster from this machine, and whether a node can run on it.
//!
//! Makes no changes and takes no locks. Checks that cannot be performed are reported as skipped.

mod certificates;
mod cluster;
mod endpoint;
mod leaders;
mod node;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use ottla_client::{ClientError, HostPort};
use serde::Serialize;

use self::node::LocalNode;
use crate::args::ConnectionArgs;
use crate::connect::create_admin;
use crate::exit::{Exit, Failure};
use crate::output::{Render, Text, format_bytes};
use crate::run::StartupCheck;
use crate::terminal::Terminal;

pub use endpoint::describe_port_owner;

/// Arguments of `ottla doctor`.
#[derive(Debug, Args)]
pub(crate) struct DoctorArgs {
    /// server.properties of a node on this machine to check as well; --brokers then defaults to that node's listener
    #[arg(short, long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Set a config, overriding the --config file and the environment (repeatable)
    #[arg(long = "override", value_name = "KEY=VALUE")]
    overrides: Vec<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum Verdict {
    Ok,
    /// The check could not be performed.
    Skipped,
    Warning,
    Failed,
}

#[derive(Serialize)]
struct Finding {
    check: &'static str,
    verdict: Verdict,
    detail: String,
    advice: Option<String>,
}

#[derive(Serialize)]
struct Report {
    brokers: String,
    healthy: bool,
    findings: Vec<Finding>,
}

impl Render for Report {
    fn text(&self, text: &mut Text) {
        for finding in &self.findings {
            let verdict = match finding.verdict {
                Verdict::Ok => "ok      ",
                Verdict::Skipped => "skipped ",
                Verdict::Warning => "warning ",
                Verdict::Failed => "FAILED  ",
            };
            text.line(format!("{verdict}{:<22}{}", finding.check, finding.detail));
            if let Some(advice) = &finding.advice {
                text.line(format!("{:30}{advice}", ""));
            }
        }
        text.line(if self.healthy { "healthy" } else { "not healthy" });
    }
}

impl Report {
    fn add(&mut self, check: &'static str, verdict: Verdict, detail: impl Into<String>) {
        self.findings.push(Finding { check, verdict, detail: detail.into(), advice: None });
    }

    fn add_with_advice(
        &mut self,
        check: &'static str,
        verdict: Verdict,
        detail: impl Into<String>,
        advice: impl Into<String>,
    ) {
        let (detail, advice) = (detail.into(), Some(advice.into()));
        self.findings.push(Finding { check, verdict, detail, advice });
    }

    fn add_error(&mut self, check: &'static str, error: &ClientError) {
        let (detail, advice) = (error.to_string(), error.hint());
        self.findings.push(Finding { check, verdict: Verdict::Failed, detail, advice });
    }

    /// Adds a finding about the free space of a log directory.
    fn add_disk_space(&mut self, subject: String, usable: u64, total: u64) {
        let detail = format!("{subject}: {} free", format_bytes(usable));
        let verdict = match usable {
            _ if usable < MIN_FREE_BYTES.min(total / LOW_SPACE_DIVISOR) => Verdict::Failed,
            _ if usable < MIN_FREE_BYTES.max(total / LOW_SPACE_DIVISOR) => Verdict::Warning,
            _ => return self.add("log directories", Verdict::Ok, detail),
        };
        self.add_with_advice(
            "log directories",
            verdict,
            detail,
            "Writes fail when the disk is full: free up space, reduce retention (`ottla config alter topic NAME \
             --set retention.bytes=BYTES`), or add a directory to log.dirs.",
        );
    }
}

/// Low-space threshold in bytes: with less free space, a node may be unable to roll a new segment.
const MIN_FREE_BYTES: u64 = 64 << 20;

/// Free space is low if it is less than the disk size divided by this number (5%).
const LOW_SPACE_DIVISOR: u64 = 20;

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
    connection.origins.timeout = crate::args::Origin::CommandLine;
    let mut report = Report { brokers: String::new(), healthy: false, findings: Vec::new() };
    let mut node = None;
    if let Some(file) = &args.config {
        node = node::check(file, &args.overrides, check_startup, &mut report)?;
        if let Some(node) = &node {
            node::check_store(node, &mut report).await;
        }
        let address = node.as_ref().and_then(LocalNode::client_address);
        match address {
            Some(address) if !connection.brokers_given => connection.brokers = address.to_string(),
            _ => {}
        }
    }
    // There is no client address if the node is controller-only or its configuration is invalid.
    let lacks_client_address =
        args.config.is_some() && node.as_ref().and_then(LocalNode::client_address).is_none();
    if connection.brokers_given || !lacks_client_address {
        report.brokers.clone_from(&connection.brokers);
        let bootstrap = HostPort::parse_list(&connection.brokers).unwrap_or_default();
        let reached = cluster::check(&create_admin(&connection)?, node.as_ref(), &mut report).await;
        if !reached {
            for address in &bootstrap {
                endpoint::check(address, &mut report).await;
            }
            if let Some(node) = &node {
                node.check_ports(&mut report);
            }
        }
    }
    report.healthy = report.findings.iter().all(|finding| finding.verdict != Verdict::Failed);
    terminal.print(&report)?;
    Ok(if report.healthy { Exit::Ok } else { Exit::Unhealthy })
}
