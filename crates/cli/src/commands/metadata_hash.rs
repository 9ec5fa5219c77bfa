//! `ottla metadata hash`: hashes the metadata in a directory without a running node.
//!
//! Nodes with the same hash at the same offset have the same metadata, whether they loaded it from the log or from a
//! snapshot. A running node exposes a short form of the hash as the `ottla_metadata_hash` metric.

use std::io::ErrorKind;
use std::path::PathBuf;

use clap::Args;
use ottla_admin::{Exit, Failure};
use ottla_cli_support::MetadataFiles;
use ottla_types::Offset;
use serde::Serialize;

use crate::output::{Render, Text};
use crate::terminal::Terminal;

/// Arguments of `ottla metadata hash`.
#[derive(Debug, Args)]
pub(crate) struct HashArgs {
    /// The __cluster_metadata-0 directory, or the log directory that contains it
    directory: PathBuf,
    /// Only hash records below this offset, which must be a batch boundary
    #[arg(long, value_name = "OFFSET")]
    offset: Option<u64>,
}

#[derive(Serialize)]
struct HashReport {
    hash: String,
    /// The value of the `ottla_metadata_hash` metric for this metadata.
    metric: u32,
    end_offset: u64,
    epoch: u32,
}

impl Render for HashReport {
    fn text(&self, text: &mut Text) {
        text.field("hash", &self.hash);
        text.field("short hash", format!("{} (the ottla_metadata_hash metric)", self.metric));
        text.field("end offset", self.end_offset.to_string());
        text.field("epoch", self.epoch.to_string());
    }
}

pub(crate) fn run(args: &HashArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let limit = args.offset.map(Offset);
    let read = MetadataFiles::read(&args.directory, limit).map_err(|failure| {
        let exit = match failure.error.kind() {
            ErrorKind::NotFound => Exit::NotFound,
            ErrorKind::InvalidData => Exit::Unhealthy,
            _ => Exit::Failed,
        };
        Failure::new(exit, failure.to_string())
    });
    let image = read?.image;

    if let Some(limit) = limit.filter(|limit| image.end() != *limit) {
        let text = format!(
            "offset {limit} is beyond this log or not a batch boundary; the last batch before it ends at offset {}",
            image.end()
        );
        return Err(Failure::new(Exit::NotFound, text));
    }

    let hash = image.hash();
    terminal.print(&HashReport {
        hash: hash.to_string(),
        metric: hash.short(),
        end_offset: image.end().0,
        epoch: image.epoch().0,
    })?;
    Ok(Exit::Ok)
}
