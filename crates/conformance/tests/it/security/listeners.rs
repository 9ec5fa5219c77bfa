//! Adding and removing listeners while a broker runs, and the timing of listener startup.

use std::net::{TcpListener, TcpStream};

use anyhow::{Result, ensure};
use ottla_conformance::RawClient;
use ottla_testkit::{Folder, Kind, Node, NodeOptions, answers_api_versions, free_port, wait_until};

use super::certificates::{is_served, store};
use super::*;

const MAP: &str = "listener.security.protocol.map";

fn static_listeners(node: &Node) -> String {
    format!("PLAINTEXT://{},CONTROLLER://{}", node.bootstrap(), node.controller())
}

fn free_address() -> Result<String> {
    Ok(format!("127.0.0.1:{}", free_port()?))
}

#[test]
fn listeners_are_added_and_removed_at_run_time() -> Result<()> {
    let node = Node::start(Kind::target(), NodeOptions::default())?;
    let (mut admin, fixed) = (admin(&node)?, static_listeners(&node));
    let (users, tls) = (free_address()?, free_address()?);
    let added = format!("{fixed},USERS://{users},TLS://{tls}");
    let map = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,USERS:SASL_PLAINTEXT,TLS:SSL";
    for (configs, why) in [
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
        ensure!(alter(&mut admin, 1, &configs)?.is_some(), "{why}");
    }
    let error = alter(
        &mut admin,
        1,
        &[
            ("listeners", &added),
            (MAP, map),
            ("listener.name.users.sasl.enabled.mechanisms", "PLAIN"),
            (USERS_JAAS, &format!("{PLAIN} user_ada={PASSWORD};")),
            ("listener.name.tls.ssl.keystore.type", "PEM"),
            ("listener.name.tls.ssl.keystore.location", &store("server.pem").display().to_string()),
        ],
    )?;
    ensure!(error.is_none(), "{error:?}");
    let log_in =
        |name| RawClient::connect(&users).and_then(|mut it| it.log_in(name, PASSWORD).map(|_| it));
    wait_until("both listeners", LIMIT, || {
        log_in("ada").is_ok() && is_served(&tls, None, &store("ca.pem")).unwrap_or(false)
    })
    .with_context(|| node.tail())?;
    ensure!(log_in("eve").is_err());

    let mut connected = client(&node, &users, Some("ada"))?;
    run(&mut connected, "ApiVersions 0")?;
    ensure!(alter(&mut admin, 1, &[("listeners", &format!("{fixed},TLS://{tls}"))])?.is_none());
    wait_until("the listener to close", LIMIT, || TcpStream::connect(&users).is_err())?;
    wait_until("its connections to close", LIMIT, || {
        run(&mut connected, "ApiVersions 0").is_err()
    })?;
    ensure!(is_served(&tls, None, &store("ca.pem"))?);
    Ok(())
}

/// Kafka accepts the changes that Ottla rejects here, and advertises a new listener only after a restart.
#[test]
fn ottla_validates_advertises_and_restores_an_added_listener() -> Result<()> {
    let mut node =
        Node::start(Kind::Ottla, NodeOptions::default().with("advertised.listeners", ""))?;
    let (fixed, address, taken) =
        (static_listeners(&node), free_address()?, TcpListener::bind("127.0.0.1:0")?);
    let add = |node: &Node, address: &str, protocol| {
        let map = format!("PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,NEW:{protocol}");
        let configs = [("listeners", &*format!("{fixed},NEW://{address}")), (MAP, &map)];
        alter(&mut admin(node)?, 1, &configs).map(Option::unwrap_or_default)
    };
    ensure!(add(&node, &taken.local_addr()?.to_string(), "PLAINTEXT")?.contains("in use"));
    ensure!(add(&node, &address, "SSL")?.contains("needs ssl.keystore.location"));
    ensure!(add(&node, &address, "PLAINTEXT")?.is_empty());
    let is_advertised = |node: &Node| {
        let metadata = client(node, &address, None)
            .and_then(|mut it| run(&mut it, r#"Metadata 9 {"topics": []}"#));
        metadata.is_ok_and(|it| it["brokers"].as_array().is_some_and(|all| all.len() == 1))
    };
    wait_until("the listener to be advertised", LIMIT, || is_advertised(&node))?;
    ensure!(add(&node, &free_address()?, "PLAINTEXT")?.contains("Address cannot be updated"));
    node.kill9()?;
    node.restart()?;
    wait_until("the listener after a restart", LIMIT, || is_advertised(&node))?;
    ensure!(alter(&mut admin(&node)?, 1, &[("listeners", &fixed)])?.is_none());
    wait_until("the listener to close", LIMIT, || TcpStream::connect(&address).is_err())
}

/// The dynamic key store has a different DN than the static one, which the listener has never used.
#[test]
fn ottla_applies_stored_stores_at_a_start_and_validates_only_changed_listeners() -> Result<()> {
    let folder = Folder::new("stores")?;
    let (own, other) = (folder.path().join("own.pem"), folder.path().join("other.pem"));
    std::fs::copy(store("server.pem"), &own)?;
    std::fs::copy(&own, &other)?;
    let map = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,USERS:SASL_PLAINTEXT,TLS:SSL";
    let options = NodeOptions { listeners: vec!["USERS", "TLS"], ..options() }
        .with(MAP, map)
        .with("ssl.keystore.type", "PEM")
        .with("ssl.keystore.location", &other.display().to_string());
    let first = Node::start(Kind::Ottla, options.clone())?;
    let mut node = Node::start_broker(Kind::Ottla, &first, options.with("node.id", "2"))?;
    let key_store = ("listener.name.tls.ssl.keystore.location", &*own.display().to_string());
    ensure!(alter(&mut admin(&node)?, 2, &[key_store])?.is_none());
    node.stop()?;
    std::fs::copy(store("self-signed.pem"), &other)?;
    node.restart()?;
    ensure!(is_served(node.listener("TLS")?, None, &store("ca.pem"))?);

    // The controller cannot validate this for another node, so the running listener must reject it.
    let expired = (key_store.0, &*store("expired.pem").display().to_string());
    ensure!(alter(&mut client(&first, first.controller(), None)?, 2, &[expired])?.is_none());
    wait_until("the error to be logged", LIMIT, || {
        node.tail().contains("the old certificates stay in use")
    })?;
    ensure!(is_served(node.listener("TLS")?, None, &store("ca.pem"))?);
    ensure!(alter(&mut admin(&node)?, 2, &[key_store])?.is_none());

    std::fs::remove_file(&own)?;
    ensure!(
        alter(&mut admin(&node)?, 2, &[key_store])?.is_some_and(|it| it.contains("No such file"))
    );
    ensure!(
        alter(&mut admin(&node)?, 2, &[(USERS_JAAS, &format!("{PLAIN} user_ada={PASSWORD};"))])?
            .is_none()
    );
    wait_until("the user to be removed", LIMIT, || user(&node, "eve").is_err())
}

#[test]
fn a_controller_listener_that_does_not_start_early_waits_for_the_acls() -> Result<()> {
    let options = NodeOptions { listeners: vec!["LATE"], ..options() }
        .with("process.roles", "controller")
        .with("controller.listener.names", "CONTROLLER,LATE")
        .with(MAP, "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,LATE:PLAINTEXT")
        .with("early.start.listeners", "CONTROLLER");
    let mut nodes = Node::prepare_together(2, &options)?;
    nodes.iter().try_for_each(|node| node.format(Kind::target()))?;
    nodes[0].start_as(Kind::target())?;
    let late = nodes[0].listener("LATE")?.replace("localhost", "127.0.0.1");
    let responds = || answers_api_versions(&late, Duration::from_secs(1));
    ensure!(!responds(), "the listener opened without a quorum");
    nodes[1].start_as(Kind::target())?;
    wait_until("the listener to open", LIMIT, responds)
}

#[test]
fn ottla_validates_a_controllers_own_stores() -> Result<()> {
    let options = NodeOptions { listeners: vec!["TLS"], ..NodeOptions::default() }
        .with("process.roles", "controller")
        .with("controller.listener.names", "CONTROLLER,TLS")
        .with(MAP, "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,TLS:SSL")
        .with("ssl.keystore.type", "PEM")
        .with("ssl.keystore.location", &store("server.pem").display().to_string());
    let node = Node::start(Kind::Ottla, options)?;
    let error =
        alter(&mut admin(&node)?, 1, &[("listener.name.tls.ssl.keystore.location", "/missing")])?;
    ensure!(error.as_ref().is_some_and(|it| it.contains("/missing cannot be read")), "{error:?}");
    Ok(())
}
