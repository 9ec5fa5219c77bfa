//! Result outputs. Files are created before the run, so that a bad path does not waste a run.

mod chart;
mod html;
mod omb;
mod sample_writer;
mod series;

use std::fmt;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use flate2::write::GzEncoder;

use crate::dispatch::ScenarioRunner;
use crate::error::unknown_name_error;
use crate::plan::Plan;
use crate::run::RunOptions;
use crate::summary::{RunOutcome, Summary};
use sample_writer::{LineOutput, SampleWriter};
use series::SeriesExporter;

/// An output, as specified by `--out KIND=TARGET`.
#[derive(Clone)]
pub struct Output {
    format: OutputFormat,
    target: String,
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
    Otlp,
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
    ("opentelemetry", OutputFormat::Otlp, "http://localhost:4318/v1/metrics"),
];

impl FromStr for Output {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, target) = text.split_once('=').unwrap_or((text, ""));
        let found = FORMATS.iter().find(|(known, ..)| known.eq_ignore_ascii_case(name));
        let (_, format, default_target) =
            found.ok_or_else(|| unknown_name_error("output", name, FORMATS.map(|it| it.0)))?;
        Ok(Self {
            format: *format,
            target: (if target.is_empty() { default_target } else { target }).to_owned(),
        })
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
}

/// A file, gzipped if its name ends in `.gz`, or standard output.
struct Sink {
    name: String,
    writer: SinkWriter,
}

enum SinkWriter {
    Plain(BufWriter<Box<dyn Write + Send>>),
    Gzip(Box<GzEncoder<File>>),
}

impl Sink {
    fn create(name: &str) -> Result<Self, String> {
        let file =
            || File::create(name).map_err(|error| format!("failed to create {name}: {error}"));
        let writer = match name {
            "-" => SinkWriter::Plain(BufWriter::new(Box::new(io::stdout()))),
            _ if name.to_lowercase().ends_with(".gz") => {
                SinkWriter::Gzip(Box::new(GzEncoder::new(file()?, flate2::Compression::fast())))
            }
            _ => SinkWriter::Plain(BufWriter::new(Box::new(file()?))),
        };
        Ok(Self { name: name.to_owned(), writer })
    }

    fn write(&mut self, text: &str, is_last: bool) -> Result<(), String> {
        let written = match &mut self.writer {
            SinkWriter::Plain(writer) => {
                writer.write_all(text.as_bytes()).and_then(|()| writer.flush())
            }
            SinkWriter::Gzip(writer) => writer
                .write_all(text.as_bytes())
                .and_then(|()| if is_last { writer.try_finish() } else { Ok(()) }),
        };
        written.map_err(|error| format!("{} is incomplete: {error}", self.name))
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
        for (at, Output { format, target }) in options.outputs.iter().enumerate() {
            if options.outputs.iter().take(at).any(|earlier| earlier.target == *target) {
                return Err("two outputs write to the same file or address".to_owned());
            }
            match format {
                OutputFormat::Json | OutputFormat::Csv => all.lines.push(LineOutput::new(
                    *format,
                    Sink::create(target)?,
                    plan,
                    options.xk6_names,
                )),
                OutputFormat::Html | OutputFormat::Omb | OutputFormat::Summary => {
                    all.reports.push((*format, Sink::create(target)?))
                }
                OutputFormat::Prometheus => all.series.serve(target).await?,
                OutputFormat::RemoteWrite | OutputFormat::Otlp => {
                    all.series.push_to(*format, target)?
                }
            }
        }
        Ok(all)
    }

    pub(crate) fn wants_samples(&self) -> bool {
        !self.lines.is_empty()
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

/// Formats a Unix time in UTC with a chrono format string.
fn format_date(time: Duration, format: &str) -> impl fmt::Display {
    (chrono::DateTime::UNIX_EPOCH + time).format(format)
}
