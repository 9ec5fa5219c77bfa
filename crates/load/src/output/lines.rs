//! k6's JSON and CSV outputs, which have one line per sample. A dedicated thread writes them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::sync::Arc;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::{Form, Sink, date};
use crate::dispatch::Running;
use crate::figures::{Key, Sample, Tags};
use crate::metric::Metric;
use crate::plan::Plan;
use crate::threshold::Threshold;

/// k6's default system tags, each of which has its own CSV column.
const COLUMNS: &str = "check,error,error_code,expected_response,group,method,name,proto,scenario,service,status,subproto,tls_version,url";
const INTERVAL: Duration = Duration::from_millis(200);
const BLOCK_BYTES: usize = 256 << 10;

pub(super) struct Lines {
    form: Form,
    sink: Sink,
    thresholds: Vec<Threshold>,
    xk6_names: bool,
    declared: BTreeSet<&'static str>,
    /// The serialized tags of each series.
    tags: BTreeMap<(Key, usize), String>,
    /// The most recently written second and its formatted timestamp.
    second: (u64, String),
    block: String,
}

pub(super) struct Scribe {
    running: Sender<()>,
    thread: JoinHandle<Vec<String>>,
}

impl Scribe {
    pub(super) fn start(
        mut outputs: Vec<Lines>,
        scenarios: Vec<Arc<Running>>,
        started: Duration,
    ) -> Self {
        let (running, ended) = channel();
        let thread = tokio::task::spawn_blocking(move || {
            let (mut failures, mut is_last) = (Vec::new(), false);
            let mut goes_on =
                |written: Result<(), String>| written.map_err(|why| failures.push(why)).is_ok();
            while !is_last {
                is_last = ended.recv_timeout(INTERVAL) != Err(RecvTimeoutError::Timeout);
                for scenario in &scenarios {
                    let samples =
                        scenario.meter.lock().samples.replace(Vec::new()).unwrap_or_default();
                    outputs.retain_mut(|lines| {
                        goes_on(samples.iter().try_for_each(|it| lines.add(scenario, it, started)))
                    });
                }
                outputs.retain_mut(|lines| goes_on(lines.flush(is_last)));
            }
            let missed: u64 = scenarios.iter().map(|it| it.meter.lock().unsampled).sum();
            failures.extend((0 < missed).then(|| format!("dropped {missed} samples because the outputs could not keep up; the summary still includes them")));
            failures
        });
        Self { running, thread }
    }

    /// Writes the remaining samples. Returns the error messages.
    pub(super) async fn finish(self) -> Vec<String> {
        drop(self.running);
        self.thread.await.unwrap_or_else(|error| vec![error.to_string()])
    }
}

impl Lines {
    pub(super) fn new(form: Form, sink: Sink, plan: &Plan, xk6_names: bool) -> Self {
        let head = (form == Form::Csv)
            .then(|| format!("metric_name,timestamp,metric_value,{COLUMNS},extra_tags,metadata\n"));
        let (thresholds, block) = (plan.thresholds.clone(), head.unwrap_or_default());
        Self {
            form,
            sink,
            thresholds,
            xk6_names,
            declared: BTreeSet::new(),
            tags: BTreeMap::new(),
            second: Default::default(),
            block,
        }
    }

    fn add(
        &mut self,
        scenario: &Running,
        &Sample { key, time, value, times }: &Sample,
        started: Duration,
    ) -> Result<(), String> {
        let time = started + time;
        if self.second.0 != time.as_secs() {
            self.second = (time.as_secs(), date(time, "%Y-%m-%dT%H:%M:%S").to_string());
        }
        for name in key.0.names(self.xk6_names) {
            if self.form == Form::Json && self.declared.insert(name) {
                self.block += &format!("{}\n", self.declaration(key.0, name));
            }
            let tags = self.tags.entry((key, scenario.number)).or_insert_with(|| {
                let tags = super::series::tags(&scenario.scenario, key);
                if self.form == Form::Json { json!(tags).to_string() } else { columns(tags) }
            });
            let ((second, day), nanos, from) =
                (&self.second, time.subsec_nanos(), self.block.len());
            // Writing to a String cannot fail.
            let _ = match self.form {
                Form::Json => writeln!(
                    self.block,
                    r#"{{"metric":"{name}","type":"Point","data":{{"time":"{day}.{nanos:09}Z","value":{value},"tags":{tags}}}}}"#
                ),
                _ => writeln!(self.block, "{name},{second},{value:.6},{tags},"),
            };
            let line = from..self.block.len();
            (1..times).for_each(|_| self.block.extend_from_within(line.clone()));
        }
        if BLOCK_BYTES <= self.block.len() { self.flush(false) } else { Ok(()) }
    }

    fn flush(&mut self, is_last: bool) -> Result<(), String> {
        let written = self.sink.write(&self.block, is_last);
        self.block.clear();
        written
    }

    fn declaration(&self, metric: Metric, name: &str) -> Value {
        let (whole, parts): (Vec<_>, Vec<_>) = self
            .thresholds
            .iter()
            .filter(|it| it.metric.name() == name)
            .partition(|it| it.tags.is_empty());
        let thresholds = whole.iter().flat_map(|it| &it.conditions).map(|it| match it.aborts_from {
            None => json!(it.text),
            Some(from) => json!({"threshold": it.text, "abortOnFail": true, "delayAbortEval": format!("{}s", from.as_secs_f64())}),
        });
        let part = |it: &&Threshold| {
            let suffix = it.name.split_once('{').map(|(_, rest)| rest.trim_end_matches('}'));
            json!({"name": it.name, "suffix": suffix, "tags": it.tags})
        };
        let submetrics = (!parts.is_empty()).then(|| parts.iter().map(part).collect::<Value>());
        let ((kind, contains), thresholds) = (metric.kind().words(), thresholds.collect::<Value>());
        let data = json!({"name": name, "type": kind, "contains": contains, "thresholds": thresholds, "submetrics": submetrics});
        json!({"type": "Metric", "data": data, "metric": name})
    }
}

fn columns(mut tags: Tags) -> String {
    let mut cells: Vec<String> =
        COLUMNS.split(',').map(|column| tags.remove(column).unwrap_or_default()).collect();
    cells.push(
        tags.iter().map(|(tag, value)| format!("{tag}={value}")).collect::<Vec<_>>().join("&"),
    );
    cells.iter().map(|text| cell(text)).collect::<Vec<_>>().join(",")
}

/// Escapes a CSV field as in RFC 4180. A leading apostrophe stops spreadsheets from interpreting it as a formula.
fn cell(text: &str) -> String {
    let guard = if text.starts_with(['=', '+', '-', '@', '\t', '\r']) { "'" } else { "" };
    if text.contains([',', ';', '"', '\n', '\r']) {
        format!("\"{guard}{}\"", text.replace('"', "\"\""))
    } else {
        format!("{guard}{text}")
    }
}
