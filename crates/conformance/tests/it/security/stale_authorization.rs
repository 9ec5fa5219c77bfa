//! No request is authorized using stale ACLs or a stale identity.

use anyhow::{Context as _, Result, ensure};
use ottla_conformance::RawClient;
use ottla_protocol::{
    ApiKey, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
    SaslHandshakeResponse,
};
use ottla_testkit::{Node, NodeKind, NodeOptions, NodeSet, Role, wait_for, wait_until};

use super::*;

const DENIED: i64 = 29;

fn fetch_request(offset: i64, wait_ms: i32) -> String {
    let partition = json!({"partition": 0, "fetchOffset": offset, "partitionMaxBytes": 100_000});
    let topics = json!([{"topic": "t", "partitions": [partition]}]);
    format!(
        "Fetch 11 {}",
        json!({"maxWaitMs": wait_ms, "minBytes": 1, "maxBytes": 100_000, "topics": topics})
    )
}

fn fetch_error(runner: &mut ScriptRunner, offset: i64, wait_ms: i32) -> Result<i64> {
    let response = runner.run(&fetch_request(offset, wait_ms))?;
    response["responses"][0]["partitions"][0]["errorCode"]
        .as_i64()
        .context("the response has no error code")
}

fn produce(admin: &mut ScriptRunner) -> Result<()> {
    let request = r#"Produce 9 {"acks": -1, "timeoutMs": 20000, "topicData": [{"name": "t", "partitionData": [{"index": 0, "records": "batch:count=1"}]}]}
  until responses[0].partitionResponses[0].errorCode = 0"#;
    admin.run(request).map(drop)
}

/// Creates the topic on one broker, with one record.
fn create_topic(node: &Node, id: i32) -> Result<()> {
    let assignments = json!([{"partitionIndex": 0, "brokerIds": [id]}]);
    let topic = json!({"name": "t", "numPartitions": -1, "replicationFactor": -1, "assignments": assignments});
    let mut admin = connect_as_admin(node)?;
    admin.run(&format!("CreateTopics 7 {}", json!({"topics": [topic], "timeoutMs": 20_000})))?;
    produce(&mut admin)
}

/// Clients connect while the broker starts, and send Fetch as their first request.
#[test]
fn acls_changed_while_a_broker_was_down_apply_to_its_first_requests() -> Result<()> {
    for allows_everyone in ["false", "true"] {
        let options = options().with_property("allow.everyone.if.no.acl.found", allows_everyone);
        let first = Node::start(NodeKind::under_test(), options.clone())?;
        let mut second = Node::start_broker(
            NodeKind::under_test(),
            &first,
            options.with_property("node.id", "2"),
        )?;
        create_topic(&second, 2)?;
        let (mut admin, address) =
            (connect_as_admin(&first)?, second.listener("USERS")?.to_owned());
        create_acls(&mut admin, &[acl("eve", ALLOW, READ, (TOPIC, "t"))])?;
        wait_until("the ACL", TIMEOUT, || {
            let error = |name| fetch_error(&mut connect_as_user(&second, name).ok()?, 0, 0).ok();
            (error("eve"), error("ada")) == (Some(0), Some(DENIED))
        })?;
        second.stop()?;
        delete_acls_of(&mut admin, "eve")?;
        create_acls(&mut admin, &[acl("ada", ALLOW, READ, (TOPIC, "t"))])?;
        let errors = std::thread::scope(|scope| {
            let first_fetch = |name| {
                let connect = || connect_client(&first, &address, Some(name)).ok();
                fetch_error(&mut wait_for("a connection", TIMEOUT, connect)?, 0, 0)
            };
            let fetches = ["eve", "ada"].map(|name| scope.spawn(move || first_fetch(name)));
            second.restart()?;
            fetches
                .into_iter()
                .map(|it| it.join().ok().context("a fetching thread panicked")?)
                .collect::<Result<Vec<_>>>()
        })?;
        ensure!(errors[0] == DENIED && errors[1] != DENIED, "{allows_everyone}: {errors:?}");
    }
    Ok(())
}

#[test]
fn a_controller_without_acls_serves_only_super_users() -> Result<()> {
    let jaas = format!(
        "{PLAIN} username=node password={PASSWORD} user_node={PASSWORD} user_eve={PASSWORD};"
    );
    let options = NodeOptions { listeners: Vec::new(), ..options() }
        .with_property(
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
        )
        .with_property("listener.name.controller.plain.sasl.jaas.config", &jaas)
        .with_property("sasl.mechanism.controller.protocol", "PLAIN")
        .with_property("super.users", "User:node")
        .with_property("allow.everyone.if.no.acl.found", "true");
    let builder = NodeSet::builder(2, Role::Controller, &options);
    let mut nodes = builder.program(NodeKind::under_test(), None).format()?;
    let is_served = |node: &Node, name| -> Result<bool> {
        let request = r#"DescribeConfigs 4 {"resources": [{"resourceType": 4, "resourceName": "1", "configurationKeys": null}]}"#;
        let response = connect_client(node, node.controller_address(), Some(name))?.run(request)?;
        Ok(response["results"][0]["errorCode"] == 0)
    };
    nodes[0].start_as(NodeKind::under_test())?;
    ensure!(
        !is_served(&nodes[0], "eve")? && is_served(&nodes[0], "node")?,
        "only super users should be served without a quorum"
    );
    nodes[1].start_as(NodeKind::under_test())?;
    wait_until("the ACLs to be loaded", TIMEOUT, || is_served(&nodes[0], "eve").unwrap_or(false))?;
    // After a restart without a quorum, the controller must not trust the ACLs on its disk, which may be stale.
    nodes.iter_mut().try_for_each(Node::kill9)?;
    nodes[0].restart()?;
    ensure!(
        !is_served(&nodes[0], "eve")?,
        "a regular user was served after a restart without a quorum"
    );
    Ok(())
}

#[test]
fn ottla_denies_a_waiting_fetch_whose_acl_was_deleted() -> Result<()> {
    let node = Node::start(NodeKind::Ottla, options())?;
    create_topic(&node, 1)?;
    let mut admin = connect_as_admin(&node)?;
    create_acls(&mut admin, &[acl("eve", ALLOW, READ, (TOPIC, "t"))])?;
    let mut eve = connect_as_user(&node, "eve")?;
    wait_until("the ACL", TIMEOUT, || fetch_error(&mut eve, 0, 0).is_ok_and(|error| error == 0))?;
    let error = std::thread::scope(|scope| {
        // This fetch races with the ACL deletion. It must be denied whether it arrives before or after the deletion.
        let waiting = scope.spawn(|| fetch_error(&mut eve, 1, 20_000));
        delete_acls_of(&mut admin, "eve")?;
        let mut other = connect_as_user(&node, "eve")?;
        wait_until("the ACL deletion", TIMEOUT, || {
            fetch_error(&mut other, 0, 0).is_ok_and(|it| it == DENIED)
        })?;
        produce(&mut admin)?;
        waiting.join().ok().context("the fetching thread panicked")?
    })?;
    ensure!(error == DENIED, "{error}");
    Ok(())
}

#[test]
fn ottla_denies_a_waiting_share_fetch_whose_acl_was_deleted() -> Result<()> {
    let node = Node::start(NodeKind::Ottla, options())?;
    create_topic(&node, 1)?;
    let mut admin = connect_as_admin(&node)?;
    create_acls(
        &mut admin,
        &[acl("eve", ALLOW, READ, (TOPIC, "t")), acl("eve", ALLOW, READ, (GROUP, "g"))],
    )?;
    let id =
        admin.run(r#"Metadata 12 {"topics": [{"name": "t"}]}"#)?["topics"][0]["topicId"].clone();
    let share_fetch = |epoch: i32, wait_ms: i32| {
        let request = json!({
            "groupId": "g", "memberId": "AAAAAAAAAAAAAAAAAAAACQ", "shareSessionEpoch": epoch, "maxWaitMs": wait_ms,
            "minBytes": 1, "maxBytes": 100_000, "maxRecords": 10, "batchSize": 10,
            "topics": [{"topicId": id, "partitions": [{"partitionIndex": 0}]}],
        });
        format!("ShareFetch 1 {request}")
    };
    let mut eve = connect_as_user(&node, "eve")?;
    let join = r#"FindCoordinator 3 {"key": "g", "keyType": 0}
  until errorCode = 0
ShareGroupHeartbeat 1 {"groupId": "g", "memberId": "AAAAAAAAAAAAAAAAAAAACQ", "memberEpoch": 0, "subscribedTopicNames": ["t"]}
  until assignment.topicPartitions[0].partitions[0] = 0"#;
    eve.run(&format!(
        "{join}\n{}\n  until responses[0].partitions[0].errorCode = 0",
        share_fetch(0, 500)
    ))?;
    let response = std::thread::scope(|scope| {
        // This fetch races with the ACL deletion. It must be denied whether it arrives before or after the deletion.
        let waiting = scope.spawn(|| eve.run(&share_fetch(1, 20_000)));
        delete_acls_of(&mut admin, "eve")?;
        let mut other = connect_as_user(&node, "eve")?;
        wait_until("the ACL deletion", TIMEOUT, || {
            fetch_error(&mut other, 0, 0).is_ok_and(|it| it == DENIED)
        })?;
        produce(&mut admin)?;
        waiting.join().ok().context("the fetching thread panicked")?
    })?;
    let partition = &response["responses"][0]["partitions"][0];
    let is_denied = response["errorCode"] == 30
        || partition["errorCode"] == DENIED
        || partition["errorCode"] == 30;
    ensure!(is_denied && partition["acquiredRecords"][0].is_null(), "{response}");
    Ok(())
}

#[test]
fn re_authentication_cannot_change_the_mechanism() -> Result<()> {
    let scram = "org.apache.kafka.common.security.scram.ScramLoginModule required;";
    let options = options()
        .with_property("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256")
        .with_property("listener.name.users.scram-sha-256.sasl.jaas.config", scram)
        .with_property("connections.max.reauth.ms", "600000");
    let node = Node::start(NodeKind::under_test(), options)?;
    let mut client = RawClient::connect(node.listener("USERS")?)?;
    client.authenticate("ada", PASSWORD)?;
    let request = SaslHandshakeRequest { mechanism: "SCRAM-SHA-256".into() };
    let _: SaslHandshakeResponse = client.call(ApiKey::SaslHandshake, 1, &request)?;
    let request = SaslAuthenticateRequest { auth_bytes: "n,,n=ada,r=nonce".into() };
    // Kafka closes the connection without a response.
    let response =
        client.call::<_, SaslAuthenticateResponse>(ApiKey::SaslAuthenticate, 2, &request);
    ensure!(!response.as_ref().is_ok_and(|it| it.error_code == 0), "{response:?}");
    Ok(())
}

#[test]
fn automatic_topic_creation_uses_up_the_clients_mutation_quota() -> Result<()> {
    let options = options()
        .with_property("allow.everyone.if.no.acl.found", "true")
        .with_property("num.partitions", "20");
    let node = Node::start(NodeKind::under_test(), options)?;
    let quota = r#"AlterClientQuotas 1 {"entries": [{"entity": [{"entityType": "user", "entityName": "eve"}], "ops": [{"key": "controller_mutation_rate", "value": 0.01}]}]}
DescribeClientQuotas 1 {"components": []}
  until entries[0].entity[0].entityName = "eve""#;
    connect_as_admin(&node)?.run(quota)?;
    let mut eve = connect_as_user(&node, "eve")?;
    let script = r#"Metadata 9 {"topics": [{"name": "automatic"}], "allowAutoTopicCreation": true}
  until topics[0].errorCode = 0
CreateTopics 7 {"topics": [{"name": "explicit", "numPartitions": 1, "replicationFactor": 1}], "timeoutMs": 20000}"#;
    let response = eve.run(script)?;
    ensure!(
        response["topics"][0]["errorCode"] == 89,
        "expected THROTTLING_QUOTA_EXCEEDED: {response}"
    );
    Ok(())
}
