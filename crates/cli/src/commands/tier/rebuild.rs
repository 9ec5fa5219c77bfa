//! `ottla tier rebuild`.
//!
//! Only gaps are filled. An unknown segment at other offsets may be from before a rollback, with the same leader epochs as
//! the log. Those that an unclean election has discarded are harmless, because brokers compare their epochs.

mod search;

use std::path::PathBuf;

use clap::Args;
use ottla_cli_support::pluralize;
use ottla_client::{Admin, OffsetSpec, OutgoingRecord, Producer, ProducerOptions, TopicMetadata};
use ottla_tier::{Event, METADATA_TOPIC, metadata_partition};
use ottla_types::{NodeId, WallTime};
use serde::Serialize;

use super::catalog::CatalogReader;
use super::{EARLIEST_LOCAL, LATEST_TIERED, Offsets, Store};
use crate::exit::{Exit, Failure};
use crate::output::{Render, Text};
use crate::table::Table;
use crate::terminal::Terminal;
use search::{Repair, Search};

/// Arguments of `ottla tier rebuild`.
#[derive(Debug, Args)]
pub(crate) struct RebuildArgs {
    /// A broker's server.properties, for the bucket and its credentials
    file: PathBuf,
    /// Show what would be added, and change nothing
    #[arg(long)]
    dry_run: bool,
}

#[derive(Serialize)]
struct PartitionReport {
    partition: String,
    segments: usize,
    /// Offsets that the bucket does not have either.
    missing_offsets: u64,
}

#[derive(Serialize)]
struct Report {
    dry_run: bool,
    partitions: Vec<PartitionReport>,
}

impl Render for Report {
    fn text(&self, text: &mut Text) {
        let mut table = Table::new(&["partition", "segments", "still missing"]);
        for PartitionReport { partition, segments, missing_offsets } in &self.partitions {
            table.row([partition.clone(), segments.to_string(), missing_offsets.to_string()]);
        }
        if !table.is_empty() {
            text.table(&table);
            text.blank_line();
        }

        let verb = if self.dry_run { "Would add" } else { "Added" };
        let count: usize = self.partitions.iter().map(|it| it.segments).sum();
        text.line(format!("{verb} {} to {METADATA_TOPIC}.", pluralize(count, "segment")));
    }
}

pub(super) async fn run(
    admin: &Admin,
    args: &RebuildArgs,
    terminal: Terminal,
) -> Result<Exit, Failure> {
    let store = Store::from_file(&args.file)?;
    let topics = admin.client().metadata(None, false).await?.topics;
    let Some(metadata_topic) = topics.iter().find(|it| it.name == METADATA_TOPIC) else {
        let hint = "The brokers create it once a topic is tiered. For the topics of another cluster, use `ottla tier restore`.";
        return Err(Failure::new(
            Exit::Conflict,
            format!("{METADATA_TOPIC} does not exist, or this principal may not describe it"),
        )
        .with_hint(hint));
    };

    // In this order, neither a concurrent copy nor a deletion looks like a gap.
    let local_starts = Offsets::look_up(admin, &topics, EARLIEST_LOCAL).await;
    let last_copied = Offsets::look_up(admin, &topics, LATEST_TIERED).await;
    let catalog = CatalogReader::read(admin, terminal).await?.catalog;
    let starts = Offsets::look_up(admin, &topics, OffsetSpec::Earliest).await;
    let sources = search::read_sources(&store, terminal).await?;
    let search = Search { store, catalog, starts, local_starts, last_copied, sources };

    let partitions: Vec<_> = topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it.index)))
        .collect();
    let progress = terminal.progress_bar(
        partitions.len() as u64,
        "reading manifests {wide_bar} {pos}/{len} partitions",
    );
    let mut report = Report { dry_run: args.dry_run, partitions: Vec::new() };
    let mut exit = Exit::Ok;

    for (topic, index) in partitions {
        match search.find_repair(topic, index).await {
            Ok(None) => {}
            Ok(Some(repair)) => {
                for problem in &repair.problems {
                    terminal.warn(problem);
                    exit = Exit::PartialFailure;
                }
                if !args.dry_run {
                    commit(admin, metadata_topic, &repair).await?;
                }
                report.partitions.push(PartitionReport {
                    partition: repair.partition.to_string(),
                    segments: repair.events.len(),
                    missing_offsets: repair.missing_offsets,
                });
            }
            Err(problem) => {
                terminal.warn(problem);
                exit = Exit::PartialFailure;
            }
        }
        progress.inc(1);
    }
    progress.finish_and_clear();

    terminal.print(&report)?;
    if report.partitions.is_empty() && exit == Exit::Ok {
        terminal.info("no partition has a gap; segments below a log start offset are not added, but `ottla tier check` lists them as orphaned, and a topic with ottla.tier.source can read them");
    }
    if !args.dry_run {
        terminal.info("only the leaders' logs were checked; run the command again if `ottla tier status` shows missing offsets after an election");
    }
    if report.partitions.iter().any(|it| it.missing_offsets > 0) {
        terminal.warn("some offsets are in no complete segment; check that the file has the brokers' bucket and key prefix, and that no *.superseded object hides one. `ottla tier check` lists them");
        exit = Exit::PartialFailure;
    }

    Ok(exit)
}

async fn commit(
    admin: &Admin,
    metadata_topic: &TopicMetadata,
    repair: &Repair,
) -> Result<(), Failure> {
    let partition =
        Some(metadata_partition(repair.partition.id(), metadata_topic.partitions.len()));
    let now = WallTime::default().plus(std::time::UNIX_EPOCH.elapsed().unwrap_or_default());
    // Readers do not use the writer's broker id.
    let encode = |event: &Event| event.encode(&repair.partition, NodeId(0), now);

    let mut producer = Producer::new(admin.client().clone(), ProducerOptions::default());
    let mut deliveries = Vec::new();
    for event in repair.events.as_flattened().iter().chain(&repair.repeated) {
        let record = OutgoingRecord { value: Some(encode(event)), partition, ..Default::default() };
        deliveries.push(producer.send(METADATA_TOPIC, record).await?);
    }
    producer.close().await;

    for delivery in deliveries {
        let result =
            delivery.await.map_err(|_| Failure::new(Exit::Failed, "the producer has stopped"))?;
        result.map_err(|error| Failure::from(&*error))?;
    }
    Ok(())
}
