//! Quantiles of the values that a histogram has recorded between two reads.

use std::sync::atomic::Ordering::Relaxed;

use super::{BUCKETS, Histogram, value_at_quantile};

/// Reads one histogram repeatedly. It does not affect what other readers see.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct IntervalReader {
    /// The bucket counts of both windows at the previous read.
    previous: [Vec<u64>; 2],
}

impl IntervalReader {
    /// Returns the quantiles of the values recorded since the previous call; `None` if there were none.
    pub fn read<const N: usize>(
        &mut self,
        histogram: &Histogram,
        quantiles: [f64; N],
    ) -> Option<[u64; N]> {
        let mut added = vec![0_u64; BUCKETS];
        for (window, previous) in self.previous.iter_mut().enumerate() {
            let mut current = vec![0_u64; BUCKETS];
            for buckets in histogram.used_shards().filter_map(|it| it.windows[window].get()) {
                for (sum, bucket) in current.iter_mut().zip(buckets) {
                    *sum += u64::from(bucket.load(Relaxed));
                }
            }
            // A count decreases only when another reader has cleared the window.
            if current.iter().zip(&*previous).any(|(now, before)| now < before) {
                previous.clear();
            }
            for (at, sum) in added.iter_mut().enumerate() {
                *sum += current[at] - previous.get(at).copied().unwrap_or(0);
            }
            *previous = current;
        }
        let has_values = added.iter().any(|count| *count > 0);
        has_values.then(|| quantiles.map(|quantile| value_at_quantile(&added, quantile)))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::super::WINDOW;
    use super::*;

    #[test]
    fn each_value_is_read_once_across_window_rotations() {
        let (histogram, mut reader) = (Histogram::default(), IntervalReader::default());
        histogram.read(Duration::ZERO);
        for round in 1..=5_u32 {
            let value = u64::from(round);
            (0..100).for_each(|_| histogram.record(value));
            assert_eq!(reader.read(&histogram, [0.0, 1.0]), Some([value, value]));
            assert_eq!(reader.read(&histogram, [0.5]), None);
            histogram.read(WINDOW * round);
        }
    }
}
