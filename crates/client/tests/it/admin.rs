//! Tests of admin calls with lost responses and transient errors.

use std::collections::BTreeSet;

use bytes::Bytes;
use ottla_client::{Admin, NewTopic};
use ottla_codec::Str;
use ottla_protocol::*;
use ottla_types::ErrorCode;

use super::{decode, default_response, encode, mock_broker_with_port};

fn topic(name: &str) -> NewTopic {
    NewTopic { name: name.to_owned(), partitions: Some(1), ..NewTopic::default() }
}

/// The topics of a mock cluster, and the number of create and delete requests.
struct MockTopics {
    existing: BTreeSet<String>,
    creations: u32,
    deletions: u32,
}

impl MockTopics {
    fn describe(&self, version: i16, request: MetadataRequest) -> Option<Bytes> {
        let described = request.topics.unwrap_or_default().into_iter().map(|topic| {
            let exists = self.existing.contains(topic.name.as_deref().unwrap());
            let unknown = ErrorCode::UnknownTopicOrPartition.code();
            metadata_response::MetadataResponseTopic {
                error_code: if exists { 0 } else { unknown },
                name: topic.name,
                partitions: vec![Default::default(); usize::from(exists)],
                ..Default::default()
            }
        });
        let topics = described.collect();
        encode(&MetadataResponse { topics, ..Default::default() }, version)
    }

    /// Handles CreateTopics. The first request gets NOT_CONTROLLER; the second is applied, but its response is lost.
    fn create(&mut self, version: i16, request: &CreateTopicsRequest) -> Option<Bytes> {
        self.creations += 1;
        let code = |name: &Str| match self.creations {
            1 => ErrorCode::NotController.code(),
            _ if self.existing.contains(&**name) => ErrorCode::TopicAlreadyExists.code(),
            _ => 0,
        };
        let result = |topic: &create_topics_request::CreatableTopic| {
            create_topics_response::CreatableTopicResult {
                name: topic.name.clone(),
                error_code: code(&topic.name),
                ..Default::default()
            }
        };
        let topics: Vec<_> = request.topics.iter().map(result).collect();
        let created = topics.iter().filter(|topic| topic.error_code == 0);
        self.existing.extend(created.map(|topic| topic.name.as_str().to_owned()));
        let response = CreateTopicsResponse { topics, ..Default::default() };
        if self.creations == 2 { None } else { encode(&response, version) }
    }

    /// Handles DeleteTopics. The first request is applied, but its response is lost.
    fn delete(&mut self, version: i16, request: &DeleteTopicsRequest) -> Option<Bytes> {
        self.deletions += 1;
        let unknown = ErrorCode::UnknownTopicOrPartition.code();
        let responses =
            request.topic_names.iter().map(|name| delete_topics_response::DeletableTopicResult {
                name: Some(name.clone()),
                error_code: if self.existing.remove(&**name) { 0 } else { unknown },
                ..Default::default()
            });
        let response =
            DeleteTopicsResponse { responses: responses.collect(), ..Default::default() };
        if self.deletions == 1 { None } else { encode(&response, version) }
    }
}

#[tokio::test]
async fn retried_create_and_delete_succeed_after_a_lost_response() {
    let mut topics =
        MockTopics { existing: BTreeSet::from(["old".to_owned()]), creations: 0, deletions: 0 };
    let broker = mock_broker_with_port(|port| {
        move |api, version, body: Bytes| match api {
            ApiKey::Metadata => topics.describe(version, decode(version, body)),
            ApiKey::CreateTopics => topics.create(version, &decode(version, body)),
            ApiKey::DeleteTopics => topics.delete(version, &decode(version, body)),
            _ => default_response(port, 1, api, version, body),
        }
    });
    let admin = Admin::new(broker.client());
    let codes = async |names: &[&str]| {
        let topics: Vec<_> = names.iter().map(|name| topic(name)).collect();
        let created = admin.create_topics(&topics, false).await.unwrap();
        created.into_iter().map(|it| it.err().map(|error| error.code)).collect::<Vec<_>>()
    };
    let exists = Some(ErrorCode::TopicAlreadyExists);
    // Both topics exist in the end, but this call created only one of them.
    assert_eq!(codes(&["new", "old"]).await, [None, exists]);
    assert_eq!(broker.count(ApiKey::CreateTopics), 3);
    assert_eq!(codes(&["new"]).await, [exists]);

    assert!(admin.delete_topics(&["new"]).await.unwrap()[0].is_ok());
    let rejected = admin.delete_topics(&["new"]).await.unwrap()[0].clone().unwrap_err();
    assert_eq!(rejected.code, ErrorCode::UnknownTopicOrPartition);
}
