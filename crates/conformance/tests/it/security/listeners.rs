//! Adding and removing listeners while a broker runs, and the timing of listener startup.

use std::net::{TcpListener, TcpStream};

use anyhow::{Result, ensure};
use ottla_conformance::RawClient;
use ottla_protocol::{ApiKey, FetchRequest, FetchResponse};
use ottla_testkit::{
    Node, NodeKind, NodeOptions, NodeSet, Role, TempDir, free_address, responds_to_api_versions,
    tls_store_path, wait_until,
};
use ottla_types::ErrorCode;

use super::certificates::can_connect_over_tls;
use super::*;

const MAP: &str = "listener.security.protocol.map";

fn static_listeners(node: &Node) -> String {
    format!("PLAINTEXT://{},CONTROLLER://{}", node.bootstrap(), node.controller_address())
}

#[test]
fn listeners_are_added_and_removed_at_run_time() -> Result<()> {
    let node = Node::start(NodeKind::under_test(), NodeOptions::default())?;
    let (mut admin, fixed) = (connect_as_admin(&node)?, static_listeners(&node));
    let (users, tls) = (free_address()?, free_address()?);
    let added = format!("{fixed},USERS://{users},TLS://{tls}");
    let map = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,USERS:SASL_PLAINTEXT,TLS:SSL";
    for (configs, case) in [
        (
            [("listeners", &*added), (MAP, "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT")],
            "no security protocol",
        ),
        (
            [("listeners", &fixed), (MAP, "PLAINTEXT:SSL,CONTROLLER:PLAINTEXT")],
            "changed security protocol",
        ),
        (
            [
                ("listeners", &added.replace("PLAINTEXT", "OTHER")),
                (MAP, &format!("{map},OTHER:PLAINTEXT")),
            ],
            "advertised",
        ),
    ] {
        ensure!(alter_broker_configs(&mut admin, 1, &configs)?.is_some(), "{case}");
    }
    let error = alter_broker_configs(
        &mut admin,
        1,
        &[
            ("listeners", &added),
            (MAP, map),
            ("listener.name.users.sasl.enabled.mechanisms", "PLAIN"),
            (USERS_JAAS, &format!("{PLAIN} user_ada={PASSWORD};")),
            ("listener.name.tls.ssl.keystore.type", "PEM"),
            ("listener.name.tls.ssl.keystore.location", &tls_store_path("server.pem")),
        ],
    )?;
    ensure!(error.is_none(), "{error:?}");
    let authenticate = |name| {
        RawClient::connect(&users).and_then(|mut it| it.authenticate(name, PASSWORD).map(|_| it))
    };
    wait_until("both listeners", TIMEOUT, || {
        authenticate("ada").is_ok()
            && can_connect_over_tls(&tls, None, tls_store_path("ca.pem").as_ref()).unwrap_or(false)
    })
    .with_context(|| node.output_tail())?;
    ensure!(authenticate("eve").is_err());

    let mut connected = connect_client(&node, &users, Some("ada"))?;
    connected.run("ApiVersions 0")?;
    ensure!(
        alter_broker_configs(&mut admin, 1, &[("listeners", &format!("{fixed},TLS://{tls}"))])?
            .is_none()
    );
    wait_until("the listener to close", TIMEOUT, || TcpStream::connect(&users).is_err())?;
    wait_until("its connections to close", TIMEOUT, || connected.run("ApiVersions 0").is_err())?;
    ensure!(can_connect_over_tls(&tls, None, tls_store_path("ca.pem").as_ref())?);
    Ok(())
}

/// Kafka accepts the changes that Ottla rejects here, and advertises a new listener only after a restart.
#[test]
fn ottla_validates_advertises_and_restores_an_added_listener() -> Result<()> {
    let mut node = Node::start(
        NodeKind::Ottla,
        NodeOptions::default().with_property("advertised.listeners", ""),
    )?;
    let (fixed, address, occupied) =
        (static_listeners(&node), free_address()?, TcpListener::bind("127.0.0.1:0")?);
    let add = |node: &Node, address: &str, protocol| {
        let map = format!("PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,NEW:{protocol}");
        let configs = [("listeners", &*format!("{fixed},NEW://{address}")), (MAP, &map)];
        alter_broker_configs(&mut connect_as_admin(node)?, 1, &configs)
            .map(Option::unwrap_or_default)
    };
    ensure!(add(&node, &occupied.local_addr()?.to_string(), "PLAINTEXT")?.contains("in use"));
    ensure!(add(&node, &address, "SSL")?.contains("needs ssl.keystore.location"));
    ensure!(add(&node, &address, "PLAINTEXT")?.is_empty());
    let is_advertised = |node: &Node| {
        let metadata = connect_client(node, &address, None)
            .and_then(|mut it| it.run(r#"Metadata 9 {"topics": []}"#));
        metadata.is_ok_and(|it| it["brokers"].as_array().is_some_and(|all| all.len() == 1))
    };
    wait_until("the listener to be advertised", TIMEOUT, || is_advertised(&node))?;
    ensure!(add(&node, &free_address()?, "PLAINTEXT")?.contains("Address cannot be updated"));
    node.kill9()?;
    node.restart()?;
    wait_until("the listener after a restart", TIMEOUT, || is_advertised(&node))?;
    ensure!(
        alter_broker_configs(&mut connect_as_admin(&node)?, 1, &[("listeners", &fixed)])?.is_none()
    );
    wait_until("the listener to close", TIMEOUT, || TcpStream::connect(&address).is_err())
}

/// At startup, the dynamic key store is accepted even though its distinguished name (DN) differs from that of the
/// static key store, because the listener never served the static certificate.
#[test]
fn ottla_applies_dynamic_key_stores_at_startup_and_validates_only_changed_listeners() -> Result<()>
{
    let dir = TempDir::new("stores")?;
    let (dynamic_store, static_store) = (dir.path().join("own.pem"), dir.path().join("other.pem"));
    std::fs::copy(tls_store_path("server.pem"), &dynamic_store)?;
    std::fs::copy(&dynamic_store, &static_store)?;
    let map = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,USERS:SASL_PLAINTEXT,TLS:SSL";
    let options = NodeOptions { listeners: vec!["USERS", "TLS"], ..options() }
        .with_property(MAP, map)
        .with_property("ssl.keystore.type", "PEM")
        .with_property("ssl.keystore.location", &static_store.display().to_string());
    let first = Node::start(NodeKind::Ottla, options.clone())?;
    let mut node =
        Node::start_broker(NodeKind::Ottla, &first, options.with_property("node.id", "2"))?;
    let key_store =
        ("listener.name.tls.ssl.keystore.location", &*dynamic_store.display().to_string());
    ensure!(alter_broker_configs(&mut connect_as_admin(&node)?, 2, &[key_store])?.is_none());
    node.stop()?;
    std::fs::copy(tls_store_path("self-signed.pem"), &static_store)?;
    node.restart()?;
    ensure!(can_connect_over_tls(node.listener("TLS")?, None, tls_store_path("ca.pem").as_ref())?);

    // The controller cannot validate another node's key store, so that node must reject the expired certificate.
    let expired = (key_store.0, &*tls_store_path("expired.pem"));
    ensure!(
        alter_broker_configs(
            &mut connect_client(&first, first.controller_address(), None)?,
            2,
            &[expired]
        )?
        .is_none()
    );
    wait_until("the error to be logged", TIMEOUT, || {
        node.output_tail().contains("failed to reload TLS certificates")
    })?;
    ensure!(can_connect_over_tls(node.listener("TLS")?, None, tls_store_path("ca.pem").as_ref())?);
    ensure!(alter_broker_configs(&mut connect_as_admin(&node)?, 2, &[key_store])?.is_none());

    std::fs::remove_file(&dynamic_store)?;
    ensure!(
        alter_broker_configs(&mut connect_as_admin(&node)?, 2, &[key_store])?
            .is_some_and(|it| it.contains("No such file"))
    );
    ensure!(
        alter_broker_configs(
            &mut connect_as_admin(&node)?,
            2,
            &[(USERS_JAAS, &format!("{PLAIN} user_ada={PASSWORD};"))]
        )?
        .is_none()
    );
    wait_until("the user to be removed", TIMEOUT, || connect_as_user(&node, "eve").is_err())
}

#[test]
fn a_controller_listener_that_does_not_start_early_waits_for_the_acls() -> Result<()> {
    let options = NodeOptions { listeners: vec!["LATE"], ..options() }
        .with_property("controller.listener.names", "CONTROLLER,LATE")
        .with_property(MAP, "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,LATE:PLAINTEXT")
        .with_property("early.start.listeners", "CONTROLLER");
    let builder = NodeSet::builder(2, Role::Controller, &options);
    let mut nodes = builder.program(NodeKind::under_test(), None).format()?;
    nodes[0].start_as(NodeKind::under_test())?;
    let late = nodes[0].listener("LATE")?.replace("localhost", "127.0.0.1");
    let responds = || responds_to_api_versions(&late, Duration::from_secs(1));
    ensure!(!responds(), "the listener opened without a quorum");
    nodes[1].start_as(NodeKind::under_test())?;
    wait_until("the listener to open", TIMEOUT, responds)
}

/// Kafka's raft client exits on an authorization error.
#[test]
fn ottla_controller_without_acls_gives_a_fetch_a_retriable_error() -> Result<()> {
    let options = NodeOptions::default().with_property(
        "authorizer.class.name",
        "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    );
    let mut nodes = NodeSet::builder(2, Role::Controller, &options).format()?;
    nodes[0].start_as(NodeKind::Ottla)?;
    let response: FetchResponse = RawClient::connect(nodes[0].controller_address())?.call(
        ApiKey::Fetch,
        17,
        &FetchRequest::default(),
    )?;
    assert_eq!(response.error_code, ErrorCode::BrokerNotAvailable.code());
    Ok(())
}

#[test]
fn ottla_controller_validates_changes_to_its_own_key_store() -> Result<()> {
    let options = NodeOptions { listeners: vec!["TLS"], ..NodeOptions::default() }
        .with_property("process.roles", "controller")
        .with_property("controller.listener.names", "CONTROLLER,TLS")
        .with_property(MAP, "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,TLS:SSL")
        .with_property("ssl.keystore.type", "PEM")
        .with_property("ssl.keystore.location", &tls_store_path("server.pem"));
    let node = Node::start(NodeKind::Ottla, options)?;
    let error = alter_broker_configs(
        &mut connect_as_admin(&node)?,
        1,
        &[("listener.name.tls.ssl.keystore.location", "/missing")],
    )?;
    ensure!(
        error.as_ref().is_some_and(|it| it.contains("failed to read key store /missing")),
        "{error:?}"
    );
    Ok(())
}
