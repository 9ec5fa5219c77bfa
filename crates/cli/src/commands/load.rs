//! `ottla load`: runs load scenarios, and provides equivalents of Kafka's three performance tools.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use indicatif::{MultiProgress, ProgressBar};
use ottla_cli_support::Signals;
use ottla_kafka_tools::PerfTool;
use ottla_load::{
    Event, LoadError, Output, Plan, Progress, RunOptions, RunOutcome, Segment, Summary,
};
use serde::Serialize;

use crate::args::ConnectionArgs;
use crate::exit::{Exit, Failure};
use crate::output::{Render, Text};
use crate::terminal::Terminal;

#[derive(Debug, Subcommand)]
pub(crate) enum LoadCommand {
    /// Run the load scenarios in a file, check for lost or duplicated records, and print a k6-style report
    #[command(after_help = RUN_HELP)]
    Run(Box<RunArgs>),
    /// Run Ottla's version of kafka-producer-perf-test
    Producer(ToolArgs),
    /// Run Ottla's version of kafka-consumer-perf-test
    Consumer(ToolArgs),
    /// Run Ottla's version of kafka-e2e-latency
    E2e(ToolArgs),
}

const RUN_HELP: &str = "\
Example file:
  setup: {topics: {orders: {partitions: 6}}}
  scenarios:
    orders: {action: e2e, topic: orders, rate: 1000, duration: 30s}
  thresholds:
    kafka_e2e_latency: [p(99)<200]

Exit codes, as in k6: 99 threshold crossed, 100 setup timed out, 101 teardown timed out, 104 invalid file, 105 interrupted, 107 other failure.";

#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    /// Scenario file in YAML format, or in TOML format if the file name ends in .toml
    #[arg(
        value_name = "FILE",
        required_unless_present = "omb_workload",
        conflicts_with = "omb_workload"
    )]
    file: Option<PathBuf>,
    /// Metrics output: json=FILE, csv=FILE, html=FILE, omb=FILE, prometheus=:PORT, prometheus-rw=URL or otlp=URL
    /// (repeatable)
    #[arg(long, value_name = "KIND=TARGET")]
    out: Vec<String>,
    /// Also write the summary to this file as JSON
    #[arg(long, value_name = "FILE")]
    summary_export: Option<String>,
    /// Add a tag to all samples (repeatable)
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_tag)]
    tag: Vec<(String, String)>,
    /// Portion of the total load that this machine generates; for example, 0:1/3 is the first third
    #[arg(long, value_name = "FROM:TO")]
    execution_segment: Option<Segment>,
    /// Address of the fault injection endpoint, which a multi-node `ottla dev` prints at startup
    #[arg(long, value_name = "HOST:PORT")]
    faults: Option<String>,
    /// OpenMessaging Benchmark workload to run instead of FILE; requires --omb-driver
    #[arg(long, value_name = "FILE", requires = "omb_driver")]
    omb_workload: Option<PathBuf>,
    /// OpenMessaging Benchmark driver file
    #[arg(long, value_name = "FILE", requires = "omb_workload")]
    omb_driver: Option<PathBuf>,
    /// Also emit the main producer and consumer metrics under their xk6-kafka names
    #[arg(long)]
    xk6_names: bool,
    /// Parse the file and show the scenarios without running them
    #[arg(long)]
    dry_run: bool,
}

#[derive(Debug, Args)]
pub(crate) struct ToolArgs {
    /// Options of the corresponding Kafka tool; use --help to list them
    #[arg(value_name = "FLAGS", trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<String>,
}

fn parse_tag(text: &str) -> Result<(String, String), &'static str> {
    text.split_once('=')
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .ok_or("expected NAME=VALUE")
}

/// Inserts `--` so that flags of Kafka's tools, such as `--timeout`, are not parsed as global options.
pub(crate) fn escape_tool_flags(arguments: &mut Vec<OsString>) {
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
            return Box::pin(run_scenarios(*args, connection.clone(), terminal)).await;
        }
        LoadCommand::Producer(args) => (PerfTool::Producer, args),
        LoadCommand::Consumer(args) => (PerfTool::Consumer, args),
        LoadCommand::E2e(args) => (PerfTool::EndToEnd, args),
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

async fn run_scenarios(
    args: RunArgs,
    mut connection: ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let tags = args.tag.into_iter().collect();
    let plan = match args.omb_workload.zip(args.omb_driver) {
        Some((workload, driver)) => Plan::read_omb(&workload, &driver, &tags),
        None => Plan::read(&args.file.unwrap_or_default(), &tags),
    };
    let plan = plan.map_err(to_failure)?;
    if let Some(brokers) = plan.bootstrap_servers().filter(|_| !connection.brokers_given) {
        brokers.clone_into(&mut connection.brokers);
    }
    let mut options = RunOptions::new(crate::connect::build_client_options(&connection)?);
    let outputs =
        args.out.into_iter().chain(args.summary_export.map(|file| format!("summary={file}")));
    options.outputs = outputs
        .map(|it| it.parse())
        .collect::<Result<_, _>>()
        .map_err(|reason| to_failure(LoadError::Invalid(reason)))?;
    (options.segment, options.faults) = (args.execution_segment.unwrap_or_default(), args.faults);
    options.xk6_names = args.xk6_names;
    let is_stdout_taken = options.outputs.iter().any(Output::is_stdout);
    let verb = if args.dry_run { "Would run" } else { "Running" };
    terminal.info(format!("{verb} load against {}:", connection.brokers));
    plan.describe()
        .for_each(|(name, description)| terminal.info(format!("  * {name}: {description}")));
    if args.dry_run {
        return Ok(Exit::Ok);
    }
    // Raise the open file limit if possible, because every simulated client opens its own connections.
    let _ = ottla_sys::raise_open_files_max();
    let (mut signals, (interrupt, interrupted)) =
        (Signals::new()?, tokio::sync::oneshot::channel());
    let mut display = ProgressDisplay {
        terminal,
        multi: MultiProgress::new(),
        bars: Vec::new(),
        verify_bar: None,
        next_line_at: Duration::ZERO,
    };
    let second_signal = async {
        signals.next().await;
        terminal.info(
            "Stopping the load and verifying the log; press Ctrl-C again to exit immediately.",
        );
        let _ = interrupt.send(());
        signals.next().await
    };
    let summary = tokio::select! {
        summary = ottla_load::run(plan, options, async { drop(interrupted.await) }, |event| display.show(&event)) => summary,
        _ = second_signal => return Ok(Exit::LoadInterrupted),
    };
    drop(display);
    print_summary(&summary.map_err(to_failure)?, is_stdout_taken, terminal)
}

fn print_summary(
    summary: &Summary,
    is_stdout_taken: bool,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let results =
        LoadResults { text: summary.text(terminal.colors_stdout()), json: summary.json() };
    let printed = if is_stdout_taken { Ok(()) } else { terminal.print(&results) };
    if is_stdout_taken {
        terminal.info(&results.text);
    }
    match summary.outcome() {
        RunOutcome::Passed => printed.map(|()| Exit::Ok),
        RunOutcome::Crossed => {
            let names = Vec::from_iter(summary.failed_thresholds()).join(", ");
            Err(Failure::new(
                Exit::ThresholdCrossed,
                format!("thresholds on metrics '{names}' have been crossed"),
            ))
        }
        RunOutcome::Interrupted => Ok(Exit::LoadInterrupted),
        RunOutcome::TeardownTimeout => Ok(Exit::TeardownTimeout),
        _ => Err(Failure::new(Exit::LoadFailed, "part of the run failed; see the warnings above")),
    }
}

fn to_failure(error: LoadError) -> Failure {
    match error {
        LoadError::Setup(error) => Failure { exit: Exit::LoadFailed, ..error.into() },
        LoadError::SetupTimeout(_) => Failure::new(Exit::SetupTimeout, error.to_string()),
        LoadError::Interrupted => Failure::new(Exit::LoadInterrupted, error.to_string()),
        _ => Failure::new(Exit::InvalidLoad, error.to_string()),
    }
}

#[derive(Serialize)]
#[serde(transparent)]
struct LoadResults {
    #[serde(skip)]
    text: String,
    json: serde_json::Value,
}

impl Render for LoadResults {
    fn text(&self, text: &mut Text) {
        text.line(&self.text);
    }
}

/// Shows progress: one bar per scenario on a terminal, otherwise a periodic log line.
struct ProgressDisplay {
    terminal: Terminal,
    multi: MultiProgress,
    bars: Vec<ProgressBar>,
    verify_bar: Option<ProgressBar>,
    next_line_at: Duration,
}

impl ProgressDisplay {
    fn show(&mut self, event: &Event<'_>) {
        match *event {
            Event::Warning(text) => self.multi.suspend(|| self.terminal.warn(text)),
            Event::Running(time, scenarios) if self.terminal.shows_progress() => {
                self.draw(time, scenarios)
            }
            Event::Running(time, scenarios) if self.next_line_at <= time => {
                self.next_line_at += PROGRESS_LINE_INTERVAL;
                scenarios.iter().for_each(|it| {
                    self.terminal.info(format!(
                        "{} [{:3.0}%] {}",
                        it.name,
                        it.fraction * 100.0,
                        status_line(time, it)
                    ))
                });
            }
            Event::Checking(_, 0) => {
                self.multi.suspend(|| self.terminal.info("Verifying the log."))
            }
            Event::Checking(read, sent) if self.terminal.shows_progress() => {
                let bar = || {
                    self.multi.add(self.terminal.progress_bar(
                        sent,
                        "reading back {bar:24} {human_pos}/{human_len} records",
                    ))
                };
                self.verify_bar.get_or_insert_with(bar).set_position(read);
            }
            _ => {}
        }
    }

    fn draw(&mut self, time: Duration, scenarios: &[Progress]) {
        let width = scenarios.iter().map(|it| it.name.chars().count()).max().unwrap_or_default();
        self.bars.resize_with(scenarios.len(), || {
            self.multi
                .add(self.terminal.progress_bar(1000, "{prefix} {bar:16} {percent:>3}% {wide_msg}"))
        });
        for (bar, scenario) in self.bars.iter().zip(scenarios) {
            bar.set_prefix(format!("{:<width$}", scenario.name));
            bar.set_message(status_line(time, scenario));
            #[allow(
                clippy::cast_possible_truncation,
                clippy::cast_sign_loss,
                reason = "the fraction is between 0 and 1"
            )]
            bar.set_position((scenario.fraction * 1000.0) as u64);
        }
    }
}

fn status_line(
    time: Duration,
    Progress { vus, complete, interrupted, dropped, .. }: &Progress,
) -> String {
    let problems = [(dropped, "dropped"), (interrupted, "interrupted")];
    let problems: String = problems
        .iter()
        .filter(|it| 0 < *it.0)
        .map(|(count, label)| format!(", {count} {label}"))
        .collect();
    format!(
        "{}m{:02}s, {vus} VUs, {complete} iterations{problems}",
        time.as_secs() / 60,
        time.as_secs() % 60
    )
}

const PROGRESS_LINE_INTERVAL: Duration = Duration::from_secs(10);
