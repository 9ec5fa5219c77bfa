//! Changes to the log directories of a stopped broker. The metadata log is never touched.

use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use ottla_log::storage::if_exists;
use ottla_record::Batches;
use ottla_testkit::{Random, copy_tree};
use ottla_types::{NodeId, PartitionIndex};

use super::checker::PartitionId;
use super::context::Context;
use super::disk::Disk;
use super::nodes::Nodes;
use super::operator;
use super::plan::{AUXILIARY_TOPICS, TOPICS};
use super::schedule::Tampering;

const CLEAN_SHUTDOWN_MARKER: &str = ".kafka_cleanshutdown";

/// The suffixes of the files that a broker can derive from its segments.
const DERIVED_FILES: [&str; 4] =
    [".index", ".timeindex", "cleaner-offset-checkpoint", "recovery-point-offset-checkpoint"];

/// Applies the action, and returns the paths that it changed.
pub(super) fn apply(
    tampering: Tampering,
    context: &Context,
    nodes: &mut Nodes,
    broker: NodeId,
    random: &mut Random,
) -> Result<Vec<PathBuf>> {
    let plan = &context.plan;
    let changed = match tampering {
        Tampering::CorruptSegments => {
            let mut segments = Vec::new();
            for directory in list_partitions(nodes.disks(broker).iter())? {
                if random.once_in(3) {
                    continue;
                }
                segments.extend(corrupt_segment(context, broker, &directory, random)?);
            }
            context.add_to_counter("corrupted_segments", segments.len());
            segments
        }
        Tampering::RemoveIndexes => remove_indexes(nodes.disks(broker), random)?,
        Tampering::MovePartitions => {
            let moved = move_partitions(nodes.disks(broker), random)?;

            context.add_to_counter("offline_moves", moved.len());
            moved
        }
        Tampering::RepairOffline => {
            let chosen = choose_partitions(nodes.disks(broker).iter(), random)?;

            // A command may refuse, for example on a full disk.
            for directory in &chosen {
                let command = random.choose(&["repair", "index rebuild"]);
                let result =
                    operator::try_offline(&format!("log {command} {}", directory.display()))?;

                context.add_to_counter("offline_repairs", result.is_ok().into());
                context.log_operation(format!("log {command}: {result:?}"));
            }
            chosen
        }
        Tampering::RemovePartitions => {
            let chosen = choose_partitions(nodes.disks(broker).iter(), random)?;
            // For a symbolic link this removes only the link.
            chosen.iter().try_for_each(std::fs::remove_dir_all)?;
            chosen
        }
        Tampering::SymlinkPartitions => {
            // A full disk may have no space for the link.
            let disks = nodes.disks(broker).iter().filter(|disk| !disk.is_filled());
            let mut chosen = choose_partitions(disks, random)?;
            chosen.retain(|path| !path.is_symlink());
            let target = nodes.directory(broker).join(format!("elsewhere-{:x}", random.next_u64()));
            let target = Disk::mount(plan.auxiliary_file_system(), broker, &target, 512)?;

            chosen.iter().try_for_each(|path| replace_with_symlink(path, &target.log_dir()))?;
            target.sync()?;
            chosen
        }
        Tampering::ReplaceLogDirectory => {
            let first = usize::from(!plan.has_metadata_dir);
            let disk = nodes.disk_mut(broker, first + random.index(plan.log_dirs - first));
            let log_dir = disk.log_dir();
            disk.remove_ballast();
            disk.wipe()?;
            nodes.format(broker)?;
            vec![log_dir]
        }
    };
    nodes.disks(broker).iter().try_for_each(Disk::sync)?;
    Ok(changed)
}

/// Moves partition directories to another log directory, without their checkpoints. After a crash, they would also
/// need the journal.
fn move_partitions(disks: &[Disk], random: &mut Random) -> Result<Vec<PathBuf>> {
    let is_clean = |disk: &Disk| disk.log_dir().join(CLEAN_SHUTDOWN_MARKER).exists();
    let target = random.choose(disks);
    if target.is_filled() || !disks.iter().all(is_clean) {
        return Ok(Vec::new());
    }

    let mut moved = Vec::new();
    for from in choose_partitions(disks.iter(), random)? {
        let to = target.log_dir().join(from.file_name().context("no directory name")?);
        if from.is_symlink() || to.exists() {
            continue;
        }

        copy_tree(&from, &to)?;
        match random.below(6) {
            0 => remove_some_files(&to, random)?,
            1 => remove_some_files(&from, random)?,
            _ => std::fs::remove_dir_all(&from)?,
        }
        moved.push(to);
    }
    Ok(moved)
}

/// Leaves the source or the target of an interrupted `mv`.
fn remove_some_files(directory: &Path, random: &mut Random) -> Result<()> {
    let mut files = ottla_testkit::matching_files(directory, "")?;

    random.shuffle(&mut files);
    files.truncate(1 + random.index(files.len().max(1)));
    Ok(files.iter().try_for_each(std::fs::remove_file)?)
}

fn remove_indexes(disks: &[Disk], random: &mut Random) -> Result<Vec<PathBuf>> {
    let mut files = Vec::new();

    for directory in disks.iter().map(Disk::log_dir).chain(list_partitions(disks.iter())?) {
        for suffix in DERIVED_FILES {
            files.extend(ottla_testkit::matching_files(&directory, suffix)?);
        }
    }

    random.shuffle(&mut files);
    files.truncate(files.len() / 3);

    // A broker can notice the loss of a transaction index only if another index of the segment is missing too.
    let txn_indexes: Vec<_> = files
        .iter()
        .filter(|file| file.extension().is_some_and(|it| it == "index"))
        .map(|file| file.with_extension("txnindex"))
        .filter(|file| file.exists())
        .collect();
    files.extend(txn_indexes);

    files.iter().try_for_each(std::fs::remove_file)?;
    Ok(files)
}

/// Picks one, four or half of the partition directories at random.
fn choose_partitions<'a>(
    disks: impl Iterator<Item = &'a Disk>,
    random: &mut Random,
) -> Result<Vec<PathBuf>> {
    let mut found = list_partitions(disks)?;

    random.shuffle(&mut found);
    found.truncate(*random.choose(&[1, 4, found.len().div_ceil(2)]));
    Ok(found)
}

fn list_partitions<'a>(disks: impl Iterator<Item = &'a Disk>) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for disk in disks {
        for entry in std::fs::read_dir(disk.log_dir())? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_partition = name.rsplit_once('-').is_some_and(|(topic, index)| {
                let is_known = TOPICS.contains(&topic) || AUXILIARY_TOPICS.contains(&topic);
                is_known && index.parse::<u32>().is_ok()
            });
            found.extend(is_partition.then(|| entry.path()));
        }
    }
    found.sort();
    Ok(found)
}

/// Flips a bit in a committed batch, so another replica has it. Spares the first topic, because a share group would use up
/// its delivery attempts.
fn corrupt_segment(
    context: &Context,
    broker: NodeId,
    directory: &Path,
    random: &mut Random,
) -> Result<Option<PathBuf>> {
    let name = directory.file_name().unwrap_or_default().to_string_lossy();
    let (topic, index) = name.rsplit_once('-').context("not a partition directory")?;
    let Some(topic) =
        context.plan.topic(topic).filter(|it| it.has_stable_offsets() && it.name != TOPICS[0])
    else {
        return Ok(None);
    };

    let mut segments = ottla_testkit::matching_files(directory, ".log")?;

    // Only crash recovery checks the active segment, and takes a corrupt last batch for a torn write.
    if let Some(active) = segments.last()
        && (directory.with_file_name(CLEAN_SHUTDOWN_MARKER).exists() || !has_two_batches(active)?)
    {
        segments.pop();
    }

    // Crash recovery is more likely to read the last one.
    if random.once_in(2) {
        random.shuffle(&mut segments);
    }
    let Some(segment) = segments.pop() else { return Ok(None) };
    let Some(Ok(batch)) = Batches::new(std::fs::read(&segment)?.into()).next() else {
        return Ok(None);
    };

    let partition = PartitionId {
        topic: topic.name,
        topic_id: context.stable_topic_id(topic.name),
        index: PartitionIndex(index.parse()?),
    };
    if batch.header().next_offset() > context.checker().committed_end(partition) {
        return Ok(None);
    }

    let last = batch.bytes().len() - 1;
    let file = std::fs::File::options().write(true).open(&segment)?;
    file.write_all_at(&[batch.bytes()[last] ^ 1], last as u64)?;
    file.sync_all()?;

    context.corrupt_replicas().push((broker, partition));
    Ok(Some(segment))
}

fn has_two_batches(segment: &Path) -> Result<bool> {
    let second = Batches::new(std::fs::read(segment)?.into()).nth(1);
    Ok(second.is_some_and(|batch| batch.is_ok()))
}

fn replace_with_symlink(partition: &Path, parent: &Path) -> Result<()> {
    // Use a new subdirectory for each partition, because two log directories may hold partitions of the same name.
    let parent = parent.join(std::fs::read_dir(parent).map_or(0, Iterator::count).to_string());
    std::fs::create_dir_all(&parent)?;
    let target = parent.join(partition.file_name().context("no directory name")?);
    // A rename does not work across file systems.
    copy_tree(partition, &target)?;
    std::fs::remove_dir_all(partition)?;
    Ok(std::os::unix::fs::symlink(target, partition)?)
}

/// Omits the disk reserve, as a backup does.
pub(super) fn copy_log_dir(from: &Path, to: &Path) -> Result<()> {
    copy_tree(from, to)?;
    if_exists(std::fs::remove_file(to.join("ottla-reserve")))?;
    Ok(())
}
