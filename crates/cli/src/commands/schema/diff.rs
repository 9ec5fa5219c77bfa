//! `ottla schema diff`: the difference between two schemas, as a unified diff.

use std::path::PathBuf;

use clap::Args;
use ottla_admin::schemas::{Hunk, LineChange, SchemaDiff, diff_file, diff_versions};
use ottla_admin::{Exit, Failure};
use ottla_transcoder::RegistryClient;
use serde::Serialize;

use super::changes::SchemaFile;
use super::{Version, parse_subject, parse_version};
use crate::escape::escape_controls;
use crate::output::{Render, Text};
use crate::terminal::Terminal;

#[derive(Debug, Args)]
pub(super) struct DiffArgs {
    /// Subject, such as orders-value
    #[arg(value_parser = parse_subject)]
    subject: String,
    /// Old version; the default is the one before the latest, or with --file the latest
    #[arg(value_parser = parse_old_version)]
    old: Option<Version>,
    /// New version; the default is the latest
    #[arg(value_parser = parse_version, conflicts_with = "file")]
    new: Option<Version>,
    /// File with the new schema, or - for stdin
    #[arg(short, long, value_name = "FILE")]
    file: Option<PathBuf>,
}

#[derive(Serialize)]
#[serde(transparent)]
struct UnifiedDiff {
    diff: SchemaDiff,
    #[serde(skip)]
    has_color: bool,
}

fn parse_old_version(text: &str) -> Result<Version, String> {
    parse_version(text).map_err(|reason| format!("{reason}; to compare with a file, use --file"))
}

pub(super) async fn run(
    registry: &RegistryClient,
    args: DiffArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let old = args.old.and_then(|it| it.0);
    let diff = match &args.file {
        Some(path) => {
            let SchemaFile { name, text } = SchemaFile::read(path)?;
            diff_file(registry, &args.subject, old, &name, text).await?
        }
        None if args.old.is_some() && old.is_none() => {
            return Err(Failure::usage("without --file, the old version must be a number"));
        }
        None => diff_versions(registry, &args.subject, old, args.new.and_then(|it| it.0)).await?,
    };

    if diff.hunks.is_empty() {
        terminal.info(format!("No difference between {} and {}.", diff.old, diff.new));
    }
    terminal.print(&UnifiedDiff { diff, has_color: terminal.colors_stdout() })?;
    Ok(Exit::Ok)
}

impl Render for UnifiedDiff {
    fn text(&self, text: &mut Text) {
        if self.diff.hunks.is_empty() {
            return;
        }
        text.line(format!("--- {}", self.diff.old));
        text.line(format!("+++ {}", self.diff.new));

        for hunk in &self.diff.hunks {
            text.line(format_header(hunk));

            for line in &hunk.lines {
                let (sign, color) = match line.change {
                    LineChange::Unchanged => (' ', None),
                    LineChange::Removed => ('-', Some(31)),
                    LineChange::Added => ('+', Some(32)),
                };
                let line = format!("{sign}{}", escape_controls(&line.text));

                match color {
                    Some(color) if self.has_color => {
                        text.styled_line(format!("\x1b[{color}m{line}\x1b[0m"));
                    }
                    _ => text.styled_line(line),
                }
            }
        }
    }
}

fn format_header(hunk: &Hunk) -> String {
    let count_without = |change| hunk.lines.iter().filter(|it| it.change != change).count();
    let old_count = count_without(LineChange::Added);
    let new_count = count_without(LineChange::Removed);

    format!("@@ -{},{old_count} +{},{new_count} @@", hunk.old_start, hunk.new_start)
}
