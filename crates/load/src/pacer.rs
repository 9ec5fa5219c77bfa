//! k6's executors, which decide when each iteration starts and on which virtual user (VU). Times are relative to the
//! scenario's start.

use std::collections::VecDeque;
use std::time::Duration;

use crate::segment::Segment;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Executor {
    /// Closed model: each VU starts an iteration when its previous one ends.
    Vus { ramps: Vec<Ramp>, ramp_down: Duration },
    /// Closed model with a fixed number of iterations, either shared by all VUs or per VU.
    Iterations { vus: u64, iterations: u64, is_shared: bool, max_duration: Duration },
    /// Open model: iterations start at a given rate per second, regardless of how long they take.
    Arrivals { ramps: Vec<Ramp>, preallocated: u64, max_vus: u64 },
}

/// A period during which a rate or VU count changes linearly.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Ramp {
    pub(crate) from: f64,
    pub(crate) to: f64,
    pub(crate) duration: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Iteration {
    pub(crate) vu: usize,
    pub(crate) number: u64,
    pub(crate) due: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PacerCommand {
    Start(Iteration),
    /// Stops the VU, even in the middle of an iteration.
    Retire(usize),
    /// The iteration will not be completed, because its VU ramped down or the scenario's grace period ended.
    Interrupt {
        iteration: Iteration,
        is_ramp_down: bool,
    },
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct IterationCounts {
    pub(crate) scheduled: u64,
    pub(crate) started: u64,
    pub(crate) complete: u64,
    pub(crate) interrupted: u64,
    pub(crate) dropped: u64,
}

#[derive(Debug)]
pub(crate) struct Pacer {
    executor: Executor,
    segment: Segment,
    /// No iteration starts after this time; running iterations get `grace` to finish.
    end: Duration,
    grace: Duration,
    vus: Vec<VirtualUser>,
    idle: VecDeque<usize>,
    /// The target number of VUs. A VU is active if its index is below this number.
    target_vus: usize,
    /// VUs that are ramping down: deadline, VU index and number of the running iteration.
    retiring: VecDeque<(Duration, usize, u64)>,
    /// The index of the next scheduled iteration of an arrival-rate executor, counted across all execution segments.
    next_arrival: u64,
    /// This segment's total number of iterations, if the executor has a fixed count.
    planned: Option<u64>,
    pub(crate) counts: IterationCounts,
}

#[derive(Clone, Copy, Debug, Default)]
struct VirtualUser {
    running: Option<Iteration>,
    started: u64,
}

impl Executor {
    pub(crate) fn duration(&self) -> Duration {
        match self {
            Self::Vus { ramps, .. } | Self::Arrivals { ramps, .. } => {
                ramps.iter().map(|it| it.duration).sum()
            }
            Self::Iterations { max_duration, .. } => *max_duration,
        }
    }

    /// The number of preallocated VUs and the maximum number of VUs.
    pub(crate) fn vu_limits(&self, segment: Segment) -> (u64, u64) {
        let max_vus = match self {
            Self::Arrivals { preallocated, max_vus, .. } => {
                return (segment.share_of(*preallocated), segment.share_of(*max_vus).max(1));
            }
            Self::Vus { ramps, .. } => {
                ramps.iter().map(|it| it.from.max(it.to) as u64).max().unwrap_or(0)
            }
            Self::Iterations { vus, .. } => *vus,
        };
        (segment.share_of(max_vus), segment.share_of(max_vus))
    }
}

impl IterationCounts {
    pub(crate) fn running(self) -> u64 {
        self.started - self.complete - self.interrupted
    }
}

impl Pacer {
    pub(crate) fn new(executor: Executor, grace: Duration, segment: Segment) -> Self {
        let planned = match executor {
            // Split the iterations by each segment's share of the VUs, so that a segment without VUs gets none.
            Executor::Iterations { vus, iterations, is_shared: true, .. } => {
                let vu_range = segment.range(vus);
                Some(iterations * vu_range.end / vus - iterations * vu_range.start / vus)
            }
            Executor::Iterations { vus, iterations, .. } => {
                Some(segment.share_of(vus) * iterations)
            }
            _ => None,
        };

        Self {
            end: executor.duration(),
            executor,
            segment,
            grace,
            vus: Vec::new(),
            idle: VecDeque::new(),
            target_vus: 0,
            retiring: VecDeque::new(),
            next_arrival: 0,
            planned,
            counts: IterationCounts::default(),
        }
    }

    /// Stops the scenario early. Iterations that were not yet due are not counted as dropped.
    pub(crate) fn stop(&mut self, now: Duration, grace: Duration) {
        self.end = self.end.min(now);
        self.grace = self.grace.min(grace);
        self.planned = None;
    }

    /// Moves the end to a later time by lengthening the last ramp, which must be constant.
    pub(crate) fn extend(&mut self, end: Duration) {
        if let Executor::Vus { ramps, .. } | Executor::Arrivals { ramps, .. } = &mut self.executor
            && let Some(last) = ramps.last_mut()
        {
            last.duration += end.saturating_sub(self.end);
            self.end = self.end.max(end);
        }
    }

    /// Fraction completed, from 0 to 1.
    pub(crate) fn progress(&self, now: Duration) -> f64 {
        match self.planned {
            Some(planned) => self.counts.complete as f64 / planned.max(1) as f64,
            None => now.min(self.end).div_duration_f64(self.executor.duration()),
        }
    }

    pub(crate) fn is_ending(&self, now: Duration) -> bool {
        self.end <= now
    }

    /// Completes an iteration and frees its VU. Returns false if the iteration was already interrupted.
    pub(crate) fn complete(&mut self, iteration: Iteration) -> bool {
        let vu = self.vus.get_mut(iteration.vu);
        let was_running =
            vu.and_then(|vu| vu.running.take_if(|it| it.number == iteration.number)).is_some();
        if was_running {
            self.counts.complete += 1;
            self.idle.push_back(iteration.vu);
        }
        was_running
    }

    /// Emits the commands that are due. Returns the time by which it must be called again, or `None` if the scenario
    /// has finished.
    pub(crate) fn advance(
        &mut self,
        now: Duration,
        emit: &mut impl FnMut(PacerCommand),
    ) -> Option<Duration> {
        let next_call = match &self.executor {
            // Arrivals that were due before the end are started even if this call comes after it.
            Executor::Arrivals { .. } => {
                if let Some(next_arrival) = self.start_arrivals(now, emit) {
                    return Some(next_arrival);
                }
                self.end
            }
            Executor::Iterations { .. } | Executor::Vus { .. } if self.is_ending(now) => {
                // An idle group member would block the rebalance that the running ones wait for.
                self.retire_idle_vus(emit);
                self.end
            }
            Executor::Iterations { vus, iterations, .. } => {
                let max_per_vu = *iterations;
                self.set_target_vus(self.segment.share_of(*vus) as usize, now);
                self.restart_idle_vus(now, max_per_vu, emit);
                self.end
            }
            Executor::Vus { ramps, ramp_down } => {
                let max_per_vu = u64::MAX;
                self.set_target_vus(target_vus_at(ramps, now, self.segment), now + *ramp_down);
                self.restart_idle_vus(now, max_per_vu, emit);
                now + RAMP_STEP
            }
        };

        let has_completed_all = self.planned == Some(self.counts.complete);
        if !self.is_ending(now) && !has_completed_all {
            return Some(next_call.min(self.end));
        }

        // No more iterations start. Those that are running get the grace period.
        if self.counts.running() > 0 && now < self.end + self.grace {
            return Some(self.end + self.grace);
        }

        self.finish(emit);
        None
    }

    fn retire_idle_vus(&mut self, emit: &mut impl FnMut(PacerCommand)) {
        for index in self.idle.drain(..) {
            if self.vus.get(index).is_some_and(|vu| vu.running.is_none()) {
                emit(PacerCommand::Retire(index));
            }
        }
    }

    /// Interrupts the running iterations, and counts the planned ones that never started as dropped.
    fn finish(&mut self, emit: &mut impl FnMut(PacerCommand)) {
        for iteration in self.vus.iter_mut().filter_map(|vu| vu.running.take()) {
            self.counts.interrupted += 1;
            emit(PacerCommand::Interrupt { iteration, is_ramp_down: false });
        }

        if let Some(planned) = self.planned {
            self.counts.scheduled = planned;
            self.counts.dropped = planned - self.counts.started;
        }
    }

    /// Returns when the next arrival is due, or `None` after the last one.
    fn start_arrivals(
        &mut self,
        now: Duration,
        emit: &mut impl FnMut(PacerCommand),
    ) -> Option<Duration> {
        let (_, max_vus) = self.executor.vu_limits(self.segment);

        // Bound the loop, so that a rate this machine cannot sustain does not starve the caller.
        for _ in 0..MAX_ARRIVALS_PER_CALL {
            let Executor::Arrivals { ramps, .. } = &self.executor else { break };
            let due = arrival_time(ramps, self.next_arrival).filter(|due| *due < self.end)?;
            if self.segment.owns_iteration(self.next_arrival) {
                if now < due {
                    return Some(due);
                }

                self.counts.scheduled += 1;
                match self.idle.pop_back() {
                    Some(vu) => self.start_iteration(vu, due, emit),
                    None if (self.vus.len() as u64) < max_vus => {
                        self.vus.push(VirtualUser::default());
                        self.start_iteration(self.vus.len() - 1, due, emit);
                    }
                    None => self.counts.dropped += 1,
                }
            }
            self.next_arrival += 1;
        }

        Some(now)
    }

    fn set_target_vus(&mut self, target_vus: usize, deadline: Duration) {
        self.vus.resize(self.vus.len().max(target_vus), VirtualUser::default());
        let changed = self
            .vus
            .iter()
            .enumerate()
            .take(target_vus.max(self.target_vus))
            .skip(target_vus.min(self.target_vus));
        for (index, vu) in changed {
            match vu.running {
                Some(Iteration { number, .. }) if target_vus <= index => {
                    self.retiring.push_back((deadline, index, number))
                }
                Some(_) => {}
                None => self.idle.push_back(index),
            }
        }
        self.target_vus = target_vus;
    }

    fn restart_idle_vus(
        &mut self,
        now: Duration,
        max_per_vu: u64,
        emit: &mut impl FnMut(PacerCommand),
    ) {
        while let Some((_, index, number)) = self.retiring.pop_front_if(|(by, ..)| *by <= now) {
            if let Some(vu) = self.vus.get_mut(index)
                && self.target_vus <= index
                && let Some(iteration) = vu.running.take_if(|running| running.number == number)
            {
                self.counts.interrupted += 1;
                emit(PacerCommand::Interrupt { iteration, is_ramp_down: true });
                emit(PacerCommand::Retire(index));
            }
        }

        while let Some(index) = self.idle.pop_front() {
            let Some(vu) = self.vus.get(index).filter(|vu| vu.running.is_none()) else { continue };
            if index < self.target_vus
                && vu.started < max_per_vu
                && self.planned != Some(self.counts.started)
            {
                self.counts.scheduled += 1;
                self.start_iteration(index, now, emit);
            } else {
                emit(PacerCommand::Retire(index));
            }
        }
    }

    fn start_iteration(
        &mut self,
        index: usize,
        due: Duration,
        emit: &mut impl FnMut(PacerCommand),
    ) {
        let Some(vu) = self.vus.get_mut(index) else { return };
        let iteration = Iteration { vu: index, number: self.counts.started, due };
        *vu = VirtualUser { running: Some(iteration), started: vu.started + 1 };
        self.counts.started += 1;
        emit(PacerCommand::Start(iteration));
    }
}

/// The target number of VUs at `time`. As in k6, the count changes when the ramp reaches the next integer.
fn target_vus_at(ramps: &[Ramp], mut time: Duration, segment: Segment) -> usize {
    for ramp in ramps {
        if time < ramp.duration {
            let [from, to] = [ramp.from, ramp.to].map(|vus| segment.share_of(vus as u64) as f64);
            return (from + ((to - from) * time.div_duration_f64(ramp.duration)).trunc()) as usize;
        }
        time -= ramp.duration;
    }
    0
}

/// When iteration `number` is due: the time at which the integral of the rate reaches `number`.
fn arrival_time(ramps: &[Ramp], number: u64) -> Option<Duration> {
    let mut remaining = number as f64;
    let mut begin = Duration::ZERO;
    for Ramp { from, to, duration } in ramps {
        let area = (from + to) / 2.0 * duration.as_secs_f64();
        if remaining < area {
            let slope = (to - from) / duration.as_secs_f64();
            // This form of the quadratic formula also works when the slope is zero.
            let seconds =
                2.0 * remaining / (from + (from * from + 2.0 * slope * remaining).max(0.0).sqrt());
            return Some(begin + Duration::try_from_secs_f64(seconds).unwrap_or_default());
        }
        remaining -= area;
        begin += *duration;
    }
    None
}

const RAMP_STEP: Duration = Duration::from_millis(20);
const MAX_ARRIVALS_PER_CALL: u32 = 1_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn ramps(all: &[(u32, u32, u32)]) -> Vec<Ramp> {
        all.iter()
            .map(|(from, to, seconds)| Ramp {
                from: (*from).into(),
                to: (*to).into(),
                duration: SECOND * *seconds,
            })
            .collect()
    }

    /// Simulates iterations that each take `takes_ms`. Returns the complete, interrupted and dropped counts, and the
    /// due times in milliseconds.
    fn simulate(executor: &Executor, segment: &str, takes_ms: u64) -> ([u64; 3], Vec<u128>) {
        let mut pacer = Pacer::new(executor.clone(), SECOND, segment.parse().unwrap());
        let (mut now, mut running, mut due) = (Duration::ZERO, VecDeque::new(), Vec::new());
        while let Some(next) = pacer.advance(now, &mut |command| {
            if let PacerCommand::Start(iteration) = command {
                due.push(iteration.due.as_millis());
                running.push_back((now + Duration::from_millis(takes_ms), iteration));
            }
        }) {
            now = running.front().map_or(next, |(end, _)| next.min(*end));
            while let Some((_, iteration)) = running.pop_front_if(|(end, _)| *end <= now) {
                pacer.complete(iteration);
            }
        }
        let outcomes = [pacer.counts.complete, pacer.counts.interrupted, pacer.counts.dropped];
        assert_eq!(outcomes.iter().sum::<u64>(), pacer.counts.scheduled);
        (outcomes, due)
    }

    #[test]
    fn arrivals_that_are_overdue_at_the_end_are_counted() {
        let executor = Executor::Arrivals {
            ramps: ramps(&[(1_100_000, 1_100_000, 1)]),
            preallocated: 1,
            max_vus: 1,
        };
        let mut pacer = Pacer::new(executor, SECOND, Segment::default());
        while pacer.advance(SECOND * 9, &mut drop).is_some() {}
        assert_eq!((pacer.counts.interrupted, pacer.counts.dropped), (1, 1_099_999));
    }

    #[test]
    fn arrivals_follow_schedule_and_are_dropped_without_idle_vu() {
        let constant =
            Executor::Arrivals { ramps: ramps(&[(4, 4, 2)]), preallocated: 1, max_vus: 2 };
        assert_eq!(simulate(&constant, "1", 10).0, [8, 0, 0]);
        assert_eq!(simulate(&constant, "1", 900), ([4, 0, 4], vec![0, 250, 1000, 1250]));
        assert_eq!(simulate(&constant, "1", 9000).0, [0, 2, 6]);
        let up_and_down = Executor::Arrivals {
            ramps: ramps(&[(0, 4, 2), (4, 0, 2)]),
            preallocated: 1,
            max_vus: 9,
        };
        assert_eq!(
            simulate(&up_and_down, "1", 10).1,
            [0, 1000, 1414, 1732, 2000, 2267, 2585, 3000]
        );
    }

    #[test]
    fn late_pacer_keeps_scheduled_due_times() {
        let executor =
            Executor::Arrivals { ramps: ramps(&[(2, 2, 9)]), preallocated: 1, max_vus: 9 };
        let mut commands = Vec::new();
        Pacer::new(executor, SECOND, Segment::default())
            .advance(SECOND, &mut |command| commands.push(command));
        assert_eq!(
            commands[1],
            PacerCommand::Start(Iteration { vu: 1, number: 1, due: SECOND / 2 })
        );
    }

    #[test]
    fn closed_executors_stop_at_iteration_or_time_limit() {
        let counted = |is_shared| Executor::Iterations {
            vus: 3,
            iterations: 10,
            is_shared,
            max_duration: SECOND * 2,
        };
        assert_eq!(simulate(&counted(true), "1", 10).0, [10, 0, 0]);
        assert_eq!(simulate(&counted(false), "1", 10).0, [30, 0, 0]);
        assert_eq!(simulate(&counted(false), "1", 900).0, [9, 0, 21]);
        let up_and_down =
            |ramp_down| Executor::Vus { ramps: ramps(&[(0, 2, 2), (2, 0, 2)]), ramp_down };
        assert_eq!(simulate(&up_and_down(SECOND), "1", 1500), ([3, 0, 0], vec![1000, 2000, 2500]));
        assert_eq!(simulate(&up_and_down(Duration::ZERO), "1", 1500).0, [2, 1, 0]);
    }

    #[test]
    fn segments_add_up_to_the_full_load() {
        for executor in [
            Executor::Arrivals { ramps: ramps(&[(0, 300, 2)]), preallocated: 1, max_vus: 99 },
            Executor::Iterations {
                vus: 2,
                iterations: 300,
                is_shared: true,
                max_duration: SECOND * 9,
            },
            Executor::Vus { ramps: ramps(&[(7, 7, 1)]), ramp_down: SECOND },
        ] {
            let mut parts = ["1/3", "1/3:50%", "0.5:1"]
                .map(|segment| simulate(&executor, segment, 10).1)
                .concat();
            parts.sort_unstable();
            assert_eq!(parts, simulate(&executor, "0:1", 10).1);
        }
        assert!(
            ["1:0", "2", "0:1/0", "a"].iter().all(|invalid| invalid.parse::<Segment>().is_err())
        );
    }
}
