//! A well-behaved client, for testing how a broker serves it while other clients misbehave.
#![allow(clippy::indexing_slicing, reason = "a missing response field should fail the test")]

use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_protocol::fetch_request::{FetchPartition, FetchTopic};
use ottla_protocol::{
    ApiKey, CreateTopicsRequest, CreateTopicsResponse, FetchRequest, FetchResponse,
    ProduceResponse, create_topics_request::CreatableTopic,
};
use ottla_record::{BatchBuilder, Compression};
use ottla_testkit::{Node, wait_until};
use ottla_types::Timestamp;

use crate::RawClient;
use crate::produce_requests::build_produce_request_with_batch;

/// A well-behaved client that keeps using a single connection.
#[derive(Debug)]
pub struct WellBehavedClient {
    /// The connection to the broker.
    pub client: RawClient,
}

impl WellBehavedClient {
    /// Connects, creates the topic `honest`, and waits until it accepts records.
    ///
    /// # Errors
    /// Fails if the connection fails or the topic is not writable in time.
    pub fn start(node: &Node) -> Result<Self> {
        let mut client = RawClient::connect(node.bootstrap())?;
        let topic = CreatableTopic {
            name: "honest".into(),
            num_partitions: 1,
            replication_factor: 1,
            ..CreatableTopic::default()
        };
        let request = CreateTopicsRequest {
            topics: [topic].into(),
            timeout_ms: 10_000,
            ..CreateTopicsRequest::default()
        };
        // A broker that has just started may still be fenced.
        wait_until("the topic to be created", Duration::from_secs(10), || {
            let created = client.call(ApiKey::CreateTopics, 5, &request);
            created.is_ok_and(|c: CreateTopicsResponse| c.topics[0].error_code == 0)
        })?;
        let mut well_behaved = Self { client };
        wait_until("a leader", Duration::from_secs(10), || {
            well_behaved.produce().is_ok_and(|e| e == 0)
        })?;
        Ok(well_behaved)
    }

    /// Produces `records` records of `bytes` bytes each, one per request, so that there is data to fetch.
    ///
    /// # Errors
    /// Fails if the broker rejects a record.
    pub fn produce_records(&mut self, records: u32, bytes: usize) -> Result<()> {
        let value = vec![b'h'; bytes];
        for _ in 0..records {
            let error = self.produce_value(&value)?;
            ensure!(error == 0, "produce returned error {error}");
        }
        Ok(())
    }

    /// Produces one record and fetches the partition. `round` is only used in error messages.
    ///
    /// # Errors
    /// Fails if the broker returns an error or no records.
    pub fn produce_and_fetch(&mut self, round: i64) -> Result<()> {
        let error = self.produce()?;
        ensure!(error == 0, "round {round}: produce returned error {error}");
        let partition = FetchPartition {
            partition: 0,
            partition_max_bytes: 1 << 20,
            ..FetchPartition::default()
        };
        let topic = FetchTopic {
            topic: "honest".into(),
            partitions: [partition].into(),
            ..FetchTopic::default()
        };
        let request = FetchRequest {
            max_wait_ms: 1000,
            min_bytes: 1,
            max_bytes: 1 << 20,
            session_epoch: -1,
            topics: [topic].into(),
            ..FetchRequest::default()
        };
        let response: FetchResponse = self.client.call(ApiKey::Fetch, 11, &request)?;
        let partition = &response.responses[0].partitions[0];
        ensure!(
            partition.error_code == 0,
            "round {round}: fetch returned error {}",
            partition.error_code
        );
        ensure!(
            partition.records.as_ref().is_some_and(|r| !r.is_empty()),
            "round {round}: fetch returned no records"
        );
        Ok(())
    }

    fn produce(&mut self) -> Result<i16> {
        self.produce_value(b"honest")
    }

    fn produce_value(&mut self, value: &[u8]) -> Result<i16> {
        // Use the current time, because retention would delete a record with an old timestamp.
        let now_ms = std::time::UNIX_EPOCH.elapsed()?.as_millis();
        let now = Timestamp(i64::try_from(now_ms)?);
        let mut builder = BatchBuilder::new(Compression::None);
        builder.push_pair(now, None, Some(value));

        let mut request = build_produce_request_with_batch(("honest", 0), -1, builder.build()?);
        request.timeout_ms = 10_000;

        let response: ProduceResponse = self.client.call(ApiKey::Produce, 8, &request)?;
        Ok(response.responses[0].partition_responses[0].error_code)
    }
}
