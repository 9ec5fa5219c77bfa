//! `ottla doctor`: diagnoses whether clients can use a cluster from this machine, and whether a node can run on it.
//!
//! It prints the [diagnosis](crate::diagnosis) of the cluster, and adds the checks that only this machine can make.
//! It makes no changes and takes no locks. Checks that cannot be performed are reported as skipped.

mod bootstrap;
mod certificates;
mod cluster;
mod controllers;
mod endpoint;
mod leaders;
mod machine;
mod node;
mod permissions;
mod readiness;

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use ottla_client::ClientError;
use serde::Serialize;

use self::node::LocalNode;
use crate::args::ConnectionArgs;
use crate::connect::create_admin;
use crate::diagnosis::{self, DISK_SPACE_ADVICE, DiskSpace, GapKind, Severity, Unchecked, check};
use crate::exit::{Exit, Failure};
use crate::output::{Render, Text, format_bytes};
use crate::run::StartupCheck;
use crate::terminal::Terminal;

pub use endpoint::describe_port_owner;
pub(crate) use node::find_unwritable;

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
    /// Why a check was skipped, or `not_ready` for a node that is still starting.
    reason: Option<GapKind>,
    /// Whether this follows from the closest earlier finding that is not a symptom.
    is_symptom: bool,
}

impl Finding {
    fn is_waiting(&self) -> bool {
        self.verdict == Verdict::Failed && self.reason == Some(GapKind::NotReady)
    }
}

#[derive(Default, Serialize)]
struct Report {
    brokers: String,
    healthy: bool,
    /// Whether replicas are out of sync, and it is not known if that makes writes fail.
    may_reject_writes: bool,
    findings: Vec<Finding>,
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

impl Report {
    fn add(
        &mut self,
        check: &'static str,
        verdict: Verdict,
        detail: impl Into<String>,
    ) -> &mut Finding {
        let reason = (verdict == Verdict::Skipped).then_some(GapKind::Unknown);
        let detail = detail.into();

        self.findings.push(Finding {
            check,
            verdict,
            detail,
            advice: None,
            reason,
            is_symptom: false,
        });
        self.findings.last_mut().expect("a finding was just added")
    }

    fn add_with_advice(
        &mut self,
        check: &'static str,
        verdict: Verdict,
        detail: impl Into<String>,
        advice: impl Into<String>,
    ) {
        self.add(check, verdict, detail).advice = Some(advice.into());
    }

    fn add_error(&mut self, check: &'static str, error: &ClientError) {
        self.add_failure(check, Failure::from(error));
    }

    fn add_failure(&mut self, check: &'static str, failure: Failure) {
        self.add(check, Verdict::Failed, failure.message).advice = failure.hint;
    }

    fn add_diagnosed(&mut self, finding: &diagnosis::Finding) {
        let verdict = match finding.severity {
            Severity::Warning => Verdict::Warning,
            Severity::Failed => Verdict::Failed,
        };

        let added = self.add(finding.check, verdict, finding.summary());
        added.advice = finding.own_advice().map(str::to_owned);
        added.is_symptom = finding.cause.is_some();
    }

    fn add_unchecked(&mut self, Unchecked { check, gap }: &Unchecked) {
        self.add(check, Verdict::Skipped, &gap.detail).reason = Some(gap.reason);
    }

    /// Adds a finding about the free space of a log directory.
    fn add_disk_space(&mut self, subject: &str, usable: u64, total: u64) {
        let verdict = match DiskSpace::of(usable, total) {
            DiskSpace::Enough => Verdict::Ok,
            DiskSpace::Low | DiskSpace::AlmostFull => Verdict::Warning,
            DiskSpace::Full => Verdict::Failed,
        };

        let detail = format!("{subject}: {} free", format_bytes(usable));
        let added = self.add(check::LOG_DIRECTORIES, verdict, detail);
        added.advice = (verdict != Verdict::Ok).then(|| DISK_SPACE_ADVICE.to_owned());
    }

    fn has_failure(&self) -> bool {
        self.findings.iter().any(|finding| finding.verdict == Verdict::Failed)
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
    connection.origins.timeout = crate::args::Origin::CommandLine;
    let mut report = Report::default();
    let mut node = None;
    if let Some(file) = &args.config {
        node = node::check(file, &args.overrides, check_startup, &mut report)?;
        if let Some(node) = &node {
            node::check_store(node, &mut report).await;
            Box::pin(controllers::check(node, &mut report)).await;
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
        let admin = create_admin(&connection)?;

        // The other brokers do not know why this node is not ready.
        if let Some(node) = &node
            && !node.is_among(&admin.client().options().bootstrap).await
        {
            readiness::check(None, Some(node), &mut report).await;
        }

        if let Some(port) = Box::pin(bootstrap::check(&admin, node.as_ref(), &mut report)).await {
            Box::pin(cluster::check(&admin, port, node.as_ref(), &mut report)).await;
        }
    } else if let Some(node) = &node {
        readiness::check(None, Some(node), &mut report).await;
    }

    report.healthy = !report.has_failure() && !report.may_reject_writes;
    terminal.print(&report)?;
    Ok(if report.healthy { Exit::Ok } else { Exit::Unhealthy })
}
