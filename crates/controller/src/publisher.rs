//! Publishes committed metadata to the node, which applies it.
//!
//! Runs on a dedicated thread because opening logs is slow. Intermediate images that arrive while the thread is busy
//! are skipped: it always applies the delta between the last applied image and the newest one.

use std::sync::Arc;

use ottla_links::{NodeContext, SharedImage};
use ottla_metadata::ClusterImage;
use parking_lot::{Condvar, Mutex};

#[derive(Debug, Default)]
struct Slot {
    newest: Option<SharedImage>,
    /// Whether `newest` still needs to be applied.
    due: bool,
    closed: bool,
}

#[derive(Debug, Default)]
struct Inner {
    slot: Mutex<Slot>,
    work: Condvar,
}

/// Receives images from the quorum thread. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Publisher(Arc<Inner>);

impl Publisher {
    /// Submits an image, replacing any older one that the thread has not picked up yet.
    pub fn publish(&self, image: SharedImage) {
        self.0.slot.lock().newest = Some(image);
        self.repeat();
    }

    /// Makes the thread apply the newest image, even if it was already applied.
    pub fn repeat(&self) {
        self.0.slot.lock().due = true;
        self.0.work.notify_one();
    }

    /// Starts the thread. `apply` receives the last applied image and the newest one, and returns whether this node
    /// applied it.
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
            .spawn(move || run(&inner, &node, apply))?;
        Ok(PublisherThread { inner: self.0.clone(), thread })
    }
}

/// Handle to the publisher thread.
#[derive(Debug)]
pub struct PublisherThread {
    inner: Arc<Inner>,
    thread: std::thread::JoinHandle<()>,
}

impl PublisherThread {
    /// Stops and joins the thread.
    pub fn stop(self) {
        self.inner.slot.lock().closed = true;
        self.inner.work.notify_one();
        if self.thread.join().is_err() {
            tracing::error!("the metadata publisher thread panicked");
        }
    }
}

fn run(
    inner: &Inner,
    node: &NodeContext,
    mut apply: impl FnMut(&ClusterImage, &SharedImage) -> bool,
) {
    let mut last = Arc::new(ClusterImage::new());
    loop {
        let mut slot = inner.slot.lock();
        while !slot.due && !slot.closed {
            inner.work.wait(&mut slot);
        }
        if slot.closed {
            return;
        }
        slot.due = false;
        let Some(image) = slot.newest.clone() else { continue };
        drop(slot);
        let followed = apply(&last, &image);
        node.published.send_replace(image.end());
        if followed {
            last = image;
        }
    }
}
