//! `ottla metadata`: reads the metadata log and its snapshots without a running node.

use std::path::PathBuf;

use bytes::Bytes;
use clap::{Args, Subcommand};
use ottla_admin::log::{list_files, walk_segment};
use ottla_admin::{Exit, Failure};
use ottla_codec::{DecodeError, Reader};
use ottla_metadata::Record;
use ottla_record::{Batch, ControlType, DecompressLimits};
use ottla_schema::{JsonStyle, Table};
use serde::Serialize;
use serde_json::Value;

use super::metadata_hash::HashArgs;
use super::report_failures;
use crate::output::{Render, Text};
use crate::terminal::Terminal;

/// Commands of `ottla metadata`.
#[derive(Debug, Subcommand)]
pub(crate) enum MetadataCommand {
    /// Print the metadata records in .log and .checkpoint files
    Dump(DumpArgs),
    /// Print a hash of a node's cluster metadata, to check whether two nodes have the same metadata
    Hash(HashArgs),
}

/// Arguments of `ottla metadata dump`.
#[derive(Debug, Args)]
pub(crate) struct DumpArgs {
    /// Metadata .log or .checkpoint files, the __cluster_metadata-0 directory, or its parent log directory
    #[arg(required = true)]
    files: Vec<PathBuf>,
    /// Only print records whose type contains this text (case-insensitive)
    #[arg(long, value_name = "TEXT")]
    only: Option<String>,
}

#[derive(Serialize)]
struct RecordRow {
    offset: u64,
    epoch: Option<u32>,
    #[serde(rename = "type")]
    kind: String,
    version: Option<i16>,
    data: Value,
}

#[derive(Serialize)]
struct DumpedFile {
    file: String,
    records: Vec<RecordRow>,
    damage: Option<String>,
}

impl Render for DumpedFile {
    fn text(&self, text: &mut Text) {
        text.line(format!("{}:", self.file));
        for row in &self.records {
            let data = if row.data.is_null() { String::new() } else { format!(" {}", row.data) };
            let version = row.version.map(|version| format!(" v{version}")).unwrap_or_default();
            text.line(format!("  {:>6} {}{version}{data}", row.offset, row.kind));
        }
        if let Some(corruption) = &self.damage {
            text.line(format!("  CORRUPT: {corruption}"));
        }
    }
}

pub(crate) fn run(command: MetadataCommand, terminal: Terminal) -> Result<Exit, Failure> {
    match command {
        MetadataCommand::Dump(args) => dump(args, terminal),
        MetadataCommand::Hash(args) => super::metadata_hash::run(&args, terminal),
    }
}

fn dump(args: DumpArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let files = find_metadata_files(&args.files)?;
    if files.is_empty() {
        return Err(Failure::new(Exit::NotFound, "no .log or .checkpoint files found"));
    }

    let mut failures = Vec::new();
    let only = args.only.map(|text| text.to_lowercase());
    for path in &files {
        let mut dumped =
            DumpedFile { file: path.display().to_string(), records: Vec::new(), damage: None };
        let walked = walk_segment(path, |_, batch, valid| {
            if valid {
                append_record_rows(batch, &mut dumped.records);
            }
        });
        match walked {
            Ok(corruption) => dumped.damage = corruption,
            Err(failure) => {
                failures.push(failure);
                continue;
            }
        }

        if let Some(only) = &only {
            dumped.records.retain(|row| row.kind.to_lowercase().contains(only));
        }
        terminal.print(&dumped)?;
        if let Some(corruption) = &dumped.damage {
            let message = format!("{}: {corruption}", path.display());
            failures.push(Failure::new(Exit::Unhealthy, message));
        }
    }

    Ok(report_failures(terminal, files.len(), failures))
}

/// The segments and snapshots among `paths`, which may be files, metadata log directories or their parents.
fn find_metadata_files(paths: &[PathBuf]) -> Result<Vec<PathBuf>, Failure> {
    let mut files = Vec::new();
    for path in paths {
        let mut found = list_files(path)?;
        let inner = path.join("__cluster_metadata-0");
        if inner.is_dir() {
            found.extend(list_files(&inner)?);
        }

        let is_metadata_file = |path: &PathBuf| {
            path.extension()
                .is_some_and(|extension| extension == "log" || extension == "checkpoint")
        };
        files.extend(found.into_iter().filter(is_metadata_file));
    }
    Ok(files)
}

fn append_record_rows(batch: &Batch, rows: &mut Vec<RecordRow>) {
    let epoch = batch.header().leader_epoch.map(|epoch| epoch.0);
    let unreadable = |offset: u64, error: String| RecordRow {
        offset,
        epoch,
        kind: "unreadable".to_owned(),
        version: None,
        data: Value::String(error),
    };

    let base = batch.header().base_offset.0;
    let records = match batch.records(&DecompressLimits::default()) {
        Ok(records) => records,
        Err(error) => return rows.push(unreadable(base, error.to_string())),
    };

    for record in records {
        let record = match record {
            Ok(record) => record,
            Err(error) => return rows.push(unreadable(base, error.to_string())),
        };

        let offset = record.offset.0;
        if batch.header().attributes.is_control() {
            let kind = ControlType::of(&record);
            let kind = kind.map_or_else(|error| error.to_string(), |kind| format!("{kind:?}"));
            rows.push(RecordRow { offset, epoch, kind, version: None, data: Value::Null });
            continue;
        }

        match decode_record(record.value.unwrap_or_default()) {
            Ok((record, data)) => {
                let name = record.message().name();
                rows.push(RecordRow {
                    offset,
                    epoch,
                    kind: name.strip_suffix("Record").unwrap_or(name).to_owned(),
                    version: Some(record.version()),
                    data,
                });
            }
            Err(error) => rows.push(unreadable(offset, error.to_string())),
        }
    }
}

static RECORDS: Table = Table::new(ottla_metadata::SCHEMA);

/// Decodes a record, and also returns its fields as JSON.
fn decode_record(value: Bytes) -> Result<(Record, Value), DecodeError> {
    let record = Record::decode(value.clone())?;
    let mut reader = Reader::new(value);
    for part in ["frame version", "type", "version"] {
        reader.uvarint(part)?;
    }
    let name = record.message().name();
    let fields = match RECORDS.by_name(name) {
        Some(message) => message.read_json(record.version(), &mut reader, JsonStyle::Ottla)?,
        None => Value::Null,
    };
    // A record without fields is shown by its name.
    let is_empty = fields.as_object().is_some_and(serde_json::Map::is_empty);
    Ok((record, if is_empty { Value::from(name) } else { fields }))
}

#[cfg(test)]
mod tests {
    use ottla_metadata::{MetadataRecord, generated};
    use ottla_types::Uuid;
    use serde_json::json;

    use super::*;

    fn check(record: impl Into<MetadataRecord>, version: i16, expected: Value) {
        let record = Record::versioned(record, version);
        assert_eq!(decode_record(record.encode().unwrap()), Ok((record, expected)));
    }

    #[test]
    fn json_includes_all_record_fields() {
        let topic = generated::TopicRecord { name: "a\"b".into(), topic_id: Uuid::ONE };
        check(topic, 0, json!({"name": "a\"b", "topic_id": "AAAAAAAAAAAAAAAAAAAAAQ"}));
        let change = generated::PartitionChangeRecord {
            partition_id: 3,
            isr: Some(vec![1, 2]),
            ..Default::default()
        };
        let fields = json!({
            "partition_id": 3, "topic_id": "AAAAAAAAAAAAAAAAAAAAAA", "isr": [1, 2], "leader": -2,
            "replicas": null, "removing_replicas": null, "adding_replicas": null,
            "leader_recovery_state": -1, "directories": null, "eligible_leader_replicas": null,
            "last_known_elr": null,
        });
        check(change, 0, fields);
        check(generated::NoOpRecord::default(), 0, json!("NoOpRecord"));
    }
}
