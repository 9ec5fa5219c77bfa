//! Fault injection for storage calls, and tracking of their call sites.

use std::collections::BTreeMap;
use std::io;
use std::panic::Location;
use std::path::Path;

/// A kind of storage call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Operation {
    /// [`Storage::open`](super::Storage::open).
    Open,
    /// [`Storage::create`](super::Storage::create).
    Create,
    /// [`Storage::create_dir`](super::Storage::create_dir).
    CreateDir,
    /// [`Storage::list`](super::Storage::list).
    List,
    /// [`Storage::rename`](super::Storage::rename).
    Rename,
    /// [`Storage::remove_file`](super::Storage::remove_file).
    RemoveFile,
    /// [`Storage::remove_dir_all`](super::Storage::remove_dir_all).
    RemoveDir,
    /// [`Storage::sync_dir`](super::Storage::sync_dir).
    SyncDir,
    /// [`Storage::lock`](super::Storage::lock).
    Lock,
    /// [`StorageFile::read_at`](super::StorageFile::read_at).
    Read,
    /// [`StorageFile::write_at`](super::StorageFile::write_at).
    Write,
    /// [`StorageFile::set_len`](super::StorageFile::set_len).
    SetLen,
    /// [`StorageFile::len`](super::StorageFile::len).
    Len,
    /// [`StorageFile::sync`](super::StorageFile::sync).
    Sync,
}

/// A failure to inject into a storage call.
///
/// ```
/// use ottla_log::storage::{Fault, Operation, SimStorage};
///
/// let disk = SimStorage::new();
/// // The third write to a segment fails with a full disk after 7 bytes, and so does every later one.
/// let fault = Fault::on(Operation::Write).path_ending(".log").nth(3);
/// disk.inject(fault.persistent().disk_full().after_bytes(7));
/// ```
#[derive(Clone, Debug)]
#[must_use = "a fault does nothing unless it is injected"]
pub struct Fault {
    operation: Option<Operation>,
    ending: Option<String>,
    calls_to_skip: usize,
    forever: bool,
    errno: i32,
    pub(super) bytes: usize,
}

impl Fault {
    /// Makes the next call of this kind fail once, with an I/O error (`EIO`).
    pub fn on(operation: Operation) -> Self {
        Self { operation: Some(operation), ..Self::any() }
    }

    /// Like [`Fault::on`], for the next call of any kind.
    pub fn any() -> Self {
        Self {
            operation: None,
            ending: None,
            calls_to_skip: 0,
            forever: false,
            errno: EIO,
            bytes: 0,
        }
    }

    /// Makes the `number`-th call fail instead of the next one; 1 is the next.
    pub fn nth(self, number: usize) -> Self {
        Self { calls_to_skip: number.saturating_sub(1), ..self }
    }

    /// Restricts the fault to paths that end with `ending`.
    pub fn path_ending(self, ending: &str) -> Self {
        Self { ending: Some(ending.to_owned()), ..self }
    }

    /// Makes all later calls fail too.
    pub fn persistent(self) -> Self {
        Self { forever: true, ..self }
    }

    /// Fails with a full disk (`ENOSPC`) instead.
    pub fn disk_full(self) -> Self {
        Self { errno: ENOSPC, ..self }
    }

    /// Fails with `EMFILE` instead. Only calls that open a file or a directory are affected.
    pub fn out_of_descriptors(self) -> Self {
        Self { errno: EMFILE, ..self }
    }

    /// Makes a failing write fail only after this many bytes.
    pub fn after_bytes(self, bytes: usize) -> Self {
        Self { bytes, ..self }
    }
}

const EIO: i32 = 5;
pub(super) const EMFILE: i32 = 24;
const ENOSPC: i32 = 28;

impl Operation {
    /// Whether the call needs a file descriptor.
    pub(super) fn needs_descriptor(self) -> bool {
        use Operation::{Create, List, Lock, Open, RemoveDir, SyncDir};
        matches!(self, Open | Create | List | RemoveDir | SyncDir | Lock)
    }
}

/// A call site: a line of source code that called the storage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CallSite {
    /// The path of the source file, as reported by the compiler.
    pub file: &'static str,
    /// The line number, starting at 1.
    pub line: u32,
    /// The kind of call.
    pub operation: Operation,
}

/// Pending faults, and call counters.
#[derive(Debug, Default)]
pub(super) struct FaultInjector {
    pending: Vec<Fault>,
    sites: Option<BTreeMap<CallSite, bool>>,
    pub(super) syncs: usize,
    pub(super) steps: usize,
    pub(super) power_lost_at_sync: Option<usize>,
    pub(super) power_lost_at_step: Option<usize>,
    pub(super) dead: bool,
}

pub(super) struct InjectedFailure {
    pub(super) error: io::Error,
    pub(super) bytes: usize,
}

impl FaultInjector {
    pub(super) fn add(&mut self, fault: Fault) {
        self.pending.push(fault);
    }

    pub(super) fn clear(&mut self) {
        self.pending.clear();
    }

    pub(super) fn record_sites(&mut self) {
        self.sites.get_or_insert_default();
    }

    /// The recorded call sites, and whether a call at each has failed.
    pub(super) fn sites(&self) -> BTreeMap<CallSite, bool> {
        self.sites.clone().unwrap_or_default()
    }

    /// Checks whether a call may proceed. The outer error is a power failure or kill; the inner an injected fault.
    #[track_caller]
    pub(super) fn begin_call(
        &mut self,
        operation: Operation,
        path: &Path,
    ) -> io::Result<Result<(), InjectedFailure>> {
        if self.dead {
            return Err(power_failure());
        }
        let failure = self.take_failure(operation, path);
        if let Some(sites) = &mut self.sites {
            let caller = Location::caller();
            let site = CallSite { file: caller.file(), line: caller.line(), operation };
            *sites.entry(site).or_default() |= failure.is_some();
        }
        Ok(failure.map_or(Ok(()), Err))
    }

    fn take_failure(&mut self, operation: Operation, path: &Path) -> Option<InjectedFailure> {
        let mut failed = None;
        self.pending.retain_mut(|fault| {
            let matches = fault.operation.is_none_or(|expected| expected == operation)
                && (fault.errno != EMFILE || operation.needs_descriptor())
                && fault.ending.as_ref().is_none_or(|end| path.to_string_lossy().ends_with(end));
            if matches && fault.calls_to_skip > 0 {
                fault.calls_to_skip -= 1;
            } else if matches {
                let error = || io::Error::from_raw_os_error(fault.errno);
                let failure = || InjectedFailure { error: error(), bytes: fault.bytes };
                failed.get_or_insert_with(failure);
                return fault.forever;
            }
            true
        });
        failed
    }

    /// Counts a call that changes the disk; returns an error if the power fails during it.
    pub(super) fn count_crash_point(&mut self, operation: Operation) -> io::Result<()> {
        let is_sync = matches!(operation, Operation::Sync | Operation::SyncDir);
        self.steps += 1;
        self.syncs += usize::from(is_sync);
        if self.power_lost_at_step == Some(self.steps)
            || (is_sync && self.power_lost_at_sync == Some(self.syncs))
        {
            self.dead = true;
            return Err(power_failure());
        }
        Ok(())
    }
}

fn power_failure() -> io::Error {
    io::Error::other("simulated power failure")
}
