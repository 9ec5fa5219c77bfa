//! Listeners that accept tokens from an identity provider (OAUTHBEARER), and nodes that authenticate to each other with
//! them.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Folder, IdentityProvider, Kind, Node, NodeOptions, Process, Ran, wait_until};
use serde_json::json;

use crate::security::Secured;
use crate::support::{binary, check_failure, command, properties, succeeds_with};

const LIMIT: Duration = Duration::from_secs(40);
const PACKAGE: &str = "org.apache.kafka.common.security.oauthbearer";

/// Options for a node that validates this provider's tokens, and obtains its own tokens from it.
fn trusting(provider: &IdentityProvider) -> NodeOptions {
    let module = format!("{PACKAGE}.OAuthBearerLoginModule required;");
    let handler = format!("{PACKAGE}.OAuthBearerValidatorCallbackHandler");
    NodeOptions::default()
        .with("sasl.enabled.mechanisms", "OAUTHBEARER")
        .with("sasl.mechanism.inter.broker.protocol", "OAUTHBEARER")
        .with("sasl.mechanism.controller.protocol", "OAUTHBEARER")
        .with("sasl.jaas.config", &module)
        .with("listener.name.clients.oauthbearer.sasl.server.callback.handler.class", &handler)
        .with("sasl.oauthbearer.jwks.endpoint.url", &provider.keys_url())
        .with("sasl.oauthbearer.expected.audience", "kafka")
        .with("sasl.oauthbearer.expected.issuer", "test")
        .with("sasl.oauthbearer.token.endpoint.url", &provider.token_url())
        .with("sasl.oauthbearer.client.credentials.client.id", "node")
        .with("sasl.oauthbearer.client.credentials.client.secret", "node's")
}

/// Properties for a client that requests tokens from the provider.
fn asking(provider: &IdentityProvider, name: &str, password: &str) -> [String; 4] {
    [
        "security.protocol=SASL_PLAINTEXT".to_owned(),
        "sasl.mechanism=OAUTHBEARER".to_owned(),
        format!("sasl.oauthbearer.token.endpoint.url={}", provider.token_url()),
        format!(
            "sasl.jaas.config={PACKAGE}.OAuthBearerLoginModule required \
             clientId=\"{name}\" clientSecret=\"{password}\" scope=\"read\";"
        ),
    ]
}

/// A node, with helpers that run clients against it with a given token.
struct Bench {
    node: Secured,
    number: usize,
}

impl Bench {
    fn client(&mut self, settings: &[String]) -> Result<PathBuf> {
        self.number += 1;
        let lines: Vec<&str> = settings.iter().map(String::as_str).collect();
        self.node.client(&format!("client-{}", self.number), &lines)
    }

    fn list(&mut self, settings: &[String]) -> Result<Ran> {
        let client = self.client(settings)?;
        self.node.run(&client, &["topic", "list"], "")
    }

    /// Lists topics with a token from a file.
    fn show(&mut self, token: &str) -> Result<Ran> {
        let file = self.node.node.folder().join("token");
        fs::write(&file, format!("{token}\n"))?;
        self.list(&[
            "security.protocol=SASL_PLAINTEXT".to_owned(),
            "sasl.mechanism=OAUTHBEARER".to_owned(),
            format!("sasl.oauthbearer.token.endpoint.url=file://{}", file.display()),
            format!("sasl.jaas.config={PACKAGE}.OAuthBearerLoginModule required;"),
        ])
    }

    fn log(&self) -> String {
        self.node.process.output()
    }
}

#[test]
fn only_tokens_of_the_provider_open_a_listener() -> Result<()> {
    let provider = IdentityProvider::start(&[("ada", "hush")])?;
    let stranger = IdentityProvider::start(&[])?;
    // A node starts while its provider is down, and authenticates clients as soon as the provider is back.
    provider.set_down(true);
    let node = Secured::start("SASL_PLAINTEXT", trusting(&provider))?;
    let mut bench = Bench { node, number: 0 };
    let early = bench.show(&provider.token("ada", &json!({}))?)?;
    check_failure("a token before the JWKS is loaded", &early, 5, &["invalid_token"])?;
    let says = "keys of the identity provider cannot be fetched; no client can log in";
    ensure!(bench.log().contains(says), "{}", bench.log());
    provider.set_down(false);
    let ada = bench.client(&asking(&provider, "ada", "hush"))?;
    let asked = provider.requests("/token");
    let produced = bench.node.run(&ada, &["produce", "t"], "a\n")?;
    ensure!(produced.code == Some(0), "{}", produced.stderr);
    ensure!(
        provider.requests("/token") == asked + 1,
        "one token must be reused for all connections"
    );
    let ran = bench.list(&asking(&provider, "ada", "hash"))?;
    check_failure("a wrong password", &ran, 1, &["no token from http://", "401 (invalid_client)"])?;

    for (token, cause) in [
        (stranger.token("ada", &json!({}))?, "its signature is wrong"),
        (provider.token("ada", &json!({"iat": 1, "exp": 1_000_000}))?, "it has expired"),
        (provider.token("ada", &json!({"aud": "mail"}))?, "it is for [\"mail\"]"),
        (provider.token("ada", &json!({"iss": "other"}))?, "its issuer is another"),
    ] {
        let ran = bench.show(&token)?;
        check_failure(cause, &ran, 5, &["invalid_token"])?;
        ensure!(bench.log().contains(cause), "{cause}: {}", bench.log());
        ensure!(!bench.log().contains(&token), "a token is in the log");
    }
    Ok(())
}

#[test]
fn keys_may_change_and_the_provider_may_go_away() -> Result<()> {
    let provider = IdentityProvider::start(&[])?;
    let stranger = IdentityProvider::start(&[])?;
    let node = Secured::start("SASL_PLAINTEXT", trusting(&provider))?;
    let mut bench = Bench { node, number: 0 };
    let old = provider.token("ada", &json!({}))?;
    ensure!(
        bench.show(&old)?.code == Some(0),
        "a token signed with the first key must be accepted"
    );
    provider.change_key()?;
    let new = provider.token("ada", &json!({}))?;
    let ran = bench.show(&new)?;
    ensure!(ran.code == Some(0), "a new key must be fetched on its first use: {}", ran.stderr);
    check_failure("a retired key", &bench.show(&old)?, 5, &["invalid_token"])?;

    let fetched = provider.requests("/keys");
    for _ in 0..8 {
        // The provider has never published these keys.
        (0..3).try_for_each(|_| stranger.change_key())?;
        check_failure("an unknown key", &bench.show(&stranger.token("eve", &json!({}))?)?, 5, &[])?;
    }
    let more = provider.requests("/keys") - fetched;
    ensure!(more <= 4, "unknown keys caused {more} JWKS fetches");
    provider.set_down(true);
    let ran = bench.show(&new)?;
    ensure!(
        ran.code == Some(0),
        "cached keys must work while the provider is down: {}",
        ran.stderr
    );
    Ok(())
}

#[test]
fn keys_may_be_in_a_file() -> Result<()> {
    let provider = IdentityProvider::start(&[])?;
    let folder = Folder::new("keys")?;
    let file = folder.path().join("keys.json");
    fs::write(&file, provider.keys())?;
    let url = format!("file://{}", file.display());
    let options = trusting(&provider).with("sasl.oauthbearer.jwks.endpoint.url", &url);
    let mut bench = Bench { node: Secured::start("SASL_PLAINTEXT", options)?, number: 0 };
    for _ in 0..2 {
        let ran = bench.show(&provider.token("ada", &json!({}))?)?;
        ensure!(ran.code == Some(0), "{}", ran.stderr);
        provider.change_key()?;
        fs::write(&file, provider.keys())?;
    }
    ensure!(provider.requests("/keys") == 0, "the JWKS must be read only from the file");
    Ok(())
}

#[test]
fn nodes_log_in_at_each_other_with_tokens() -> Result<()> {
    let provider = IdentityProvider::start(&[("node", "node's"), ("ada", "hush")])?;
    provider.set_life(Duration::from_secs(10));
    let options = trusting(&provider)
        .with(
            "listener.security.protocol.map",
            "PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
        )
        .with("connections.max.reauth.ms", "2000");
    binary();
    let nodes = Node::prepare_together(3, &options)?;
    let start = |node: &Node| {
        node.format(Kind::Ottla)?;
        let log = node.folder().join("own.log");
        Process::start(&mut command(&["server", &properties(node)]), &log)
    };
    let processes = nodes.iter().map(start).collect::<Result<Vec<_>>>()?;
    for process in &processes {
        wait_until("all nodes to be ready", LIMIT, || process.output().contains(" ready"))
            .with_context(|| process.tail())?;
    }
    let client = nodes[0].folder().join("ada");
    fs::write(&client, asking(&provider, "ada", "hush").join("\n"))?;
    let at = nodes.iter().map(Node::bootstrap).collect::<Vec<_>>().join(",");
    let succeeds = |arguments: &[&str], stdin: &str| succeeds_with(&client, &at, arguments, stdin);
    succeeds(&["topic", "create", "t", "-r", "3", "--config", "min.insync.replicas=3"], "")?;
    let mut sent = String::new();
    // Run for longer than a token's lifetime.
    for round in 0..12 {
        let line = format!("round {round}\n");
        succeeds(&["produce", "t", "--acks", "all"], &line)?;
        sent += &line;
        std::thread::park_timeout(Duration::from_secs(1));
    }
    let read = succeeds(&["consume", "t", "--from-beginning", "--exit-at-end"], "")?;
    ensure!(read == sent, "{read}");
    Ok(())
}
