//! `ottla load`: runs load scenarios, and provides equivalents of Kafka's three performance tools.

mod progress;
mod stop_signals;

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;

use clap::{Args, Subcommand, ValueEnum};
use ottla_kafka_tools::PerfTool;
use ottla_load::{LoadError, Output, Overrides, Plan, RunOptions, RunOutcome, Segment, Summary};
use serde::Serialize;

use crate::args::{ConnectionArgs, Origin, OutputFormat};
use crate::exit::{Exit, Failure};
use crate::output::{Render, Text};
use crate::terminal::Terminal;
use progress::ProgressDisplay;
use stop_signals::StopSignals;

#[derive(Debug, Subcommand)]
pub(crate) enum LoadCommand {
    /// Run the load scenarios in a file, check for lost, duplicated or changed records, and print a k6-style report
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

Exit codes, as in k6: 99 threshold crossed, 100 setup timed out, 101 teardown timed out, 104 invalid file, 105 interrupted, 107 failed or unfinished iterations, undelivered records, or another failure.";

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
    /// (repeatable); `-o KIND=TARGET` also works
    #[arg(long, value_name = "KIND=TARGET")]
    out: Vec<String>,
    /// Run every scenario with this many VUs instead of its executor
    #[arg(short = 'u', long, value_name = "N", conflicts_with = "omb_workload")]
    vus: Option<u64>,
    /// Run every scenario's VUs for this long, such as 30s, instead of its executor
    #[arg(short, long, value_name = "TIME", conflicts_with = "omb_workload")]
    duration: Option<String>,
    /// Run this many iterations of every scenario, shared by its VUs, instead of its executor
    #[arg(short, long, value_name = "N", conflicts_with = "omb_workload")]
    iterations: Option<u64>,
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

/// Inserts `--` so that flags of Kafka's tools, such as `--timeout`, are not parsed as global options. For
/// `load run`, turns k6's `-o OUTPUT` into `--out`, unless the value is a format of the global `-o`.
pub(crate) fn escape_tool_flags(arguments: &mut Vec<OsString>) {
    let is_tool = |word: &OsString| ["producer", "consumer", "e2e"].iter().any(|tool| word == tool);
    if matches!(&arguments[..], [_, load, tool, ..] if load == "load" && is_tool(tool)) {
        arguments.insert(3, "--".into());
    }
    let is_load = arguments
        .get(1)
        .is_some_and(|first| first == "load" || first.as_encoded_bytes().starts_with(b"-"));
    let Some(start) = arguments.windows(2).position(|pair| is_load && pair == ["load", "run"])
    else {
        return;
    };
    let is_output = |value: &str| OutputFormat::from_str(value, false).is_err();
    let mut words = arguments.iter_mut().skip(start).take_while(|word| *word != "--").peekable();
    while let Some(word) = words.next() {
        match word
            .to_str()
            .and_then(|word| word.strip_prefix("-o"))
            .map(|it| it.trim_start_matches('='))
        {
            Some("") if words.peek().and_then(|next| next.to_str()).is_some_and(is_output) => {
                *word = "--out".into()
            }
            Some(value) if !value.is_empty() && is_output(value) => {
                *word = format!("--out={value}").into()
            }
            _ => {}
        }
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
    add_connection_flags(&mut words, connection, terminal);
    Ok(if Box::pin(tool.run(&words)).await == 0 { Exit::Ok } else { Exit::Failed })
}

/// Passes the brokers and the client config file on to a tool, unless its own arguments name them.
fn add_connection_flags(words: &mut Vec<String>, connection: &ConnectionArgs, terminal: Terminal) {
    words
        .iter_mut()
        .filter(|word| *word == "-b" || *word == "--brokers")
        .for_each(|word| *word = "--bootstrap-server".to_owned());
    let takes_flags = words.first().is_some_and(|first| first.starts_with('-'));
    let has_file = words.iter().any(|word| word.starts_with("--") && word.contains("config"));
    let has_brokers =
        words.iter().any(|word| word.trim_start_matches('-').starts_with("bootstrap"));
    let origins = connection.origins;
    if takes_flags && !has_brokers && (connection.brokers_given || !has_file) {
        words.extend(["--bootstrap-server".to_owned(), connection.brokers.clone()]);
    } else if origins.brokers == Origin::CommandLine {
        terminal.warn("--brokers has no effect: the tool's own arguments name the brokers");
    }
    if let Some(file) = connection.command_config.as_ref().filter(|_| takes_flags && !has_file) {
        words.extend(["--command-config".to_owned(), file.display().to_string()]);
    } else if origins.file.max(origins.profile) == Origin::CommandLine {
        terminal.warn(
            "the client configs of --command-config or --profile have no effect: the tool's own arguments set them",
        );
    }
}

async fn run_scenarios(
    args: RunArgs,
    mut connection: ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let (tags, mut overrides) = (args.tag.into_iter().collect(), Overrides::default());
    (overrides.vus, overrides.duration, overrides.iterations) =
        (args.vus, args.duration, args.iterations);
    let plan = match args.omb_workload.zip(args.omb_driver) {
        Some((workload, driver)) => Plan::read_omb(&workload, &driver, &tags),
        None => Plan::read_with_overrides(&args.file.unwrap_or_default(), &tags, &overrides),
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
    options.protected_files.extend(connection.command_config.clone());
    let is_stdout_taken = options.outputs.iter().any(Output::is_stdout);
    let verb = if args.dry_run { "Would run" } else { "Running" };
    terminal.info(format!("{verb} load against {}:", connection.brokers));
    plan.describe()
        .for_each(|(name, description)| terminal.info(format!("  * {name}: {description}")));
    if args.dry_run {
        plan.warnings().iter().for_each(|warning| terminal.warn(warning));
        return Ok(Exit::Ok);
    }
    // Raise the open file limit if possible, because every simulated client opens its own connections.
    let _ = ottla_sys::raise_open_files_max();
    let (mut signals, (interrupt, interrupted)) =
        (StopSignals::new()?, tokio::sync::oneshot::channel());
    let (mut display, skip_checks) =
        (ProgressDisplay::new(terminal), Arc::clone(&options.skip_checks));
    let third_signal = async {
        signals.next().await;
        terminal.info(
            "Stopping the load and verifying the log; press Ctrl-C again to skip the verification.",
        );
        let _ = interrupt.send(());
        signals.next().await;
        terminal.info("Reverting faults and tearing down; press Ctrl-C again to exit immediately.");
        skip_checks.notify_one();
        signals.next().await;
    };
    let summary = tokio::select! {
        summary = ottla_load::run(plan, options, async { drop(interrupted.await) }, |event| display.show(&event)) => summary,
        () = third_signal => return Ok(Exit::LoadInterrupted),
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
        _ => Err(Failure::new(
            Exit::LoadFailed,
            format!("the run failed: {}", summary.failures().first().map_or("", String::as_str)),
        )),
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
