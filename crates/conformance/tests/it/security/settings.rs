//! SASL settings that Kafka accepts, and changes of them while a node runs.

use anyhow::{Result, ensure};
use ottla_testkit::{Folder, Kind, Node, NodeOptions, wait_until};

use super::*;

#[test]
fn a_jaas_file_may_have_system_properties_and_several_plain_modules() -> Result<()> {
    let folder = Folder::new("jaas")?;
    let file = folder.path().join("jaas.conf");
    let modules = format!("{PLAIN} user_ada=\"${{word}}\";\r\n{PLAIN} user_eve=\"{PASSWORD}\";");
    std::fs::write(&file, format!("KafkaServer {{\r\n{modules}\r\n}};"))?;
    let mut options = options().with(USERS_JAAS, "");
    options.jvm = vec![
        format!("-Djava.security.auth.login.config={}", file.display()),
        format!("-Dword={PASSWORD}"),
    ];
    options.environment = vec![("KAFKA_OPTS".to_owned(), options.jvm.join(" "))];
    let node = Node::start(Kind::target(), options)?;
    user(&node, "ada").and_then(|_| user(&node, "eve")).map(drop)
}

#[test]
fn a_node_needs_no_settings_for_the_listeners_of_other_nodes() -> Result<()> {
    let jaas = format!("{PLAIN} username=node password={PASSWORD} user_node={PASSWORD};");
    let shared = NodeOptions::default()
        .with("listener.name.controller.plain.sasl.jaas.config", &jaas)
        .with("sasl.mechanism.controller.protocol", "PLAIN");
    let map = "PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_PLAINTEXT,INNER:SASL_SSL";
    let shared = shared.with("listener.security.protocol.map", map);
    let controller = shared
        .clone()
        .with("process.roles", "controller")
        .with("inter.broker.listener.name", "INNER")
        .with("listener.name.controller.sasl.enabled.mechanisms", "PLAIN");
    let controller = Node::start(Kind::target(), controller)?;
    Node::start_broker(Kind::target(), &controller, shared.with("node.id", "2")).map(drop)
}

/// Kafka confirms these changes, and applies them only after a restart.
#[test]
fn ottla_applies_dynamic_sasl_settings_at_once() -> Result<()> {
    let mut node = Node::start(Kind::Ottla, options())?;
    let mut admin = admin(&node)?;
    let mechanisms = "listener.name.users.sasl.enabled.mechanisms";
    for (config, says) in [
        ((USERS_JAAS, "a.PlainLoginModule"), "sasl.jaas.config"),
        ((USERS_JAAS, "a.PlainLoginModule required user_ada=\"${env:HOME}\";"), "does not declare"),
        ((mechanisms, "NONE"), "NONE"),
        (
            ("listener.name.USERS.plain.sasl.jaas.config", "a.PlainLoginModule required;"),
            "lower case",
        ),
        (("listener.name.users.sasl.jaas.config", "a.PlainLoginModule required;"), "precedence"),
    ] {
        let error = alter(&mut admin, 1, &[config])?.unwrap_or_default();
        ensure!(error.contains(says), "{config:?}: {error}");
    }
    let only_ada = format!("{PLAIN} user_ada={PASSWORD};");
    let denied = alter(&mut user(&node, "eve")?, 1, &[(USERS_JAAS, "a.PlainLoginModule")])?;
    ensure!(denied.is_some_and(|it| it.contains("authorization")), "validated for anyone");
    ensure!(alter(&mut admin, 1, &[(USERS_JAAS, &only_ada)])?.is_none());
    wait_until("the change", LIMIT, || user(&node, "eve").is_err())?;
    node.stop()?;
    node.restart()?;
    ensure!(user(&node, "eve").is_err() && user(&node, "ada").is_ok());
    ensure!(alter(&mut super::admin(&node)?, 1, &[(mechanisms, "SCRAM-SHA-256")])?.is_none());
    wait_until("PLAIN to be disabled", LIMIT, || user(&node, "ada").is_err())
}

/// The static settings still have the user that the dynamic ones have removed.
#[test]
fn ottla_keeps_a_listener_closed_until_its_dynamic_configs_apply() -> Result<()> {
    let folder = Folder::new("secrets")?;
    let [secrets, unmounted] = ["secrets", "unmounted"].map(|name| folder.path().join(name));
    std::fs::write(&secrets, format!("ada={PASSWORD}"))?;
    let options = options().with("config.providers", "file").with(
        "config.providers.file.class",
        "org.apache.kafka.common.config.provider.FileConfigProvider",
    );
    let mut node = Node::start(Kind::Ottla, options)?;
    let only_ada = format!("{PLAIN} user_ada=\"${{file:{}:ada}}\";", secrets.display());
    let configs = [("a.reporter.token", "${file:/missing:key}"), (USERS_JAAS, &only_ada)];
    ensure!(alter(&mut admin(&node)?, 1, &configs)?.is_none());
    node.stop()?;
    std::fs::rename(&secrets, &unmounted)?;
    node.restart()?;
    wait_until("the error", LIMIT, || node.tail().contains("the listener stays closed"))?;
    let removed = std::thread::scope(|scope| {
        let removed = scope.spawn(|| user(&node, "eve").is_err());
        std::fs::rename(&unmounted, &secrets)?;
        anyhow::Ok(removed.join())
    })?;
    ensure!(removed.is_ok_and(|is_rejected| is_rejected));
    wait_until("the listener to open", LIMIT, || user(&node, "ada").is_ok())
}
