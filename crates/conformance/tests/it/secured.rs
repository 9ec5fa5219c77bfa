//! Kafka's tools with TLS and password authentication, using one config that both Kafka and Ottla start from.
#![allow(clippy::disallowed_methods, reason = "the test writes the files that the tools read")]

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_conformance::{ensure_java, run_tool};
use ottla_testkit::{Kind, Node, NodeOptions, wait_until};

const LIMIT: Duration = Duration::from_secs(60);
const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule required";
const SCRAM: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required";

/// Returns the path of a test key store in the `tls` crate. Every password is `secret`.
fn store(name: &str) -> String {
    format!("{}/../tls/tests/stores/{name}", env!("CARGO_MANIFEST_DIR"))
}

/// Returns options for a node with a SASL_SSL listener `SECURE`, for the users `ada` and `bob`, next to the plaintext
/// listener.
pub(crate) fn options() -> NodeOptions {
    let map = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SECURE:SASL_SSL";
    let mut options = NodeOptions::default()
        .with("listener.security.protocol.map", map)
        .with("sasl.enabled.mechanisms", "SCRAM-SHA-256,PLAIN")
        .with("listener.name.secure.scram-sha-256.sasl.jaas.config", &format!("{SCRAM};"))
        .with("listener.name.secure.plain.sasl.jaas.config", &format!("{PLAIN} user_bob=\"b=b\";"))
        .with("ssl.keystore.location", &store("server.p12"))
        .with("ssl.keystore.type", "PKCS12")
        .with("ssl.keystore.password", "secret")
        .with("ssl.key.password", "secret");
    options.format_arguments =
        ["--add-scram", "SCRAM-SHA-256=[name=ada,password=hush]"].map(str::to_owned).into();
    options.listeners = vec!["SECURE"];
    options
}

/// Returns the client properties for authenticating on that listener, each with `prefix`.
pub(crate) fn settings(prefix: &str, mechanism: &str, login: &str) -> String {
    let trust = store("trust.jks");
    let settings = [
        ("security.protocol", "SASL_SSL"),
        ("sasl.mechanism", mechanism),
        ("sasl.jaas.config", login),
        ("ssl.truststore.location", &trust),
        ("ssl.truststore.password", "secret"),
    ];
    settings.iter().map(|(key, value)| format!("{prefix}{key}={value}\n")).collect()
}

/// Like [`settings`], for the user `bob`.
pub(crate) fn settings_of_bob(prefix: &str) -> String {
    settings(prefix, "PLAIN", &format!("{PLAIN} username=\"bob\" password=\"b=b\";"))
}

#[test]
fn kafkas_tools_log_in_over_tls() -> Result<()> {
    ensure_java!();
    for kind in [Kind::Kafka, Kind::Ottla] {
        let node = Node::start(kind, options())?;
        let address = node.listener("SECURE")?.to_owned();
        let client = |name: &str, text: String| -> Result<String> {
            let path = node.folder().join(name);
            fs::write(&path, text)?;
            Ok(path.to_str().context("path")?.to_owned())
        };
        let ada = format!("{SCRAM} username=\"ada\" password=\"hush\";");
        let ada = client("ada", settings("", "SCRAM-SHA-256", &ada))?;
        let bob = client("bob", settings_of_bob(""))?;
        let at = ["--bootstrap-server", &address];
        let create = [&at[..], &["--command-config", &ada, "--create", "--topic", "t"]].concat();
        let ran = run_tool("kafka-topics", &create, "")?;
        ensure!(ran.code == Some(0), "{kind:?}: {}{}", ran.stdout, ran.stderr);
        let produce = [&at[..], &["--command-config", &bob, "--topic", "t"]].concat();
        let ran = run_tool("kafka-console-producer", &produce, "one\ntwo\n")?;
        ensure!(ran.code == Some(0), "{kind:?}: {}{}", ran.stdout, ran.stderr);
        let consume =
            ["--command-config", &ada, "--topic", "t", "--from-beginning", "--max-messages", "2"];
        let ran = run_tool("kafka-console-consumer", &[&at[..], &consume].concat(), "")?;
        ensure!(ran.stdout.contains("one\ntwo\n"), "{kind:?}: {}{}", ran.stdout, ran.stderr);

        let wrong = format!("{SCRAM} username=\"ada\" password=\"hash\";");
        let wrong = client("wrong", settings("", "SCRAM-SHA-256", &wrong))?;
        let list = [&at[..], &["--command-config", &wrong, "--list"]].concat();
        let ran = run_tool("kafka-topics", &list, "")?;
        let said = format!("{}{}", ran.stdout, ran.stderr);
        let expected = "Authentication failed during authentication due to invalid credentials with SASL mechanism SCRAM-SHA-256";
        ensure!(ran.code == Some(1) && said.contains(expected), "{kind:?}: {said}");
        wait_until("the node to keep serving requests", LIMIT, || {
            run_tool("kafka-topics", &[&at[..], &["--command-config", &ada, "--list"]].concat(), "")
                .is_ok_and(|ran| ran.stdout.contains('t'))
        })?;
    }
    Ok(())
}

/// Returns options for a cluster node with authentication between nodes and ACLs for clients. The plaintext listener is
/// for the administrator.
fn member(id: &str) -> NodeOptions {
    let broker = format!("{PLAIN} username=\"broker\" password=\"b\" user_broker=\"b\";");
    let mut options = NodeOptions::default()
        .with("node.id", id)
        .with(
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:SASL_SSL,SECURE:SASL_SSL",
        )
        .with("inter.broker.listener.name", "SECURE")
        .with("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-256")
        .with("listener.name.controller.sasl.enabled.mechanisms", "PLAIN")
        .with("sasl.mechanism.inter.broker.protocol", "PLAIN")
        .with("sasl.mechanism.controller.protocol", "PLAIN")
        .with("listener.name.secure.scram-sha-256.sasl.jaas.config", &format!("{SCRAM};"))
        .with("listener.name.secure.plain.sasl.jaas.config", &broker)
        .with("listener.name.controller.plain.sasl.jaas.config", &broker)
        .with("ssl.keystore.location", &store("server.p12"))
        .with("ssl.keystore.type", "PKCS12")
        .with("ssl.keystore.password", "secret")
        .with("ssl.key.password", "secret")
        .with("ssl.truststore.location", &store("trust.jks"))
        .with("ssl.truststore.password", "secret")
        .with("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")
        .with("super.users", "User:broker;User:ANONYMOUS");
    options.listeners = vec!["SECURE"];
    options
}

/// Users, ACLs and forwarded requests behave the same on Kafka and Ottla nodes, whichever is the controller.
#[test]
fn kafkas_nodes_and_ours_share_a_secured_cluster() -> Result<()> {
    ensure_java!();
    for (controller, broker) in [(Kind::Ottla, Kind::Kafka), (Kind::Kafka, Kind::Ottla)] {
        let first = Node::start(controller, member("1"))?;
        let second = Node::start_broker(broker, &first, member("2"))?;
        let pair = format!("controller {controller:?}, broker {broker:?}");
        let path = first.folder().join("ada");
        let login = format!("{SCRAM} username=\"ada\" password=\"hush\";");
        fs::write(&path, settings("", "SCRAM-SHA-256", &login))?;
        let ada = path.to_str().context("path")?;
        let run = |tool: &str, at: &str, words: &[&str], stdin: &str| {
            run_tool(tool, &[&["--bootstrap-server", at], words].concat(), stdin)
        };
        let must = |tool: &str, words: &[&str]| -> Result<()> {
            let ran = run(tool, second.bootstrap(), words, "")?;
            let (out, err) = (&ran.stdout, &ran.stderr);
            ensure!(ran.code == Some(0), "{pair}: {tool} {words:?}: {out}{err}\n{}", first.tail());
            Ok(())
        };
        wait_until("both brokers", LIMIT, || {
            let words =
                ["--create", "--if-not-exists", "--topic", "t", "--replica-assignment", "1:2"];
            must("kafka-topics", &words).is_ok()
        })?;
        let user = ["--alter", "--entity-type", "users", "--entity-name", "ada"];
        let password = ["--add-config", "SCRAM-SHA-256=[iterations=4096,password=hush]"];
        must("kafka-configs", &[&user[..], &password].concat())?;
        let grant = ["--add", "--allow-principal", "User:ada", "--topic"];
        let rights = ["t", "--operation", "Read", "--operation", "Write"];
        must("kafka-acls", &[&grant[..], &rights].concat())?;
        for (at, name) in [(&first, "first"), (&second, "second")] {
            let address = at.listener("SECURE")?;
            let as_ada = |tool: &str, words: &[&str], stdin: &str| {
                run(tool, address, &[&["--command-config", ada], words].concat(), stdin)
            };
            wait_until("the user and ACLs to propagate", LIMIT, || {
                let listed = as_ada("kafka-topics", &["--list"], "");
                listed.is_ok_and(|ran| ran.code == Some(0) && ran.stdout.trim() == "t")
            })
            .with_context(|| pair.clone())?;
            let acks = ["--topic", "t", "--command-property", "acks=all"];
            let ran = as_ada("kafka-console-producer", &acks, &format!("{name}\n"))?;
            ensure!(ran.code == Some(0), "{pair}: {}{}", ran.stdout, ran.stderr);
            // The broker forwards this request with the user's principal.
            let mine = format!("of-{name}");
            let create = ["--create", "--topic", &mine];
            let ran = as_ada("kafka-topics", &create, "")?;
            let said = format!("{}{}", ran.stdout, ran.stderr);
            ensure!(ran.code == Some(1) && said.contains("uthorization"), "{pair}: {said}");
            must("kafka-acls", &[&grant[..], &[&mine, "--operation", "Create"]].concat())?;
            wait_until("the Create ACL to propagate", LIMIT, || {
                as_ada("kafka-topics", &create, "").is_ok_and(|ran| ran.code == Some(0))
            })
            .with_context(|| pair.clone())?;
        }
        let all = ["--topic", "t", "--from-beginning", "--max-messages", "2", "--partition", "0"];
        let words = [&["--command-config", ada], &all[..]].concat();
        let ran = run("kafka-console-consumer", second.listener("SECURE")?, &words, "")?;
        ensure!(ran.stdout.contains("first\nsecond\n"), "{pair}: {}{}", ran.stdout, ran.stderr);
    }
    Ok(())
}
