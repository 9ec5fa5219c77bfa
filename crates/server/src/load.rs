//! `ottla load`: runs load scenarios, and provides equivalents of Kafka's three performance tools.

mod progress;

use std::sync::Arc;

use ottla_cli::{
    ConnectionArgs, Exit, Failure, LoadCommand, LoadRunArgs, Render, StopSignals, Terminal, Text,
};
use ottla_kafka_tools::PerfTool;
use ottla_load::{LoadError, Output, Overrides, Plan, RunOptions, RunOutcome, Segment, Summary};
use serde::Serialize;

use progress::ProgressDisplay;

pub(crate) async fn run(
    command: LoadCommand,
    mut connection: ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let has_own_brokers = true;
    connection.load_configs(has_own_brokers, terminal)?;

    let (tool, args) = match command {
        LoadCommand::Run(args) => return run_scenarios(*args, connection, terminal).await,
        LoadCommand::Producer(args) => (PerfTool::Producer, args),
        LoadCommand::Consumer(args) => (PerfTool::Consumer, args),
        LoadCommand::E2e(args) => (PerfTool::EndToEnd, args),
    };

    // The tool's own arguments may name other brokers.
    let is_explicit = args.names_brokers(&connection.brokers);
    let words = args.into_words(&connection, terminal);
    if !is_explicit && words.contains(&connection.brokers) {
        connection.check_default_brokers()?;
    }

    let code = tool.run(&words).await;
    Ok(if code == 0 { Exit::Ok } else { Exit::Failed })
}

async fn run_scenarios(
    args: LoadRunArgs,
    mut connection: ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let segment = args.execution_segment.as_deref().map(parse_segment).transpose()?;
    let plan = read_plan(&args).map_err(to_failure)?;
    if let Some(brokers) = plan.bootstrap_servers()
        && !connection.brokers_given
    {
        brokers.clone_into(&mut connection.brokers);
    } else {
        connection.check_default_brokers()?;
    }

    let mut options = RunOptions::new(ottla_cli::build_client_options(&connection)?);
    let outputs =
        args.out.into_iter().chain(args.summary_export.map(|file| format!("summary={file}")));
    options.outputs = outputs
        .map(|it| it.parse())
        .collect::<Result<_, _>>()
        .map_err(|reason| to_failure(LoadError::Invalid(reason)))?;
    options.segment = segment.unwrap_or_default();
    options.faults = args.faults;
    options.xk6_names = args.xk6_names;
    options.protected_files.extend(connection.command_config.clone());

    let verb = if args.dry_run { "Would run" } else { "Running" };
    terminal.info(format!("{verb} load against {}:", connection.brokers));
    plan.describe()
        .for_each(|(name, description)| terminal.info(format!("  * {name}: {description}")));
    if args.dry_run {
        plan.warnings().iter().for_each(|warning| terminal.warn(warning));
        return Ok(Exit::Ok);
    }

    run_plan(plan, options, terminal).await
}

fn parse_segment(text: &str) -> Result<Segment, Failure> {
    text.parse().map_err(|reason| {
        Failure::usage(format!("invalid value {text:?} for --execution-segment: {reason}"))
    })
}

fn read_plan(args: &LoadRunArgs) -> Result<Plan, LoadError> {
    let tags = args.tag.iter().cloned().collect();
    if let (Some(workload), Some(driver)) = (&args.omb_workload, &args.omb_driver) {
        return Plan::read_omb(workload, driver, &tags);
    }

    let mut overrides = Overrides::default();
    overrides.vus = args.vus;
    overrides.duration = args.duration.clone();
    overrides.iterations = args.iterations;

    Plan::read_with_overrides(&args.file.clone().unwrap_or_default(), &tags, &overrides)
}

async fn run_plan(plan: Plan, options: RunOptions, terminal: Terminal) -> Result<Exit, Failure> {
    // Raise the open file limit if possible, because every simulated client opens its own connections.
    let _ = ottla_sys::raise_open_files_max();

    let mut signals = StopSignals::new()?;
    let (interrupt, interrupted) = tokio::sync::oneshot::channel();
    let skip_checks = Arc::clone(&options.skip_checks);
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

    let is_stdout_taken = options.outputs.iter().any(Output::is_stdout);
    let mut display = ProgressDisplay::new(terminal);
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
        text.styled_line(&self.text);
    }
}
