//! The measurements of `cargo xtask bench compare`, and whether Ottla did better or worse in each.

use serde::{Deserialize, Serialize};

use super::contestant::OTTLA;

/// All rows, in the order in which they were first measured.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Results(Vec<Row>);

/// One metric of one scenario.
#[derive(Serialize, Deserialize)]
pub(super) struct Row {
    pub(super) suite: String,
    pub(super) scenario: String,
    /// Name and unit. Higher is better if it ends in `/s`; otherwise lower is better.
    pub(super) metric: String,
    /// Each contestant's value in each round; `None` for a failed run.
    pub(super) contestants: Vec<(String, Vec<Option<f64>>)>,
}

/// The values of one contestant over the rounds.
#[derive(Clone, Copy)]
pub(super) struct SampleSummary {
    pub(super) min: f64,
    pub(super) median: f64,
    pub(super) max: f64,
}

/// Ottla's result relative to another contestant's, with the ratio of the medians.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Verdict {
    Better(f64),
    /// The two contestants' min-max ranges overlap.
    Tie,
    Worse(f64),
}

impl Results {
    /// Adds the value of one round.
    pub(super) fn add(&mut self, key: [&str; 3], contestant: &str, value: Option<f64>) {
        let value = value.filter(|value| value.is_finite()).map(round);
        let shown = value.map_or_else(|| "failed".to_owned(), |value| value.to_string());
        eprintln!("{}: {contestant} {shown}", key.join(": "));
        let found = self.0.iter().position(|row| [&*row.suite, &row.scenario, &row.metric] == key);
        let index = found.unwrap_or_else(|| {
            let [suite, scenario, metric] = key.map(str::to_owned);
            self.0.push(Row { suite, scenario, metric, contestants: Vec::new() });
            self.0.len() - 1
        });
        let contestants = &mut self.0[index].contestants;
        match contestants.iter_mut().find(|(name, _)| name == contestant) {
            Some((_, values)) => values.push(value),
            None => contestants.push((contestant.to_owned(), vec![value])),
        }
    }

    /// A Markdown table with the median and range of each contestant, and no verdicts.
    pub(super) fn format_plain_table(&self) -> String {
        let mut table = "| scenario | metric | results |\n|---|---|---|\n".to_owned();

        for row in self.suites().flatten() {
            let cells = row.contestants.iter().filter_map(|(name, _)| {
                let spread = row.spread(name)?;
                Some(format!("{name}: {} ({}–{})", spread.median, spread.min, spread.max))
            });
            let cells = Vec::from_iter(cells).join("; ");
            table += &format!("| {} | {} | {cells} |\n", row.scenario, row.metric);
        }
        table
    }

    /// The rows of each suite; no slice is empty.
    pub(super) fn suites(&self) -> impl Iterator<Item = &[Row]> {
        self.0.chunk_by(|row, next| row.suite == next.suite)
    }
}

impl Row {
    pub(super) fn is_higher_better(&self) -> bool {
        self.metric.ends_with("/s")
    }

    fn values(&self, contestant: &str) -> impl Iterator<Item = Option<f64>> {
        let found = self.contestants.iter().find(|(name, _)| name == contestant);
        found.into_iter().flat_map(|(_, values)| values.iter().copied())
    }

    pub(super) fn failure_count(&self, contestant: &str) -> usize {
        self.values(contestant).filter(Option::is_none).count()
    }

    pub(super) fn spread(&self, contestant: &str) -> Option<SampleSummary> {
        SampleSummary::of(self.values(contestant).flatten())
    }

    /// Returns `None` unless both contestants were measured, and all their runs succeeded.
    pub(super) fn verdict(&self, other: &str) -> Option<Verdict> {
        if 0 < self.failure_count(OTTLA) + self.failure_count(other) {
            return None;
        }
        let (ottla, other) = (self.spread(OTTLA)?, self.spread(other)?);
        let ratio = ottla.median.max(other.median) / ottla.median.min(other.median);
        Some(if ottla.min <= other.max && other.min <= ottla.max {
            Verdict::Tie
        } else if (other.median < ottla.median) == self.is_higher_better() {
            Verdict::Better(ratio)
        } else {
            Verdict::Worse(ratio)
        })
    }
}

impl SampleSummary {
    /// Returns `None` if there are no values.
    pub(super) fn of(values: impl Iterator<Item = f64>) -> Option<Self> {
        let mut sorted: Vec<f64> = values.collect();
        sorted.sort_by(f64::total_cmp);
        let (min, max) = (*sorted.first()?, *sorted.last()?);
        let median = sorted[sorted.len() / 2].midpoint(sorted[(sorted.len() - 1) / 2]);
        Some(Self { min, median: round(median), max })
    }
}

impl std::fmt::Display for Verdict {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let (ratio, word) = match *self {
            Self::Better(ratio) => (ratio, "better"),
            Self::Tie => return f.write_str("tie"),
            Self::Worse(ratio) => (ratio, "worse"),
        };
        // The ratio is infinite if one median was too small to measure and is 0.
        if ratio.is_finite() {
            write!(f, "{ratio:.*}× ", usize::from(ratio < 10.0))?;
        }
        f.write_str(word)
    }
}

/// Rounds to three significant digits.
pub(super) fn round(value: f64) -> f64 {
    format!("{value:.2e}").parse().unwrap_or(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(metric: &str, ottla: &[Option<f64>], other: &[Option<f64>]) -> Row {
        let mut results = Results::default();
        for (name, values) in [(OTTLA, ottla), ("other", other)] {
            values.iter().for_each(|value| results.add(["suite", "load", metric], name, *value));
        }
        assert_eq!(results.0.len(), 1);
        results.0.remove(0)
    }

    #[test]
    fn overlapping_ranges_are_a_tie() {
        let ottla = [Some(1.0), Some(2.0), Some(7.0)];
        for other in [[Some(7.0), Some(9.0)], [Some(0.5), Some(1.0)], [Some(3.0), Some(4.0)]] {
            assert_eq!(row("p99, ms", &ottla, &other).verdict("other"), Some(Verdict::Tie));
        }
    }

    #[test]
    fn direction_depends_on_the_unit() {
        let (low, high) = ([Some(1.0), Some(3.0)], [Some(8.0)]);
        assert_eq!(row("CPU, s/GB", &low, &high).verdict("other"), Some(Verdict::Better(4.0)));
        assert_eq!(row("CPU, s/GB", &high, &low).verdict("other"), Some(Verdict::Worse(4.0)));
        assert_eq!(row("MB/s", &low, &high).verdict("other"), Some(Verdict::Worse(4.0)));
        assert_eq!(row("MB/s", &high, &low).verdict("other"), Some(Verdict::Better(4.0)));
    }

    #[test]
    fn failed_runs_are_counted_and_give_no_verdict() {
        let row = row("MB/s", &[Some(1.0), None], &[None, Some(9.0), Some(f64::INFINITY)]);
        assert_eq!((row.failure_count(OTTLA), row.failure_count("other")), (1, 2));
        assert_eq!(row.verdict("other"), None);
    }
}
