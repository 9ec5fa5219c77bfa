//! Checks that a group's committed offsets are not lost.
//!
//! A commit may legitimately lower an offset. A fetched offset below an earlier acknowledged commit is therefore an
//! anomaly only if no commit of the fetched offset can have taken effect after the acknowledged one.

use std::collections::HashMap;

use ottla_types::{MonoTime, Offset, PartitionIndex};

use crate::operation::{Operation, OperationKind, Outcome};
use crate::report::{Anomaly, Finding, Report};

#[derive(Clone, Copy)]
struct AckedCommit {
    begun: MonoTime,
    ended: MonoTime,
    offset: Offset,
}

/// Finds committed offsets that moved backwards.
pub(crate) fn check(operations: &[Operation], report: &mut Report) {
    let mut acked: HashMap<PartitionIndex, Vec<AckedCommit>> = HashMap::new();
    // The latest time at which a commit of exactly this offset may have taken effect.
    let mut effective_until: HashMap<(PartitionIndex, Offset), MonoTime> = HashMap::new();
    for Operation { begun, ended, deed, .. } in operations {
        let OperationKind::Commit(offsets, outcome) = deed else { continue };
        let until = match outcome {
            Outcome::Acked => *ended,
            Outcome::Failed => continue,
            // A commit without a response may take effect at any later time.
            Outcome::Unknown => MonoTime::from_nanos(u64::MAX),
        };

        for (partition, offset) in offsets {
            let latest = effective_until.entry((*partition, *offset)).or_default();
            *latest = until.max(*latest);
            if *outcome == Outcome::Acked {
                let commit = AckedCommit { begun: *begun, ended: *ended, offset: *offset };
                acked.entry(*partition).or_default().push(commit);
            }
        }
    }

    for commits in acked.values_mut() {
        to_running_maximum(commits);
    }

    for Operation { client, begun, deed, .. } in operations {
        let OperationKind::Committed(offsets) = deed else { continue };
        for (partition, offset) in offsets {
            let Some(commits) = acked.get(partition) else { continue };
            let Some(highest) = highest_before(commits, *begun) else { continue };

            let until = effective_until.get(&(*partition, *offset));
            let may_be_later_commit = until.is_some_and(|until| *until >= highest.begun);
            if *offset < highest.offset && !may_be_later_commit {
                report.add_finding(Finding {
                    anomaly: Anomaly::LostCommit,
                    client: *client,
                    partition: *partition,
                    offset: Some(*offset),
                    value: None,
                });
            }
        }
    }
}

/// Sorts the commits by end time, and replaces each with the highest commit acknowledged up to its end time.
fn to_running_maximum(commits: &mut [AckedCommit]) {
    commits.sort_by_key(|commit| commit.ended);

    let Some(mut highest) = commits.first().copied() else { return };
    for commit in commits {
        if commit.offset > highest.offset {
            highest = *commit;
        }
        *commit = AckedCommit { ended: commit.ended, ..highest };
    }
}

/// The highest commit acknowledged before `time`.
fn highest_before(running_maximum: &[AckedCommit], time: MonoTime) -> Option<&AckedCommit> {
    let count = running_maximum.partition_point(|commit| commit.ended < time);
    running_maximum.get(count.checked_sub(1)?)
}
