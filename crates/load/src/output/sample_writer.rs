//! k6's JSON and CSV outputs, which have one line per sample. A dedicated thread writes them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::str::FromStr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::time::Duration;

use serde_json::{Value, json};
use tokio::task::JoinHandle;

use super::{Output, OutputFormat, Sink, format_date};
use crate::dispatch::ScenarioRunner;
use crate::error::unknown_name_error;
use crate::measurements::{Sample, SeriesKey, Tags};
use crate::metric::Metric;
use crate::plan::Plan;
use crate::threshold::Threshold;

/// k6's default system tags, each of which has its own CSV column.
const COLUMNS: &str = "check,error,error_code,expected_response,group,method,name,proto,scenario,service,status,subproto,tls_version,url";
pub(super) const INTERVAL: Duration = Duration::from_millis(200);
const FLUSH_BYTES: usize = 256 << 10;

/// The format of the CSV column `timestamp`.
#[derive(Clone, Copy)]
pub(super) enum TimeFormat {
    /// The time since the Unix epoch, in units of this many nanoseconds.
    Unix(u128),
    /// A chrono format string.
    Date(&'static str),
}

const TIME_FORMATS: [(&str, TimeFormat); 6] = [
    ("unix", TimeFormat::Unix(1_000_000_000)),
    ("unix_milli", TimeFormat::Unix(1_000_000)),
    ("unix_micro", TimeFormat::Unix(1_000)),
    ("unix_nano", TimeFormat::Unix(1)),
    ("rfc3339", TimeFormat::Date("%Y-%m-%dT%H:%M:%SZ")),
    ("rfc3339_nano", TimeFormat::Date("%Y-%m-%dT%H:%M:%S%.9fZ")),
];

impl Default for TimeFormat {
    fn default() -> Self {
        TIME_FORMATS[0].1
    }
}

impl FromStr for TimeFormat {
    type Err = String;

    fn from_str(name: &str) -> Result<Self, String> {
        let found = TIME_FORMATS.iter().find(|it| it.0 == name).map(|it| it.1);
        found.ok_or_else(|| unknown_name_error("timeFormat", name, TIME_FORMATS.map(|it| it.0)))
    }
}

pub(super) struct LineOutput {
    format: OutputFormat,
    time_format: TimeFormat,
    sink: Sink,
    thresholds: Vec<Threshold>,
    xk6_names: bool,
    declared: BTreeSet<&'static str>,
    /// The serialized tags of each series.
    tags: BTreeMap<(SeriesKey, usize), String>,
    /// The most recently written second since the Unix epoch.
    second: u64,
    formatted_second: String,
    buffer: String,
}

pub(super) struct SampleWriter {
    stop_sender: Sender<()>,
    thread: JoinHandle<Vec<String>>,
}

impl SampleWriter {
    pub(super) fn start(
        outputs: Vec<LineOutput>,
        scenarios: Vec<Arc<ScenarioRunner>>,
        started: Duration,
    ) -> Self {
        let (stop_sender, stop_receiver) = channel();
        let thread = tokio::task::spawn_blocking(move || {
            write_until_stopped(outputs, &scenarios, started, &stop_receiver)
        });

        Self { stop_sender, thread }
    }

    /// Writes the remaining samples. Returns an error message for each failed output, and one for dropped samples.
    pub(super) async fn finish(self) -> Vec<String> {
        drop(self.stop_sender);
        self.thread.await.unwrap_or_else(|error| vec![error.to_string()])
    }
}

/// Writes the scenarios' samples at every interval, and once more when stopped. An output that fails is closed, and the
/// others continue. Returns the failures.
fn write_until_stopped(
    mut outputs: Vec<LineOutput>,
    scenarios: &[Arc<ScenarioRunner>],
    started: Duration,
    stop: &Receiver<()>,
) -> Vec<String> {
    let mut failures = Vec::new();
    loop {
        let is_last = stop.recv_timeout(INTERVAL) != Err(RecvTimeoutError::Timeout);

        for scenario in scenarios {
            let samples = scenario.meter.lock().samples.replace(Vec::new()).unwrap_or_default();
            write_to_each(&mut outputs, &mut failures, |output| {
                samples.iter().try_for_each(|sample| output.write_sample(scenario, sample, started))
            });
        }
        write_to_each(&mut outputs, &mut failures, |output| output.flush(is_last));

        if is_last {
            break;
        }
    }

    let dropped: u64 = scenarios.iter().map(|it| it.meter.lock().dropped_samples).sum();
    if dropped > 0 {
        failures.push(format!(
            "dropped {dropped} samples because the outputs could not keep up; the summary still includes them"
        ));
    }
    failures
}

/// Calls `write` on each output. Removes those for which it fails, and adds the reasons to `failures`.
fn write_to_each(
    outputs: &mut Vec<LineOutput>,
    failures: &mut Vec<String>,
    write: impl Fn(&mut LineOutput) -> Result<(), String>,
) {
    outputs.retain_mut(|output| match write(output) {
        Ok(()) => true,
        Err(reason) => {
            failures.push(reason);
            false
        }
    });
}

impl LineOutput {
    pub(super) fn new(
        &Output { format, time_format, .. }: &Output,
        sink: Sink,
        plan: &Plan,
        xk6_names: bool,
    ) -> Self {
        let header = (format == OutputFormat::Csv)
            .then(|| format!("metric_name,timestamp,metric_value,{COLUMNS},extra_tags,metadata\n"));
        let thresholds = plan.thresholds.clone();
        let buffer = header.unwrap_or_default();
        Self {
            format,
            time_format,
            sink,
            thresholds,
            xk6_names,
            declared: BTreeSet::new(),
            tags: BTreeMap::new(),
            second: 0,
            formatted_second: String::new(),
            buffer,
        }
    }

    fn write_sample(
        &mut self,
        scenario: &ScenarioRunner,
        sample: &Sample,
        started: Duration,
    ) -> Result<(), String> {
        let Sample { key, value, times, .. } = *sample;
        let time = started + sample.time;

        // The date is formatted only once per second.
        if self.second != time.as_secs() {
            self.second = time.as_secs();
            self.formatted_second = format_date(time, "%Y-%m-%dT%H:%M:%S").to_string();
        }

        for name in key.metric.names(self.xk6_names) {
            if self.format == OutputFormat::Json && self.declared.insert(name) {
                self.buffer += &format!("{}\n", self.metric_declaration(key.metric, name));
            }

            let tags = self.tags.entry((key, scenario.index)).or_insert_with(|| {
                let tags = super::series::series_tags(&scenario.scenario, key);
                if self.format == OutputFormat::Json {
                    json!(tags).to_string()
                } else {
                    csv_tag_columns(tags)
                }
            });

            let timestamp = &self.formatted_second;
            let nanos = time.subsec_nanos();
            let line_start = self.buffer.len();
            // Writing to a String cannot fail.
            let _ = match (self.format, self.time_format) {
                (OutputFormat::Json, _) => writeln!(
                    self.buffer,
                    r#"{{"metric":"{name}","type":"Point","data":{{"time":"{timestamp}.{nanos:09}Z","value":{value},"tags":{tags}}}}}"#
                ),
                (_, TimeFormat::Unix(unit)) => {
                    writeln!(self.buffer, "{name},{},{value:.6},{tags},", time.as_nanos() / unit)
                }
                (_, TimeFormat::Date(format)) => {
                    writeln!(self.buffer, "{name},{},{value:.6},{tags},", format_date(time, format))
                }
            };

            // The sample stands for `times` equal ones, and each gets a line.
            if times > 1 {
                let line = self.buffer.split_off(line_start);
                for _ in 0..times {
                    self.buffer += &line;
                    self.flush_if_full()?;
                }
            }
        }
        self.flush_if_full()
    }

    fn flush_if_full(&mut self) -> Result<(), String> {
        if self.buffer.len() >= FLUSH_BYTES { self.flush(false) } else { Ok(()) }
    }

    fn flush(&mut self, is_last: bool) -> Result<(), String> {
        let written = self.sink.write(&self.buffer, is_last);
        self.buffer.clear();
        written
    }

    fn metric_declaration(&self, metric: Metric, name: &str) -> Value {
        let (untagged, tagged): (Vec<_>, Vec<_>) = self
            .thresholds
            .iter()
            .filter(|it| it.metric.name() == name)
            .partition(|it| it.tags.is_empty());
        let thresholds = untagged.iter().flat_map(|it| &it.conditions).map(|it| match it.abort_after {
            None => json!(it.text),
            Some(from) => json!({"threshold": it.text, "abortOnFail": true, "delayAbortEval": format!("{}s", from.as_secs_f64())}),
        });
        let submetric = |it: &&Threshold| {
            let suffix = it.name.split_once('{').map(|(_, rest)| rest.trim_end_matches('}'));
            json!({"name": it.name, "suffix": suffix, "tags": it.tags})
        };
        let submetrics =
            (!tagged.is_empty()).then(|| tagged.iter().map(submetric).collect::<Value>());
        let (kind, contains) = metric.kind().k6_type();
        let thresholds = thresholds.collect::<Value>();
        let data = json!({"name": name, "type": kind, "contains": contains, "thresholds": thresholds, "submetrics": submetrics});
        json!({"type": "Metric", "data": data, "metric": name})
    }
}

fn csv_tag_columns(mut tags: Tags) -> String {
    let mut cells: Vec<String> =
        COLUMNS.split(',').map(|column| tags.remove(column).unwrap_or_default()).collect();
    cells.push(
        tags.iter().map(|(tag, value)| format!("{tag}={value}")).collect::<Vec<_>>().join("&"),
    );
    cells.iter().map(|text| escape_csv(text)).collect::<Vec<_>>().join(",")
}

/// Escapes a CSV field as in RFC 4180. A leading apostrophe stops spreadsheets from interpreting it as a formula.
fn escape_csv(text: &str) -> String {
    let guard = if text.starts_with(['=', '+', '-', '@', '\t', '\r']) { "'" } else { "" };
    if text.contains([',', ';', '"', '\n', '\r']) {
        format!("\"{guard}{}\"", text.replace('"', "\"\""))
    } else {
        format!("{guard}{text}")
    }
}
