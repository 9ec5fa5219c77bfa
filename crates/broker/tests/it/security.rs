//! An in-process node with an authorizer: the errors that unauthorized clients get on each listener, and the lifecycle
//! of ACLs, SCRAM credentials and delegation tokens.

use std::collections::BTreeMap;
use std::time::Duration;

use base64::Engine as _;
use ottla_broker::{Node, StartOptions};
use ottla_client::{
    Admin, Client, ClientError, ClientOptions, Connection, ConnectionOptions, HostPort, Request,
    ScramAlteration, ScramMechanism, Security,
};
use ottla_codec::Str;
use ottla_config::{Input, NoLookup, load};
use ottla_protocol::create_acls_request::AclCreation;
use ottla_protocol::create_delegation_token_request::CreatableRenewers;
use ottla_protocol::create_partitions_request::CreatePartitionsTopic;
use ottla_protocol::create_topics_request::CreatableTopic;
use ottla_protocol::delete_acls_request::DeleteAclsFilter;
use ottla_protocol::delete_topics_request::DeleteTopicState;
use ottla_protocol::incremental_alter_configs_request::{AlterConfigsResource, AlterableConfig};
use ottla_protocol::*;
use ottla_testkit::{TempDir, free_port};
use ottla_types::{ErrorCode, Uuid};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The node authenticates as `root` on its controller listener, and is anonymous on its broker listener.
const PLAIN_JAAS_CONFIG: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required \
    username=\"root\" password=\"r\" user_root=\"r\" user_ada=\"a\";";

struct TestBroker {
    node: Node,
    /// Port of the controller listener, where clients authenticate with PLAIN.
    controller_port: u16,
    _dir: TempDir,
}

impl TestBroker {
    async fn start() -> Self {
        let dir = TempDir::new("security").unwrap();
        let data = dir.path().join("data");
        std::fs::create_dir_all(&data).unwrap();
        let controller_port = free_port().unwrap();
        let listeners = format!(
            "PLAINTEXT://127.0.0.1:0,SAFE://127.0.0.1:0,CONTROLLER://127.0.0.1:{controller_port}"
        );
        let protocols = "PLAINTEXT:PLAINTEXT,SAFE:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT";
        let overrides = [
            ("listeners", listeners.as_str()),
            ("listener.security.protocol.map", protocols),
            ("inter.broker.listener.name", "PLAINTEXT"),
            ("log.dirs", data.to_str().unwrap()),
            ("listener.name.safe.sasl.enabled.mechanisms", "SCRAM-SHA-256"),
            ("listener.name.controller.sasl.enabled.mechanisms", "PLAIN"),
            ("listener.name.controller.plain.sasl.jaas.config", PLAIN_JAAS_CONFIG),
            ("sasl.mechanism.controller.protocol", "PLAIN"),
            ("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer"),
            ("super.users", "User:root;User:ANONYMOUS"),
            ("delegation.token.secret.key", "secret"),
        ];
        let overrides = overrides.map(|(name, value)| (name.into(), value.into())).into();
        let loaded = load(&Input { overrides, ..Input::default() }, &NoLookup).unwrap();
        let mut options = StartOptions::new(loaded);
        options.format = true;
        let node = Node::start(options).await.unwrap();
        tokio::time::timeout(TIMEOUT, node.ready()).await.unwrap();
        Self { node, controller_port, _dir: dir }
    }

    /// A super user's connection.
    async fn connect_as_super_user(&self) -> Connection {
        connect(self.node.bootstrap_addresses()[0].port(), &[]).await.unwrap()
    }

    /// Connects to the client listener with SCRAM.
    async fn connect_with_scram(
        &self,
        user: &str,
        password: &str,
        extra_options: &str,
    ) -> Result<Connection, ClientError> {
        let jaas = format!(
            "org.apache.kafka.common.security.scram.ScramLoginModule required \
             username=\"{user}\" password=\"{password}\" {extra_options};"
        );
        let port = self.node.bootstrap_addresses()[1].port();
        connect(port, &[("sasl.mechanism", "SCRAM-SHA-256"), ("sasl.jaas.config", &jaas)]).await
    }

    /// Creates a SCRAM credential for `ada`.
    async fn create_test_scram_user(&self) {
        let port = self.node.bootstrap_addresses()[0].port();
        let options = ClientOptions::new(vec![HostPort::new("127.0.0.1".to_owned(), port)]);
        let password = ScramAlteration::Set {
            mechanism: ScramMechanism::Sha256,
            iterations: 4096,
            salt: b"salt",
            password: b"pencil",
        };
        let admin = Admin::new(Client::new(options));
        admin.alter_scram_credentials("ada", &[password]).await.unwrap();
        let described = admin.describe_scram_credentials(&["ada"]).await.unwrap();
        assert_eq!(described[0].1.as_ref().unwrap()[0].iterations, 4096);
        let deletion = [ScramAlteration::Delete(ScramMechanism::Sha512)];
        let error = admin.alter_scram_credentials("ada", &deletion).await.unwrap_err();
        assert!(error.to_string().contains("credential that does not exist"), "{error}");
    }
}

async fn connect(port: u16, sasl_settings: &[(&str, &str)]) -> Result<Connection, ClientError> {
    let mut options = ConnectionOptions::default();
    if !sasl_settings.is_empty() {
        let settings = sasl_settings.iter().chain(&[("security.protocol", "SASL_PLAINTEXT")]);
        let settings: BTreeMap<String, String> =
            settings.map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect();
        Security::from_properties(&settings).unwrap().apply(&mut options);
    }
    Connection::open(HostPort::new("127.0.0.1".to_owned(), port), &options).await
}

fn to_error_code(code: i16) -> ErrorCode {
    ErrorCode::from_code(code).unwrap()
}

/// An ACL that allows `ada` an operation on topics with this prefix.
fn allow_acl(operation: i8, prefix: &str) -> AclCreation {
    AclCreation {
        resource_type: 2,
        resource_name: Str::from(prefix),
        resource_pattern_type: 4,
        principal: Str::from("User:ada"),
        host: Str::from("*"),
        operation,
        permission_type: 3,
    }
}

async fn create_acls(client: &Connection, creations: Vec<AclCreation>) -> Vec<ErrorCode> {
    let response = client.send(&CreateAclsRequest { creations }).await.unwrap();
    response.results.iter().map(|result| to_error_code(result.error_code)).collect()
}

/// Creates topics, and returns each topic's name, error code and config error code.
async fn create_topics(client: &Connection, names: &[&str]) -> Vec<(String, ErrorCode, ErrorCode)> {
    let topics = names.iter().map(|name| CreatableTopic {
        name: Str::from(*name),
        num_partitions: 1,
        replication_factor: 1,
        ..Default::default()
    });
    let (topics, timeout_ms) = (topics.collect(), 30_000);
    let request = CreateTopicsRequest { topics, timeout_ms, ..Default::default() };
    let response = client.send(&request).await.unwrap();
    let results = response.topics.iter().map(|topic| {
        let codes = (to_error_code(topic.error_code), to_error_code(topic.topic_config_error_code));
        (topic.name.to_string(), codes.0, codes.1)
    });
    results.collect()
}

async fn delete_topics(client: &Connection, topics: Vec<DeleteTopicState>) -> Vec<String> {
    let request = DeleteTopicsRequest { topics, timeout_ms: 30_000, ..Default::default() };
    let response = client.send(&request).await.unwrap();
    let results = response.responses.iter().map(|topic| {
        format!("{} {:?}", topic.name.as_deref().unwrap_or("-"), to_error_code(topic.error_code))
    });
    results.collect()
}

#[tokio::test]
async fn acls_control_topic_and_acl_changes() {
    use ErrorCode::{ClusterAuthorizationFailed, InvalidRequest, None, TopicAuthorizationFailed};
    let broker = TestBroker::start().await;
    broker.create_test_scram_user().await;
    let (root, ada) = (
        broker.connect_as_super_user().await,
        broker.connect_with_scram("ada", "pencil", "").await.unwrap(),
    );
    let denied = |name: &str| (name.to_owned(), TopicAuthorizationFailed, None);
    assert_eq!(create_topics(&ada, &["a-1", "b-1"]).await, [denied("a-1"), denied("b-1")]);
    assert_eq!(create_acls(&ada, vec![allow_acl(5, "a-")]).await, [ClusterAuthorizationFailed]);
    let cluster = AclCreation { resource_type: 4, ..allow_acl(5, "other") };
    let creations = vec![cluster, allow_acl(5, "a-"), allow_acl(1, "a-")];
    assert_eq!(create_acls(&root, creations).await, [InvalidRequest, None, InvalidRequest]);
    // Ada may create the topic, but not describe its configs.
    let created = ("a-1".to_owned(), None, TopicAuthorizationFailed);
    assert_eq!(create_topics(&ada, &["b-1", "a-1"]).await, [created, denied("b-1")]);

    // Ada cannot distinguish a topic that she may not describe from one that does not exist.
    create_topics(&root, &["b-1"]).await;
    let name = |name: &str| DeleteTopicState { name: Some(Str::from(name)), ..Default::default() };
    let id = DeleteTopicState { name: Option::None, topic_id: Uuid::from_parts(7, 7) };
    assert_eq!(
        delete_topics(&ada, vec![name("a-1"), name("b-1"), name("b-2"), id.clone()]).await,
        [
            "a-1 TopicAuthorizationFailed",
            "b-1 TopicAuthorizationFailed",
            "b-2 TopicAuthorizationFailed",
            "- UnknownTopicId"
        ]
    );
    assert_eq!(
        create_acls(&root, vec![allow_acl(6, "a-"), allow_acl(8, "b-")]).await,
        [None, None]
    );
    assert_eq!(
        delete_topics(&ada, vec![name("a-1"), name("b-1"), name("b-2"), id]).await,
        [
            "a-1 None",
            "b-1 TopicAuthorizationFailed",
            "b-2 UnknownTopicOrPartition",
            "- UnknownTopicId"
        ]
    );

    let filter = DescribeAclsRequest {
        resource_type_filter: 1,
        resource_name_filter: Some(Str::from("a-1")),
        pattern_type_filter: 2,
        operation: 1,
        permission_type: 1,
        principal_filter: Option::None,
        host_filter: Option::None,
    };
    assert_eq!(
        to_error_code(ada.send(&filter).await.unwrap().error_code),
        ClusterAuthorizationFailed
    );
    let found = root.send(&filter).await.unwrap();
    assert_eq!(found.error_code, 0);
    let operations: Vec<i8> = found.resources[0].acls.iter().map(|acl| acl.operation).collect();
    assert_eq!((found.resources.len(), operations), (1, vec![5, 6]));
    let filter = DeleteAclsFilter {
        resource_type_filter: 2,
        pattern_type_filter: 1,
        operation: 5,
        permission_type: 1,
        resource_name_filter: Option::None,
        principal_filter: Option::None,
        host_filter: Option::None,
    };
    let request = DeleteAclsRequest { filters: vec![filter] };
    let denied_response = ada.send(&request).await.unwrap();
    assert_eq!(
        to_error_code(denied_response.filter_results[0].error_code),
        ClusterAuthorizationFailed
    );
    let deleted = root.send(&request).await.unwrap();
    assert_eq!(deleted.filter_results[0].matching_acls.len(), 1);
    assert_eq!(create_topics(&ada, &["a-2"]).await, [denied("a-2")]);
    broker.node.shutdown(TIMEOUT).await;
}

#[tokio::test]
async fn delegation_token_is_issued_to_its_requester_until_expired() {
    let broker = TestBroker::start().await;
    broker.create_test_scram_user().await;
    let ada = broker.connect_with_scram("ada", "pencil", "").await.unwrap();
    let renewer = |kind: &str| CreatableRenewers {
        principal_type: Str::from(kind),
        principal_name: Str::from("bob"),
    };
    let request = |kind: &str, owner: Option<&str>| CreateDelegationTokenRequest {
        owner_principal_type: owner.map(|_| Str::from("User")),
        owner_principal_name: owner.map(Str::from),
        renewers: vec![renewer(kind)],
        max_lifetime_ms: -1,
    };
    let failed = ada.send(&request("Group", None)).await.unwrap();
    assert_eq!(to_error_code(failed.error_code), ErrorCode::InvalidPrincipalType);
    let failed = ada.send(&request("User", Some("bob"))).await.unwrap();
    assert_eq!(to_error_code(failed.error_code), ErrorCode::DelegationTokenAuthorizationFailed);
    let created = ada.send(&request("User", None)).await.unwrap();
    assert_eq!((created.error_code, created.principal_name.as_str()), (0, "ada"));
    assert_eq!(created.token_requester_principal_name, "ada");
    let root = broker.connect_as_super_user().await;
    let failed = root.send(&request("User", None)).await.unwrap();
    assert_eq!(to_error_code(failed.error_code), ErrorCode::DelegationTokenRequestNotAllowed);

    let described = ada.send(&DescribeDelegationTokenRequest { owners: None }).await.unwrap();
    assert_eq!(described.tokens.len(), 1);
    assert_eq!(described.tokens[0].hmac, created.hmac);
    assert_eq!(described.tokens[0].renewers[0].principal_name, "bob");
    let no_owners = DescribeDelegationTokenRequest { owners: Some(Vec::new()) };
    assert!(ada.send(&no_owners).await.unwrap().tokens.is_empty());

    let password = base64::engine::general_purpose::STANDARD.encode(&created.hmac);
    let by_token = broker
        .connect_with_scram(&created.token_id, &password, "tokenauth=\"true\"")
        .await
        .unwrap();
    let failed = by_token.send(&request("User", None)).await.unwrap();
    assert_eq!(to_error_code(failed.error_code), ErrorCode::DelegationTokenRequestNotAllowed);

    let hmac = created.hmac.clone();
    let renew = RenewDelegationTokenRequest { hmac: hmac.clone(), renew_period_ms: 60_000 };
    let renewed = ada.send(&renew).await.unwrap();
    assert_eq!(renewed.error_code, 0);
    assert!(renewed.expiry_timestamp_ms < created.expiry_timestamp_ms);
    let expire = ExpireDelegationTokenRequest { hmac, expiry_time_period_ms: -1 };
    assert_eq!(ada.send(&expire).await.unwrap().error_code, 0);
    let deletion = ada.send(&expire).await.unwrap();
    assert_eq!(to_error_code(deletion.error_code), ErrorCode::DelegationTokenNotFound);
    assert_eq!(deletion.expiry_timestamp_ms, -1);
    assert!(
        broker
            .connect_with_scram(&created.token_id, &password, "tokenauth=\"true\"")
            .await
            .is_err()
    );
    broker.node.shutdown(TIMEOUT).await;
}

/// Sends a request and asserts that it fails with CLUSTER_AUTHORIZATION_FAILED.
async fn assert_cluster_denied<Q: Request>(
    client: &Connection,
    request: Q,
    code: impl Fn(Q::Response) -> i16,
) {
    let code = to_error_code(code(client.send(&request).await.unwrap()));
    assert_eq!(code, ErrorCode::ClusterAuthorizationFailed, "{}", Q::API);
}

/// The controller trusts requests from brokers, so it must deny every request from an unauthorized client.
#[tokio::test]
async fn controller_denies_every_request_from_an_unauthorized_client() {
    let broker = TestBroker::start().await;
    let jaas = "org.apache.kafka.common.security.plain.PlainLoginModule required \
                username=\"ada\" password=\"a\";";
    let sasl_settings = [("sasl.mechanism", "PLAIN"), ("sasl.jaas.config", jaas)];
    let ada = connect(broker.controller_port, &sasl_settings).await.unwrap();
    assert_cluster_denied(&ada, FetchRequest::default(), |r| r.error_code).await;
    assert_cluster_denied(&ada, FetchSnapshotRequest::default(), |r| r.error_code).await;
    assert_cluster_denied(&ada, EnvelopeRequest::default(), |r| r.error_code).await;
    assert_cluster_denied(&ada, BrokerRegistrationRequest::default(), |r| r.error_code).await;
    assert_cluster_denied(&ada, BrokerHeartbeatRequest::default(), |r| r.error_code).await;
    assert_cluster_denied(&ada, ControllerRegistrationRequest::default(), |r| r.error_code).await;
    assert_cluster_denied(&ada, UnregisterBrokerRequest::default(), |r| r.error_code).await;
    assert_cluster_denied(&ada, AllocateProducerIdsRequest::default(), |r| r.error_code).await;
    assert_cluster_denied(&ada, AssignReplicasToDirsRequest::default(), |r| r.error_code).await;
    assert_cluster_denied(&ada, AlterPartitionRequest::default(), |r| r.error_code).await;
    assert_cluster_denied(&ada, ElectLeadersRequest::default(), |r| r.error_code).await;
    assert_cluster_denied(&ada, AlterPartitionReassignmentsRequest::default(), |r| r.error_code)
        .await;
    assert_cluster_denied(&ada, ListPartitionReassignmentsRequest::default(), |r| r.error_code)
        .await;
    assert_cluster_denied(&ada, UpdateFeaturesRequest::default(), |r| r.error_code).await;
    assert_cluster_denied(&ada, DescribeQuorumRequest::default(), |r| r.error_code).await;
    assert_cluster_denied(&ada, AddRaftVoterRequest::default(), |r| r.error_code).await;
    assert_cluster_denied(&ada, RemoveRaftVoterRequest::default(), |r| r.error_code).await;
    assert_cluster_denied(&ada, UpdateRaftVoterRequest::default(), |r| r.error_code).await;
    let controllers = DescribeClusterRequest { endpoint_type: 2, ..Default::default() };
    assert_cluster_denied(&ada, controllers, |r| r.error_code).await;
    let every_acl = DescribeAclsRequest {
        resource_type_filter: 1,
        pattern_type_filter: 1,
        operation: 1,
        permission_type: 1,
        ..Default::default()
    };
    assert_cluster_denied(&ada, every_acl, |r| r.error_code).await;
    let acls = CreateAclsRequest { creations: vec![allow_acl(5, "a")] };
    assert_cluster_denied(&ada, acls, |r| r.results[0].error_code).await;
    let quotas = AlterClientQuotasRequest {
        entries: vec![alter_client_quotas_request::EntryData::default()],
        ..Default::default()
    };
    assert_cluster_denied(&ada, quotas, |r| r.entries[0].error_code).await;
    let scram = AlterUserScramCredentialsRequest {
        deletions: vec![alter_user_scram_credentials_request::ScramCredentialDeletion::default()],
        ..Default::default()
    };
    assert_cluster_denied(&ada, scram, |r| r.results[0].error_code).await;
    for (kind, expected) in [
        (2, ErrorCode::TopicAuthorizationFailed),
        (4, ErrorCode::ClusterAuthorizationFailed),
        (8, ErrorCode::ClusterAuthorizationFailed),
        (16, ErrorCode::ClusterAuthorizationFailed),
        (32, ErrorCode::GroupAuthorizationFailed),
    ] {
        let configs = vec![AlterableConfig::default()];
        let resource_name = Str::from("1");
        let resource = AlterConfigsResource { resource_type: kind, resource_name, configs };
        let request =
            IncrementalAlterConfigsRequest { resources: vec![resource], validate_only: false };
        let response = ada.send(&request).await.unwrap();
        assert_eq!(to_error_code(response.responses[0].error_code), expected, "{kind}");
    }
    let topic = CreatePartitionsTopic { name: Str::from("a"), count: 2, ..Default::default() };
    let request = CreatePartitionsRequest { topics: vec![topic], ..Default::default() };
    let response = ada.send(&request).await.unwrap();
    assert_eq!(to_error_code(response.results[0].error_code), ErrorCode::TopicAuthorizationFailed);
    broker.node.shutdown(TIMEOUT).await;
}
