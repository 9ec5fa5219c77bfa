//! OAUTHBEARER with signed tokens: Kafka's client and ours, each against Kafka and Ottla, all with the same configs.
#![allow(clippy::disallowed_methods, reason = "the test writes the files that the tools read")]

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ottla_conformance::{RawClient, ensure_java, tool_class};
use ottla_protocol::{
    ApiKey, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
    SaslHandshakeResponse,
};
use ottla_testkit::{
    IdentityProvider, Java, Node, NodeKind, NodeOptions, Process, ProgramOutput, TempDir,
    ottla_binary, peer_path, report_skip, run_with_timeout, tls_store_path, wait_for,
};
use ottla_types::ErrorCode;
use serde_json::json;

const TIMEOUT: Duration = Duration::from_secs(90);
const PACKAGE: &str = "org.apache.kafka.common.security.oauthbearer";
/// Flags for a small JVM.
const JVM_FLAGS: [&str; 3] = ["-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"];

/// An identity provider's endpoints and issuer name.
struct Provider {
    jwks_url: String,
    token_url: String,
    issuer: String,
}

impl Provider {
    fn from_testkit(provider: &IdentityProvider) -> Self {
        Self {
            jwks_url: provider.keys_url(),
            token_url: provider.token_url(),
            issuer: "test".to_owned(),
        }
    }

    /// Returns the JVM flag that Kafka 4 requires to allow the URLs in its config.
    fn allowed_urls_flag(&self, extra_url: &str) -> String {
        let urls = [&self.jwks_url, &self.token_url, extra_url].join(",");
        format!("-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={urls}")
    }
}

fn start_oauth_node(kind: NodeKind, provider: &Provider) -> Result<(Node, String)> {
    let module = format!("{PACKAGE}.OAuthBearerLoginModule required;");
    let handler = format!("{PACKAGE}.OAuthBearerValidatorCallbackHandler");
    let mut options = NodeOptions::default()
        .with_property(
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SECURE:SASL_PLAINTEXT",
        )
        .with_property("sasl.enabled.mechanisms", "OAUTHBEARER")
        .with_property("listener.name.secure.oauthbearer.sasl.jaas.config", &module)
        .with_property(
            "listener.name.secure.oauthbearer.sasl.server.callback.handler.class",
            &handler,
        )
        .with_property("sasl.oauthbearer.jwks.endpoint.url", &provider.jwks_url)
        .with_property("sasl.oauthbearer.expected.audience", "kafka")
        .with_property("sasl.oauthbearer.expected.issuer", &provider.issuer);
    options.jvm = JVM_FLAGS.map(str::to_owned).into();
    options.jvm.push(provider.allowed_urls_flag(""));
    options.listeners = vec!["SECURE"];
    let node = Node::start(kind, options)?;
    let address = node.listener("SECURE")?.to_owned();
    Ok((node, address))
}

/// Writes the config of a client that gets its token from this URL.
fn write_client_config(node: &Node, name: &str, url: &str, options: &str) -> Result<String> {
    let path = node.dir().join(name);
    let text = format!(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n\
         sasl.login.callback.handler.class={PACKAGE}.OAuthBearerLoginCallbackHandler\n\
         sasl.oauthbearer.token.endpoint.url={url}\n\
         sasl.jaas.config={PACKAGE}.OAuthBearerLoginModule required {options};\n"
    );
    fs::write(&path, text)?;
    Ok(path.to_str().context("path")?.to_owned())
}

/// Creates one topic with Kafka's tool and one with ours. `file` is a token or key file that the JVM must allow.
fn create_topics(
    client: &str,
    address: &str,
    provider: &Provider,
    file: &str,
) -> Result<[ProgramOutput; 2]> {
    let urls = provider.allowed_urls_flag(&format!("file://{file}"));
    let files = format!("-Dorg.apache.kafka.sasl.oauthbearer.allowed.files={file}");
    let flags = [&JVM_FLAGS[..], &[&urls, &files]].concat();
    let arguments = [
        "--bootstrap-server",
        address,
        "--command-config",
        client,
        "--create",
        "--if-not-exists",
        "--topic",
        "java",
    ];
    let java = Java::find()?.with_flags(&flags);
    let kafka_output = java.run(tool_class("kafka-topics")?, &arguments, "", TIMEOUT)?;
    let mut command = Command::new(ottla_binary()?);
    command.args([
        "-b",
        address,
        "--command-config",
        client,
        "topic",
        "create",
        "rust",
        "--if-not-exists",
    ]);
    Ok([kafka_output, run_with_timeout(&mut command, "", TIMEOUT)?])
}

/// Client credentials with the secret `hush`, which the test providers accept.
const ADA_CREDENTIALS: &str = "clientId=\"ada\" clientSecret=\"hush\" scope=\"read\"";

#[test]
fn clients_authenticate_with_identity_provider_tokens() -> Result<()> {
    ensure_java!();
    let provider = IdentityProvider::start(&[("ada", "hush")])?;
    let other_provider = IdentityProvider::start(&[])?;
    let endpoints = Provider::from_testkit(&provider);
    for kind in [NodeKind::Kafka, NodeKind::Ottla] {
        let (node, address) = start_oauth_node(kind, &endpoints)?;
        let ada = write_client_config(&node, "ada", &endpoints.token_url, ADA_CREDENTIALS)?;
        for result in create_topics(&ada, &address, &endpoints, "")? {
            ensure!(result.code == Some(0), "{kind:?}: {}{}", result.stdout, result.stderr);
        }
        check_sessions(&address, &provider).with_context(|| format!("{kind:?}"))?;
        for (name, token) in [
            ("expired", provider.token("ada", &json!({"iat": 1, "exp": 1_000_000}))?),
            ("audience", provider.token("ada", &json!({"aud": "mail"}))?),
            ("forged", other_provider.token("ada", &json!({}))?),
        ] {
            let file = node.dir().join(format!("{name}.jwt"));
            fs::write(&file, token)?;
            let file = file.to_str().context("path")?;
            let rejected = write_client_config(&node, name, &format!("file://{file}"), "")?;
            for result in create_topics(&rejected, &address, &endpoints, file)? {
                let text = format!("{}{}", result.stdout, result.stderr);
                let expected = r#"{"status":"invalid_token"}"#;
                ensure!(
                    result.code != Some(0) && text.contains(expected),
                    "{kind:?} {name}: {text}"
                );
            }
        }
    }
    Ok(())
}

/// Tokens from a third-party provider, signed with RSA keys.
#[test]
fn tokens_from_oidc_provider_are_accepted() -> Result<()> {
    ensure_java!();
    let fetched = peer_path("identity");
    if !fetched.join("fetched.lock").exists() {
        let reason =
            format!("{} does not exist; download it with cargo xtask peers", fetched.display());
        report_skip("tokens_from_oidc_provider_are_accepted", "identity", &reason);
        return Ok(());
    }
    let dir = TempDir::new("identity")?;
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/identity/provider.mjs");
    let mut command = Command::new("node");
    command
        .arg(script)
        .args(SIGNING_KEYS.map(|(_, file)| tls_store_path(file)))
        .env("OTTLA_CLIENTS", &fetched);
    let process = Process::start(&mut command, &dir.path().join("log"))?;
    let name = wait_for("the identity provider", TIMEOUT, || {
        let output = process.output();
        let (_, rest) = output.split_once("listening at ")?;
        Some(rest.split_once('\n')?.0.to_owned())
    })?;
    let endpoints = Provider {
        jwks_url: format!("{name}/jwks"),
        token_url: format!("{name}/token"),
        issuer: name,
    };
    let (node, address) = start_oauth_node(NodeKind::Ottla, &endpoints)?;
    let ada = write_client_config(&node, "ada", &endpoints.token_url, ADA_CREDENTIALS)?;
    for result in create_topics(&ada, &address, &endpoints, "")? {
        ensure!(
            result.code == Some(0),
            "{}{}\n{}",
            result.stdout,
            result.stderr,
            node.output_tail()
        );
    }
    for (algorithm, file) in SIGNING_KEYS {
        let (bob, key) = write_assertion_config(&node, &endpoints, algorithm, file)?;
        for result in create_topics(&bob, &address, &endpoints, &key)? {
            ensure!(result.code == Some(0), "{file}: {}{}", result.stdout, result.stderr);
        }
    }
    Ok(())
}

/// The algorithms and key files with which `bob` signs assertions.
const SIGNING_KEYS: [(&str, &str); 2] = [("RS256", "version-1.pem"), ("ES256", "self-signed.pem")];

/// Writes the config of a client that signs assertions. Returns the paths of the config and of the key.
fn write_assertion_config(
    node: &Node,
    endpoints: &Provider,
    algorithm: &str,
    file: &str,
) -> Result<(String, String)> {
    // Java rejects a key file that contains anything but the key.
    let pem = fs::read_to_string(tls_store_path(file))?;
    let key = node.dir().join(file).display().to_string();
    fs::write(&key, pem.split("-----BEGIN CERT").next().context("key")?)?;
    let path = write_client_config(node, "bob", &endpoints.token_url, "scope=\"read\"")?;
    let settings = [
        ("algorithm", algorithm),
        ("private.key.file", &key),
        ("claim.iss", "bob"),
        ("claim.sub", "bob"),
        ("claim.aud", &endpoints.issuer),
        ("claim.jti.include", "true"),
    ];
    let lines =
        settings.map(|(name, value)| format!("sasl.oauthbearer.assertion.{name}={value}\n"));
    fs::write(&path, fs::read_to_string(&path)? + &lines.concat())?;
    Ok((path, key))
}

/// Checks that a session lasts as long as its token, that re-authentication is limited to once per second, and that no
/// requests are served during re-authentication.
fn check_sessions(address: &str, provider: &IdentityProvider) -> Result<()> {
    let handshake = |raw: &mut RawClient| {
        let request = SaslHandshakeRequest { mechanism: "OAUTHBEARER".into() };
        raw.call(ApiKey::SaslHandshake, 1, &request).map(|it: SaslHandshakeResponse| it.error_code)
    };
    let token = provider.token("ada", &json!({}))?;
    let authenticate = |raw: &mut RawClient| {
        ensure!(handshake(raw)? == 0);
        let auth_bytes = format!("n,,\x01auth=Bearer {token}\x01\x01").into();
        let response: SaslAuthenticateResponse =
            raw.call(ApiKey::SaslAuthenticate, 2, &SaslAuthenticateRequest { auth_bytes })?;
        ensure!(response.error_code == 0 && 0 < response.session_lifetime_ms, "{response:?}");
        Ok(())
    };
    let mut hasty = RawClient::connect(address)?;
    authenticate(&mut hasty)?;
    let started = Instant::now();
    authenticate(&mut hasty)?;
    let rejected = handshake(&mut hasty)? == ErrorCode::IllegalSaslState.code();
    ensure!(
        rejected || Duration::from_secs(1) <= started.elapsed(),
        "re-authenticated twice within a second"
    );
    let mut unfinished = RawClient::connect(address)?;
    let can_list_groups = |raw: &mut RawClient| {
        raw.exchange(ApiKey::ListGroups, 0, &[]).is_ok_and(|response| {
            !response.starts_with(&ErrorCode::IllegalSaslState.code().to_be_bytes())
        })
    };
    authenticate(&mut unfinished)?;
    ensure!(can_list_groups(&mut unfinished) && handshake(&mut unfinished)? == 0);
    ensure!(!can_list_groups(&mut unfinished), "a request was served during re-authentication");
    Ok(())
}
