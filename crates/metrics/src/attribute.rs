//! Converts series to MBean attributes, with the same names and values as in JMX.

use std::borrow::Cow;

use crate::definition::{Definition, MetricType};
use crate::instrument::{Distribution, Rates};
use crate::snapshot::{Reading, Series};

/// The value of an MBean attribute.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum AttributeValue {
    Integer(i64),
    Float(f64),
    Text(Cow<'static, str>),
}

impl Series {
    /// The MBean attributes of this series. A gauge has one, named `Value` unless its definition sets `is_attribute`.
    pub(crate) fn attributes(&self) -> Vec<(&'static str, AttributeValue)> {
        let definition = self.definition;
        let attribute_name = if definition.is_attribute { definition.name } else { "Value" };

        match &self.reading {
            Reading::Meter { count, rates } => {
                let mut all = vec![("Count", AttributeValue::Integer(count.cast_signed()))];
                all.extend(meter_attributes(rates, event_type(definition), "SECONDS"));
                all
            }
            Reading::Histogram(snapshot) => {
                let mut all = histogram_attributes(snapshot, definition.scale);
                if let Some(rates) = &self.rates {
                    all.extend(meter_attributes(rates, "calls", "SECONDS"));
                    all.push(("LatencyUnit", AttributeValue::Text("MILLISECONDS".into())));
                }
                all
            }
            Reading::Gauge(ratio) if definition.shape == MetricType::Share => {
                let rates = Rates {
                    mean: *ratio,
                    one_minute: *ratio,
                    five_minutes: *ratio,
                    fifteen_minutes: *ratio,
                };
                meter_attributes(&rates, "percent", "NANOSECONDS")
            }
            Reading::Counter(value)
                if let (Some(name), Some(rates)) = (definition.rate, &self.rates) =>
            {
                vec![
                    (attribute_name, to_numeric_scalar(*value)),
                    (name, AttributeValue::Float(rates.one_minute)),
                ]
            }
            Reading::Counter(value) | Reading::Gauge(value) => {
                vec![(attribute_name, to_numeric_scalar(*value))]
            }
            Reading::State(state) => {
                vec![(attribute_name, AttributeValue::Text(state.clone().into()))]
            }
        }
    }
}

fn meter_attributes(
    rates: &Rates,
    event: &'static str,
    unit: &'static str,
) -> Vec<(&'static str, AttributeValue)> {
    let numbers = [rates.mean, rates.one_minute, rates.five_minutes, rates.fifteen_minutes];
    let mut all: Vec<_> = RATES.into_iter().zip(numbers.map(AttributeValue::Float)).collect();
    all.push(("EventType", AttributeValue::Text(event.into())));
    all.push(("RateUnit", AttributeValue::Text(unit.into())));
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

fn histogram_attributes(
    snapshot: &Distribution,
    scale: f64,
) -> Vec<(&'static str, AttributeValue)> {
    // Round, because scale factors such as 0.001 introduce floating-point noise.
    let scaled = |value: f64| AttributeValue::Float((value * scale * 1e6).round() / 1e6);
    let mean = if snapshot.count == 0 { 0.0 } else { snapshot.sum as f64 / snapshot.count as f64 };
    let mut all = vec![
        ("Count", AttributeValue::Integer(snapshot.count.cast_signed())),
        ("Min", scaled(snapshot.min as f64)),
        ("Max", scaled(snapshot.max as f64)),
        ("Mean", scaled(mean)),
        ("StdDev", scaled(snapshot.deviation)),
    ];
    all.extend(PERCENTILES.into_iter().zip(snapshot.quantiles.map(|value| scaled(value as f64))));
    all
}

/// Converts a whole number to an integer, so that it is printed without a decimal point, like a Java `long`.
fn to_numeric_scalar(value: f64) -> AttributeValue {
    if value.fract() == 0.0 && value.abs() < 2_f64.powi(53) {
        return AttributeValue::Integer(value as i64);
    }
    AttributeValue::Float(value)
}

/// The `EventType` attribute of Kafka's meters.
fn event_type(definition: &Definition) -> &'static str {
    let name = definition.name;
    let event_types = [
        ("Bytes", "bytes"),
        ("Messages", "messages"),
        ("IsrShrinks", "shrinks"),
        ("IsrExpands", "expands"),
        ("FailedIsrUpdates", "failedUpdates"),
        ("Election", "elections"),
        ("Evictions", "evictions"),
        ("Failure", "failures"),
    ];
    let found = event_types.iter().find(|(part, _)| name.contains(part));
    found.map_or("requests", |(_, event)| event)
}
