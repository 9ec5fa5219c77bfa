//! The diagnosis of a cluster, shared by `ottla doctor`, `ottla cluster health` and the web console.
//!
//! `observe` sends the requests, none of which writes. `diagnose` is a pure function of their results. A request
//! that fails becomes a [`Gap`], which is reported as such and is evidence neither of health nor of a failure.

mod advisories;
mod brokers;
mod capped_min_isr;
mod finding;
mod health;
mod internal_topics;
mod listeners;
mod mixed;
mod observations;
mod observe;
mod partitions;
mod quorum;
mod replication;
pub(crate) mod service;
mod storage;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use ottla_types::NodeId;

pub use capped_min_isr::CAPPED_MIN_ISR_ADVICE;
pub(crate) use capped_min_isr::find_capped_min_isr;
use finding::Problem;
pub(crate) use finding::check;
pub use finding::{Finding, Gap, GapKind, Severity, Unchecked};
pub use health::{Health, check_health};
pub use mixed::{LEADERLESS_ADVICE, MIXED_BROKERS_ADVICE, MIXED_QUORUM_ADVICE};
pub use observations::Vantage;
pub(crate) use observations::{Contact, Observations, QuorumState};
pub(crate) use observe::observe;
pub(crate) use quorum::lags;
pub(crate) use storage::{DISK_SPACE_ADVICE, DiskSpace};

/// What is wrong with a cluster, and what could not be checked.
#[derive(Debug)]
pub(crate) struct Diagnosis {
    /// Each cause is followed by its symptoms. Failures come before warnings.
    pub(crate) findings: Vec<Finding>,
    /// The checks that could not be made.
    pub(crate) unchecked: Vec<Unchecked>,
}

/// A finding that explains others.
struct Cause {
    finding: Finding,
    /// The brokers that it affects.
    brokers: BTreeSet<NodeId>,
    /// The brokers that work, except that their followers cannot fetch from them.
    leaders: BTreeSet<NodeId>,
    symptoms: Vec<Finding>,
}

/// Collects findings under their causes.
#[derive(Default)]
struct Causes(Vec<Cause>);

/// Derives the findings from the observations alone.
pub(crate) fn diagnose(observed: &Observations) -> Diagnosis {
    let mut causes = Causes::default();

    // Faults of brokers come first, because the later checks attribute their findings to them.
    quorum::check_conflict(observed, &mut causes);
    storage::check(observed, &mut causes);
    brokers::check(observed, &mut causes);
    listeners::check(observed, &mut causes);
    replication::check(observed, &mut causes);
    quorum::check_leader(observed, &mut causes);
    partitions::check(observed, &mut causes);
    internal_topics::check(observed, &mut causes);
    quorum::check_followers(observed, &mut causes);

    let unchecked = [
        (check::PARTITIONS, partitions::min_isr_gap(&observed.min_isr)),
        (check::ELIGIBLE_REPLICAS, partitions::eligible_gap(observed)),
        (check::ADVERTISED_LISTENER, listeners::gap(observed)),
        (check::INTERNAL_TOPICS, internal_topics::gap(observed)),
        (check::QUORUM, quorum::gap(observed)),
        (check::REASSIGNMENTS, observed.reassignments.as_ref().err().cloned()),
        (check::REPLICATION, replication::gap(observed)),
        (check::LOG_DIRECTORIES, storage::gap(observed)),
    ];
    let unchecked =
        unchecked.into_iter().filter_map(|(check, gap)| Some(Unchecked { check, gap: gap? }));

    Diagnosis { findings: causes.into_findings(), unchecked: unchecked.collect() }
}

impl Diagnosis {
    /// Whether replicas are out of sync, and `min.insync.replicas` of such a topic is unknown, or a disk may be hung.
    pub(crate) fn may_reject_writes(&self) -> bool {
        let is_under_replicated = self.findings.iter().any(|it| it.problem == "under_replicated");
        let lacks_min_isr = self.unchecked.iter().any(|it| it.check == check::PARTITIONS);

        (is_under_replicated && lacks_min_isr)
            || self.findings.iter().any(storage::is_suspected_hang)
    }

    /// Whether a check was made in full, and has no finding.
    pub(crate) fn has_passed(&self, check: &str) -> bool {
        self.findings.iter().all(|finding| finding.check != check)
            && self.unchecked.iter().all(|unchecked| unchecked.check != check)
    }
}

impl Causes {
    fn add_cause(&mut self, finding: Finding, brokers: BTreeSet<NodeId>) {
        self.0.push(Cause { finding, brokers, leaders: BTreeSet::new(), symptoms: Vec::new() });
    }

    /// Adds a cause that keeps followers from fetching from `leaders`, and returns its index.
    fn add_leader_cause(&mut self, finding: Finding, leaders: BTreeSet<NodeId>) -> usize {
        self.0.push(Cause { finding, brokers: BTreeSet::new(), leaders, symptoms: Vec::new() });
        self.0.len() - 1
    }

    /// Records that the cause with this index affects `broker`.
    fn explain_broker(&mut self, cause: usize, broker: NodeId) {
        if let Some(cause) = self.0.get_mut(cause) {
            cause.brokers.insert(broker);
        }
    }

    /// Records that the cause with this index keeps followers from fetching from `leader`.
    fn explain_leader(&mut self, cause: usize, leader: NodeId) {
        if let Some(cause) = self.0.get_mut(cause) {
            cause.leaders.insert(leader);
        }
    }

    /// The index of the first cause that keeps followers from fetching from `leader`.
    fn find_leader(&self, leader: NodeId) -> Option<usize> {
        self.0.iter().position(|cause| cause.leaders.contains(&leader))
    }

    /// The index of the first cause that affects one of `brokers`.
    fn find(&self, brokers: &[NodeId]) -> Option<usize> {
        self.0.iter().position(|cause| brokers.iter().any(|id| cause.brokers.contains(id)))
    }

    /// Adds a symptom of the cause with this index, or else a finding of its own.
    fn add(&mut self, cause: Option<usize>, mut finding: Finding) {
        let Some(cause) = cause.and_then(|index| self.0.get_mut(index)) else {
            return self.add_cause(finding, BTreeSet::new());
        };

        finding.cause = Some(cause.finding.problem);
        cause.finding.severity = cause.finding.severity.max(finding.severity);
        cause.symptoms.push(finding);
    }

    fn into_findings(mut self) -> Vec<Finding> {
        let mut findings = Vec::new();
        self.0.sort_by_key(|cause| std::cmp::Reverse(cause.finding.severity));

        for mut cause in self.0 {
            cause.symptoms.sort_by_key(|symptom| std::cmp::Reverse(symptom.severity));
            findings.push(cause.finding);
            findings.extend(cause.symptoms);
        }
        findings
    }
}
