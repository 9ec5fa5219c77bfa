//! `ottla migrate plan`: the steps to Ottla, their cost, and the obstacles.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use ottla_cli_support::pluralize;
use ottla_client::{Admin, ClientError};
use ottla_types::NodeId;
use serde::Serialize;

use super::inventory::{Inventory, Software, Surveyor};
use super::obstacles::{self, Obstacle, Severity};
use crate::exit::{Exit, Failure};
use crate::output::{Render, Text, format_bytes};
use crate::table::Table;
use crate::terminal::Terminal;

/// How long the brokers' logs are watched to measure their write load.
const SAMPLE_TIME: Duration = Duration::from_secs(2);

/// What would keep the cluster from going back. No step of a migration does any of it.
const IRREVERSIBLE: [&str; 2] = [
    "raising metadata.version beyond what your Kafka release supports",
    "restoring a topic from tiered storage, unless you delete it again",
];

#[derive(Debug, Serialize)]
pub(super) struct Step {
    pub(super) node: u32,
    roles: &'static str,
    /// What the step costs.
    effects: Vec<&'static str>,
    reversible: bool,
}

/// What a broker would have to fsync.
#[derive(Serialize)]
struct WriteLoad {
    broker: u32,
    bytes_per_second: u64,
    written_partitions: usize,
    log_dirs: usize,
}

#[derive(Serialize)]
struct Plan {
    ready: bool,
    steps: Vec<Step>,
    obstacles: Vec<Obstacle>,
    write_load: Vec<WriteLoad>,
    irreversible: [&'static str; 2],
}

/// The steps from `inventory` until every node runs `target`.
pub(super) fn steps(inventory: &Inventory, target: Software) -> Vec<Step> {
    let voters = || inventory.nodes.iter().filter(|it| it.node.is_voter);
    let total = voters().count();
    let mut replaced = voters().filter(|it| it.runs(target)).count();

    let mut steps = Vec::new();
    for node in inventory.steps(target) {
        let mut effects = Vec::from_iter(
            node.is_broker.then_some("its partitions lack a replica until it has caught up"),
        );
        replaced += usize::from(node.is_voter);
        if node.is_voter && replaced == total / 2 + 1 {
            effects.push(match target {
                Software::Ottla => {
                    "no controller until Ottla has started; Ottla then leads the quorum"
                }
                Software::Kafka => {
                    "no controller until Kafka has started; Kafka then leads the quorum"
                }
            });
        }
        if node.is_voter {
            effects.push(match replaced == total {
                true => "the quorum regains its fault tolerance",
                false => "the quorum is mixed, and tolerates fewer failures",
            });
        }

        steps.push(Step { node: node.id.0, roles: node.roles(), effects, reversible: true });
    }
    steps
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
        self.obstacles.iter().for_each(|it| it.render(text));
        let count = |severity| self.obstacles.iter().filter(|it| it.severity == severity).count();
        text.line(match (count(Severity::Blocker), count(Severity::Downtime)) {
            (0, 0) => format!("ready: {}", pluralize(self.steps.len(), "step")),
            (0, _) => "not ready without downtime".to_owned(),
            (blockers, _) => format!("not ready: {}", pluralize(blockers, "blocker")),
        });
    }
}

pub(super) async fn run(surveyor: &Surveyor, terminal: Terminal) -> Result<Exit, Failure> {
    let inventory = surveyor.query_all(&surveyor.list_nodes().await?).await?;
    let brokers = inventory.nodes.iter().filter(|it| it.node.is_broker && it.runs(Software::Kafka));
    let samples = try_join_all(brokers.map(|it| measure_writes(&surveyor.admin, it.node.id))).await;
    let write_load = samples.unwrap_or_else(|error| {
        terminal.warn(format!("cannot measure the write load: {error}"));
        Vec::new()
    });
    let obstacles = obstacles::to_ottla(&inventory);
    let ready = obstacles.iter().all(|it| it.severity == Severity::Warning);
    let steps = steps(&inventory, Software::Ottla);
    terminal.print(&Plan { ready, steps, obstacles, write_load, irreversible: IRREVERSIBLE })?;
    Ok(if ready { Exit::Ok } else { Exit::Unhealthy })
}

/// Compares the sizes of a broker's replicas over [`SAMPLE_TIME`].
async fn measure_writes(admin: &Admin, broker: NodeId) -> Result<WriteLoad, ClientError> {
    let sample = async || {
        let dirs = admin.describe_log_dirs(broker).await?;
        let replicas = dirs.iter().flat_map(|dir| &dir.replicas);
        let sizes = BTreeMap::from_iter(
            replicas.map(|it| ((it.topic.clone(), it.partition), it.size_bytes)),
        );
        Ok::<_, ClientError>((sizes, dirs.len(), Instant::now()))
    };
    let (before, _, started) = sample().await?;
    tokio::time::sleep(SAMPLE_TIME).await;
    let (after, log_dirs, ended) = sample().await?;
    let growth = after.iter().filter_map(|(key, size)| size.checked_sub(*before.get(key)?));
    let growth = Vec::from_iter(growth.filter(|bytes| *bytes > 0));
    let millis = u64::try_from((ended - started).as_millis()).unwrap_or(u64::MAX).max(1);
    let bytes_per_second = growth.iter().sum::<u64>().saturating_mul(1000) / millis;
    Ok(WriteLoad { broker: broker.0, bytes_per_second, written_partitions: growth.len(), log_dirs })
}
