//! The report: one page that needs no other file, no network and no script.

use super::chart::{Chart, step};
use super::date;
use crate::metric::{Kind, Metric};
use crate::summary::{Ending, Summary};
use crate::trend::Stat;
use crate::units::{millis, number, short, size, time};

const LATENCIES: [(Metric, &str); 5] = [
    (Metric::EndToEnd, "End to end"),
    (Metric::Produce, "Produce"),
    (Metric::Transaction, "Transaction"),
    (Metric::Admin, "Admin call"),
    (Metric::Join, "Group join"),
];

pub(super) fn escaped(text: &str) -> String {
    text.replace('&', "&amp;")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
        .replace('"', "&quot;")
        .replace('\'', "&#39;")
}

pub(super) fn page(summary: &Summary) -> String {
    let (class, verdict) = match summary.ending() {
        Ending::Passed => ("good", "Passed"),
        Ending::Crossed => ("bad", "Thresholds crossed"),
        Ending::Interrupted => ("bad", "Interrupted"),
        Ending::TeardownTimeout | Ending::Failed => ("bad", "Failed"),
    };
    let (name, brokers) = (escaped(&summary.plan.name), escaped(&summary.brokers));
    let (began, length) =
        (date(summary.started, "%Y-%m-%d %H:%M UTC"), time(millis(summary.figures.to)));
    let (style, version) = (include_str!("report.css"), env!("CARGO_PKG_VERSION"));
    let warnings: String =
        summary.warnings.iter().map(|it| format!("<p class=warning>{}</p>", escaped(it))).collect();
    let (tiles, verdicts, charts, tables) =
        (tiles(summary), verdicts(summary), charts(summary), tables(summary));
    format!(
        "<!doctype html>\n<html lang=en><meta charset=utf-8><meta name=viewport content='width=device-width,initial-scale=1'>\n\
         <meta http-equiv=content-security-policy content=\"default-src 'none'; style-src 'unsafe-inline'\">\n\
         <title>{name}: {verdict}</title><style>{style}</style>\n\
         <header><h1>{name}</h1><b class='badge {class}'>{verdict}</b><p>{began} · {length} · {brokers}</p></header>\n\
         <main>{warnings}<div class=tiles>{tiles}</div>\n<div class=grid>{verdicts}</div>\n<div class=grid>{charts}</div>\n{tables}</main>\n\
         <footer>Latency counts from the moment a record was due. Made by ottla load {version}.</footer></html>\n"
    )
}

fn tiles(summary: &Summary) -> String {
    let tile = |name: &str, value: String, note: String| {
        format!("<section>{name}<b>{value}</b>{note}</section>")
    };
    let (figures, mut html) = (&summary.figures, String::new());
    for (name, records, data) in [
        ("Sent", Metric::Sent, Metric::DataSent),
        ("Received", Metric::Received, Metric::DataReceived),
    ] {
        let count = figures.of(records).sum;
        let note =
            format!("{} records · {}", short(count), summary.cell(&figures.of(data), Stat::Rate));
        html.extend(
            (0.0 < count)
                .then(|| tile(name, format!("{}/s", short(count / figures.seconds())), note)),
        );
    }
    let first = LATENCIES
        .iter()
        .map(|(metric, name)| (figures.of(*metric), name))
        .find(|(values, _)| 0 < values.count);
    if let Some((values, name)) = first {
        let [p99, median, most] =
            [Stat::Percentile(99.0), Stat::Med, Stat::Max].map(|stat| summary.cell(&values, stat));
        html += &tile(&format!("{name}, p99"), p99, format!("median {median} · max {most}"));
    }
    html + &tile(
        "Errors",
        short(figures.of(Metric::Errors).sum),
        format!("{} dropped iterations", short(figures.of(Metric::Dropped).sum)),
    )
}

fn verdicts(summary: &Summary) -> String {
    let mark = |holds| if holds { "<b class=good>✓</b>" } else { "<b class=bad>✗</b>" };
    let thresholds = summary.thresholds().into_iter().map(|it| {
        vec![
            format!(
                "{} {} <code>{}</code>",
                mark(it.holds),
                escaped(it.name).replace('{', "<wbr>{"),
                escaped(it.condition)
            ),
            it.found,
        ]
    });
    let checks = summary.checks().map(|(check, passed, failed)| {
        let examples: String = summary
            .examples
            .get(&check)
            .into_iter()
            .flatten()
            .map(|it| format!("<small>{}</small>", escaped(it)))
            .collect();
        vec![
            format!("{} {}{examples}", mark(failed == 0), check.name()),
            passed.to_string(),
            failed.to_string(),
        ]
    });
    table(&["Thresholds", "measured"], thresholds)
        + &table(&["Checks of the log", "passed", "failed"], checks)
}

fn charts(summary: &Summary) -> String {
    let mut all = Vec::new();
    for (metric, name) in LATENCIES {
        let lines = [
            ("median", metric, Stat::Percentile(50.0)),
            ("p99", metric, Stat::Percentile(99.0)),
            ("max", metric, Stat::Max),
        ];
        all.push(Chart {
            is_logarithmic: true,
            ..over_time(summary, &format!("{name} latency"), time, &lines)
        });
    }
    all.push(percentiles(summary));
    let rates = |title, unit, lines: [(&str, Metric); 2]| {
        over_time(summary, title, unit, &lines.map(|(name, metric)| (name, metric, Stat::Rate)))
    };
    all.push(rates(
        "Records a second",
        short,
        [("sent", Metric::Sent), ("received", Metric::Received)],
    ));
    all.push(rates(
        "Bytes a second",
        size,
        [("sent", Metric::DataSent), ("received", Metric::DataReceived)],
    ));
    all.push(over_time(
        summary,
        "Waiting",
        short,
        &[("busy VUs", Metric::Vus, Stat::Value), ("consumer lag", Metric::Lag, Stat::Value)],
    ));
    all.push(rates(
        "Trouble a second",
        short,
        [("errors", Metric::Errors), ("dropped iterations", Metric::Dropped)],
    ));
    all.into_iter().map(Chart::html).collect()
}

fn over_time(
    summary: &Summary,
    title: &str,
    unit: fn(f64) -> String,
    lines: &[(&str, Metric, Stat)],
) -> Chart {
    let named = |seconds: f64| (seconds, time(seconds * 1e3));
    let width = summary.timeline.last().map_or(1.0, |last| last.end.as_secs_f64()).max(1e-3);
    let base = [3600.0, 60.0].into_iter().find(|base| 2.5 * base < width).unwrap_or(1.0);
    let ticks = (0..)
        .map(|at| f64::from(at) * step(width / base * 0.95) * base)
        .take_while(|tick| *tick <= width);
    let faults = summary.faults.iter().map(|it| {
        (
            it.start.as_secs_f64(),
            (it.start + it.length).as_secs_f64(),
            format!("{} node {}", it.kind, it.node),
        )
    });
    let warmup = summary.figures.from.as_secs_f64();
    let line = |(name, metric, stat): &(&str, Metric, Stat)| {
        ((*name).to_owned(), summary.timeline.iter().map(|it| it.get(*metric, *stat)).collect())
    };
    Chart {
        title: title.to_owned(),
        places: summary.timeline.iter().map(|period| named(period.end.as_secs_f64())).collect(),
        width,
        ticks: ticks.map(named).collect(),
        spans: faults.chain((0.0 < warmup).then(|| (0.0, warmup, "warm-up".to_owned()))).collect(),
        lines: lines.iter().map(line).collect(),
        unit,
        is_logarithmic: false,
    }
}

/// Each step to the right is one more nine.
fn percentiles(summary: &Summary) -> Chart {
    let percent = |nines: f64| 100.0 - 100.0 * 0.1_f64.powf(nines);
    let named = |nines| (nines, format!("{}%", number(percent(nines), 3)));
    let places: Vec<_> = (0..=80).map(|at| named(f64::from(at) / 20.0)).collect();
    let line = |(metric, name): (Metric, &str)| {
        let values = summary.figures.of(metric);
        (
            name.to_lowercase(),
            places
                .iter()
                .map(|(nines, _)| values.stat(Stat::Percentile(percent(*nines)), 1.0))
                .collect(),
        )
    };
    let (title, lines, ticks) = (
        "Percentiles".to_owned(),
        LATENCIES.map(line).into(),
        [0.0, 1.0, 2.0, 3.0, 4.0].map(named).into(),
    );
    Chart {
        title,
        places,
        width: 4.0,
        ticks,
        spans: Vec::new(),
        lines,
        unit: time,
        is_logarithmic: true,
    }
}

fn tables(summary: &Summary) -> String {
    let (times, others): (Vec<_>, Vec<_>) =
        summary.rows().into_iter().partition(|row| row.values.kind == Kind::Trend);
    let stats = &summary.plan.trend_stats;
    let head: Vec<String> =
        ["Times".to_owned()].into_iter().chain(stats.iter().map(Stat::to_string)).collect();
    let times = times.iter().map(|row| {
        [escaped(&row.name)]
            .into_iter()
            .chain(stats.iter().map(|it| summary.cell(&row.values, *it)))
            .collect()
    });
    let others =
        others.iter().map(|row| [vec![escaped(&row.name)], summary.cells(&row.values)].concat());
    let scenarios = summary.plan.describe().zip(&summary.scenarios).map(|((name, about), done)| {
        vec![
            format!("{}<small>{about}</small>", escaped(name)),
            done.complete.to_string(),
            done.interrupted.to_string(),
            done.dropped.to_string(),
        ]
    });
    let (others, scenarios) = (
        table(&["Counts", "", ""], others),
        table(&["Scenarios", "complete", "interrupted", "dropped"], scenarios),
    );
    format!("{}<div class=grid>{others}{scenarios}</div>", table(&head, times))
}

/// Cells are HTML already. Empty without rows.
fn table(head: &[impl AsRef<str>], rows: impl Iterator<Item = Vec<String>>) -> String {
    let rows: String = rows.map(|cells| format!("<tr><td>{}\n", cells.join("<td>"))).collect();
    let head: String = head.iter().map(|name| format!("<th>{}", name.as_ref())).collect();
    if rows.is_empty() {
        rows
    } else {
        format!("<section><table><tr>{head}\n{rows}</table></section>")
    }
}
