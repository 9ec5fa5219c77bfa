//! The arguments of `ottla load`, which the binary executes.

use std::ffi::OsString;
use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};

use crate::args::{ConnectionArgs, Origin};
use crate::output::OutputFormat;
use crate::terminal::Terminal;

/// The subcommands of `ottla load`.
#[derive(Clone, Debug, Subcommand)]
pub enum LoadCommand {
    /// Run the load scenarios in a file, check for lost, duplicated or changed records, and print a k6-style report
    #[command(after_help = RUN_HELP)]
    Run(Box<LoadRunArgs>),
    /// Run Ottla's version of kafka-producer-perf-test
    Producer(PerfToolArgs),
    /// Run Ottla's version of kafka-consumer-perf-test
    Consumer(PerfToolArgs),
    /// Run Ottla's version of kafka-e2e-latency
    E2e(PerfToolArgs),
}

const RUN_HELP: &str = "\
Example file:
  setup: {topics: {orders: {partitions: 6}}}
  scenarios:
    orders: {action: e2e, topic: orders, rate: 1000, duration: 30s}
  thresholds:
    kafka_e2e_latency: [p(99)<200]

Exit codes, as in k6: 99 threshold crossed, 100 setup timed out, 101 teardown timed out, 104 invalid file, 105 interrupted, 107 failed or unfinished iterations, undelivered records, or another failure.";

/// Arguments of `ottla load run`.
#[derive(Clone, Debug, Args)]
#[non_exhaustive]
pub struct LoadRunArgs {
    /// Scenario file in YAML format, or in TOML format if the file name ends in .toml
    #[arg(
        value_name = "FILE",
        required_unless_present = "omb_workload",
        conflicts_with = "omb_workload"
    )]
    pub file: Option<PathBuf>,
    /// Metrics output: json=FILE, csv=FILE, html=FILE, omb=FILE, prometheus=:PORT, prometheus-rw=URL or otlp=URL
    /// (repeatable); `-o KIND=TARGET` also works
    #[arg(long, value_name = "KIND=TARGET")]
    pub out: Vec<String>,
    /// Run every scenario with this many VUs instead of its executor
    #[arg(short = 'u', long, value_name = "N", conflicts_with = "omb_workload")]
    pub vus: Option<u64>,
    /// Run every scenario's VUs for this long, such as 30s, instead of its executor
    #[arg(short, long, value_name = "TIME", conflicts_with = "omb_workload")]
    pub duration: Option<String>,
    /// Run this many iterations of every scenario, shared by its VUs, instead of its executor
    #[arg(short, long, value_name = "N", conflicts_with = "omb_workload")]
    pub iterations: Option<u64>,
    /// Also write the summary to this file as JSON
    #[arg(long, value_name = "FILE")]
    pub summary_export: Option<String>,
    /// Add a tag to all samples (repeatable)
    #[arg(long, value_name = "NAME=VALUE", value_parser = parse_tag)]
    pub tag: Vec<(String, String)>,
    /// Portion of the total load that this machine generates; for example, 0:1/3 is the first third
    #[arg(long, value_name = "FROM:TO")]
    pub execution_segment: Option<String>,
    /// Address of the fault injection endpoint, which a multi-node `ottla dev` prints at startup
    #[arg(long, value_name = "HOST:PORT")]
    pub faults: Option<String>,
    /// OpenMessaging Benchmark workload to run instead of FILE; requires --omb-driver
    #[arg(long, value_name = "FILE", requires = "omb_driver")]
    pub omb_workload: Option<PathBuf>,
    /// OpenMessaging Benchmark driver file
    #[arg(long, value_name = "FILE", requires = "omb_workload")]
    pub omb_driver: Option<PathBuf>,
    /// Also emit the main producer and consumer metrics under their xk6-kafka names
    #[arg(long)]
    pub xk6_names: bool,
    /// Parse the file and show the scenarios without running them
    #[arg(long)]
    pub dry_run: bool,
}

/// Arguments of one of Kafka's performance tools.
#[derive(Clone, Debug, Args)]
pub struct PerfToolArgs {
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
        // After the program name, `load` and the tool.
        arguments.insert(3, "--".into());
    }

    // Global options may come before the command.
    let may_be_load = arguments
        .get(1)
        .is_some_and(|first| first == "load" || first.as_encoded_bytes().starts_with(b"-"));
    if may_be_load
        && let Some(start) = arguments.windows(2).position(|pair| pair == ["load", "run"])
    {
        rename_k6_output_flags(arguments.iter_mut().skip(start));
    }
}

/// Rewrites `-o OUTPUT`, `-oOUTPUT` and `-o=OUTPUT` up to the first `--`.
fn rename_k6_output_flags<'a>(words: impl Iterator<Item = &'a mut OsString>) {
    let is_k6_output = |value: &str| OutputFormat::from_str(value, false).is_err();

    let mut words = words.take_while(|word| *word != "--").peekable();
    while let Some(word) = words.next() {
        let Some(suffix) = word.to_str().and_then(|word| word.strip_prefix("-o")) else { continue };
        let attached_value = suffix.trim_start_matches('=');

        if attached_value.is_empty() {
            let next_word = words.peek().and_then(|next| next.to_str());
            if next_word.is_some_and(is_k6_output) {
                *word = "--out".into();
            }
        } else if is_k6_output(attached_value) {
            *word = format!("--out={attached_value}").into();
        }
    }
}

impl PerfToolArgs {
    /// Whether the tool's own arguments have this list of brokers.
    pub fn names_brokers(&self, brokers: &str) -> bool {
        self.words.iter().any(|word| word == brokers)
    }

    /// The tool's arguments, including those that the global options imply.
    pub fn into_words(mut self, connection: &ConnectionArgs, terminal: Terminal) -> Vec<String> {
        add_connection_flags(&mut self.words, connection, terminal);
        self.words
    }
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

    if takes_flags
        && !has_file
        && let Some(file) = &connection.command_config
    {
        words.extend(["--command-config".to_owned(), file.display().to_string()]);
    } else if origins.file.max(origins.profile) == Origin::CommandLine {
        terminal.warn(
            "the client configs of --command-config or --profile have no effect: the tool's own arguments set them",
        );
    }
}
