//! A VU that runs transactions: it either produces new records, or copies consumed records and commits their source
//! offsets.

use std::sync::Arc;

use ottla_client::{ClientError, ConsumedRecord};
use ottla_history::Outcome;

use super::reader::Reader;
use super::writer::Writer;
use crate::dispatch::ScenarioRunner;
use crate::metric::Metric;
use crate::pacer::Iteration;

pub(super) struct TransactionWorker {
    pub(super) writer: Writer,
    runner: Arc<ScenarioRunner>,
    reader: Option<Reader>,
    transactional_id: String,
    abort_rate: f64,
    /// Grows by `abort_rate` per transaction. When it reaches 1, the transaction is aborted.
    abort_accumulator: f64,
}

impl TransactionWorker {
    pub(super) fn new(runner: &Arc<ScenarioRunner>, index: usize, abort_rate: f64) -> Self {
        let ScenarioRunner { scenario, shared, settings, .. } = &**runner;
        let prefix = settings.producer.transactional_id.as_deref().unwrap_or_default();
        let transactional_id = format!("{prefix}{}-{index}", shared.unique_name(scenario));
        let reader = scenario.source_topic().map(|from| {
            Reader::new_group_member(runner, shared.group_id(scenario), std::slice::from_ref(from))
        });
        let writer = Writer::new(runner, 0, Some(transactional_id.clone()));
        Self {
            writer,
            runner: Arc::clone(runner),
            reader,
            transactional_id,
            abort_rate,
            abort_accumulator: 0.0,
        }
    }

    /// Sends generated or copied records in a transaction, and commits it or, at `abort_rate`, aborts it on purpose.
    pub(super) async fn run_transaction(
        &mut self,
        mut iteration: Iteration,
    ) -> Result<(), ClientError> {
        let first_number = self.writer.next_number;
        let mut result = match &mut self.reader {
            None => self.writer.send_generated_records(iteration).await,
            Some(reader) => {
                let Some(records) = next_records(reader).await? else { return Ok(()) };
                // The wait for records is not part of the transaction's latency.
                iteration.due = self.runner.now();
                copy_records(&mut self.writer, reader, iteration, &records).await
            }
        };

        self.abort_accumulator = self.abort_accumulator.fract() + self.abort_rate;
        let should_commit = result.is_ok() && self.abort_accumulator < 1.0;
        let outcome = if should_commit {
            result = self.writer.producer.commit().await;
            commit_outcome(&result)
        } else {
            Outcome::Failed
        };

        let abort_result =
            if outcome == Outcome::Failed { self.writer.producer.abort().await } else { Ok(()) };
        self.runner.shared.journal.lock().record_transaction(
            self.writer.tracker.writer,
            first_number..self.writer.next_number,
            outcome,
        );

        if outcome == Outcome::Acked {
            self.runner.records.lock().commits += 1;
            self.runner.meter.lock().record_latency(
                Metric::Transaction,
                self.runner.now(),
                iteration.due,
                1,
            );
        } else if let Some(member) = self.reader.as_mut().and_then(Reader::group_consumer) {
            member.rewind_to_committed();
        }

        if outcome == Outcome::Unknown || abort_result.is_err() {
            // A new producer with the same transactional ID makes the coordinator complete the old producer's open
            // transaction.
            self.writer = Writer::new(&self.runner, 0, Some(self.transactional_id.clone()));
            self.writer.prepare().await?;
        }

        result.and(abort_result)
    }

    /// Ends an interrupted transaction. Left open, it would hold back the last stable offset and block the read-back.
    pub(super) async fn close(mut self) {
        self.writer.tracker.abandon();
        if self.writer.producer.abort().await.is_err() {
            let _ = self.writer.producer.commit().await;
        }
        if let Some(reader) = self.reader {
            reader.close().await;
        }
    }
}

/// What the result of a commit says about the transaction.
fn commit_outcome(result: &Result<(), ClientError>) -> Outcome {
    match result {
        Ok(()) => Outcome::Acked,
        Err(ClientError::MustAbort(_)) => Outcome::Failed,
        Err(_) => Outcome::Unknown,
    }
}

/// Polls until there are records. Returns `None` if the reader is done.
async fn next_records(reader: &mut Reader) -> Result<Option<Vec<ConsumedRecord>>, ClientError> {
    while !reader.is_done().await? {
        let records = reader.poll().await?;
        if !records.is_empty() {
            return Ok(Some(records));
        }
    }
    Ok(None)
}

/// Adds copies of the records, and the reader's offsets, to the transaction.
async fn copy_records(
    writer: &mut Writer,
    reader: &mut Reader,
    iteration: Iteration,
    records: &[ConsumedRecord],
) -> Result<(), ClientError> {
    writer.send_copies(iteration, records).await?;
    match reader.group_consumer() {
        Some(member) => writer.producer.send_offsets(&member.position()).await,
        None => Ok(()),
    }
}
