//! Finds the segments in the bucket that fill a partition's gaps.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ottla_client::TopicMetadata;
use ottla_tier::{
    Backup, Catalog, Event, Lineage, ObjectStore as _, PartitionSegments, ReadError, RemoteSegment,
    SegmentState, SourcePartition, TopicIdPartition,
};
use ottla_types::{
    LeaderEpoch, Offset, PartitionIndex, TopicId, TopicName, TopicPartition, format_with_causes,
};

use crate::tier::catalog::gaps;
use crate::tier::offsets::Offsets;
use crate::tier::{Store, store_failure};
use crate::{Failure, Reporter};

/// The directories that each topic was restored from, oldest first, by topic id.
type Sources = BTreeMap<String, Vec<String>>;

pub(super) struct Search {
    pub(super) store: Store,
    pub(super) catalog: Catalog,
    pub(super) starts: Offsets,
    pub(super) local_starts: Offsets,
    pub(super) last_copied: Offsets,
    pub(super) sources: Sources,
}

pub(super) struct Repair {
    pub(super) partition: TopicIdPartition,
    /// The start and the end of each segment's copy.
    pub(super) events: Vec<[Event; 2]>,
    /// The repeated ends of the known copies that those would [displace](RemoteSegment::displaces).
    pub(super) repeated: Vec<Event>,
    pub(super) missing_offsets: u64,
    /// Objects that could not be read. The other segments are added all the same.
    pub(super) problems: Vec<String>,
}

impl Search {
    /// Returns `None` if the partition has no gap.
    pub(super) async fn find_repair(
        &self,
        topic: &TopicMetadata,
        index: PartitionIndex,
    ) -> Result<Option<Repair>, String> {
        let name = TopicName::parse(&topic.name).map_err(|error| error.to_string())?;
        let partition = TopicIdPartition::new(TopicId(topic.id), TopicPartition::new(name, index));
        let remote = self.remote_offsets(&topic.name, index)?;

        let mut known = PartitionSegments::clone(&self.catalog.segments(partition.id()));
        let missing = gaps(remote.clone(), &known);
        if missing.is_empty() {
            return Ok(None);
        }

        let mut found = Vec::new();
        let mut problems = Vec::new();
        for result in self.read_segments(&partition).await {
            match result {
                Ok(segment) => found.push(segment),
                Err(error) => problems.push(format!(
                    "cannot rebuild all of {partition}: {}",
                    format_with_causes(&error)
                )),
            }
        }

        // Taken before the other segments are dropped, because they too may show an unclean election.
        let epochs = found.iter().chain(known.iter()).flat_map(RemoteSegment::epochs);
        let epoch_starts = epochs.map(|(epoch, start)| (*start, *epoch)).collect();

        let candidates = segments_in_gaps(found, &missing);
        let repeated = repeat_displaced(&known, &candidates, &missing);
        let events = add_to_catalog(&mut known, without_enclosed(candidates, &epoch_starts));

        let still_missing = gaps(remote, &known);
        let missing_offsets = still_missing.iter().map(|gap| gap.end.since(gap.start)).sum();
        Ok(Some(Repair { partition, events, repeated, missing_offsets, problems }))
    }

    /// The offsets that the catalog must cover.
    fn remote_offsets(&self, topic: &str, index: PartitionIndex) -> Result<Range<Offset>, String> {
        let log_start = self.starts.get(topic, index)?.unwrap_or_default();
        let local_start = self.local_starts.get(topic, index)?.unwrap_or_default();

        // A leader that still has the lost entries in memory does not copy their local segments again.
        let last_copied = self.last_copied.get(topic, index)?;
        let end = last_copied.map_or(local_start, |last| local_start.max(last.plus(1)));
        Ok(log_start..end)
    }

    /// The imported segments, and then the partition's own.
    async fn read_segments(
        &self,
        partition: &TopicIdPartition,
    ) -> Vec<Result<RemoteSegment, ReadError>> {
        let mut segments = match self.read_imported_segments(partition).await {
            Ok(imported) => imported.into_iter().map(Ok).collect(),
            Err(error) => vec![Err(error)],
        };

        let Store { bucket, layout } = &self.store;
        let own = format!("{}{}-{}", layout.key_prefix, partition.name.topic, partition.topic_id);
        match self.list(&own, partition).await {
            Ok(keys) => segments.extend(SourcePartition::describe_segments(&keys, bucket).await),
            Err(error) => segments.push(Err(error)),
        }

        segments
    }

    async fn read_imported_segments(
        &self,
        partition: &TopicIdPartition,
    ) -> Result<Vec<RemoteSegment>, ReadError> {
        let topic_id = partition.topic_id;
        let sources = self.sources.get(&topic_id.to_string()).cloned().unwrap_or_default();
        let mut keys = Vec::new();
        for directory in &sources {
            keys.extend(self.list(directory, partition).await?);
        }

        let Store { bucket, layout } = &self.store;
        let import =
            SourcePartition::default().scan((topic_id, &sources), &keys, layout, bucket).await?;
        Ok(import.map(|it| it.segments).unwrap_or_default())
    }

    async fn list(
        &self,
        directory: &str,
        partition: &TopicIdPartition,
    ) -> Result<Vec<String>, ReadError> {
        let prefix = format!("{directory}/{}/", partition.name.partition);
        self.store.list(&prefix).await.map_err(ReadError::Store)
    }
}

/// The segments that overlap a gap, in the order in which to add them.
fn segments_in_gaps(
    mut segments: Vec<RemoteSegment>,
    missing: &[Range<Offset>],
) -> Vec<RemoteSegment> {
    segments.retain(|it| {
        missing.iter().any(|gap| gap.start < it.offsets.end && it.offsets.start < gap.end)
    });

    // In Kafka's catalog, a segment replaces the earlier ones with its start offset.
    segments.sort_by_key(|it| (it.offsets.start, it.last_epoch(), it.offsets.end));
    segments
}

/// The events that finish again each known segment that one of `candidates` would displace.
fn repeat_displaced(
    known: &PartitionSegments,
    candidates: &[RemoteSegment],
    missing: &[Range<Offset>],
) -> Vec<Event> {
    // Only a segment that starts where a gap ends can have been there before its predecessor.
    let displaced = known.iter().filter(|next| {
        next.state == SegmentState::CopyFinished
            && missing.iter().any(|gap| gap.end == next.offsets.start)
            && candidates.iter().any(|segment| segment.displaces(next))
    });
    displaced.map(|it| Event::update(it, SegmentState::CopyFinished)).collect()
}

/// Adds `segments` to `known`, and returns the events of those that it accepts.
fn add_to_catalog(known: &mut PartitionSegments, segments: Vec<RemoteSegment>) -> Vec<[Event; 2]> {
    let mut events = Vec::new();
    for segment in segments {
        let finished = Event::update(&segment, SegmentState::CopyFinished);
        let started = Event::CopyStarted(segment);

        // The catalog rejects a segment that is being deleted.
        known.apply(started.clone());
        let is_accepted = known.apply(finished.clone());
        if is_accepted {
            events.push([started, finished]);
        }
    }
    events
}

/// Drops each segment that lies inside one that starts earlier. Kafka reads only the last segment that starts at or before
/// an offset, so it would not find the records after the inner one. `segments` are ordered by start offset.
///
/// `epoch_starts` are those of all segments. They show which have records that an unclean election has discarded.
fn without_enclosed(
    mut segments: Vec<RemoteSegment>,
    epoch_starts: &BTreeSet<(Offset, LeaderEpoch)>,
) -> Vec<RemoteSegment> {
    let is_partly_discarded = |segment: &RemoteSegment| {
        let offsets =
            (segment.offsets.start, LeaderEpoch::ZERO)..(segment.offsets.end, LeaderEpoch::ZERO);
        epoch_starts.range(offsets).any(|(_, epoch)| Some(*epoch) > segment.last_epoch())
    };
    let mut overlapping: Vec<RemoteSegment> = Vec::new();

    segments.retain(|segment| {
        overlapping.retain(|earlier| earlier.offsets.end > segment.offsets.start);
        let is_enclosed = overlapping.iter().any(|outer| {
            outer.offsets.start < segment.offsets.start
                && outer.offsets.end > segment.offsets.end
                && Lineage::new(outer.epochs(), outer.offsets.end).common_offsets(segment)
                    == segment.offsets
        });

        if !is_partly_discarded(segment) {
            overlapping.push(segment.clone());
        }
        !is_enclosed
    });

    segments
}

/// Reads all backups below the key prefix, because a new metadata topic starts a new one.
pub(super) async fn read_sources(
    store: &Store,
    reporter: &dyn Reporter,
) -> Result<Sources, Failure> {
    let prefix = &store.layout.key_prefix;
    let keys =
        store.list(&Backup::directory(prefix)).await.map_err(|error| store_failure(&error))?;
    let mut sources = Sources::new();

    for key in keys.iter().filter(|key| Backup::parse_key(prefix, key).is_some()) {
        let object = store.bucket.get(key, None).await.map_err(|error| store_failure(&error))?;
        let backup = Backup::decode(&object).unwrap_or_else(|reason| {
            reporter.warn(&format!("skipping backup {key}: {reason}"));
            Backup::default()
        });

        for mut topic in backup.topics.into_values() {
            topic.directories.retain(|directory| !directory.ends_with(&topic.id));
            let longest = sources.entry(topic.id).or_default();
            if topic.directories.len() > longest.len() {
                *longest = topic.directories;
            }
        }
    }

    Ok(sources)
}

#[cfg(test)]
mod tests {
    use ottla_types::Uuid;

    use super::*;

    #[test]
    fn segment_inside_another_of_the_same_history_is_dropped() {
        let segment = |start, end, epoch| {
            RemoteSegment::new(
                Uuid::ONE,
                Offset(start)..Offset(end),
                &[(LeaderEpoch(epoch), Offset(start))],
            )
        };
        let needed = [segment(5, 100, 0), segment(20, 30, 1), segment(95, 120, 0)];

        let mut found = needed.to_vec();
        found.insert(1, segment(10, 90, 0));
        assert_eq!(without_enclosed(found.clone(), &BTreeSet::new()), needed);

        let unclean_election = [(Offset(95), LeaderEpoch(1))].into();
        assert_eq!(without_enclosed(found.clone(), &unclean_election), found);
    }
}
