//! Compares a disk's throughput at the start of a [saturation](super::saturation) with what it has sustained before.
//!
//! After a stall, a fast disk with a steady load looks like a capped volume: both are busy, with slow syncs. Only the
//! throughput before the stall shows that the disk can write every byte twice.

/// The number of measurements that are compared. A volume's burst credit can raise the throughput of two.
const WINDOW_LEN: usize = 4;

/// Writing once must raise the throughput to this percentage to count as a gain.
pub(super) const GAIN_PERCENT: u128 = 130;

/// Throughputs are in record bytes per millisecond.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct ThroughputHistory {
    /// The latest throughputs, the newest last.
    window: [u128; WINDOW_LEN],
    /// The number of throughputs since `is_saturated` has changed.
    count: usize,
    is_saturated: bool,
    /// The highest throughput that all measurements of an unsaturated window have reached.
    sustained: Option<u128>,
}

impl ThroughputHistory {
    /// `is_saturated` is the state during the measurement. A busy disk does not show what it can sustain, because it may
    /// be falling behind.
    pub(super) fn record(&mut self, throughput: u128, is_saturated: bool, is_busy: bool) {
        if self.is_saturated != is_saturated {
            self.is_saturated = is_saturated;
            self.count = 0;
        }
        if is_busy && !is_saturated {
            return;
        }

        self.window.rotate_left(1);
        self.window[WINDOW_LEN - 1] = throughput;
        self.count = self.count.saturating_add(1);

        if !is_saturated && self.count >= WINDOW_LEN {
            self.sustained = self.sustained.max(self.window.into_iter().min());
        }
    }

    /// Whether the first window of a saturation has just ended without a gain. Later ones are not compared, because a
    /// lower throughput may then be a pause between bursts.
    pub(super) fn shows_no_gain(&self) -> bool {
        if !self.is_saturated || self.count != WINDOW_LEN {
            return false;
        }

        let mean = self.window.iter().sum::<u128>() / WINDOW_LEN as u128;
        self.sustained.is_some_and(|sustained| mean * 100 < sustained * GAIN_PERCENT)
    }
}
