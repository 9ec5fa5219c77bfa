//! Lets the quorum's writes survive a full disk or file descriptor exhaustion.
//!
//! A write that hits a full disk is retried using the directory's reserved space. When that is used up, or no file
//! descriptor is available, the quorum thread waits and retries. To other nodes this node appears paused, which Raft
//! tolerates.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use ottla_log::{FsStorage, Priority, Reserve, Shortage};
use parking_lot::{Condvar, Mutex};

use super::MetadataDiskError;

/// Backoff between retries of a stalled write.
const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// Tracks the metadata log directory's reserved space, and any resource shortage that is stalling its writes.
#[derive(Debug)]
pub struct MetadataSpace {
    dir: PathBuf,
    reserve: Arc<Reserve<FsStorage>>,
    state: Mutex<State>,
    stopped: Condvar,
}

#[derive(Debug, Default)]
struct State {
    stalled_by: Option<Shortage>,
    stopping: bool,
}

impl MetadataSpace {
    pub(super) fn new(dir: &Path, reserve: Arc<Reserve<FsStorage>>) -> Self {
        Self { dir: dir.to_owned(), reserve, state: Mutex::default(), stopped: Condvar::new() }
    }

    /// The metadata log directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The directory's reserved space.
    pub fn reserve(&self) -> &Reserve<FsStorage> {
        &self.reserve
    }

    /// The resource shortage that is stalling a write. While stalled, this node does not participate in the quorum.
    pub fn stalled_by(&self) -> Option<Shortage> {
        self.state.lock().stalled_by
    }

    /// Makes a stalled write return its error instead of retrying. Called when the node shuts down.
    pub(crate) fn stop(&self) {
        self.state.lock().stopping = true;
        self.stopped.notify_all();
    }

    /// Runs an idempotent write, retrying with reserved space if the disk is full.
    pub(in crate::quorum) fn write_using_reserve<T>(
        &self,
        write: impl FnMut() -> Result<T, MetadataDiskError>,
    ) -> Result<T, MetadataDiskError> {
        self.reserve.retry(Priority::Metadata, write)
    }

    /// Like [`MetadataSpace::write_using_reserve`], but also waits and retries until the shortage ends or the node
    /// stops.
    pub(super) fn retry_until_shortage_ends<T>(
        &self,
        mut write: impl FnMut() -> Result<T, MetadataDiskError>,
    ) -> Result<T, MetadataDiskError> {
        let dir = self.dir.display();
        loop {
            let result = self.write_using_reserve(&mut write);
            let shortage = result.as_ref().err().and_then(|error| Shortage::of(error));
            let mut state = self.state.lock();
            match (std::mem::replace(&mut state.stalled_by, shortage), shortage) {
                (None, Some(shortage)) => tracing::error!(
                    %dir,
                    "the metadata log is out of {shortage}; this node cannot apply or commit metadata until \
                     more is available"
                ),
                (Some(_), None) if result.is_ok() => {
                    tracing::info!(%dir, "writes to the metadata log have resumed");
                }
                _ => {}
            }
            if shortage.is_none() || state.stopping {
                return result;
            }
            self.stopped.wait_for(&mut state, RETRY_BACKOFF);
        }
    }
}
