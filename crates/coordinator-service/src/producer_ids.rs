//! Hands out producer ids from blocks allocated by the controller.
//!
//! The next block is prefetched before the current one is exhausted. If no id is left, a request waits for the block.
//! (Kafka returns `COORDINATOR_LOAD_IN_PROGRESS` immediately, and the client backs off.)

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use ottla_node_context::{ForwardError, Forwarder, NodeContext};
use ottla_types::{ErrorCode, ProducerId};
use parking_lot::Mutex;

/// The next block is requested when less than a tenth of the current one remains.
const PREFETCH_DIVISOR: u64 = 10;
/// How long a request waits for a block.
const ALLOCATION_TIMEOUT: Duration = Duration::from_secs(5);
/// Backoff after a failed block allocation.
const BACKOFF: Duration = Duration::from_millis(50);

/// This broker's producer id allocator. Cheap to clone.
#[derive(Clone, Debug)]
pub struct ProducerIds(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    node: Arc<NodeContext>,
    forwarder: Forwarder,
    blocks: Mutex<Blocks>,
    /// Held while a block is requested, so that all waiting tasks share one request.
    fetch_lock: tokio::sync::Mutex<()>,
}

/// Ids that have not been handed out yet.
#[derive(Debug, Default, PartialEq, Eq)]
struct Blocks {
    current: Range<u64>,
    next: Option<Range<u64>>,
    prefetch_below: u64,
    prefetching: bool,
}

impl Blocks {
    /// Returns the next id, if any is left, and whether the caller must now prefetch the next block.
    fn take(&mut self) -> (Option<ProducerId>, bool) {
        if self.current.is_empty()
            && let Some(next) = self.next.take()
        {
            self.prefetch_below = (next.end - next.start) / PREFETCH_DIVISOR;
            self.current = next;
        }
        let id = self.current.next().map(ProducerId);
        let remaining = self.current.end - self.current.start;
        let prefetch = id.is_some()
            && self.next.is_none()
            && remaining <= self.prefetch_below
            && !self.prefetching;
        self.prefetching |= prefetch;
        (id, prefetch)
    }

    /// Whether the prefetch is still needed: a request waiting for an id may already have fetched a block.
    fn needs_prefetch(&mut self) -> bool {
        self.prefetching &= self.next.is_none();
        self.prefetching
    }

    fn add(&mut self, block: Range<u64>) {
        assert!(!block.is_empty(), "a block must not be empty");
        self.next = Some(block);
        self.prefetching = false;
    }
}

impl ProducerIds {
    /// The first block is not fetched until an id is needed.
    pub(crate) fn new(node: Arc<NodeContext>, forwarder: Forwarder) -> Self {
        let blocks = Mutex::default();
        let fetch_lock = tokio::sync::Mutex::default();
        Self(Arc::new(Inner { node, forwarder, blocks, fetch_lock }))
    }

    /// Takes an id, if one is left. Must be called inside a tokio runtime.
    pub fn take(&self) -> Option<ProducerId> {
        let (id, prefetch) = self.0.blocks.lock().take();
        if prefetch {
            let ids = self.0.clone();
            tokio::spawn(async move {
                let _guard = ids.fetch_lock.lock().await;
                if !ids.blocks.lock().needs_prefetch() {
                    return;
                }
                match ids.fetch_block().await {
                    Ok(block) => ids.blocks.lock().add(block),
                    Err(error) => {
                        tracing::warn!(%error, "failed to allocate a producer id block");
                        ids.blocks.lock().prefetching = false;
                    }
                }
            });
        }
        id
    }

    /// Takes an id, fetching a block first if none is left.
    ///
    /// # Errors
    /// Fails if the controller does not allocate a block in time.
    pub async fn take_or_fetch(&self) -> Result<ProducerId, ErrorCode> {
        let attempt = async {
            loop {
                let _guard = self.0.fetch_lock.lock().await;
                // Another request may have fetched a block in the meantime.
                if let Some(id) = self.take() {
                    return id;
                }
                match self.0.fetch_block().await {
                    Ok(block) => self.0.blocks.lock().add(block),
                    Err(error) => {
                        tracing::warn!(%error, "failed to allocate a producer id block");
                        tokio::time::sleep(BACKOFF).await;
                    }
                }
            }
        };
        tokio::time::timeout(ALLOCATION_TIMEOUT, attempt)
            .await
            .map_err(|_| ErrorCode::CoordinatorLoadInProgress)
    }
}

impl Inner {
    async fn fetch_block(&self) -> Result<Range<u64>, ForwardError> {
        // Do not use the image's broker epoch: right after startup it still belongs to the previous process.
        let node = self.node.id();
        let epoch = self.node.registration.raw_epoch();
        let (start, count) = self.forwarder.allocate_producer_ids(node, epoch).await?;
        match (u64::try_from(start), u64::try_from(count)) {
            (Ok(start), Ok(count @ 1..)) => Ok(start..start.saturating_add(count)),
            _ => Err(ForwardError::Codec(format!(
                "invalid producer id block of {count} ids starting at {start}"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_unique_and_next_block_is_prefetched() {
        let mut blocks = Blocks::default();
        assert_eq!(blocks.take(), (None, false));
        blocks.add(0..20);
        let mut prefetches = Vec::new();
        for expected in 0..20 {
            let (id, prefetch) = blocks.take();
            assert_eq!(id, Some(ProducerId(expected)));
            if prefetch {
                prefetches.push(expected);
            }
        }
        // Exactly one prefetch, when two of the twenty ids remain.
        assert_eq!(prefetches, [17]);
        assert_eq!(blocks.take(), (None, false));
        blocks.add(1000..1010);
        assert_eq!(blocks.take(), (Some(ProducerId(1000)), false));
        assert!(!blocks.prefetching);
    }
}
