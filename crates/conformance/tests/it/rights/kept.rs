//! Persistence of users and ACLs: Apache Kafka and Ottla take turns on one directory, and each loads the ACLs, SCRAM
//! users and delegation tokens that the other wrote.

use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::script::{Entrance, Side, differences};
use ottla_conformance::{Tools, ensure_java};
use ottla_testkit::codec::from_hex;
use ottla_testkit::wire::to_base64;
use ottla_testkit::{Kind, Node, NodeOptions, Ran, ottla_binary, run_bounded, wait_until};
use serde_json::Value as Json;

use super::{PASSWORD, PLAIN, run};

const LIMIT: Duration = Duration::from_secs(40);
const SCRAM: &str = "org.apache.kafka.common.security.scram.ScramLoginModule required";

/// Requests that describe a node's ACLs, SCRAM users and delegation tokens.
const ASKED: [&str; 3] = [
    r#"DescribeAcls 3 {"resourceTypeFilter": 1, "patternTypeFilter": 1, "resourceNameFilter": null, "principalFilter": null, "hostFilter": null, "operation": 1, "permissionType": 1}"#,
    r#"DescribeUserScramCredentials 0 {"users": null}"#,
    r#"DescribeDelegationToken 3 {"owners": null}"#,
];

#[test]
fn users_and_rights_go_from_kafka_to_ottla_and_back() -> Result<()> {
    ensure_java!();
    let mut node = Node::prepare(options())?;
    let address = node.listener("LOGIN")?.to_owned();
    node.format(Kind::Kafka)?;
    let (mut logins, mut left) = (Vec::new(), Vec::new());
    for (turn, owner) in [Kind::Kafka, Kind::Ottla, Kind::Kafka].into_iter().enumerate() {
        node.start_as(owner)?;
        let taken = take_turn(&node, &address, turn, &mut logins, &left);
        left = taken.with_context(|| format!("turn {turn}, {owner:?}\n{}", node.tail()))?;
        node.stop()?;
    }
    Ok(())
}

#[test]
fn kafka_delegation_tokens_by_its_name_shows_what_kafkas_own_shows() -> Result<()> {
    ensure_java!();
    let node = Node::start(Kind::target(), options())?;
    let file = node.folder().join("client");
    let login = format!("{PLAIN} username=\"root\" password=\"{PASSWORD}\";");
    std::fs::write(
        &file,
        format!("security.protocol=SASL_PLAINTEXT\nsasl.mechanism=PLAIN\nsasl.jaas.config={login}"),
    )?;
    let reach = [
        "--bootstrap-server",
        node.listener("LOGIN")?,
        "--command-config",
        file.to_str().context("path")?,
    ];
    let words = |line: &str| {
        reach.into_iter().chain(line.split(' ')).map(str::to_owned).collect::<Vec<_>>()
    };
    let tool = "kafka-delegation-tokens";
    let ours = |line: &str| {
        let ran =
            run_bounded(Command::new(ottla_binary()?).arg0(tool).args(words(line)), "", LIMIT)?;
        ensure!(ran.code == Some(0), "{line}: {ran:?}");
        Ok(ran.stdout)
    };
    let shows = |text: &str| {
        wait_until(text, LIMIT, || ours("--describe").is_ok_and(|all| all.contains(text)))
    };
    let made = ours("--create --max-life-time-period -1 --renewer-principal User:ada")?;
    let row = made.lines().last().context("no token")?;
    shows(row)?;
    let of_root = "--describe --owner-principal User:root";
    assert_eq!(Tools::start(node.folder())?.run(tool, &words(of_root), "")?.stdout, ours(of_root)?);
    let hmac = row.split_whitespace().nth(1).context("no hmac")?;
    let renewed = ours(&format!("--renew --hmac {hmac} --renew-time-period 3600000"))?;
    ensure!(!renewed.contains(hmac));
    shows(renewed.split_whitespace().last().context("no date")?)?;
    ours(&format!("--expire --hmac {hmac} --expiry-time-period -1"))?;
    shows("Total number of tokens : 0")
}

fn options() -> NodeOptions {
    let options = NodeOptions { listeners: vec!["LOGIN"], ..NodeOptions::default() };
    options
        .with(
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,LOGIN:SASL_PLAINTEXT",
        )
        .with("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-512")
        .with(
            "listener.name.login.plain.sasl.jaas.config",
            &format!("{PLAIN} user_root=\"{PASSWORD}\";"),
        )
        .with("listener.name.login.scram-sha-512.sasl.jaas.config", &format!("{SCRAM};"))
        .with("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")
        // The node itself does not authenticate here.
        .with("super.users", "User:root;User:ANONYMOUS")
        .with("delegation.token.secret.key", "secret")
}

/// Checks the state that earlier brokers left, adds a user, an ACL and a token, and returns the new state.
fn take_turn(
    node: &Node,
    address: &str,
    turn: usize,
    logins: &mut Vec<String>,
    left: &[Json],
) -> Result<Vec<Json>> {
    let root = Entrance {
        address: address.to_owned(),
        login: Some(("root".to_owned(), PASSWORD.to_owned())),
    };
    let controller = Entrance { address: node.controller().to_owned(), login: None };
    let mut side = Side::enter(node, [root, controller])?;
    let mut known = || ASKED.iter().map(|ask| run(&mut side, ask)).collect::<Result<Vec<_>>>();
    for (before, now) in left.iter().zip(known()?) {
        let mut changed = differences(before, &now);
        // Without an error, Kafka sends either a null or an empty message.
        changed.retain(|(path, ..)| !path.ends_with("rrorMessage"));
        ensure!(changed.is_empty(), "{changed:?}");
    }
    let user = format!("ada{turn}");
    let admin = format!(
        "sasl.mechanism=PLAIN\nsasl.jaas.config={PLAIN} username=\"root\" password=\"{PASSWORD}\";"
    );
    let client = |login: &str, arguments: &[&str], stdin: &str| -> Result<Ran> {
        let file = node.folder().join("client");
        std::fs::write(&file, format!("security.protocol=SASL_PLAINTEXT\n{login}\n"))?;
        let mut command = Command::new(ottla_binary()?);
        command.args(["-b", address, "--timeout", "20", "--command-config"]).arg(file);
        run_bounded(command.args(arguments), stdin, LIMIT)
    };
    for arguments in [
        &["topic", "create", &format!("t{turn}")][..],
        &["user", "add", &user],
        &["acl", "grant", &user, "describe", "--topic", &format!("t{turn}")],
    ] {
        let ran = client(&admin, arguments, "of her own\n")?;
        ensure!(ran.code == Some(0), "{arguments:?}: {}{}", ran.stdout, ran.stderr);
    }
    let token = r#"CreateDelegationToken 3 {"ownerPrincipalType": null, "ownerPrincipalName": null, "renewers": [], "maxLifetimeMs": -1}"#;
    let token = run(&mut side, token)?;
    let text = |field: &str| token[field].as_str().context(token.to_string());
    let (id, key) = (text("tokenId")?, to_base64(&from_hex(text("hmac")?)));
    logins.push(format!("username=\"{user}\" password=\"of her own\""));
    logins.push(format!("username=\"{id}\" password=\"{key}\" tokenauth=\"true\""));
    for (at, login) in logins.iter().enumerate() {
        let login = format!("sasl.mechanism=SCRAM-SHA-512\nsasl.jaas.config={SCRAM} {login};");
        // Each user sees the topic in its ACL, and the token's owner sees all topics.
        let topic = format!("t{}", at / 2);
        let mut last = None;
        let seen = wait_until("a topic that the user may see", LIMIT, || {
            last = client(&login, &["topic", "list"], "").ok();
            last.as_ref().is_some_and(|ran| ran.code == Some(0) && ran.stdout.contains(&topic))
        });
        seen.with_context(|| format!("{login}: {last:?}"))?;
    }
    let mut known = || ASKED.iter().map(|ask| run(&mut side, ask)).collect::<Result<Vec<_>>>();
    let mut all = known()?;
    // Kafka lists a new token only after a short delay.
    wait_until("all tokens", LIMIT, || {
        all = known().unwrap_or_default();
        all.last().is_some_and(|all| all["tokens"].as_array().map(Vec::len) == Some(turn + 1))
    })?;
    Ok(all)
}
