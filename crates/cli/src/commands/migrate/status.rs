//! `ottla migrate status`: what each node runs, and whether the cluster can go back to Kafka.

use ottla_cli_support::pluralize;
use serde::Serialize;

use super::StateArgs;
use super::inventory::{Inventory, Software, SurveyedNode, Surveyor};
use super::obstacles::{self, Obstacle, Severity};
use super::state::{PendingStep, State};
use crate::diagnosis::{LEADERLESS_ADVICE, MIXED_BROKERS_ADVICE, MIXED_QUORUM_ADVICE};
use crate::exit::{Exit, Failure};
use crate::output::{Render, Text, format_or_dash};
use crate::table::Table;
use crate::terminal::Terminal;

#[derive(Serialize)]
struct NodeRow {
    id: u32,
    roles: &'static str,
    software: Option<Software>,
    /// What it ran when it last responded.
    last_software: Option<Software>,
    /// `leader`, `voter`, or `standby` for a voter that only follows a leader of the other software.
    quorum_role: Option<&'static str>,
    error: Option<String>,
}

#[derive(Serialize)]
struct Status {
    nodes: Vec<NodeRow>,
    pending: Option<PendingStep>,
    has_controller: bool,
    mixed_brokers: bool,
    mixed_quorum: bool,
    /// What keeps the cluster from going back to Kafka.
    back_blockers: Vec<Obstacle>,
}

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

        for (applies, advice) in
            [(self.mixed_brokers, MIXED_BROKERS_ADVICE), (self.mixed_quorum, MIXED_QUORUM_ADVICE)]
        {
            if applies {
                text.line(advice);
            }
        }

        match self.back_blockers.is_empty() {
            true if on_ottla == 0 || !self.has_controller => {}
            true => text.line("`ottla migrate back` can return the cluster to Kafka."),
            false => text.line("`ottla migrate back` would refuse:"),
        }
        self.back_blockers.iter().for_each(|it| it.render(text));
    }
}

pub(super) async fn run(
    args: &StateArgs,
    surveyor: &Surveyor,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let mut state = State::read(&args.state, surveyor.admin.describe_cluster().await?.id)?;
    let stored = state.nodes();
    let nodes = surveyor.try_list_nodes(&stored).await?.unwrap_or(stored);
    let inventory = surveyor.query_all(&nodes).await?;
    state.warn_if_missing(&args.state, &inventory, terminal);
    state.record(&inventory);
    print(inventory, &state, args, terminal).map(|()| Exit::Ok)
}

pub(super) fn print(
    inventory: Inventory,
    state: &State,
    args: &StateArgs,
    terminal: Terminal,
) -> Result<(), Failure> {
    let mut back_blockers = obstacles::to_kafka(&inventory, state.kafka_features(args).as_ref());
    back_blockers.retain(|it| {
        it.severity == Severity::Blocker && !inventory.steps(Software::Kafka).is_empty()
    });
    // `back` first starts the node of an interrupted step.
    back_blockers.retain(|it| state.pending.is_none_or(|step| !it.is_outage_of(step.node)));

    let software = |it: &SurveyedNode| it.report.as_ref().ok().map(|report| report.software);
    let leader = inventory.nodes.iter().find(|it| it.node.is_quorum_leader).and_then(software);
    let is_mixed = |has_role: fn(&SurveyedNode) -> bool| {
        let runs = |software| inventory.nodes.iter().any(|it| has_role(it) && it.runs(software));
        runs(Software::Kafka) && runs(Software::Ottla)
    };

    let row = |it: &SurveyedNode| NodeRow {
        id: it.node.id.0,
        roles: it.node.roles(),
        software: software(it),
        last_software: state.last_software(it.node.id),
        quorum_role: it.node.is_voter.then(|| match leader.zip(software(it)) {
            _ if it.node.is_quorum_leader => "leader",
            Some((leader, own)) if leader != own => "standby",
            _ => "voter",
        }),
        error: it.report.as_ref().err().cloned(),
    };

    terminal.print(&Status {
        nodes: inventory.nodes.iter().map(row).collect(),
        pending: state.pending,
        has_controller: inventory.nodes.iter().any(|it| it.node.is_quorum_leader),
        mixed_brokers: is_mixed(|it| it.node.is_broker),
        mixed_quorum: is_mixed(|it| it.node.is_voter),
        back_blockers,
    })
}
