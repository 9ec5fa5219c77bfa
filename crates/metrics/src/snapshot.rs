//! A snapshot of the registry.
//!
//! Many series are gauges for the same objects, such as partitions. They are stored as tables and converted to series
//! only when they are read.

use std::{
    cmp::Ordering,
    collections::BTreeMap,
    fmt::{Display, Write},
    ops::Range,
    sync::{Arc, OnceLock},
    vec,
};

use crate::{
    definition::{Definition, MetricType},
    instrument::{Distribution, Rates},
    text,
};

/// One object's labels and its value for each metric definition. NaN values are omitted from the output.
pub type Row = (Labels, Vec<f64>);

/// The label names and values of a series, in the order of the definition's tags. The `pairs` method of a
/// [`label`](crate::label) set returns them in this order.
pub type Labels = Vec<(&'static str, Arc<str>)>;

/// The value of a series in the snapshot.
#[derive(Clone, Debug, PartialEq)]
pub enum Reading {
    /// A meter's count and rates.
    Meter {
        /// Total number of events.
        count: u64,
        /// Events per second.
        rates: Box<Rates>,
    },
    /// A counter's value.
    Counter(f64),
    /// A gauge's value.
    Gauge(f64),
    /// A histogram's distribution, before scaling.
    Histogram(Box<Distribution>),
    /// A state's value.
    State(String),
}

/// A series in a snapshot.
#[derive(Clone, Debug)]
pub struct Series {
    /// The definition of the series' family.
    pub definition: &'static Definition,
    labels: LabelStorage,
    /// The value of the series.
    pub reading: Reading,
    /// Events per second, for counters and timers that report rates.
    pub rates: Option<Box<Rates>>,
}

#[derive(Clone, Debug)]
enum LabelStorage {
    Owned(Labels),
    /// A table shared with other series, and the index of this series' row in it.
    Row(Arc<LabelTable>, usize),
}

impl Series {
    pub(crate) fn new(
        definition: &'static Definition,
        labels: Labels,
        reading: Reading,
        rates: Option<Box<Rates>>,
    ) -> Self {
        Self { definition, labels: LabelStorage::Owned(labels), reading, rates }
    }

    /// The Kafka object name of this series.
    pub fn object_name(&self) -> String {
        self.definition.object_name(&self.labels().collect::<Vec<_>>())
    }

    /// The label names and values, in the order of the definition's tags.
    pub fn labels(&self) -> impl Iterator<Item = (&str, &str)> {
        let count = match &self.labels {
            LabelStorage::Owned(labels) => labels.len(),
            LabelStorage::Row(table, row) => table.cell_range(*row).len(),
        };
        (0..count).map(|at| match &self.labels {
            LabelStorage::Owned(labels) => (labels[at].0, &*labels[at].1),
            LabelStorage::Row(table, row) => table.cell(table.cell_range(*row).start + at),
        })
    }
}

/// Families, keyed by Prometheus name.
#[derive(Default)]
pub(crate) struct Snapshot {
    families: BTreeMap<String, Family>,
}

/// An iterator over the remaining series of a family.
#[derive(Debug)]
pub(crate) enum Family {
    Series(vec::IntoIter<Series>),
    Column(Column),
}

/// A cursor over one definition's values: `at` is the column index, and `next` is the next row to read.
#[derive(Debug)]
pub(crate) struct Column {
    pub(crate) definition: &'static Definition,
    columns: Arc<Columns>,
    at: usize,
    next: usize,
}

/// The labels of many objects, one row each. Several [`Columns`] for the same objects can share a table.
#[derive(Debug, Default)]
pub struct LabelTable {
    /// Values of all labels, concatenated.
    values: String,
    /// Each label's name, and the position in `values` where its value ends.
    cells: Vec<(&'static str, usize)>,
    /// For each row, the index in `cells` where its labels end.
    rows: Vec<usize>,
    /// Cache of all rows rendered as `{name="value",...}` and concatenated, and the position where each row ends.
    texts: OnceLock<(String, Vec<usize>)>,
}

/// Values of many objects for several definitions, stored by column for fast reading.
#[derive(Debug, Default)]
pub struct Columns {
    labels: Arc<LabelTable>,
    values: Vec<f64>,
}

impl LabelTable {
    /// Adds a row. Rows are rendered in insertion order.
    pub fn push(&mut self, labels: &[(&'static str, &dyn Display)]) {
        for (tag, value) in labels {
            // Writing to a String cannot fail.
            let _ = write!(self.values, "{value}");
            self.cells.push((tag, self.values.len()));
        }
        self.rows.push(self.cells.len());
        self.texts.take();
    }

    fn cell_range(&self, row: usize) -> Range<usize> {
        row.checked_sub(1).map_or(0, |last| self.rows[last])..self.rows[row]
    }

    fn cell(&self, at: usize) -> (&str, &str) {
        let start = at.checked_sub(1).map_or(0, |last| self.cells[last].1);
        let (tag, end) = self.cells[at];
        (tag, &self.values[start..end])
    }

    fn row_text(&self, row: usize) -> &str {
        let (text, ends) = self.texts.get_or_init(|| self.render_rows());
        let start = row.checked_sub(1).map_or(0, |last| ends[last]);
        &text[start..ends[row]]
    }

    fn render_rows(&self) -> (String, Vec<usize>) {
        let mut all = String::with_capacity(self.values.len() * 4);
        let render_row = |row| {
            text::write_labels(&mut all, self.cell_range(row).map(|at| self.cell(at)));
            all.len()
        };
        let ends = (0..self.rows.len()).map(render_row).collect();
        (all, ends)
    }
}

impl Columns {
    /// Creates columns. `values` holds the first definition's value for every row, then the second definition's, and so
    /// on. NaN values are omitted from the output.
    ///
    /// # Panics
    /// Panics if the number of values is not a multiple of the number of rows.
    pub fn new(labels: Arc<LabelTable>, values: Vec<f64>) -> Self {
        let rows = labels.rows.len();
        assert!(values.len().is_multiple_of(rows.max(1)), "all columns must have the same length");
        Self { labels, values }
    }
}

impl FromIterator<Row> for Columns {
    /// Sorts the rows by their labels.
    fn from_iter<I: IntoIterator<Item = Row>>(rows: I) -> Self {
        let mut rows: Vec<Row> = rows.into_iter().collect();
        rows.sort_by(|(one, _), (other, _)| compare_labels(label_pairs(one), label_pairs(other)));
        let columns = rows.first().map_or(0, |(_, values)| values.len());
        let mut values = Vec::with_capacity(columns * rows.len());
        for at in 0..columns {
            values.extend(rows.iter().map(|(_, values)| values[at]));
        }
        let mut table = LabelTable::default();
        for (labels, _) in &rows {
            let displayed = labels.iter().map(|(tag, value)| (*tag, value as &dyn Display));
            table.push(&displayed.collect::<Vec<_>>());
        }
        Self::new(Arc::new(table), values)
    }
}

impl Snapshot {
    pub(crate) fn add(&mut self, name: String, mut series: Vec<Series>) {
        sort(&mut series);
        self.merge_family(name, Family::Series(series.into_iter()));
    }

    pub(crate) fn add_columns(&mut self, definitions: &[&'static Definition], columns: Columns) {
        let columns = Arc::new(columns);
        for (at, definition) in definitions.iter().enumerate() {
            let column = Column { definition, columns: columns.clone(), at, next: 0 };
            // Families without series are left out.
            if column.peek().is_some() {
                self.merge_family(definition.prometheus_name(), Family::Column(column));
            }
        }
    }

    fn merge_family(&mut self, name: String, added: Family) {
        let family = match self.families.remove(&name) {
            None => added,
            Some(existing) => {
                let mut merged: Vec<Series> = existing.chain(added).collect();
                sort(&mut merged);
                Family::Series(merged.into_iter())
            }
        };
        self.families.insert(name, family);
    }

    /// The families, sorted by name.
    pub(crate) fn into_families(self) -> vec::IntoIter<Family> {
        self.families.into_values().collect::<Vec<_>>().into_iter()
    }
}

impl Column {
    /// The next value, with its labels in Prometheus syntax.
    pub(crate) fn next_labels_and_value(&mut self) -> Option<(&str, f64)> {
        let (at, value) = self.advance()?;
        Some((self.columns.labels.row_text(at), value))
    }

    fn advance(&mut self) -> Option<(usize, f64)> {
        let found = self.peek()?;
        self.next = found.0 + 1;
        Some(found)
    }

    /// The row index and scaled value of the next row that is not NaN.
    fn peek(&self) -> Option<(usize, f64)> {
        let rows = self.columns.labels.rows.len();
        let mut remaining = self.next..rows;
        let values = self.columns.values.get(self.at * rows..)?;
        let at = remaining.find(|at| !values[*at].is_nan())?;
        Some((at, values[at] * self.definition.scale))
    }
}

impl Iterator for Family {
    type Item = Series;

    fn next(&mut self) -> Option<Series> {
        match self {
            Self::Series(series) => series.next(),
            Self::Column(column) => {
                let (at, value) = column.advance()?;
                let reading = match column.definition.shape {
                    MetricType::Counter => Reading::Counter(value),
                    _ => Reading::Gauge(value),
                };
                let labels = LabelStorage::Row(column.columns.labels.clone(), at);
                Some(Series { definition: column.definition, labels, reading, rates: None })
            }
        }
    }
}

fn sort(family: &mut [Series]) {
    family.sort_by(|one, other| compare_labels(one.labels(), other.labels()));
}

fn label_pairs(labels: &Labels) -> impl Iterator<Item = (&str, &str)> {
    labels.iter().map(|(tag, value)| (*tag, value.as_ref()))
}

/// Compares label values. Numbers come first and are compared numerically, so that partition 10 sorts after partition 9.
fn compare_labels<'a, 'b>(
    one: impl Iterator<Item = (&'a str, &'a str)>,
    mut other: impl Iterator<Item = (&'b str, &'b str)>,
) -> Ordering {
    // Comparing a number with other text as text would not be a total order: 9 < 10 < 1a < 9.
    let number = |text: &str| text.parse::<u64>().map_err(drop);
    for (_, one) in one {
        let Some((_, other)) = other.next() else { return Ordering::Greater };
        if one != other {
            return (number(one), one).cmp(&(number(other), other));
        }
    }
    if other.next().is_some() { Ordering::Less } else { Ordering::Equal }
}
