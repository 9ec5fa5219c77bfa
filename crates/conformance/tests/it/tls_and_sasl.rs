//! Kafka's tools with TLS and password authentication, using one config that both Kafka and Ottla start from.
#![allow(clippy::disallowed_methods, reason = "the test writes the files that the tools read")]

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_conformance::{ensure_java, run_tool};
use ottla_testkit::{Node, NodeKind, NodeOptions, tls_store_path, wait_until};

const TIMEOUT: Duration = Duration::from_secs(60);
pub(crate) const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
pub(crate) const SCRAM: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required";

/// Returns options for a node with a plaintext listener and a SASL_SSL listener `SECURE` for the users `ada` and `bob`.
pub(crate) fn options() -> NodeOptions {
    let map = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SECURE:SASL_SSL";
    let mut options = NodeOptions::default()
        .with_property("listener.security.protocol.map", map)
        .with_property("sasl.enabled.mechanisms", "SCRAM-SHA-256,PLAIN")
        .with_property("listener.name.secure.scram-sha-256.sasl.jaas.config", &format!("{SCRAM};"))
        .with_property(
            "listener.name.secure.plain.sasl.jaas.config",
            &format!("{PLAIN} user_bob=\"b=b\";"),
        )
        .with_property("ssl.keystore.location", &tls_store_path("server.p12"))
        .with_property("ssl.keystore.type", "PKCS12")
        .with_property("ssl.keystore.password", "secret")
        .with_property("ssl.key.password", "secret");
    options.format_arguments =
        ["--add-scram", "SCRAM-SHA-256=[name=ada,password=hush]"].map(str::to_owned).into();
    options.listeners = vec!["SECURE"];
    options
}

/// Returns the client properties for authenticating on the `SECURE` listener, with `prefix` before each key.
pub(crate) fn client_settings(prefix: &str, mechanism: &str, jaas_config: &str) -> String {
    let trust = tls_store_path("trust.jks");
    let settings = [
        ("security.protocol", "SASL_SSL"),
        ("sasl.mechanism", mechanism),
        ("sasl.jaas.config", jaas_config),
        ("ssl.truststore.location", &trust),
        ("ssl.truststore.password", "secret"),
    ];
    settings.iter().map(|(key, value)| format!("{prefix}{key}={value}\n")).collect()
}

/// Like [`client_settings`], for the user `bob`.
pub(crate) fn bob_settings(prefix: &str) -> String {
    client_settings(prefix, "PLAIN", &format!("{PLAIN} username=\"bob\" password=\"b=b\";"))
}

#[test]
fn kafka_tools_authenticate_over_tls() -> Result<()> {
    ensure_java!();
    for kind in [NodeKind::Kafka, NodeKind::Ottla] {
        let node = Node::start(kind, options())?;
        let address = node.listener("SECURE")?.to_owned();
        let client = |name: &str, text: String| -> Result<String> {
            let path = node.dir().join(name);
            fs::write(&path, text)?;
            Ok(path.to_str().context("path")?.to_owned())
        };
        let ada = format!("{SCRAM} username=\"ada\" password=\"hush\";");
        let ada = client("ada", client_settings("", "SCRAM-SHA-256", &ada))?;
        let bob = client("bob", bob_settings(""))?;
        let bootstrap = ["--bootstrap-server", &address];
        let create =
            [&bootstrap[..], &["--command-config", &ada, "--create", "--topic", "t"]].concat();
        let output = run_tool("kafka-topics", &create, "")?;
        ensure!(output.code == Some(0), "{kind:?}: {}{}", output.stdout, output.stderr);
        let produce = [&bootstrap[..], &["--command-config", &bob, "--topic", "t"]].concat();
        let output = run_tool("kafka-console-producer", &produce, "one\ntwo\n")?;
        ensure!(output.code == Some(0), "{kind:?}: {}{}", output.stdout, output.stderr);
        let consume =
            ["--command-config", &ada, "--topic", "t", "--from-beginning", "--max-messages", "2"];
        let output = run_tool("kafka-console-consumer", &[&bootstrap[..], &consume].concat(), "")?;
        ensure!(
            output.stdout.contains("one\ntwo\n"),
            "{kind:?}: {}{}",
            output.stdout,
            output.stderr
        );

        let wrong = format!("{SCRAM} username=\"ada\" password=\"hash\";");
        let wrong = client("wrong", client_settings("", "SCRAM-SHA-256", &wrong))?;
        let list = [&bootstrap[..], &["--command-config", &wrong, "--list"]].concat();
        let output = run_tool("kafka-topics", &list, "")?;
        let printed = format!("{}{}", output.stdout, output.stderr);
        let expected = "Authentication failed during authentication due to invalid credentials with SASL mechanism SCRAM-SHA-256";
        ensure!(output.code == Some(1) && printed.contains(expected), "{kind:?}: {printed}");
        wait_until("the node to keep serving requests", TIMEOUT, || {
            run_tool(
                "kafka-topics",
                &[&bootstrap[..], &["--command-config", &ada, "--list"]].concat(),
                "",
            )
            .is_ok_and(|output| output.stdout.contains('t'))
        })?;
    }
    Ok(())
}

/// Returns options for a cluster node with authentication between nodes and ACLs for clients. The plaintext listener is
/// for the administrator.
pub(crate) fn cluster_node_options(id: &str) -> NodeOptions {
    let broker = format!("{PLAIN} username=\"broker\" password=\"b\" user_broker=\"b\";");
    let mut options = NodeOptions::default()
        .with_property("node.id", id)
        .with_property(
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_SSL,SECURE:SASL_SSL",
        )
        .with_property("inter.broker.listener.name", "SECURE")
        .with_property("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256")
        .with_property("listener.name.controller.sasl.enabled.mechanisms", "PLAIN")
        .with_property("sasl.mechanism.inter.broker.protocol", "PLAIN")
        .with_property("sasl.mechanism.controller.protocol", "PLAIN")
        .with_property("listener.name.secure.scram-sha-256.sasl.jaas.config", &format!("{SCRAM};"))
        .with_property("listener.name.secure.plain.sasl.jaas.config", &broker)
        .with_property("listener.name.controller.plain.sasl.jaas.config", &broker)
        .with_property("ssl.keystore.location", &tls_store_path("server.p12"))
        .with_property("ssl.keystore.type", "PKCS12")
        .with_property("ssl.keystore.password", "secret")
        .with_property("ssl.key.password", "secret")
        .with_property("ssl.truststore.location", &tls_store_path("trust.jks"))
        .with_property("ssl.truststore.password", "secret")
        .with_property(
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        )
        .with_property("super.users", "User:broker;User:ANONYMOUS");
    options.listeners = vec!["SECURE"];
    options
}

/// Users, ACLs and forwarded requests behave the same on Kafka and Ottla nodes, whichever is the controller.
#[test]
fn kafka_and_ottla_nodes_share_a_secured_cluster() -> Result<()> {
    ensure_java!();
    for (controller, broker) in
        [(NodeKind::Ottla, NodeKind::Kafka), (NodeKind::Kafka, NodeKind::Ottla)]
    {
        let first = Node::start(controller, cluster_node_options("1"))?;
        let second = Node::start_broker(broker, &first, cluster_node_options("2"))?;
        let pair = format!("controller {controller:?}, broker {broker:?}");
        let path = first.dir().join("ada");
        let jaas_config = format!("{SCRAM} username=\"ada\" password=\"hush\";");
        fs::write(&path, client_settings("", "SCRAM-SHA-256", &jaas_config))?;
        let ada = path.to_str().context("path")?;
        let run = |tool: &str, at: &str, args: &[&str], stdin: &str| {
            run_tool(tool, &[&["--bootstrap-server", at], args].concat(), stdin)
        };
        let run_ok = |tool: &str, args: &[&str]| -> Result<()> {
            let output = run(tool, second.bootstrap(), args, "")?;
            let (out, err) = (&output.stdout, &output.stderr);
            ensure!(
                output.code == Some(0),
                "{pair}: {tool} {args:?}: {out}{err}\n{}",
                first.output_tail()
            );
            Ok(())
        };
        wait_until("both brokers", TIMEOUT, || {
            let args =
                ["--create", "--if-not-exists", "--topic", "t", "--replica-assignment", "1:2"];
            run_ok("kafka-topics", &args).is_ok()
        })?;
        let user = ["--alter", "--entity-type", "users", "--entity-name", "ada"];
        let password = ["--add-config", "SCRAM-SHA-256=[iterations=4096,password=hush]"];
        run_ok("kafka-configs", &[&user[..], &password].concat())?;
        let grant = ["--add", "--allow-principal", "User:ada", "--topic"];
        let operations = ["t", "--operation", "Read", "--operation", "Write"];
        run_ok("kafka-acls", &[&grant[..], &operations].concat())?;
        for (at, name) in [(&first, "first"), (&second, "second")] {
            let address = at.listener("SECURE")?;
            let as_ada = |tool: &str, args: &[&str], stdin: &str| {
                run(tool, address, &[&["--command-config", ada], args].concat(), stdin)
            };
            wait_until("the user and ACLs to propagate", TIMEOUT, || {
                let listed = as_ada("kafka-topics", &["--list"], "");
                listed.is_ok_and(|output| output.code == Some(0) && output.stdout.trim() == "t")
            })
            .with_context(|| pair.clone())?;
            let acks = ["--topic", "t", "--command-property", "acks=all"];
            let output = as_ada("kafka-console-producer", &acks, &format!("{name}\n"))?;
            ensure!(output.code == Some(0), "{pair}: {}{}", output.stdout, output.stderr);
            // The broker forwards this request with the user's principal.
            let new_topic = format!("of-{name}");
            let create = ["--create", "--topic", &new_topic];
            let output = as_ada("kafka-topics", &create, "")?;
            let printed = format!("{}{}", output.stdout, output.stderr);
            ensure!(
                output.code == Some(1) && printed.contains("uthorization"),
                "{pair}: {printed}"
            );
            run_ok("kafka-acls", &[&grant[..], &[&new_topic, "--operation", "Create"]].concat())?;
            wait_until("the Create ACL to propagate", TIMEOUT, || {
                as_ada("kafka-topics", &create, "").is_ok_and(|output| output.code == Some(0))
            })
            .with_context(|| pair.clone())?;
        }
        let all = ["--topic", "t", "--from-beginning", "--max-messages", "2", "--partition", "0"];
        let args = [&["--command-config", ada], &all[..]].concat();
        let output = run("kafka-console-consumer", second.listener("SECURE")?, &args, "")?;
        ensure!(
            output.stdout.contains("first\nsecond\n"),
            "{pair}: {}{}",
            output.stdout,
            output.stderr
        );
    }
    Ok(())
}
