//! Listeners that accept tokens from an identity provider (OAUTHBEARER), and nodes that authenticate to each other with
//! them.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};
use ottla_testkit::{IdentityProvider, NodeOptions, ProgramOutput, Role, TempDir};
use serde_json::json;

use crate::security::SecuredNode;
use crate::support::{check_failure, launch, node_set, run_ok_with_config};

const TIMEOUT: Duration = Duration::from_secs(40);
const PACKAGE: &str = "org.apache.kafka.common.security.oauthbearer";

/// Options for a node that validates this provider's tokens, and obtains its own tokens from it.
fn oauth_node_options(provider: &IdentityProvider) -> NodeOptions {
    let module = format!("{PACKAGE}.OAuthBearerLoginModule required;");
    let handler = format!("{PACKAGE}.OAuthBearerValidatorCallbackHandler");
    NodeOptions::default()
        .with_property("sasl.enabled.mechanisms", "OAUTHBEARER")
        .with_property("sasl.mechanism.inter.broker.protocol", "OAUTHBEARER")
        .with_property("sasl.mechanism.controller.protocol", "OAUTHBEARER")
        .with_property("sasl.jaas.config", &module)
        .with_property(
            "listener.name.clients.oauthbearer.sasl.server.callback.handler.class",
            &handler,
        )
        .with_property("sasl.oauthbearer.jwks.endpoint.url", &provider.keys_url())
        .with_property("sasl.oauthbearer.expected.audience", "kafka")
        .with_property("sasl.oauthbearer.expected.issuer", "test")
        .with_property("sasl.oauthbearer.token.endpoint.url", &provider.token_url())
        .with_property("sasl.oauthbearer.client.credentials.client.id", "node")
        .with_property("sasl.oauthbearer.client.credentials.client.secret", "node's")
}

/// Properties for a client that requests tokens from the provider.
fn oauth_client_config(provider: &IdentityProvider, name: &str, password: &str) -> [String; 4] {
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
struct Fixture {
    node: SecuredNode,
    client_count: usize,
}

impl Fixture {
    fn write_client_config(&mut self, settings: &[String]) -> Result<PathBuf> {
        self.client_count += 1;
        let lines: Vec<&str> = settings.iter().map(String::as_str).collect();
        self.node.write_client_config(&format!("client-{}", self.client_count), &lines)
    }

    fn list_topics(&mut self, settings: &[String]) -> Result<ProgramOutput> {
        let client = self.write_client_config(settings)?;
        self.node.run(&client, &["topic", "list"], "")
    }

    fn list_topics_with_token(&mut self, token: &str) -> Result<ProgramOutput> {
        let file = self.node.node.dir().join("token");
        fs::write(&file, format!("{token}\n"))?;
        self.list_topics(&[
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
fn listener_accepts_only_valid_tokens_from_the_provider() -> Result<()> {
    let provider = IdentityProvider::start(&[("ada", "hush")])?;
    let other_provider = IdentityProvider::start(&[])?;
    // A node starts while its provider is down, and authenticates clients as soon as the provider is back.
    provider.set_down(true);
    let node = SecuredNode::start("SASL_PLAINTEXT", oauth_node_options(&provider))?;
    let mut fixture = Fixture { node, client_count: 0 };
    let early = fixture.list_topics_with_token(&provider.token("ada", &json!({}))?)?;
    check_failure("a token before the JWKS is loaded", &early, 5, &["invalid_token"])?;
    let expected = "failed to fetch the JWKS; no client can authenticate";
    ensure!(fixture.log().contains(expected), "{}", fixture.log());
    provider.set_down(false);
    let ada = fixture.write_client_config(&oauth_client_config(&provider, "ada", "hush"))?;
    let token_requests = provider.request_count("/token");
    let produced = fixture.node.run(&ada, &["produce", "t"], "a\n")?;
    ensure!(produced.code == Some(0), "{}", produced.stderr);
    ensure!(
        provider.request_count("/token") == token_requests + 1,
        "one token must be reused for all connections"
    );
    let result = fixture.list_topics(&oauth_client_config(&provider, "ada", "hash"))?;
    check_failure(
        "a wrong password",
        &result,
        1,
        &["failed to get a token from http://", "401 (invalid_client)"],
    )?;

    for (token, cause) in [
        (other_provider.token("ada", &json!({}))?, "signature verification failed"),
        (provider.token("ada", &json!({"iat": 1, "exp": 1_000_000}))?, "it has expired"),
        (provider.token("ada", &json!({"aud": "mail"}))?, "the audience is [\"mail\"]"),
        (provider.token("ada", &json!({"iss": "other"}))?, "the issuer does not match"),
    ] {
        let result = fixture.list_topics_with_token(&token)?;
        check_failure(cause, &result, 5, &["invalid_token"])?;
        ensure!(fixture.log().contains(cause), "{cause}: {}", fixture.log());
        ensure!(!fixture.log().contains(&token), "a token is in the log");
    }
    Ok(())
}

#[test]
fn key_rotation_and_provider_outage_are_tolerated() -> Result<()> {
    let provider = IdentityProvider::start(&[])?;
    let other_provider = IdentityProvider::start(&[])?;
    let node = SecuredNode::start("SASL_PLAINTEXT", oauth_node_options(&provider))?;
    let mut fixture = Fixture { node, client_count: 0 };
    let old = provider.token("ada", &json!({}))?;
    ensure!(
        fixture.list_topics_with_token(&old)?.code == Some(0),
        "a token signed with the first key must be accepted"
    );
    provider.rotate_key()?;
    let new = provider.token("ada", &json!({}))?;
    let result = fixture.list_topics_with_token(&new)?;
    ensure!(
        result.code == Some(0),
        "a new key must be fetched on its first use: {}",
        result.stderr
    );
    check_failure("a retired key", &fixture.list_topics_with_token(&old)?, 5, &["invalid_token"])?;

    let fetched = provider.request_count("/keys");
    for _ in 0..8 {
        // The provider has never published these keys.
        (0..3).try_for_each(|_| other_provider.rotate_key())?;
        check_failure(
            "an unknown key",
            &fixture.list_topics_with_token(&other_provider.token("eve", &json!({}))?)?,
            5,
            &[],
        )?;
    }
    let extra_fetches = provider.request_count("/keys") - fetched;
    ensure!(extra_fetches <= 4, "unknown keys caused {extra_fetches} JWKS fetches");
    provider.set_down(true);
    let result = fixture.list_topics_with_token(&new)?;
    ensure!(
        result.code == Some(0),
        "cached keys must work while the provider is down: {}",
        result.stderr
    );
    Ok(())
}

#[test]
fn jwks_can_be_read_from_a_file() -> Result<()> {
    let provider = IdentityProvider::start(&[])?;
    let dir = TempDir::new("keys")?;
    let file = dir.path().join("keys.json");
    fs::write(&file, provider.keys())?;
    let url = format!("file://{}", file.display());
    let options =
        oauth_node_options(&provider).with_property("sasl.oauthbearer.jwks.endpoint.url", &url);
    let mut fixture =
        Fixture { node: SecuredNode::start("SASL_PLAINTEXT", options)?, client_count: 0 };
    for _ in 0..2 {
        let result = fixture.list_topics_with_token(&provider.token("ada", &json!({}))?)?;
        ensure!(result.code == Some(0), "{}", result.stderr);
        provider.rotate_key()?;
        fs::write(&file, provider.keys())?;
    }
    ensure!(provider.request_count("/keys") == 0, "the JWKS must be read only from the file");
    Ok(())
}

#[test]
fn nodes_authenticate_to_each_other_with_tokens() -> Result<()> {
    let provider = IdentityProvider::start(&[("node", "node's"), ("ada", "hush")])?;
    provider.set_token_lifetime(Duration::from_secs(10));
    let options = oauth_node_options(&provider)
        .with_property(
            "listener.security.protocol.map",
            "PLAINTEXT:SASL_PLAINTEXT,CONTROLLER:SASL_PLAINTEXT",
        )
        .with_property("connections.max.reauth.ms", "2000");
    let nodes = node_set(3, Role::Combined, &options).format()?;
    let start = |node| launch(node, "own.log");
    let processes = nodes.iter().map(start).collect::<Result<Vec<_>>>()?;
    for process in &processes {
        process.wait_for_output(" ready", TIMEOUT)?;
    }
    let client = nodes[0].dir().join("ada");
    fs::write(&client, oauth_client_config(&provider, "ada", "hush").join("\n"))?;
    let bootstrap = nodes.bootstrap_servers();
    let succeeds =
        |arguments: &[&str], stdin: &str| run_ok_with_config(&client, &bootstrap, arguments, stdin);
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
