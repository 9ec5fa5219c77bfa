//! The streams group assignor: balanced first, then as sticky as possible.
//!
//! Active task counts differ by at most one between members, and the members with an extra task are spread across
//! processes in proportion to their thread counts. A task that must move goes to a process that has its state, if that
//! process has capacity. A task's standby replicas are placed in different processes.

#![allow(
    clippy::indexing_slicing,
    reason = "thread and process indexes are created in this module and always in bounds"
)]

use std::collections::{BTreeMap, BTreeSet};

use ottla_codec::Str;

use crate::api::{Task, TaskRole, Tasks};

/// A member, as input to the assignor.
pub(super) struct StreamThread<'a> {
    pub(super) process: &'a Str,
    pub(super) previous_tasks: &'a Tasks,
}

/// Returns the tasks of each thread. `subtopologies` contains each subtopology's task count and whether it is stateful.
pub(super) fn assign(
    subtopologies: &BTreeMap<Str, (i32, bool)>,
    threads: &[StreamThread<'_>],
    standbys: usize,
) -> Vec<Tasks> {
    if threads.is_empty() {
        return Vec::new();
    }

    let all = subtopologies.iter().flat_map(|(id, (count, _))| {
        (0..*count).map(|partition| Task { subtopology: id.clone(), partition })
    });
    let mut tasks = Vec::from_iter(all);
    // Sort by partition, so that a thread that must shed tasks keeps some from each subtopology.
    tasks.sort_by_key(|task| task.partition);

    let mut builder = AssignmentBuilder::new(threads);
    builder.assign_active(&tasks);

    let standby_count = standbys.min(builder.processes.len() - 1);
    let total = tasks.len();
    tasks.retain(|task| subtopologies[&task.subtopology].1);
    builder.assign_standby(
        &tasks,
        standby_count,
        (total + tasks.len() * standby_count).div_ceil(threads.len()),
    );

    builder.assignment
}

/// An assignment under construction. Threads and processes are identified by index.
struct AssignmentBuilder<'a> {
    processes: Vec<Vec<usize>>,
    /// Each thread's process, and the thread's index within that process.
    thread_slots: Vec<(usize, usize)>,
    /// The threads that previously owned each task, active owner first.
    previous_owners: BTreeMap<&'a Task, Vec<(TaskRole, usize)>>,
    assignment: Vec<Tasks>,
    /// The processes that each task has been assigned to so far.
    task_processes: BTreeMap<Task, Vec<usize>>,
    /// (task count, index within process, thread index) for each thread, least loaded first. The index within the
    /// process breaks ties, so that equally loaded threads of different processes take turns.
    by_load: BTreeSet<(usize, usize, usize)>,
}

impl<'a> AssignmentBuilder<'a> {
    fn new(threads: &[StreamThread<'a>]) -> Self {
        let mut names = BTreeMap::new();
        let mut processes = Vec::<Vec<usize>>::new();
        let mut thread_slots = Vec::new();
        let mut before = BTreeMap::<_, Vec<_>>::new();

        for (index, thread) in threads.iter().enumerate() {
            let process = *names.entry(thread.process).or_insert(processes.len());
            processes.resize_with(names.len(), Vec::new);
            thread_slots.push((process, processes[process].len()));
            processes[process].push(index);
            for (role, task) in thread.previous_tasks {
                before.entry(task).or_default().push((*role, index));
            }
        }

        before.values_mut().for_each(|owners| owners.sort_unstable());
        let by_load =
            thread_slots.iter().enumerate().map(|(index, slot)| (0, slot.1, index)).collect();
        let after = vec![Tasks::new(); threads.len()];
        Self {
            processes,
            thread_slots,
            previous_owners: before,
            assignment: after,
            task_processes: BTreeMap::new(),
            by_load,
        }
    }

    fn assign_task(&mut self, thread: usize, role: TaskRole, task: &Task) {
        let (process, index_in_process) = self.thread_slots[thread];
        let load = self.assignment[thread].len();
        self.by_load.remove(&(load, index_in_process, thread));
        self.by_load.insert((load + 1, index_in_process, thread));
        self.assignment[thread].insert((role, task.clone()));
        self.task_processes.entry(task.clone()).or_default().push(process);
    }

    fn previous_owners_of(&self, task: &Task) -> impl Iterator<Item = (TaskRole, usize)> {
        self.previous_owners.get(task).into_iter().flatten().copied()
    }

    fn assign_active(&mut self, tasks: &[Task]) {
        let threads = self.thread_slots.len();
        let quota = tasks.len() / threads;
        let mut remainder = tasks.len() % threads;
        // The tasks above the quota are shared out among the processes, by their thread counts.
        let mut process_remainder = Vec::from_iter(
            self.processes.iter().map(|process| (remainder * process.len()).div_ceil(threads)),
        );
        let mut unassigned = tasks.to_vec();

        // Each pass assigns the tasks that its placement allows, and leaves the others to the next, looser one.
        for placement in [Placement::SameThread, Placement::ProcessWithState, Placement::Any] {
            if placement == Placement::Any {
                // Sort by subtopology, so that each one is spread across the threads.
                unassigned.sort();
            }

            let mut remaining = Vec::new();
            for task in unassigned {
                // A thread may exceed the quota by one task, while its process's share of the remainder lasts.
                let has_capacity = |thread: usize| {
                    let (process, _) = self.thread_slots[thread];
                    let load = self.assignment[thread].len();
                    let may_exceed = remainder > 0 && process_remainder[process] > 0;
                    load < quota || (load == quota && may_exceed)
                };
                let Some(thread) = self.find_active_thread(&task, placement, has_capacity) else {
                    remaining.push(task);
                    continue;
                };

                if self.assignment[thread].len() == quota {
                    let (process, _) = self.thread_slots[thread];
                    remainder -= 1;
                    process_remainder[process] -= 1;
                }
                self.assign_task(thread, TaskRole::Active, &task);
            }
            unassigned = remaining;
        }

        assert!(unassigned.is_empty(), "every active task must be assigned");
    }

    /// The best thread with capacity that `placement` allows for an active task.
    fn find_active_thread(
        &self,
        task: &Task,
        placement: Placement,
        has_capacity: impl Fn(usize) -> bool,
    ) -> Option<usize> {
        let mut owners = self.previous_owners_of(task);
        match placement {
            Placement::SameThread => {
                let (role, owner) = owners.next()?;
                (role == TaskRole::Active && has_capacity(owner)).then_some(owner)
            }
            Placement::ProcessWithState => owners.find_map(|(_, owner)| {
                let (process, _) = self.thread_slots[owner];
                let siblings = self.processes[process].iter().copied();
                [owner].into_iter().chain(siblings).find(|thread| has_capacity(*thread))
            }),
            Placement::Any => {
                let mut least_loaded_first = self.by_load.iter().map(|(_, _, thread)| *thread);
                least_loaded_first.find(|thread| has_capacity(*thread))
            }
        }
    }

    /// Assigns standby tasks. A thread keeps its previous tasks as standbys until it has `quota` tasks in total.
    fn assign_standby(&mut self, tasks: &[Task], standby_count: usize, quota: usize) {
        for is_sticky in [true, false] {
            for task in tasks {
                while self.task_processes[task].len() <= standby_count {
                    let is_new = |thread: &usize| {
                        !self.task_processes[task].contains(&self.thread_slots[*thread].0)
                    };
                    let found = match is_sticky {
                        true => self
                            .previous_owners_of(task)
                            .map(|it| it.1)
                            .filter(is_new)
                            .find(|it| self.assignment[*it].len() < quota),
                        false => self.by_load.iter().map(|it| it.2).find(is_new),
                    };
                    let Some(thread) = found else { break };
                    self.assign_task(thread, TaskRole::Standby, task);
                }
            }
        }
    }
}

/// Where one pass of `assign_active` may place a task, from most to least sticky.
#[derive(Clone, Copy, PartialEq)]
enum Placement {
    SameThread,
    /// A thread in a process that has the task's state.
    ProcessWithState,
    Any,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn run_assignor(tasks: &[(i32, bool)], threads: &[(u8, Tasks)], standbys: usize) -> Vec<Tasks> {
        let parts = tasks.iter().enumerate().map(|(id, it)| (Str::from(id.to_string()), *it));
        let names = Vec::from_iter(threads.iter().map(|it| Str::from(it.0.to_string())));
        let all = names
            .iter()
            .zip(threads)
            .map(|(process, it)| StreamThread { process, previous_tasks: &it.1 });
        assign(&parts.collect(), &Vec::from_iter(all), standbys)
    }

    fn active(tasks: &Tasks) -> BTreeSet<&Task> {
        tasks.iter().filter(|it| it.0 == TaskRole::Active).map(|it| &it.1).collect()
    }

    #[test]
    fn tasks_of_dead_process_move_to_their_standbys() {
        let before = run_assignor(&[(6, true)], &[0, 1, 2].map(|it| (it, Tasks::new())), 2);
        let mut survivors = vec![(0, before[0].clone()), (1, before[1].clone())];
        survivors[0].1.retain(|it| it.0 == TaskRole::Active || it.1.partition == 5);
        survivors[1].1.retain(|it| it.0 == TaskRole::Active || it.1.partition == 2);
        let after = run_assignor(&[(6, true)], &survivors, 0);
        assert_eq!(
            TaskRole::Active.partitions_by_subtopology(&after[0])[&Str::from("0")],
            [0, 3, 5]
        );
        assert_eq!(
            TaskRole::Active.partitions_by_subtopology(&after[1])[&Str::from("0")],
            [1, 2, 4]
        );
    }

    proptest! {
        #[test]
        fn assignments_are_complete_balanced_and_sticky(
            tasks in prop::collection::vec((1..12, any::<bool>()), 1..4),
            first in prop::collection::vec(0..4_u8, 1..8),
            joining in prop::collection::vec(0..5_u8, 0..4),
            standbys in 0..3_usize,
        ) {
            let mut threads = Vec::from_iter(first.iter().map(|it| (*it, Tasks::new())));
            let before = run_assignor(&tasks, &threads, standbys);
            threads = first.iter().copied().zip(before).skip(usize::from(1 < joining.len())).collect();
            threads.extend(joining.iter().map(|it| (*it, Tasks::new())));
            let after = run_assignor(&tasks, &threads, standbys);

            let loads = || after.iter().map(|it| active(it).len());
            let total: usize = tasks.iter().map(|it| usize::try_from(it.0).unwrap()).sum();
            prop_assert_eq!(after.iter().flat_map(active).collect::<BTreeSet<_>>().len(), total);
            prop_assert_eq!(loads().sum::<usize>(), total);
            prop_assert!(loads().max().unwrap() <= loads().min().unwrap() + 1);
            let mut task_processes = BTreeMap::<_, BTreeSet<_>>::new();
            for ((process, before), after) in threads.iter().zip(&after) {
                let retained = active(before).intersection(&active(after)).count();
                prop_assert!(active(before).len().min(total / threads.len()) <= retained);
                for (_, task) in after {
                    prop_assert!(task_processes.entry(task).or_default().insert(process), "a task is assigned twice within one process");
                }
            }
            let processes = BTreeSet::from_iter(threads.iter().map(|it| it.0)).len();
            for (task, task_processes) in task_processes {
                let has_state = tasks[task.subtopology.parse::<usize>().unwrap()].1;
                prop_assert_eq!(task_processes.len(), if has_state { processes.min(1 + standbys) } else { 1 });
            }
            let again = Vec::from_iter(threads.iter().map(|it| it.0).zip(after.clone()));
            for (one, other) in run_assignor(&tasks, &again, standbys).iter().zip(&after) {
                prop_assert_eq!(active(one), active(other));
            }
        }
    }
}
