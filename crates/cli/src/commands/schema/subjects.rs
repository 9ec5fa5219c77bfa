//! `ottla schema list`, `show` and `versions`.

use std::io::IsTerminal as _;

use clap::{ArgGroup, Args};
use ottla_admin::schemas::{
    SchemaReport, SubjectRow, VersionRow, describe_guid, describe_id, describe_version,
    list_subjects, list_versions, summarize_subjects,
};
use ottla_admin::text::abbreviate_list;
use ottla_admin::{Exit, Failure};
use ottla_transcoder::RegistryClient;

use super::{Version, parse_subject, parse_version};
use crate::escape::escape_lines;
use crate::output::{OutputFormat, Render, TableRow, Text, format_or_dash};
use crate::terminal::Terminal;

#[derive(Debug, Args)]
pub(super) struct ListArgs {
    /// Only list the subjects that start with this
    prefix: Option<String>,
    /// Also list soft-deleted subjects
    #[arg(long)]
    deleted: bool,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("schema").required(true).multiple(true)))]
pub(super) struct ShowArgs {
    /// Subject, such as orders-value; with --id, it only selects the context
    #[arg(group = "schema", value_parser = parse_subject)]
    subject: Option<String>,
    /// Version number, which may be that of a soft-deleted version; the default is the latest
    #[arg(long = "version", value_name = "VERSION", value_parser = parse_version, conflicts_with_all = ["id", "guid"])]
    schema_version: Option<Version>,
    /// Schema id, as in a record
    #[arg(long, group = "schema", value_parser = clap::value_parser!(i32).range(0..))]
    id: Option<i32>,
    /// Schema GUID, as in a record header
    #[arg(long, group = "schema", conflicts_with_all = ["subject", "id"])]
    guid: Option<String>,
    /// Print only the schema, exactly as the registry stores it
    #[arg(long)]
    raw: bool,
}

pub(super) async fn list(
    registry: &RegistryClient,
    args: ListArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let prefix = args.prefix.unwrap_or_default();
    let subjects = list_subjects(registry, &prefix, args.deleted).await?;

    let if_empty = match prefix.as_str() {
        "" => "No subjects. Add one with `ottla schema register SUBJECT FILE`.".to_owned(),
        prefix => format!("No subject starts with {prefix}."),
    };
    terminal.print_rows(summarize_subjects(registry, &subjects).await?, &if_empty)?;
    Ok(Exit::Ok)
}

pub(super) async fn versions(
    registry: &RegistryClient,
    subject: &str,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    terminal.print(&list_versions(registry, subject).await?)?;
    Ok(Exit::Ok)
}

pub(super) async fn show(
    registry: &RegistryClient,
    args: ShowArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    if args.raw && terminal.format() != OutputFormat::Text {
        return Err(Failure::usage("--raw cannot be combined with --json or --output"));
    }

    let subject = args.subject.as_deref();
    let version = args.schema_version.and_then(|it| it.0);
    let report = match (args.id, &args.guid) {
        (Some(id), _) => describe_id(registry, id, subject).await?,
        (None, Some(guid)) => describe_guid(registry, guid).await?,
        (None, None) => describe_version(registry, subject.unwrap_or_default(), version).await?,
    };

    let text = &report.definition.schema;
    if !args.raw {
        terminal.print(&report)?;
    } else if std::io::stdout().is_terminal() {
        terminal.write_raw(format!("{}\n", escape_lines(text.trim_end())).as_bytes())?;
    } else {
        terminal.write_raw(text.as_bytes())?;
    }
    Ok(Exit::Ok)
}

impl TableRow for SubjectRow {
    const HEADER: &'static [&'static str] =
        &["subject", "type", "version", "id", "compatibility", "state"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.subject.clone(),
            self.schema_type.clone(),
            self.version.to_string(),
            self.id.to_string(),
            format_or_dash(self.compatibility.as_ref()),
            format_state(self.deleted),
        ]
    }
}

impl TableRow for VersionRow {
    const HEADER: &'static [&'static str] = &["version", "id", "type", "state"];

    fn cells(&self) -> Vec<String> {
        vec![
            self.version.to_string(),
            self.id.to_string(),
            self.schema_type.clone(),
            format_state(self.deleted),
        ]
    }
}

fn format_state(is_deleted: bool) -> String {
    if is_deleted { "soft-deleted" } else { "live" }.to_owned()
}

impl Render for SchemaReport {
    fn text(&self, text: &mut Text) {
        let definition = &self.definition;
        let state = if self.deleted { " (soft-deleted)" } else { "" };
        let json = |value: &serde_json::Value| (!value.is_null()).then(|| value.to_string());

        let fields = [
            ("subject", self.subject.clone()),
            ("version", self.version.map(|version| format!("{version}{state}"))),
            ("id", self.id.map(|id| id.to_string())),
            ("guid", self.guid.clone()),
            ("type", Some(definition.schema_type.clone())),
            ("used by", (!self.used_by.is_empty()).then(|| abbreviate_list(&self.used_by))),
            ("metadata", json(&definition.metadata)),
            ("rule set", json(&definition.rule_set)),
        ];
        for (label, value) in fields {
            value.inspect(|value| text.field(label, value));
        }
        for reference in &definition.references {
            text.field("reference", reference.to_string());
        }

        text.blank_line();
        definition.pretty_text().lines().for_each(|line| text.line(line));
    }
}
