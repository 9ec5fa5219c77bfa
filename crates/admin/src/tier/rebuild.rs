//! Rebuilds lost entries of the catalog from the bucket.
//!
//! Only gaps are filled. An unknown segment at other offsets may be from before a rollback, with the same leader epochs as
//! the log. Those that an unclean election has discarded are harmless, because brokers compare their epochs.

mod search;

use ottla_client::{Admin, OffsetSpec, OutgoingRecord, Producer, ProducerOptions, TopicMetadata};
use ottla_tier::{Event, METADATA_TOPIC, metadata_partition};
use ottla_types::{NodeId, WallTime};
use search::{Repair, Search};
use serde::Serialize;

use super::catalog::CatalogReader;
use super::offsets::{EARLIEST_LOCAL, LATEST_TIERED, Offsets};
use super::store::Store;
use crate::{Exit, Failure, Reporter, Task};

/// Options of [`rebuild_catalog`].
#[derive(Clone, Copy)]
pub struct RebuildOptions {
    /// Whether to only find the segments, and change nothing.
    pub dry_run: bool,
}

/// The result of [`rebuild_catalog`].
#[derive(Serialize)]
pub struct RebuildReport {
    /// Whether the segments were only found, and not added.
    pub dry_run: bool,
    /// The partitions that had a gap.
    pub partitions: Vec<RebuiltPartition>,
    /// Whether an offset or an object could not be read. The reporter has received the error.
    #[serde(skip)]
    pub is_partial: bool,
}

/// What a rebuild found for one partition.
#[derive(Serialize)]
pub struct RebuiltPartition {
    /// The partition, as messages name it.
    pub partition: String,
    /// The number of added segments.
    pub segments: usize,
    /// Offsets that the bucket does not have either.
    pub missing_offsets: u64,
}

/// Adds the segments whose offsets are neither local nor in the catalog. Changes no object, and can be repeated.
pub async fn rebuild_catalog(
    admin: &Admin,
    store: Store,
    options: RebuildOptions,
    reporter: &dyn Reporter,
) -> Result<RebuildReport, Failure> {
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
    let catalog = CatalogReader::read(admin, reporter).await?.catalog;
    let starts = Offsets::look_up(admin, &topics, OffsetSpec::Earliest).await;
    let sources = search::read_sources(&store, reporter).await?;
    let search = Search { store, catalog, starts, local_starts, last_copied, sources };

    let partitions: Vec<_> = topics
        .iter()
        .flat_map(|topic| topic.partitions.iter().map(move |it| (topic, it.index)))
        .collect();
    let progress = reporter.start(Task::ReadManifests, partitions.len() as u64);
    let mut report =
        RebuildReport { dry_run: options.dry_run, partitions: Vec::new(), is_partial: false };

    for (topic, index) in partitions {
        match search.find_repair(topic, index).await {
            Ok(None) => {}
            Ok(Some(repair)) => {
                for problem in &repair.problems {
                    reporter.warn(problem);
                    report.is_partial = true;
                }
                if !options.dry_run {
                    commit(admin, metadata_topic, &repair).await?;
                }
                report.partitions.push(RebuiltPartition {
                    partition: repair.partition.to_string(),
                    segments: repair.events.len(),
                    missing_offsets: repair.missing_offsets,
                });
            }
            Err(problem) => {
                reporter.warn(&problem);
                report.is_partial = true;
            }
        }
        progress.advance(1);
    }
    progress.finish();

    Ok(report)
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
