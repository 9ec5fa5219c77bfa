//! `ottla schema register`, `check` and `delete`.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use ottla_admin::schemas::{
    self, CompatibilityReport, Definition, Deletion, ImportTarget, Reference, Registration,
    check_compatibility, detect_schema_type, read_schema_text,
};
use ottla_admin::{Exit, Failure};
use ottla_transcoder::RegistryClient;

use super::{Version, parse_subject, parse_version};
use crate::output::{Render, Text};
use crate::terminal::Terminal;

#[derive(Debug, Args)]
pub(super) struct SchemaFileArgs {
    /// Subject, such as orders-value
    #[arg(value_parser = parse_subject)]
    subject: String,
    /// File with the schema, or - for stdin
    file: PathBuf,
    /// Schema type, if the extension (.avsc, .proto) and the content do not show it
    #[arg(long = "type", value_name = "TYPE", ignore_case = true, value_parser = ["AVRO", "PROTOBUF", "JSON"])]
    schema_type: Option<String>,
    /// Schema that this one uses; NAME is an Avro full name, an import path or a $ref URL (repeatable)
    #[arg(long = "reference", value_name = "NAME=SUBJECT:VERSION")]
    references: Vec<Reference>,
    /// Normalize the schema, so that differences in its spelling do not make a new version
    #[arg(long)]
    normalize: bool,
}

#[derive(Debug, Args)]
pub(super) struct RegisterArgs {
    #[command(flatten)]
    schema: SchemaFileArgs,
    /// Give the schema this id, as when restoring a lost one; the subject must be in IMPORT mode
    #[arg(long, value_parser = clap::value_parser!(i32).range(1..))]
    id: Option<i32>,
    /// With --id, the version instead of the subject's next one
    #[arg(long = "version", value_name = "VERSION", requires = "id", value_parser = clap::value_parser!(i32).range(1..))]
    schema_version: Option<i32>,
    /// With --id, store the text unchanged and unchecked, so that one which a registry has stored keeps its GUID
    #[arg(long, requires = "id", conflicts_with = "normalize")]
    verbatim: bool,
}

#[derive(Debug, Args)]
pub(super) struct DeleteArgs {
    /// Subject, such as orders-value
    #[arg(value_parser = parse_subject)]
    subject: String,
    /// Only delete this version: a number, or latest
    #[arg(long = "version", value_name = "VERSION", value_parser = parse_version)]
    schema_version: Option<Version>,
    /// Hard-delete, which cannot be undone
    #[arg(long)]
    permanent: bool,
    /// Do not ask for confirmation
    #[arg(short, long)]
    yes: bool,
}

/// The text of a file or of standard input.
pub(super) struct SchemaFile {
    pub(super) name: String,
    pub(super) text: String,
}

pub(super) async fn register(
    registry: &RegistryClient,
    args: RegisterArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let RegisterArgs { schema, id, schema_version, verbatim } = args;
    let definition = schema.read_definition()?;
    let target = id.map(|id| ImportTarget { id, version: schema_version, is_verbatim: verbatim });
    let registration =
        schemas::register(registry, &schema.subject, &definition, schema.normalize, target).await?;

    registration.warnings.iter().for_each(|warning| terminal.warn(warning));
    terminal.print(&registration)?;
    Ok(Exit::Ok)
}

pub(super) async fn check(
    registry: &RegistryClient,
    args: SchemaFileArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let definition = args.read_definition()?;
    let report = check_compatibility(registry, &args.subject, &definition, args.normalize).await?;

    report.warnings.iter().for_each(|warning| terminal.warn(warning));
    terminal.print(&report)?;
    Ok(if report.compatible { Exit::Ok } else { Exit::Unhealthy })
}

pub(super) async fn delete(
    registry: &RegistryClient,
    args: DeleteArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let DeleteArgs { subject, schema_version, permanent, yes } = args;
    let deletion = match schema_version {
        Some(Version(number)) => {
            Deletion::of_version(registry, &subject, number, permanent).await?
        }
        None => Deletion::of_subject(registry, &subject, permanent).await?,
    };

    let (verb, warning) = if permanent {
        (
            "Hard-delete",
            "consumers may no longer be able to decode the records that use these schemas",
        )
    } else {
        (
            "Soft-delete",
            "producers that do not register their schemas fail if they use one of these",
        )
    };
    terminal.confirm_with_warning(
        yes,
        Some(warning),
        &format!("{verb} {}?", deletion.describe()),
    )?;

    deletion.execute(registry).await?;
    terminal.print(&deletion)?;
    Ok(Exit::Ok)
}

impl SchemaFileArgs {
    fn read_definition(&self) -> Result<Definition, Failure> {
        let SchemaFile { name, text } = SchemaFile::read(&self.file)?;

        let schema_type = self.schema_type.as_deref().or_else(|| detect_schema_type(&name, &text));
        let schema_type = schema_type.ok_or_else(|| {
            Failure::usage(format!("cannot detect the schema type of {name}"))
                .with_hint("Add --type AVRO, PROTOBUF or JSON.")
        })?;

        Ok(Definition::new(&schema_type.to_ascii_uppercase(), text, self.references.clone()))
    }
}

impl SchemaFile {
    pub(super) fn read(path: &Path) -> Result<Self, Failure> {
        if path == "-" {
            let name = "standard input".to_owned();
            return Ok(Self { text: read_schema_text(&name, &mut io::stdin().lock())?, name });
        }

        let name = path.display().to_string();
        let mut file = File::open(path)
            .map_err(|error| Failure::usage(format!("failed to read {name}: {error}")))?;
        Ok(Self { text: read_schema_text(&name, &mut file)?, name })
    }
}

impl Render for Registration {
    fn text(&self, text: &mut Text) {
        let Self { subject, version, id, .. } = self;
        let action = if self.created { "registered" } else { "already registered" };

        text.line(format!("{action} as version {version} of subject {subject}, with id {id}"));
    }
}

impl Render for CompatibilityReport {
    fn text(&self, text: &mut Text) {
        if let Some(version) = self.registered_version {
            text.line(format!(
                "already registered as version {version} of subject {}",
                self.subject
            ));
            return;
        }

        let verdict = if self.compatible { "compatible" } else { "incompatible" };
        let level = self.compatibility.as_ref().map(|it| format!(" ({it})")).unwrap_or_default();

        text.line(format!("{verdict} with subject {}{level}", self.subject));
        self.reasons.iter().for_each(|reason| text.line(format!("- {reason}")));
    }
}

impl Render for Deletion {
    fn text(&self, text: &mut Text) {
        let action = if self.permanent { "hard-deleted" } else { "soft-deleted" };

        text.line(format!("{action} {}", self.describe()));
    }
}
