//! `ottla schema compare` and `import`, which read a second registry.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use ottla_admin::schemas::{Comparison, Import, ImportReport, compare_registries};
use ottla_admin::{Exit, Failure};
use ottla_cli_support::{pluralize, read_secrets};
use ottla_transcoder::{RegistryClient, RegistryOptions};
use ottla_types::Secret;

use crate::args::ConnectionArgs;
use crate::output::{Render, Text};
use crate::stop_signals::StopSignals;
use crate::table::Table;
use crate::terminal::Terminal;

#[derive(Debug, Args)]
pub(super) struct OtherRegistryArgs {
    /// URL of the other registry; it never receives the credentials or the certificate of the client configs
    url: String,
    /// File containing USER:PASSWORD for the other registry
    #[arg(long, value_name = "FILE")]
    source_user_file: Option<PathBuf>,
    /// File containing a bearer token for the other registry
    #[arg(long, value_name = "FILE", conflicts_with = "source_user_file")]
    source_token_file: Option<PathBuf>,
    /// PEM file with the CA of the other registry's certificate; defaults to the system trust store
    #[arg(long, value_name = "FILE")]
    source_ca_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(super) struct ImportArgs {
    #[command(flatten)]
    source: OtherRegistryArgs,
    /// Show what would be imported and what conflicts, without writing anything
    #[arg(long)]
    dry_run: bool,
    /// Also import ids that this registry has hard-deleted or reserved; its old records may then be decoded wrongly
    #[arg(long)]
    reuse_deleted_ids: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

pub(super) async fn compare(
    registry: &RegistryClient,
    other: &RegistryClient,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    require_different(registry, other)?;
    let comparison = compare_registries(registry, other, &terminal).await;
    let comparison = comparison.map_err(|failure| with_source_hint(failure, other))?;

    terminal.print(&comparison)?;
    Ok(if comparison.differences.is_empty() { Exit::Ok } else { Exit::Unhealthy })
}

pub(super) async fn import(
    target: &RegistryClient,
    args: ImportArgs,
    connection: &ConnectionArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let source = args.source.client(connection)?;
    require_different(target, &source)?;
    let import = Import::plan(target, &source, &terminal).await;
    let mut import = import.map_err(|failure| with_source_hint(failure, &source))?;
    if args.reuse_deleted_ids {
        import.reuse_deleted_ids();
    }

    let report = import.report();
    terminal.print(&report)?;
    report.warnings.iter().for_each(|warning| terminal.warn(warning));
    report.require_no_conflicts()?;

    if report.is_empty() {
        terminal.info("nothing to import");
    } else if args.dry_run {
        terminal.info("dry run: nothing was changed");
    } else {
        let warning = "clients cannot register schemas while the import runs";
        let question = format!("Import from {} into {}?", source.url(), target.url());
        terminal.confirm_with_warning(args.yes, Some(warning), &question)?;

        let mut signals = StopSignals::new()?;
        let interrupt = Box::pin(signals.next());
        import.execute(target, interrupt, &terminal).await?;
        terminal.info(format!("imported {}", pluralize(report.new_versions, "version")));
    }
    Ok(Exit::Ok)
}

fn require_different(registry: &RegistryClient, other: &RegistryClient) -> Result<(), Failure> {
    if registry.url() == other.url() {
        return Err(Failure::usage(format!("both registries are {}", other.url())).with_hint(
            "Select this registry with --brokers or --registry, and give the URL of the other.",
        ));
    }
    Ok(())
}

/// The usual hint names the client configs, which do not apply to the other registry.
fn with_source_hint(failure: Failure, source: &RegistryClient) -> Failure {
    if failure.exit == Exit::Denied && failure.message.contains(&format!("{}:", source.url())) {
        return failure
            .with_hint("Give its credentials with --source-user-file or --source-token-file.");
    }
    failure
}

impl OtherRegistryArgs {
    pub(super) fn client(&self, connection: &ConnectionArgs) -> Result<RegistryClient, Failure> {
        let mut options = RegistryOptions::new(&self.url);
        options.user_info = self.source_user_file.as_deref().map(read_credential).transpose()?;
        options.bearer_token =
            self.source_token_file.as_deref().map(read_credential).transpose()?;
        options.ca_file.clone_from(&self.source_ca_file);
        options.timeout = Duration::from_secs(connection.timeout.max(1));

        Ok(RegistryClient::new(&options)?)
    }
}

fn read_credential(path: &Path) -> Result<Secret, Failure> {
    let text = read_secrets(path)
        .map_err(|error| Failure::usage(format!("failed to read {}: {error}", path.display())))?;

    Ok(text.trim().into())
}

impl Render for Comparison {
    fn text(&self, text: &mut Text) {
        let mut table = Table::new(&["subject", "version", "difference"]);
        for it in &self.differences {
            table.row([it.subject.clone(), it.version.to_string(), it.detail.clone()]);
        }
        if !table.is_empty() {
            text.table(&table);
            text.blank_line();
        }

        text.line(format!(
            "{} in {} of {}",
            pluralize(self.differences.len(), "difference"),
            pluralize(self.versions, "version"),
            pluralize(self.subjects, "subject")
        ));
        if self.respelled_ids > 0 {
            let ids = pluralize(self.respelled_ids, "id");
            text.line(format!("for {ids}, the registries spell the same schema differently"));
        }
    }
}

impl Render for ImportReport {
    fn text(&self, text: &mut Text) {
        let versions = format!("{} new, {} present", self.new_versions, self.existing_versions);

        text.field("subjects", self.subjects.to_string());
        text.field("versions", versions);
        text.field("soft deletes", self.soft_deletes.to_string());
        text.field("configs", self.configs.to_string());
        text.field("modes", self.modes.to_string());
        self.conflicts.iter().for_each(|conflict| text.field("conflict", conflict));
    }
}
