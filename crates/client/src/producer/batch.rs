//! A producer batch, from its first record until it completes.

use std::sync::Arc;

use bytes::Bytes;
use ottla_record::{Batch, BatchBuilder, Compression, DecompressLimits, NewRecord};
use ottla_types::{ProducerEpoch, ProducerId, Sequence};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::Acknowledged;
use crate::error::ClientError;

/// The sending half of a record's [`Delivery`](super::Delivery) channel.
pub(super) type ResultSender = oneshot::Sender<Result<Acknowledged, Arc<ClientError>>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProducerIdentity {
    pub(super) id: ProducerId,
    pub(super) epoch: ProducerEpoch,
}

/// The header fields that a broker uses to detect a duplicate batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SequenceInfo {
    pub(super) identity: ProducerIdentity,
    pub(super) sequence: Sequence,
    pub(super) is_transactional: bool,
}

#[derive(Debug)]
pub(super) struct ProducerBatch {
    /// The records that are not encoded yet; `None` once the batch is sealed for sending.
    builder: Option<BatchBuilder>,
    /// The encoded batch, once it has been sent.
    pub(super) bytes: Bytes,
    codec: Compression,
    pub(super) sequence_info: Option<SequenceInfo>,
    pub(super) created: Instant,
    /// The bytes that the batch occupies in the producer's buffer.
    pub(super) buffered_bytes: usize,
    pub(super) tags: Vec<u64>,
    /// The result channels, each with the index of its record.
    pub(super) waiters: Vec<(usize, ResultSender)>,
    /// The id of the in-flight request that carries the batch.
    pub(super) request_id: Option<u64>,
    /// Whether an earlier attempt may have written the batch.
    pub(super) is_in_doubt: bool,
    /// The number of requests for this batch that ended in a transient error.
    pub(super) failed_attempts: u32,
    pub(super) is_closed: bool,
}

impl ProducerBatch {
    /// Creates an empty batch with capacity for the given bytes and records.
    pub(super) fn new(codec: Compression, bytes: usize, records: usize, created: Instant) -> Self {
        Self {
            builder: Some(BatchBuilder::with_capacity(codec, bytes)),
            bytes: Bytes::new(),
            codec,
            sequence_info: None,
            created,
            buffered_bytes: 0,
            tags: Vec::with_capacity(records),
            waiters: Vec::new(),
            request_id: None,
            is_in_doubt: false,
            failed_attempts: 0,
            is_closed: false,
        }
    }

    /// Appends a record to an open batch; returns the number of bytes by which `buffered_bytes` grew.
    pub(super) fn push(
        &mut self,
        record: &NewRecord<'_>,
        tag: u64,
        waiter: Option<ResultSender>,
    ) -> usize {
        let builder = self.builder.as_mut().expect("an open batch has not been sent");
        builder.push(record);
        if let Some(waiter) = waiter {
            self.waiters.push((self.tags.len(), waiter));
        }
        self.tags.push(tag);
        let buffered_bytes = builder.uncompressed_len();
        buffered_bytes - std::mem::replace(&mut self.buffered_bytes, buffered_bytes)
    }

    pub(super) fn record_count(&self) -> u32 {
        u32::try_from(self.tags.len()).unwrap_or(u32::MAX)
    }

    /// Compresses the records and writes the header, unless already done.
    pub(super) fn seal(&mut self) -> Result<(), ottla_record::BuildError> {
        self.is_closed = true;
        let Some(mut builder) = self.builder.take() else { return Ok(()) };
        if let Some(SequenceInfo { identity, sequence, is_transactional }) = self.sequence_info {
            builder = builder.producer(identity.id, identity.epoch, sequence);
            if is_transactional {
                builder = builder.transactional();
            }
        }
        self.bytes = builder.build()?;
        Ok(())
    }

    /// Unseals the batch, so that it gets a new sequence number when it is resent. Call this only if it is certain that
    /// no broker has written the batch.
    pub(super) fn clear_sequence(&mut self) {
        self.sequence_info = None;
        if self.builder.is_none() {
            self.builder = Some(self.rebuild_record_range(0, self.tags.len()));
        }
    }

    /// Splits a batch that was already sent: keeps the first half and returns the second. Each record keeps its
    /// sequence number.
    pub(super) fn split(&mut self) -> Self {
        let half = self.tags.len() / 2;
        let mut second = Self::new(self.codec, 0, 0, self.created);
        second.builder = Some(self.rebuild_record_range(half, self.tags.len()));
        self.builder = Some(self.rebuild_record_range(0, half));
        second.tags = self.tags.split_off(half);
        let waiters = self.waiters.split_off(self.waiters.partition_point(|(at, _)| *at < half));
        second.waiters = waiters.into_iter().map(|(at, waiter)| (at - half, waiter)).collect();
        second.sequence_info = self.sequence_info.map(|sequence_info| SequenceInfo {
            sequence: sequence_info.sequence.plus(self.record_count()),
            ..sequence_info
        });
        second.buffered_bytes = self.buffered_bytes / 2;
        self.buffered_bytes -= second.buffered_bytes;
        Self { is_closed: true, is_in_doubt: self.is_in_doubt, ..second }
    }

    fn rebuild_record_range(&self, from: usize, to: usize) -> BatchBuilder {
        let records = Batch::parse(self.bytes.clone())
            .and_then(|it| it.records(&DecompressLimits::UNLIMITED));
        let mut builder = BatchBuilder::new(self.codec);
        for record in records.expect("this producer built the batch").flatten().take(to).skip(from)
        {
            let headers: Vec<_> =
                record.headers.iter().map(|it| (&*it.key, it.value.as_deref())).collect();
            let key = record.key.as_deref();
            let value = record.value.as_deref();
            builder.push(&NewRecord { timestamp: record.timestamp, key, value, headers: &headers });
        }
        builder
    }
}
