//! `ottla metadata hash`: a hash of the metadata in a directory, read without a node.
//!
//! Nodes with the same hash at the same offset have the same metadata, whether they read them from the log or from a
//! snapshot. A running node shows the hash of its published metadata as a metric.

use std::io::ErrorKind;
use std::path::PathBuf;

use clap::Args;
use ottla_console::MetadataFiles;
use ottla_types::Offset;
use serde::Serialize;

use crate::exit::{Exit, Failure};
use crate::output::{Render, Text};
use crate::terminal::Terminal;

/// Arguments of `ottla metadata hash`.
#[derive(Debug, Args)]
pub(crate) struct HashArgs {
    /// The directory __cluster_metadata-0, or the log directory that has it
    directory: PathBuf,
    /// Only records below this offset, which must be the end of a batch
    #[arg(long, value_name = "OFFSET")]
    offset: Option<u64>,
}

#[derive(Serialize)]
struct Hashed {
    hash: String,
    /// The same number as the metric `ottla_metadata_hash`.
    metric: u32,
    end_offset: u64,
    epoch: u32,
}

impl Render for Hashed {
    fn text(&self, text: &mut Text) {
        text.field("hash", &self.hash);
        text.field("metric", self.metric.to_string());
        text.field("end offset", self.end_offset.to_string());
        text.field("epoch", self.epoch.to_string());
    }
}

pub(crate) fn run(args: &HashArgs, terminal: Terminal) -> Result<Exit, Failure> {
    let limit = args.offset.map(Offset);
    let read = MetadataFiles::read(&args.directory, limit).map_err(|unusable| {
        let exit = match unusable.error.kind() {
            ErrorKind::NotFound => Exit::NotFound,
            ErrorKind::InvalidData => Exit::Unhealthy,
            _ => Exit::Failed,
        };
        Failure::new(exit, unusable.to_string())
    });
    let image = read?.image;
    if let Some(limit) = limit.filter(|limit| image.end() != *limit) {
        let text = format!("no batch ends at offset {limit}; one ends at {}", image.end());
        return Err(Failure::new(Exit::NotFound, text));
    }
    let hash = image.hash();
    terminal.print(&Hashed {
        hash: hash.to_string(),
        metric: hash.short(),
        end_offset: image.end().0,
        epoch: image.epoch().0,
    })?;
    Ok(Exit::Ok)
}
