//! `ottla generate`: Grafana dashboards and Prometheus rules for monitoring a cluster, and man pages.
//!
//! Generated from the tables in `dashboards` and `alerts`, without connecting to a broker.

mod alerts;
mod dashboard;
mod dashboards;
mod expression;
mod grafana;
mod rules;
#[cfg(test)]
mod tests;

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use ottla_admin::{Exit, Failure};

use crate::terminal::Terminal;

/// Commands of `ottla generate`.
#[derive(Debug, Subcommand)]
pub(crate) enum GenerateCommand {
    /// Generate dashboards for Grafana 10 and later
    ///
    /// The dashboards are cluster, quorum, topics, groups, clients and log. Import the files into Grafana, then select
    /// the data source and the cluster (a Prometheus job).
    Grafana(GrafanaArgs),
    /// Generate Prometheus alerting rules
    ///
    /// Each alert links to a runbook page. Each cluster must be a separate Prometheus job that scrapes all of its
    /// nodes.
    PrometheusRules(RulesArgs),
    /// Generate a man page for each command
    Man {
        /// Output directory; created if missing
        #[arg(long, value_name = "DIR")]
        dir: PathBuf,
    },
}

/// Arguments of `ottla generate grafana`.
#[derive(Debug, Args)]
pub(crate) struct GrafanaArgs {
    /// Only generate this dashboard; printed to stdout unless --dir is set
    #[arg(short, long, value_name = "NAME")]
    dashboard: Option<String>,

    /// Output directory for the ottla-NAME.json files, created if missing; required without --dashboard
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

/// Arguments of `ottla generate prometheus-rules`.
#[derive(Debug, Args)]
pub(crate) struct RulesArgs {
    /// Output file; defaults to stdout
    #[arg(long, value_name = "FILE")]
    file: Option<PathBuf>,

    /// Base URL of the docs/runbook pages that the alerts link to
    #[arg(long, value_name = "URL", default_value = "docs/runbook")]
    runbook: String,
}

/// `definition` is the whole command line, for the man pages.
pub(crate) fn run(
    command: &GenerateCommand,
    definition: fn() -> clap::Command,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    match command {
        GenerateCommand::Grafana(args) => generate_dashboards(args, terminal)?,
        GenerateCommand::Man { dir } => {
            let written = std::fs::create_dir_all(dir)
                .and_then(|()| clap_mangen::generate_to(definition(), dir));
            written.map_err(|error| write_error(dir, &error))?;
        }
        GenerateCommand::PrometheusRules(args) => {
            let rules = rules::render_yaml(alerts::ALL, &args.runbook)?;
            match &args.file {
                Some(file) => write(file, &rules, terminal)?,
                None => terminal.write_raw(rules.as_bytes())?,
            }
        }
    }
    Ok(Exit::Ok)
}

fn generate_dashboards(args: &GrafanaArgs, terminal: Terminal) -> Result<(), Failure> {
    let find_dashboard = |name: &String| dashboards::ALL.iter().find(|it| it.name == name);
    let selected = match &args.dashboard {
        Some(name) => match find_dashboard(name) {
            Some(dashboard) => std::slice::from_ref(dashboard),
            None => return Err(dashboard_usage_error(&format!("unknown dashboard {name:?}"))),
        },
        None => dashboards::ALL,
    };
    match (&args.dir, selected) {
        (Some(dir), _) => {
            std::fs::create_dir_all(dir).map_err(|error| write_error(dir, &error))?;
            for dashboard in selected {
                let file = dir.join(format!("ottla-{}.json", dashboard.name));
                write(&file, &grafana::render_json(dashboard), terminal)?;
            }
            Ok(())
        }
        (None, [only]) => terminal.write_raw(grafana::render_json(only).as_bytes()),
        (None, _) => Err(dashboard_usage_error("only one dashboard can be printed to stdout")),
    }
}

fn dashboard_usage_error(message: &str) -> Failure {
    let names: Vec<&str> = dashboards::ALL.iter().map(|dashboard| dashboard.name).collect();
    Failure::usage(message).with_hint(format!(
        "Choose one with --dashboard ({}), or write all of them with --dir DIR.",
        names.join(", ")
    ))
}

fn write(file: &Path, text: &str, terminal: Terminal) -> Result<(), Failure> {
    std::fs::write(file, text).map_err(|error| write_error(file, &error))?;
    terminal.info(format!("wrote {}", file.display()));
    Ok(())
}

fn write_error(path: &Path, error: &std::io::Error) -> Failure {
    Failure::new(Exit::Failed, format!("failed to write {}: {error}", path.display()))
}
