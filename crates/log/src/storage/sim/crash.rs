//! Computes the state of the simulated disk after a power failure.

use std::collections::HashMap;

use super::Random;
use super::disk::{DirEntries, DirNode, Disk, FileChange, FileNode, Node, NodeId, ROOT};

/// Which unsynced directory entries and bytes survive a crash.
///
/// The numbers are random seeds: the same seed gives the same disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CrashMode {
    /// No unsynced change survives.
    Nothing,
    /// Every unsynced change survives, as when only the process was killed.
    Everything,
    /// A random prefix of each file's writes, the last of which may be torn, and a random prefix of each directory's
    /// changes.
    Prefix(u64),
    /// A random subset of each file's writes, with zeros in the gaps, and a random prefix of each directory's changes.
    Subset(u64),
    /// Writes are split into blocks of this size. Each block, and the file length, is taken from a random point in time
    /// since the last sync. A random subset of each directory's changes survives.
    Blocks {
        /// The random seed.
        seed: u64,
        /// The block size in bytes; real disks use 512 or 4,096.
        size: usize,
    },
    /// All directory changes but no bytes: created and renamed files exist without their contents.
    Names,
    /// All bytes, but no directory changes.
    Content,
}

impl CrashMode {
    fn seed(self) -> u64 {
        match self {
            Self::Prefix(seed) | Self::Subset(seed) | Self::Blocks { seed, .. } => seed,
            Self::Nothing | Self::Everything | Self::Names | Self::Content => 0,
        }
    }
}

/// Returns the disk as it is after the power failure.
pub(super) fn crash(disk: &Disk, mode: CrashMode) -> Disk {
    let mut survived = Disk { nodes: Vec::new(), ..Disk::default() };
    let mut crash =
        CrashSimulator { disk, mode, random: Random::new(mode.seed()), copied: HashMap::new() };
    crash.copy_node(ROOT, &mut survived.nodes);
    survived
}

struct CrashSimulator<'a> {
    disk: &'a Disk,
    mode: CrashMode,
    random: Random,
    // Maps old node ids to new ones, so that each node is copied once. A file can have two names if a rename survived
    // the crash and earlier changes did not.
    copied: HashMap<NodeId, NodeId>,
}

impl CrashSimulator<'_> {
    /// Copies a node with its contents, and returns its new id.
    fn copy_node(&mut self, node: NodeId, survived: &mut Vec<Node>) -> NodeId {
        if let Some(copy) = self.copied.get(&node) {
            return *copy;
        }

        let new = survived.len();
        self.copied.insert(node, new);
        match &self.disk.nodes[node] {
            Node::File(file) => {
                let content = self.surviving_content(file);
                let durable = content.clone();
                let file =
                    FileNode { content, durable, old: file.old.clone(), ..FileNode::default() };
                survived.push(Node::File(file));
            }
            Node::Dir(dir) => {
                survived.push(Node::Dir(DirNode::default()));
                let mut names = DirEntries::new();
                for (name, child) in self.surviving_entries(dir) {
                    names.insert(name, self.copy_node(child, survived));
                }
                let durable = names.clone();
                survived[new] = Node::Dir(DirNode { names, durable, ..DirNode::default() });
            }
        }

        new
    }

    fn surviving_entries(&mut self, dir: &DirNode) -> DirEntries {
        let changes = &dir.unsynced;
        let surviving = match self.mode {
            CrashMode::Nothing | CrashMode::Content => 0,
            CrashMode::Everything | CrashMode::Names | CrashMode::Blocks { .. } => changes.len(),
            CrashMode::Prefix(_) | CrashMode::Subset(_) => self.random.below(changes.len() + 1),
        };
        let mut names = dir.durable.clone();
        for change in changes.iter().take(surviving) {
            if !matches!(self.mode, CrashMode::Blocks { .. }) || self.random.below(2) == 0 {
                change.apply(&mut names);
            }
        }
        names
    }

    fn surviving_content(&mut self, file: &FileNode) -> Vec<u8> {
        match self.mode {
            _ if file.unsynced.is_empty() => file.durable.clone(),
            CrashMode::Nothing | CrashMode::Names => file.durable.clone(),
            CrashMode::Everything | CrashMode::Content => file.content.clone(),
            CrashMode::Prefix(_) => self.apply_random_prefix(file),
            CrashMode::Subset(_) => self.apply_random_subset(file),
            CrashMode::Blocks { size, .. } => self.apply_random_blocks(file, size.max(1)),
        }
    }

    fn apply_random_prefix(&mut self, file: &FileNode) -> Vec<u8> {
        let mut content = file.durable.clone();
        let surviving = self.random.below(file.unsynced.len() + 1);
        for change in file.unsynced.iter().take(surviving) {
            change.apply(&mut content);
        }
        // The next write may be torn.
        if let Some(FileChange::Write(at, bytes)) = file.unsynced.get(surviving) {
            let torn = self.random.below(bytes.len() + 1);
            if torn > 0 {
                FileChange::Write(*at, bytes[..torn].to_vec()).apply(&mut content);
            }
        }
        content
    }

    fn apply_random_subset(&mut self, file: &FileNode) -> Vec<u8> {
        let mut content = file.durable.clone();
        for change in &file.unsynced {
            if self.random.below(2) == 0 {
                change.apply(&mut content);
            }
        }
        content
    }

    /// Applies the changes in order, and samples each block and the length at a random point.
    fn apply_random_blocks(&mut self, file: &FileNode, size: usize) -> Vec<u8> {
        let moments = file.unsynced.len() + 1;
        let mut longest = file.durable.len();
        let mut lengths = vec![longest];
        let mut content = file.durable.clone();
        for change in &file.unsynced {
            change.apply(&mut content);
            lengths.push(content.len());
            longest = longest.max(content.len());
        }

        let len = lengths[self.random.below(moments)];
        let chosen: Vec<usize> =
            (0..longest.div_ceil(size)).map(|_| self.random.below(moments)).collect();

        let mut survived = vec![0; len];
        content.clone_from(&file.durable);
        for moment in 0..moments {
            if let Some(change) = moment.checked_sub(1).and_then(|at| file.unsynced.get(at)) {
                change.apply(&mut content);
            }
            for (block, _) in chosen.iter().enumerate().filter(|(_, at)| **at == moment) {
                let from = block * size;
                let until = (from + size).min(len).min(content.len());
                if from < until {
                    survived[from..until].copy_from_slice(&content[from..until]);
                }
            }
        }

        survived
    }
}
