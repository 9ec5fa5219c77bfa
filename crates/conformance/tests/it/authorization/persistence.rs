//! Persistence of users and ACLs: Apache Kafka and Ottla take turns on one directory, and each loads the ACLs, SCRAM
//! users and delegation tokens that the other wrote.

use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::script::{Endpoint, ScriptRunner, differences};
use ottla_conformance::{ToolRunner, ensure_java};
use ottla_testkit::codec::from_hex;
use ottla_testkit::wire::to_base64;
use ottla_testkit::{
    Node, NodeKind, NodeOptions, ProgramOutput, ottla_binary, run_with_timeout, wait_until,
};
use serde_json::Value as Json;

use super::{PASSWORD, PLAIN};

const TIMEOUT: Duration = Duration::from_secs(40);
const SCRAM: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required";

/// Requests that describe a node's ACLs, SCRAM users and delegation tokens.
const DESCRIBE_REQUESTS: [&str; 3] = [
    r#"DescribeAcls 3 {"resourceTypeFilter": 1, "patternTypeFilter": 1, "resourceNameFilter": null, "principalFilter": null, "hostFilter": null, "operation": 1, "permissionType": 1}"#,
    r#"DescribeUserScramCredentials 0 {"users": null}"#,
    r#"DescribeDelegationToken 3 {"owners": null}"#,
];

#[test]
fn users_and_acls_survive_kafka_to_ottla_and_back() -> Result<()> {
    ensure_java!();
    let mut node = Node::prepare(options())?;
    let address = node.listener("LOGIN")?.to_owned();
    node.format(NodeKind::Kafka)?;
    let (mut credentials, mut previous) = (Vec::new(), Vec::new());
    for (turn, broker) in
        [NodeKind::Kafka, NodeKind::Ottla, NodeKind::Kafka].into_iter().enumerate()
    {
        node.start_as(broker)?;
        let result = verify_and_extend_state(&node, &address, turn, &mut credentials, &previous);
        previous =
            result.with_context(|| format!("turn {turn}, {broker:?}\n{}", node.output_tail()))?;
        node.stop()?;
    }
    Ok(())
}

#[test]
fn delegation_tokens_tool_matches_kafka() -> Result<()> {
    ensure_java!();
    let node = Node::start(NodeKind::under_test(), options())?;
    let file = node.dir().join("client");
    let jaas = format!("{PLAIN} username=\"root\" password=\"{PASSWORD}\";");
    std::fs::write(
        &file,
        format!("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config={jaas}"),
    )?;
    let connection_args = [
        "--bootstrap-server",
        node.listener("LOGIN")?,
        "--command-config",
        file.to_str().context("path")?,
    ];
    let args = |line: &str| {
        connection_args.into_iter().chain(line.split(' ')).map(str::to_owned).collect::<Vec<_>>()
    };
    let tool = "kafka-delegation-tokens";
    let run_ottla = |line: &str| {
        let output = run_with_timeout(
            Command::new(ottla_binary()?).arg0(tool).args(args(line)),
            "",
            TIMEOUT,
        )?;
        ensure!(output.code == Some(0), "{line}: {output:?}");
        Ok(output.stdout)
    };
    let wait_for_listing = |text: &str| {
        wait_until(text, TIMEOUT, || run_ottla("--describe").is_ok_and(|all| all.contains(text)))
    };
    let created = run_ottla("--create --max-life-time-period -1 --renewer-principal User:ada")?;
    let row = created.lines().last().context("no token")?;
    wait_for_listing(row)?;
    let describe_root = "--describe --owner-principal User:root";
    assert_eq!(
        ToolRunner::start(node.dir())?.run(tool, &args(describe_root), "")?.stdout,
        run_ottla(describe_root)?
    );
    let hmac = row.split_whitespace().nth(1).context("no hmac")?;
    let renewed = run_ottla(&format!("--renew --hmac {hmac} --renew-time-period 3600000"))?;
    ensure!(!renewed.contains(hmac));
    wait_for_listing(renewed.split_whitespace().last().context("no date")?)?;
    run_ottla(&format!("--expire --hmac {hmac} --expiry-time-period -1"))?;
    wait_for_listing("Total number of tokens : 0")
}

fn options() -> NodeOptions {
    let options = NodeOptions { listeners: vec!["LOGIN"], ..NodeOptions::default() };
    options
        .with_property(
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,LOGIN:SASL_PLAINTEXT",
        )
        .with_property("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-512")
        .with_property(
            "listener.name.login.plain.sasl.jaas.config",
            &format!("{PLAIN} user_root=\"{PASSWORD}\";"),
        )
        .with_property("listener.name.login.scram-sha-512.sasl.jaas.config", &format!("{SCRAM};"))
        .with_property(
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        )
        // The node's own connections are not authenticated, so ANONYMOUS must be a super user.
        .with_property("super.users", "User:root;User:ANONYMOUS")
        .with_property("delegation.token.secret.key", "secret")
}

/// Checks the state that earlier brokers left, adds a user, an ACL and a token, and returns the new state.
fn verify_and_extend_state(
    node: &Node,
    address: &str,
    turn: usize,
    credentials: &mut Vec<String>,
    previous: &[Json],
) -> Result<Vec<Json>> {
    let root = Endpoint {
        address: address.to_owned(),
        credentials: Some(("root".to_owned(), PASSWORD.to_owned())),
    };
    let controller = Endpoint { address: node.controller_address().to_owned(), credentials: None };
    let mut runner = ScriptRunner::connect_to_endpoints(node, [root, controller])?;
    let mut describe_all =
        || DESCRIBE_REQUESTS.iter().map(|request| runner.run(request)).collect::<Result<Vec<_>>>();
    for (before, now) in previous.iter().zip(describe_all()?) {
        let mut changed = differences(before, &now);
        // Ignore error messages: on success, Kafka sends either null or an empty string.
        changed.retain(|(path, ..)| !path.ends_with("rrorMessage"));
        ensure!(changed.is_empty(), "{changed:?}");
    }
    let user = format!("ada{turn}");
    let admin = format!(
        "sasl.mechanism=PLAIN\nsasl.jaas.config={PLAIN} username=\"root\" password=\"{PASSWORD}\";"
    );
    let client = |jaas: &str, arguments: &[&str], stdin: &str| -> Result<ProgramOutput> {
        let file = node.dir().join("client");
        std::fs::write(&file, format!("security.protocol=SASL_PLAINTEXT\n{jaas}\n"))?;
        let mut command = Command::new(ottla_binary()?);
        command.args(["-b", address, "--timeout", "20", "--command-config"]).arg(file);
        run_with_timeout(command.args(arguments), stdin, TIMEOUT)
    };
    for arguments in [
        &["topic", "create", &format!("t{turn}")][..],
        &["user", "add", &user],
        &["acl", "grant", &user, "describe", "--topic", &format!("t{turn}")],
    ] {
        let output = client(&admin, arguments, "of her own\n")?;
        ensure!(output.code == Some(0), "{arguments:?}: {}{}", output.stdout, output.stderr);
    }
    let token = r#"CreateDelegationToken 3 {"ownerPrincipalType": null, "ownerPrincipalName": null, "renewers": [], "maxLifetimeMs": -1}"#;
    let token = runner.run(token)?;
    let text = |field: &str| token[field].as_str().context(token.to_string());
    let (id, key) = (text("tokenId")?, to_base64(&from_hex(text("hmac")?)));
    credentials.push(format!("username=\"{user}\" password=\"of her own\""));
    credentials.push(format!("username=\"{id}\" password=\"{key}\" tokenauth=\"true\""));
    for (at, jaas) in credentials.iter().enumerate() {
        let jaas = format!("sasl.mechanism=SCRAM-SHA-512\nsasl.jaas.config={SCRAM} {jaas};");
        // Each turn adds two credentials, and both may list that turn's topic: a SCRAM user, and a delegation token of
        // the super user `root`.
        let topic = format!("t{}", at / 2);
        let mut last = None;
        let seen = wait_until("a topic that the user may see", TIMEOUT, || {
            last = client(&jaas, &["topic", "list"], "").ok();
            last.as_ref()
                .is_some_and(|output| output.code == Some(0) && output.stdout.contains(&topic))
        });
        seen.with_context(|| format!("{jaas}: {last:?}"))?;
    }
    let mut describe_all =
        || DESCRIBE_REQUESTS.iter().map(|request| runner.run(request)).collect::<Result<Vec<_>>>();
    let mut all = describe_all()?;
    // Kafka lists a new token only after a short delay.
    wait_until("all tokens", TIMEOUT, || {
        all = describe_all().unwrap_or_default();
        all.last().is_some_and(|all| all["tokens"].as_array().map(Vec::len) == Some(turn + 1))
    })?;
    Ok(all)
}
