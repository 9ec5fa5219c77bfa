//! `ottla schema status`, `take-over` and `hand-back`, which need the registry of an Ottla broker.

use clap::Args;
use ottla_admin::schemas::{
    RegistryStatus, SCHEMAS_TOPIC, check_cluster, check_takeover, fetch_status, set_managed,
};
use ottla_admin::{Exit, Failure};
use ottla_cli_support::pluralize;
use ottla_client::Admin;
use ottla_transcoder::RegistryClient;

use crate::output::{Render, Text};
use crate::terminal::Terminal;

#[derive(Debug, Args)]
pub(super) struct TakeOverArgs {
    /// Group of the old registry's instances, which must have no members: Confluent's schema.registry.group.id
    #[arg(long, default_value = "schema-registry")]
    group: String,
    /// Do not look for such instances, as when __consumer_offsets is offline
    #[arg(long, conflicts_with = "group")]
    skip_group_check: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

pub(super) async fn status(registry: &RegistryClient, terminal: Terminal) -> Result<Exit, Failure> {
    let status = fetch_status(registry).await?;

    terminal.print(&status)?;
    Ok(if status.current && status.problem.is_none() { Exit::Ok } else { Exit::Unhealthy })
}

pub(super) async fn take_over(
    admin: &Admin,
    registry: &RegistryClient,
    args: TakeOverArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let status = fetch_status(registry).await?;
    check_cluster(admin, registry).await?;
    if status.managed {
        terminal.info(format!("Ottla already manages {SCHEMAS_TOPIC}"));
        return terminal.print(&status).map(|()| Exit::Ok);
    }

    let group = (!args.skip_group_check).then_some(args.group.as_str());
    let obstacles = check_takeover(admin, &status, group).await?;
    if !obstacles.is_empty() {
        for obstacle in obstacles {
            terminal.report_failure(&Failure::new(Exit::Conflict, obstacle));
        }
        return Err(Failure::new(Exit::Conflict, "cannot take over; nothing was changed"));
    }

    let undetected = match group {
        Some(group) => format!("a registry outside group {group}, such as Redpanda's,"),
        None => "a running registry".to_owned(),
    };
    let warning = format!(
        "brokers will reject other writers of {SCHEMAS_TOPIC}; {undetected} is not detected"
    );
    let subjects = pluralize(status.subjects, "subject");
    let question = format!("Take over {SCHEMAS_TOPIC}, with {subjects}?");
    terminal.confirm_with_warning(args.yes, Some(&warning), &question)?;

    terminal.print(&set_managed(admin, registry, true).await?)?;
    Ok(Exit::Ok)
}

pub(super) async fn hand_back(
    admin: &Admin,
    registry: &RegistryClient,
    yes: bool,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let status = fetch_status(registry).await?;
    check_cluster(admin, registry).await?;
    if !status.managed {
        terminal.info(format!("Ottla does not manage {SCHEMAS_TOPIC}"));
        return terminal.print(&status).map(|()| Exit::Ok);
    }

    status.handback_warnings.iter().for_each(|warning| terminal.warn(warning));
    if !status.current {
        terminal.warn(format!(
            "the broker has not read {SCHEMAS_TOPIC} to its end, so warnings may be missing"
        ));
    }

    let warning = "clients will not be able to register schemas with Ottla";
    terminal.confirm_with_warning(yes, Some(warning), &format!("Hand back {SCHEMAS_TOPIC}?"))?;

    terminal.print(&set_managed(admin, registry, false).await?)?;
    Ok(Exit::Ok)
}

impl Render for RegistryStatus {
    fn text(&self, text: &mut Text) {
        let state = match (self.managed, self.restoring) {
            (true, _) => "managed by Ottla",
            (false, true) => "read-only: `ottla tier restore` has not finished",
            (false, false) if self.mirror.is_some() => "read-only until `ottla mirror promote`",
            (false, false) if self.promoted => "promoted: the first write takes it over",
            (false, false) => "read-only: not taken over",
        };
        let progress = if self.current { "current" } else { "not current" };

        text.field("url", &self.url);
        text.field("state", state);
        if let Some(mode) = self.restrictive_mode() {
            text.field("mode", format!("{mode}: clients cannot register schemas"));
        }
        text.field("offset", format!("{} ({progress})", self.offset));
        text.field("subjects", self.subjects.to_string());
        text.field("versions", self.versions.to_string());

        if self.unreadable_records > 0 {
            text.field("unreadable", pluralize(self.unreadable_records, "record"));
        }
        if !self.managed {
            self.takeover_obstacles.iter().for_each(|it| text.field("obstacle", it));
        }
        self.problem.iter().for_each(|it| text.field("problem", it));
    }
}
