//! `ottla generate`: Grafana dashboards and Prometheus rules for monitoring a cluster, and manual pages.
//!
//! Made from the tables in `dashboards` and `alerts`, without connecting to a broker.

mod alerts;
mod dashboard;
mod dashboards;
mod expression;
mod grafana;
mod rules;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use clap::{Args, CommandFactory, Subcommand};

use crate::exit::{Exit, Failure};
use crate::terminal::Terminal;

/// Commands of `ottla generate`.
#[derive(Debug, Subcommand)]
pub(crate) enum GenerateCommand {
    /// Writes dashboards for Grafana 10 and later
    ///
    /// The dashboards are cluster, quorum, topics, groups, clients and log. Import the files into Grafana, and
    /// choose the data source and the cluster (a Prometheus job) there.
    Grafana(GrafanaArgs),
    /// Writes alerting rules for Prometheus
    ///
    /// Each alert links to a page with instructions. Each cluster must be a Prometheus job of its own, with all its
    /// nodes.
    PrometheusRules(RulesArgs),
    /// Writes a manual page for each command
    Man {
        /// Directory for the pages; created if missing
        #[arg(long, value_name = "DIR")]
        dir: PathBuf,
    },
}

/// Arguments of `ottla generate grafana`.
#[derive(Debug, Args)]
pub(crate) struct GrafanaArgs {
    /// Only this dashboard; printed to stdout without --dir
    #[arg(short, long, value_name = "NAME")]
    dashboard: Option<String>,

    /// Directory for the files, ottla-NAME.json; created if missing
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

/// Arguments of `ottla generate prometheus-rules`.
#[derive(Debug, Args)]
pub(crate) struct RulesArgs {
    /// File for the rules; printed to stdout if left out
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,

    /// Address of the pages of docs/runbook, for the links in alerts
    #[arg(long, value_name = "URL", default_value = "docs/runbook")]
    runbook: String,
}

pub(crate) fn run(command: &GenerateCommand, terminal: Terminal) -> Result<Exit, Failure> {
    match command {
        GenerateCommand::Grafana(args) => grafana(args, terminal)?,
        GenerateCommand::Man { dir } => {
            let written = std::fs::create_dir_all(dir)
                .and_then(|()| clap_mangen::generate_to(crate::Cli::command(), dir));
            written.map_err(|error| unwritten(dir, &error))?;
        }
        GenerateCommand::PrometheusRules(args) => {
            let rules = rules::yaml(alerts::ALL, &args.runbook)?;
            match &args.file {
                Some(file) => write(file, &rules, terminal)?,
                None => terminal.raw(rules.as_bytes())?,
            }
        }
    }
    Ok(Exit::Ok)
}

fn grafana(args: &GrafanaArgs, terminal: Terminal) -> Result<(), Failure> {
    let named = |name: &String| dashboards::ALL.iter().find(|one| one.name == name);
    let chosen = match &args.dashboard {
        Some(name) => match named(name) {
            Some(dashboard) => std::slice::from_ref(dashboard),
            None => return Err(choose(&format!("there is no dashboard {name:?}"))),
        },
        None => dashboards::ALL,
    };
    match (&args.dir, chosen) {
        (Some(dir), _) => {
            std::fs::create_dir_all(dir).map_err(|error| unwritten(dir, &error))?;
            for dashboard in chosen {
                let file = dir.join(format!("ottla-{}.json", dashboard.name));
                write(&file, &grafana::json(dashboard), terminal)?;
            }
            Ok(())
        }
        (None, [only]) => terminal.raw(grafana::json(only).as_bytes()),
        (None, _) => Err(choose("one dashboard can be printed, and there are several")),
    }
}

fn choose(message: &str) -> Failure {
    let names: Vec<&str> = dashboards::ALL.iter().map(|dashboard| dashboard.name).collect();
    Failure::usage(message).with_hint(format!(
        "Choose one with --dashboard: {}; or write all of them with --dir DIR.",
        names.join(", ")
    ))
}

fn write(file: &Path, text: &str, terminal: Terminal) -> Result<(), Failure> {
    std::fs::write(file, text).map_err(|error| unwritten(file, &error))?;
    terminal.say(format!("{} written", file.display()));
    Ok(())
}

fn unwritten(path: &Path, error: &std::io::Error) -> Failure {
    Failure::new(Exit::Failed, format!("{}: {error}", path.display()))
}
