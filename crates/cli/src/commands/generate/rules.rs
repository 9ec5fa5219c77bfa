//! Alerts as a Prometheus rules file.

use std::collections::BTreeMap;

use serde::Serialize;

use super::alerts::{Alert, Group, Severity};
use crate::exit::{Exit, Failure};

#[derive(Serialize)]
struct File {
    groups: Vec<Rules>,
}

#[derive(Serialize)]
struct Rules {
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
pub(super) fn yaml(groups: &[Group], runbook: &str) -> Result<String, Failure> {
    let rule = |alert: &Alert| Rule {
        alert: alert.name,
        expr: alert.expression.everywhere(),
        r#for: alert.wait,
        labels: BTreeMap::from([("severity", severity(alert.severity))]),
        annotations: Annotations {
            summary: alert.summary,
            description: alert.description,
            runbook_url: format!("{}/{}.md", runbook.trim_end_matches('/'), alert.name),
        },
    };
    let rules =
        |group: &Group| Rules { name: group.name, rules: group.alerts.iter().map(rule).collect() };
    let file = File { groups: groups.iter().map(rules).collect() };
    serde_norway::to_string(&file).map_err(|error| Failure::new(Exit::Failed, error.to_string()))
}

pub(super) const fn severity(severity: Severity) -> &'static str {
    match severity {
        Severity::Critical => "critical",
        Severity::Warning => "warning",
    }
}
