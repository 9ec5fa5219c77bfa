//! The clients of the source. They restart after any error, and end when the load is dropped.

use std::time::Duration;

use anyhow::Result;
use ottla_client::{OutgoingRecord, Producer, ProducerOptions};
use ottla_testkit::Random;
use tokio::runtime::Runtime;

use crate::mirror::applications::pace;
use crate::mirror::{applications, client};

/// The start of each value that is written in a transaction that is never committed.
pub(super) const ABORTED: &str = "aborted";

const PAUSE: Duration = Duration::from_millis(400);

pub(super) struct Load {
    _runtime: Runtime,
}

impl Load {
    pub(super) fn start(brokers: &str, seed: u64) -> Result<Self> {
        let runtime = applications::start(brokers, PAUSE)?;

        for is_transactional in [false, true] {
            let random = Random::new(seed + u64::from(is_transactional));
            let mut writer = Writer { brokers: brokers.to_owned(), random, is_transactional };
            runtime.spawn(async move {
                let mut restarts = pace(PAUSE);
                loop {
                    restarts.tick().await;
                    drop(writer.write().await);
                }
            });
        }
        Ok(Self { _runtime: runtime })
    }
}

struct Writer {
    brokers: String,
    random: Random,
    is_transactional: bool,
}

impl Writer {
    async fn write(&mut self) -> Result<()> {
        if self.is_transactional {
            return self.write_transactions().await;
        }

        let mut producer = Producer::new(client(&self.brokers)?, ProducerOptions::default());
        let mut rounds = pace(PAUSE);
        loop {
            for topic in ["events", "table", "volatile", "in"] {
                drop(producer.send(topic, self.record(topic, "plain")).await?);
            }
            rounds.tick().await;
        }
    }

    async fn write_transactions(&mut self) -> Result<()> {
        let mut producer = applications::transactional_producer(&self.brokers, "writer")?;
        let mut rounds = pace(2 * PAUSE);

        loop {
            let commits = !self.random.once_in(3);
            for topic in ["events", "events", "table", "in"] {
                let record = self.record(topic, if commits { "committed" } else { ABORTED });
                drop(producer.send(topic, record).await?);
            }
            rounds.tick().await;

            if commits {
                producer.commit().await?;
            } else {
                producer.abort().await?;
            }
        }
    }

    fn record(&mut self, topic: &str, prefix: &str) -> OutgoingRecord {
        let key = format!("key-{}", self.random.below(6));
        let value = format!("{prefix}-{:x}", self.random.next_u64());
        let is_tombstone = topic == "table" && self.random.once_in(5);

        OutgoingRecord {
            key: Some(key.into()),
            value: (!is_tombstone).then(|| value.into()),
            ..OutgoingRecord::default()
        }
    }
}
