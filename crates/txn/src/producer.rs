//! The producer id and epochs of a transactional id.
//!
//! The transitions do not modify a producer: they return its state once the record is committed. A higher epoch fences
//! clients with a lower one; when the epochs of a producer id are nearly exhausted, the producer gets a new id.

use ottla_types::{ProducerEpoch, ProducerId};

/// The epoch at which the producer needs a new id. The one epoch above it is reserved for the marker that ends the
/// producer's transaction.
const EXHAUSTED_EPOCH: ProducerEpoch = ProducerEpoch(32_766);
/// The highest epoch; it is never given to clients.
const MAX_EPOCH: ProducerEpoch = ProducerEpoch(32_767);

/// The producer of a transactional id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Producer {
    /// The producer id.
    pub id: ProducerId,
    /// The producer epoch.
    pub epoch: ProducerEpoch,
    /// The previous epoch, for a client that missed the response with the new epoch (KIP-360). It is not persisted, so
    /// it is lost when another coordinator takes over.
    pub last_epoch: Option<ProducerEpoch>,
    /// The producer id before the last state transition; usually the same as `id`.
    pub previous_id: Option<ProducerId>,
    /// The id that the producer gets when its current transaction has ended.
    pub next_id: Option<ProducerId>,
}

impl Producer {
    /// The first producer of a transactional id.
    pub(crate) fn first(id: ProducerId) -> Self {
        Self {
            id,
            epoch: ProducerEpoch::ZERO,
            last_epoch: None,
            previous_id: Some(id),
            next_id: None,
        }
    }

    /// Whether the producer id has no epochs left for another transaction.
    pub fn is_exhausted(&self) -> bool {
        is_exhausted(self.epoch)
    }

    /// Whether `id` is the current producer id. The previous id also matches if `epoch` is exhausted, as it is when a
    /// client retries after missing the response with its new id (KIP-360).
    pub(crate) fn matches_current_or_previous(&self, id: ProducerId, epoch: ProducerEpoch) -> bool {
        id == self.id || (Some(id) == self.previous_id && is_exhausted(epoch))
    }

    /// The producer after a state transition that changes neither its id nor its epoch.
    pub(crate) fn with_same_epoch(self) -> Self {
        Self { previous_id: Some(self.id), ..self }
    }

    /// Bumps the epoch. With `keep_last_epoch`, a client may still retry with the old epoch.
    pub(crate) fn with_bumped_epoch(self, keep_last_epoch: bool) -> Self {
        let last_epoch = keep_last_epoch.then_some(self.epoch);
        let epoch = ProducerEpoch(self.epoch.0 + 1).min(MAX_EPOCH);
        Self { epoch, last_epoch, ..self.with_same_epoch() }
    }

    /// Switches to a new producer id, at epoch zero.
    pub(crate) fn with_new_id(self, id: ProducerId, keep_last_epoch: bool) -> Self {
        let last_epoch = keep_last_epoch.then_some(self.epoch);
        Self { id, epoch: ProducerEpoch::ZERO, last_epoch, ..self.with_same_epoch() }
    }

    /// The producer after its transaction has completed. It switches to `next_id` if that is set.
    pub(crate) fn after_completion(self) -> Self {
        let completed = Self { next_id: None, ..self.with_same_epoch() };
        match self.next_id {
            Some(id) => Self { id, epoch: ProducerEpoch::ZERO, ..completed },
            None => completed,
        }
    }

    /// Whether `id` and `epoch` are what this producer had before its last epoch bump or id change. An EndTxn with
    /// these values is a retry from a client that missed the response.
    pub(crate) fn is_successor_of(&self, id: ProducerId, epoch: ProducerEpoch) -> bool {
        let bumped = self.id == id && u32::from(self.epoch.0) == u32::from(epoch.0) + 1;
        bumped || self.has_replaced(id, epoch)
    }

    /// Whether this producer replaced `id`, whose epochs were exhausted.
    pub(crate) fn has_replaced(&self, id: ProducerId, epoch: ProducerEpoch) -> bool {
        self.previous_id == Some(id)
            && epoch == EXHAUSTED_EPOCH
            && self.epoch == ProducerEpoch::ZERO
    }
}

fn is_exhausted(epoch: ProducerEpoch) -> bool {
    epoch >= EXHAUSTED_EPOCH
}
