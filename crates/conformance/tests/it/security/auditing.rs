//! Security as operators see it in Ottla: the audit log, failed authentications, and metadata file permissions.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use ottla_conformance::RawClient;
use ottla_testkit::{
    Node, NodeKind, NodeOptions, free_address, http_get, tls_store_path, wait_until,
};

use super::*;

fn count_lines(node: &mut Node, text: &str) -> Result<usize> {
    Ok(node.process()?.output().lines().filter(|line| line.contains(text)).count())
}

#[test]
fn audit_log_records_every_change_and_optionally_allowed_requests() -> Result<()> {
    let mut node = Node::start(NodeKind::Ottla, options())?;
    let mut admin = connect_as_admin(&node)?;
    let acls =
        Vec::from_iter((0..1_500).map(|n| acl("ada", DENY, READ, (TOPIC, &format!("t{n}")))));
    create_acls(&mut admin, &acls)?;
    delete_acls_of(&mut admin, "ada")?;
    for change in ["created StandardAcl", "deleted StandardAcl"] {
        ensure!(count_lines(&mut node, change)? == acls.len(), "{change}");
    }
    connect_as_user(&node, "eve")?.run(r#"InitProducerId 4 {"transactionalId": null}"#)?;
    ensure!(count_lines(&mut node, "User:eve is Denied operation = IdempotentWrite")? == 1);
    let quota = r#"AlterClientQuotas 1 {"entries": [{"entity": [{"entityType": "user", "entityName": "quoted"}], "ops": [{"key": "producer_byte_rate", "value": 9}]}]}"#;
    admin.run(quota)?;
    ensure!(count_lines(&mut node, "quoted")? == 1, "{}", node.output_tail());
    ensure!(count_lines(&mut node, "is Allowed")? == 0);
    let level = r#"IncrementalAlterConfigs 1 {"resources": [{"resourceType": 8, "resourceName": "1", "configs": [{"name": "kafka.authorizer.logger", "configOperation": 0, "value": "DEBUG"}]}]}"#;
    ensure!(admin.run(level)?["responses"][0]["errorCode"] == 0);
    ensure!(count_lines(&mut node, "set the level of logger")? == 1);
    create_acls(&mut admin, &[acl("ada", ALLOW, READ, (CLUSTER, "kafka-cluster"))])?;
    ensure!(0 < count_lines(&mut node, "User:ANONYMOUS is Allowed operation = Alter")?);
    Ok(())
}

#[test]
fn a_client_cannot_forge_a_log_line() -> Result<()> {
    let mut node = Node::start(NodeKind::Ottla, options())?;
    let forged = "x\nFORGED\rFORGED";
    create_acls(&mut connect_as_admin(&node)?, &[acl("ada", ALLOW, READ, (GROUP, forged))])?;
    connect_as_user(&node, "eve")?
        .run(&format!("DeleteGroups 2 {}", json!({"groupsNames": [forged]})))?;
    ensure!(
        RawClient::connect(node.listener("USERS")?)?
            .authenticate(forged, "wrong-password")
            .is_err()
    );
    wait_until("three log lines", TIMEOUT, || {
        count_lines(&mut node, r"x\nFORGED\rFORGED").is_ok_and(|it| it == 3)
    })?;
    let log = node.process()?.output();
    ensure!(!log.split(['\n', '\r']).any(|line| line.starts_with("FORGED")), "{log}");
    ensure!(log.contains("(PLAIN, user x") && !log.contains("wrong-password"), "{log}");
    Ok(())
}

#[test]
fn authentications_are_counted_for_each_listener() -> Result<()> {
    let http = free_address()?;
    let node = Node::start(NodeKind::Ottla, options().with_property("ottla.http.listener", &http))?;
    for password in [PASSWORD, "wrong", "wrong"] {
        let is_accepted =
            RawClient::connect(node.listener("USERS")?)?.authenticate("ada", password).is_ok();
        ensure!(is_accepted == (password == PASSWORD));
    }
    let (_, page) = http_get(&http, "/metrics")?;
    for (name, count) in [
        ("successful_authentication", 1),
        ("failed_authentication", 2),
        ("failed_reauthentication", 0),
    ] {
        let start = format!("kafka_server_socket_server_metrics_{name}_total{{listener=\"USERS\"");
        let line = page.lines().find(|line| line.starts_with(&start));
        ensure!(line.is_some_and(|line| line.ends_with(&format!(" {count}"))), "{name}: {line:?}");
    }
    Ok(())
}

#[test]
fn unknown_cipher_suites_and_other_settings_without_effect_are_logged() -> Result<()> {
    let options = NodeOptions { listeners: vec!["TLS"], ..NodeOptions::default() }
        .with_property(
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,TLS:SSL,LATER:SSL",
        )
        .with_property("ssl.cipher.suites", "TLS_AES_128_GCM_SHA256,TLS_STATIC")
        .with_property("ssl.keystore.type", "PEM")
        .with_property("ssl.keystore.location", &tls_store_path("server.pem"));
    let mut node = Node::start(NodeKind::Ottla, options)?;
    let configs = [
        ("listener.name.tls.ssl.cipher.suites", "TLS_AES_128_GCM_SHA256,TLS_DYNAMIC"),
        ("listener.name.tls.ssl.protocol", "TLSv1.2"),
        ("listener.name.later.ssl.client.auth", "required"),
    ];
    let error = alter_broker_configs(&mut connect_as_admin(&node)?, 1, &configs)?;
    ensure!(error.is_none(), "{error:?}");
    for text in
        ["TLS_STATIC", "TLS_DYNAMIC", "ssl.protocol has no effect", "ssl.client.auth has no effect"]
    {
        wait_until(text, TIMEOUT, || count_lines(&mut node, text).is_ok_and(|it| it == 1))?;
    }
    let plain = Node::start(NodeKind::Ottla, NodeOptions::default())?;
    let error = alter_broker_configs(
        &mut connect_as_admin(&plain)?,
        1,
        &[("listener.name.plaintext.ssl.client.auth", "required")],
    )?;
    ensure!(error.as_ref().is_some_and(|it| it.contains("no effect")), "{error:?}");
    Ok(())
}

#[test]
fn other_users_cannot_read_the_metadata() -> Result<()> {
    let mut node = Node::prepare(options())?;
    let data = node.data_dir();
    let files = || -> Result<Vec<PathBuf>> {
        let mut files =
            Vec::from(["bootstrap.checkpoint", "ottla-quorum.wal"].map(|it| data.join(it)));
        if let Ok(entries) = std::fs::read_dir(data.join("__cluster_metadata-0")) {
            files.extend(entries.flatten().map(|entry| entry.path()));
        }
        Ok(files)
    };
    let is_readable =
        |file: &Path| file.metadata().is_ok_and(|it| it.permissions().mode() & 0o007 != 0);
    let readable = || files().map(|all| all.into_iter().find(|it| is_readable(it)));
    node.format(NodeKind::Ottla)?;
    ensure!(readable()?.is_none(), "after formatting: {:?}", readable());
    node.start_as(NodeKind::Ottla)?;
    node.stop()?;
    ensure!(4 < files()?.len() && readable()?.is_none(), "after a run: {:?}", readable());
    // Simulate an upgrade: Kafka and Ottla 0.1.1 leave these files world-readable.
    for file in files()? {
        std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o644))?;
    }
    node.restart()?;
    ensure!(readable()?.is_none(), "after an upgrade: {:?}", readable());
    Ok(())
}
