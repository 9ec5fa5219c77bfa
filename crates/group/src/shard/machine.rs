//! Implements [`Machine`] for the shard, so that a [`Driver`](ottla_coordinator::Driver) can run it on its partition.

use std::convert::Infallible;

use ottla_coordinator::{Machine, Phase, Step, marker_is_commit};
use ottla_record::{Batch, BatchError, DecompressLimits};
use ottla_types::{MonoTime, Offset};

use super::{GroupShard, LoggedRecord};
use crate::api::{AppendFailure, Output, Request, Response};
use crate::types::{AppendId, Now, Token};

impl Machine for GroupShard {
    type Request = Request;
    type Response = Response;
    type Effect = Infallible;

    fn phase(&self) -> Phase {
        self.phase
    }

    fn replay_batch(&mut self, batch: &Batch) -> Result<(), BatchError> {
        let header = batch.header();
        if header.attributes.is_control() {
            if let Some((producer, committed)) = header.producer_id.zip(marker_is_commit(batch)?) {
                self.replay_marker(producer, committed);
            }
            return Ok(());
        }

        let transaction_of =
            if header.attributes.is_transactional() { header.producer_id } else { None };
        for record in batch.records(&DecompressLimits::default())? {
            let record = record?;
            self.replay(&LoggedRecord {
                offset: record.offset,
                transaction_of,
                key: record.key,
                value: record.value,
            });
        }

        Ok(())
    }

    fn begin(&mut self, before: Self, now: Now, end: Offset) {
        self.fx.config = before.fx.config;
        self.topics = before.topics;
        self.deleted_topics = before.deleted_topics;
        self.on_loaded(now, end);
    }

    fn handle(&mut self, now: Now, request: Request, token: Token) {
        self.handle(now, request, token);
    }

    fn handle_timeout(&mut self, now: Now) {
        self.handle_timeout(now);
    }

    fn poll_timeout(&self) -> Option<MonoTime> {
        self.poll_timeout()
    }

    fn poll(&mut self) -> Option<Step<Self>> {
        Some(match self.poll_output()? {
            Output::Reply { token, response } => Step::Reply { token, response },
            Output::Append { id, writer, records } => Step::Append { id, writer, records },
        })
    }

    fn appended(&mut self, now: Now, id: AppendId, end: Offset) {
        self.on_appended(now, id, end);
    }

    fn append_failed(&mut self, now: Now, id: AppendId, failure: AppendFailure) {
        self.append_failed(now, id, failure);
    }

    fn high_watermark(&mut self, now: Now, high_watermark: Offset) {
        self.on_high_watermark(now, high_watermark);
    }

    fn close(&mut self, now: Now) {
        self.close(now);
    }
}
