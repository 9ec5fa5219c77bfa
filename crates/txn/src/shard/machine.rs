//! Implements [`Machine`], so that a [`Driver`](ottla_coordinator::Driver) can run the shard on its partition.

use ottla_coordinator::{Machine, Phase, Step, Writer};
use ottla_record::{Batch, BatchError, DecompressLimits};
use ottla_types::{MonoTime, Offset};

use super::TxnShard;
use crate::api::{AppendFailure, Effect, Output, Request, Response};
use crate::types::{AppendId, Now, Token};

impl Machine for TxnShard {
    type Request = Request;
    type Response = Response;
    type Effect = Effect;

    fn phase(&self) -> Phase {
        self.phase
    }

    fn replay_batch(&mut self, batch: &Batch) -> Result<(), BatchError> {
        if !batch.header().attributes.is_control() {
            for record in batch.records(&DecompressLimits::default())? {
                let record = record?;
                self.replay_at(record.offset, record.key.as_ref(), record.value.as_ref());
            }
        }
        Ok(())
    }

    fn begin(&mut self, before: Self, now: Now, end: Offset) {
        self.config = before.config;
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
            Output::Append { id, records } => {
                Step::Append { id, writer: Writer::Coordinator, records }
            }
            Output::Mark(markers) => Step::Effect(Effect::Mark(markers)),
            Output::WantProducerId => Step::Effect(Effect::WantProducerId),
        })
    }

    fn appended(&mut self, now: Now, id: AppendId, end: Offset) {
        self.on_appended(now, id, end);
    }

    fn append_failed(&mut self, now: Now, id: AppendId, failure: AppendFailure) {
        self.on_append_failed(now, id, failure);
    }

    fn high_watermark(&mut self, now: Now, high_watermark: Offset) {
        self.on_high_watermark(now, high_watermark);
    }

    fn close(&mut self, _now: Now) {
        self.close();
    }
}
