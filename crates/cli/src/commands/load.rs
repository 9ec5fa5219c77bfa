//! `ottla load`: runs scenarios, and is Kafka's three tools that measure.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use indicatif::{MultiProgress, ProgressBar};
use ottla_console::Signals;
use ottla_kafka_tools::Measure;
use ottla_load::{Ending, Event, LoadError, Output, Plan, Progress, RunOptions, Segment, Summary};
use serde::Serialize;

use crate::args::ConnectionArgs;
use crate::exit::{Exit, Failure};
use crate::output::{Render, Text};
use crate::terminal::Terminal;

#[derive(Debug, Subcommand)]
pub(crate) enum LoadCommand {
    /// Runs the scenarios of a file, checks the log, and reports as k6 does
    #[command(after_help = RUN_HELP)]
    Run(Box<RunArgs>),
    /// kafka-producer-perf-test, with its flags and its lines
    Producer(ToolArgs),
    /// kafka-consumer-perf-test, with its flags and its lines
    Consumer(ToolArgs),
    /// kafka-e2e-latency, with its flags and its lines
    E2e(ToolArgs),
}

const RUN_HELP: &str = "\
A first file:
  setup: {topics: {orders: {partitions: 6}}}
  scenarios:
    orders: {action: e2e, topic: orders, rate: 1000, duration: 30s}
  thresholds:
    kafka_e2e_latency: [p(99)<200]

Exit codes are k6's: 99 a threshold is crossed, 100 and 101 setup or teardown took too long, 104 the file is wrong, 105 \
interrupted, 107 something else has failed.";

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// Scenarios in YAML or TOML
    #[arg(
        value_name = "FILE",
        required_unless_present = "omb_workload",
        conflicts_with = "omb_workload"
    )]
    file: Option<PathBuf>,
    /// json=FILE, csv=FILE, html=FILE, omb=FILE, prometheus=:PORT, prometheus-rw=URL or otlp=URL; may be given several times
    #[arg(long, value_name = "KIND=TARGET")]
    out: Vec<String>,
    /// Also writes the summary as JSON to this file
    #[arg(long, value_name = "FILE")]
    summary_export: Option<String>,
    /// Adds a tag to all samples; may be given several times
    #[arg(long, value_name = "NAME=VALUE", value_parser = tag)]
    tag: Vec<(String, String)>,
    /// The part of the load that this machine makes, such as 0:1/3
    #[arg(long, value_name = "FROM:TO")]
    execution_segment: Option<Segment>,
    /// Where `ottla dev --nodes N` takes orders for faults; it prints the address
    #[arg(long, value_name = "HOST:PORT")]
    faults: Option<String>,
    /// A workload of the OpenMessaging Benchmark, instead of FILE
    #[arg(long, value_name = "FILE", requires = "omb_driver")]
    omb_workload: Option<PathBuf>,
    /// Its driver file
    #[arg(long, value_name = "FILE", requires = "omb_workload")]
    omb_driver: Option<PathBuf>,
    /// Outputs also get metrics under the names of xk6-kafka
    #[arg(long)]
    xk6_names: bool,
    /// Only reads the file and says what would run
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ToolArgs {
    /// The flags of Kafka's tool; --help lists them
    #[arg(value_name = "FLAGS", trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

fn tag(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=')
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .ok_or("a tag is NAME=VALUE")
}

/// Keeps the parser from taking flags of Kafka's tools, such as `--timeout`, for those that all commands have.
pub(crate) fn shield_flags_of_tools(arguments: &mut Vec<OsString>) {
    let is_tool = |word: &OsString| ["producer", "consumer", "e2e"].iter().any(|tool| word == tool);
    if matches!(&arguments[..], [_, load, tool, ..] if load == "load" && is_tool(tool)) {
        arguments.insert(3, "--".into());
    }
}

pub(crate) async fn run(
    command: LoadCommand,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let (tool, ToolArgs { mut words }) = match command {
        LoadCommand::Run(args) => {
            return Box::pin(scenarios(*args, connection.clone(), terminal)).await;
        }
        LoadCommand::Producer(args) => (Measure::Producer, args),
        LoadCommand::Consumer(args) => (Measure::Consumer, args),
        LoadCommand::E2e(args) => (Measure::EndToEnd, args),
    };
    words
        .iter_mut()
        .filter(|word| *word == "-b" || *word == "--brokers")
        .for_each(|word| *word = "--bootstrap-server".to_owned());
    if words.first().is_some_and(|first| first.starts_with('-')) {
        let has_file = words.iter().any(|word| word.starts_with("--") && word.contains("config"));
        let has_brokers =
            words.iter().any(|word| word.trim_start_matches('-').starts_with("bootstrap"));
        if !has_brokers && (connection.brokers_given || !has_file) {
            words.extend(["--bootstrap-server".to_owned(), connection.brokers.clone()]);
        }
        if let Some(file) = connection.command_config.as_ref().filter(|_| !has_file) {
            words.extend(["--command-config".to_owned(), file.display().to_string()]);
        }
    }
    Ok(if Box::pin(tool.run(&words)).await == 0 { Exit::Ok } else { Exit::Failed })
}

async fn scenarios(
    args: RunArgs,
    mut connection: ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let tags = args.tag.into_iter().collect();
    let plan = match args.omb_workload.zip(args.omb_driver) {
        Some((workload, driver)) => Plan::read_omb(&workload, &driver, &tags),
        None => Plan::read(&args.file.unwrap_or_default(), &tags),
    };
    let plan = plan.map_err(failure)?;
    if let Some(brokers) = plan.brokers().filter(|_| !connection.brokers_given) {
        brokers.clone_into(&mut connection.brokers);
    }
    let mut options = RunOptions::new(crate::connect::options(&connection)?);
    let outputs =
        args.out.into_iter().chain(args.summary_export.map(|file| format!("summary={file}")));
    options.outputs = outputs
        .map(|it| it.parse())
        .collect::<Result<_, _>>()
        .map_err(|why| failure(LoadError::Invalid(why)))?;
    (options.segment, options.faults) = (args.execution_segment.unwrap_or_default(), args.faults);
    options.xk6_names = args.xk6_names;
    let is_stdout_taken = options.outputs.iter().any(Output::is_stdout);
    terminal.say(format!("Load on {}:", connection.brokers));
    plan.describe().for_each(|(name, about)| terminal.say(format!("  * {name}: {about}")));
    if args.dry_run {
        return Ok(Exit::Ok);
    }
    // Every client has connections of its own.
    let _ = ottla_sys::raise_open_files_max();
    let (mut signals, (interrupt, interrupted)) =
        (Signals::new()?, tokio::sync::oneshot::channel());
    let mut display = Display {
        terminal,
        all: MultiProgress::new(),
        bars: Vec::new(),
        checking: None,
        next_line: Duration::ZERO,
    };
    let twice = async {
        signals.next().await;
        terminal.say("Ending the load and checking the log; a second Ctrl-C ends at once.");
        let _ = interrupt.send(());
        signals.next().await
    };
    let summary = tokio::select! {
        summary = ottla_load::run(plan, options, async { drop(interrupted.await) }, |event| display.show(&event)) => summary,
        _ = twice => return Ok(Exit::LoadInterrupted),
    };
    drop(display);
    report(&summary.map_err(failure)?, is_stdout_taken, terminal)
}

fn report(summary: &Summary, is_stdout_taken: bool, terminal: Terminal) -> Result<Exit, Failure> {
    let results = Results { text: summary.text(terminal.colors_results()), json: summary.json() };
    let printed = if is_stdout_taken { Ok(()) } else { terminal.print(&results) };
    if is_stdout_taken {
        terminal.say(&results.text);
    }
    match summary.ending() {
        Ending::Passed => printed.map(|()| Exit::Ok),
        Ending::Crossed => {
            let names = Vec::from_iter(summary.crossed()).join(", ");
            Err(Failure::new(
                Exit::Thresholds,
                format!("thresholds on metrics '{names}' have been crossed"),
            ))
        }
        Ending::Interrupted => Ok(Exit::LoadInterrupted),
        Ending::TeardownTimeout => Ok(Exit::TeardownTimeout),
        _ => Err(Failure::new(
            Exit::LoadFailed,
            "a part of the run has failed; the last warnings say which",
        )),
    }
}

fn failure(error: LoadError) -> Failure {
    match error {
        LoadError::Setup(error) => Failure { exit: Exit::LoadFailed, ..error.into() },
        LoadError::SetupTimeout(_) => Failure::new(Exit::SetupTimeout, error.to_string()),
        LoadError::Interrupted => Failure::new(Exit::LoadInterrupted, error.to_string()),
        _ => Failure::new(Exit::InvalidLoad, error.to_string()),
    }
}

#[derive(Serialize)]
#[serde(transparent)]
struct Results {
    #[serde(skip)]
    text: String,
    json: serde_json::Value,
}

impl Render for Results {
    fn text(&self, text: &mut Text) {
        text.line(&self.text);
    }
}

/// A bar for each scenario on a terminal, and a line now and then in a log.
struct Display {
    terminal: Terminal,
    all: MultiProgress,
    bars: Vec<ProgressBar>,
    checking: Option<ProgressBar>,
    next_line: Duration,
}

impl Display {
    fn show(&mut self, event: &Event<'_>) {
        match *event {
            Event::Warning(text) => self.all.suspend(|| self.terminal.warn(text)),
            Event::Running(time, scenarios) if self.terminal.shows_progress() => {
                self.draw(time, scenarios)
            }
            Event::Running(time, scenarios) if self.next_line <= time => {
                self.next_line += LINE_INTERVAL;
                scenarios.iter().for_each(|it| {
                    self.terminal.say(format!(
                        "{} [{:3.0}%] {}",
                        it.name,
                        it.part * 100.0,
                        state(time, it)
                    ))
                });
            }
            Event::Checking(_, 0) => self.all.suspend(|| self.terminal.say("Checking the log.")),
            Event::Checking(read, sent) if self.terminal.shows_progress() => {
                let bar =
                    || {
                        self.all.add(self.terminal.progress(
                            sent,
                            "reading back {bar:24} {human_pos}/{human_len} records",
                        ))
                    };
                self.checking.get_or_insert_with(bar).set_position(read);
            }
            _ => {}
        }
    }

    fn draw(&mut self, time: Duration, scenarios: &[Progress]) {
        let width = scenarios.iter().map(|it| it.name.chars().count()).max().unwrap_or_default();
        self.bars.resize_with(scenarios.len(), || {
            self.all.add(self.terminal.progress(1000, "{prefix} {bar:16} {percent:>3}% {wide_msg}"))
        });
        for (bar, scenario) in self.bars.iter().zip(scenarios) {
            bar.set_prefix(format!("{:<width$}", scenario.name));
            bar.set_message(state(time, scenario));
            #[allow(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "a part is from 0 to 1"
            )]
            bar.set_position((scenario.part * 1000.0) as u64);
        }
    }
}

fn state(
    time: Duration,
    Progress { vus, complete, interrupted, dropped, .. }: &Progress,
) -> String {
    let trouble = [(dropped, "dropped"), (interrupted, "interrupted")];
    let trouble: String = trouble
        .iter()
        .filter(|it| 0 < *it.0)
        .map(|(count, what)| format!(", {count} {what}"))
        .collect();
    format!(
        "{}m{:02}s, {vus} VUs, {complete} iterations{trouble}",
        time.as_secs() / 60,
        time.as_secs() % 60
    )
}

const LINE_INTERVAL: Duration = Duration::from_secs(10);
