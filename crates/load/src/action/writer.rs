//! A producer that adds a `RecordStamp` header to each record, and reports results to the metrics and the journal.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use ottla_client::{Acks, Client, ClientError, ConsumedRecord, Producer, Receipt};
use ottla_history::Outcome;
use ottla_record::NewRecord;
use ottla_types::Timestamp;
use parking_lot::Mutex;
use tokio::sync::mpsc::UnboundedReceiver;

use crate::check::{RecordPosition, RecordStamp};
use crate::dispatch::{FinishedIteration, ScenarioRunner};
use crate::measurements::{Meter, SeriesKey};
use crate::metric::Metric;
use crate::pacer::Iteration;
use crate::payload::{KeySequence, RecordGenerator};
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
    /// When the producer began to send it.
    sent: Duration,
    numbers: Range<u64>,
    in_flight: u64,
    has_failed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ProduceResult {
    /// With the size of the batch in bytes.
    Acknowledged(u64),
    Rejected,
    NoResponse,
}

impl ProduceResult {
    fn from_error(error: &ClientError, is_in_doubt: bool) -> Self {
        let is_timeout = matches!(error, ClientError::TimedOut { .. });
        if is_in_doubt || is_timeout || error.is_connection_failure() {
            Self::NoResponse
        } else {
            Self::Rejected
        }
    }

    fn is_failure(self) -> bool {
        !matches!(self, Self::Acknowledged(_))
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.tracker.abandon();
    }
}

impl Writer {
    /// `index` is the writer's position among the scenario's producers, and selects its topics.
    pub(super) fn new(
        runner: &Arc<ScenarioRunner>,
        index: usize,
        transactional_id: Option<String>,
    ) -> Self {
        let ScenarioRunner { scenario, shared, settings, .. } = &**runner;

        // The keys are seeded with the writer's id, so the lock is held from reading the id until it is taken.
        let mut journal = shared.journal.lock();
        let seed = u64::from(shared.run_id) << 32 | u64::from(journal.next_writer());
        let keys = scenario.keys.map(|space| KeySequence { space, seed });
        let writer = journal.add_writer(runner.index, keys);
        drop(journal);

        let is_transactional = transactional_id.is_some();
        let tracker = Arc::new(ReceiptTracker {
            runner: Arc::clone(runner),
            writer,
            is_transactional,
            pending: Mutex::default(),
        });

        let mut options = settings.producer.clone();
        options.transactional_id = transactional_id;
        options.create_topics = false;
        let client = Client::new(settings.client.clone());
        let receiver = Arc::clone(&tracker);

        // The topics are assigned to the scenario's producers round-robin.
        let stride = runner.shared_producer_count().unwrap_or(1).min(scenario.topics.len());
        let topics = scenario.topics.iter().skip(index % stride).step_by(stride);

        Self {
            producer: Producer::with_receipts(client.clone(), options, move |receipt| {
                receiver.on_receipt(receipt)
            }),
            tracker,
            next_number: 0,
            client,
            generator: RecordGenerator::new(scenario.values.clone(), keys, seed),
            topics: topics.cloned().collect(),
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
        let unsent = self.send_until_closed(&mut inbox).await;

        // The records of iterations that were still queued also have no response.
        let records = self.tracker.runner.scenario.records;
        for iteration in unsent {
            self.begin_iteration(iteration, records);
        }
        while let Ok(iteration) = inbox.try_recv() {
            self.begin_iteration(iteration, records);
        }
        self.tracker.abandon();

        if self.tracker.runner.settings.producer.acks == Acks::None {
            // The consumers and the checks report an unresponsive cluster.
            let _ = tokio::time::timeout(super::CLOSE_TIMEOUT, self.wait_until_sent()).await;
        }
    }

    /// Returns the iterations that it has taken from the inbox, but not begun.
    async fn send_until_closed(
        &mut self,
        inbox: &mut UnboundedReceiver<Iteration>,
    ) -> Vec<Iteration> {
        let mut iterations = Vec::new();
        while inbox.recv_many(&mut iterations, 256).await > 0 && !inbox.is_closed() {
            // Abort the sends when the inbox closes. With a full buffer and no reachable broker, a send would otherwise
            // keep blocking.
            tokio::select! {
                biased;
                () = self.send_iterations(&mut iterations) => {}
                () = wait_until_closed(inbox) => break,
            }
        }
        iterations
    }

    /// Sends the iterations in order. If it is cancelled, `iterations` holds those not begun, in reverse order.
    async fn send_iterations(&mut self, iterations: &mut Vec<Iteration>) {
        iterations.reverse();
        while let Some(iteration) = iterations.pop() {
            if let Err(error) = self.send_generated_records(iteration).await {
                self.tracker.runner.record_error(&error);
            }
        }
    }

    async fn wait_until_sent(&self) {
        for topic in &self.topics {
            ottla_cli_support::wait_until_sent(&self.client, topic).await;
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
            let (key, value) = self.generator.next(number, timestamp.0);
            let stamp = RecordStamp {
                run_id: shared.run_id,
                writer: self.tracker.writer,
                number: stamp_number,
                due,
                is_copy: false,
                checksum: if scenario.is_checked {
                    RecordStamp::checksum(key, Some(value))
                } else {
                    0
                },
            }
            .encode();

            let record = NewRecord {
                timestamp,
                key,
                value: Some(value),
                headers: &[(RecordStamp::HEADER, Some(stamp.as_flattened()))],
            };

            let pushed = self.producer.push(topic, None, &record, number).await;
            pushed.inspect_err(|error| self.tracker.fail_unsent(number..numbers.end, error))?;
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
            let key = source.key.as_deref();
            let value = source.value.as_deref();
            let record =
                NewRecord { timestamp: source.timestamp, key, value, headers: header.as_slice() };
            let pushed = self.producer.push(topic, None, &record, number).await;
            pushed.inspect_err(|error| self.tracker.fail_unsent(number..numbers.end, error))?;
        }
        Ok(())
    }

    fn begin_iteration(&mut self, iteration: Iteration, records: u64) -> Range<u64> {
        let runner = &self.tracker.runner;
        let sent = runner.now();
        let numbers = self.next_number..self.next_number + records;
        runner.meter.lock().record_latency(Metric::SendDelay, sent, iteration.due, 1);
        if let Some(deliveries) = &runner.deliveries {
            deliveries.lock().record_sent(self.tracker.writer, numbers.clone(), iteration.due);
        }
        self.topics.rotate_left(1);
        self.next_number = numbers.end;
        self.tracker.pending.lock().push_back(PendingIteration {
            iteration,
            sent,
            numbers: numbers.clone(),
            in_flight: records,
            has_failed: false,
        });
        numbers
    }
}

async fn wait_until_closed(inbox: &UnboundedReceiver<Iteration>) {
    while !inbox.is_closed() {
        tokio::time::sleep(POLL_INTERVAL).await;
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
            let position = RecordPosition {
                log: journal.get_or_add_partition(&receipt.topic, receipt.partition),
                offset: receipt.result.clone().ok().flatten(),
            };
            journal.record_batch_result(self.writer, &receipt.tags, position, outcome);
        }

        let result = match &receipt.result {
            Ok(_) => ProduceResult::Acknowledged(receipt.bytes as u64),
            Err(error) => ProduceResult::from_error(error, receipt.is_in_doubt),
        };
        if receipt.result.is_err() {
            receipt.tags.iter().for_each(|tag| self.excuse_delivery(*tag..tag + 1, result));
        }
        self.complete_records(receipt.tags.iter().copied(), result);
    }

    fn fail_unsent(&self, numbers: Range<u64>, error: &ClientError) {
        let result = ProduceResult::from_error(error, false);
        self.excuse_delivery(numbers.clone(), result);
        self.complete_records(numbers, result);
    }

    fn excuse_delivery(&self, numbers: Range<u64>, result: ProduceResult) {
        if let Some(deliveries) = &self.runner.deliveries {
            deliveries.lock().record_failed(
                self.writer,
                numbers,
                result == ProduceResult::Rejected,
            );
        }
    }

    /// Counts the records that are still in flight as failed, with their age as the latency. A later response only
    /// reaches the journal.
    pub(super) fn abandon(&self) {
        let mut pending = self.pending.lock();
        let now = self.runner.now();
        for entry in pending.drain(..).filter(|it| it.in_flight > 0) {
            self.excuse_delivery(entry.numbers.clone(), ProduceResult::NoResponse);
            self.runner.records.lock().failed += entry.in_flight;
            let mut meter = self.runner.meter.lock();
            entry.record_latencies(&mut meter, now, entry.in_flight);
            meter.add(SeriesKey::untagged(Metric::ProduceFailed), now, 1.0, entry.in_flight);
        }
    }

    /// Updates the metrics for completed records. `numbers` must be ascending.
    fn complete_records(&self, numbers: impl Iterator<Item = u64>, result: ProduceResult) {
        let runner = &self.runner;
        let now = runner.now();

        let mut pending = self.pending.lock();
        let mut meter = runner.meter.lock();
        let Completion { records, iterations } =
            complete_pending(&mut pending, &mut meter, numbers, result, now);

        meter.add(
            SeriesKey::untagged(Metric::ProduceFailed),
            now,
            f64::from(result.is_failure()),
            records,
        );
        match result {
            // `records` is 0 if their iterations were abandoned. They were counted as failed then.
            ProduceResult::Acknowledged(bytes) if records > 0 => {
                meter.increment_counter(Metric::Sent, now, records);
                meter.increment_counter(Metric::DataSent, now, bytes);
                runner.acknowledged_bytes.fetch_add(bytes, Relaxed);
                runner.records.lock().acknowledged += records;
            }
            _ => runner.records.lock().failed += records,
        }
        drop(pending);
        drop(meter);

        // A transactional iteration finishes only with its commit or abort.
        if !self.is_transactional && !iterations.is_empty() {
            runner.finish_iterations(&iterations, now);
        }
    }
}

/// What one produce result has completed.
#[derive(Default)]
struct Completion {
    records: u64,
    /// The iterations that have no records in flight any more.
    iterations: Vec<FinishedIteration>,
}

/// Subtracts the records with these ascending `numbers` from their iterations, and records their latencies.
fn complete_pending(
    pending: &mut VecDeque<PendingIteration>,
    meter: &mut Meter,
    numbers: impl Iterator<Item = u64>,
    result: ProduceResult,
    now: Duration,
) -> Completion {
    let mut completion = Completion::default();
    let mut numbers = numbers.peekable();

    // A batch can span several iterations. Each pass takes the numbers that belong to one of them.
    while let Some(first) = numbers.peek() {
        let at = pending.partition_point(|entry| entry.numbers.end <= *first);
        let Some(entry) = pending.get_mut(at) else { break };

        let mut count = 0;
        while numbers.next_if(|number| *number < entry.numbers.end).is_some() {
            count += 1;
        }
        if result != ProduceResult::Rejected {
            entry.record_latencies(meter, now, count);
        }

        completion.records += count;
        entry.in_flight -= count;
        entry.has_failed |= result.is_failure();
        if entry.in_flight == 0 {
            let PendingIteration { iteration, has_failed, .. } = *entry;
            completion.iterations.push(FinishedIteration { iteration, has_failed });
        }
    }

    // An iteration that finishes out of order stays in the queue until those before it have finished.
    while pending.pop_front_if(|entry| entry.in_flight == 0).is_some() {}

    completion
}

impl PendingIteration {
    fn record_latencies(&self, meter: &mut Meter, now: Duration, records: u64) {
        meter.record_latency(Metric::Produce, now, self.iteration.due, records);
        meter.record_latency(Metric::Ack, now, self.sent, records);
    }
}
