//! Renders dashboards as Grafana JSON.
//!
//! Grafana 10 to 12 use this schema; newer versions convert it on import.

use serde_json::{Value as Json, json};

use super::dashboard::{Dashboard, HealthyRange, LabelVariable, Panel, PanelKind, Row};

const SCHEMA_VERSION: u32 = 38;
/// Number of columns in Grafana's grid.
const GRID_WIDTH: usize = 24;
/// Label filter for the template variables that every dashboard has.
const NODE_FILTER: &str = "job='$job',instance=~'$instance'";

/// Renders the dashboard as a JSON file for import into Grafana.
pub(super) fn render_json(dashboard: &Dashboard) -> String {
    let link = json!({
        "title": "Ottla", "type": "dashboards", "tags": ["ottla"], "asDropdown": true,
        "includeVars": true, "keepTime": true, "targetBlank": false, "icon": "external link",
        "tooltip": "", "url": "",
    });
    let document = json!({
        "uid": format!("ottla-{}", dashboard.name),
        "title": dashboard.title,
        "description": dashboard.description,
        "tags": ["ottla"],
        "schemaVersion": SCHEMA_VERSION,
        "version": 1,
        "editable": true,
        "graphTooltip": 1,
        "refresh": "30s",
        "time": {"from": "now-1h", "to": "now"},
        "timezone": "",
        "annotations": {"list": []},
        "links": [link],
        "templating": {"list": variables(dashboard.variable.as_ref())},
        "panels": lay_out_panels(dashboard.rows),
    });
    format!("{document:#}\n")
}

fn variables(label_variable: Option<&LabelVariable>) -> Vec<Json> {
    // List jobs and instances from this metric, because every node exports it regardless of its roles.
    let node = ottla_metrics::table::METADATA_HASH.prometheus_name();
    let mut all = vec![
        json!({
            "name": "datasource", "label": "Data source", "type": "datasource",
            "query": "prometheus", "hide": 0, "refresh": 1, "regex": "", "options": [],
            "current": {}, "includeAll": false, "multi": false, "skipUrlSync": false,
        }),
        variable("job", "Cluster", false, &format!("label_values({node}, job)")),
        variable(
            "instance",
            "Node",
            true,
            &format!("label_values({node}{{job='$job'}}, instance)"),
        ),
    ];
    if let Some(LabelVariable { name, title, label, metric }) = label_variable {
        let values = format!("label_values({}{{job='$job'}}, {label})", metric.prometheus_name());
        all.push(variable(name, title, true, &values));
    }
    all
}

fn variable(name: &str, label: &str, is_multi: bool, query: &str) -> Json {
    // "All" expands to `.+`, because `.*` would also match the aggregate series, which lack the label.
    let (all, current) = match is_multi {
        true => (json!(".+"), json!({"selected": true, "text": ["All"], "value": ["$__all"]})),
        false => (Json::Null, json!({})),
    };
    json!({
        "name": name, "label": label, "type": "query", "datasource": datasource(),
        "definition": query, "query": {"qryType": 1, "query": query, "refId": name},
        "hide": 0, "refresh": 2, "regex": "", "sort": 1, "options": [], "current": current,
        "includeAll": is_multi, "multi": is_multi, "allValue": all, "skipUrlSync": false,
    })
}

fn datasource() -> Json {
    json!({"type": "prometheus", "uid": "${datasource}"})
}

/// Lays out the panels from left to right, below their row titles.
fn lay_out_panels(rows: &[Row]) -> Vec<Json> {
    let mut out = Vec::new();
    let mut top = 0;
    for row in rows {
        out.push(json!({
            "id": out.len() + 1, "type": "row", "title": row.title, "collapsed": false,
            "panels": [], "gridPos": {"x": 0, "y": top, "w": GRID_WIDTH, "h": 1},
        }));
        top += 1;
        for line in row.panels.chunk_by(|item, next| item.kind == next.kind) {
            let (per_line, height) = match line.first().map(|panel| panel.kind) {
                Some(PanelKind::Stat) => (6, 4),
                _ => (3, 8),
            };
            for panels in line.chunks(per_line) {
                let width = GRID_WIDTH / panels.len();
                for (at, item) in panels.iter().enumerate() {
                    let grid_pos = json!({"x": at * width, "y": top, "w": width, "h": height});
                    out.push(panel(item, out.len() + 1, &grid_pos));
                }
                top += height;
            }
        }
    }
    out
}

fn panel(panel: &Panel, id: usize, grid_pos: &Json) -> Json {
    let is_stat = panel.kind == PanelKind::Stat;

    let mut targets = Vec::new();
    for (query, letter) in panel.queries.iter().zip('A'..) {
        targets.push(json!({
            "refId": letter, "datasource": datasource(), "editorMode": "code",
            "expr": query.expression.render_with_labels(NODE_FILTER), "legendFormat": query.legend,
            "instant": is_stat, "range": !is_stat,
        }));
    }

    let thresholds = json!({"mode": "absolute", "steps": threshold_steps(panel.healthy_range)});
    let (kind, defaults, options) = if is_stat {
        let defaults = json!({
            "unit": panel.unit, "color": {"mode": "thresholds"}, "thresholds": thresholds,
        });
        let options = json!({
            "colorMode": "value", "graphMode": "none", "textMode": "auto", "justifyMode": "auto",
            "orientation": "auto",
            "reduceOptions": {"calcs": ["lastNotNull"], "fields": "", "values": false},
        });
        ("stat", defaults, options)
    } else {
        let threshold_style =
            if matches!(panel.healthy_range, HealthyRange::Any) { "off" } else { "dashed" };
        let defaults = json!({
            "unit": panel.unit, "color": {"mode": "palette-classic"}, "thresholds": thresholds,
            "custom": {
                "drawStyle": "line", "lineWidth": 1, "fillOpacity": 10, "showPoints": "auto",
                "spanNulls": false, "thresholdsStyle": {"mode": threshold_style},
            },
        });
        let options = json!({
            "legend": {"displayMode": "list", "placement": "bottom", "showLegend": true, "calcs": []},
            "tooltip": {"mode": "multi", "sort": "desc"},
        });
        ("timeseries", defaults, options)
    };

    json!({
        "id": id, "type": kind, "title": panel.title, "description": panel.description,
        "datasource": datasource(), "gridPos": grid_pos,
        "fieldConfig": {"defaults": defaults, "overrides": []}, "options": options,
        "targets": targets,
    })
}

/// Colour thresholds, in ascending order.
fn threshold_steps(range: HealthyRange) -> Json {
    let green = "green";
    let red = "red";
    match range {
        HealthyRange::Any => json!([{"color": green, "value": null}]),
        HealthyRange::Below(limit) => {
            json!([{"color": green, "value": null}, {"color": red, "value": limit}])
        }
        HealthyRange::AtLeast(limit) => {
            json!([{"color": red, "value": null}, {"color": green, "value": limit}])
        }
        HealthyRange::Exactly(value) => json!([
            {"color": red, "value": null}, {"color": green, "value": value},
            {"color": red, "value": value + 1.0},
        ]),
    }
}
