//! `ottla metrics`: the metrics that a node serves at `/metrics`.

use std::collections::BTreeMap;
use std::time::Duration;

use clap::{Args, Subcommand};
use ottla_admin::{Exit, Failure};
use serde::Serialize;

use crate::http::HttpArgs;
use crate::output::{Render, TableRow, Text};
use crate::table::Table;
use crate::terminal::Terminal;
use crate::units::parse_seconds_up_to;

/// Commands of `ottla metrics`.
#[derive(Debug, Subcommand)]
pub(crate) enum MetricsCommand {
    /// List metrics with their type and description; PART arguments filter by metric name only, not by label
    List(MetricSelector),
    /// Show the current values of metrics
    Get(MetricSelector),
    /// Show values and per-second rates repeatedly, until Ctrl-C
    Watch {
        #[command(flatten)]
        chosen: MetricSelector,

        /// Time between samples, in seconds or as in 1m
        #[arg(long, value_name = "DURATION", default_value_t = 2, value_parser = parse_seconds_up_to::<{ u64::MAX }>)]
        interval: u64,

        /// Exit after this many samples; by default, run until interrupted
        #[arg(long, value_name = "N")]
        count: Option<u64>,
    },
}

impl MetricsCommand {
    pub(crate) fn http_args(&mut self) -> &mut HttpArgs {
        match self {
            Self::List(chosen) | Self::Get(chosen) | Self::Watch { chosen, .. } => &mut chosen.http,
        }
    }
}

/// Selects a node and a subset of its metrics.
#[derive(Debug, Args)]
pub(crate) struct MetricSelector {
    /// Only show series whose name and labels contain all of these strings, such as consumergroup_lag or topic="orders"
    #[arg(value_name = "PART")]
    parts: Vec<String>,

    #[command(flatten)]
    http: HttpArgs,
}

#[derive(Serialize)]
struct MetricFamily {
    name: String,
    kind: String,
    meaning: String,
}

impl TableRow for MetricFamily {
    const HEADER: &'static [&'static str] = &["name", "kind", "meaning"];

    fn cells(&self) -> Vec<String> {
        let Self { name, kind, meaning } = self;
        vec![name.clone(), kind.clone(), meaning.clone()]
    }
}

#[derive(Clone, Serialize)]
struct Series {
    series: String,
    value: f64,
    /// Change per second since the previous sample.
    #[serde(skip_serializing_if = "Option::is_none")]
    per_second: Option<f64>,
}

impl Render for Vec<Series> {
    fn text(&self, text: &mut Text) {
        let has_rates = self.iter().any(|sample| sample.per_second.is_some());
        let header: &[&str] =
            if has_rates { &["series", "value", "per second"] } else { &["series", "value"] };
        let mut table = Table::new(header);
        for Series { series, value, per_second } in self {
            let rate = has_rates.then(|| format!("{:.1}", per_second.unwrap_or_default()));
            table.row([series.clone(), value.to_string()].into_iter().chain(rate));
        }
        text.table(&table);
    }
}

pub(crate) async fn run(command: MetricsCommand, terminal: Terminal) -> Result<Exit, Failure> {
    match command {
        MetricsCommand::List(chosen) => {
            let families = matching_families(&chosen.read().await?, &chosen.parts);
            terminal.print(&require_matches(families, &chosen.parts)?)?;
        }
        MetricsCommand::Get(chosen) => {
            let values = matching_series(&chosen.read().await?, &chosen.parts);
            terminal.print(&require_matches(values, &chosen.parts)?)?;
        }
        MetricsCommand::Watch { chosen, interval, count } => {
            watch(&chosen, Duration::from_secs(interval), count, terminal).await?;
        }
    }
    Ok(Exit::Ok)
}

/// Prints `count` samples, or samples until it is interrupted. A series has a rate from its second sample on.
async fn watch(
    chosen: &MetricSelector,
    interval: Duration,
    count: Option<u64>,
    terminal: Terminal,
) -> Result<(), Failure> {
    let mut previous_values = BTreeMap::<String, f64>::new();
    let mut ticker = tokio::time::interval(interval);

    for iteration in 0..count.unwrap_or(u64::MAX) {
        ticker.tick().await;
        let matching = matching_series(&chosen.read().await?, &chosen.parts);
        let mut samples = require_matches(matching, &chosen.parts)?;

        for sample in &mut samples {
            let previous = previous_values.get(&sample.series);
            sample.per_second =
                previous.map(|previous| (sample.value - previous) / interval.as_secs_f64());
            previous_values.insert(sample.series.clone(), sample.value);
        }

        if iteration > 0 {
            terminal.info("");
        }
        terminal.print(&samples)?;
    }
    Ok(())
}

impl MetricSelector {
    async fn read(&self) -> Result<String, Failure> {
        Ok(String::from_utf8_lossy(&self.http.send("/metrics", None).await?).into_owned())
    }
}

fn require_matches<T>(all: Vec<T>, parts: &[String]) -> Result<Vec<T>, Failure> {
    if all.is_empty() {
        let message = format!("no metric matches {}", parts.join(" and "));
        let hint = "Run `ottla metrics list` to see all metric names.";
        return Err(Failure::new(Exit::NotFound, message).with_hint(hint));
    }
    Ok(all)
}

fn contains_all(text: &str, parts: &[String]) -> bool {
    parts.iter().all(|part| text.contains(part.as_str()))
}

fn matching_families(text: &str, parts: &[String]) -> Vec<MetricFamily> {
    let mut descriptions = BTreeMap::new();
    let mut families = Vec::new();
    for line in text.lines() {
        if let Some((name, meaning)) =
            line.strip_prefix("# HELP ").and_then(|rest| rest.split_once(' '))
        {
            descriptions.insert(name, meaning);
        }
        let kind = line.strip_prefix("# TYPE ").and_then(|rest| rest.split_once(' '));
        if let Some((name, kind)) = kind.filter(|(name, _)| contains_all(name, parts)) {
            let meaning = descriptions.get(name).copied().unwrap_or_default().to_owned();
            families.push(MetricFamily { name: name.to_owned(), kind: kind.to_owned(), meaning });
        }
    }
    families
}

fn matching_series(text: &str, parts: &[String]) -> Vec<Series> {
    let lines = text.lines().filter(|line| !line.starts_with('#') && contains_all(line, parts));
    let series = |line: &str| {
        let (series, value) = line.rsplit_once(' ')?;
        Some(Series { series: series.to_owned(), value: value.parse().ok()?, per_second: None })
    };
    lines.filter_map(series).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "# HELP lag Records behind.\n# TYPE lag gauge\nlag{group=\"a b\"} 3\n\
                        lag{group=\"c\"} NaN\n# TYPE seen counter\nseen 1.5\n";

    #[test]
    fn series_are_filtered_by_substrings() {
        let check = |parts: &[&str], expected: &[(&str, f64)]| {
            let parts: Vec<_> = parts.iter().map(|part| (*part).to_owned()).collect();
            let all = matching_series(TEXT, &parts);
            let all: Vec<_> =
                all.iter().map(|sample| (sample.series.as_str(), sample.value)).collect();
            assert_eq!(all, expected, "{parts:?}");
        };
        check(&["a b"], &[("lag{group=\"a b\"}", 3.0)]);
        check(&["seen"], &[("seen", 1.5)]);
        check(&["lag", "seen"], &[]);
        assert_eq!(matching_series(TEXT, &[]).len(), 3);
    }

    #[test]
    fn families_include_help_text() {
        let all = matching_families(TEXT, &[]);
        let all: Vec<_> =
            all.iter().map(|sample| (&*sample.name, &*sample.kind, &*sample.meaning)).collect();
        assert_eq!(all, [("lag", "gauge", "Records behind."), ("seen", "counter", "")]);
    }
}
