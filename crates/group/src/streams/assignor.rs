//! The streams group assignor: balanced first, then as sticky as possible.
//!
//! Active task counts differ by at most one between members, and the remainder is spread proportionally across
//! processes. A task that must move goes to a process that has its state, if that process has capacity. A task's
//! standby replicas are placed in different processes.

#![allow(
    clippy::indexing_slicing,
    reason = "thread and process indexes are created in this module and always in bounds"
)]

use std::collections::{BTreeMap, BTreeSet};

use ottla_codec::Str;

use crate::api::{Task, TaskRole, Tasks};

/// A member, as input to the assignor.
pub(super) struct Thread<'a> {
    pub(super) process: &'a Str,
    pub(super) before: &'a Tasks,
}

/// Returns the tasks of each thread. `subtopologies` contains each subtopology's task count and whether it is stateful.
pub(super) fn assign(
    subtopologies: &BTreeMap<Str, (i32, bool)>,
    threads: &[Thread<'_>],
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
    let mut board = Board::new(threads);
    board.place_active(&tasks);
    let copies = standbys.min(board.processes.len() - 1);
    let total = tasks.len();
    tasks.retain(|task| subtopologies[&task.subtopology].1);
    board.place_standby(&tasks, copies, (total + tasks.len() * copies).div_ceil(threads.len()));
    board.after
}

/// An assignment under construction. Threads and processes are identified by index.
struct Board<'a> {
    processes: Vec<Vec<usize>>,
    /// Each thread's process, and the thread's index within that process.
    seats: Vec<(usize, usize)>,
    /// The threads that previously owned each task, active owner first.
    before: BTreeMap<&'a Task, Vec<(TaskRole, usize)>>,
    after: Vec<Tasks>,
    /// The processes that each task has been assigned to so far.
    homes: BTreeMap<Task, Vec<usize>>,
    /// (task count, index within process, thread index) for each thread. The first entry is the least loaded thread;
    /// ties alternate between processes.
    by_load: BTreeSet<(usize, usize, usize)>,
}

impl<'a> Board<'a> {
    fn new(threads: &[Thread<'a>]) -> Self {
        let (mut names, mut processes) = (BTreeMap::new(), Vec::<Vec<usize>>::new());
        let (mut seats, mut before) = (Vec::new(), BTreeMap::<_, Vec<_>>::new());
        for (index, thread) in threads.iter().enumerate() {
            let process = *names.entry(thread.process).or_insert(processes.len());
            processes.resize_with(names.len(), Vec::new);
            seats.push((process, processes[process].len()));
            processes[process].push(index);
            for (role, task) in thread.before {
                before.entry(task).or_default().push((*role, index));
            }
        }
        before.values_mut().for_each(|holders| holders.sort_unstable());
        let by_load = seats.iter().enumerate().map(|(index, seat)| (0, seat.1, index)).collect();
        let after = vec![Tasks::new(); threads.len()];
        Self { processes, seats, before, after, homes: BTreeMap::new(), by_load }
    }

    fn give(&mut self, thread: usize, role: TaskRole, task: &Task) {
        let ((process, place), load) = (self.seats[thread], self.after[thread].len());
        self.by_load.remove(&(load, place, thread));
        self.by_load.insert((load + 1, place, thread));
        self.after[thread].insert((role, task.clone()));
        self.homes.entry(task.clone()).or_default().push(process);
    }

    fn holders(&self, task: &Task) -> impl Iterator<Item = (TaskRole, usize)> {
        self.before.get(task).into_iter().flatten().copied()
    }

    fn place_active(&mut self, tasks: &[Task]) {
        let threads = self.seats.len();
        let (even, mut odd) = (tasks.len() / threads, tasks.len() % threads);
        let mut odd_of =
            Vec::from_iter(self.processes.iter().map(|it| (odd * it.len()).div_ceil(threads)));
        let mut open = tasks.to_vec();
        for wish in [Wish::SameThread, Wish::SameState, Wish::Any] {
            if wish == Wish::Any {
                // Sort by subtopology, so that each one is spread across the threads.
                open.sort();
            }
            open.retain(|task| {
                let has_room = |thread: &usize| {
                    let load = self.after[*thread].len();
                    load < even || (load == even && 0 < odd.min(odd_of[self.seats[*thread].0]))
                };
                let mut holders = self.holders(task);
                let found = match wish {
                    Wish::SameThread => holders
                        .next()
                        .filter(|it| it.0 == TaskRole::Active)
                        .map(|it| it.1)
                        .filter(has_room),
                    Wish::SameState => holders.find_map(|(_, thread)| {
                        let siblings = self.processes[self.seats[thread].0].iter().copied();
                        [thread].into_iter().chain(siblings).find(has_room)
                    }),
                    Wish::Any => self.by_load.iter().map(|it| it.2).find(has_room),
                };
                drop(holders);
                let Some(thread) = found else { return true };
                if self.after[thread].len() == even {
                    odd -= 1;
                    odd_of[self.seats[thread].0] -= 1;
                }
                self.give(thread, TaskRole::Active, task);
                false
            });
        }
        assert!(open.is_empty(), "every active task must be assigned");
    }

    /// Assigns standby tasks. A thread keeps a previous standby task as long as it has fewer than `quota` tasks.
    fn place_standby(&mut self, tasks: &[Task], copies: usize, share: usize) {
        for is_sticky in [true, false] {
            for task in tasks {
                while self.homes[task].len() <= copies {
                    let is_new =
                        |thread: &usize| !self.homes[task].contains(&self.seats[*thread].0);
                    let found = match is_sticky {
                        true => self
                            .holders(task)
                            .map(|it| it.1)
                            .filter(is_new)
                            .find(|it| self.after[*it].len() < share),
                        false => self.by_load.iter().map(|it| it.2).find(is_new),
                    };
                    let Some(thread) = found else { break };
                    self.give(thread, TaskRole::Standby, task);
                }
            }
        }
    }
}

/// The threads that an active task may be assigned to in one round.
#[derive(Clone, Copy, PartialEq)]
enum Wish {
    SameThread,
    /// A thread in a process that has the task's state.
    SameState,
    Any,
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn run(tasks: &[(i32, bool)], threads: &[(u8, Tasks)], standbys: usize) -> Vec<Tasks> {
        let parts = tasks.iter().enumerate().map(|(id, it)| (Str::from(id.to_string()), *it));
        let names = Vec::from_iter(threads.iter().map(|it| Str::from(it.0.to_string())));
        let all = names.iter().zip(threads).map(|(process, it)| Thread { process, before: &it.1 });
        assign(&parts.collect(), &Vec::from_iter(all), standbys)
    }

    fn active(tasks: &Tasks) -> BTreeSet<&Task> {
        tasks.iter().filter(|it| it.0 == TaskRole::Active).map(|it| &it.1).collect()
    }

    #[test]
    fn the_tasks_of_a_dead_process_go_to_their_standbys() {
        let before = run(&[(6, true)], &[0, 1, 2].map(|it| (it, Tasks::new())), 2);
        let mut left = vec![(0, before[0].clone()), (1, before[1].clone())];
        left[0].1.retain(|it| it.0 == TaskRole::Active || it.1.partition == 5);
        left[1].1.retain(|it| it.0 == TaskRole::Active || it.1.partition == 2);
        let after = run(&[(6, true)], &left, 0);
        assert_eq!(TaskRole::Active.among(&after[0])[&Str::from("0")], [0, 3, 5]);
        assert_eq!(TaskRole::Active.among(&after[1])[&Str::from("0")], [1, 2, 4]);
    }

    proptest! {
        #[test]
        fn assignments_are_whole_balanced_and_sticky(
            tasks in prop::collection::vec((1..12, any::<bool>()), 1..4),
            first in prop::collection::vec(0..4_u8, 1..8),
            then in prop::collection::vec(0..5_u8, 0..4),
            standbys in 0..3_usize,
        ) {
            let mut threads = Vec::from_iter(first.iter().map(|it| (*it, Tasks::new())));
            let before = run(&tasks, &threads, standbys);
            threads = first.iter().copied().zip(before).skip(usize::from(1 < then.len())).collect();
            threads.extend(then.iter().map(|it| (*it, Tasks::new())));
            let after = run(&tasks, &threads, standbys);

            let loads = || after.iter().map(|it| active(it).len());
            let total: usize = tasks.iter().map(|it| usize::try_from(it.0).unwrap()).sum();
            prop_assert_eq!(after.iter().flat_map(active).collect::<BTreeSet<_>>().len(), total);
            prop_assert_eq!(loads().sum::<usize>(), total);
            prop_assert!(loads().max().unwrap() <= loads().min().unwrap() + 1);
            let mut homes = BTreeMap::<_, BTreeSet<_>>::new();
            for ((process, before), after) in threads.iter().zip(&after) {
                let kept = active(before).intersection(&active(after)).count();
                prop_assert!(active(before).len().min(total / threads.len()) <= kept);
                for (_, task) in after {
                    prop_assert!(homes.entry(task).or_default().insert(process), "a task is assigned twice within one process");
                }
            }
            let processes = BTreeSet::from_iter(threads.iter().map(|it| it.0)).len();
            for (task, homes) in homes {
                let has_state = tasks[task.subtopology.parse::<usize>().unwrap()].1;
                prop_assert_eq!(homes.len(), if has_state { processes.min(1 + standbys) } else { 1 });
            }
            let again = Vec::from_iter(threads.iter().map(|it| it.0).zip(after.clone()));
            for (one, other) in run(&tasks, &again, standbys).iter().zip(&after) {
                prop_assert_eq!(active(one), active(other));
            }
        }
    }
}
