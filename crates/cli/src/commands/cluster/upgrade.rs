//! `ottla cluster upgrade`: the release that each node runs, and the feature levels that enable new functionality.

use clap::{Args, Subcommand};
use ottla_admin::Failure;
use ottla_admin::cluster::{LevelChange, UpgradeStatus, format_level};
use ottla_client::{Admin, FeatureUpgrade};
use ottla_metadata::features::{METADATA_VERSION, MetadataVersion};

use crate::output::{Render, Text, format_list, format_or_dash};
use crate::table::Table;
use crate::terminal::Terminal;

/// Commands of `ottla cluster upgrade`.
#[derive(Debug, Subcommand)]
pub(crate) enum UpgradeCommand {
    /// Show each node's release, the features that `finalize` would enable, and any nodes that do not support them yet
    Status,
    /// Upgrade all features except kraft.version to the levels of a release; every node must support those levels
    Finalize {
        /// Kafka release whose feature levels to use, such as 4.4; defaults to 4.3
        #[arg(long, value_name = "VERSION", value_parser = parse_release)]
        to: Option<MetadataVersion>,
        #[command(flatten)]
        how: ConfirmArgs,
    },
    /// Downgrade all features except kraft.version to the levels of an older release, or report why that is impossible
    Downgrade {
        /// Kafka release whose feature levels to use, such as 4.1
        #[arg(long, value_name = "VERSION", value_parser = parse_release)]
        to: MetadataVersion,
        #[command(flatten)]
        how: ConfirmArgs,
    },
}

/// The dry-run and confirmation options.
#[derive(Debug, Args)]
pub(crate) struct ConfirmArgs {
    /// Validate the change without applying it
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

pub(crate) fn parse_release(text: &str) -> Result<MetadataVersion, String> {
    let oldest = MetadataVersion::MINIMUM;
    let newest = MetadataVersion::MAXIMUM;
    let found = MetadataVersion::parse(text).filter(|version| *version <= newest);
    found.ok_or_else(|| {
        format!("supported releases are {} to {}", oldest.release(), newest.release())
    })
}

pub(super) async fn run(
    command: UpgradeCommand,
    admin: &Admin,
    terminal: Terminal,
) -> Result<(), Failure> {
    match command {
        UpgradeCommand::Status => {
            let status =
                UpgradeStatus::fetch(admin, MetadataVersion::LATEST, FeatureUpgrade::Upgrade)
                    .await?;
            terminal.print(&status)
        }
        UpgradeCommand::Finalize { to, how } => {
            let release = to.unwrap_or(MetadataVersion::LATEST);
            change_levels(admin, release, FeatureUpgrade::Upgrade, &how, terminal).await
        }
        UpgradeCommand::Downgrade { to, how } => {
            change_levels(admin, to, FeatureUpgrade::SafeDowngrade, &how, terminal).await
        }
    }
}

async fn change_levels(
    admin: &Admin,
    release: MetadataVersion,
    direction: FeatureUpgrade,
    confirmation: &ConfirmArgs,
    terminal: Terminal,
) -> Result<(), Failure> {
    let status = UpgradeStatus::fetch(admin, release, direction).await?;
    terminal.print(&status)?;
    if status.changes.is_empty() {
        return Ok(());
    }

    status.validate(admin).await?;
    if confirmation.dry_run {
        terminal.info("The controller would accept this change. Nothing was changed.");
        return Ok(());
    }

    terminal.confirm(confirmation.yes, "Change these feature levels?")?;
    status.apply(admin).await?;
    terminal.info("Feature levels updated.");
    Ok(())
}

impl Render for UpgradeStatus {
    fn text(&self, text: &mut Text) {
        let mut table = Table::new(&["node", "roles", "software", "supports up to"]);
        for node in &self.nodes {
            let newest = node
                .supports
                .get(METADATA_VERSION)
                .map(|range| format_level(METADATA_VERSION, range.1));
            table.row([
                node.id.to_string(),
                node.roles.to_owned(),
                format_or_dash(node.software.as_ref()),
                format_or_dash(newest),
            ]);
        }
        text.table(&table);

        for (id, error) in
            self.nodes.iter().filter_map(|node| Some((node.id, node.error.as_ref()?)))
        {
            text.line(format!("Failed to query node {id}: {error}"));
        }

        text.blank_line();
        if self.changes.is_empty() {
            let level = self
                .levels
                .get(METADATA_VERSION)
                .map(|level| format_level(METADATA_VERSION, *level));
            return text.line(format!(
                "Nothing to change: metadata.version is {}.",
                format_or_dash(level)
            ));
        }

        let is_downgrade = self.changes.iter().any(|change| change.to < change.from);
        let effect = if is_downgrade { "disables" } else { "enables" };
        let mut table =
            Table::new(&["feature", "current", "target", "blocked by", "reversible", effect]);
        for LevelChange { feature, from, to, effect, irreversible, waits_for } in &self.changes {
            let reversible = if *irreversible { "no" } else { "yes" };
            table.row([
                (*feature).to_owned(),
                format_level(feature, *from),
                format_level(feature, *to),
                if *irreversible && to < from {
                    "metadata format".to_owned()
                } else {
                    format_list(waits_for)
                },
                reversible.to_owned(),
                effect.clone(),
            ]);
        }
        text.table(&table);
    }
}
