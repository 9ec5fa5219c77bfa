//! The metadata quorum.

mod describe;

use ottla_client::{Admin, ClientError};
use ottla_node_context::QuorumConflict;
use ottla_protocol::DescribeQuorumRequest;
use ottla_protocol::describe_quorum_request::{PartitionData, TopicData};

pub use self::describe::{EndpointRow, QuorumReport, ReplicaRow, describe_quorum};

/// What to do about the result of [`find_quorum_conflict`].
pub const QUORUM_CONFLICT_ADVICE: &str = "These are separate clusters, for example because several controllers \
    were formatted with --standalone. See \"Several quorums with one cluster id\" in docs/operate/quorum.md.";

/// Asks the quorum leader, through a broker, whether it has found another quorum with this cluster's id; returns its
/// description of the conflict.
pub async fn find_quorum_conflict(admin: &Admin) -> Result<Option<String>, ClientError> {
    let topic = TopicData {
        topic_name: "__cluster_metadata".into(),
        partitions: vec![PartitionData { partition_index: 0 }],
    };
    let connection = admin.client().connect_to_any_broker().await?;
    let response = connection.send(&DescribeQuorumRequest { topics: vec![topic] }).await?;
    Ok(response
        .error_message
        .as_deref()
        .filter(|text| text.starts_with(QuorumConflict::PREFIX))
        .map(str::to_owned))
}
