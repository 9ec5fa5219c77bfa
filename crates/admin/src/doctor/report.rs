//! The doctor's findings. Their fields are the JSON output of `ottla doctor`.

use ottla_client::ClientError;
use serde::Serialize;

use crate::Failure;
use crate::diagnosis::{self, DISK_SPACE_ADVICE, DiskSpace, GapKind, Severity, Unchecked, check};
use crate::text::format_bytes;

/// The results of all checks.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// The bootstrap addresses. Empty if no cluster was checked.
    pub brokers: String,
    /// Whether no check has failed, and `may_reject_writes` is false.
    pub healthy: bool,
    /// Whether replicas are out of sync or a disk does not respond, and it is not known if that makes writes fail.
    pub may_reject_writes: bool,
    /// In the order of the checks.
    pub findings: Vec<Finding>,
}

/// One result of a check.
#[derive(Debug, Serialize)]
pub struct Finding {
    /// The name of the check, which may have several findings.
    pub check: &'static str,
    /// Whether the check has passed.
    pub verdict: Verdict,
    /// What was found, without a full stop.
    pub detail: String,
    /// What to do, in full sentences.
    pub advice: Option<String>,
    /// Why a check was skipped, or `not_ready` for a node that is still starting.
    pub reason: Option<GapKind>,
    /// Whether this follows from the closest earlier finding that is not a symptom.
    pub is_symptom: bool,
}

/// The outcome of a check.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// The check has passed.
    Ok,
    /// The check could not be performed.
    Skipped,
    /// Something needs attention, but the report can still be healthy.
    Warning,
    /// The report is unhealthy.
    Failed,
}

impl Report {
    pub(super) fn add(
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

    pub(super) fn add_with_advice(
        &mut self,
        check: &'static str,
        verdict: Verdict,
        detail: impl Into<String>,
        advice: impl Into<String>,
    ) {
        self.add(check, verdict, detail).advice = Some(advice.into());
    }

    pub(super) fn add_error(&mut self, check: &'static str, error: &ClientError) {
        self.add_failure(check, Failure::from(error));
    }

    pub(super) fn add_failure(&mut self, check: &'static str, failure: Failure) {
        self.add(check, Verdict::Failed, failure.message).advice = failure.hint;
    }

    pub(super) fn add_diagnosed(&mut self, finding: &diagnosis::Finding) {
        let verdict = match finding.severity {
            Severity::Warning => Verdict::Warning,
            Severity::Failed => Verdict::Failed,
        };

        let added = self.add(finding.check, verdict, finding.summary());
        added.advice = finding.own_advice().map(str::to_owned);
        added.is_symptom = finding.cause.is_some();
    }

    pub(super) fn add_unchecked(&mut self, Unchecked { check, gap }: &Unchecked) {
        self.add(check, Verdict::Skipped, &gap.detail).reason = Some(gap.reason);
    }

    /// Adds a finding about the free space of a log directory.
    pub(super) fn add_disk_space(&mut self, subject: &str, usable: u64, total: u64) {
        let verdict = match DiskSpace::of(usable, total) {
            DiskSpace::Enough => Verdict::Ok,
            DiskSpace::Low | DiskSpace::AlmostFull => Verdict::Warning,
            DiskSpace::Full => Verdict::Failed,
        };

        let detail = format!("{subject}: {} free", format_bytes(usable));
        let added = self.add(check::LOG_DIRECTORIES, verdict, detail);
        added.advice = (verdict != Verdict::Ok).then(|| DISK_SPACE_ADVICE.to_owned());
    }

    /// Whether a check has failed.
    pub fn has_failure(&self) -> bool {
        self.findings.iter().any(|finding| finding.verdict == Verdict::Failed)
    }
}

impl Finding {
    /// Whether the check has failed only because a node is still starting.
    pub fn is_waiting(&self) -> bool {
        self.verdict == Verdict::Failed && self.reason == Some(GapKind::NotReady)
    }
}
