//! Passes the image of the committed metadata to the rest of the node.
//!
//! Runs on a dedicated thread because opening logs is slow. Intermediate images that arrive while the thread is busy
//! are skipped: it always applies the delta between the last applied image and the newest one.

use std::sync::Arc;

use ottla_metadata::ClusterImage;
use ottla_node_context::{NodeContext, SharedImage};
use ottla_sys::essential;
use parking_lot::{Condvar, Mutex};

#[derive(Debug, Default)]
struct PendingImage {
    newest: Option<SharedImage>,
    /// Whether `newest` still needs to be applied.
    dirty: bool,
    closed: bool,
}

#[derive(Debug, Default)]
struct PublisherState {
    pending: Mutex<PendingImage>,
    wakeup: Condvar,
}

/// Receives images from the quorum thread. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Publisher(Arc<PublisherState>);

impl Publisher {
    /// Submits an image, replacing any older one that the thread has not picked up yet.
    pub fn publish(&self, image: SharedImage) {
        self.0.pending.lock().newest = Some(image);
        self.republish();
    }

    /// Makes the thread apply the newest image, even if it was already applied.
    pub fn republish(&self) {
        self.0.pending.lock().dirty = true;
        self.0.wakeup.notify_one();
    }

    /// Starts the thread. `apply` receives the last applied image and the newest one, and returns whether it applied
    /// the newest; if not, the next call receives the same last applied image.
    ///
    /// # Errors
    /// Fails if the thread cannot be spawned.
    pub fn start(
        &self,
        node: Arc<NodeContext>,
        apply: impl FnMut(&ClusterImage, &SharedImage) -> bool + Send + 'static,
    ) -> std::io::Result<PublisherThread> {
        let inner = self.0.clone();
        let thread = std::thread::Builder::new()
            .name("publisher".to_owned())
            .spawn(move || essential::run("publisher", || run(&inner, &node, apply)))?;
        Ok(PublisherThread { inner: self.0.clone(), thread })
    }
}

/// Handle to the publisher thread.
#[derive(Debug)]
pub struct PublisherThread {
    inner: Arc<PublisherState>,
    thread: std::thread::JoinHandle<()>,
}

impl PublisherThread {
    /// Stops and joins the thread.
    pub fn stop(self) {
        self.inner.pending.lock().closed = true;
        self.inner.wakeup.notify_one();
        if self.thread.join().is_err() {
            tracing::error!("the metadata publisher thread panicked");
        }
    }
}

fn run(
    inner: &PublisherState,
    node: &NodeContext,
    mut apply: impl FnMut(&ClusterImage, &SharedImage) -> bool,
) {
    let mut last = Arc::new(ClusterImage::new());
    loop {
        let mut pending = inner.pending.lock();
        while !pending.dirty && !pending.closed {
            inner.wakeup.wait(&mut pending);
        }
        if pending.closed {
            return;
        }
        pending.dirty = false;
        let Some(image) = pending.newest.clone() else { continue };
        drop(pending);
        let applied = apply(&last, &image);
        node.published.send_replace(image.end());
        if applied {
            last = image;
        }
    }
}
