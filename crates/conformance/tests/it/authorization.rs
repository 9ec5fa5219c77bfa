//! Sends every API from six kinds of client to Apache Kafka 4.4.0 and to Ottla, with the same ACLs.
//!
//! `table` lists the requests and the permissions that they need, and `outcome` defines what is compared.

mod outcome;
mod persistence;
mod table;

use anyhow::{Context, Result, ensure};
use ottla_conformance::ensure_java;
use ottla_conformance::script::{Endpoint, ScriptRunner};
use ottla_protocol::ApiKey;
use ottla_testkit::{Node, NodeKind, NodeOptions};
use serde_json::{Value as Json, json};

use table::Request;

/// The clients, in order: an unauthenticated client, a user without ACLs, a user with the ACLs that the request needs,
/// a user with both allow and deny ACLs for the same permissions, a super user, and a broker on the inter-broker
/// listener. Each request has its own `may` and `denied` users, such as `may7`.
const CLIENTS: [&str; 6] = ["anonymous", "stranger", "may", "denied", "root", "broker"];
const ALLOWED: usize = 2;
const DENIED: usize = 3;

const PASSWORD: &str = "hush";
const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";

/// One request of the table. `number` is the suffix of its `may` and `denied` users.
struct RequestRow {
    number: usize,
    api: ApiKey,
    request: Request,
}

/// The outcome of one request from one client.
struct OutcomeCell {
    name: String,
    outcome: String,
}

#[test]
fn authorization_matches_kafka_for_every_api() -> Result<()> {
    ensure_java!(kafka_4_4);
    let rows = rows();
    let (kafka, ottla) = std::thread::scope(|scope| {
        let kafka = scope.spawn(|| collect_outcomes(NodeKind::Kafka, &rows));
        let ottla = collect_outcomes(NodeKind::under_test(), &rows);
        (kafka.join(), ottla)
    });
    let kafka = kafka.ok().context("the Kafka thread panicked")??;
    let ottla = ottla?;
    let mut differences = Vec::new();
    for (kafka, ottla) in kafka.iter().zip(&ottla) {
        if kafka.outcome != ottla.outcome {
            differences.push(format!(
                "{}\n    Kafka {}\n    Ottla {}",
                kafka.name, kafka.outcome, ottla.outcome
            ));
        }
    }
    println!("{} outcomes compared", kafka.len());
    ensure!(
        differences.is_empty(),
        "{} differences:\n{}",
        differences.len(),
        differences.join("\n")
    );
    // The allowed and the denied client must get different outcomes, or the table lists the wrong permissions.
    let per_row = kafka.chunks(CLIENTS.len()).zip(&rows);
    let ineffective: Vec<_> = per_row
        .filter(|(cells, row)| {
            !row.request.permissions.is_empty() && cells[ALLOWED].outcome == cells[DENIED].outcome
        })
        .map(|(cells, _)| format!("{}: {}", cells[ALLOWED].name, cells[ALLOWED].outcome))
        .collect();
    ensure!(ineffective.is_empty(), "permissions that have no effect:\n{}", ineffective.join("\n"));
    Ok(())
}

fn rows() -> Vec<RequestRow> {
    let all = ApiKey::all().flat_map(|api| table::requests(api).iter().map(move |r| (api, *r)));
    all.enumerate().map(|(number, (api, request))| RequestRow { number, api, request }).collect()
}

/// Starts a node with the users and ACLs of all rows, and sends every request from every client.
fn collect_outcomes(kind: NodeKind, rows: &[RequestRow]) -> Result<Vec<OutcomeCell>> {
    let mut options = NodeOptions {
        properties: node_options(rows.len()).properties,
        ..NodeOptions::kafka_4_4()?
    };
    options.listeners = vec!["LOGIN", "BROKERS"];
    let node = Node::start(kind, options)?;
    let (users, brokers) = (node.listener("LOGIN")?, node.listener("BROKERS")?);
    let endpoint = |address: &str, user: &str| Endpoint {
        address: address.to_owned(),
        credentials: Some((user.to_owned(), PASSWORD.to_owned())),
    };
    let controller = node.controller_address().to_owned();
    let mut runner = ScriptRunner::connect_to_endpoints(
        &node,
        [endpoint(users, "root"), endpoint(&controller, "root")],
    )?;
    runner.run(&setup_script()).with_context(|| node.output_tail())?;
    runner.run(&format!("CreateAcls 3 {}", json!({"creations": acls(rows)})))?;
    // Wait until the last ACL is in effect on both the broker and the controller.
    runner.switch_client(endpoint(users, "ready"), false)?;
    runner.switch_client(endpoint(&controller, "ready"), true)?;
    let describe_acls = "DescribeAcls 3 {\"resourceTypeFilter\": 1, \"patternTypeFilter\": 1, \"resourceNameFilter\": null, \
               \"principalFilter\": null, \"hostFilter\": null, \"operation\": 1, \"permissionType\": 1}";
    runner.run(&format!(
        "{describe_acls}\n  until errorCode = 0\n@{describe_acls}\n  until errorCode = 0"
    ))?;
    runner.switch_client(endpoint(users, "root"), false)?;
    runner.run(SHARE_GROUP).with_context(|| node.output_tail())?;
    let mut cells = Vec::new();
    for row in rows {
        for client in CLIENTS {
            let user = match client {
                "may" | "denied" => format!("{client}{}", row.number),
                _ => client.to_owned(),
            };
            let line = row.script_line(kind, client);
            let at_controller = line.starts_with('@');
            let address: &str = match client {
                _ if at_controller => &controller,
                "anonymous" => node.bootstrap(),
                "broker" => brokers,
                _ => users,
            };
            let mut endpoint = endpoint(address, &user);
            endpoint.credentials = endpoint.credentials.filter(|_| client != "anonymous");
            runner.switch_client(endpoint, at_controller)?;
            let response = runner.run(&line).with_context(|| format!("{client}: {line}"))?;
            let version = line.split(' ').take(2).collect::<Vec<_>>().join(" ");
            let grants: Vec<_> = row
                .request
                .permissions
                .iter()
                .map(|(operation, _, name)| format!("{operation:?} {name}"))
                .collect();
            let name = format!("{version} {client} ({})", grants.join(", "));
            cells.push(OutcomeCell { name, outcome: outcome::summarize_response(&response) });
        }
    }
    Ok(cells)
}

impl RequestRow {
    /// Returns the request as a script line.
    fn script_line(&self, kind: NodeKind, client: &str) -> String {
        let line = self.request.line.replace("{who}", client);
        // Kafka's controller advertises these APIs but has no handlers, so its broker's outcome is the reference.
        let uses_broker = kind == NodeKind::Kafka
            && client != "anonymous"
            && matches!(
                self.api,
                ApiKey::DescribeDelegationToken | ApiKey::DescribeUserScramCredentials
            );
        match line.strip_prefix('@') {
            Some(rest) if uses_broker => format!("{} {rest}", self.api),
            Some(rest) => format!("@{} {rest}", self.api),
            None => format!("{} {line}", self.api),
        }
    }
}

fn node_options(rows: usize) -> NodeOptions {
    let row_users = |row| [format!("may{row}"), format!("denied{row}")];
    let fixed_users = ["node", "root", "broker", "stranger", "ready"].map(str::to_owned);
    let users = fixed_users.into_iter().chain((0..rows).flat_map(row_users));
    let users: String = users.map(|user| format!(" user_{user}=\"{PASSWORD}\"")).collect();
    let jaas_config =
        |name: &str| format!("{PLAIN} username=\"{name}\" password=\"{PASSWORD}\"{users};");
    let map =
        "PLAINTEXT:PLAINTEXT,LOGIN:SASL_PLAINTEXT,BROKERS:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT";
    NodeOptions::default()
        .with_property("listener.security.protocol.map", map)
        .with_property("inter.broker.listener.name", "BROKERS")
        .with_property("sasl.enabled.mechanisms", "PLAIN")
        .with_property("sasl.mechanism.inter.broker.protocol", "PLAIN")
        .with_property("sasl.mechanism.controller.protocol", "PLAIN")
        .with_property("listener.name.login.plain.sasl.jaas.config", &jaas_config("broker"))
        .with_property("listener.name.brokers.plain.sasl.jaas.config", &jaas_config("broker"))
        .with_property("listener.name.controller.plain.sasl.jaas.config", &jaas_config("node"))
        .with_property(
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        )
        .with_property(
            "group.streams.topology.description.plugin.class",
            crate::kafka_4_4::TOPOLOGY_PLUGIN,
        )
        .with_property("super.users", "User:root;User:node")
        .with_property("delegation.token.secret.key", "secret")
        .with_property("transaction.state.log.num.partitions", "1")
        .with_property("offsets.topic.num.partitions", "1")
        .with_property("share.coordinator.state.topic.num.partitions", "1")
        .with_property("group.consumer.assignment.interval.ms", "0")
        .with_property("group.share.assignment.interval.ms", "0")
        // Members send only one heartbeat, so their sessions must outlast the test.
        .with_property("group.consumer.max.session.timeout.ms", "600000")
        .with_property("group.consumer.session.timeout.ms", "600000")
        .with_property("group.share.max.session.timeout.ms", "600000")
        .with_property("group.share.session.timeout.ms", "600000")
}

/// Returns the ACLs of all rows and of the broker. The last ACL is a sentinel for user `ready`: once it is in effect,
/// all earlier ACLs are too.
fn acls(rows: &[RequestRow]) -> Vec<Json> {
    let acl = |user: &str, (operation, kind, name): table::Permission, permission: i8| {
        json!({
            "resourceType": kind as i8, "resourceName": name, "resourcePatternType": 3,
            "principal": format!("User:{user}"), "host": "*", "operation": operation as i8,
            "permissionType": permission,
        })
    };
    let (allow, deny) = (3, 2);
    let mut all = Vec::new();
    for row in rows {
        for grant in row.request.permissions {
            for (client, permission) in [("may", allow), ("denied", allow), ("denied", deny)] {
                let mut acl = acl(&format!("{client}{}", row.number), *grant, permission);
                acl["resourceName"] = grant.2.replace("{who}", client).into();
                all.push(acl);
            }
        }
    }
    let cluster = |operation| (operation, table::ResourceKind::Cluster, "kafka-cluster");
    all.push(acl("broker", cluster(table::Operation::ClusterAction), allow));
    all.push(acl("ready", cluster(table::Operation::Describe), allow));
    all
}

/// Returns the script with which a super user creates the topics, groups, transactional ids and token for the table's
/// requests.
fn setup_script() -> String {
    let per_client = |kind: &str| CLIENTS.map(|client| format!("{kind}-{client}"));
    let shared = |names: [&str; 2]| names.map(str::to_owned);
    let named =
        [&shared(["t", "u"])[..], &per_client("c"), &per_client("d"), &per_client("e")].concat();
    let topics = [&named[..], &per_client("a"), &per_client("b"), &per_client("f")].concat();
    let topics: Vec<_> = topics
        .iter()
        .map(|name| json!({"name": name, "numPartitions": 1, "replicationFactor": 1}))
        .collect();
    let mut lines =
        vec![format!("CreateTopics 7 {}", json!({"topics": topics, "timeoutMs": 20000}))];
    for name in named {
        lines.push(format!(
            "Metadata 12 {{\"topics\": [{{\"name\": \"{name}\"}}], \"allowAutoTopicCreation\": false}}\n  \
             until topics[0].errorCode = 0\n  keep {name} = topics[0].topicId"
        ));
    }
    let [group, transaction] = [("g", 0), ("x", 1)].map(|(key, kind)| {
        format!(
            "FindCoordinator 3 {{\"key\": \"{key}\", \"keyType\": {kind}}}\n  until errorCode = 0"
        )
    });
    lines.extend([group, transaction]);
    for group in [&shared(["g", "h"])[..], &per_client("old"), &per_client("young")].concat() {
        let offset = json!({"partitionIndex": 0, "committedOffset": 1, "committedMetadata": ""});
        let topics = ["t", "u"].map(|name| json!({"name": name, "partitions": [offset]}));
        let commit = json!({"groupId": group, "generationIdOrMemberEpoch": -1, "memberId": "", "topics": topics});
        lines.push(format!(
            "OffsetCommit 9 {commit}\n  until topics[0].partitions[0].errorCode = 0"
        ));
    }
    for id in ["x", "y"] {
        let begin = json!({"transactionalId": id, "transactionTimeoutMs": 60000});
        lines.push(format!("InitProducerId 4 {begin}\n  until errorCode = 0"));
    }
    lines.join("\n") + "\n" + MEMBER_AND_TOKEN
}

/// Creates a share group and waits until its state is initialized, which requires the broker's ClusterAction ACL.
const SHARE_GROUP: &str = r#"
ShareGroupHeartbeat 1 {"groupId": "share", "memberId": "AAAAAAAAAAAAAAAAAAAACQ", "memberEpoch": 0, "subscribedTopicNames": ["t"]}
  until errorCode = 0
DescribeShareGroupOffsets 0 {"groups": [{"groupId": "share", "topics": null}]}
  until groups[0].topics[0].topicName = "t"
"#;

/// Creates a consumer group member with an assigned partition, and a token whose owner has no other token.
const MEMBER_AND_TOKEN: &str = r#"
ConsumerGroupHeartbeat 1 {"groupId": "new", "memberId": "AAAAAAAAAAAAAAAAAAAACQ", "memberEpoch": 0, "rebalanceTimeoutMs": 60000, "subscribedTopicNames": ["t"], "topicPartitions": []}
  until errorCode = 0
ConsumerGroupDescribe 1 {"groupIds": ["new"]}
  until groups[0].members[0].targetAssignment.topicPartitions[0].topicName = "t"
CreateDelegationToken 3 {"ownerPrincipalType": "User", "ownerPrincipalName": "keeper", "renewers": [], "maxLifetimeMs": 600000}
  until errorCode = 0
  keep token = tokenId
  keep hmac = hmac
"#;
