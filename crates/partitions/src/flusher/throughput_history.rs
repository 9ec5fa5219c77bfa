//! Compares a disk's throughput while it counts as [saturated](super::saturation) with what it has sustained otherwise.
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
    /// The latest measurements, which were all saturated or all not. Only the last `len` are valid.
    window: [u128; WINDOW_LEN],
    len: usize,
    is_saturated: bool,
    /// The highest throughput that all measurements of an unsaturated window have reached.
    sustained: Option<u128>,
}

impl ThroughputHistory {
    /// `is_saturated` is the state during the measurement.
    pub(super) fn record(&mut self, throughput: u128, is_saturated: bool) {
        if self.is_saturated != is_saturated {
            self.is_saturated = is_saturated;
            self.len = 0;
        }

        self.window.rotate_left(1);
        self.window[WINDOW_LEN - 1] = throughput;
        self.len = WINDOW_LEN.min(self.len + 1);

        if !is_saturated && self.len == WINDOW_LEN {
            self.sustained = self.sustained.max(self.window.into_iter().min());
        }
    }

    /// Whether a saturated window has gained nothing. False while either throughput is unknown.
    pub(super) fn shows_no_gain(&self) -> bool {
        if !self.is_saturated || self.len < WINDOW_LEN {
            return false;
        }

        let mean = self.window.iter().sum::<u128>() / WINDOW_LEN as u128;
        self.sustained.is_some_and(|sustained| mean * 100 < sustained * GAIN_PERCENT)
    }
}
