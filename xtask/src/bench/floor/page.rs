//! docs/comparison.html, from raw data.

use std::path::Path;

use anyhow::{Context, Result};
use serde_json::Value;

use super::table::{FLOOR, KAFKA, OTTLA, Row, rounded, rows};
use crate::workspace::Workspace;

/// That of `ottla load`'s report, and bars.
const STYLE: &str = concat!(
    include_str!("../../../../crates/load/src/output/report.css"),
    "h2 { margin: 1rem 0 0; font-size: 1.25rem; } a { color: var(--c0); } main > p { max-width: 50rem; margin: 0; }\n",
    ".figure { display: flex; flex-wrap: wrap; gap: 0 .9rem; margin: .9rem 0 .3rem; font-size: .85rem; color: var(--soft); }\n",
    ".figure :first-child { margin-right: auto; color: var(--ink); } .far { color: var(--c1); }\n",
    ".bars { display: grid; grid-template-columns: 4.5rem 1fr auto; gap: .15rem .6rem; align-items: center; font-size: .85rem; }\n",
    ".bars div { position: relative; height: .8rem; } .bars b { min-width: 4.5rem; text-align: right; font-weight: normal; }\n",
    ".bars i { position: absolute; height: 100%; min-width: 2px; border-radius: 2px; background: var(--c); }\n",
    ".bars u { position: absolute; top: calc(50% - 1px); border-top: 2px solid var(--ink); opacity: .6; }\n",
);
/// Figures that are further from the floor are marked.
const FAR: f64 = 1.5;

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('"', "&quot;")
}

pub(super) fn write(workspace: &Workspace, raw: &Path) -> Result<()> {
    let data: Value = serde_json::from_str(&std::fs::read_to_string(raw)?)?;
    let rows = rows(data["runs"].as_array().context("no runs")?);
    let fact = |path| {
        data.pointer(path)
            .map(|it| escaped(&it.as_str().map_or_else(|| it.to_string(), str::to_owned)))
            .unwrap_or_default()
    };
    let [time, commit, kafka, command] = ["/time", "/commit", "/kafka", "/command"].map(fact);
    let [processor, cores, kernel, java] =
        ["/machine/processor", "/machine/cores", "/machine/kernel", "/machine/java"].map(fact);
    let file = escaped(&raw.file_name().unwrap_or_default().to_string_lossy());
    let settings: String =
        rows.chunk_by(|one, next| one.setting == next.setting).map(setting).collect();
    let page = format!(
        "<!doctype html>\n<html lang=en><meta charset=utf-8><meta name=viewport content='width=device-width,initial-scale=1'>\n\
         <title>Ottla, Kafka and the floor</title><style>{STYLE}</style>\n\
         <header><h1>Ottla, Kafka {kafka} and the floor</h1><p>{processor}, {cores} cores for brokers and client together · {kernel} · {java}</p></header>\n\
         <main><p>The floor is a program that reads the same client's requests, writes their bytes to a file and answers. A bar is the \
         median of all rounds, its line their range. Every record was written with acks=all, and in the brokers' scenarios read back and checked. \
         Runs are short: on few cores three JVMs may not have compiled all their code by the end.</p>\n\
         <div class=tiles>{}</div>\n{settings}</main>\n\
         <footer>Made by <kbd>cargo xtask {command}</kbd> at {time}, commit {commit}. <a href=\"../benches/runs/{file}\">Raw data</a> · \
         <a href=../benches/scenarios>scenarios</a> · <a href=benchmarks.md#beside-the-floor>method and profiles</a></footer></html>\n",
        tiles(&rows)
    );
    println!("page: docs/comparison.html");
    Ok(std::fs::write(workspace.root.join("docs/comparison.html"), page)?)
}

fn tiles(rows: &[Row<'_>]) -> String {
    let tile = |(title, name, counts): (&str, &str, fn(f64) -> bool)| {
        let costs: Vec<f64> = rows
            .iter()
            .filter(|row| row.median(FLOOR).is_some())
            .filter_map(|row| row.cost_beside(name))
            .collect();
        format!(
            "<section>{title}<b>{} of {}</b>figures of the broker</section>",
            costs.iter().filter(|it| counts(**it)).count(),
            costs.len()
        )
    };
    [
        tile(("Better than Kafka", KAFKA, |cost| cost < 1.0)),
        tile(("Not better than Kafka", KAFKA, |cost| 1.0 <= cost)),
        tile(("Within 1.5 × the floor", FLOOR, |cost| cost <= FAR)),
        tile(("Further from the floor", FLOOR, |cost| FAR < cost)),
    ]
    .concat()
}

fn setting(rows: &[Row<'_>]) -> String {
    let card = |rows: &[Row<'_>]| {
        format!(
            "<section><h3>{}</h3>\n{}</section>\n",
            escaped(rows[0].scenario),
            rows.iter().map(bars).collect::<String>()
        )
    };
    let cards: String =
        rows.chunk_by(|one, next| one.scenario == next.scenario).map(card).collect();
    format!("<h2>{}</h2>\n<div class=grid>{cards}</div>\n", escaped(rows[0].setting))
}

fn bars(row: &Row<'_>) -> String {
    let mut html = format!(
        "<div class=figure><span>{} {}</span>",
        escaped(row.figure),
        if row.is_rate() { "↑" } else { "↓" }
    );
    html.extend(row.cost_beside(KAFKA).map(|cost| match cost {
        // Such a latency is the length of a queue, and grows with the run.
        ..0.01 => "<span>Kafka fell behind the load</span>".to_owned(),
        ..1.0 => format!("<span class=good>{:.1} × better than Kafka</span>", cost.recip()),
        _ => format!("<b class=bad>{cost:.1} × worse than Kafka</b>"),
    }));
    html.extend(row.cost_beside(FLOOR).map(|cost| {
        format!("<span class={}>{cost:.1} × floor</span>", if FAR < cost { "far" } else { "near" })
    }));
    html += "</div><div class=bars>";
    // One slow round must not flatten all bars.
    let widest = 1.25
        * row.values.iter().filter_map(|it| row.median(it.0)).fold(f64::MIN_POSITIVE, f64::max);
    for (name, values, failed) in &row.values {
        let color = [OTTLA, KAFKA, FLOOR].iter().position(|known| known == name).unwrap_or(3);
        let [median, least, most] =
            [row.median(name), values.first().copied(), values.last().copied()]
                .map(|it| (100.0 * it.unwrap_or_default() / widest).min(100.0));
        let shown = row.median(name).map(|it| rounded(it).to_string()).unwrap_or_default();
        let failed = if 0 < *failed {
            format!(" <span class=bad>{failed} failed</span>")
        } else {
            String::new()
        };
        html += &format!(
            "<span>{}</span><div class=c{color} title=\"{values:?}\"><i style=width:{median:.1}%></i><u style=left:{least:.1}%;width:{:.1}%></u></div><b>{shown}{failed}</b>",
            escaped(name),
            most - least
        );
    }
    html + "</div>\n"
}
