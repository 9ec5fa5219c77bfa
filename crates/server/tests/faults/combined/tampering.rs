//! Operator changes to the log directories of a stopped broker. The metadata log is never touched.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use ottla_testkit::Random;
use ottla_types::NodeId;

use super::disk::Disk;
use super::nodes::Nodes;
use super::plan::{Plan, TOPICS};
use super::schedule::Tampering;

const INTERNAL_TOPICS: [&str; 3] =
    ["__consumer_offsets", "__share_group_state", "__transaction_state"];

/// Applies the action, and returns the directories that it changed.
pub(super) fn apply(
    tampering: Tampering,
    plan: &Plan,
    nodes: &mut Nodes,
    broker: NodeId,
    random: &mut Random,
) -> Result<Vec<PathBuf>> {
    let changed = match tampering {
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
            std::fs::remove_dir_all(&log_dir)?;
            std::fs::create_dir(&log_dir)?;
            nodes.format(broker)?;
            vec![log_dir]
        }
    };
    nodes.disks(broker).iter().try_for_each(Disk::sync)?;
    Ok(changed)
}

/// Picks one, four or half of the partition directories at random.
fn choose_partitions<'a>(
    disks: impl Iterator<Item = &'a Disk>,
    random: &mut Random,
) -> Result<Vec<PathBuf>> {
    let mut found = Vec::new();
    for disk in disks {
        for entry in std::fs::read_dir(disk.log_dir())? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            let is_partition = name.rsplit_once('-').is_some_and(|(topic, index)| {
                let is_known = TOPICS.contains(&topic) || INTERNAL_TOPICS.contains(&topic);
                is_known && index.parse::<u32>().is_ok()
            });
            found.extend(is_partition.then(|| entry.path()));
        }
    }
    found.sort();
    random.shuffle(&mut found);
    found.truncate(*random.choose(&[1, 4, found.len().div_ceil(2)]));
    Ok(found)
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

/// Follows symbolic links, and keeps the modification times of files.
pub(super) fn copy_tree(from: &Path, to: &Path) -> Result<()> {
    if !from.is_dir() {
        std::fs::copy(from, to)?;
        return Ok(std::fs::File::open(to)?.set_modified(from.metadata()?.modified()?)?);
    }

    std::fs::create_dir(to)?;
    for entry in std::fs::read_dir(from)? {
        let name = entry?.file_name();
        copy_tree(&from.join(&name), &to.join(&name))?;
    }
    Ok(())
}
