//! Converts series to MBean attributes, with the same names and values as in JMX.

use std::borrow::Cow;

use crate::definition::{Definition, Shape};
use crate::instrument::{Distribution, Rates};
use crate::snapshot::{Reading, Series};

/// The value of an MBean attribute.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Scalar {
    /// An integer.
    Whole(i64),
    /// A floating-point number.
    Real(f64),
    /// A string.
    Word(Cow<'static, str>),
}

impl Series {
    /// The MBean attributes of a series. Usually just one if each attribute of the MBean is a separate series.
    pub(crate) fn attributes(&self) -> Vec<(&'static str, Scalar)> {
        let definition = self.definition;
        let only = if definition.is_attribute { definition.name } else { "Value" };
        match &self.reading {
            Reading::Meter { count, rates } => {
                let mut all = vec![("Count", Scalar::Whole(count.cast_signed()))];
                all.extend(meter(rates, event_type(definition), "SECONDS"));
                all
            }
            Reading::Histogram(seen) => {
                let mut all = distribution(seen, definition.scale);
                if let Some(rates) = &self.rates {
                    all.extend(meter(rates, "calls", "SECONDS"));
                    all.push(("LatencyUnit", Scalar::Word("MILLISECONDS".into())));
                }
                all
            }
            Reading::Gauge(share) if definition.shape == Shape::Share => {
                let rates = Rates {
                    mean: *share,
                    one_minute: *share,
                    five_minutes: *share,
                    fifteen_minutes: *share,
                };
                meter(&rates, "percent", "NANOSECONDS")
            }
            Reading::Counter(value)
                if let (Some(name), Some(rates)) = (definition.rate, &self.rates) =>
            {
                vec![(only, number(*value)), (name, Scalar::Real(rates.one_minute))]
            }
            Reading::Counter(value) | Reading::Gauge(value) => vec![(only, number(*value))],
            Reading::State(word) => vec![(only, Scalar::Word(word.clone().into()))],
        }
    }
}

fn meter(rates: &Rates, event: &'static str, unit: &'static str) -> Vec<(&'static str, Scalar)> {
    let numbers = [rates.mean, rates.one_minute, rates.five_minutes, rates.fifteen_minutes];
    let mut all: Vec<_> = RATES.into_iter().zip(numbers.map(Scalar::Real)).collect();
    all.push(("EventType", Scalar::Word(event.into())));
    all.push(("RateUnit", Scalar::Word(unit.into())));
    all
}

const RATES: [&str; 4] = ["MeanRate", "OneMinuteRate", "FiveMinuteRate", "FifteenMinuteRate"];
const PERCENTILES: [&str; 6] = [
    "50thPercentile",
    "75thPercentile",
    "95thPercentile",
    "98thPercentile",
    "99thPercentile",
    "999thPercentile",
];

fn distribution(seen: &Distribution, scale: f64) -> Vec<(&'static str, Scalar)> {
    // Round, because scale factors such as 0.001 introduce floating-point noise.
    let shown = |value: f64| Scalar::Real((value * scale * 1e6).round() / 1e6);
    let mean = if seen.count == 0 { 0.0 } else { seen.sum as f64 / seen.count as f64 };
    let mut all = vec![
        ("Count", Scalar::Whole(seen.count.cast_signed())),
        ("Min", shown(seen.min as f64)),
        ("Max", shown(seen.max as f64)),
        ("Mean", shown(mean)),
        ("StdDev", shown(seen.deviation)),
    ];
    all.extend(PERCENTILES.into_iter().zip(seen.quantiles.map(|value| shown(value as f64))));
    all
}

/// Represents integral values as integers, as Java shows them.
fn number(value: f64) -> Scalar {
    if value.fract() == 0.0 && value.abs() < 2_f64.powi(53) {
        return Scalar::Whole(value as i64);
    }
    Scalar::Real(value)
}

/// The `EventType` attribute of Kafka's meters.
fn event_type(definition: &Definition) -> &'static str {
    let name = definition.name;
    let known = [
        ("Bytes", "bytes"),
        ("Messages", "messages"),
        ("IsrShrinks", "shrinks"),
        ("IsrExpands", "expands"),
        ("FailedIsrUpdates", "failedUpdates"),
        ("Election", "elections"),
        ("Evictions", "evictions"),
        ("Failure", "failures"),
    ];
    let found = known.iter().find(|(part, _)| name.contains(part));
    found.map_or("requests", |(_, event)| event)
}
