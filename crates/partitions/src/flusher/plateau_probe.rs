//! Finds a bandwidth limit that leaves syncs short, which the rules for [saturation](super::saturation) cannot see.
//!
//! Such a limit shows only as a constant throughput, and so does a steady load. The probe tells them apart by
//! experiment: it writes once for a short time, and continues if that raises the throughput. It then tries the journal
//! again, because the load may have risen by chance.
//!
//! Replicas gain only if all of them write once, so repeated trials follow the wall clock.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::time::Duration;

use super::saturation::{EFFICIENT_APPEND_BYTES, Measurement};

/// A plateau is this many measurements whose throughputs are all close to their mean.
const PLATEAU_LEN: usize = 8;
const PLATEAU_TOLERANCE_PERCENT: u128 = 10;
/// Only for a repeated trial: a replica that has begun a moment earlier can have disturbed a measurement.
const OUTLIERS_MAX: usize = 1;
/// The mean over a plateau. A less busy disk cannot delay the producers much.
const BUSY_PERCENT_MIN: u128 = 30;
/// The Java producer's default batch size. Up to it, producers may have no backlog, and most appends use the journal anyway.
const SMALL_APPEND_BYTES: u64 = 16 << 10;

/// The most measurements in a trial.
const TRIAL_LEN: usize = 4;
/// A trial ends early if its first measurements are all below a percentage of the throughput before it.
const LOST_TRIAL_LEN: usize = 2;
const LOSS_PERCENT: u128 = 80;
/// Writing once begins at this percentage of the throughput with the journal.
const GAIN_PERCENT_TO_BEGIN: u128 = 115;
/// It lasts at this one, because a fixed rate can be just above the plateau.
const GAIN_PERCENT_TO_LAST: u128 = 105;

/// The period of the trials, in seconds. Each is a multiple of the previous one, so that replicas meet at the longer one.
const PERIOD_MIN: u64 = 32;
const PERIOD_MAX: u64 = 512;
const PERIOD_GROWTH: u64 = 4;

/// The state of one log directory.
#[derive(Debug, Default)]
pub(super) struct PlateauProbe {
    phase: Phase,
    /// The latest measurements, the newest last; without those of [`Phase::TryingTwice`].
    recent: VecDeque<Measurement>,
    /// `None` before the first trial.
    pause: Option<Pause>,
    /// The throughput of the last plateau that had a busy disk and no outlier.
    busy_plateau: Option<u128>,
    /// The throughput with the journal, as of the last trial that has confirmed a limit near or above its plateau.
    limit: Option<u128>,
}

/// Throughputs are in record bytes per millisecond.
#[derive(Clone, Copy, Debug, Default)]
enum Phase {
    #[default]
    Watching,
    TryingOnce(Trial),
    WritingOnce {
        plateau: u128,
    },
    TryingTwice {
        plateau: u128,
        trial: Trial,
    },
}

impl PlateauProbe {
    /// Whether the probe decides how to write until the next measurement.
    pub(super) fn is_active(&self) -> bool {
        !matches!(self.phase, Phase::Watching)
    }

    pub(super) fn writes_once(&self) -> bool {
        matches!(self.phase, Phase::TryingOnce(_) | Phase::WritingOnce { .. })
    }

    /// Whether the last complete trial has shown a limit.
    pub(super) fn has_found_limit(&self) -> bool {
        matches!(self.phase, Phase::WritingOnce { .. } | Phase::TryingTwice { .. })
    }

    /// While the probe is not active, pass only the measurements of an unsaturated disk. `now` is since the Unix epoch.
    pub(super) fn update(&mut self, load: Measurement, now: Duration) {
        if !matches!(self.phase, Phase::TryingTwice { .. }) {
            self.remember(load);
        }

        match self.phase {
            Phase::Watching => self.watch(now),
            Phase::TryingOnce(trial) => self.try_once(trial.with(load), now),
            Phase::WritingOnce { plateau } => self.write_once(plateau, now),
            Phase::TryingTwice { plateau, trial } => self.try_twice(plateau, trial.with(load), now),
        }
    }

    fn remember(&mut self, load: Measurement) {
        if self.recent.len() == PLATEAU_LEN {
            self.recent.pop_front();
        }
        self.recent.push_back(load);
    }

    fn watch(&mut self, now: Duration) {
        if !self.is_trial_due(now) {
            return;
        }
        let Some(plateau) = self.find_plateau() else { return };

        let busy_percent = self.mean_of_last(PLATEAU_LEN, |load| load.busy_percent);
        if plateau.outliers == 0 && busy_percent >= BUSY_PERCENT_MIN {
            self.busy_plateau = Some(plateau.throughput);
        }

        // A replica must join a repeated trial even if it is not busy, which only the slowest one is.
        let mut known = self.busy_plateau.into_iter().chain(self.limit);
        if known.any(|throughput| is_close(throughput, plateau.throughput)) {
            self.phase = Phase::TryingOnce(Trial::new(plateau.throughput));
        }
    }

    fn find_plateau(&self) -> Option<Plateau> {
        let mean = self.mean_of_last(PLATEAU_LEN, |load| load.throughput);
        let fitting = self.recent.iter().filter(|load| {
            is_close(load.throughput, mean)
                && load.mean_append_bytes > SMALL_APPEND_BYTES
                && load.mean_append_bytes < EFFICIENT_APPEND_BYTES
        });

        let count = fitting.clone().count();
        let outliers = PLATEAU_LEN - count;
        if outliers > OUTLIERS_MAX {
            return None;
        }

        let throughput = fitting.map(|load| load.throughput).sum::<u128>() / count as u128;
        Some(Plateau { throughput, outliers })
    }

    fn try_once(&mut self, trial: Trial, now: Duration) {
        match trial.result() {
            None => self.phase = Phase::TryingOnce(trial),
            Some(once) if once * 100 >= trial.before * GAIN_PERCENT_TO_BEGIN => {
                // The load may only have risen, so this does not replace a known limit.
                self.limit.get_or_insert(trial.before);
                self.end_trial(Phase::WritingOnce { plateau: trial.before }, PERIOD_MIN, now);
            }
            Some(_) => self.end_trial(Phase::Watching, self.longer_period(), now),
        }
    }

    fn write_once(&mut self, plateau: u128, now: Duration) {
        let throughput = self.mean_of_last(TRIAL_LEN, |load| load.throughput);

        if throughput < plateau {
            // The journal can carry this load, with a lower latency.
            *self = Self { busy_plateau: self.busy_plateau, limit: self.limit, ..Self::default() };
        } else if self.is_trial_due(now) {
            self.phase = Phase::TryingTwice { plateau, trial: Trial::new(throughput) };
        }
    }

    fn try_twice(&mut self, plateau: u128, trial: Trial, now: Duration) {
        match trial.result() {
            None => self.phase = Phase::TryingTwice { plateau, trial },
            Some(twice) if trial.before * 100 >= twice * GAIN_PERCENT_TO_LAST => {
                // Far below the plateau, the load may only have fallen.
                if twice >= plateau || is_close(twice, plateau) {
                    self.limit = Some(twice);
                }
                self.end_trial(Phase::WritingOnce { plateau }, self.longer_period(), now);
            }
            Some(_) => self.end_trial(Phase::Watching, PERIOD_MIN, now),
        }
    }

    fn end_trial(&mut self, phase: Phase, period: u64, now: Duration) {
        self.phase = phase;
        self.pause = Some(Pause { period, index: now.as_secs() / period });
    }

    /// The period after a trial that has changed nothing.
    fn longer_period(&self) -> u64 {
        self.pause.map_or(PERIOD_MIN, |pause| (pause.period * PERIOD_GROWTH).min(PERIOD_MAX))
    }

    /// A clock that is set back ends the pause too.
    fn is_trial_due(&self, now: Duration) -> bool {
        self.pause.is_none_or(|pause| now.as_secs() / pause.period != pause.index)
    }

    fn mean_of_last(&self, count: usize, value: impl Fn(&Measurement) -> u128) -> u128 {
        self.recent.iter().rev().take(count).map(value).sum::<u128>() / count as u128
    }
}

fn is_close(throughput: u128, reference: u128) -> bool {
    throughput.abs_diff(reference) * 100 <= reference * PLATEAU_TOLERANCE_PERCENT
}

#[derive(Clone, Copy, Debug)]
struct Plateau {
    /// The mean without the outliers.
    throughput: u128,
    outliers: usize,
}

/// The rest of the period in which a trial has ended.
#[derive(Clone, Copy, Debug)]
struct Pause {
    period: u64,
    /// The number of whole periods since the Unix epoch.
    index: u64,
}

/// The throughputs with the other way of writing.
#[derive(Clone, Copy, Debug)]
struct Trial {
    before: u128,
    throughputs: [u128; TRIAL_LEN],
    count: usize,
}

impl Trial {
    fn new(before: u128) -> Self {
        Self { before, throughputs: [0; TRIAL_LEN], count: 0 }
    }

    fn with(mut self, load: Measurement) -> Self {
        if let Some(slot) = self.throughputs.get_mut(self.count) {
            *slot = load.throughput;
            self.count += 1;
        }
        self
    }

    /// The trial's throughput, once it has ended. A single stall or burst does not decide it.
    fn result(self) -> Option<u128> {
        let mut sorted = self.throughputs;
        sorted.sort_unstable();
        let [_, lower, upper, highest] = sorted;

        if self.count == LOST_TRIAL_LEN && highest * 100 < self.before * LOSS_PERCENT {
            return Some(highest);
        }
        (self.count == TRIAL_LEN).then_some(lower.midpoint(upper))
    }
}
