//! Checks that each alert has a runbook page, and that the metrics and commands mentioned in texts exist.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use clap::error::ErrorKind;

use super::dashboard::Panel;
use super::expression::Expression;
use super::{alerts, dashboards, grafana, rules};
use crate::cli::Cli;

fn docs_dir() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs")
}

fn panels() -> impl Iterator<Item = &'static Panel> {
    dashboards::ALL.iter().flat_map(|dashboard| dashboard.rows).flat_map(|row| row.panels)
}

fn all_alerts() -> impl Iterator<Item = &'static alerts::Alert> {
    alerts::ALL.iter().flat_map(|group| group.alerts)
}

fn expressions() -> impl Iterator<Item = &'static Expression> {
    let queries = panels().flat_map(|panel| panel.queries).map(|query| &query.expression);
    queries.chain(all_alerts().map(|alert| &alert.expression))
}

#[test]
fn each_alert_has_runbook_page() {
    let pages = std::fs::read_dir(docs_dir().join("runbook")).unwrap();
    let pages = pages.map(|page| page.unwrap().file_name().into_string().unwrap());
    let expected = all_alerts().map(|alert| format!("{}.md", alert.name));
    assert_eq!(pages.collect::<BTreeSet<_>>(), expected.collect::<BTreeSet<_>>());
}

#[test]
fn alert_list_in_docs_is_up_to_date() {
    let path = docs_dir().join("operate/monitoring.md");
    let page = std::fs::read_to_string(&path).unwrap();
    let (head, _) = page.split_once("| alert | severity |").unwrap();
    let mut expected =
        format!("{head}| alert | severity | meaning | fires when |\n|---|---|---|---|\n");
    for alert in all_alerts() {
        let name = alert.name;
        let severity = rules::severity_label(alert.severity);
        let text = alert.description;
        let expression = alert.expression.render().replace('|', "\\|");
        let condition = match alert.pending_for {
            "0m" => format!("`{expression}`"),
            duration => format!("`{expression}` for {duration}"),
        };
        expected +=
            &format!("| [{name}](../runbook/{name}.md) | {severity} | {text} | {condition} |\n");
    }
    if std::env::var_os("UPDATE_EXPECT").is_some() {
        std::fs::write(&path, &expected).unwrap();
    } else {
        assert!(
            page == expected,
            "docs/operate/monitoring.md is out of date; run with UPDATE_EXPECT=1 to regenerate it"
        );
    }
}

#[test]
fn expressions_use_only_known_metrics() {
    let known = ottla_metrics::table::ALL.iter().flat_map(|area| area.metrics);
    let known = known.map(|metric| metric.prometheus_name());
    let known: BTreeSet<String> = known.collect();
    for expression in expressions() {
        let placeholders = expression.text.matches('%').count();
        assert_eq!(placeholders, expression.metrics.len(), "{}", expression.text);
        // Also check metric names that are written literally in the expression.
        let rendered = expression.render();
        let names = rendered.split(|char: char| char != '_' && !char.is_ascii_alphanumeric());
        for name in
            names.filter(|name| ["kafka_", "ottla_"].iter().any(|prefix| name.starts_with(prefix)))
        {
            let family = ["_sum", "_count"].iter().find_map(|part| name.strip_suffix(part));
            let is_known = known.contains(name) || family.is_some_and(|name| known.contains(name));
            assert!(is_known, "{name} in {rendered}");
        }
    }
}

/// Every `ottla` command in the texts must parse; only those in backticks may omit required arguments.
#[test]
fn commands_in_descriptions_and_runbooks_parse() {
    let check = |text: &str, line: &str, is_complete: bool| {
        // Placeholders for numeric arguments need a value that parses.
        let word = |word| if ["ID", "OFFSET", "PARTITION"].contains(&word) { "1" } else { word };
        let words = line.split_whitespace().map(word);
        match Cli::from_arguments(words).map_err(|error| error.kind()) {
            Ok(_) => {}
            Err(ErrorKind::MissingRequiredArgument) if !is_complete => {}
            Err(kind) => panic!("{line}: {kind:?}, in {text}"),
        }
    };
    let spans = |text: &str| {
        for span in text.split('`').skip(1).step_by(2) {
            if span.starts_with("ottla ") {
                check(text, span, false);
            }
        }
    };
    panels().for_each(|panel| spans(panel.description));
    dashboards::ALL.iter().for_each(|dashboard| spans(dashboard.description));
    for alert in all_alerts() {
        let path = docs_dir().join(format!("runbook/{}.md", alert.name));
        let page = std::fs::read_to_string(path).unwrap();
        let (before, rest) = page.split_once("```sh\n").unwrap();
        let (commands, after) = rest.split_once("```\n").unwrap();
        commands.lines().for_each(|line| check(&page, line, true));
        [before, after].into_iter().for_each(spans);
    }
}

#[test]
fn dashboard_panels_fill_the_grid() {
    for dashboard in dashboards::ALL {
        let json: serde_json::Value =
            serde_json::from_str(&grafana::render_json(dashboard)).unwrap();
        let panels = json["panels"].as_array().unwrap();
        let mut total_width = 0;
        for panel in panels {
            let at = |name: &str| panel["gridPos"][name].as_u64().unwrap();
            assert_eq!(at("x"), total_width % 24, "{}: {}", dashboard.name, panel["title"]);
            total_width += at("w");
        }
        assert_eq!(total_width % 24, 0, "{}", dashboard.name);
    }
}
