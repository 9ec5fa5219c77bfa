//! Finds a disk's [sync cost](super::journal_policy) by experiment, because a volume does not report its limits.
//!
//! While the disk is saturated, its throughput with the current cost is compared with that of a nearby one, and the
//! better one is kept. An experiment that fails costs throughput, so a pause follows it.

use std::time::Duration;

use super::disk_load::LoadSample;

/// In bytes. AWS gp3 allows 125 MB/s and 3,000 operations per second, and a sync takes about two.
const DEFAULT_COST: usize = 88 << 10;
const COST_MIN: usize = 24 << 10;
const COST_MAX: usize = 1 << 20;

/// How long each cost is measured.
const TRIAL_TIME: Duration = Duration::from_secs(2);
/// The number of trials in a pause.
const PAUSE_TRIALS: u8 = 8;
/// The factors between two compared costs, in percent. The next one is used if one makes no difference.
const STEP_PERCENTS: [usize; 3] = [120, 150, 220];
/// Smaller differences in throughput are noise, in percent.
const SIGNIFICANT_PERCENT: u128 = 4;

/// The estimate for one log directory.
#[derive(Debug)]
pub(super) struct SyncCostEstimator {
    cost: usize,
    /// The cost that is being tried instead, and the throughput that it must exceed, in bytes per millisecond.
    experiment: Option<(usize, u128)>,
    tries_higher: bool,
    /// Index into [`STEP_PERCENTS`].
    step: usize,
    paused_trials: u8,
    /// The sum of the current trial's samples.
    trial: LoadSample,
}

impl Default for SyncCostEstimator {
    fn default() -> Self {
        Self {
            cost: DEFAULT_COST,
            experiment: None,
            tries_higher: false,
            step: 0,
            // The first trial includes the time in which producers adapt to the disk.
            paused_trials: 1,
            trial: LoadSample::default(),
        }
    }
}

impl SyncCostEstimator {
    /// The cost to use now, in bytes.
    pub(super) fn cost(&self) -> usize {
        self.experiment.map_or(self.cost, |(cost, _)| cost)
    }

    /// Adds a sample from a time in which the cost was in use.
    pub(super) fn record(&mut self, sample: LoadSample) {
        if !sample.is_saturated {
            // The load, not the disk, has determined this throughput.
            self.experiment = None;
            self.trial = LoadSample::default();
            return;
        }

        self.trial.elapsed += sample.elapsed;
        self.trial.bytes += sample.bytes;
        if self.trial.elapsed < TRIAL_TIME {
            return;
        }

        let trial = std::mem::take(&mut self.trial);
        let throughput = u128::from(trial.bytes) / trial.elapsed.as_millis();

        match self.experiment.take() {
            Some((tried, before)) => self.compare(tried, before, throughput),
            None if self.paused_trials > 0 => self.paused_trials -= 1,
            None => self.experiment = Some((self.next_candidate(), throughput)),
        }
    }

    fn next_candidate(&self) -> usize {
        let percent = STEP_PERCENTS.get(self.step).copied().unwrap_or(100);
        let candidate =
            if self.tries_higher { self.cost * percent / 100 } else { self.cost * 100 / percent };

        candidate.clamp(COST_MIN, COST_MAX)
    }

    fn compare(&mut self, tried: usize, before: u128, after: u128) {
        if after * 100 > before * (100 + SIGNIFICANT_PERCENT) {
            self.cost = tried;
            return;
        }
        self.paused_trials = PAUSE_TRIALS;

        let is_tie = after * 100 >= before * (100 - SIGNIFICANT_PERCENT);
        if is_tie && self.step + 1 < STEP_PERCENTS.len() {
            self.step += 1;
            return;
        }

        if is_tie {
            // The cost does not matter for this load, so noise may have chosen it.
            self.cost = (self.cost * DEFAULT_COST).isqrt();
        }
        self.tries_higher = !self.tries_higher;
        self.step = 0;
    }
}

#[cfg(test)]
mod tests {
    use ottla_testkit::Random;

    use super::super::journal_policy::tests::count_segment_syncs;
    use super::*;

    const SAMPLE_TIME: Duration = Duration::from_millis(500);
    const APPEND_BYTES: usize = 50_000;

    /// The record bytes per sample on a volume that allows 25 MB/s, and this many segment syncs per second.
    fn throughput(syncs_per_second: usize, cost: usize) -> u64 {
        let syncs = count_segment_syncs(APPEND_BYTES, cost);
        let transfer_micros = APPEND_BYTES * (2000 - syncs) / 25;
        let micros = transfer_micros.max(syncs * 1_000_000 / syncs_per_second);

        (APPEND_BYTES * 1000 * 500_000 / micros) as u64
    }

    #[test]
    fn throughput_approaches_that_of_the_best_cost_despite_noise() {
        let mut random = Random::new(1);

        for syncs_per_second in [100, 180, 280, 400, 5000] {
            let mut estimator = SyncCostEstimator::default();
            let mut samples = Vec::new();
            for _ in 0..2400 {
                let exact = throughput(syncs_per_second, estimator.cost());
                let bytes = exact * (95 + random.below(11)) / 100;

                estimator.record(LoadSample { elapsed: SAMPLE_TIME, bytes, is_saturated: true });
                samples.push(exact);
            }

            let costs = (COST_MIN..COST_MAX).step_by(2000);
            let best = costs.map(|cost| throughput(syncs_per_second, cost)).max().unwrap();
            let mean = samples[240..].iter().sum::<u64>() / 2160;
            assert!(mean * 100 >= best * 85, "{syncs_per_second}: {mean} of {best}");
        }
    }

    #[test]
    fn disk_with_spare_capacity_keeps_the_default() {
        let mut estimator = SyncCostEstimator::default();

        for index in 0..1000 {
            let is_saturated = index % 4 != 0;
            estimator.record(LoadSample { elapsed: SAMPLE_TIME, bytes: index, is_saturated });
            assert_eq!(estimator.cost(), DEFAULT_COST);
        }
    }
}
