//! Renders the raw data of a comparison as the tables of docs/internals/benchmarks.md and the charts of docs/internals/comparison.html.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result};
use serde::Deserialize;
use serde_json::Value;

use super::contestant::{BASELINE, KAFKA, OTTLA};
use super::results::{Results, Row, SampleSummary, Verdict};

/// The style sheet of the `ottla load` report, plus bar charts.
const STYLE: &str = concat!(
    include_str!("../../../crates/load/src/output/report.css"),
    "h2 { margin: 1rem 0 0; font-size: 1.25rem; } a { color: var(--c0); } main > p { max-width: 50rem; margin: 0; }\n",
    ".metric { display: flex; flex-wrap: wrap; gap: 0 .9rem; margin: .9rem 0 .3rem; font-size: .85rem; color: var(--soft); }\n",
    ".metric :first-child { margin-right: auto; color: var(--ink); }\n",
    ".bars { display: grid; grid-template-columns: 4.5rem 1fr auto; gap: .15rem .6rem; align-items: center; font-size: .85rem; }\n",
    ".bars div { position: relative; height: .8rem; } .bars b { min-width: 4.5rem; text-align: right; font-weight: normal; }\n",
    ".bars i { position: absolute; height: 100%; min-width: 2px; border-radius: 2px; background: var(--c); }\n",
    ".bars u { position: absolute; top: calc(50% - 1px); border-top: 2px solid var(--ink); opacity: .6; }\n",
);

const MANUAL: &str = "docs/internals/benchmarks.md";
const CHARTS: &str = "docs/internals/comparison.html";

/// Rewrites both pages from a raw data file.
pub(super) fn update_docs(root: &Path, raw: &Path) -> Result<()> {
    for (page, text) in render(root, raw)? {
        std::fs::write(root.join(page), text)?;
        println!("updated {page}");
    }
    Ok(())
}

/// Rewrites one section of docs/internals/benchmarks.md with a table, followed by the setup and a link to the raw data.
pub(super) fn update_section(root: &Path, name: &str, table: &str, raw: &Path) -> Result<()> {
    let data: Value = serde_json::from_str(&std::fs::read_to_string(raw)?)?;
    let setup = describe_setup(&data);
    let setup = setup.split("; Kafka").next().unwrap_or_default();
    let link = format!("../../benches/runs/{}", raw.file_name().unwrap_or_default().display());
    let mut manual = std::fs::read_to_string(root.join(MANUAL))?;
    replace_section(&mut manual, name, &format!("{table}\n{setup}.\n[Raw data]({link}).\n"))?;
    std::fs::write(root.join(MANUAL), manual)?;
    println!("updated {MANUAL}");
    Ok(())
}

fn render(root: &Path, raw: &Path) -> Result<[(&'static str, String); 2]> {
    let data: Value = serde_json::from_str(&std::fs::read_to_string(raw)?)?;
    let results = Results::deserialize(&data["runs"])?;
    let mut setup = describe_setup(&data);

    let mut reruns = BTreeMap::<String, Vec<&str>>::new();
    for (suite, rerun) in data["reruns"].as_object().into_iter().flatten() {
        reruns.entry(describe_setup(rerun)).or_default().push(suite);
    }
    if !reruns.is_empty() {
        let lines = reruns
            .iter()
            .map(|(setup, suites)| format!("Suites {}: {setup}.\n", suites.join(", ")));
        setup = format!("{}Other suites: {setup}", String::from_iter(lines));
    }

    let link = format!("../../benches/runs/{}", raw.file_name().unwrap_or_default().display());
    let mut manual = std::fs::read_to_string(root.join(MANUAL))?;
    replace_section(&mut manual, "setup", &format!("{setup}.\n[Raw data]({link}).\n"))?;
    for rows in results.suites() {
        replace_section(&mut manual, &rows[0].suite, &markdown_table(rows))?;
    }
    Ok([(MANUAL, manual), (CHARTS, render_html(&results, &escape(&setup), &escape(&link)))])
}

fn describe_setup(data: &Value) -> String {
    let field = |path| {
        let value = data.pointer(path).unwrap_or(&Value::Null);
        value.as_str().map_or_else(|| value.to_string(), str::to_owned)
    };
    let [processor, cores, kernel, java, commit, kafka] = [
        "/machine/processor",
        "/machine/cores",
        "/machine/kernel",
        "/machine/java",
        "/commit",
        "/kafka",
    ]
    .map(field);

    let binary = data["binary"].as_str().map(|kind| format!(" ({kind})")).unwrap_or_default();
    format!(
        "{processor}, {cores} cores, {kernel}; Ottla at {commit}{binary}; Kafka {kafka} on {java}"
    )
}

/// Replaces the text between `<!-- results: NAME -->` and the next `<!-- results: end -->`.
fn replace_section(page: &mut String, name: &str, text: &str) -> Result<()> {
    let marker = format!("<!-- results: {name} -->\n");
    let start =
        page.find(&marker).with_context(|| format!("{MANUAL} lacks {marker}"))? + marker.len();
    let len = page[start..].find("<!-- results: end -->").context("missing end marker")?;
    page.replace_range(start..start + len, &format!("\n{text}\n"));
    Ok(())
}

/// The contestants of these rows: Ottla, Kafka, the baseline, and then any others.
fn contestants(rows: &[Row]) -> Vec<&str> {
    let mut names: Vec<&str> =
        rows.iter().flat_map(|row| &row.contestants).map(|it| &*it.0).collect();
    names.sort_by_key(|name| (color_index(name), *name));
    names.dedup();
    names
}

fn color_index(contestant: &str) -> usize {
    [OTTLA, KAFKA, BASELINE].iter().position(|name| *name == contestant).unwrap_or(3)
}

/// Formats a number with thousands separators.
pub(super) fn format_number(value: f64) -> String {
    let mut text = value.to_string();
    let digits = text.find('.').unwrap_or(text.len());
    (1..digits)
        .rev()
        .filter(|at| (digits - at).is_multiple_of(3))
        .for_each(|at| text.insert(at, ','));
    text
}

fn format_failure_count(row: &Row, contestant: &str) -> String {
    match row.failure_count(contestant) {
        0 => String::new(),
        count => format!(" {count} failed"),
    }
}

/// Formats the rows of one suite, with the median and range of each contestant.
pub(super) fn markdown_table(rows: &[Row]) -> String {
    let names = contestants(rows);
    let mut table = format!("| scenario | metric | {} | against Kafka |\n", names.join(" | "));
    table += &format!("|{}\n", "---|".repeat(names.len() + 3));
    for same_scenario in rows.chunk_by(|row, next| row.scenario == next.scenario) {
        for (index, row) in same_scenario.iter().enumerate() {
            let cell = |name: &&str| {
                let spread = row.spread(name).map(|SampleSummary { min, median, max }| {
                    if min >= max {
                        return format_number(median);
                    }
                    format!(
                        "{} ({}–{})",
                        format_number(median),
                        format_number(min),
                        format_number(max)
                    )
                });
                spread.unwrap_or_default() + &format_failure_count(row, name)
            };
            let cells = names.iter().map(cell).collect::<Vec<_>>().join(" | ");
            let verdict = match row.verdict(KAFKA) {
                Some(verdict @ Verdict::Worse(_)) => format!("**{verdict}**"),
                verdict => verdict.map(|it| it.to_string()).unwrap_or_default(),
            };
            let scenario = if index == 0 { &*row.scenario } else { "" };
            table += &format!("| {scenario} | {} | {cells} | {verdict} |\n", row.metric);
        }
    }
    table
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('"', "&quot;")
}

fn render_html(results: &Results, setup: &str, link: &str) -> String {
    let mut counts = [("Better than Kafka", 0), ("Tie", 0), ("Worse than Kafka", 0)];
    let broker_rows = results.suites().flatten().filter(|row| row.suite != super::producers::SUITE);
    for verdict in broker_rows.filter_map(|row| row.verdict(KAFKA)) {
        let index = match verdict {
            Verdict::Better(_) => 0,
            Verdict::Tie => 1,
            Verdict::Worse(_) => 2,
        };
        counts[index].1 += 1;
    }
    let tiles = counts
        .map(|(title, count)| format!("<section>{title}<b>{count}</b>broker results</section>"))
        .concat();
    let suites: String = results.suites().map(suite_html).collect();
    format!(
        "<!doctype html>\n<html lang=en><meta charset=utf-8><meta name=viewport content='width=device-width,initial-scale=1'>\n\
         <title>Ottla compared with Kafka</title><style>{STYLE}</style>\n\
         <header><h1>Ottla compared with Kafka</h1><p>{setup}</p></header>\n\
         <main><p>A bar is the median of all rounds, and its line is their range. Overlapping ranges are a tie. A bar without a \
         line may have only one round, so a small difference means nothing. In the suite volume, Kafka's MB/s is computed, and varies \
         by a factor of two with 2,000 partitions. The baseline is a server that only stores batches and responds. \
         <a href=benchmarks.md>Benchmarks</a> describes each suite.</p>\n\
         <div class=tiles>{tiles}</div>\n{suites}</main>\n\
         <footer>Generated by <kbd>cargo xtask bench compare</kbd>. <a href=\"{link}\">Raw data</a> · \
         <a href=../../benches/scenarios>scenarios</a></footer></html>\n"
    )
}

fn suite_html(rows: &[Row]) -> String {
    let card = |rows: &[Row]| {
        let charts: String = rows.iter().map(bar_chart).collect();
        format!("<section><h3>{}</h3>\n{charts}</section>\n", escape(&rows[0].scenario))
    };
    let cards: String =
        rows.chunk_by(|row, next| row.scenario == next.scenario).map(card).collect();
    format!("<h2>Suite: {}</h2>\n<div class=grid>{cards}</div>\n", escape(&rows[0].suite))
}

fn bar_chart(row: &Row) -> String {
    let arrow = if row.is_higher_better() { "↑" } else { "↓" };
    let mut html = format!("<div class=metric><span>{} {arrow}</span>", escape(&row.metric));
    html.extend(row.verdict(KAFKA).map(|verdict| match verdict {
        Verdict::Better(_) => format!("<span class=good>{verdict} than Kafka</span>"),
        Verdict::Tie => "<span>tie with Kafka</span>".to_owned(),
        Verdict::Worse(_) => format!("<b class=bad>{verdict} than Kafka</b>"),
    }));
    html += "</div><div class=bars>";
    let names = contestants(std::slice::from_ref(row));
    // The scale follows the medians, so that one slow round does not flatten all bars.
    let medians = names.iter().filter_map(|name| Some(row.spread(name)?.median));
    let full_width = 1.25 * medians.fold(f64::MIN_POSITIVE, f64::max);
    for name in names {
        let spread = row.spread(name);
        let [min, median, max] = spread
            .map_or([0.0; 3], |it| [it.min, it.median, it.max])
            .map(|value| (100.0 * value / full_width).min(100.0));
        let label = spread.map(|it| format_number(it.median)).unwrap_or_default()
            + &format_failure_count(row, name);
        html += &format!(
            "<span>{}</span><div class=c{}><i style=width:{median:.1}%></i><u style=left:{min:.1}%;width:{:.1}%></u></div><b>{label}</b>",
            escape(name),
            color_index(name),
            max - min
        );
    }
    html + "</div>\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_thousands_separators() {
        assert_eq!(
            [0.1234, 999.0, 1000.0, 1_230_000.0].map(format_number),
            ["0.1234", "999", "1,000", "1,230,000"]
        );
    }

    #[test]
    fn published_pages_match_the_only_saved_run() {
        let root = crate::workspace::root();
        let files = std::fs::read_dir(root.join("benches/runs")).unwrap().map(|it| it.unwrap());
        let runs: Vec<_> =
            files.filter(|it| it.file_name().to_string_lossy().starts_with("compare-")).collect();
        let [run] = &runs[..] else { panic!("delete the superseded runs: {runs:?}") };
        for (page, text) in render(&root, &run.path()).unwrap() {
            assert!(
                std::fs::read_to_string(root.join(page)).unwrap() == text,
                "{page} is stale; run `cargo xtask bench compare --page-of FILE`"
            );
        }
    }

    #[test]
    fn table_shows_ranges_and_highlights_losses() {
        let mut results = Results::default();
        for (contestant, value) in [(KAFKA, 1.0), (OTTLA, 3.0), (OTTLA, 5.0)] {
            results.add(["os", "Load", "p99, ms"], contestant, Some(value));
        }
        let mut page = "a\n<!-- results: os -->\nold\n<!-- results: end -->\nb\n".to_owned();
        let table = markdown_table(results.suites().next().unwrap());
        replace_section(&mut page, "os", &table).unwrap();
        let expected = "a\n<!-- results: os -->\n\n| scenario | metric | Ottla | Kafka | against Kafka |\n|---|---|---|---|---|\n\
                        | Load | p99, ms | 4 (3–5) | 1 | **4.0× worse** |\n\n<!-- results: end -->\nb\n";
        assert_eq!(page, expected);
        assert!(replace_section(&mut page, "tls", &table).is_err());
    }
}
