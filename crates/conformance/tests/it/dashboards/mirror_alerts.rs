//! Evaluates the alerts for mirrors with promtool, on hours of given samples.

use std::process::Command;

use anyhow::{Result, ensure};
use ottla_testkit::{TempDir, run_with_timeout};
use serde_json::{Value as Json, json};

use super::{TIMEOUT, binary_path, run_ottla_generate};

const FIRING: &str =
    r#"count by (alertname) (ALERTS{alertstate="firing",alertname=~"OttlaMirror.*"})"#;

/// A metric without `ottla_mirror_`, its samples of each minute in promtool's notation, a minute, and the alert that
/// fires then, without `OttlaMirror`.
const CASES: &[(&str, &str, u32, Option<&str>)] = &[
    ("partitions{state='stopped'}", "0x20", 20, None),
    ("partitions{state='paused'}", "1x20", 20, None),
    ("partitions{state='stopped'}", "0x9 1x10", 12, Some("Stopped")),
    ("lag_seconds{}", "0+60x20", 9, None),
    ("lag_seconds{}", "0+60x20", 12, Some("Behind")),
    ("stale_ratio{}", "0.4x20", 20, None),
    ("stale_ratio{}", "0.6x20", 6, Some("Behind")),
    ("sync_failing{}", "1x2 0x20", 6, None),
    ("sync_failing{}", "1x20", 6, Some("SyncFails")),
    ("group_offsets_age_seconds{}", "3x20", 20, None),
    ("group_offsets_age_seconds{}", "0+60x20", 12, Some("SyncFails")),
    ("lost_offsets{}", "0x90", 90, None),
    ("lost_offsets{}", "0x69 5x80", 71, Some("MissesRecords")),
    ("lost_offsets{}", "0x69 5x80", 140, None),
    // The loss happened while Prometheus could not reach the broker.
    ("lost_offsets{}", "_x70 5x10", 71, Some("MissesRecords")),
    ("late_offsets{}", "0x20", 20, None),
    ("late_offsets{}", "1x90", 90, Some("MissesRecords")),
];

fn unit_test(&(metric, values, minute, alert): &(&str, &str, u32, Option<&str>)) -> Json {
    let series = format!("ottla_mirror_{}", metric.replace('{', "{job='ottla',mirror='old',"));
    let expected =
        alert.map(|it| json!({"labels": format!("{{alertname='OttlaMirror{it}'}}"), "value": 1}));

    json!({
        "name": format!("{metric} {values}"),
        "interval": "1m",
        "input_series": [{"series": series, "values": values}],
        "promql_expr_test": [
            {"expr": FIRING, "eval_time": format!("{minute}m"), "exp_samples": Vec::from_iter(expected)}
        ],
    })
}

#[test]
fn each_problem_of_a_mirror_fires_its_alert() -> Result<()> {
    let test = "dashboards::mirror_alerts::each_problem_of_a_mirror_fires_its_alert";
    let Some(promtool) = binary_path(test, "promtool") else { return Ok(()) };

    let dir = TempDir::new("alerts")?;
    let rules = dir.path().join("rules.yml").display().to_string();
    run_ottla_generate(&["prometheus-rules", "--file", &rules])?;

    // JSON is valid YAML.
    let file = dir.path().join("tests.yml");
    let tests = Vec::from_iter(CASES.iter().map(unit_test));
    std::fs::write(&file, json!({"rule_files": [rules], "tests": tests}).to_string())?;

    let mut command = Command::new(promtool);
    let output = run_with_timeout(command.args(["test", "rules"]).arg(file), "", TIMEOUT)?;
    ensure!(output.code == Some(0), "{}{}", output.stdout, output.stderr);
    Ok(())
}
