//! Reads a node's files with the decoders that a start uses, and changes nothing.

use std::fs::File;
use std::io::Read;
use std::path::{Path, PathBuf};

use ottla_cli_support::MetadataFiles;
use ottla_cli_support::coordinator_records::{RecordCheck, record_checker};
use ottla_log::MetaProperties;
use ottla_log::storage::if_exists;
use ottla_metadata::ClusterImage;
use ottla_metadata::features::check_supported;
use ottla_record::{Batch, DecompressLimits, Record};
use serde::Serialize;

use crate::log::{METADATA_DIRECTORY, list_files, walk_segment};
use crate::{Exit, Failure, Reporter, Task};

/// The position of the message format version, in batches of every format.
const MAGIC_POSITION: usize = 16;

/// How much of a node's data was read, all of which Ottla understands.
#[derive(Default, Serialize)]
pub struct Rehearsal {
    /// The end offset of the metadata log.
    pub metadata_end_offset: Option<u64>,
    /// The number of topics in the metadata.
    pub topics: usize,
    /// The number of partitions of internal topics.
    pub internal_partitions: usize,
    /// The number of records in them.
    pub internal_records: u64,
    /// The segments of other topics, of which only the message format is checked.
    pub other_segments: usize,
    /// How many of the broker's registered log directories were not among the arguments.
    pub unchecked_directories: usize,
}

/// Reads the log directories of one node, and fails at the first record that Ottla would not understand.
pub fn rehearse(directories: &[PathBuf], reporter: &dyn Reporter) -> Result<Rehearsal, Failure> {
    let partitions = list_partition_directories(directories)?;

    let mut metadata_logs = partitions.iter().filter(|it| it.ends_with(METADATA_DIRECTORY));
    if let Some((first, second)) = metadata_logs.next().zip(metadata_logs.next()) {
        let message =
            format!("both {} and {} are metadata logs", first.display(), second.display());
        return Err(Failure::new(Exit::Usage, message)
            .with_hint("Pass the directories of one node at a time."));
    }

    let mut rehearsal = Rehearsal::default();
    let progress = reporter.start(Task::ReadLogs, partitions.len() as u64);
    for path in &partitions {
        progress.advance(1);
        let name = path.file_name().and_then(|it| it.to_str()).unwrap_or_default();
        // Deleted, stray and future replicas have a suffix after the partition number.
        match name.rsplit_once('-').filter(|(_, index)| index.parse::<u32>().is_ok()) {
            Some(_) if name == METADATA_DIRECTORY => rehearsal.read_metadata(path, directories)?,
            Some((topic, _)) => rehearsal.read_partition(topic, path)?,
            None => {}
        }
    }
    progress.finish();

    if rehearsal.metadata_end_offset.is_none() {
        return Err(Failure::new(
            Exit::NotFound,
            format!("none of the directories contains {METADATA_DIRECTORY}"),
        )
        .with_hint("Pass every directory of the node's log.dirs and metadata.log.dir."));
    }

    Ok(rehearsal)
}

fn list_partition_directories(directories: &[PathBuf]) -> Result<Vec<PathBuf>, Failure> {
    let mut partitions = Vec::new();
    for directory in directories {
        let entries = std::fs::read_dir(directory).and_then(Iterator::collect::<Result<Vec<_>, _>>);
        let failed =
            |error| Failure::new(Exit::NotFound, format!("{}: {error}", directory.display()));
        partitions
            .extend(entries.map_err(failed)?.iter().map(|it| it.path()).filter(|it| it.is_dir()));
    }

    partitions.sort();
    partitions.dedup();
    Ok(partitions)
}

fn not_understood(path: &Path, reason: impl std::fmt::Display) -> Failure {
    Failure::new(Exit::Unhealthy, format!("{}: {reason}", path.display())).with_hint(
        "Do not migrate this node yet. If the directory is in use, repeat this with a copy taken while the node was stopped.",
    )
}

impl Rehearsal {
    fn read_metadata(&mut self, path: &Path, directories: &[PathBuf]) -> Result<(), Failure> {
        let image =
            MetadataFiles::read(path, None).map_err(|it| not_understood(&it.path, it.error))?.image;
        // Loading the image ignores an incomplete last batch, but a corrupt length looks the same.
        for segment in list_segments(path)? {
            let corruption = walk_segment(&segment, |_, _, _| {})?;
            corruption.map_or(Ok(()), |reason| Err(not_understood(&segment, reason)))?;
        }
        for (feature, level) in image.features() {
            check_supported(feature, *level).map_err(|error| not_understood(path, error))?;
        }

        self.metadata_end_offset = Some(image.end().0);
        self.topics = image.topics().len();
        self.unchecked_directories = count_unchecked_directories(&image, directories)?;
        Ok(())
    }

    fn read_partition(&mut self, topic: &str, path: &Path) -> Result<(), Failure> {
        let segments = list_segments(path)?;
        segments.iter().try_for_each(|it| check_message_format(it))?;

        let check = record_checker(topic)
            .or_else(|| (topic == ottla_tier::METADATA_TOPIC).then_some(check_tier_record));
        let Some(check) = check else {
            self.other_segments += segments.len();
            return Ok(());
        };

        self.internal_partitions += 1;
        for segment in &segments {
            let mut result = Ok(());
            let corruption = walk_segment(segment, |position, batch, is_valid| {
                if result.is_ok() {
                    let checked = is_valid.then(|| self.check_batch(batch, check));
                    result = checked
                        .unwrap_or_else(|| Err(format!("the batch at byte {position} is corrupt")));
                }
            })?;
            result.map_err(|reason| not_understood(segment, reason))?;
            // Also an incomplete last batch, because a corrupt length looks the same.
            corruption.map_or(Ok(()), |reason| Err(not_understood(segment, reason)))?;
        }
        Ok(())
    }

    fn check_batch(&mut self, batch: &Batch, check: RecordCheck) -> Result<(), String> {
        if batch.header().attributes.is_control() {
            return Ok(());
        }
        let in_batch =
            |error| format!("the batch at offset {}: {error}", batch.header().base_offset);
        for record in batch.records(&DecompressLimits::default()).map_err(in_batch)? {
            let record = record.map_err(in_batch)?;
            check(&record)
                .map_err(|reason| format!("the record at offset {}: {reason}", record.offset))?;
            self.internal_records += 1;
        }
        Ok(())
    }
}

fn count_unchecked_directories(
    image: &ClusterImage,
    directories: &[PathBuf],
) -> Result<usize, Failure> {
    let mut checked = Vec::new();
    for directory in directories {
        let path = directory.join(ottla_log::format::META_PROPERTIES_FILE);
        if let Some(text) =
            if_exists(std::fs::read(&path)).map_err(|it| not_understood(&path, it))?
        {
            let meta = MetaProperties::parse(&String::from_utf8_lossy(&text));
            checked.push(meta.map_err(|it| not_understood(&path, it))?);
        }
    }

    // A dedicated controller registers no directories.
    let broker = checked.first().and_then(|it| image.broker(it.node_id));
    let registered = broker.iter().flat_map(|it| &it.directories);

    Ok(registered.filter(|id| checked.iter().all(|it| it.directory_id != Some(**id))).count())
}

fn list_segments(partition: &Path) -> Result<Vec<PathBuf>, Failure> {
    let mut segments = list_files(partition)?;
    segments.retain(|it| it.extension().is_some_and(|extension| extension == "log"));
    Ok(segments)
}

fn check_tier_record(record: &Record) -> Result<(), String> {
    let event = ottla_tier::Event::decode(record.value.clone().unwrap_or_default());
    event.map(drop).map_err(|error| error.to_string())
}

/// Checks a segment's first batch, which has its oldest format.
fn check_message_format(segment: &Path) -> Result<(), Failure> {
    let mut start = Vec::new();
    let read = File::open(segment)
        .and_then(|file| file.take(MAGIC_POSITION as u64 + 1).read_to_end(&mut start));
    read.map_err(|error| not_understood(segment, error))?;

    // Zeros are preallocated space.
    if start.iter().all(|byte| *byte == 0) {
        return Ok(());
    }

    match start.get(MAGIC_POSITION) {
        Some(old @ (0 | 1)) => Err(Failure {
            hint: Some("Wait until retention has deleted the segment, or copy the topic's records to a new topic.".to_owned()),
            ..not_understood(segment, format!("Ottla cannot read message format {old}"))
        }),
        _ => Ok(()),
    }
}
