//! The response that a client gets if its request cannot be forwarded to the controller.

use ottla_codec::{Message, Str};
use ottla_protocol::*;

/// A request that brokers forward.
pub(crate) trait ForwardedRequest: Message + Send + 'static {
    type Response: Message + Send + 'static;

    /// A response that has this error for the request, and for each of its items.
    fn into_error_response(self, error_code: i16, error_message: Option<Str>) -> Self::Response;

    /// Removes from an error response what this version cannot encode. Returns false if no error is left.
    fn fit_to_version(_response: &mut Self::Response, _version: i16) -> bool {
        true
    }
}

/// For responses with a top-level error that all clients check.
macro_rules! top_level_error {
    ($($request:ident => $response:ident $(, $message:ident)?;)*) => {$(
        impl ForwardedRequest for $request {
            type Response = $response;

            #[allow(unused_variables, reason = "some responses have no message field")]
            fn into_error_response(self, error_code: i16, message: Option<Str>) -> $response {
                $response { error_code, $($message: message,)? ..Default::default() }
            }
        }
    )*};
}

top_level_error! {
    AddRaftVoterRequest => AddRaftVoterResponse, error_message;
    CreateDelegationTokenRequest => CreateDelegationTokenResponse;
    DescribeQuorumRequest => DescribeQuorumResponse, error_message;
    ExpireDelegationTokenRequest => ExpireDelegationTokenResponse;
    ListPartitionReassignmentsRequest => ListPartitionReassignmentsResponse, error_message;
    RemoveRaftVoterRequest => RemoveRaftVoterResponse, error_message;
    RenewDelegationTokenRequest => RenewDelegationTokenResponse;
    UnregisterBrokerRequest => UnregisterBrokerResponse, error_message;
    UnregisterControllerRequest => UnregisterControllerResponse, error_message;
    UpdateFeaturesRequest => UpdateFeaturesResponse, error_message;
}

impl ForwardedRequest for CreateTopicsRequest {
    type Response = CreateTopicsResponse;

    fn into_error_response(self, error_code: i16, message: Option<Str>) -> Self::Response {
        let topics =
            self.topics.into_iter().map(|topic| create_topics_response::CreatableTopicResult {
                name: topic.name,
                error_code,
                error_message: message.clone(),
                ..Default::default()
            });
        CreateTopicsResponse { topics: topics.collect(), ..Default::default() }
    }
}

impl ForwardedRequest for DeleteTopicsRequest {
    type Response = DeleteTopicsResponse;

    fn into_error_response(self, error_code: i16, message: Option<Str>) -> Self::Response {
        let by_name = self.topic_names.into_iter().map(|name| (Some(name), Default::default()));
        let topics = by_name.chain(self.topics.into_iter().map(|it| (it.name, it.topic_id)));
        let responses =
            topics.map(|(name, topic_id)| delete_topics_response::DeletableTopicResult {
                name,
                topic_id,
                error_code,
                error_message: message.clone(),
            });
        DeleteTopicsResponse { responses: responses.collect(), ..Default::default() }
    }
}

impl ForwardedRequest for CreatePartitionsRequest {
    type Response = CreatePartitionsResponse;

    fn into_error_response(self, error_code: i16, message: Option<Str>) -> Self::Response {
        use create_partitions_response::CreatePartitionsTopicResult as TopicResult;
        let result = |name| TopicResult { name, error_code, error_message: message.clone() };
        let results = self.topics.into_iter().map(|topic| result(topic.name)).collect();
        CreatePartitionsResponse { results, ..Default::default() }
    }
}

impl ForwardedRequest for AlterPartitionReassignmentsRequest {
    type Response = AlterPartitionReassignmentsResponse;

    // The Java client applies the top-level error only to the partitions that the response lists.
    fn into_error_response(self, error_code: i16, error_message: Option<Str>) -> Self::Response {
        use alter_partition_reassignments_response::{
            ReassignablePartitionResponse, ReassignableTopicResponse,
        };
        let result = |partition_index| ReassignablePartitionResponse {
            partition_index,
            error_code,
            error_message: error_message.clone(),
        };
        let responses = self.topics.into_iter().map(|topic| ReassignableTopicResponse {
            name: topic.name,
            partitions: topic.partitions.iter().map(|it| result(it.partition_index)).collect(),
        });
        let responses = responses.collect();
        Self::Response { error_code, error_message, responses, ..Default::default() }
    }
}

impl ForwardedRequest for CreateAclsRequest {
    type Response = CreateAclsResponse;

    fn into_error_response(self, error_code: i16, error_message: Option<Str>) -> Self::Response {
        let result = create_acls_response::AclCreationResult { error_code, error_message };
        CreateAclsResponse { results: vec![result; self.creations.len()], ..Default::default() }
    }
}

impl ForwardedRequest for DeleteAclsRequest {
    type Response = DeleteAclsResponse;

    fn into_error_response(self, error_code: i16, error_message: Option<Str>) -> Self::Response {
        use delete_acls_response::DeleteAclsFilterResult as FilterResult;
        let result = FilterResult { error_code, error_message, matching_acls: Vec::new() };
        DeleteAclsResponse {
            filter_results: vec![result; self.filters.len()],
            ..Default::default()
        }
    }
}

impl ForwardedRequest for ElectLeadersRequest {
    type Response = ElectLeadersResponse;

    fn fit_to_version(response: &mut Self::Response, version: i16) -> bool {
        if version == 0 {
            response.error_code = 0;
        }
        version > 0 || !response.replica_election_results.is_empty()
    }

    fn into_error_response(self, error_code: i16, message: Option<Str>) -> Self::Response {
        use elect_leaders_response::{PartitionResult, ReplicaElectionResult};
        let result = |partition_id| PartitionResult {
            partition_id,
            error_code,
            error_message: message.clone(),
        };
        let topics = self.topic_partitions.into_iter().flatten().map(|it| ReplicaElectionResult {
            topic: it.topic,
            partition_result: it.partitions.into_iter().map(result).collect(),
        });
        ElectLeadersResponse {
            error_code,
            replica_election_results: topics.collect(),
            ..Default::default()
        }
    }
}

impl ForwardedRequest for AlterClientQuotasRequest {
    type Response = AlterClientQuotasResponse;

    fn into_error_response(self, error_code: i16, message: Option<Str>) -> Self::Response {
        use alter_client_quotas_response::{EntityData, EntryData};
        let entries = self.entries.into_iter().map(|entry| {
            let entity = entry.entity.into_iter();
            let entity = entity
                .map(|it| EntityData { entity_type: it.entity_type, entity_name: it.entity_name });
            EntryData { error_code, error_message: message.clone(), entity: entity.collect() }
        });
        AlterClientQuotasResponse { entries: entries.collect(), ..Default::default() }
    }
}

impl ForwardedRequest for AlterUserScramCredentialsRequest {
    type Response = AlterUserScramCredentialsResponse;

    fn into_error_response(self, error_code: i16, message: Option<Str>) -> Self::Response {
        use alter_user_scram_credentials_response::AlterUserScramCredentialsResult as UserResult;
        let deleted = self.deletions.into_iter().map(|it| it.name);
        let mut users =
            Vec::from_iter(deleted.chain(self.upsertions.into_iter().map(|it| it.name)));
        users.sort_by(|one, other| one.as_str().cmp(other.as_str()));
        users.dedup();
        let result = |user| UserResult { user, error_code, error_message: message.clone() };
        let results = users.into_iter().map(result).collect();
        AlterUserScramCredentialsResponse { results, ..Default::default() }
    }
}

#[cfg(test)]
mod tests {
    use ottla_codec::encode_to_bytes;

    use super::*;

    fn check<Q: ForwardedRequest + Clone>(request: &Q) {
        for version in Q::VERSIONS.0..=Q::VERSIONS.1 {
            let encode = |code| {
                let mut response = request.clone().into_error_response(code, Some("text".into()));
                assert!(Q::fit_to_version(&mut response, version));
                let encoded = encode_to_bytes(&response, version);
                encoded.unwrap_or_else(|error| panic!("{} v{version}: {error}", Q::NAME))
            };
            assert_ne!(encode(7), encode(8), "{} v{version} has no error code", Q::NAME);
        }
    }

    fn one<T: Default>() -> Vec<T> {
        vec![T::default()]
    }

    #[test]
    fn reassignment_error_lists_every_partition() {
        use alter_partition_reassignments_request::ReassignableTopic;
        let topics = vec![ReassignableTopic { partitions: one(), ..Default::default() }; 2];
        let request = AlterPartitionReassignmentsRequest { topics, ..Default::default() };
        let topics = request.into_error_response(7, None).responses;
        let partitions = topics.iter().flat_map(|topic| &topic.partitions);
        assert_eq!(Vec::from_iter(partitions.map(|it| it.error_code)), [7, 7]);
    }

    #[test]
    fn election_of_all_partitions_has_no_error_field_in_version_0() {
        let request = ElectLeadersRequest { topic_partitions: None, ..Default::default() };
        let mut response = request.into_error_response(7, None);
        assert!(ElectLeadersRequest::fit_to_version(&mut response, 1));
        assert!(!ElectLeadersRequest::fit_to_version(&mut response, 0));
    }

    #[test]
    fn every_version_can_encode_the_error() {
        check(&AddRaftVoterRequest::default());
        check(&AlterPartitionReassignmentsRequest::default());
        check(&CreateDelegationTokenRequest::default());
        check(&DescribeQuorumRequest::default());
        check(&ExpireDelegationTokenRequest::default());
        check(&ListPartitionReassignmentsRequest::default());
        check(&RemoveRaftVoterRequest::default());
        check(&RenewDelegationTokenRequest::default());
        check(&UnregisterBrokerRequest::default());
        check(&UnregisterControllerRequest::default());
        check(&UpdateFeaturesRequest::default());
        check(&CreateTopicsRequest { topics: one(), ..Default::default() });
        check(&DeleteTopicsRequest { topic_names: one(), ..Default::default() });
        check(&CreatePartitionsRequest { topics: one(), ..Default::default() });
        check(&CreateAclsRequest { creations: one() });
        check(&DeleteAclsRequest { filters: one() });
        check(&AlterClientQuotasRequest { entries: one(), ..Default::default() });
        check(&AlterUserScramCredentialsRequest { deletions: one(), upsertions: one() });
        check(&AlterConfigsRequest { resources: one(), ..Default::default() });
        check(&IncrementalAlterConfigsRequest { resources: one(), ..Default::default() });
        let topic =
            elect_leaders_request::TopicPartitions { partitions: one(), ..Default::default() };
        check(&ElectLeadersRequest { topic_partitions: Some(vec![topic]), ..Default::default() });
    }
}
