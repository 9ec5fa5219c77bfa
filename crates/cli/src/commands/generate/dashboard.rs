//! The dashboard model: rows of panels, each with queries and a description that includes advice.
//!
//! The `grafana` module converts it to Grafana's JSON.

use ottla_metrics::Definition;

use super::expression::Expression;

#[derive(Debug)]
pub(super) struct Dashboard {
    /// Name used on the command line, in file names and in the dashboard's URL.
    pub(super) name: &'static str,
    pub(super) title: &'static str,
    pub(super) description: &'static str,
    /// An extra template variable, in addition to cluster and node.
    pub(super) variable: Option<LabelVariable>,
    pub(super) rows: &'static [Row],
}

/// A template variable that ranges over a label's values; queries refer to it as `'$name'`.
#[derive(Debug)]
pub(super) struct LabelVariable {
    pub(super) name: &'static str,
    pub(super) title: &'static str,
    pub(super) label: &'static str,
    /// The metric that carries the label.
    pub(super) metric: &'static Definition,
}

/// A titled row of panels.
#[derive(Debug)]
pub(super) struct Row {
    pub(super) title: &'static str,
    pub(super) panels: &'static [Panel],
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Panel {
    pub(super) title: &'static str,
    pub(super) kind: PanelKind,
    /// Grafana's unit ID.
    pub(super) unit: &'static str,
    pub(super) healthy_range: HealthyRange,
    /// What the panel shows, which values are bad, and what to do about them.
    pub(super) description: &'static str,
    pub(super) queries: &'static [Query],
}

/// How a panel displays its values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PanelKind {
    /// The latest value as a single large number.
    Stat,
    /// A line chart over time.
    TimeSeries,
}

/// The range of healthy values; values outside it are shown in red.
#[derive(Clone, Copy, Debug)]
pub(super) enum HealthyRange {
    Any,
    Below(f64),
    AtLeast(f64),
    Exactly(f64),
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Query {
    /// Legend of each series, with labels as `{{label}}`.
    pub(super) legend: &'static str,
    pub(super) expression: Expression,
}

impl Panel {
    pub(super) const fn stat(
        title: &'static str,
        healthy_range: HealthyRange,
        description: &'static str,
        queries: &'static [Query],
    ) -> Self {
        Self { title, kind: PanelKind::Stat, unit: "short", healthy_range, description, queries }
    }

    pub(super) const fn time_series(
        title: &'static str,
        unit: &'static str,
        description: &'static str,
        queries: &'static [Query],
    ) -> Self {
        Self {
            title,
            kind: PanelKind::TimeSeries,
            unit,
            healthy_range: HealthyRange::Any,
            description,
            queries,
        }
    }

    pub(super) const fn with_healthy_range(mut self, healthy_range: HealthyRange) -> Self {
        self.healthy_range = healthy_range;
        self
    }
}

/// Creates a query. Each `%` in `text` stands for the next of `metrics`, filtered to the nodes selected in Grafana.
pub(super) const fn query(
    legend: &'static str,
    text: &'static str,
    metrics: &'static [&'static Definition],
) -> Query {
    Query { legend, expression: Expression { text, metrics } }
}
