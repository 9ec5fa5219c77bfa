//! Renders dashboards as Grafana JSON.
//!
//! Grafana 10 to 12 use this schema; newer versions convert it on import.

use serde_json::{Value as Json, json};

use super::dashboard::{Choice, Dashboard, Form, Good, Panel, Query, Row};

const SCHEMA: u32 = 38;
/// Number of columns in Grafana's grid.
const WIDTH: usize = 24;
/// Label filter for the template variables that every dashboard has.
const CHOSEN: &str = "job='$job',instance=~'$instance'";

/// Renders the dashboard as a JSON file for import into Grafana.
pub(super) fn json(dashboard: &Dashboard) -> String {
    let link = json!({
        "title": "Ottla", "type": "dashboards", "tags": ["ottla"], "asDropdown": true,
        "includeVars": true, "keepTime": true, "targetBlank": false, "icon": "external link",
        "tooltip": "", "url": "",
    });
    let whole = json!({
        "uid": format!("ottla-{}", dashboard.name),
        "title": dashboard.title,
        "description": dashboard.about,
        "tags": ["ottla"],
        "schemaVersion": SCHEMA,
        "version": 1,
        "editable": true,
        "graphTooltip": 1,
        "refresh": "30s",
        "time": {"from": "now-1h", "to": "now"},
        "timezone": "",
        "annotations": {"list": []},
        "links": [link],
        "templating": {"list": variables(dashboard.choice.as_ref())},
        "panels": panels(dashboard.rows),
    });
    format!("{whole:#}\n")
}

fn variables(choice: Option<&Choice>) -> Vec<Json> {
    // Every node has these series, regardless of its roles.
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
    if let Some(Choice { name, title, label, metric }) = choice {
        let values = format!("label_values({}{{job='$job'}}, {label})", metric.prometheus_name());
        all.push(variable(name, title, true, &values));
    }
    all
}

fn variable(name: &str, label: &str, several: bool, query: &str) -> Json {
    // Not `.*`, which also matches series without the label: those are totals.
    let (all, current) = match several {
        true => (json!(".+"), json!({"selected": true, "text": ["All"], "value": ["$__all"]})),
        false => (Json::Null, json!({})),
    };
    json!({
        "name": name, "label": label, "type": "query", "datasource": datasource(),
        "definition": query, "query": {"qryType": 1, "query": query, "refId": name},
        "hide": 0, "refresh": 2, "regex": "", "sort": 1, "options": [], "current": current,
        "includeAll": several, "multi": several, "allValue": all, "skipUrlSync": false,
    })
}

fn datasource() -> Json {
    json!({"type": "prometheus", "uid": "${datasource}"})
}

/// Lays out the panels from left to right, below their row titles.
fn panels(rows: &[Row]) -> Vec<Json> {
    let mut out = Vec::new();
    let mut top = 0;
    for row in rows {
        out.push(json!({
            "id": out.len() + 1, "type": "row", "title": row.title, "collapsed": false,
            "panels": [], "gridPos": {"x": 0, "y": top, "w": WIDTH, "h": 1},
        }));
        top += 1;
        for line in row.panels.chunk_by(|one, next| one.form == next.form) {
            let (across, height) = match line.first().map(|panel| panel.form) {
                Some(Form::Number) => (6, 4),
                _ => (3, 8),
            };
            for panels in line.chunks(across) {
                let width = WIDTH / panels.len();
                for (at, one) in panels.iter().enumerate() {
                    let place = json!({"x": at * width, "y": top, "w": width, "h": height});
                    out.push(panel(one, out.len() + 1, &place));
                }
                top += height;
            }
        }
    }
    out
}

fn panel(panel: &Panel, id: usize, place: &Json) -> Json {
    let is_number = panel.form == Form::Number;
    let target = |(query, letter): (&Query, char)| {
        json!({
            "refId": letter, "datasource": datasource(), "editorMode": "code",
            "expr": query.expression.filled(CHOSEN), "legendFormat": query.legend,
            "instant": is_number, "range": !is_number,
        })
    };
    let thresholds = json!({"mode": "absolute", "steps": steps(panel.good)});
    let (kind, defaults, options) = if is_number {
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
        let limit = if matches!(panel.good, Good::Any) { "off" } else { "dashed" };
        let defaults = json!({
            "unit": panel.unit, "color": {"mode": "palette-classic"}, "thresholds": thresholds,
            "custom": {
                "drawStyle": "line", "lineWidth": 1, "fillOpacity": 10, "showPoints": "auto",
                "spanNulls": false, "thresholdsStyle": {"mode": limit},
            },
        });
        let options = json!({
            "legend": {"displayMode": "list", "placement": "bottom", "showLegend": true, "calcs": []},
            "tooltip": {"mode": "multi", "sort": "desc"},
        });
        ("timeseries", defaults, options)
    };
    json!({
        "id": id, "type": kind, "title": panel.title, "description": panel.about,
        "datasource": datasource(), "gridPos": place,
        "fieldConfig": {"defaults": defaults, "overrides": []}, "options": options,
        "targets": panel.queries.iter().zip('A'..).map(target).collect::<Vec<_>>(),
    })
}

/// Colour thresholds, in ascending order.
fn steps(good: Good) -> Json {
    let (green, red) = ("green", "red");
    match good {
        Good::Any => json!([{"color": green, "value": null}]),
        Good::Below(limit) => {
            json!([{"color": green, "value": null}, {"color": red, "value": limit}])
        }
        Good::From(limit) => {
            json!([{"color": red, "value": null}, {"color": green, "value": limit}])
        }
        Good::Only(value) => json!([
            {"color": red, "value": null}, {"color": green, "value": value},
            {"color": red, "value": value + 1.0},
        ]),
    }
}
