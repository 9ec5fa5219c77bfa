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

    // Compute a running maximum: replace each commit with the highest commit acknowledged up to its end time.
    for commits in acked.values_mut() {
        commits.sort_by_key(|commit| commit.ended);
        let mut highest: Option<AckedCommit> = None;
        for commit in commits {
            let up_to_now = highest.filter(|highest| commit.offset <= highest.offset);
            let best = up_to_now.unwrap_or(*commit);
            highest = Some(best);
            *commit = AckedCommit { ended: commit.ended, ..best };
        }
    }

    for Operation { client, begun, deed, .. } in operations {
        let OperationKind::Committed(offsets) = deed else { continue };
        for (partition, offset) in offsets {
            let commits = acked.get(partition).map_or(&[][..], |commits| &commits[..]);
            let before = commits.partition_point(|commit| commit.ended < *begun);
            let Some(highest) = before.checked_sub(1).and_then(|at| commits.get(at)) else {
                continue;
            };

            let since = effective_until.get(&(*partition, *offset));
            if *offset < highest.offset && since.is_none_or(|until| *until < highest.begun) {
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
