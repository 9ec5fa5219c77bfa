//! The registry of all series and their current values.
//!
//! The registry is passed around as a value; it is not a global. Instrumented code looks up a series once and keeps the
//! handle. A reader copies the handles under a short lock and works on the copies, so a slow reader does not block
//! writers.

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration, vec};

use parking_lot::RwLock;

use crate::{
    definition::{Definition, MetricType},
    instrument::{Counter, Gauge, Histogram, Meter, MovingRates},
    snapshot::{self, Columns, Labels, Reading, Series, Snapshot},
    table,
};

/// A set of metric series. Clones share the same series.
#[derive(Clone)]
pub struct Registry {
    shared: Arc<RegistryInner>,
}

struct RegistryInner {
    families: RwLock<BTreeMap<String, Family>>,
    lists: RwLock<Vec<Arc<SeriesList>>>,
    series_max: usize,
    dropped: Arc<Counter>,
}

struct Family {
    definition: &'static Definition,
    series: BTreeMap<Labels, SeriesEntry>,
}

#[derive(Clone)]
struct SeriesEntry {
    instrument: Instrument,
    /// Set for definitions that report a rate in addition to the instrument's value.
    moving_rates: Option<Arc<MovingRates>>,
}

/// Series that are computed when metrics are read.
struct SeriesList {
    definitions: Vec<&'static Definition>,
    columns: Box<dyn Fn() -> Columns + Send + Sync>,
}

/// A family's name, definition and series.
type FamilyCopy = (String, &'static Definition, Vec<(Labels, SeriesEntry)>);

#[derive(Clone)]
enum Instrument {
    Meter(Arc<Meter>),
    Counter(Arc<Counter>),
    Gauge(Arc<Gauge>),
    Histogram(Arc<Histogram>),
    Computed(Arc<dyn Fn() -> f64 + Send + Sync>),
    State(Arc<dyn Fn() -> String + Send + Sync>),
}

impl fmt::Debug for Registry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let families = self.shared.families.read();
        let series: usize = families.values().map(|family| family.series.len()).sum();
        write!(f, "Registry {{ families: {}, series: {series} }}", families.len())
    }
}

impl Default for Registry {
    /// Creates a registry with at most 20,000 series per family.
    fn default() -> Self {
        Self::new(20_000)
    }
}

impl Registry {
    /// Creates a registry with at most `series_max` series per family. Series over the limit still accept values but
    /// are not exported; `ottla_metrics_dropped_series_total` counts them.
    pub fn new(series_max: usize) -> Self {
        let dropped = Arc::new(Counter::small());
        let shared = RegistryInner {
            families: RwLock::default(),
            lists: RwLock::default(),
            series_max,
            dropped: dropped.clone(),
        };
        let registry = Self { shared: Arc::new(shared) };
        registry.insert_or_replace(&table::DROPPED_SERIES, &[], Instrument::Counter(dropped));
        registry
    }

    /// Returns the meter with these labels, creating it if necessary.
    pub fn meter(
        &self,
        definition: &'static Definition,
        labels: &[(&'static str, &str)],
    ) -> Arc<Meter> {
        assert_eq!(definition.shape, MetricType::Meter, "{} is not a meter", definition.name);
        let create = || {
            // Shard the counter of a series without labels: it is a node-wide total that all threads update.
            let count = if labels.is_empty() { Counter::hot() } else { Counter::small() };
            Instrument::Meter(Arc::new(Meter::new(count)))
        };
        match self.get_or_insert(definition, labels, create) {
            Instrument::Meter(meter) => meter,
            _ => unreachable!("a meter family contains only meters"),
        }
    }

    /// Returns the counter with these labels, creating it if necessary.
    pub fn counter(
        &self,
        definition: &'static Definition,
        labels: &[(&'static str, &str)],
    ) -> Arc<Counter> {
        assert_eq!(definition.shape, MetricType::Counter, "{} is not a counter", definition.name);
        let create = || Instrument::Counter(Arc::new(Counter::small()));
        match self.get_or_insert(definition, labels, create) {
            Instrument::Counter(counter) => counter,
            // A computed series already has these labels, so return a counter that is not exported.
            _ => Arc::new(Counter::small()),
        }
    }

    /// Returns the gauge with these labels, creating it if necessary.
    pub fn gauge(
        &self,
        definition: &'static Definition,
        labels: &[(&'static str, &str)],
    ) -> Arc<Gauge> {
        assert_eq!(definition.shape, MetricType::Gauge, "{} is not a gauge", definition.name);
        let create = || Instrument::Gauge(Arc::new(Gauge::default()));
        match self.get_or_insert(definition, labels, create) {
            Instrument::Gauge(gauge) => gauge,
            // A computed series already has these labels, so return a gauge that is not exported.
            _ => Arc::new(Gauge::default()),
        }
    }

    /// Returns the histogram with these labels, creating it if necessary.
    pub fn histogram(
        &self,
        definition: &'static Definition,
        labels: &[(&'static str, &str)],
    ) -> Arc<Histogram> {
        let has_valid_shape = matches!(definition.shape, MetricType::Histogram | MetricType::Timer);
        assert!(has_valid_shape, "{} is not a histogram", definition.name);
        let create = || Instrument::Histogram(Arc::new(Histogram::default()));
        match self.get_or_insert(definition, labels, create) {
            Instrument::Histogram(histogram) => histogram,
            _ => unreachable!("a histogram family contains only histograms"),
        }
    }

    /// Registers a gauge or counter that is computed when metrics are read, replacing any series with the same labels.
    /// `compute` must not modify the registry.
    pub fn register_computed(
        &self,
        definition: &'static Definition,
        labels: &[(&'static str, &str)],
        compute: impl Fn() -> f64 + Send + Sync + 'static,
    ) {
        let has_valid_shape =
            matches!(definition.shape, MetricType::Gauge | MetricType::Share | MetricType::Counter);
        assert!(has_valid_shape, "{} is not a gauge or a counter", definition.name);
        self.insert_or_replace(definition, labels, Instrument::Computed(Arc::new(compute)));
    }

    /// Deprecated alias of [`Self::register_computed`].
    #[deprecated(since = "0.1.2", note = "renamed to `register_computed`")]
    pub fn computed(
        &self,
        definition: &'static Definition,
        labels: &[(&'static str, &str)],
        compute: impl Fn() -> f64 + Send + Sync + 'static,
    ) {
        self.register_computed(definition, labels, compute)
    }

    /// Registers a state that is computed when metrics are read, replacing any series with the same labels. `compute`
    /// must not modify the registry.
    pub fn register_state(
        &self,
        definition: &'static Definition,
        labels: &[(&'static str, &str)],
        compute: impl Fn() -> String + Send + Sync + 'static,
    ) {
        assert_eq!(definition.shape, MetricType::State, "{} is not a state", definition.name);
        self.insert_or_replace(definition, labels, Instrument::State(Arc::new(compute)));
    }

    /// Deprecated alias of [`Self::register_state`].
    #[deprecated(since = "0.1.2", note = "renamed to `register_state`")]
    pub fn state(
        &self,
        definition: &'static Definition,
        labels: &[(&'static str, &str)],
        compute: impl Fn() -> String + Send + Sync + 'static,
    ) {
        self.register_state(definition, labels, compute)
    }

    /// Registers gauges for a changing set of objects, such as partitions. Whenever metrics are read, `read` is called
    /// and returns each object's labels and its value for each definition. `read` must not modify the registry.
    pub fn register_gauge_table(
        &self,
        definitions: &[&'static Definition],
        read: impl Fn() -> Columns + Send + Sync + 'static,
    ) {
        for definition in definitions {
            assert_eq!(definition.shape, MetricType::Gauge, "{} is not a gauge", definition.name);
        }
        self.shared.lists.write().push(Arc::new(SeriesList {
            definitions: definitions.to_vec(),
            columns: Box::new(read),
        }));
    }

    /// Deprecated alias of [`Self::register_gauge_table`].
    #[deprecated(since = "0.1.2", note = "renamed to `register_gauge_table`")]
    pub fn listed(
        &self,
        definitions: &[&'static Definition],
        read: impl Fn() -> Columns + Send + Sync + 'static,
    ) {
        self.register_gauge_table(definitions, read)
    }

    /// Removes all series with this label, such as those of a deleted topic.
    pub fn remove_by_label(&self, tag: &str, value: &str) {
        let has_label = |labels: &Labels| {
            labels.iter().any(|(other, text)| *other == tag && text.as_ref() == value)
        };
        let mut families = self.shared.families.write();
        for family in families.values_mut() {
            family.series.retain(|labels, _| !has_label(labels));
        }
        families.retain(|_, family| !family.series.is_empty());
    }

    /// Deprecated alias of [`Self::remove_by_label`].
    #[deprecated(since = "0.1.2", note = "renamed to `remove_by_label`")]
    pub fn remove(&self, tag: &str, value: &str) {
        self.remove_by_label(tag, value)
    }

    /// Reads all series, with families sorted by Prometheus name. `now` is measured from any fixed origin.
    pub fn read(&self, now: Duration) -> impl Iterator<Item = Series> + use<> {
        self.families(now).flatten()
    }

    /// Like [`read`](Self::read), but grouped by family.
    pub(crate) fn families(&self, now: Duration) -> vec::IntoIter<snapshot::Family> {
        let copied: Vec<FamilyCopy> = {
            let families = self.shared.families.read();
            let pairs = |family: &Family| {
                family.series.iter().map(|(labels, it)| (labels.clone(), it.clone())).collect()
            };
            let entries = families.iter();
            entries.map(|(name, family)| (name.clone(), family.definition, pairs(family))).collect()
        };
        let mut snapshot = Snapshot::default();
        for (name, definition, series) in copied {
            let read =
                |(labels, SeriesEntry { instrument, moving_rates }): (Labels, SeriesEntry)| {
                    let reading = read_instrument(definition, &instrument, now);
                    let count = match &reading {
                        Reading::Counter(value) => *value as u64,
                        Reading::Histogram(distribution) => distribution.count,
                        _ => 0,
                    };
                    let rates = moving_rates
                        .map(|moving_rates| Box::new(moving_rates.rates_at(now, count)));
                    Series::new(definition, labels, reading, rates)
                };
            snapshot.add(name, series.into_iter().map(read).collect());
        }
        let lists = self.shared.lists.read().clone();
        for list in lists {
            snapshot.add_columns(&list.definitions, (list.columns)());
        }
        snapshot.into_families()
    }

    fn get_or_insert(
        &self,
        definition: &'static Definition,
        labels: &[(&'static str, &str)],
        make: impl FnOnce() -> Instrument,
    ) -> Instrument {
        let name = definition.prometheus_name();
        let labels = sorted_labels(definition, labels);
        let found = |families: &BTreeMap<String, Family>| {
            let slot = families.get(&name).and_then(|family| family.series.get(&labels));
            slot.map(|slot| slot.instrument.clone())
        };
        if let Some(instrument) = found(&self.shared.families.read()) {
            return instrument;
        }
        let mut families = self.shared.families.write();
        if let Some(instrument) = found(&families) {
            return instrument;
        }
        let instrument = make();
        self.insert_locked(&mut families, definition, name, labels, instrument.clone());
        instrument
    }

    fn insert_or_replace(
        &self,
        definition: &'static Definition,
        labels: &[(&'static str, &str)],
        instrument: Instrument,
    ) {
        let (name, labels) = (definition.prometheus_name(), sorted_labels(definition, labels));
        let mut families = self.shared.families.write();
        self.insert_locked(&mut families, definition, name, labels, instrument);
    }

    fn insert_locked(
        &self,
        families: &mut BTreeMap<String, Family>,
        definition: &'static Definition,
        name: String,
        labels: Labels,
        instrument: Instrument,
    ) {
        let new = || Family { definition, series: BTreeMap::new() };
        let family = families.entry(name).or_insert_with(new);
        if self.shared.series_max <= family.series.len() && !family.series.contains_key(&labels) {
            self.shared.dropped.add(1);
            return;
        }
        let has_rates = definition.shape == MetricType::Timer || definition.rate.is_some();
        family
            .series
            .insert(labels, SeriesEntry { instrument, moving_rates: has_rates.then(Arc::default) });
    }
}

/// Copies the labels in the definition's order, so that the caller's order cannot create duplicate series.
fn sorted_labels(definition: &Definition, labels: &[(&'static str, &str)]) -> Labels {
    for (tag, _) in labels {
        let known = definition.tags.contains(tag);
        assert!(known, "{} has no tag {tag}", definition.name);
    }
    let mut sorted_labels: Labels =
        labels.iter().map(|(tag, value)| (*tag, Arc::from(*value))).collect();
    sorted_labels.sort_by_key(|(tag, _)| definition.tags.iter().position(|known| known == tag));
    sorted_labels
}

fn read_instrument(definition: &Definition, instrument: &Instrument, now: Duration) -> Reading {
    match instrument {
        Instrument::Meter(meter) => {
            let rates = Box::new(meter.rates(now));
            Reading::Meter { count: meter.count(), rates }
        }
        Instrument::Counter(counter) => Reading::Counter(counter.get() as f64 * definition.scale),
        Instrument::Gauge(gauge) => Reading::Gauge(gauge.get() as f64 * definition.scale),
        Instrument::Histogram(histogram) => Reading::Histogram(Box::new(histogram.read(now))),
        Instrument::Computed(compute) if definition.shape == MetricType::Counter => {
            Reading::Counter(compute() * definition.scale)
        }
        Instrument::Computed(compute) => Reading::Gauge(compute() * definition.scale),
        Instrument::State(compute_state) => Reading::State(compute_state()),
    }
}
