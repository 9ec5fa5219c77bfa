//! One mutant for each invariant of tiered storage. The simulation must detect each of them.

use super::Mutant;

pub(crate) const MUTANTS: [Mutant; 11] = [
    Mutant {
        name: "invariant 1: an unfinished copy counts as a copy",
        file: "tier/src/segments.rs",
        find: "offset.plus(1)).filter(|it| it.is_finished())",
        replace: "offset.plus(1))",
        test: "it",
    },
    Mutant {
        name: "invariant 2: a gap between copies is overlooked",
        file: "tier/src/planner.rs",
        find: "segments.covered_to(log.local_start, &log.lineage, Offset(u64::MAX))",
        replace: "segments.iter().filter(|it| it.is_finished()).map(|it| it.offsets.end).fold(log.local_start, Offset::max)",
        test: "it",
    },
    Mutant {
        name: "invariant 3: a retried copy reuses its segment id",
        file: "tier/src/jobs.rs",
        find: "let mut local = job.verify()?;",
        replace: "let mut local = job.verify()?;\nlet id = Uuid::from_parts(u64::from(id != Uuid::default()), local.offsets.start.0);",
        test: "it",
    },
    Mutant {
        name: "invariant 4: a copy finishes without its manifest",
        file: "tier/src/jobs.rs",
        find: "put(store, &keys.manifest(), manifest).await.map_err(JobError::Store)?;",
        replace: "drop(put(store, &keys.manifest(), manifest).await);",
        test: "it",
    },
    Mutant {
        name: "invariant 5: a remote read ignores local abort markers",
        file: "tier/src/reader/transactions.rs",
        find: "local.iter().filter(",
        replace: "local.iter().take(0).filter(",
        test: "it",
    },
    Mutant {
        name: "invariant 6: retention by age deletes one segment too many",
        file: "tier/src/planner.rs",
        find: "expired.last().map(|it| it.offsets.end)",
        replace: "extents.get(expired.count()).map(|it| it.offsets.end)",
        test: "it",
    },
    Mutant {
        name: "invariant 7: copied local bytes count twice",
        file: "tier/src/planner.rs",
        find: "view.local_bytes - overlapping.map(",
        replace: "view.local_bytes - overlapping.take(0).map(",
        test: "it",
    },
    Mutant {
        name: "invariant 8: a deletion does not wait for the ISR",
        file: "tier/src/view.rs",
        find: "|node| leader.is_in_sync(node)",
        replace: "|_| false",
        test: "it",
    },
    Mutant {
        name: "invariant 9: a restarted follower has no producer state",
        file: "log/src/partition/restart.rs",
        find: "let RestartState { offset, mut epochs, producers, snapshot } = state;",
        replace: "let (RestartState { offset, mut epochs, snapshot, .. }, producers) = (state, self.producers.clone());",
        test: "it",
    },
    Mutant {
        name: "invariant 10: discarded segments are never deleted",
        file: "tier/src/planner.rs",
        find: "leader.is_fully_replicated && log.lineage",
        replace: "false && leader.is_fully_replicated && log.lineage",
        test: "it",
    },
    Mutant {
        name: "invariant 11: local retention drops segments without a copy",
        file: "log/src/partition/tiering.rs",
        find: "if is_needed && !retention.is_copy_disabled {",
        replace: "if is_needed && retention.is_copy_disabled {",
        test: "it",
    },
];
