//! `ottla mirror resync` and `reverse`, which discard the records that the source does not have.

use std::fs::{File, OpenOptions};
use std::io::{BufWriter, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use clap::Args;
use ottla_admin::mirror::{
    CutPlan, CutReport, RecordSink, ResyncOptions, ReversePlan, TopicFilter, UNDECIDED_HEADER,
    fetch_report,
};
use ottla_admin::text::{abbreviate_list, shell_quote};
use ottla_admin::{Exit, Failure};
use ottla_cli_support::pluralize;
use ottla_client::ConsumedRecord;

use super::define::CopyArgs;
use super::source::CredentialArgs;
use super::{Selection, Session};
use crate::commands::consume::output::record_to_json;
use crate::output::{OutputFormat, Render, Text};
use crate::table::Table;

/// What happens to the discarded records.
#[derive(Debug, Args)]
struct SaveArgs {
    /// A new file for the discarded records, as JSON lines; by default, ottla-mirror-NAME-TIME.jsonl
    #[arg(long, value_name = "FILE", conflicts_with = "no_save")]
    save: Option<PathBuf>,
    /// Do not save the discarded records
    #[arg(long)]
    no_save: bool,
    /// With --own-retention, also discard the records that precede the source's, if a partition must be copied again
    #[arg(long)]
    discard_older: bool,
    /// Show what would be discarded, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

/// Arguments of `ottla mirror resync`.
#[derive(Debug, Args)]
pub(crate) struct ResyncArgs {
    #[command(flatten)]
    selection: Selection,
    /// A client config file for the source, if it needs credentials
    #[arg(long, value_name = "FILE")]
    source_config: Option<PathBuf>,
    /// Discard and copy again all partitions of the topics, also those that have not stopped
    #[arg(long, requires = "topics")]
    copy_again: bool,
    #[command(flatten)]
    save: SaveArgs,
}

/// Arguments of `ottla mirror reverse`.
#[derive(Debug, Args)]
pub(crate) struct ReverseArgs {
    /// A name for the new mirror on the former source
    name: String,
    /// The bootstrap addresses of the cluster with the promoted topics
    #[arg(long, value_name = "HOST:PORT")]
    source: String,
    #[command(flatten)]
    credentials: CredentialArgs,
    /// Only the topics that match this regular expression, and new ones that do (repeatable); by default, all promoted ones
    #[arg(short, long = "topic", value_name = "PATTERN")]
    topics: Vec<String>,
    #[command(flatten)]
    copy: CopyArgs,
    #[command(flatten)]
    save: SaveArgs,
}

pub(super) async fn resync(session: Session<'_>, args: &ResyncArgs) -> Result<Exit, Failure> {
    let name = &args.selection.name;
    let report = fetch_report(session.admin, name).await?;
    let source = session.connect_to_source(&report.definition, args.source_config.as_deref())?;

    session.terminal.info("comparing the partitions with the source");
    let options = ResyncOptions {
        copies_again: args.copy_again,
        saves_records: !args.save.no_save,
        reporter: &session.terminal,
    };
    let filter = args.selection.filter();
    let plan = CutPlan::for_resync(session.admin, &source, &report, &filter, options).await?;
    if plan.partitions.is_empty() {
        session
            .terminal
            .info(format!("no partition of mirror {name} has stopped or lacks earlier records"));
        return Ok(Exit::Ok);
    }

    let question = format!(
        "Discard these records of {}, and follow the source?",
        pluralize(plan.partitions.len(), "partition")
    );
    if args.save.confirm(session, &plan, &question)? {
        args.save.execute(session, name, &plan).await?;
    }
    Ok(Exit::Ok)
}

pub(super) async fn reverse(session: Session<'_>, args: &ReverseArgs) -> Result<Exit, Failure> {
    let Session { admin, terminal, .. } = session;
    let source = session.connect(&args.source, args.credentials.source_config.as_deref(), None)?;
    let plan =
        ReversePlan::new(admin, &source, &args.name, &TopicFilter(args.topics.clone())).await?;

    let topics = plan.topics();
    if topics.is_empty() {
        terminal.info(format!("mirror {} already copies these topics", args.name));
        return Ok(Exit::Ok);
    }

    let names = Vec::from_iter(topics.iter().map(|it| it.replace('.', "\\.")));
    let mut settings =
        args.copy.settings(if args.topics.is_empty() { &names } else { &args.topics })?;
    args.credentials.add_to(&mut settings, &args.source, false)?;
    settings.insert(
        "cluster.id".to_owned(),
        source.client().metadata(Some(&[]), false).await?.cluster_id,
    );

    let question =
        format!("Make {} read-only mirrors, and discard these records?", abbreviate_list(&topics));
    let preview = plan.plan_cuts(admin, &source, &settings).await?;
    ReversePlan::check_older_records(&preview, &settings)?;

    if args.save.confirm(session, &preview, &question)? {
        let cuts = plan.freeze(admin, &source, settings).await?;
        args.save.check_older(&cuts).map_err(|failure| {
            let selection = String::from_iter(names.iter().map(|it| format!(" --topic {}", shell_quote(it))));
            failure.with_hint(format!(
                "The topics are read-only and paused now. Repeat the command with --discard-older, or make them writable \
                 again with `ottla mirror failover {}{selection}`.",
                args.name
            ))
        })?;
        args.save.execute(session, &args.name, &cuts).await?;
    }
    Ok(Exit::Ok)
}

impl SaveArgs {
    /// Shows the plan, and returns whether to execute it.
    fn confirm(
        &self,
        session: Session<'_>,
        plan: &CutPlan,
        question: &str,
    ) -> Result<bool, Failure> {
        let terminal = session.terminal;
        if self.dry_run || (!self.yes && terminal.format() == OutputFormat::Text) {
            terminal.print(&plan.report())?;
        }
        self.check_older(plan)?;
        if self.dry_run {
            return Ok(false);
        }

        if let Some(path) = self.save.as_ref().filter(|path| path.exists()) {
            return Err(Failure::new(Exit::Conflict, format!("{} exists", path.display()))
                .with_hint("Pass another file to --save."));
        }
        terminal.confirm(self.yes, question).map(|()| true)
    }

    fn check_older(&self, plan: &CutPlan) -> Result<(), Failure> {
        if self.discard_older { Ok(()) } else { plan.check_older_records_stay() }
    }

    async fn execute(
        &self,
        session: Session<'_>,
        name: &str,
        plan: &CutPlan,
    ) -> Result<(), Failure> {
        let default_path = || {
            format!("ottla-mirror-{name}-{}.jsonl", chrono::Utc::now().format("%Y%m%dT%H%M%S%.3fZ"))
                .into()
        };
        let mut file =
            JsonLines { path: self.save.clone().unwrap_or_else(default_path), writer: None };
        let sink = (!self.no_save).then_some(&mut file as &mut dyn RecordSink);

        session.terminal.print(&plan.execute(session.admin, sink, &session.terminal).await?)
    }
}

/// A file that is created for the first record. Only its owner may read it.
struct JsonLines {
    path: PathBuf,
    writer: Option<BufWriter<File>>,
}

impl JsonLines {
    fn append(&mut self, record: &ConsumedRecord) -> std::io::Result<()> {
        let writer = match &mut self.writer {
            Some(writer) => writer,
            None => self.writer.insert(BufWriter::new(
                OpenOptions::new().write(true).create_new(true).mode(0o600).open(&self.path)?,
            )),
        };
        writeln!(writer, "{}", record_to_json(record)?)
    }

    fn sync(&mut self) -> std::io::Result<bool> {
        let Some(writer) = &mut self.writer else { return Ok(false) };
        writer.flush()?;
        writer.get_ref().sync_all()?;

        let directory = self.path.parent().filter(|it| !it.as_os_str().is_empty());
        File::open(directory.unwrap_or_else(|| Path::new(".")))?.sync_all().map(|()| true)
    }

    fn failure(&self, error: &std::io::Error) -> Failure {
        let failure =
            Failure::new(Exit::Failed, format!("cannot write {}: {error}", self.path.display()));
        failure
            .with_hint("No record has been discarded. Repeat the command with another --save FILE.")
    }
}

impl RecordSink for JsonLines {
    fn write(&mut self, record: &ConsumedRecord) -> Result<(), Failure> {
        self.append(record).map_err(|error| self.failure(&error))
    }

    fn finish(&mut self) -> Result<Option<String>, Failure> {
        let has_records = self.sync().map_err(|error| self.failure(&error))?;
        Ok(has_records.then(|| self.path.display().to_string()))
    }
}

impl Render for CutReport {
    fn text(&self, text: &mut Text) {
        let mut table =
            Table::new(&["topic", "partition", "end", "diverges-at", "only-here", "action"]);
        for it in &self.partitions {
            let action = match (it.copies_again, it.diverged_offsets()) {
                (true, _) => "discard all, and copy again".to_owned(),
                (false, 0) => "continue".to_owned(),
                (false, _) if it.may_copy_again => {
                    format!("discard from offset {}, or all if that is not local", it.diverges_at)
                }
                (false, _) => format!("discard from offset {}", it.diverges_at),
            };
            let numbers = [it.partition.into(), it.log_end, it.diverges_at, it.diverged_offsets()];
            table.row(
                [it.topic.clone()]
                    .into_iter()
                    .chain(numbers.map(|number| number.to_string()))
                    .chain([action]),
            );
        }
        text.table(&table);
        if self.dry_run {
            return;
        }

        text.blank_line();
        text.line("The partitions follow the source now.");
        if let Some(file) = &self.file {
            text.line(format!("Saved {} in {file}.", pluralize(self.saved_records, "record")));
            text.line(format!("To write a topic's lines again: ottla produce TOPIC --input json --keep-partition < {}", shell_quote(file)));
        }
        if self.undecided_records > 0 {
            text.line(format!(
                "The header {UNDECIDED_HEADER} marks {} of open transactions, which may have been aborted. Check those lines first.",
                pluralize(self.undecided_records, "record")
            ));
        }
        if self.aborted_records > 0 {
            text.line(format!(
                "Not saved: {} of aborted transactions.",
                pluralize(self.aborted_records, "record")
            ));
        }
    }
}
