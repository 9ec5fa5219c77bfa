//! Downgrades requests to the API versions that older controllers and leaders support.
//!
//! A field that a version lacks must not be set, so it is omitted or replaced by its older form. Fields that must be
//! omitted for other reasons, such as `metadata.version`, are handled where the request is built.

use ottla_client::{ClientError, Connection, Request};
use ottla_protocol::{
    AddRaftVoterRequest, AllocateProducerIdsRequest, AlterPartitionRequest,
    AssignReplicasToDirsRequest, BrokerHeartbeatRequest, BrokerRegistrationRequest,
    ControllerRegistrationRequest, CreateTopicsRequest, EnvelopeRequest, FetchRequest,
    FetchSnapshotRequest, RemoveRaftVoterRequest, UpdateRaftVoterRequest,
};

/// A request that this node may send to an older controller or leader.
pub trait Fitted: Request {
    /// The request adapted to the given version; `None` if it can be sent unchanged.
    fn fitted(&self, _version: i16) -> Option<Self> {
        None
    }
}

/// Sends a request in the highest version that both sides support.
///
/// # Errors
/// See [`Connection::send`].
pub async fn send_fitted<Q: Fitted>(
    connection: &Connection,
    request: &Q,
) -> Result<Q::Response, ClientError> {
    match request.fitted(connection.version_of::<Q>(i16::MAX)?) {
        Some(fitted) => connection.send(&fitted).await,
        None => connection.send(request).await,
    }
}

impl Fitted for BrokerRegistrationRequest {
    fn fitted(&self, version: i16) -> Option<Self> {
        // Before version 4, controllers reject a minimum supported level of 0 (KAFKA-17492).
        let known = |feature: &_| version >= 4 || has_lowest_level(feature);
        (!self.features.iter().all(known)).then(|| {
            let mut older = self.clone();
            older.features.retain(known);
            older
        })
    }
}

fn has_lowest_level(feature: &ottla_protocol::broker_registration_request::Feature) -> bool {
    feature.min_supported_version > 0
}

impl Fitted for BrokerHeartbeatRequest {
    fn fitted(&self, version: i16) -> Option<Self> {
        (version < 2).then(|| {
            let mut older = Self { cordoned_log_dirs: None, ..self.clone() };
            if version < 1 {
                older.offline_log_dirs.clear();
            }
            older
        })
    }
}

impl Fitted for AlterPartitionRequest {
    fn fitted(&self, version: i16) -> Option<Self> {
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

impl Fitted for FetchRequest {
    fn fitted(&self, version: i16) -> Option<Self> {
        // Before version 15, a follower has no epoch and its id is in a different field.
        (version < 15).then(|| {
            let mut older = self.clone();
            older.replica_id = std::mem::take(&mut older.replica_state).replica_id;
            older
        })
    }
}

impl Fitted for AddRaftVoterRequest {
    fn fitted(&self, version: i16) -> Option<Self> {
        // Version 0 always responds after the change is committed.
        (version < 1).then(|| Self { ack_when_committed: true, ..self.clone() })
    }
}

impl Fitted for AllocateProducerIdsRequest {}
impl Fitted for AssignReplicasToDirsRequest {}
impl Fitted for ControllerRegistrationRequest {}
impl Fitted for CreateTopicsRequest {}
impl Fitted for EnvelopeRequest {}
impl Fitted for FetchSnapshotRequest {}
impl Fitted for RemoveRaftVoterRequest {}
impl Fitted for UpdateRaftVoterRequest {}

#[cfg(test)]
mod tests {
    use ottla_codec::{Message, Str, encode_to_bytes};
    use ottla_protocol::alter_partition_request::{BrokerState, PartitionData, TopicData};
    use ottla_protocol::broker_registration_request::Feature;
    use ottla_protocol::fetch_request::ReplicaState;
    use ottla_types::Uuid;

    use super::*;

    /// The versions that Apache Kafka controllers advertise: API key, minimum and maximum version.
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
    fn common<Q: Request>(offered: &str) -> i16 {
        let key = format!("{}:", Q::API.key());
        let range = offered
            .split(' ')
            .find_map(|one| one.strip_prefix(&key))
            .expect("the controller offers this API");
        let (low, high) = range.split_once('-').expect("a version range");
        let (low, high): (i16, i16) = (low.parse().unwrap(), high.parse().unwrap());
        assert!(Q::VERSIONS.0.max(low) <= Q::VERSIONS.1.min(high), "{key} no common version");
        Q::VERSIONS.1.min(high)
    }

    fn encodes<Q: Fitted>(request: &Q, version: i16) {
        let fitted = request.fitted(version);
        let encoded = encode_to_bytes(fitted.as_ref().unwrap_or(request), version);
        assert!(encoded.is_ok(), "{} {version}: {encoded:?}", Q::NAME);
    }

    fn heartbeat() -> BrokerHeartbeatRequest {
        let some = vec![Uuid::ONE];
        BrokerHeartbeatRequest {
            offline_log_dirs: some.clone(),
            cordoned_log_dirs: Some(some),
            ..Default::default()
        }
    }

    fn isr_change() -> AlterPartitionRequest {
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

    fn fetch() -> FetchRequest {
        let replica_state = ReplicaState { replica_id: 7, replica_epoch: 9 };
        FetchRequest { replica_state, ..Default::default() }
    }

    #[test]
    fn older_controllers_can_read_all_that_this_broker_sends() {
        for (release, offered) in CONTROLLERS {
            println!("Apache Kafka {release}");
            encodes(&registration(), common::<BrokerRegistrationRequest>(offered));
            encodes(&heartbeat(), common::<BrokerHeartbeatRequest>(offered));
            encodes(&isr_change(), common::<AlterPartitionRequest>(offered));
            encodes(&fetch(), common::<FetchRequest>(offered));
            let voter = AddRaftVoterRequest { ack_when_committed: false, ..Default::default() };
            encodes(&voter, common::<AddRaftVoterRequest>(offered));
            common::<AllocateProducerIdsRequest>(offered);
            common::<AssignReplicasToDirsRequest>(offered);
            common::<CreateTopicsRequest>(offered);
            common::<EnvelopeRequest>(offered);
            common::<FetchSnapshotRequest>(offered);
        }
    }

    #[test]
    fn what_a_version_has_is_said_in_its_words() {
        let versions = |(low, high): (i16, i16)| low..=high;
        versions(BrokerRegistrationRequest::VERSIONS).for_each(|v| encodes(&registration(), v));
        versions(BrokerHeartbeatRequest::VERSIONS).for_each(|v| encodes(&heartbeat(), v));
        versions(AlterPartitionRequest::VERSIONS).for_each(|v| encodes(&isr_change(), v));
        versions(FetchRequest::VERSIONS).for_each(|v| encodes(&fetch(), v));

        assert_eq!(heartbeat().fitted(1).unwrap().offline_log_dirs, [Uuid::ONE]);
        assert_eq!(isr_change().fitted(2).unwrap().topics[0].partitions[0].new_isr, [7]);
        assert_eq!(fetch().fitted(14).unwrap().replica_id, 7);
        let features = registration().fitted(3).unwrap().features;
        assert_eq!(features.len(), 1, "{features:?}");
    }
}
