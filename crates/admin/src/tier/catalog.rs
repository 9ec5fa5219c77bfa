//! Reads `__remote_log_metadata` as a client.

use std::ops::Range;
use std::time::{Duration, Instant};

use ottla_client::{Admin, Consumer, ConsumerOptions, OffsetSpec};
use ottla_tier::{Catalog, Event, METADATA_TOPIC, PartitionSegments, RemoteSegment, SegmentState};
use ottla_types::{ErrorCode, Offset};

use crate::{Exit, Failure, Reporter};

const POLL_TIMEOUT: Duration = Duration::from_millis(100);

pub(super) struct CatalogReader {
    /// `None` until the topic exists.
    consumer: Option<Consumer>,
    pub(super) catalog: Catalog,
}

impl CatalogReader {
    pub(super) async fn read(admin: &Admin, reporter: &dyn Reporter) -> Result<Self, Failure> {
        let mut reader = Self { consumer: None, catalog: Catalog::default() };
        reader.catch_up(admin, reporter).await?;
        Ok(reader)
    }

    /// Applies all records that are committed now.
    pub(super) async fn catch_up(
        &mut self,
        admin: &Admin,
        reporter: &dyn Reporter,
    ) -> Result<(), Failure> {
        if self.consumer.is_none() {
            self.consumer = create_consumer(admin).await?;
        }
        let Some(consumer) = &mut self.consumer else { return Ok(()) };

        let ends = consumer.fetch_end_offsets().await?;
        let mut progressed = Instant::now();
        while !consumer.has_read_up_to(&ends) {
            if admin.client().options().api_timeout < progressed.elapsed() {
                return Err(Failure::new(
                    Exit::Connection,
                    format!("timed out reading {METADATA_TOPIC}"),
                ));
            }

            for record in consumer.poll(POLL_TIMEOUT).await? {
                progressed = Instant::now();
                match Event::decode(record.value.unwrap_or_default()) {
                    Ok(Some((partition, event))) => _ = self.catalog.apply(&partition, event),
                    Ok(None) => {}
                    Err(error) => reporter.warn(&format!(
                        "skipping offset {} of {METADATA_TOPIC}-{}: {error}",
                        record.offset, record.partition
                    )),
                }
            }
        }
        Ok(())
    }
}

async fn create_consumer(admin: &Admin) -> Result<Option<Consumer>, Failure> {
    let topic = match admin.client().refreshed_topic(METADATA_TOPIC, false).await {
        Err(error) if error.code() == Some(ErrorCode::UnknownTopicOrPartition) => return Ok(None),
        found => found?,
    };
    let mut options = ConsumerOptions::default();
    options.reset = Some(OffsetSpec::Earliest);
    options.max_wait = POLL_TIMEOUT;
    let mut consumer = Consumer::new(admin.client().clone(), options);
    for partition in &topic.partitions {
        consumer.assign_at(METADATA_TOPIC, partition.index, OffsetSpec::Earliest).await?;
    }
    Ok(Some(consumer))
}

pub(super) fn is_finished(segment: &RemoteSegment) -> bool {
    segment.state == SegmentState::CopyFinished
}

/// The offsets in `remote` that no finished segment has, in any lineage.
pub(super) fn gaps(remote: Range<Offset>, segments: &PartitionSegments) -> Vec<Range<Offset>> {
    let mut covered_to = remote.start;
    let mut gaps = Vec::new();
    let ranges = segments.iter().filter(|it| is_finished(it)).map(|it| it.offsets.clone());
    for range in ranges.chain(std::iter::once(remote.end..remote.end)) {
        gaps.extend(Some(covered_to..range.start.min(remote.end)).filter(|gap| !gap.is_empty()));
        covered_to = covered_to.max(range.end);
    }
    gaps
}
