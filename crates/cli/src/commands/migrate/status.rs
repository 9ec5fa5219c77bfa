//! The text form of `ottla migrate status`: what each node runs, and whether the cluster can go back to Kafka.

use ottla_admin::diagnosis::{LEADERLESS_ADVICE, MIXED_BROKERS_ADVICE, MIXED_QUORUM_ADVICE};
use ottla_admin::migrate::{NodeRow, PendingStep, Software, Status};
use ottla_cli_support::pluralize;

use super::plan::render_obstacle;
use crate::output::{Render, Text, format_or_dash};
use crate::table::Table;

impl Render for Status {
    fn text(&self, text: &mut Text) {
        let mut table = Table::new(&["node", "roles", "runs", "quorum"]);
        for NodeRow { id, roles, software, last_software, quorum_role, .. } in &self.nodes {
            let software = match (software, last_software) {
                (Some(software), _) => software.to_string(),
                (None, Some(last)) => format!("no response; was {last}"),
                (None, None) => "no response".to_owned(),
            };
            table.row([
                id.to_string(),
                (*roles).to_owned(),
                software,
                format_or_dash(*quorum_role),
            ]);
        }
        text.table(&table);

        text.blank_line();
        let on_ottla = self.nodes.iter().filter(|it| it.software == Some(Software::Ottla)).count();
        text.line(format!("Ottla runs on {on_ottla} of {}.", pluralize(self.nodes.len(), "node")));
        if let Some(PendingStep { node, target }) = self.pending {
            let command = if target == Software::Ottla { "run" } else { "back" };
            text.line(format!("Starting {target} on node {node} has not finished; `ottla migrate {command}` resumes it."));
        }
        if !self.has_controller {
            text.line(format!("There is no active controller. {LEADERLESS_ADVICE}"));
        }

        if self.mixed_brokers {
            text.line(MIXED_BROKERS_ADVICE);
        }
        if self.mixed_quorum {
            text.line(MIXED_QUORUM_ADVICE);
        }

        if !self.back_blockers.is_empty() {
            text.line("`ottla migrate back` would refuse:");
        } else if on_ottla > 0 && self.has_controller {
            text.line("`ottla migrate back` can return the cluster to Kafka.");
        }
        self.back_blockers.iter().for_each(|it| render_obstacle(it, text));
    }
}
