//! Finds brokers whose disks are offline, full or hung, or that are out of file descriptors.

use std::collections::BTreeSet;

use super::observations::BrokerObservation;
use super::{Causes, Finding, Gap, Observations, Problem, Severity, check};
use crate::text::{abbreviate_list, format_bytes};

const STORAGE_PROBLEM: Problem = Problem { check: check::LOG_DIRECTORIES, name: "storage_problem" };

/// With less free space, a node may be unable to roll a new segment.
const MIN_FREE_BYTES: u64 = 64 << 20;
/// Free space is low if it is less than the disk size divided by this number (5%).
const LOW_SPACE_DIVISOR: u64 = 20;

/// What to do about a disk that is filling up.
pub(crate) const DISK_SPACE_ADVICE: &str = "Writes fail when the disk is full: free up space, reduce retention (`ottla \
    config alter topic NAME --set retention.bytes=BYTES`), or add a directory to log.dirs.";

/// With less, a batch of the default maximum size does not fit.
const WRITABLE_BYTES_MIN: u64 = 1 << 20;

/// How much of a disk is free.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum DiskSpace {
    /// At least 5% and 64 MiB.
    Enough,
    /// Less than one of those.
    Low,
    /// Less than both.
    AlmostFull,
    /// Too little for a batch of the default maximum size.
    Full,
}

impl DiskSpace {
    /// Classifies a file system.
    pub(crate) fn of(usable_bytes: u64, total_bytes: u64) -> Self {
        let share = total_bytes / LOW_SPACE_DIVISOR;

        if usable_bytes < WRITABLE_BYTES_MIN.min(share) {
            Self::Full
        } else if usable_bytes < MIN_FREE_BYTES.min(share) {
            Self::AlmostFull
        } else if usable_bytes < MIN_FREE_BYTES.max(share) {
            Self::Low
        } else {
            Self::Enough
        }
    }
}

pub(super) fn check(observed: &Observations, causes: &mut Causes) {
    for broker in &observed.brokers {
        let mut findings = check_directories(broker);
        if findings.iter().all(|it| it.severity == Severity::Warning) {
            findings.splice(..0, check_reported_problems(broker));
        }

        let ids = BTreeSet::from([broker.node.id]);
        for finding in findings {
            // A disk that still works explains no other finding.
            let affected =
                if finding.severity == Severity::Failed { ids.clone() } else { BTreeSet::new() };
            causes.add_cause(finding.naming(&ids), affected);
        }
    }
}

/// Why the directories of a broker that serves clients are unknown.
pub(super) fn gap(observed: &Observations) -> Option<Gap> {
    let serving = Vec::from_iter(observed.brokers.iter().filter(|it| it.is_serving()));
    let asked = if serving.is_empty() { Vec::from_iter(&observed.brokers) } else { serving };

    asked.into_iter().find_map(|it| it.directories.as_ref().err().cloned())
}

fn check_directories(broker: &BrokerObservation) -> Vec<Finding> {
    let id = broker.node.id;
    let mut findings = Vec::new();

    for directory in broker.directories.iter().flatten() {
        let path = &directory.path;

        if directory.error.is_some() && has_only_hung_directories(broker) {
            findings.push(Finding::new(
                STORAGE_PROBLEM,
                Severity::Failed,
                format!("broker {id} has a hung log directory, {path}"),
                "Its disk does not respond: check the volume and the kernel log. The broker recovers by itself once it \
                 does, whereas a restart would block on the disk.",
            ));
        } else if let Some(error) = &directory.error {
            findings.push(Finding::new(
                Problem { check: check::LOG_DIRECTORIES, name: "offline_log_directory" },
                Severity::Failed,
                format!("broker {id} has an offline log directory, {path}: {error}"),
                "The disk has failed: repair it and restart the broker. The broker's log has the error.",
            ));
        } else if let Some((usable, total)) = directory.space
            && let space @ (DiskSpace::AlmostFull | DiskSpace::Full) = DiskSpace::of(usable, total)
        {
            let (severity, state) = if space == DiskSpace::Full {
                (Severity::Failed, "a full")
            } else {
                (Severity::Warning, "an almost full")
            };

            findings.push(Finding::new(
                Problem { check: check::LOG_DIRECTORIES, name: "full_log_directory" },
                severity,
                format!(
                    "broker {id} has {state} log directory, {path}: {} free",
                    format_bytes(usable)
                ),
                DISK_SPACE_ADVICE,
            ));
        }
    }
    findings
}

/// DescribeLogDirs has the same error for a hung and a failed directory.
fn has_only_hung_directories(broker: &BrokerObservation) -> bool {
    let reports = |label: &str| broker.storage_problems.iter().any(|it| it.starts_with(label));
    reports("hung log directories") && !reports("offline log directories")
}

/// A broker takes some seconds to report a hung disk, which blocks this request from the start.
fn check_timeout(broker: &BrokerObservation) -> Option<Finding> {
    let detail = format!("broker {} does not describe its log directories in time", broker.node.id);
    let advice = "One of its disks may be hung, or the broker overloaded. Repeat the check, and see the broker's log.";

    broker
        .have_directories_timed_out
        .then(|| Finding::new(STORAGE_PROBLEM, Severity::Warning, detail, advice))
}

/// Whether this is the finding of [`check_timeout`].
pub(super) fn is_suspected_hang(finding: &Finding) -> bool {
    finding.problem == STORAGE_PROBLEM.name && finding.severity == Severity::Warning
}

fn check_reported_problems(broker: &BrokerObservation) -> Option<Finding> {
    if broker.storage_problems.is_empty() {
        return check_timeout(broker);
    }

    let problems = Vec::from_iter(broker.storage_problems.iter().map(|it| reword_count(it)));
    let mut detail = format!("broker {} reports: {}", broker.node.id, problems.join("; "));

    let paths = Vec::from_iter(broker.directories.iter().flatten().map(|it| it.path.clone()));
    if !paths.is_empty() {
        detail = format!("{detail} (log.dirs: {})", abbreviate_list(&paths));
    }

    Some(Finding::new(
        STORAGE_PROBLEM,
        Severity::Failed,
        detail,
        "The broker's log has the cause. It recovers by itself once a hung disk responds, or space or file descriptors \
         are available. A failed or missing directory needs a repair and a restart.",
    ))
}

/// Rewords a line of `/healthz` such as `offline replicas: 3`, whose count would read as a broker id.
fn reword_count(problem: &str) -> String {
    let counted = problem.split_once(": ").filter(|(_, count)| count.parse::<u64>().is_ok());

    match counted {
        Some((things, "1")) => {
            format!(
                "1 {}",
                things.replace("directories", "directory").replace("replicas", "replica")
            )
        }
        Some((things, count)) => format!("{count} {things}"),
        None => problem.to_owned(),
    }
}
