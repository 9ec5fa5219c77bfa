//! Alerts as a Prometheus rules file.

use std::collections::BTreeMap;

use ottla_admin::{Exit, Failure};
use serde::Serialize;

use super::alerts::{Alert, AlertGroup, Severity};

#[derive(Serialize)]
struct RulesFile {
    groups: Vec<RuleGroup>,
}

#[derive(Serialize)]
struct RuleGroup {
    name: &'static str,
    rules: Vec<Rule>,
}

#[derive(Serialize)]
struct Rule {
    alert: &'static str,
    expr: String,
    r#for: &'static str,
    labels: BTreeMap<&'static str, &'static str>,
    annotations: Annotations,
}

#[derive(Serialize)]
struct Annotations {
    summary: &'static str,
    description: &'static str,
    runbook_url: String,
}

/// Renders the rules as YAML, with runbook links relative to the URL `runbook`.
pub(super) fn render_yaml(groups: &[AlertGroup], runbook: &str) -> Result<String, Failure> {
    let rule = |alert: &Alert| Rule {
        alert: alert.name,
        expr: alert.expression.render(),
        r#for: alert.pending_for,
        labels: BTreeMap::from([("severity", severity_label(alert.severity))]),
        annotations: Annotations {
            summary: alert.summary,
            description: alert.description,
            runbook_url: format!("{}/{}.md", runbook.trim_end_matches('/'), alert.name),
        },
    };
    let rules = |group: &AlertGroup| RuleGroup {
        name: group.name,
        rules: group.alerts.iter().map(rule).collect(),
    };
    let file = RulesFile { groups: groups.iter().map(rules).collect() };
    serde_norway::to_string(&file).map_err(|error| Failure::new(Exit::Failed, error.to_string()))
}

pub(super) const fn severity_label(severity: Severity) -> &'static str {
    match severity {
        Severity::Critical => "critical",
        Severity::Warning => "warning",
    }
}
