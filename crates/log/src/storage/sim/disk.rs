//! The contents of the simulated disk: directories and files, with their durable and unsynced state.
//!
//! Crashes and faults are in other modules.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io;
use std::path::{Component, Path};

use super::fault::FaultInjector;

/// The id of a file or directory; [`ROOT`] is the root directory.
pub(super) type NodeId = usize;

pub(super) const ROOT: NodeId = 0;

pub(super) type DirEntries = BTreeMap<OsString, NodeId>;

#[derive(Debug)]
pub(super) struct Disk {
    pub(super) nodes: Vec<Node>,
    pub(super) faults: FaultInjector,
    pub(super) capacity: Option<usize>,
    /// Files and directories occupy whole blocks of this size; with `None`, only file bytes are counted.
    pub(super) block: Option<usize>,
    /// Number of descriptors of each open file.
    pub(super) open: BTreeMap<NodeId, usize>,
    pub(super) descriptors_max: Option<usize>,
}

/// Size of a directory entry, excluding its name.
const ENTRY_BYTES: usize = 8;

#[derive(Clone, Debug)]
pub(super) enum Node {
    Dir(DirNode),
    File(FileNode),
}

#[derive(Clone, Debug, Default)]
pub(super) struct DirNode {
    pub(super) names: DirEntries,
    pub(super) durable: DirEntries,
    pub(super) unsynced: Vec<DirChange>,
    /// Whether a sync has failed, after which later syncs make nothing durable.
    pub(super) sync_failed: bool,
}

#[derive(Clone, Debug)]
pub(super) enum DirChange {
    Put(OsString, NodeId),
    Remove(OsString),
    /// An atomic rename: old name, new name, and the renamed node.
    Rename(OsString, OsString, NodeId),
}

#[derive(Clone, Debug, Default)]
pub(super) struct FileNode {
    pub(super) content: Vec<u8>,
    pub(super) durable: Vec<u8>,
    pub(super) unsynced: Vec<FileChange>,
    /// The durable contents before the last sync, which `CorruptionKind::Old` restores.
    pub(super) old: Vec<u8>,
    /// How many of the first `unsynced` changes a failed sync has covered. No later sync repeats their writes.
    pub(super) failed_changes: usize,
    pub(super) sync_failed: bool,
}

#[derive(Clone, Debug)]
pub(super) enum FileChange {
    Write(usize, Vec<u8>),
    SetLen(usize),
}

impl FileChange {
    pub(super) fn apply(&self, content: &mut Vec<u8>) {
        match self {
            Self::SetLen(len) => content.resize(*len, 0),
            Self::Write(at, bytes) => write(content, *at, bytes),
        }
    }
}

/// Writes at a position, padding with zeros if the file is shorter.
pub(super) fn write(content: &mut Vec<u8>, at: usize, bytes: &[u8]) {
    let end = at + bytes.len();
    if content.len() < end {
        content.resize(end, 0);
    }
    content[at..end].copy_from_slice(bytes);
}

impl DirChange {
    pub(super) fn apply(&self, names: &mut DirEntries) {
        match self {
            Self::Put(name, node) => {
                names.insert(name.clone(), *node);
            }
            Self::Remove(name) => {
                names.remove(name);
            }
            Self::Rename(from, to, node) => {
                names.remove(from);
                names.insert(to.clone(), *node);
            }
        }
    }
}

impl DirNode {
    fn apply_change(&mut self, change: DirChange) {
        change.apply(&mut self.names);
        self.unsynced.push(change);
    }

    pub(super) fn sync(&mut self) {
        if !self.sync_failed {
            self.durable.clone_from(&self.names);
            self.unsynced.clear();
        }
    }
}

impl FileNode {
    pub(super) fn apply_change(&mut self, change: FileChange) {
        change.apply(&mut self.content);
        self.unsynced.push(change);
    }

    pub(super) fn sync(&mut self) {
        if !self.unsynced.is_empty() {
            let synced = self.content_after_sync();
            self.old = std::mem::replace(&mut self.durable, synced);
            self.unsynced.clear();
        }
    }

    /// The parts of the changes from `len` on stay unsynced.
    pub(super) fn sync_prefix(&mut self, len: usize) {
        let mut prefix = self.content_after_sync();
        prefix.truncate(len);

        self.old.clone_from(&self.durable);
        write(&mut self.durable, 0, &prefix);

        self.unsynced.retain_mut(|change| match change {
            FileChange::SetLen(new_len) => {
                *new_len = prefix.len().max(*new_len);
                true
            }
            FileChange::Write(at, bytes) => {
                let synced = len.saturating_sub(*at).min(bytes.len());
                bytes.drain(..synced);
                *at += synced;
                !bytes.is_empty()
            }
        });
    }

    pub(super) fn fail_sync(&mut self) {
        self.sync_failed = true;
        self.failed_changes = self.unsynced.len();
    }

    pub(super) fn drop_cache(&mut self, position: usize) {
        let on_disk = self.content_after_sync();
        self.content.truncate(position);
        self.content.extend_from_slice(on_disk.get(position..).unwrap_or_default());
    }

    /// Settles the failed writes as lost. They still extend the file.
    fn content_after_sync(&mut self) -> Vec<u8> {
        let failed = std::mem::take(&mut self.failed_changes);
        let mut content = self.durable.clone();

        for (index, change) in self.unsynced.iter_mut().enumerate() {
            if index < failed
                && let FileChange::Write(at, bytes) = change
            {
                *change = FileChange::SetLen(content.len().max(*at + bytes.len()));
            }
            change.apply(&mut content);
        }

        content
    }
}

impl Default for Disk {
    fn default() -> Self {
        let root = Node::Dir(DirNode::default());
        let (faults, capacity, block, open, descriptors_max) = Default::default();
        Self { nodes: vec![root], faults, capacity, block, open, descriptors_max }
    }
}

impl Disk {
    pub(super) fn find(&self, path: &Path) -> io::Result<NodeId> {
        let mut node = ROOT;
        for name in path_components(path) {
            let Node::Dir(dir) = &self.nodes[node] else {
                return Err(io::ErrorKind::NotADirectory.into());
            };
            node = *dir.names.get(name).ok_or(io::ErrorKind::NotFound)?;
        }
        Ok(node)
    }

    pub(super) fn dir(&mut self, path: &Path) -> io::Result<&mut DirNode> {
        let node = self.find(path)?;
        match &mut self.nodes[node] {
            Node::Dir(dir) => Ok(dir),
            Node::File(_) => Err(io::ErrorKind::NotADirectory.into()),
        }
    }

    /// The file with this id; panics for a directory.
    pub(super) fn file(&mut self, node: NodeId) -> &mut FileNode {
        match &mut self.nodes[node] {
            Node::File(file) => file,
            Node::Dir(_) => unreachable!("only files are opened"),
        }
    }

    pub(super) fn find_file(&self, path: &Path) -> io::Result<NodeId> {
        let node = self.find(path)?;
        match self.nodes[node] {
            Node::File(_) => Ok(node),
            Node::Dir(_) => Err(io::ErrorKind::IsADirectory.into()),
        }
    }

    /// Creates a file, or truncates an existing one.
    pub(super) fn create(&mut self, path: &Path) -> io::Result<NodeId> {
        if let Ok(node) = self.find_file(path) {
            self.file(node).apply_change(FileChange::SetLen(0));
            return Ok(node);
        }

        let node = self.nodes.len();
        let (parent, name) = parent_and_name(path)?;
        if self.dir(parent)?.names.contains_key(name) {
            return Err(io::ErrorKind::IsADirectory.into());
        }
        if self.block.is_none() && self.free_space() == Some(0) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        self.check_entry_fits(parent, name.len() + ENTRY_BYTES, 0)?;

        self.dir(parent)?.apply_change(DirChange::Put(name.to_owned(), node));
        self.nodes.push(Node::File(FileNode::default()));
        Ok(node)
    }

    /// Creates a directory. Missing parents are created too, and are immediately durable: tests only need crashes that
    /// affect the last component.
    pub(super) fn create_dir(&mut self, path: &Path) -> io::Result<()> {
        if let (Err(_), Some(block), Ok((parent, name))) =
            (self.find(path), self.block, parent_and_name(path))
            && self.find(parent).is_ok()
        {
            self.check_entry_fits(parent, name.len() + ENTRY_BYTES, block)?;
        }

        let mut at = ROOT;
        let names: Vec<&OsStr> = path_components(path).collect();
        for (depth, name) in names.iter().enumerate() {
            let new = self.nodes.len();
            let Node::Dir(dir) = &mut self.nodes[at] else {
                return Err(io::ErrorKind::NotADirectory.into());
            };
            at = match dir.names.get(*name) {
                Some(node) => *node,
                None => {
                    dir.apply_change(DirChange::Put((*name).to_owned(), new));
                    if depth + 1 < names.len() {
                        dir.sync();
                    }
                    self.nodes.push(Node::Dir(DirNode::default()));
                    new
                }
            };
        }

        Ok(())
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let node = self.find(from)?;
        let (parent, old) = parent_and_name(from)?;
        let (target, new) = parent_and_name(to)?;
        if parent != target {
            return Err(io::ErrorKind::CrossesDevices.into());
        }

        match self.find(to).map(|existing| &self.nodes[existing]) {
            Ok(Node::Dir(dir)) if !dir.names.is_empty() => {
                return Err(io::ErrorKind::DirectoryNotEmpty.into());
            }
            Ok(_) => {}
            Err(_) => self.check_entry_fits(parent, new.len().saturating_sub(old.len()), 0)?,
        }

        let old = old.to_owned();
        let new = new.to_owned();
        self.dir(parent)?.apply_change(DirChange::Rename(old, new, node));
        Ok(())
    }

    pub(super) fn remove_file(&mut self, path: &Path) -> io::Result<()> {
        self.find_file(path)?;
        let (parent, name) = parent_and_name(path)?;
        self.dir(parent)?.apply_change(DirChange::Remove(name.to_owned()));
        Ok(())
    }

    /// Removes a directory's contents and then the directory; a crash may happen in between.
    pub(super) fn remove_dir_all(&mut self, path: &Path) -> io::Result<()> {
        let names: Vec<OsString> = self.dir(path)?.names.keys().cloned().collect();
        for name in names {
            let child = path.join(name);
            match self.nodes[self.find(&child)?] {
                Node::Dir(_) => self.remove_dir_all(&child)?,
                Node::File(_) => self.remove_file(&child)?,
            }
        }
        let (parent, name) = parent_and_name(path)?;
        self.dir(parent)?.apply_change(DirChange::Remove(name.to_owned()));
        Ok(())
    }

    /// Checks that there is space to add `bytes` of entries to `dir`, and to allocate `extra` bytes for the new node.
    fn check_entry_fits(&mut self, dir: &Path, bytes: usize, extra: usize) -> io::Result<()> {
        if self.block.is_none() {
            return Ok(());
        }
        let before = entry_bytes(self.dir(dir)?);
        let needed = self.occupied_bytes(before + bytes) - self.occupied_bytes(before) + extra;
        if needed > 0 && self.free_space().is_some_and(|free_space| free_space < needed) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    /// The length up to which a file of `len` bytes can grow; `None` without a limit.
    pub(super) fn max_file_len(&self, len: usize) -> Option<usize> {
        let block = self.block.unwrap_or(1);
        self.free_space().map(|free_space| self.occupied_bytes(len) + free_space / block * block)
    }

    /// Number of bytes that can still be written; `None` without a limit.
    pub(super) fn free_space(&self) -> Option<usize> {
        self.capacity.map(|capacity| capacity.saturating_sub(self.used_bytes()))
    }

    /// Bytes in use. With a block size, a removed file occupies space for as long as it is open.
    pub(super) fn used_bytes(&self) -> usize {
        let linked = self.subtree_bytes(ROOT);
        if self.block.is_none() {
            return linked;
        }

        linked + self.open.keys().map(|node| self.node_bytes(*node)).sum::<usize>()
    }

    fn subtree_bytes(&self, node: NodeId) -> usize {
        match &self.nodes[node] {
            Node::File(_) if self.block.is_some() && self.open.contains_key(&node) => 0,
            Node::File(_) => self.node_bytes(node),
            Node::Dir(dir) => {
                let children = dir.names.values().map(|node| self.subtree_bytes(*node));
                self.node_bytes(node) + children.sum::<usize>()
            }
        }
    }

    fn node_bytes(&self, node: NodeId) -> usize {
        match &self.nodes[node] {
            Node::File(file) => self.occupied_bytes(file.content.len()),
            Node::Dir(dir) => self.block.map_or(0, |_| self.occupied_bytes(entry_bytes(dir))),
        }
    }

    fn occupied_bytes(&self, len: usize) -> usize {
        len.next_multiple_of(self.block.unwrap_or(1))
    }

    pub(super) fn is_out_of_descriptors(&self) -> bool {
        self.descriptors_max.is_some_and(|max| max <= self.open.values().sum())
    }
}

fn entry_bytes(dir: &DirNode) -> usize {
    ENTRY_BYTES + dir.names.keys().map(|name| name.len() + ENTRY_BYTES).sum::<usize>()
}

fn path_components(path: &Path) -> impl Iterator<Item = &OsStr> {
    path.components().filter_map(|part| match part {
        Component::Normal(name) => Some(name),
        _ => None,
    })
}

fn parent_and_name(path: &Path) -> io::Result<(&Path, &OsStr)> {
    path.parent().zip(path.file_name()).ok_or_else(|| io::ErrorKind::InvalidInput.into())
}
