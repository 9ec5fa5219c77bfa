//! A VU that runs transactions: it either produces new records, or copies consumed records and commits their source
//! offsets.

use std::sync::Arc;

use ottla_client::ClientError;
use ottla_history::Outcome;

use super::reader::Reader;
use super::writer::Writer;
use crate::dispatch::Running;
use crate::metric::Metric;
use crate::pacer::Iteration;

pub(super) struct Transactor {
    pub(super) writer: Writer,
    running: Arc<Running>,
    reader: Option<Reader>,
    id: String,
    abort_rate: f64,
    /// Grows by `abort_rate` per transaction. When it reaches 1, the transaction is aborted.
    aborts_owed: f64,
}

impl Transactor {
    pub(super) fn new(running: &Arc<Running>, place: usize, abort_rate: f64) -> Self {
        let Running { scenario, shared, settings, .. } = &**running;
        let prefix = settings.producer.transactional_id.as_deref().unwrap_or_default();
        let id = format!("{prefix}{}-{place}", shared.name_for(scenario));
        let reader = scenario.source().map(|from| {
            Reader::member(running, shared.group_of(scenario), std::slice::from_ref(from))
        });
        let writer = Writer::new(running, 0, Some(id.clone()));
        Self { writer, running: Arc::clone(running), reader, id, abort_rate, aborts_owed: 0.0 }
    }

    pub(super) async fn transact(&mut self, mut iteration: Iteration) -> Result<(), ClientError> {
        let first = self.writer.next;
        let mut done = match &mut self.reader {
            None => self.writer.generate(iteration).await,
            Some(reader) => {
                let mut records = Vec::new();
                while records.is_empty() {
                    if self.running.is_ending() {
                        return Ok(());
                    }
                    records = reader.poll().await?;
                }
                iteration.due = self.running.now();
                match (self.writer.copy(iteration, &records).await, reader.in_group()) {
                    (Ok(()), Some(member)) => {
                        self.writer.producer.send_offsets(&member.position()).await
                    }
                    (copied, _) => copied,
                }
            }
        };
        self.aborts_owed = self.aborts_owed.fract() + self.abort_rate;
        let mut outcome = Outcome::Failed;
        if done.is_ok() && self.aborts_owed < 1.0 {
            done = self.writer.producer.commit().await;
            outcome = match done {
                Ok(()) => Outcome::Acked,
                Err(ClientError::MustAbort(_)) => Outcome::Failed,
                Err(_) => Outcome::Unknown,
            };
        }
        let aborted =
            if outcome == Outcome::Failed { self.writer.producer.abort().await } else { Ok(()) };
        self.running.shared.journal.lock().ended(
            self.writer.books.writer,
            first..self.writer.next,
            outcome,
        );
        if outcome == Outcome::Acked {
            self.running.meter.lock().time(
                Metric::Transaction,
                self.running.now(),
                iteration.due,
                1,
            );
        } else if let Some(member) = self.reader.as_mut().and_then(Reader::in_group) {
            member.rewind_to_committed();
        }
        if outcome == Outcome::Unknown || aborted.is_err() {
            // A new producer with the same transactional ID makes the coordinator complete the old producer's open
            // transaction.
            self.writer = Writer::new(&self.running, 0, Some(self.id.clone()));
            self.writer.prepare().await?;
        }
        done.and(aborted)
    }

    /// Ends an interrupted transaction, which would otherwise hide later records from the checks.
    pub(super) async fn close(mut self) {
        if self.writer.producer.abort().await.is_err() {
            let _ = self.writer.producer.commit().await;
        }
        if let Some(reader) = self.reader {
            reader.close().await;
        }
    }
}
