//! A producer that stamps its records, and writes their results to the metrics and the journal.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use ottla_client::{Acks, Client, ClientError, ConsumedRecord, Producer, Receipt};
use ottla_history::Outcome;
use ottla_record::NewRecord;
use ottla_types::Timestamp;
use parking_lot::Mutex;
use tokio::sync::mpsc::UnboundedReceiver;

use crate::check::Mark;
use crate::dispatch::Running;
use crate::metric::Metric;
use crate::pacer::Iteration;
use crate::payload::Generator;
use crate::topics::PAUSE;

pub(super) struct Writer {
    pub(super) producer: Producer,
    pub(super) books: Arc<Books>,
    /// Sequence number of the next record.
    pub(super) next: u64,
    client: Client,
    generator: Generator,
    /// This writer's share of the scenario's topics; iterations use them round-robin.
    topics: VecDeque<String>,
}

/// State shared with the producer's background task, which reports the produce results.
pub(super) struct Books {
    pub(super) running: Arc<Running>,
    pub(super) writer: u32,
    is_transactional: bool,
    open: Mutex<VecDeque<Open>>,
}

/// An iteration with records in flight.
struct Open {
    iteration: Iteration,
    /// One past the sequence number of its last record.
    end: u64,
    unanswered: u64,
}

impl Writer {
    pub(super) fn new(
        running: &Arc<Running>,
        place: usize,
        transactional_id: Option<String>,
    ) -> Self {
        let Running { scenario, shared, settings, .. } = &**running;
        let writer = shared.journal.lock().new_writer(running.number);
        let is_transactional = transactional_id.is_some();
        let books = Arc::new(Books {
            running: Arc::clone(running),
            writer,
            is_transactional,
            open: Mutex::default(),
        });
        let mut options = settings.producer.clone();
        (options.transactional_id, options.create_topics) = (transactional_id, false);
        let (client, receiver) = (Client::new(settings.client.clone()), Arc::clone(&books));
        let shares = running.producers().unwrap_or(1).min(scenario.topics.len());
        Self {
            producer: Producer::with_receipts(client.clone(), options, move |receipt| {
                receiver.enter(receipt)
            }),
            books,
            next: 0,
            client,
            generator: Generator::new(
                scenario.values.clone(),
                scenario.keys,
                u64::from(shared.run) << 32 | u64::from(writer),
            ),
            topics: scenario.topics.iter().skip(place % shares).step_by(shares).cloned().collect(),
        }
    }

    pub(super) async fn prepare(&mut self) -> Result<(), ClientError> {
        for topic in &self.topics {
            // The broker may not have the metadata of a new topic yet. The setup timeout bounds this wait.
            while let Err(error) = self.producer.prepare(topic).await {
                if !error.is_retriable() || error.is_connection() {
                    return Err(error);
                }
                tokio::time::sleep(PAUSE).await;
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
                    if let Err(error) = self.generate(iteration).await {
                        self.books.running.note_error(&error);
                    }
                }
            };
            // If the buffer is full and no broker is reachable, sending would block past the end of the scenario.
            let dismissed = async {
                while !inbox.is_closed() {
                    tokio::time::sleep(PAUSE).await;
                }
            };
            tokio::select! {
                biased;
                () = send_all => {}
                () = dismissed => return,
            }
        }
        if self.books.running.settings.producer.acks == Acks::None {
            for topic in &self.topics {
                ottla_console::wait_until_sent(&self.client, topic).await;
            }
        }
    }

    /// Generates and sends the records of an iteration.
    pub(super) async fn generate(&mut self, iteration: Iteration) -> Result<(), ClientError> {
        let numbers = self.begin(iteration, self.books.running.scenario.records);
        let Running { shared, scenario, .. } = &*self.books.running;
        if scenario.is_checked {
            shared.journal.lock().announce(self.books.writer, scenario.records);
        }
        let due = shared.clock.wall(iteration.due);
        let timestamp = Timestamp(due.as_millis() as i64);
        let topic = self.topics.front().map_or("", String::as_str);
        for number in numbers.clone() {
            let short = u32::try_from(number).unwrap_or(u32::MAX);
            let mark = Mark {
                run: shared.run,
                writer: self.books.writer,
                number: short,
                due,
                is_copy: false,
            }
            .encode();
            let (key, value) = self.generator.next(number, timestamp.0);
            let record = NewRecord {
                timestamp,
                key,
                value: Some(value),
                headers: &[(Mark::HEADER, Some(mark.as_flattened()))],
            };
            let pushed = self.producer.push(topic, None, &record, number).await;
            pushed.inspect_err(|_| self.books.settle(number..numbers.end, None))?;
        }
        Ok(())
    }

    /// Produces copies of consumed records. A copy of a copy is not stamped.
    pub(super) async fn copy(
        &mut self,
        iteration: Iteration,
        records: &[ConsumedRecord],
    ) -> Result<(), ClientError> {
        let numbers = self.begin(iteration, records.len() as u64);
        let topic = self.topics.front().map_or("", String::as_str);
        for (number, read) in numbers.clone().zip(records) {
            let mark = Mark::of(read)
                .filter(|mark| !mark.is_copy)
                .map(|mark| Mark { is_copy: true, ..mark }.encode());
            let header = mark.as_ref().map(|mark| (Mark::HEADER, Some(mark.as_flattened())));
            let (key, value) = (read.key.as_deref(), read.value.as_deref());
            let record =
                NewRecord { timestamp: read.timestamp, key, value, headers: header.as_slice() };
            let pushed = self.producer.push(topic, None, &record, number).await;
            pushed.inspect_err(|_| self.books.settle(number..numbers.end, None))?;
        }
        Ok(())
    }

    fn begin(&mut self, iteration: Iteration, records: u64) -> std::ops::Range<u64> {
        let running = &self.books.running;
        running.meter.lock().time(Metric::SendDelay, running.now(), iteration.due, 1);
        self.topics.rotate_left(1);
        self.next += records;
        self.books.open.lock().push_back(Open { iteration, end: self.next, unanswered: records });
        self.next - records..self.next
    }
}

impl Books {
    fn enter(&self, receipt: &Receipt) {
        let running = &self.running;
        let outcome = match &receipt.result {
            Ok(_) if self.is_transactional || running.settings.producer.acks == Acks::None => {
                Outcome::Unknown
            }
            Ok(_) => Outcome::Acked,
            Err(error) => {
                running.note_error(error);
                if receipt.is_in_doubt { Outcome::Unknown } else { Outcome::Failed }
            }
        };
        if running.scenario.is_checked {
            let mut journal = running.shared.journal.lock();
            let place = (
                journal.log(&receipt.topic, receipt.partition),
                receipt.result.clone().ok().flatten(),
            );
            journal.answered(self.writer, &receipt.tags, place, outcome);
        }
        self.settle(
            receipt.tags.iter().copied(),
            receipt.result.is_ok().then_some(receipt.bytes as u64),
        );
    }

    /// Updates the metrics for completed records. `numbers` must be ascending; `acked_bytes` is `None` if the records
    /// failed.
    fn settle(&self, numbers: impl Iterator<Item = u64>, written: Option<u64>) {
        let (running, mut numbers) = (&self.running, numbers.peekable());
        let (now, mut ended, mut all) = (running.now(), Vec::new(), 0);
        let (mut open, mut meter) = (self.open.lock(), running.meter.lock());
        while let Some(first) = numbers.peek() {
            let at = open.partition_point(|it| it.end <= *first);
            let Some(of) = open.get_mut(at) else { break };
            let count =
                std::iter::from_fn(|| numbers.next_if(|number| *number < of.end)).count() as u64;
            if written.is_some() {
                meter.time(Metric::Produce, now, of.iteration.due, count);
            }
            all += count;
            of.unanswered -= count;
            ended.extend((of.unanswered == 0).then_some(of.iteration));
        }
        while open.pop_front_if(|it| it.unanswered == 0).is_some() {}
        meter.add((Metric::ProduceFailed, None), now, f64::from(written.is_none()), all);
        if let Some(bytes) = written {
            meter.count(Metric::Sent, now, all);
            meter.count(Metric::DataSent, now, bytes);
            running.acknowledged_bytes.fetch_add(bytes, Relaxed);
        }
        drop((open, meter));
        if !self.is_transactional && !ended.is_empty() {
            running.finish(&ended, now);
        }
    }
}
