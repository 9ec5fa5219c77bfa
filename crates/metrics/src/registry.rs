//! The registry of all series and their current values.
//!
//! The registry is passed around as a value; it is not a global. Instrumented code looks up a series once and keeps the
//! handle. A reader copies the handles under a short lock and works on the copies, so a slow reader does not block
//! writers.

mod read;

use std::{collections::BTreeMap, fmt, sync::Arc, time::Duration, vec};

use parking_lot::RwLock;

use crate::{
    definition::{Definition, MetricType},
    instrument::{Counter, Gauge, Histogram, Meter, MovingRates},
    snapshot::{self, Columns, Labels, Series, Snapshot},
    table,
};

/// A set of metric series. Clones share the same series.
#[derive(Clone)]
pub struct Registry {
    shared: Arc<RegistryInner>,
    /// See [`Self::summed_over`].
    summed_tag: Option<&'static str>,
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
    /// The tags that a series has had after its first label. Series are not ordered by them.
    later_tags: Vec<&'static str>,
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
        let registry = Self { shared: Arc::new(shared), summed_tag: None };
        registry.insert_or_replace(&table::DROPPED_SERIES, &[], Instrument::Counter(dropped));
        registry
    }

    /// Returns a view of the same series for reading with less detail: series that differ only in the label `tag` are
    /// read as one series without it. Values and rates are added, and histograms are merged. States and gauge tables are
    /// read unchanged.
    #[must_use]
    pub fn summed_over(&self, tag: &'static str) -> Self {
        Self { shared: self.shared.clone(), summed_tag: Some(tag) }
    }

    /// Returns the meter with these labels, creating it if necessary.
    pub fn meter(
        &self,
        definition: &'static Definition,
        labels: &[(&'static str, &str)],
    ) -> Arc<Meter> {
        // Shard the counter of a series without labels: it is a node-wide total that all threads update.
        let counter = if labels.is_empty() { Counter::hot } else { Counter::small };
        self.meter_with(definition, labels, counter)
    }

    pub(crate) fn meter_with(
        &self,
        definition: &'static Definition,
        labels: &[(&'static str, &str)],
        counter: fn() -> Counter,
    ) -> Arc<Meter> {
        assert_eq!(definition.shape, MetricType::Meter, "{} is not a meter", definition.name);
        let create = || Instrument::Meter(Arc::new(Meter::new(counter())));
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
        self.histogram_with(definition, labels, Histogram::default)
    }

    pub(crate) fn histogram_with(
        &self,
        definition: &'static Definition,
        labels: &[(&'static str, &str)],
        histogram: fn() -> Histogram,
    ) -> Arc<Histogram> {
        let has_valid_shape = matches!(definition.shape, MetricType::Histogram | MetricType::Timer);
        assert!(has_valid_shape, "{} is not a histogram", definition.name);
        let create = || Instrument::Histogram(Arc::new(histogram()));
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

    /// Registers gauges or counters for a changing set of objects, such as partitions. Whenever metrics are read, `read`
    /// is called and returns each object's labels and its value for each definition. `read` must not modify the registry.
    pub fn register_gauge_table(
        &self,
        definitions: &[&'static Definition],
        read: impl Fn() -> Columns + Send + Sync + 'static,
    ) {
        for definition in definitions {
            let has_valid_shape =
                matches!(definition.shape, MetricType::Gauge | MetricType::Counter);
            assert!(has_valid_shape, "{} is not a gauge or a counter", definition.name);
        }
        self.shared.lists.write().push(Arc::new(SeriesList {
            definitions: definitions.to_vec(),
            columns: Box::new(read),
        }));
    }

    /// Removes all series with this label, such as those of a deleted topic.
    pub fn remove_by_label(&self, tag: &str, value: &str) {
        let mut families = self.shared.families.write();
        for family in families.values_mut() {
            family.remove_by_label(tag, value);
        }
        families.retain(|_, family| !family.series.is_empty());
    }

    /// Reads all series, with families sorted by Prometheus name. `now` is measured from any fixed origin.
    pub fn read(&self, now: Duration) -> impl Iterator<Item = Series> + use<> {
        self.families(now).flatten()
    }

    /// Like [`read`](Self::read), but grouped by family.
    pub(crate) fn families(&self, now: Duration) -> vec::IntoIter<snapshot::Family> {
        self.selected_families(now, |_| true)
    }

    /// Like [`families`](Self::families), but may skip those that are not selected. Only gauges and tables are
    /// skipped, because the rates and windows of other types advance when they are read.
    pub(crate) fn selected_families(
        &self,
        now: Duration,
        is_selected: impl Fn(&Definition) -> bool,
    ) -> vec::IntoIter<snapshot::Family> {
        let is_read = |it: &Definition| it.shape != MetricType::Gauge || is_selected(it);
        let copied: Vec<FamilyCopy> = {
            let families = self.shared.families.read();
            let pairs = |family: &Family| {
                family.series.iter().map(|(labels, it)| (labels.clone(), it.clone())).collect()
            };
            let entries = families.iter().filter(|(_, family)| is_read(family.definition));
            entries.map(|(name, family)| (name.clone(), family.definition, pairs(family))).collect()
        };
        let mut snapshot = Snapshot::default();
        for (name, definition, series) in copied {
            snapshot.add(name, read::read_family(definition, series, self.summed_tag, now));
        }
        let lists = self.shared.lists.read().clone();
        for list in lists.iter().filter(|list| list.definitions.iter().any(|it| is_selected(it))) {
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
        let name = definition.prometheus_name();
        let labels = sorted_labels(definition, labels);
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
        let new = || Family { definition, series: BTreeMap::new(), later_tags: Vec::new() };
        let family = families.entry(name).or_insert_with(new);
        if self.shared.series_max <= family.series.len() && !family.series.contains_key(&labels) {
            self.shared.dropped.add(1);
            return;
        }
        for (tag, _) in labels.iter().skip(1) {
            if !family.later_tags.contains(tag) {
                family.later_tags.push(tag);
            }
        }
        let has_rates = definition.shape == MetricType::Timer || definition.rate.is_some();
        family
            .series
            .insert(labels, SeriesEntry { instrument, moving_rates: has_rates.then(Arc::default) });
    }
}

impl Family {
    /// Takes logarithmic time if `tag` is absent or first, as `topic` is in all families that grow with the topics.
    fn remove_by_label(&mut self, tag: &str, value: &str) {
        let is_label = |label: &(&str, Arc<str>)| label.0 == tag && &*label.1 == value;
        if self.later_tags.contains(&tag) {
            return self.series.retain(|labels, _| !labels.iter().any(is_label));
        }
        let Some(tag) = self.definition.tags.iter().find(|known| **known == tag) else { return };
        let candidates =
            self.series.range(vec![(*tag, Arc::from(value))]..).map(|(labels, _)| labels);
        let found: Vec<Labels> =
            candidates.take_while(|labels| labels.first().is_some_and(is_label)).cloned().collect();
        for labels in &found {
            self.series.remove(labels);
        }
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

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const TAGS: [&str; 4] = ["group", "topic", "partition", "unknown"];
    /// Some values are prefixes of others.
    const VALUES: [&str; 4] = ["", "a", "ab", "b"];

    proptest! {
        /// A series may lack any of its definition's tags, so every tag can be the first.
        #[test]
        fn remove_by_label_removes_exactly_the_series_with_it(
            all in prop::collection::vec(prop::array::uniform3(0..=VALUES.len()), 0..12),
            tag in prop::sample::select(&TAGS[..]),
            value in prop::sample::select(&VALUES[..]),
        ) {
            let (registry, expected) = (Registry::default(), Registry::default());
            for series in all {
                let pairs = TAGS.into_iter().zip(series);
                let labels: Vec<_> = pairs.filter_map(|(tag, at)| Some((tag, *VALUES.get(at)?))).collect();
                for definition in [&table::SHARE_LOCKS_EXPIRED, &table::BYTES_IN] {
                    let mut labels = labels.clone();
                    labels.retain(|(name, _)| definition.tags.contains(name));
                    registry.meter(definition, &labels);
                    if !labels.contains(&(tag, value)) {
                        expected.meter(definition, &labels);
                    }
                }
            }
            registry.remove_by_label(tag, value);
            let render = |registry| crate::render(registry, Duration::ZERO);
            prop_assert_eq!(render(&registry), render(&expected));
        }
    }
}
