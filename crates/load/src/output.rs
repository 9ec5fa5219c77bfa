//! Result outputs. Files are created before the run, so that a bad path does not waste a run.

mod chart;
mod html;
mod lines;
mod omb;
mod series;

use std::fmt;
use std::fs::File;
use std::io::{self, BufWriter, Write};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use flate2::write::GzEncoder;

use crate::dispatch::Running;
use crate::error::unknown;
use crate::plan::Plan;
use crate::run::RunOptions;
use crate::summary::{Ending, Summary};
use lines::{Lines, Scribe};
use series::Series;

/// An output, as specified by `--out KIND=TARGET`.
#[derive(Clone)]
pub struct Output {
    form: Form,
    target: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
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
const FORMS: [(&str, Form, &str); 10] = [
    ("json", Form::Json, "-"),
    ("csv", Form::Csv, "file.csv"),
    ("html", Form::Html, "report.html"),
    ("omb", Form::Omb, "result.json"),
    ("summary", Form::Summary, "summary.json"),
    ("prometheus", Form::Prometheus, ":5656"),
    ("prometheus-rw", Form::RemoteWrite, "http://localhost:9090/api/v1/write"),
    ("experimental-prometheus-rw", Form::RemoteWrite, "http://localhost:9090/api/v1/write"),
    ("otlp", Form::Otlp, "http://localhost:4318/v1/metrics"),
    ("opentelemetry", Form::Otlp, "http://localhost:4318/v1/metrics"),
];

impl FromStr for Output {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, target) = text.split_once('=').unwrap_or((text, ""));
        let found = FORMS.iter().find(|(known, ..)| known.eq_ignore_ascii_case(name));
        let (_, form, usual) =
            found.ok_or_else(|| unknown("output", name, FORMS.map(|it| it.0)))?;
        Ok(Self {
            form: *form,
            target: (if target.is_empty() { usual } else { target }).to_owned(),
        })
    }
}

// Omits the target, because a URL may contain a token.
impl fmt::Debug for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.form.fmt(f)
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
    to: Target,
}

enum Target {
    Plain(BufWriter<Box<dyn Write + Send>>),
    Gzip(Box<GzEncoder<File>>),
}

impl Sink {
    fn create(name: &str) -> Result<Self, String> {
        let file =
            || File::create(name).map_err(|error| format!("failed to create {name}: {error}"));
        let to = match name {
            "-" => Target::Plain(BufWriter::new(Box::new(io::stdout()))),
            _ if name.to_lowercase().ends_with(".gz") => {
                Target::Gzip(Box::new(GzEncoder::new(file()?, flate2::Compression::fast())))
            }
            _ => Target::Plain(BufWriter::new(Box::new(file()?))),
        };
        Ok(Self { name: name.to_owned(), to })
    }

    fn write(&mut self, text: &str, is_last: bool) -> Result<(), String> {
        let written = match &mut self.to {
            Target::Plain(to) => to.write_all(text.as_bytes()).and_then(|()| to.flush()),
            Target::Gzip(to) => to
                .write_all(text.as_bytes())
                .and_then(|()| if is_last { to.try_finish() } else { Ok(()) }),
        };
        written.map_err(|error| format!("{} is incomplete: {error}", self.name))
    }
}

pub(crate) struct Outputs {
    lines: Vec<Lines>,
    scribe: Option<Scribe>,
    series: Series,
    reports: Vec<(Form, Sink)>,
}

impl Outputs {
    pub(crate) async fn open(options: &RunOptions, plan: &Plan) -> Result<Self, String> {
        let mut all = Self {
            lines: Vec::new(),
            scribe: None,
            series: Series::new(options.xk6_names),
            reports: Vec::new(),
        };
        for (at, Output { form, target }) in options.outputs.iter().enumerate() {
            if options.outputs.iter().take(at).any(|earlier| earlier.target == *target) {
                return Err("two outputs have the same target".to_owned());
            }
            match form {
                Form::Json | Form::Csv => all.lines.push(Lines::new(
                    *form,
                    Sink::create(target)?,
                    plan,
                    options.xk6_names,
                )),
                Form::Html | Form::Omb | Form::Summary => {
                    all.reports.push((*form, Sink::create(target)?))
                }
                Form::Prometheus => all.series.serve(target).await?,
                Form::RemoteWrite | Form::Otlp => all.series.push_to(*form, target)?,
            }
        }
        Ok(all)
    }

    pub(crate) fn wants_samples(&self) -> bool {
        !self.lines.is_empty()
    }

    pub(crate) fn start(&mut self, scenarios: &[Arc<Running>], started: Duration) {
        self.scribe = self
            .wants_samples()
            .then(|| Scribe::start(std::mem::take(&mut self.lines), scenarios.to_vec(), started));
    }

    pub(crate) fn publish(&self, summary: &Summary) {
        self.series.publish(summary);
    }

    pub(crate) fn warnings(&self) -> Vec<String> {
        self.series.warnings()
    }

    pub(crate) async fn finish(&mut self, summary: &mut Summary) {
        let mut failures = self.series.finish(summary).await;
        if let Some(scribe) = self.scribe.take() {
            failures.extend(scribe.finish().await);
        }
        failures.into_iter().for_each(|why| summary.fail(Ending::Failed, why));
        for (form, sink) in &mut self.reports {
            let text = match form {
                Form::Html => html::page(summary),
                Form::Omb => format!("{:#}\n", omb::result(summary)),
                _ => format!("{:#}\n", summary.json()),
            };
            sink.write(&text, true).unwrap_or_else(|why| summary.fail(Ending::Failed, why));
        }
    }
}

/// Formats a Unix time in UTC with a chrono format string.
fn date(time: Duration, format: &str) -> impl fmt::Display {
    (chrono::DateTime::UNIX_EPOCH + time).format(format)
}
