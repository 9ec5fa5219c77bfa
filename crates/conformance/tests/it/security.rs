//! Security across restarts, delayed requests and config changes. With `OTTLA_CONFORMANCE_TARGET=kafka`, the tests run
//! against Apache Kafka as a control, except for tests of Ottla-only behaviour, such as those named `ottla_*`.

mod auditing;
mod certificates;
mod listeners;
mod revocation;
mod rotation;
mod sasl_configs;
mod stale_authorization;

use std::time::Duration;

use anyhow::{Context as _, Result};
use ottla_conformance::script::{Endpoint, ScriptRunner};
use ottla_testkit::{Node, NodeOptions};
use serde_json::{Value as Json, json};

const TIMEOUT: Duration = Duration::from_secs(60);
const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
const PASSWORD: &str = "hush";
const USERS_JAAS: &str = "listener.name.users.plain.sasl.jaas.config";

/// Wire codes of resource types, operations and permission types.
const TOPIC: i8 = 2;
const GROUP: i8 = 3;
const CLUSTER: i8 = 4;
const READ: i8 = 3;
const DENY: i8 = 2;
const ALLOW: i8 = 3;

/// Returns options for a node with an authorizer. The default listener is for the super user; `ada` and `eve`
/// authenticate on `USERS`.
fn options() -> NodeOptions {
    NodeOptions { listeners: vec!["USERS"], ..NodeOptions::default() }
        .with_property(
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,USERS:SASL_PLAINTEXT",
        )
        .with_property("sasl.enabled.mechanisms", "PLAIN")
        .with_property(USERS_JAAS, &format!("{PLAIN} user_ada={PASSWORD} user_eve={PASSWORD};"))
        .with_property(
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        )
        .with_property("super.users", "User:ANONYMOUS")
}

/// Connects to an address, authenticating with PLAIN if `user` is given and anonymously otherwise.
fn connect_client(node: &Node, address: &str, user: Option<&str>) -> Result<ScriptRunner> {
    let credentials = user.map(|user| (user.to_owned(), PASSWORD.to_owned()));
    ScriptRunner::connect_to_endpoints(
        node,
        [(); 2]
            .map(|()| Endpoint { address: address.to_owned(), credentials: credentials.clone() }),
    )
}

fn connect_as_user(node: &Node, name: &str) -> Result<ScriptRunner> {
    connect_client(node, node.listener("USERS")?, Some(name))
}

fn connect_as_admin(node: &Node) -> Result<ScriptRunner> {
    connect_client(node, node.bootstrap(), None)
}

fn acl(user: &str, permission: i8, operation: i8, (kind, name): (i8, &str)) -> Json {
    json!({
        "resourceType": kind, "resourceName": name, "resourcePatternType": 3, "principal": format!("User:{user}"),
        "host": "*", "operation": operation, "permissionType": permission,
    })
}

fn create_acls(admin: &mut ScriptRunner, acls: &[Json]) -> Result<()> {
    let request = json!({"creations": acls});
    admin.run(&format!("CreateAcls 3 {request}\n  until results[0].errorCode = 0")).map(drop)
}

fn delete_acls_of(admin: &mut ScriptRunner, user: &str) -> Result<()> {
    let filter = json!({
        "resourceTypeFilter": 1, "resourceNameFilter": null, "patternTypeFilter": 1,
        "principalFilter": format!("User:{user}"), "hostFilter": null, "operation": 1, "permissionType": 1,
    });
    admin.run(&format!("DeleteAcls 3 {}", json!({"filters": [filter]}))).map(drop)
}

/// Sets dynamic broker configs. Returns the error message on failure.
fn alter_broker_configs(
    admin: &mut ScriptRunner,
    broker: usize,
    configs: &[(&str, &str)],
) -> Result<Option<String>> {
    let set = |(name, value): &(_, _)| json!({"name": name, "configOperation": 0, "value": value});
    let configs = Vec::from_iter(configs.iter().map(set));
    let resource =
        json!({"resourceType": 4, "resourceName": broker.to_string(), "configs": configs});
    let response =
        admin.run(&format!("IncrementalAlterConfigs 1 {}", json!({"resources": [resource]})))?;
    let result = response["responses"].get(0).context("the response has no result")?;
    Ok((result["errorCode"] != 0).then(|| result["errorMessage"].to_string()))
}
