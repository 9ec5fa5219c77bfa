//! `ottla cluster health`: prints the diagnosis of a cluster, and advice on how it is set up.

use ottla_admin::diagnosis::{Health, Severity, Unchecked, Vantage, check_health};
use ottla_admin::{Exit, Failure};
use ottla_cli_support::pluralize;
use ottla_client::Admin;

use crate::output::{Render, Text};
use crate::terminal::Terminal;

impl Render for Health {
    fn text(&self, text: &mut Text) {
        for finding in self.findings.iter().chain(&self.advisories) {
            let (label, indent) = match (finding.cause, finding.severity) {
                (Some(_), _) => ("        - ", "          "),
                (None, Severity::Warning) => ("warning ", "        "),
                (None, Severity::Failed) => ("FAILED  ", "        "),
            };

            text.line(format!("{label}{}", finding.summary()));
            if let Some(advice) = finding.own_advice() {
                text.line(format!("{indent}{advice}"));
            }
        }

        for Unchecked { check, gap } in &self.unchecked {
            text.line(format!("skipped {check}: {}", gap.detail));
        }

        let verdict = match (self.healthy, self.findings.is_empty()) {
            (true, true) => "healthy",
            (true, false) => "healthy except for share groups",
            (false, _) => "not healthy",
        };
        let brokers = pluralize(self.brokers, "broker");
        let topics = pluralize(self.topics, "topic");
        let partitions = pluralize(self.partitions, "partition");
        let moving = match self.moving {
            0 => String::new(),
            moving => format!(", {moving} being reassigned"),
        };
        text.line(format!("{verdict}: {brokers}, {topics}, {partitions}{moving}"));
    }
}

pub(crate) async fn run(
    admin: &Admin,
    vantage: Vantage,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let health = check_health(admin, vantage).await?;
    terminal.print(&health)?;

    Ok(if health.healthy { Exit::Ok } else { Exit::Unhealthy })
}
