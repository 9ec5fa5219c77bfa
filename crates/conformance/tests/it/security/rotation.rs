//! Rotation of certificates and certificate authorities while a cluster runs.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Node, NodeKind, NodeOptions, TempDir, wait_until};
use ottla_tls::{Authority, Validity};
use ottla_types::WallTime;

use super::*;

const KEY_STORE: &str = "listener.name.inner.ssl.keystore.location";
const TRUST_STORE: &str = "listener.name.inner.ssl.truststore.location";

pub(super) fn ninety_day_validity() -> Result<Validity> {
    let now = WallTime::from_millis(
        SystemTime::now().duration_since(UNIX_EPOCH)?.as_millis().try_into()?,
    );
    let day = Duration::from_secs(86_400);
    Ok(Validity { begins: now.minus(day), expires: now.plus(day * 90) })
}

/// Issues a certificate for `host` and writes it as a PEM key store.
fn issue_key_store(path: &Path, authority: &Authority, host: &str) -> Result<String> {
    let issued = authority.issue("node", &[host.to_owned()], ninety_day_validity()?)?;
    std::fs::write(path, format!("{}{}", issued.key.expose(), issued.certificate))?;
    Ok(path.display().to_string())
}

fn write_trust_store(path: PathBuf, authorities: &[&Authority]) -> Result<String> {
    std::fs::write(
        &path,
        String::from_iter(authorities.iter().map(|it| &*it.certificate_and_key().certificate)),
    )?;
    Ok(path.display().to_string())
}

/// Returns options for brokers that replicate over mutual TLS.
fn inter_broker_tls_options(key_store: &str, trust_store: &str) -> NodeOptions {
    NodeOptions { listeners: vec!["INNER"], ..NodeOptions::default() }
        .with_property(
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,INNER:SSL",
        )
        .with_property("inter.broker.listener.name", "INNER")
        .with_property("ssl.client.auth", "required")
        .with_property("ssl.keystore.type", "PEM")
        .with_property("ssl.truststore.type", "PEM")
        .with_property("ssl.keystore.location", key_store)
        .with_property("ssl.truststore.location", trust_store)
}

#[test]
fn unusable_key_store_is_rejected() -> Result<()> {
    let dir = TempDir::new("stores")?;
    let path = |name: &str| dir.path().join(name);
    let (trusted_ca, other_ca) = (
        Authority::new("own", ninety_day_validity()?)?,
        Authority::new("other", ninety_day_validity()?)?,
    );
    let key_store = issue_key_store(&path("node"), &trusted_ca, "localhost")?;
    let node = Node::start(
        NodeKind::under_test(),
        inter_broker_tls_options(&key_store, &write_trust_store(path("trust"), &[&trusted_ca])?),
    )?;
    let mut admin = connect_as_admin(&node)?;
    for (key, store) in [
        (KEY_STORE, path("missing").display().to_string()),
        (KEY_STORE, issue_key_store(&path("another-host"), &trusted_ca, "elsewhere.example")?),
        (KEY_STORE, issue_key_store(&path("untrusted"), &other_ca, "localhost")?),
        (TRUST_STORE, path("missing").display().to_string()),
        (TRUST_STORE, write_trust_store(path("without-own"), &[&other_ca])?),
    ] {
        ensure!(alter_broker_configs(&mut admin, 1, &[(key, &store)])?.is_some(), "{key}={store}");
    }
    let (keys, trusted) = (
        issue_key_store(&path("other"), &other_ca, "localhost")?,
        write_trust_store(path("other-ca"), &[&other_ca])?,
    );
    let both = [(KEY_STORE, &*keys), (TRUST_STORE, &*trusted)];
    ensure!(alter_broker_configs(&mut admin, 1, &both)?.is_some(), "a new CA in one step");
    ensure!(alter_broker_configs(&mut admin, 1, &[(TRUST_STORE, "")])?.is_some(), "an empty path");
    let renewed = issue_key_store(&path("renewed"), &trusted_ca, "localhost")?;
    ensure!(alter_broker_configs(&mut admin, 1, &[(KEY_STORE, &renewed)])?.is_none());
    Ok(())
}

#[test]
fn ottla_validates_the_certificate_that_a_broker_presents_to_controllers() -> Result<()> {
    let dir = TempDir::new("stores")?;
    let (path, trusted_ca) =
        (|name: &str| dir.path().join(name), Authority::new("own", ninety_day_validity()?)?);
    let options = inter_broker_tls_options(
        &issue_key_store(&path("node"), &trusted_ca, "localhost")?,
        &write_trust_store(path("trust"), &[&trusted_ca])?,
    )
    .with_property("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,CONTROLLER:SSL,INNER:SSL")
    .with_property("ssl.endpoint.identification.algorithm", " ");
    let controller = Node::start(NodeKind::Ottla, options.clone())?;
    let broker =
        Node::start_broker(NodeKind::Ottla, &controller, options.with_property("node.id", "2"))?;
    let other = issue_key_store(&path("another-host"), &trusted_ca, "elsewhere.example")?;
    let error = alter_broker_configs(
        &mut connect_as_admin(&broker)?,
        2,
        &[("listener.name.controller.ssl.keystore.location", &other)],
    )?;
    ensure!(error.as_ref().is_some_and(|it| it.contains("listener CONTROLLER")), "{error:?}");
    Ok(())
}

/// At startup, the static key store has a certificate for the wrong host, and the dynamic key store's file is missing.
/// The broker must wait for that file instead of falling back to the static key store.
#[test]
fn ottla_uses_the_listeners_dynamic_stores_for_outgoing_connections() -> Result<()> {
    let folder = TempDir::new("stores")?;
    let (path, own) =
        (|name: &str| folder.path().join(name), Authority::new("own", ninety_day_validity()?)?);
    let (fixed, trust) = (
        issue_key_store(&path("static"), &own, "localhost")?,
        write_trust_store(path("trust"), &[&own])?,
    );
    let options = inter_broker_tls_options(&fixed, &trust);
    let first = Node::start(NodeKind::Ottla, options.clone())?;
    let mut node =
        Node::start_broker(NodeKind::Ottla, &first, options.with_property("node.id", "2"))?;
    let key = "listener.name.inner.ssl.keystore.location";
    let stored = issue_key_store(&path("stored"), &own, "localhost")?;
    ensure!(alter_broker_configs(&mut connect_as_admin(&node)?, 2, &[(key, &stored)])?.is_none());
    node.stop()?;
    issue_key_store(&path("static"), &own, "elsewhere.example")?;
    std::fs::remove_file(&stored)?;
    let log = node.dir().join("log");
    let is_logged = |text| std::fs::read_to_string(&log).is_ok_and(|it| it.contains(text));
    std::thread::scope(|scope| {
        let started = scope.spawn(|| node.restart());
        wait_until("the error to be logged", TIMEOUT, || is_logged("the listener stays closed"))?;
        issue_key_store(&path("stored"), &own, "localhost")?;
        started.join().ok().context("the restart thread panicked")?
    })?;
    let error = alter_broker_configs(&mut connect_as_admin(&node)?, 2, &[(key, &stored)])?;
    ensure!(error.is_none(), "{error:?}");

    // Set an untrusted key store through the controller, which does not validate it, so the broker must reject it.
    std::fs::write(&log, "")?;
    let untrusted = issue_key_store(
        &path("untrusted"),
        &Authority::new("other", ninety_day_validity()?)?,
        "localhost",
    )?;
    ensure!(
        alter_broker_configs(
            &mut connect_client(&first, first.controller_address(), None)?,
            2,
            &[(key, &untrusted)]
        )?
        .is_none()
    );
    wait_until("the rejection", TIMEOUT, || is_logged("security settings to outgoing connections"))
}

/// An unrelated config change triggers the reload here. It reloads the stores in the same way as the periodic check.
#[test]
fn ottla_does_not_reload_an_inter_broker_certificate_that_brokers_would_reject() -> Result<()> {
    let dir = TempDir::new("stores")?;
    let (path, own) =
        (|name: &str| dir.path().join(name), Authority::new("own", ninety_day_validity()?)?);
    let key_store = issue_key_store(&path("node"), &own, "localhost")?;
    let options = inter_broker_tls_options(&key_store, &write_trust_store(path("trust"), &[&own])?);
    let node = Node::start(NodeKind::Ottla, options)?;
    issue_key_store(&path("node"), &Authority::new("other", ninety_day_validity()?)?, "localhost")?;
    ensure!(
        alter_broker_configs(&mut connect_as_admin(&node)?, 1, &[("log.cleaner.threads", "1")])?
            .is_none()
    );
    wait_until("both rejections", TIMEOUT, || {
        ["failed to reload TLS certificates", "to outgoing connections; keeping"]
            .iter()
            .all(|text| node.output_tail().contains(text))
    })
}

#[test]
fn ottla_does_not_return_a_resolved_secret_in_an_error() -> Result<()> {
    let dir = TempDir::new("stores")?;
    let (path, own) =
        (|name: &str| dir.path().join(name), Authority::new("own", ninety_day_validity()?)?);
    let key_store = issue_key_store(&path("node"), &own, "localhost")?;
    let options = inter_broker_tls_options(&key_store, &write_trust_store(path("trust"), &[&own])?);
    let node = Node::start(NodeKind::Ottla, sasl_configs::with_file_provider(options))?;
    std::fs::write(path("secrets"), format!("word={PASSWORD}"))?;
    let reference = format!("${{file:{}:word}}", path("secrets").display());
    for (key, prefix) in
        [("keystore.location", ""), ("keystore.type", ""), ("principal.mapping.rules", "DEFAULT,")]
    {
        let (key, value) =
            (format!("listener.name.inner.ssl.{key}"), format!("{prefix}{reference}"));
        let error = alter_broker_configs(&mut connect_as_admin(&node)?, 1, &[(&key, &value)])?;
        ensure!(
            error.as_ref().is_some_and(|it| !it.to_lowercase().contains(PASSWORD)),
            "{error:?}"
        );
    }
    // A config provider reference is accepted for a listener that does not exist yet. Adding that listener then fails.
    let map = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,INNER:SSL,EXTRA:SSL";
    let stored = [
        ("listener.security.protocol.map", map),
        ("listener.name.extra.ssl.keystore.location", &reference),
    ];
    let error = alter_broker_configs(&mut connect_as_admin(&node)?, 1, &stored)?;
    ensure!(error.is_none(), "{error:?}");
    let config = std::fs::read_to_string(node.dir().join("server.properties"))?;
    let listeners =
        config.lines().find_map(|it| it.strip_prefix("listeners=")).context("listeners")?;
    let listeners = format!("{listeners},EXTRA://127.0.0.1:{}", ottla_testkit::free_port()?);
    let error =
        alter_broker_configs(&mut connect_as_admin(&node)?, 1, &[("listeners", &listeners)])?;
    ensure!(error.as_ref().is_some_and(|it| it.contains("withheld")), "{error:?}");
    Ok(())
}

/// The controller listener's dynamic key store is missing at startup. The inter-broker listener's dynamic stores must
/// be applied anyway, so that replication works.
#[test]
fn ottla_applies_the_inter_broker_stores_although_the_controller_stores_fail() -> Result<()> {
    let dir = TempDir::new("stores")?;
    let path = |name: &str| dir.path().join(name);
    let (own, removed) = (
        Authority::new("own", ninety_day_validity()?)?,
        Authority::new("removed", ninety_day_validity()?)?,
    );
    let (key_store, own_trust) = (
        issue_key_store(&path("node"), &own, "localhost")?,
        write_trust_store(path("trust"), &[&own])?,
    );
    let options = |key_store: &str, trust_store: &str| {
        inter_broker_tls_options(key_store, &own_trust)
            .with_property(
                "listener.security.protocol.map",
                "PLAINTEXT:PLAINTEXT,CONTROLLER:SSL,INNER:SSL",
            )
            .with_property("ssl.endpoint.identification.algorithm", " ")
            .with_property(TRUST_STORE, trust_store)
    };
    let first = Node::start(NodeKind::Ottla, options(&key_store, &own_trust))?;
    let (static_keys, static_trust) = (
        issue_key_store(&path("static"), &own, "localhost")?,
        write_trust_store(path("static-trust"), &[&own])?,
    );
    let options = options(&key_store, &static_trust).with_property(KEY_STORE, &static_keys);
    let mut node =
        Node::start_broker(NodeKind::Ottla, &first, options.with_property("node.id", "2"))?;
    let missing = issue_key_store(&path("missing"), &own, "localhost")?;
    let configs = [
        (KEY_STORE, &*key_store),
        (TRUST_STORE, &*own_trust),
        ("listener.name.controller.ssl.keystore.location", &*missing),
    ];
    ensure!(alter_broker_configs(&mut connect_as_admin(&node)?, 2, &configs)?.is_none());
    node.stop()?;
    std::fs::remove_file(&missing)?;
    issue_key_store(&path("static"), &removed, "localhost")?;
    write_trust_store(path("static-trust"), &[&removed])?;
    node.restart()?;
    let create = r#"CreateTopics 7 {"topics": [{"name": "t", "numPartitions": 3, "replicationFactor": 2, "configs": [{"name": "min.insync.replicas", "value": "2"}]}], "timeoutMs": 20000}
  until topics[0].errorCode = 0"#;
    let mut producer = connect_as_admin(&first)?;
    producer.run(create)?;
    wait_until("a replicated record", TIMEOUT, || produce(&mut producer).is_ok_and(|it| 0 < it))
}

fn are_all_in_sync(node: &Node) -> Result<bool> {
    let response = connect_as_admin(node)?.run(r#"Metadata 9 {"topics": [{"name": "t"}]}"#)?;
    let partitions = response["topics"][0]["partitions"].as_array().context("partitions")?;
    let is_in_sync = |it: &Json| it["isrNodes"].as_array().is_some_and(|isr| isr.len() == 3);
    Ok(partitions.len() == 3 && partitions.iter().all(is_in_sync))
}

/// Produces one record to each partition with `acks=all`, and returns how many this broker acknowledged.
fn produce(admin: &mut ScriptRunner) -> Result<usize> {
    let partitions = [0, 1, 2].map(|index| json!({"index": index, "records": "batch:count=1"}));
    let request = json!({"acks": -1, "timeoutMs": 5_000, "topicData": [{"name": "t", "partitionData": partitions}]});
    let response = admin.run(&format!("Produce 9 {request}"))?;
    let results = response["responses"][0]["partitionResponses"].as_array().context("results")?;
    Ok(results.iter().filter(|it| it["errorCode"] == 0).count())
}

/// Three steps: trust both CAs, issue from the new CA, and drop the old CA. Each overwrites the store files and sets
/// their paths as dynamic configs. Then one node restarts, so that the others must reconnect with the stores they have
/// loaded. The trust stores contain 250 additional CAs, which enlarge the CA list that a server sends in its handshake.
#[test]
fn three_nodes_rotate_their_certificate_authority_under_load() -> Result<()> {
    let dir = TempDir::new("stores")?;
    let name = |n| format!("Example Trust Services Incorporated, Root Certification Authority {n}");
    let others = (0..250)
        .map(|n| Ok(Authority::new(&name(n), ninety_day_validity()?)?))
        .collect::<Result<Vec<_>>>()?;
    let (old, new) = (
        Authority::new("old", ninety_day_validity()?)?,
        Authority::new("new", ninety_day_validity()?)?,
    );
    let write = |issuer, trusted: &[&Authority]| {
        let trusted = Vec::from_iter(others.iter().chain(trusted.iter().copied()));
        let key_store = issue_key_store(&dir.path().join("node"), issuer, "localhost")?;
        anyhow::Ok((key_store, write_trust_store(dir.path().join("trust"), &trusted)?))
    };
    let (key_store, trust_store) = write(&old, &[&old])?;
    let unchanged = dir.path().join("static").display().to_string();
    std::fs::copy(&trust_store, &unchanged)?;
    let first =
        Node::start(NodeKind::under_test(), inter_broker_tls_options(&key_store, &unchanged))?;
    let broker = |id, trust_store| {
        Node::start_broker(
            NodeKind::under_test(),
            &first,
            inter_broker_tls_options(&key_store, trust_store).with_property("node.id", id),
        )
    };
    let (second, mut third) = (broker("2", &unchanged)?, broker("3", &trust_store)?);
    let create = r#"CreateTopics 7 {"topics": [{"name": "t", "numPartitions": 3, "replicationFactor": 3}], "timeoutMs": 20000}
  until topics[0].errorCode = 0"#;
    connect_as_admin(&first)?.run(create)?;
    let (is_done, acknowledged) = (AtomicBool::new(false), AtomicUsize::new(0));
    std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            let mut producers = [connect_as_admin(&first)?, connect_as_admin(&second)?];
            while !is_done.load(Ordering::Relaxed) {
                for producer in &mut producers {
                    acknowledged.fetch_add(produce(producer)?, Ordering::Relaxed);
                }
            }
            anyhow::Ok(())
        });
        let steps: [(_, &[&Authority]); 3] =
            [(&old, &[&old, &new]), (&new, &[&old, &new]), (&new, &[&new])];
        let rotated = steps.into_iter().try_for_each(|(issuer, trusted)| {
            write(issuer, trusted)?;
            for (id, node) in (1..).zip([&first, &second, &third]) {
                let error = alter_broker_configs(&mut connect_as_admin(node)?, id, &[(KEY_STORE, &key_store), (TRUST_STORE, &trust_store)])?;
                ensure!(error.is_none(), "broker {id}: {error:?}");
            }
            third.stop()?;
            third.restart()?;
            // The other brokers must also fetch from the restarted broker.
            let elect = r#"ElectLeaders 2 {"electionType": 0, "topicPartitions": null, "timeoutMs": 20000}"#;
            wait_until("the third broker to become a leader", TIMEOUT, || {
                let leads = || connect_as_admin(&third).and_then(|mut it| it.run(elect).and_then(|_| produce(&mut it)));
                leads().is_ok_and(|count| 0 < count) && are_all_in_sync(&first).unwrap_or(false)
            })
            .with_context(|| first.output_tail())
        });
        is_done.store(true, Ordering::Relaxed);
        load.join().ok().context("the producer thread panicked")?.and(rotated)
    })?;
    ensure!(0 < acknowledged.into_inner());
    Ok(())
}
