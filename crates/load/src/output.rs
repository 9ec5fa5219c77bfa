//! Result outputs: parsing `--out`, and writing each output during and after the run.

mod chart;
mod html;
mod omb;
mod otlp;
mod sample_writer;
mod series;
mod sink;

use std::fmt;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use ottla_cli_support::units::parse_plan_duration;

use crate::dispatch::ScenarioRunner;
use crate::error::unknown_name_error;
use crate::plan::Plan;
use crate::run::RunOptions;
use crate::summary::{RunOutcome, Summary};
pub(crate) use omb::OmbSeries;
use sample_writer::{LineOutput, SampleWriter, TimeFormat};
use series::SeriesExporter;
use sink::{Sink, is_same_file};

/// An output, as specified by `--out KIND=TARGET`.
#[derive(Clone)]
pub struct Output {
    format: OutputFormat,
    target: String,
    time_format: TimeFormat,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OutputFormat {
    Json,
    Csv,
    Html,
    Omb,
    Summary,
    Prometheus,
    RemoteWrite,
    /// OTLP with the series of both `OpenTelemetry` and `RemoteWrite`.
    Otlp,
    OpenTelemetry,
}

/// Each output's name, format and default target.
const FORMATS: [(&str, OutputFormat, &str); 10] = [
    ("json", OutputFormat::Json, "-"),
    ("csv", OutputFormat::Csv, "file.csv"),
    ("html", OutputFormat::Html, "report.html"),
    ("omb", OutputFormat::Omb, "result.json"),
    ("summary", OutputFormat::Summary, "summary.json"),
    ("prometheus", OutputFormat::Prometheus, ":5656"),
    ("prometheus-rw", OutputFormat::RemoteWrite, "http://localhost:9090/api/v1/write"),
    ("experimental-prometheus-rw", OutputFormat::RemoteWrite, "http://localhost:9090/api/v1/write"),
    ("otlp", OutputFormat::Otlp, "http://localhost:4318/v1/metrics"),
    ("opentelemetry", OutputFormat::OpenTelemetry, "http://localhost:4318/v1/metrics"),
];

const REMOTE_WRITE_URL_ENV_VAR: &str = "K6_PROMETHEUS_RW_SERVER_URL";
/// k6's environment variables for the CSV options. Options on the command line override them.
const CSV_ENV_VARS: [(&str, &str); 3] = [
    ("K6_CSV_FILENAME", "fileName"),
    ("K6_CSV_SAVE_INTERVAL", "saveInterval"),
    ("K6_CSV_TIME_FORMAT", "timeFormat"),
];

impl FromStr for Output {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, target) = text.split_once('=').unwrap_or((text, ""));
        let found = FORMATS.iter().find(|(known, ..)| known.eq_ignore_ascii_case(name));
        let (_, format, default_target) =
            found.ok_or_else(|| unknown_name_error("output", name, FORMATS.map(|it| it.0)))?;

        let from_environment = std::env::var(REMOTE_WRITE_URL_ENV_VAR).ok();
        let from_environment =
            from_environment.filter(|url| *format == OutputFormat::RemoteWrite && !url.is_empty());
        let mut output = Self {
            format: *format,
            target: from_environment.unwrap_or_else(|| (*default_target).to_owned()),
            time_format: TimeFormat::default(),
        };

        if *format == OutputFormat::Csv {
            output.apply_csv_variables(|name| std::env::var(name).ok())?;
        }

        // A path such as `out/day=1.csv` is not a list of options.
        let has_options = target.split_once('=').is_some_and(|(key, _)| !key.contains(['/', '.']));
        if *format == OutputFormat::Csv && has_options {
            target.split(',').try_for_each(|option| output.set_csv_option(option))?;
        } else if !target.is_empty() {
            target.clone_into(&mut output.target);
        }

        Ok(output)
    }
}

// Omits the target, because a URL may contain a token.
impl fmt::Debug for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.format.fmt(f)
    }
}

impl Output {
    /// Whether this output writes to standard output.
    pub fn is_stdout(&self) -> bool {
        self.target == "-"
    }

    fn apply_csv_variables(&mut self, get: impl Fn(&str) -> Option<String>) -> Result<(), String> {
        for (variable, key) in CSV_ENV_VARS {
            if let Some(value) = get(variable).filter(|value| !value.is_empty()) {
                let applied = self.set_csv_option(&format!("{key}={value}"));
                applied.map_err(|error| format!("{variable}: {error}"))?;
            }
        }
        Ok(())
    }

    fn set_csv_option(&mut self, option: &str) -> Result<(), String> {
        let pair = option.split_once('=').filter(|(_, value)| !value.is_empty());
        match pair.ok_or_else(|| format!("csv option `{option}` must have the form KEY=VALUE"))? {
            ("fileName", name) => name.clone_into(&mut self.target),
            ("timeFormat", name) => self.time_format = name.parse()?,
            // Samples are saved at least as often as any accepted interval asks for.
            ("saveInterval", text)
                if parse_plan_duration(text) >= Some(sample_writer::INTERVAL) => {}
            ("saveInterval", text) => {
                return Err(format!("saveInterval `{text}` is not a time of at least 200ms"));
            }
            (key, _) => {
                return Err(unknown_name_error(
                    "csv option",
                    key,
                    ["fileName", "saveInterval", "timeFormat"],
                ));
            }
        }
        Ok(())
    }

    fn is_file(&self) -> bool {
        use OutputFormat::{Csv, Html, Json, Omb, Summary};
        matches!(self.format, Json | Csv | Html | Omb | Summary) && !self.is_stdout()
    }
}

pub(crate) struct Outputs {
    lines: Vec<LineOutput>,
    sample_writer: Option<SampleWriter>,
    series: SeriesExporter,
    reports: Vec<(OutputFormat, Sink)>,
}

impl Outputs {
    pub(crate) async fn open(options: &RunOptions, plan: &Plan) -> Result<Self, String> {
        let mut all = Self {
            lines: Vec::new(),
            sample_writer: None,
            series: SeriesExporter::new(options.xk6_names),
            reports: Vec::new(),
        };

        for (index, output) in options.outputs.iter().enumerate() {
            let earlier_outputs = options.outputs.iter().take(index);
            let inputs = plan.files.iter().chain(&options.protected_files);
            check_target(output, inputs, earlier_outputs)?;

            let Output { format, target, .. } = output;
            match format {
                OutputFormat::Json | OutputFormat::Csv => {
                    let sink = Sink::open(target)?;
                    all.lines.push(LineOutput::new(output, sink, plan, options.xk6_names));
                }
                OutputFormat::Html | OutputFormat::Omb | OutputFormat::Summary => {
                    all.reports.push((*format, Sink::open(target)?))
                }
                OutputFormat::Prometheus => all.series.serve(target).await?,
                OutputFormat::RemoteWrite | OutputFormat::Otlp | OutputFormat::OpenTelemetry => {
                    all.series.push_to(*format, target)?
                }
            }
        }

        Ok(all)
    }

    pub(crate) fn wants_samples(&self) -> bool {
        !self.lines.is_empty()
    }

    pub(crate) fn wants_omb_series(&self) -> bool {
        self.reports.iter().any(|(format, _)| *format == OutputFormat::Omb)
    }

    pub(crate) fn start(&mut self, scenarios: &[Arc<ScenarioRunner>], started: Duration) {
        self.sample_writer = self.wants_samples().then(|| {
            SampleWriter::start(std::mem::take(&mut self.lines), scenarios.to_vec(), started)
        });
    }

    pub(crate) fn publish(&self, summary: &Summary) {
        self.series.publish(summary);
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        self.series.warnings()
    }

    pub(crate) async fn finish(&mut self, summary: &mut Summary) {
        let mut failures = self.series.finish(summary).await;
        if let Some(sample_writer) = self.sample_writer.take() {
            failures.extend(sample_writer.finish().await);
        }
        failures.into_iter().for_each(|reason| summary.fail(RunOutcome::Failed, reason));
        for (format, sink) in &mut self.reports {
            let text = match format {
                OutputFormat::Html => html::render_page(summary),
                OutputFormat::Omb => format!("{:#}\n", omb::build_result_json(summary)),
                _ => format!("{:#}\n", summary.json()),
            };
            sink.write(&text, true)
                .unwrap_or_else(|reason| summary.fail(RunOutcome::Failed, reason));
        }
    }
}

/// Rejects an output that would overwrite an input file, or that shares its target with another output.
fn check_target<'a>(
    output: &Output,
    mut inputs: impl Iterator<Item = &'a PathBuf>,
    mut others: impl Iterator<Item = &'a Output>,
) -> Result<(), String> {
    let target = &output.target;
    let is_target = |path: &Path| output.is_file() && is_same_file(target, path);

    if let Some(input) = inputs.find(|input| is_target(input)) {
        return Err(format!(
            "the output {target} would overwrite the input file {}",
            input.display()
        ));
    }
    if others.any(|other| other.target == *target || is_target(other.target.as_ref())) {
        return Err("two outputs write to the same file or address".to_owned());
    }
    Ok(())
}

/// Formats a Unix time in UTC with a chrono format string.
fn format_date(time: Duration, format: &str) -> impl fmt::Display {
    (chrono::DateTime::UNIX_EPOCH + time).format(format)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn csv_options_are_read_from_k6s_environment_variables() {
        let mut output: Output = "csv".parse().unwrap();
        let mut apply = |variable: &str, value: &str| {
            output.apply_csv_variables(|name| (name == variable).then(|| value.to_owned()))
        };
        apply("K6_CSV_FILENAME", "a,b.csv").unwrap();
        assert!(apply("K6_CSV_TIME_FORMAT", "x").unwrap_err().starts_with("K6_CSV_TIME_FORMAT: "));
        assert_eq!(output.target, "a,b.csv");
    }
}
