//! Deprecated names from earlier releases, kept so that existing programs still compile.

use ottla_types::{Offset, ProducerId, TopicPartition, WallTime};

use crate::{
    AddPartitionsToTxn, AppendFailure, AppendId, DescribedTransaction, Ending, Idle,
    ListedTransaction, Now, Open, ProducerIdAndEpoch, Transaction, TransactionalId, TxnShard,
};

// Enum variants cannot be imported through a type alias, so this is a re-export, which causes no warning.
#[deprecated(since = "0.1.2", note = "renamed to `TransactionMetadata`")]
#[doc(hidden)]
pub use crate::TransactionMetadata as Stage;

/// Deprecated alias of [`ProducerIdAndEpoch`].
#[deprecated(since = "0.1.2", note = "renamed to `ProducerIdAndEpoch`")]
pub type Credentials = ProducerIdAndEpoch;

/// Deprecated alias of [`AddPartitionsToTxn`].
#[deprecated(since = "0.1.2", note = "renamed to `AddPartitionsToTxn`")]
#[doc(hidden)]
pub type Partitions = AddPartitionsToTxn;

/// Deprecated alias of [`ListedTransaction`].
#[deprecated(since = "0.1.2", note = "renamed to `ListedTransaction`")]
#[doc(hidden)]
pub type Listed = ListedTransaction;

/// Deprecated alias of [`DescribedTransaction`].
#[deprecated(since = "0.1.2", note = "renamed to `DescribedTransaction`")]
#[doc(hidden)]
pub type Described = DescribedTransaction;

impl TxnShard {
    /// Deprecated alias of [`Self::on_loaded`].
    #[deprecated(since = "0.1.2", note = "renamed to `on_loaded`")]
    pub fn loaded(&mut self, now: Now, end: Offset) {
        self.on_loaded(now, end)
    }

    /// Deprecated alias of [`Self::provide_producer_id`].
    #[deprecated(since = "0.1.2", note = "renamed to `provide_producer_id`")]
    pub fn producer_id(&mut self, now: Now, id: ProducerId) {
        self.provide_producer_id(now, id)
    }

    /// Deprecated alias of [`Self::on_producer_id_unavailable`].
    #[deprecated(since = "0.1.2", note = "renamed to `on_producer_id_unavailable`")]
    pub fn no_producer_id(&mut self) {
        self.on_producer_id_unavailable()
    }

    /// Deprecated alias of [`Self::on_appended`].
    #[deprecated(since = "0.1.2", note = "renamed to `on_appended`")]
    pub fn appended(&mut self, now: Now, id: AppendId, end: Offset) {
        self.on_appended(now, id, end)
    }

    /// Deprecated alias of [`Self::on_high_watermark`].
    #[deprecated(since = "0.1.2", note = "renamed to `on_high_watermark`")]
    pub fn high_watermark(&mut self, now: Now, high_watermark: Offset) {
        self.on_high_watermark(now, high_watermark)
    }

    /// Deprecated alias of [`Self::on_append_failed`].
    #[deprecated(since = "0.1.2", note = "renamed to `on_append_failed`")]
    pub fn append_failed(&mut self, now: Now, id: AppendId, failure: AppendFailure) {
        self.on_append_failed(now, id, failure)
    }

    /// Deprecated alias of [`Self::on_markers_written`].
    #[deprecated(since = "0.1.2", note = "renamed to `on_markers_written`")]
    pub fn marked<'a>(
        &mut self,
        now: Now,
        id: &TransactionalId,
        producer: ProducerIdAndEpoch,
        partitions: impl IntoIterator<Item = &'a TopicPartition>,
    ) {
        self.on_markers_written(now, id, producer, partitions)
    }
}

impl Transaction<Idle> {
    /// Deprecated alias of [`Self::abort_without_transaction`].
    #[deprecated(since = "0.1.2", note = "renamed to `abort_without_transaction`")]
    pub fn end_nothing(&self, next_id: Option<ProducerId>, now: WallTime) -> Transaction<Ending> {
        self.abort_without_transaction(next_id, now)
    }
}

impl Transaction<Open> {
    /// Deprecated alias of [`Self::has_timed_out`].
    #[deprecated(since = "0.1.2", note = "renamed to `has_timed_out`")]
    pub fn is_late(&self, now: WallTime) -> bool {
        self.has_timed_out(now)
    }
}
