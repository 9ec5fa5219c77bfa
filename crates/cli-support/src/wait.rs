//! Timeouts and wait reporting for a command's client.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_client::Client;
use ottla_protocol::MetadataRequest;
use ottla_types::NodeId;

/// Reports on stderr what the client is waiting for, once per cause, until the client is dropped.
pub fn report_waits(client: &Client) {
    let mut waits = client.waits();
    tokio::spawn(async move {
        while let Some(waiting) = waits.next(REPORT_THRESHOLD).await {
            let waiting = waiting.to_string();
            crate::write_stderr(&format!("still {}\n", crate::escape_controls(&waiting)));
        }
    });
}

/// Waits until records sent with acks=0 have reached the leaders, by sending each leader a Metadata request: a broker
/// responds to it only after reading the earlier requests on that connection.
pub async fn wait_until_sent(client: &Client, topic: &str) {
    let Ok(metadata) = client.topic(topic, false).await else { return };
    let leaders: BTreeSet<NodeId> =
        metadata.partitions.iter().filter_map(|partition| partition.leader).collect();
    for leader in leaders {
        if let Ok(connection) = client.connect_to_broker(leader).await {
            let empty_request = MetadataRequest { topics: Some(Vec::new()), ..Default::default() };
            // Ignore errors: acks=0 tolerates lost records.
            let _ = connection.send(&empty_request).await;
        }
    }
}

/// How long to retry connecting to a node that may be starting. Shorter than `timeout`, so that the error reports the
/// unreachable address rather than a timeout.
pub fn startup_timeout(timeout: Duration) -> Duration {
    MAX_STARTUP_TIME.min(timeout * 3 / 4)
}

/// Interval at which long-running commands check whether topics have new partitions or were recreated.
pub const METADATA_MAX_AGE: Duration = Duration::from_secs(10);

/// How long a node may take to start listening.
pub const MAX_STARTUP_TIME: Duration = Duration::from_secs(5);

/// How long the client must wait before `report_waits` reports it.
const REPORT_THRESHOLD: Duration = Duration::from_secs(2);
