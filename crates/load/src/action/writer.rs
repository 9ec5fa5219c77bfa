//! A producer that adds a `RecordStamp` header to each record, and reports results to the metrics and the journal.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ottla_client::{Acks, Client, ClientError, ConsumedRecord, Producer, Receipt};
use ottla_history::Outcome;
use ottla_record::NewRecord;
use ottla_types::Timestamp;
use parking_lot::Mutex;
use tokio::sync::mpsc::UnboundedReceiver;

use crate::check::RecordStamp;
use crate::dispatch::ScenarioRunner;
use crate::metric::Metric;
use crate::pacer::Iteration;
use crate::payload::RecordGenerator;
use crate::topics::POLL_INTERVAL;

pub(super) struct Writer {
    pub(super) producer: Producer,
    pub(super) tracker: Arc<ReceiptTracker>,
    /// The `RecordStamp` number of the next record; unrelated to the idempotent producer's sequence numbers.
    pub(super) next_number: u64,
    client: Client,
    generator: RecordGenerator,
    /// This writer's share of the scenario's topics; iterations use them round-robin.
    topics: VecDeque<String>,
}

/// State shared with the producer's background task, which reports the produce results.
pub(super) struct ReceiptTracker {
    pub(super) runner: Arc<ScenarioRunner>,
    pub(super) writer: u32,
    is_transactional: bool,
    pending: Mutex<VecDeque<PendingIteration>>,
}

/// An iteration with records in flight.
struct PendingIteration {
    iteration: Iteration,
    /// One past the number of its last record.
    end: u64,
    in_flight: u64,
}

impl Writer {
    pub(super) fn new(
        runner: &Arc<ScenarioRunner>,
        index: usize,
        transactional_id: Option<String>,
    ) -> Self {
        let ScenarioRunner { scenario, shared, settings, .. } = &**runner;
        let writer = shared.journal.lock().add_writer(runner.index);
        let is_transactional = transactional_id.is_some();
        let tracker = Arc::new(ReceiptTracker {
            runner: Arc::clone(runner),
            writer,
            is_transactional,
            pending: Mutex::default(),
        });
        let mut options = settings.producer.clone();
        (options.transactional_id, options.create_topics) = (transactional_id, false);
        let (client, receiver) = (Client::new(settings.client.clone()), Arc::clone(&tracker));
        let shares = runner.shared_producer_count().unwrap_or(1).min(scenario.topics.len());
        Self {
            producer: Producer::with_receipts(client.clone(), options, move |receipt| {
                receiver.on_receipt(receipt)
            }),
            tracker,
            next_number: 0,
            client,
            generator: RecordGenerator::new(
                scenario.values.clone(),
                scenario.keys,
                u64::from(shared.run_id) << 32 | u64::from(writer),
            ),
            topics: scenario.topics.iter().skip(index % shares).step_by(shares).cloned().collect(),
        }
    }

    pub(super) async fn prepare(&mut self) -> Result<(), ClientError> {
        for topic in &self.topics {
            // The broker may not have the metadata of a new topic yet. The setup timeout bounds this wait.
            while let Err(error) = self.producer.prepare(topic).await {
                if !error.is_retriable() || error.is_connection_failure() {
                    return Err(error);
                }
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    /// Sends the records of each incoming iteration without waiting for acknowledgements.
    pub(super) async fn run(mut self, mut inbox: UnboundedReceiver<Iteration>) {
        let mut iterations = Vec::new();
        while 0 < inbox.recv_many(&mut iterations, 256).await && !inbox.is_closed() {
            let send_all = async {
                for iteration in iterations.drain(..) {
                    if let Err(error) = self.send_generated_records(iteration).await {
                        self.tracker.runner.record_error(&error);
                    }
                }
            };
            // Abort the sends when the inbox closes. With a full buffer and no reachable broker, a send would otherwise
            // keep blocking.
            let inbox_closed = async {
                while !inbox.is_closed() {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            };
            tokio::select! {
                biased;
                () = send_all => {}
                () = inbox_closed => return,
            }
        }
        if self.tracker.runner.settings.producer.acks == Acks::None {
            for topic in &self.topics {
                ottla_cli_support::wait_until_sent(&self.client, topic).await;
            }
        }
    }

    /// Generates and sends the records of an iteration.
    pub(super) async fn send_generated_records(
        &mut self,
        iteration: Iteration,
    ) -> Result<(), ClientError> {
        let numbers = self.begin_iteration(iteration, self.tracker.runner.scenario.records);
        let ScenarioRunner { shared, scenario, .. } = &*self.tracker.runner;
        if scenario.is_checked {
            shared.journal.lock().track_records(self.tracker.writer, scenario.records);
        }
        let due = shared.clock.to_unix_time(iteration.due);
        let timestamp = Timestamp(due.as_millis() as i64);
        let topic = self.topics.front().map_or("", String::as_str);
        for number in numbers.clone() {
            let stamp_number = u32::try_from(number).unwrap_or(u32::MAX);
            let stamp = RecordStamp {
                run_id: shared.run_id,
                writer: self.tracker.writer,
                number: stamp_number,
                due,
                is_copy: false,
            }
            .encode();
            let (key, value) = self.generator.next(number, timestamp.0);
            let record = NewRecord {
                timestamp,
                key,
                value: Some(value),
                headers: &[(RecordStamp::HEADER, Some(stamp.as_flattened()))],
            };
            let pushed = self.producer.push(topic, None, &record, number).await;
            pushed.inspect_err(|_| self.tracker.complete_records(number..numbers.end, None))?;
        }
        Ok(())
    }

    /// Produces copies of consumed records, with `is_copy` set in their stamps. If the source is itself a copy, the new
    /// record gets no stamp, so that it is not counted as another copy of the original.
    pub(super) async fn send_copies(
        &mut self,
        iteration: Iteration,
        records: &[ConsumedRecord],
    ) -> Result<(), ClientError> {
        let numbers = self.begin_iteration(iteration, records.len() as u64);
        let topic = self.topics.front().map_or("", String::as_str);
        for (number, source) in numbers.clone().zip(records) {
            let stamp = RecordStamp::from_record(source)
                .filter(|stamp| !stamp.is_copy)
                .map(|stamp| RecordStamp { is_copy: true, ..stamp }.encode());
            let header =
                stamp.as_ref().map(|stamp| (RecordStamp::HEADER, Some(stamp.as_flattened())));
            let (key, value) = (source.key.as_deref(), source.value.as_deref());
            let record =
                NewRecord { timestamp: source.timestamp, key, value, headers: header.as_slice() };
            let pushed = self.producer.push(topic, None, &record, number).await;
            pushed.inspect_err(|_| self.tracker.complete_records(number..numbers.end, None))?;
        }
        Ok(())
    }

    fn begin_iteration(&mut self, iteration: Iteration, records: u64) -> std::ops::Range<u64> {
        let runner = &self.tracker.runner;
        runner.meter.lock().record_latency(Metric::SendDelay, runner.now(), iteration.due, 1);
        self.topics.rotate_left(1);
        self.next_number += records;
        self.tracker.pending.lock().push_back(PendingIteration {
            iteration,
            end: self.next_number,
            in_flight: records,
        });
        self.next_number - records..self.next_number
    }
}

impl ReceiptTracker {
    fn on_receipt(&self, receipt: &Receipt) {
        let runner = &self.runner;
        let outcome = match &receipt.result {
            Ok(_) if self.is_transactional || runner.settings.producer.acks == Acks::None => {
                Outcome::Unknown
            }
            Ok(_) => Outcome::Acked,
            Err(error) => {
                runner.record_error(error);
                if receipt.is_in_doubt { Outcome::Unknown } else { Outcome::Failed }
            }
        };
        if runner.scenario.is_checked {
            let mut journal = runner.shared.journal.lock();
            let position = (
                journal.get_or_add_partition(&receipt.topic, receipt.partition),
                receipt.result.clone().ok().flatten(),
            );
            journal.record_batch_result(self.writer, &receipt.tags, position, outcome);
        }
        self.complete_records(
            receipt.tags.iter().copied(),
            receipt.result.is_ok().then_some(receipt.bytes as u64),
        );
    }

    /// Updates the metrics for completed records. `numbers` must be ascending; `acked_bytes` is `None` if the records
    /// failed.
    fn complete_records(&self, numbers: impl Iterator<Item = u64>, acked_bytes: Option<u64>) {
        let (runner, mut numbers) = (&self.runner, numbers.peekable());
        let (now, mut ended, mut total) = (runner.now(), Vec::new(), 0);
        let (mut pending, mut meter) = (self.pending.lock(), runner.meter.lock());
        while let Some(first) = numbers.peek() {
            let at = pending.partition_point(|it| it.end <= *first);
            let Some(entry) = pending.get_mut(at) else { break };
            let count =
                std::iter::from_fn(|| numbers.next_if(|number| *number < entry.end)).count() as u64;
            if acked_bytes.is_some() {
                meter.record_latency(Metric::Produce, now, entry.iteration.due, count);
            }
            total += count;
            entry.in_flight -= count;
            ended.extend((entry.in_flight == 0).then_some(entry.iteration));
        }
        while pending.pop_front_if(|it| it.in_flight == 0).is_some() {}
        meter.add((Metric::ProduceFailed, None), now, f64::from(acked_bytes.is_none()), total);
        if let Some(bytes) = acked_bytes {
            meter.increment_counter(Metric::Sent, now, total);
            meter.increment_counter(Metric::DataSent, now, bytes);
            runner.acknowledged_bytes.fetch_add(bytes, Relaxed);
        }
        drop((pending, meter));
        if !self.is_transactional && !ended.is_empty() {
            runner.finish_iterations(&ended, now);
        }
    }
}
