//! Warm-up tasks: a stateful task stays with its current owner until the new owner has caught up.
//!
//! This requires members that report their task offsets, as Kafka Streams does since 4.4. The reported offsets are not
//! persisted.

use std::collections::BTreeMap;

use super::StreamsGroup;
use super::topology::ResolvedTopology;
use crate::api::{Task, TaskOffsets, TaskRole, Tasks};
use crate::config::StreamsSettings;
use crate::types::MemberId;

impl StreamsGroup {
    /// Merges the offsets that a member reported, ignoring tasks that are not in the topology.
    pub(super) fn update_task_offsets(
        &mut self,
        id: &MemberId,
        reported: &TaskOffsets,
        layout: &ResolvedTopology,
    ) {
        let in_topology = |all: &BTreeMap<Task, i64>| {
            let entries = all.iter().filter_map(|(task, offset)| {
                let (subtopology, (count, _)) = layout.tasks.get_key_value(&task.subtopology)?;
                let task = Task { subtopology: subtopology.clone(), partition: task.partition };
                (0..*count).contains(&task.partition).then_some((task, *offset))
            });
            entries.collect()
        };
        let entries = self.offsets.entry(id.clone()).or_default();
        entries.reached =
            reported.reached.as_ref().map(in_topology).or_else(|| entries.reached.take());
        entries.ends = reported.ends.as_ref().map(in_topology).or_else(|| entries.ends.take());
    }

    fn is_within_recovery_lag(
        &self,
        id: &MemberId,
        task: &Task,
        settings: &StreamsSettings,
    ) -> bool {
        let lag = |it: &TaskOffsets| {
            let reached = it.reached.as_ref()?.get(task)?;
            let end = it.ends.as_ref()?.get(task)?;
            Some(end.saturating_sub(*reached))
        };
        self.offsets.get(id).and_then(lag).is_some_and(|lag| lag <= settings.recovery_lag)
    }

    /// Whether one of the member's warm-up tasks has caught up, and no new target assignment is pending.
    pub(super) fn has_caught_up(&self, id: &MemberId, settings: &StreamsSettings) -> bool {
        let mut warming =
            self.targets.get(id).into_iter().flatten().filter(|it| it.0 == TaskRole::Warmup);
        self.epoch() <= self.assignment_epoch()
            && warming.any(|(_, task)| self.is_within_recovery_lag(id, task, settings))
    }

    /// Edits `targets` so that a stateful task stays with its current owner until its new owner has caught up, if the
    /// new owner reports offsets or is warming up. Up to `settings.warmups` of these tasks get a warm-up task, starting
    /// with those that are already warming up.
    pub(super) fn defer_moves_until_warm(
        &self,
        targets: &mut BTreeMap<MemberId, Tasks>,
        layout: &ResolvedTopology,
        settings: &StreamsSettings,
    ) {
        let old_owners = active_owners(&self.targets);
        let process = |id: &MemberId| self.process_of(id);

        let mut deferred_moves = Vec::new();
        for (task, to) in active_owners(targets) {
            let Some(from) = old_owners.get(&task) else { continue };
            if process(from) == process(&to) {
                continue;
            }

            let is_warming = self
                .targets
                .get(&to)
                .is_some_and(|it| it.contains(&(TaskRole::Warmup, task.clone())));
            let has_state =
                layout.tasks.get(&task.subtopology).is_some_and(|(_, has_state)| *has_state);
            let reports_offsets = is_warming || self.offsets.contains_key(&to);
            if has_state
                && reports_offsets
                && targets.contains_key(from)
                && !self.is_within_recovery_lag(&to, &task, settings)
            {
                let is_new_move = !is_warming;
                deferred_moves.push((is_new_move, task, from, to));
            }
        }

        // `false` sorts first, so the tasks that are already warming up keep their warm-up tasks.
        deferred_moves.sort();

        let mut threads_by_process: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for id in self.members.keys() {
            threads_by_process.entry(process(id)).or_default().push(id);
        }

        for (position, (_, task, from, to)) in deferred_moves.into_iter().enumerate() {
            if let Some(tasks) = targets.get_mut(&to) {
                tasks.remove(&(TaskRole::Active, task.clone()));
                if position < settings.warmups {
                    tasks.insert((TaskRole::Warmup, task.clone()));
                }
            }

            // The current owner keeps the task, so no thread of its process may have it as a standby.
            for thread in threads_by_process.get(&process(from)).into_iter().flatten() {
                let Some(tasks) = targets.get_mut(*thread) else { continue };
                tasks.remove(&(TaskRole::Standby, task.clone()));
                if *thread == from {
                    tasks.insert((TaskRole::Active, task.clone()));
                }
            }
        }
    }
}

fn active_owners(targets: &BTreeMap<MemberId, Tasks>) -> BTreeMap<Task, MemberId> {
    let all = targets.iter().flat_map(|(id, tasks)| tasks.iter().map(move |task| (task, id)));
    all.filter(|(it, _)| it.0 == TaskRole::Active)
        .map(|(it, id)| (it.1.clone(), id.clone()))
        .collect()
}
