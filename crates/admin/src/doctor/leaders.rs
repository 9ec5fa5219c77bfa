//! Checks that each broker can read the logs of the partitions that it leads.

use ottla_cli_support::pluralize;
use ottla_client::{Admin, ClusterMetadata, Node};
use ottla_codec::Str;
use ottla_protocol::list_offsets_request::{
    ListOffsetsPartition, ListOffsetsRequest, ListOffsetsTopic,
};
use ottla_types::ErrorCode;

use super::{Report, Verdict};

/// The ListOffsets timestamp that requests the log start offset.
const EARLIEST_TIMESTAMP: i64 = -2;

/// Adds a finding only if a leader reports a storage error, which the metadata does not reveal.
pub(super) async fn check(
    admin: &Admin,
    node: &Node,
    metadata: &ClusterMetadata,
    report: &mut Report,
) {
    const CHECK: &str = "partitions";

    let request = log_start_request(node, metadata);
    let exchange = async { admin.client().connect_to_broker(node.id).await?.send(&request).await };
    let response = match exchange.await {
        Ok(response) => response,
        Err(error) => {
            let detail = format!("failed to check the logs of broker {}: {error}", node.id);
            report.add(CHECK, Verdict::Skipped, detail);
            return;
        }
    };

    let mut failed = response.topics.iter().flat_map(|topic| {
        let failed = topic
            .partitions
            .iter()
            .filter(|it| it.error_code == ErrorCode::KafkaStorageError.code());
        failed.map(|partition| format!("{}-{}", topic.name, partition.partition_index))
    });
    let Some(first) = failed.next() else { return };

    let count = pluralize(1 + failed.count(), "partition");
    report.add_with_advice(
        CHECK,
        Verdict::Failed,
        format!("broker {} has a storage error in {count} that it leads, such as {first}", node.id),
        "Check the broker's log for the cause. If it ran out of disk space or file descriptors, the broker \
         recovers automatically once they are available.",
    );
}

/// A request for the log start offsets of all partitions that `node` leads.
fn log_start_request(node: &Node, metadata: &ClusterMetadata) -> ListOffsetsRequest {
    let topics = metadata.topics.iter().filter_map(|topic| {
        let led = topic.partitions.iter().filter(|partition| partition.leader == Some(node.id));
        let partitions = Vec::from_iter(led.map(|partition| ListOffsetsPartition {
            partition_index: partition.index.to_wire(),
            timestamp: EARLIEST_TIMESTAMP,
            ..Default::default()
        }));
        let name = Str::from(topic.name.as_str());
        (!partitions.is_empty()).then_some(ListOffsetsTopic { name, partitions })
    });

    ListOffsetsRequest { replica_id: -1, topics: topics.collect(), ..Default::default() }
}
