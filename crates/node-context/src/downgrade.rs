//! Downgrades requests to the API versions that older controllers and leaders support.
//!
//! Encoding fails if a field is set that the version lacks, so such a field is cleared or moved to its older form.
//! Fields that depend on something else, such as `metadata.version`, are handled where the request is built.

use ottla_client::{ClientError, Connection, Request};
use ottla_protocol::{
    AddRaftVoterRequest, AllocateProducerIdsRequest, AlterPartitionRequest,
    AssignReplicasToDirsRequest, BrokerHeartbeatRequest, BrokerRegistrationRequest,
    ControllerRegistrationRequest, CreateTopicsRequest, EnvelopeRequest, FetchRequest,
    FetchSnapshotRequest, RemoveRaftVoterRequest, UpdateRaftVoterRequest,
};

/// A request that this node may send to an older controller or leader.
pub trait Downgrade: Request {
    /// The request adapted to the given version; `None` if it can be sent unchanged.
    fn downgrade(&self, _version: i16) -> Option<Self> {
        None
    }
}

/// Sends a request in the highest version that both sides support.
///
/// # Errors
/// See [`Connection::send`].
pub async fn send_downgraded<Q: Downgrade>(
    connection: &Connection,
    request: &Q,
) -> Result<Q::Response, ClientError> {
    match request.downgrade(connection.version_of::<Q>(i16::MAX)?) {
        Some(downgraded) => connection.send(&downgraded).await,
        None => connection.send(request).await,
    }
}

impl Downgrade for BrokerRegistrationRequest {
    fn downgrade(&self, version: i16) -> Option<Self> {
        // Before version 4, controllers reject a minimum supported level of 0 (KAFKA-17492).
        let is_accepted = |feature: &_| version >= 4 || has_nonzero_min_level(feature);
        (!self.features.iter().all(is_accepted)).then(|| {
            let mut older = self.clone();
            older.features.retain(is_accepted);
            older
        })
    }
}

fn has_nonzero_min_level(feature: &ottla_protocol::broker_registration_request::Feature) -> bool {
    feature.min_supported_version > 0
}

impl Downgrade for BrokerHeartbeatRequest {
    fn downgrade(&self, version: i16) -> Option<Self> {
        (version < 2).then(|| {
            let mut older = Self { cordoned_log_dirs: None, ..self.clone() };
            if version < 1 {
                older.offline_log_dirs.clear();
            }
            older
        })
    }
}

impl Downgrade for AlterPartitionRequest {
    fn downgrade(&self, version: i16) -> Option<Self> {
        // Before version 3, ISR members have no broker epochs.
        (version < 3).then(|| {
            let mut older = self.clone();
            for partition in older.topics.iter_mut().flat_map(|topic| &mut topic.partitions) {
                let members = std::mem::take(&mut partition.new_isr_with_epochs);
                partition.new_isr = members.into_iter().map(|member| member.broker_id).collect();
            }
            older
        })
    }
}

impl Downgrade for FetchRequest {
    fn downgrade(&self, version: i16) -> Option<Self> {
        // Before version 15, the request has no broker epoch, and the replica id is a top-level field.
        (version < 15).then(|| {
            let mut older = self.clone();
            older.replica_id = std::mem::take(&mut older.replica_state).replica_id;
            older
        })
    }
}

impl Downgrade for AddRaftVoterRequest {
    fn downgrade(&self, version: i16) -> Option<Self> {
        // Version 0 always responds after the change is committed.
        (version < 1).then(|| Self { ack_when_committed: true, ..self.clone() })
    }
}

impl Downgrade for AllocateProducerIdsRequest {}
impl Downgrade for AssignReplicasToDirsRequest {}
impl Downgrade for ControllerRegistrationRequest {}
impl Downgrade for CreateTopicsRequest {}
impl Downgrade for ottla_protocol::DescribeQuorumRequest {}
impl Downgrade for EnvelopeRequest {}
impl Downgrade for FetchSnapshotRequest {}
impl Downgrade for ottla_protocol::IncrementalAlterConfigsRequest {}
impl Downgrade for RemoveRaftVoterRequest {}
impl Downgrade for UpdateRaftVoterRequest {}

#[cfg(test)]
mod tests {
    use ottla_codec::{Message, Str, encode_to_bytes};
    use ottla_protocol::alter_partition_request::{BrokerState, PartitionData, TopicData};
    use ottla_protocol::broker_registration_request::Feature;
    use ottla_protocol::fetch_request::ReplicaState;
    use ottla_types::Uuid;

    use super::*;

    /// Each Apache Kafka release with the API versions that its controller advertises, as `key:min-max`.
    const CONTROLLERS: [(&str, &str); 2] = [
        (
            "3.9.2",
            "1:0-17 19:0-7 56:0-3 58:0-0 59:0-1 62:0-4 63:0-1 67:0-0 70:0-0 73:0-0 80:0-0 81:0-0 82:0-0",
        ),
        (
            "4.2.1",
            "1:4-18 19:2-7 56:2-3 58:0-0 59:0-1 62:0-4 63:0-1 67:0-0 70:0-0 73:0-0 80:0-1 81:0-0 82:0-0",
        ),
    ];

    /// The highest version that both sides support.
    fn common_version<Q: Request>(offered: &str) -> i16 {
        let key = format!("{}:", Q::API.key());
        let range = offered
            .split(' ')
            .find_map(|entry| entry.strip_prefix(&key))
            .expect("the controller offers this API");
        let (low, high) = range.split_once('-').expect("a version range");
        let (low, high): (i16, i16) = (low.parse().unwrap(), high.parse().unwrap());
        assert!(Q::VERSIONS.0.max(low) <= Q::VERSIONS.1.min(high), "API {key} no common version");
        Q::VERSIONS.1.min(high)
    }

    fn assert_encodes<Q: Downgrade>(request: &Q, version: i16) {
        let downgraded = request.downgrade(version);
        let encoded = encode_to_bytes(downgraded.as_ref().unwrap_or(request), version);
        assert!(encoded.is_ok(), "{} {version}: {encoded:?}", Q::NAME);
    }

    fn heartbeat() -> BrokerHeartbeatRequest {
        let dirs = vec![Uuid::ONE];
        BrokerHeartbeatRequest {
            offline_log_dirs: dirs.clone(),
            cordoned_log_dirs: Some(dirs),
            ..Default::default()
        }
    }

    fn isr_change_request() -> AlterPartitionRequest {
        let members = vec![BrokerState { broker_id: 7, broker_epoch: 9 }];
        let data = PartitionData { new_isr_with_epochs: members, ..Default::default() };
        let topics = vec![TopicData { partitions: vec![data], ..Default::default() }];
        AlterPartitionRequest { topics, ..Default::default() }
    }

    fn registration() -> BrokerRegistrationRequest {
        let feature = |name, min| Feature {
            name: Str::from_static(name),
            min_supported_version: min,
            max_supported_version: 9,
        };
        let features = vec![feature("metadata.version", 7), feature("group.version", 0)];
        BrokerRegistrationRequest {
            features,
            log_dirs: vec![Uuid::ONE],
            previous_broker_epoch: 4,
            ..Default::default()
        }
    }

    fn follower_fetch_request() -> FetchRequest {
        let replica_state = ReplicaState { replica_id: 7, replica_epoch: 9 };
        FetchRequest { replica_state, ..Default::default() }
    }

    #[test]
    fn requests_encode_for_older_kafka_controllers() {
        for (release, offered) in CONTROLLERS {
            println!("Apache Kafka {release}");
            assert_encodes(&registration(), common_version::<BrokerRegistrationRequest>(offered));
            assert_encodes(&heartbeat(), common_version::<BrokerHeartbeatRequest>(offered));
            assert_encodes(&isr_change_request(), common_version::<AlterPartitionRequest>(offered));
            assert_encodes(&follower_fetch_request(), common_version::<FetchRequest>(offered));
            let voter = AddRaftVoterRequest { ack_when_committed: false, ..Default::default() };
            assert_encodes(&voter, common_version::<AddRaftVoterRequest>(offered));
            common_version::<AllocateProducerIdsRequest>(offered);
            common_version::<AssignReplicasToDirsRequest>(offered);
            common_version::<CreateTopicsRequest>(offered);
            common_version::<EnvelopeRequest>(offered);
            common_version::<FetchSnapshotRequest>(offered);
        }
    }

    #[test]
    fn downgrade_preserves_fields_in_their_older_form() {
        let versions = |(low, high): (i16, i16)| low..=high;
        versions(BrokerRegistrationRequest::VERSIONS)
            .for_each(|v| assert_encodes(&registration(), v));
        versions(BrokerHeartbeatRequest::VERSIONS).for_each(|v| assert_encodes(&heartbeat(), v));
        versions(AlterPartitionRequest::VERSIONS)
            .for_each(|v| assert_encodes(&isr_change_request(), v));
        versions(FetchRequest::VERSIONS).for_each(|v| assert_encodes(&follower_fetch_request(), v));

        assert_eq!(heartbeat().downgrade(1).unwrap().offline_log_dirs, [Uuid::ONE]);
        assert_eq!(isr_change_request().downgrade(2).unwrap().topics[0].partitions[0].new_isr, [7]);
        assert_eq!(follower_fetch_request().downgrade(14).unwrap().replica_id, 7);
        let features = registration().downgrade(3).unwrap().features;
        assert_eq!(features.len(), 1, "{features:?}");
    }
}
