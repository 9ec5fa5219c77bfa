//! The text form of `ottla migrate plan`: the steps to Ottla, their cost, and the obstacles.

use ottla_admin::migrate::{Obstacle, Plan, Severity, Step, WriteLoad};
use ottla_admin::text::format_bytes;
use ottla_cli_support::pluralize;

use crate::output::{Render, Text};
use crate::table::Table;

impl Render for Plan {
    fn text(&self, text: &mut Text) {
        if self.steps.is_empty() {
            return text.line("Every node runs Ottla.");
        }

        text.table(&steps_table(&self.steps));
        text.blank_line();
        text.line(
            "`ottla migrate back` undoes every step. What cannot be undone comes only afterwards:",
        );
        self.irreversible.iter().for_each(|it| text.line(format!("  - {it}")));

        if !self.write_load.is_empty() {
            text.blank_line();
            text.line("Ottla fsyncs before it acknowledges, which adds the disk's latency to produce requests.");
            text.line("Each log directory syncs its written partitions together. ottla.durability=os turns that off.");
            let mut table =
                Table::new(&["broker", "written per second", "written partitions", "log dirs"]);
            for WriteLoad { broker, bytes_per_second, written_partitions, log_dirs } in
                &self.write_load
            {
                let rate = format_bytes(*bytes_per_second);
                table.row([
                    broker.to_string(),
                    rate,
                    written_partitions.to_string(),
                    log_dirs.to_string(),
                ]);
            }
            text.table(&table);
        }

        text.blank_line();
        self.obstacles.iter().for_each(|it| render_obstacle(it, text));
        let count = |severity| self.obstacles.iter().filter(|it| it.severity == severity).count();
        text.line(match (count(Severity::Blocker), count(Severity::Downtime)) {
            (0, 0) => format!("ready: {}", pluralize(self.steps.len(), "step")),
            (0, _) => "not ready without downtime".to_owned(),
            (blockers, _) => format!("not ready: {}", pluralize(blockers, "blocker")),
        });
    }
}

pub(super) fn steps_table(steps: &[Step]) -> Table {
    let mut table = Table::new(&["step", "node", "roles", "effect"]);
    for (number, step) in (1..).zip(steps) {
        for (line, effect) in step.effects.iter().enumerate() {
            let cell = |text: String| if line == 0 { text } else { String::new() };
            let cells = [format!("{number}"), step.node.to_string(), step.roles.to_owned()];
            let [number, node, roles] = cells.map(cell);
            table.row([number, node, roles, (*effect).to_owned()]);
        }
    }
    table
}

pub(super) fn render_obstacle(obstacle: &Obstacle, text: &mut Text) {
    let severity = match obstacle.severity {
        Severity::Blocker => "BLOCKER ",
        Severity::Downtime => "DOWNTIME",
        Severity::Warning => "warning ",
    };
    text.line(format!("{severity} {}", obstacle.summary()));
    text.line(format!("         {}", obstacle.advice));
}
