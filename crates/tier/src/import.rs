//! Imports another cluster's segments by reference: a topic's catalog gets entries that name the existing objects.
//!
//! Leader epochs of different clusters are unrelated. So all imported records get [`IMPORTED_EPOCH`], and the importing
//! topic's own epochs start at [`FIRST_OWN_EPOCH`]. A segment that is imported too late, after the topic has accepted
//! records at its offsets, then contradicts the lineage like any other discarded segment.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use futures_util::{StreamExt as _, stream};
use ottla_log::RestartState;
use ottla_types::{LeaderEpoch, Offset, PartitionIndex, TopicId, Uuid};

use crate::download::SegmentInfo;
use crate::event::Event;
use crate::layout::{
    Layout, MANIFEST_SUFFIX, ObjectKeys, decode_description, import_generation, imported_metadata,
};
use crate::lineage::Lineage;
use crate::reader::ReadError;
use crate::segment::{RemoteSegment, SegmentState, TopicIdPartition};
use crate::segments::PartitionSegments;
use crate::store::{MetadataLog, ObjectStore, StoreError};
use crate::superseded::superseded_manifest;

pub(crate) const IMPORTED_EPOCH: LeaderEpoch = LeaderEpoch(0);

/// Marks the end of an imported segment if the source has discarded those records. No log has this epoch.
pub(crate) const DISCARDED_EPOCH: LeaderEpoch = LeaderEpoch(1);

/// The first leader epoch of a partition that imports segments.
pub const FIRST_OWN_EPOCH: LeaderEpoch = LeaderEpoch(2);

/// Half of what a forced recovery of the quorum adds to a leader epoch at least.
const RECOVERY_EPOCH_GAP: u32 = 500_000;

const CONCURRENT_DOWNLOADS: usize = 16;

/// Keeps a batch of events below the default `max.message.bytes`, even with the longest names.
const SEGMENTS_PER_COMMIT: usize = 300;

/// The length of a topic id or a segment id in a key.
const ID_LEN: usize = 22;

/// Splits a topic's directory into the rest, which is the key prefix and the topic's name, and the topic id.
pub fn split_directory(directory: &str) -> Option<(&str, TopicId)> {
    let (rest, id) = directory.split_at_checked(directory.len().checked_sub(ID_LEN)?)?;
    Some((rest.strip_suffix('-')?, TopicId(id.parse().ok()?)))
}

/// The directories that hold the segments of a topic, given with its partitions. The oldest comes first.
pub fn source_directories<'a>(
    layout: &Layout,
    partitions: impl Iterator<Item = (&'a TopicIdPartition, &'a PartitionSegments)>,
) -> Vec<String> {
    let mut found = BTreeSet::new();
    for (partition, segments) in partitions {
        let elsewhere =
            segments.iter().filter(|it| it.is_finished() && it.custom_metadata.is_some());
        found.extend(elsewhere.map(|it| {
            (
                import_generation(it).unwrap_or(u32::MAX),
                layout.keys(partition, it).topic_directory(),
            )
        }));
    }
    found.into_iter().map(|(_, directory)| directory).collect()
}

/// The parts of a manifest's key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ManifestKey<'a> {
    /// The topic's directory, including the key prefix.
    pub directory: &'a str,
    /// The partition.
    pub partition: PartitionIndex,
    stem: &'a str,
    pub(crate) start: Offset,
    pub(crate) id: Uuid,
}

impl<'a> ManifestKey<'a> {
    /// Returns `None` for the key of any other object.
    pub fn parse(key: &'a str) -> Option<Self> {
        let stem = key.strip_suffix(MANIFEST_SUFFIX)?.strip_suffix('.')?;
        let (rest, name) = stem.rsplit_once('/')?;
        let (directory, partition) = rest.rsplit_once('/')?;
        let (start, id) = name.split_once('-')?;
        split_directory(directory)?;
        let partition = PartitionIndex::from_wire(partition.parse().ok()?)?;
        Some(Self {
            directory,
            partition,
            stem,
            start: Offset(start.parse().ok()?),
            id: id.parse().ok()?,
        })
    }

    /// Downloads the manifest, and returns its segment; `None` if it was deleted.
    ///
    /// # Errors
    /// The store failed, or the manifest is corrupt.
    pub async fn describe(
        self,
        store: &impl ObjectStore,
    ) -> Result<Option<RemoteSegment>, ReadError> {
        Ok(download_manifest(self, store).await?.map(|(_, segment)| segment))
    }
}

/// A partition of another cluster, as its objects describe it. Remembers what it has downloaded.
#[derive(Debug, Default)]
pub struct SourcePartition {
    /// By key, without the suffix.
    segments: BTreeMap<String, RemoteSegment>,
    /// The state at the end of the last segment of each generation, by that segment's id.
    states: BTreeMap<Uuid, RestartState>,
}

/// The segments that continue a log.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Import {
    /// The catalog entries, ordered by start offset.
    pub segments: Vec<RemoteSegment>,
    /// The first offset.
    pub start: Offset,
    /// The state after the last offset.
    pub end: RestartState,
    /// The offsets in between that no segment has.
    pub gaps: Vec<Range<Offset>>,
}

impl SourcePartition {
    /// Finds the segments of the source's current lineage for the importing `topic`; `None` if there are none.
    /// `directories` are the topic's sources, oldest first, and `keys` the listed objects of this partition in them.
    ///
    /// # Errors
    /// The store failed, or a manifest or the last segment's indexes are corrupt.
    pub async fn scan(
        &mut self,
        (topic, directories): (TopicId, &[String]),
        keys: &[String],
        layout: &Layout,
        store: &impl ObjectStore,
    ) -> Result<Option<Import>, ReadError> {
        let listed = current_manifests(keys);
        self.download_manifests(&listed, store).await?;

        let mut selected = Vec::new();
        let mut end_state = None;
        // Generations are visited newest first, and each narrows the offsets that older ones supply to `floor..limit`.
        let mut limit = Offset(u64::MAX);
        let mut floor = Offset::ZERO;
        // `self.states` is refilled below, so that it keeps only the states that this scan uses.
        let mut known_states = std::mem::take(&mut self.states);

        // One topic has several directories if the key prefix was changed.
        let topic_id = |directory: &str| split_directory(directory).map(|(_, id)| id);
        let generations: Vec<_> = directories.chunk_by(|a, b| topic_id(a) == topic_id(b)).collect();
        for (generation, directories) in generations.into_iter().enumerate().rev() {
            let members = listed
                .iter()
                .filter(|key| directories.iter().any(|directory| directory == key.directory));
            let members: Vec<_> =
                members.filter_map(|key| Some((key.stem, self.segments.get(key.stem)?))).collect();

            // The highest epoch has won all unclean elections, and its last segment lists the epochs before it.
            let Some(&(stem, last)) = members
                .iter()
                .max_by_key(|(_, segment)| (segment.last_epoch(), segment.offsets.end))
            else {
                continue;
            };

            let state = match known_states.remove(&last.id) {
                Some(state) => state,
                None => download_state(stem, last, layout, store).await?,
            };
            let epochs = with_forgotten_epochs(&state, members.iter().map(|(_, segment)| *segment));
            let lineage = Lineage::new(&epochs, last.offsets.end.min(limit));

            let generation = u32::try_from(generation).unwrap_or(u32::MAX);
            for (stem, segment) in members {
                let common = lineage.common_offsets(segment);
                let common = common.start.max(floor)..common.end;
                if !common.is_empty() {
                    let imported = to_imported(segment, common.end, topic, generation, stem);
                    selected.push((imported, common));
                }
            }

            // This generation has itself imported the offsets before its first own epoch.
            limit = limit.min(end_of_imported_records(&state));
            // It does not delete their objects, but its checkpoint starts at its log start offset.
            floor = floor.max(lineage.start());

            // The import ends with the newest generation that has segments.
            if end_state.is_none() {
                end_state = Some(state.clone().into_imported(IMPORTED_EPOCH));
            }
            self.states.insert(last.id, state);
        }

        Ok(end_state.and_then(|end| Import::new(selected, end)))
    }

    /// Describes the segments among `keys` that have all their objects, as their own cluster has recorded them. A corrupt
    /// manifest is an error in its place; a failure of the store is the last result.
    pub async fn describe_segments(
        keys: &[String],
        store: &impl ObjectStore,
    ) -> Vec<Result<RemoteSegment, ReadError>> {
        let existing: BTreeSet<_> = keys.iter().collect();
        let mut listed = current_manifests(keys);
        listed.retain(|key| {
            ObjectKeys::with_stem(key.stem).all().iter().all(|key| existing.contains(key))
        });

        let downloads: Vec<_> = listed.iter().map(|key| download_manifest(*key, store)).collect();
        let mut downloads = stream::iter(downloads).buffered(CONCURRENT_DOWNLOADS);
        let mut described = Vec::new();

        while let Some(downloaded) = downloads.next().await {
            let is_store_failing = matches!(downloaded, Err(ReadError::Store(_)));
            described.extend(downloaded.map(|it| it.map(|(_, segment)| segment)).transpose());
            if is_store_failing {
                break;
            }
        }

        described
    }

    async fn download_manifests(
        &mut self,
        listed: &[ManifestKey<'_>],
        store: &impl ObjectStore,
    ) -> Result<(), ReadError> {
        let stems: BTreeSet<_> = listed.iter().map(|key| key.stem).collect();
        self.segments.retain(|stem, _| stems.contains(stem.as_str()));
        let unknown = listed.iter().filter(|key| !self.segments.contains_key(key.stem));
        let downloads: Vec<_> = unknown.map(|key| download_manifest(*key, store)).collect();
        let mut downloads = stream::iter(downloads).buffer_unordered(CONCURRENT_DOWNLOADS);
        while let Some(downloaded) = downloads.next().await {
            self.segments.extend(downloaded?);
        }
        Ok(())
    }
}

/// Where the imported records of a log end: zero if it has none, and unbounded if it has no records of its own.
fn end_of_imported_records(state: &RestartState) -> Offset {
    let epochs = state.leader_epochs();
    if !matches!(epochs.first(), Some((IMPORTED_EPOCH, _))) {
        return Offset::ZERO;
    }

    let first_own = epochs.iter().find(|(epoch, _)| *epoch >= FIRST_OWN_EPOCH);
    first_own.map_or(Offset(u64::MAX), |(_, start)| *start)
}

/// The leader epochs of the newest segment, after those of the segments that a quorum recovery has made the source forget.
/// It has raised its log start offset past them without a deletion.
fn with_forgotten_epochs<'a>(
    newest: &RestartState,
    segments: impl Iterator<Item = &'a RemoteSegment>,
) -> Vec<(LeaderEpoch, Offset)> {
    let known = newest.leader_epochs();
    let lineage = Lineage::new(known, newest.offset());
    let before_recovery = known
        .last()
        .and_then(|(epoch, _)| epoch.0.checked_sub(RECOVERY_EPOCH_GAP))
        .map(LeaderEpoch);

    let mut earlier = PartitionSegments::default();
    for segment in segments {
        if segment.offsets.start < lineage.start() && segment.last_epoch() < before_recovery {
            earlier.apply(Event::CopyStarted(segment.clone()));
            earlier.apply(Event::update(segment, SegmentState::CopyFinished));
        }
    }

    // DeleteRecords leaves only the segment that has the log start offset.
    if earlier.iter().all(|segment| segment.offsets.end > lineage.start()) {
        return known.to_vec();
    }

    let mut epochs = earlier.epochs_before(&lineage, Offset::ZERO);
    epochs.extend(known);
    epochs.dedup_by_key(|(epoch, _)| *epoch);
    epochs
}

/// The manifests among `keys` that no rollback has discarded.
fn current_manifests(keys: &[String]) -> Vec<ManifestKey<'_>> {
    let superseded: BTreeSet<_> = keys.iter().filter_map(|key| superseded_manifest(key)).collect();
    let current = keys.iter().filter(|key| !superseded.contains(key.as_str()));

    current.filter_map(|key| ManifestKey::parse(key)).collect()
}

/// Returns `None` if the source has deleted the segment since it was listed.
async fn download_manifest(
    key: ManifestKey<'_>,
    store: &impl ObjectStore,
) -> Result<Option<(String, RemoteSegment)>, ReadError> {
    let name = ObjectKeys::with_stem(key.stem).manifest();
    let manifest = match store.get(&name, None).await {
        Err(StoreError::NotFound(_)) => return Ok(None),
        downloaded => downloaded.map_err(ReadError::Store)?,
    };
    match decode_description(&manifest, key.id) {
        Ok(segment) if segment.offsets.start == key.start => {
            Ok(Some((key.stem.to_owned(), segment)))
        }
        Ok(_) => Err(ReadError::Corrupt {
            key: name,
            reason: "the manifest describes another segment".to_owned(),
        }),
        Err(reason) => Err(ReadError::Corrupt { key: name, reason }),
    }
}

async fn download_state(
    stem: &str,
    segment: &RemoteSegment,
    layout: &Layout,
    store: &impl ObjectStore,
) -> Result<RestartState, ReadError> {
    let keys = ObjectKeys::with_stem(stem);
    let corrupt = |reason| ReadError::Corrupt { key: keys.log(), reason };
    let info = SegmentInfo::download(segment, &keys, layout.key_ring.as_deref(), store).await?;
    let state = info.state_at(segment.offsets.end).map_err(corrupt)?;
    let common = Lineage::new(state.leader_epochs(), segment.offsets.end).common_offsets(segment);
    match common.end == segment.offsets.end && !common.is_empty() {
        true => Ok(state),
        false => Err(corrupt("its leader epoch checkpoint contradicts its manifest".to_owned())),
    }
}

/// The catalog entry for a source's segment whose records up to `valid_to` belong to the log. Every leader derives the
/// same id, and it differs from the source's, because the cache is keyed by it.
fn to_imported(
    source: &RemoteSegment,
    valid_to: Offset,
    topic: TopicId,
    generation: u32,
    stem: &str,
) -> RemoteSegment {
    let parts = [source.id, topic.0, Uuid::from_parts(valid_to.0, 0)];
    let id = parts.into_iter().fold(0, |id, part| id ^ u128::from_be_bytes(part.bytes()));
    let epochs = [(IMPORTED_EPOCH, source.offsets.start), (DISCARDED_EPOCH, valid_to)];

    let mut segment = RemoteSegment::new(Uuid(id.to_be_bytes()), source.offsets.clone(), &epochs);
    segment.max_timestamp = source.max_timestamp;
    segment.bytes = source.bytes;
    segment.has_no_aborts = source.has_no_aborts;
    segment.custom_metadata = imported_metadata(stem, generation);
    segment
}

impl Import {
    /// `selected` has each segment with the offsets that it contributes.
    fn new(mut selected: Vec<(RemoteSegment, Range<Offset>)>, end: RestartState) -> Option<Self> {
        selected.sort_by_key(|(segment, offsets)| (offsets.start, segment.offsets.start));
        let start = selected.first()?.1.start;
        let mut covered_to = start;
        let mut gaps = Vec::new();
        for (_, offsets) in &selected {
            gaps.extend(Some(covered_to..offsets.start).filter(|gap| !gap.is_empty()));
            covered_to = covered_to.max(offsets.end);
        }
        Some(Self {
            segments: selected.into_iter().map(|(segment, _)| segment).collect(),
            start,
            end,
            gaps,
        })
    }

    /// Moves the start past the `known` segments that a restored source has deleted since. It has then deleted its imported
    /// records too, although their objects remain.
    pub fn skip_deleted(&mut self, known: &PartitionSegments) {
        let mut firsts = BTreeMap::new();
        for segment in &self.segments {
            firsts.entry(import_generation(segment)).or_insert(segment.offsets.start);
        }
        let oldest = firsts.keys().next().copied().flatten();
        for segment in known.iter().filter(|it| it.is_finished() && oldest < import_generation(it))
        {
            let first = firsts.get(&import_generation(segment)).copied();
            if first.is_none_or(|first| segment.offsets.start < first) {
                self.start = self.start.max(first.unwrap_or(segment.offsets.end));
            }
        }
    }

    /// Adds the missing segments after `log_start` to the catalog, and removes those that the source has deleted or
    /// replaced. `known` must have been read before the source was listed. Touches no object.
    ///
    /// # Errors
    /// The metadata topic is unavailable. The call can be retried.
    pub async fn commit(
        &self,
        (partition, log_start): (&TopicIdPartition, Offset),
        known: &PartitionSegments,
        metadata: &impl MetadataLog,
    ) -> Result<(), StoreError> {
        let update = |segment: &RemoteSegment, state| Event::Update {
            id: segment.id,
            state,
            custom_metadata: None,
        };
        let is_live = |segment: &&RemoteSegment| log_start.max(self.start) < segment.offsets.end;

        let finished: BTreeSet<_> =
            known.iter().filter(|it| it.is_finished()).map(|it| it.id).collect();
        let wanted: BTreeSet<_> = self.segments.iter().map(|it| it.id).collect();

        // Each segment has a pair of events, which are committed together.
        let mut events = Vec::new();
        for segment in self.segments.iter().filter(is_live) {
            if !finished.contains(&segment.id) {
                events.push([
                    Event::CopyStarted(segment.clone()),
                    update(segment, SegmentState::CopyFinished),
                ]);
            }
        }
        for segment in known.iter().filter(is_live) {
            if segment.is_imported() && !wanted.contains(&segment.id) {
                events.push([
                    update(segment, SegmentState::DeleteStarted),
                    update(segment, SegmentState::DeleteFinished),
                ]);
            }
        }

        for batch in events.chunks(SEGMENTS_PER_COMMIT) {
            metadata.commit(partition, batch.as_flattened()).await?;
        }
        Ok(())
    }
}
