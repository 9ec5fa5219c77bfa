//! OAUTHBEARER with signed tokens: Kafka's client and ours, each against Kafka and against Ottla, with one config per
//! side.
#![allow(clippy::disallowed_methods, reason = "the test writes the files that the tools read")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use ottla_conformance::{RawClient, ensure_java, tool_class};
use ottla_protocol::{
    ApiKey, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
    SaslHandshakeResponse,
};
use ottla_testkit::{
    Folder, IdentityProvider, Java, Kind, Node, NodeOptions, Process, Ran, note_skip, ottla_binary,
    peers_folder, run_bounded, wait_for,
};
use ottla_types::ErrorCode;
use serde_json::json;

const LIMIT: Duration = Duration::from_secs(90);
const PACKAGE: &str = "org.apache.kafka.common.security.oauthbearer";
/// Flags for a small JVM.
const SMALL: [&str; 3] = ["-Xmx512m", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"];

/// An identity provider's endpoints and issuer name.
struct Provider {
    keys: String,
    token: String,
    name: String,
}

impl Provider {
    fn of_testkit(provider: &IdentityProvider) -> Self {
        Self { keys: provider.keys_url(), token: provider.token_url(), name: "test".to_owned() }
    }

    /// Returns the JVM flag that Kafka 4 requires to allow the URLs in its config.
    fn allowed(&self, another: &str) -> String {
        let urls = [&self.keys, &self.token, another].join(",");
        format!("-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={urls}")
    }
}

fn start(kind: Kind, provider: &Provider) -> Result<(Node, String)> {
    let module = format!("{PACKAGE}.OAuthBearerLoginModule required;");
    let handler = format!("{PACKAGE}.OAuthBearerValidatorCallbackHandler");
    let mut options = NodeOptions::default()
        .with(
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SECURE:SASL_PLAINTEXT",
        )
        .with("sasl.enabled.mechanisms", "OAUTHBEARER")
        .with("listener.name.secure.oauthbearer.sasl.jaas.config", &module)
        .with("listener.name.secure.oauthbearer.sasl.server.callback.handler.class", &handler)
        .with("sasl.oauthbearer.jwks.endpoint.url", &provider.keys)
        .with("sasl.oauthbearer.expected.audience", "kafka")
        .with("sasl.oauthbearer.expected.issuer", &provider.name);
    options.jvm = SMALL.map(str::to_owned).into();
    options.jvm.push(provider.allowed(""));
    options.listeners = vec!["SECURE"];
    let node = Node::start(kind, options)?;
    let address = node.listener("SECURE")?.to_owned();
    Ok((node, address))
}

/// Writes the config of a client that gets its token from this URL.
fn client(node: &Node, name: &str, url: &str, options: &str) -> Result<String> {
    let path = node.folder().join(name);
    let text = format!(
        "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=OAUTHBEARER\n\
         sasl.login.callback.handler.class={PACKAGE}.OAuthBearerLoginCallbackHandler\n\
         sasl.oauthbearer.token.endpoint.url={url}\n\
         sasl.jaas.config={PACKAGE}.OAuthBearerLoginModule required {options};\n"
    );
    fs::write(&path, text)?;
    Ok(path.to_str().context("path")?.to_owned())
}

/// Creates one topic with Kafka's tool and one with ours. `file` is a file that the config refers to.
fn create(client: &str, address: &str, provider: &Provider, file: &str) -> Result<[Ran; 2]> {
    let urls = provider.allowed(&format!("file://{file}"));
    let files = format!("-Dorg.apache.kafka.sasl.oauthbearer.allowed.files={file}");
    let flags = [&SMALL[..], &[&urls, &files]].concat();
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
    let theirs = java.run(tool_class("kafka-topics")?, &arguments, "", LIMIT)?;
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
    Ok([theirs, run_bounded(&mut command, "", LIMIT)?])
}

/// Client credentials with the secret `hush`, which the test providers accept.
const ADA: &str = "clientId=\"ada\" clientSecret=\"hush\" scope=\"read\"";

#[test]
fn clients_log_in_with_tokens_of_an_identity_provider() -> Result<()> {
    ensure_java!();
    let provider = IdentityProvider::start(&[("ada", "hush")])?;
    let stranger = IdentityProvider::start(&[])?;
    let at = Provider::of_testkit(&provider);
    for kind in [Kind::Kafka, Kind::Ottla] {
        let (node, address) = start(kind, &at)?;
        let ada = client(&node, "ada", &at.token, ADA)?;
        for ran in create(&ada, &address, &at, "")? {
            ensure!(ran.code == Some(0), "{kind:?}: {}{}", ran.stdout, ran.stderr);
        }
        check_sessions(&address, &provider).with_context(|| format!("{kind:?}"))?;
        for (name, token) in [
            ("expired", provider.token("ada", &json!({"iat": 1, "exp": 1_000_000}))?),
            ("audience", provider.token("ada", &json!({"aud": "mail"}))?),
            ("forged", stranger.token("ada", &json!({}))?),
        ] {
            let file = node.folder().join(format!("{name}.jwt"));
            fs::write(&file, token)?;
            let file = file.to_str().context("path")?;
            let refused = client(&node, name, &format!("file://{file}"), "")?;
            for ran in create(&refused, &address, &at, file)? {
                let said = format!("{}{}", ran.stdout, ran.stderr);
                let expected = r#"{"status":"invalid_token"}"#;
                ensure!(ran.code != Some(0) && said.contains(expected), "{kind:?} {name}: {said}");
            }
        }
    }
    Ok(())
}

/// Tokens from a third-party provider, signed with RSA keys.
#[test]
fn tokens_of_oidc_provider_are_taken() -> Result<()> {
    ensure_java!();
    let fetched = peers_folder().join("identity");
    if !fetched.join("fetched.lock").exists() {
        let why =
            format!("{} does not exist; download it with cargo xtask peers", fetched.display());
        note_skip("tokens_of_oidc_provider_are_taken", "identity", &why);
        return Ok(());
    }
    let folder = Folder::new("identity")?;
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("clients/identity/provider.mjs");
    let mut command = Command::new("node");
    command.arg(script).args(KEYS.map(|(_, file)| store(file))).env("OTTLA_CLIENTS", &fetched);
    let process = Process::start(&mut command, &folder.path().join("log"))?;
    let name = wait_for("the identity provider", LIMIT, || {
        let output = process.output();
        let (_, rest) = output.split_once("listening at ")?;
        Some(rest.split_once('\n')?.0.to_owned())
    })?;
    let at = Provider { keys: format!("{name}/jwks"), token: format!("{name}/token"), name };
    let (node, address) = start(Kind::Ottla, &at)?;
    let ada = client(&node, "ada", &at.token, ADA)?;
    for ran in create(&ada, &address, &at, "")? {
        ensure!(ran.code == Some(0), "{}{}\n{}", ran.stdout, ran.stderr, node.tail());
    }
    for (algorithm, file) in KEYS {
        let (bob, key) = asserting(&node, &at, algorithm, file)?;
        for ran in create(&bob, &address, &at, &key)? {
            ensure!(ran.code == Some(0), "{file}: {}{}", ran.stdout, ran.stderr);
        }
    }
    Ok(())
}

/// The algorithms and key files with which `bob` signs assertions.
const KEYS: [(&str, &str); 2] = [("RS256", "version-1.pem"), ("ES256", "self-signed.pem")];

fn store(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../tls/tests/stores").join(name)
}

/// Writes the config of a client that signs assertions. Returns the paths of the config and of the key.
fn asserting(node: &Node, at: &Provider, algorithm: &str, file: &str) -> Result<(String, String)> {
    // Java rejects a key file that contains anything but the key.
    let pem = fs::read_to_string(store(file))?;
    let key = node.folder().join(file).display().to_string();
    fs::write(&key, pem.split("-----BEGIN CERT").next().context("key")?)?;
    let path = client(node, "bob", &at.token, "scope=\"read\"")?;
    let settings = [
        ("algorithm", algorithm),
        ("private.key.file", &key),
        ("claim.iss", "bob"),
        ("claim.sub", "bob"),
        ("claim.aud", &at.name),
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
    let begin = |raw: &mut RawClient| {
        let request = SaslHandshakeRequest { mechanism: "OAUTHBEARER".into() };
        raw.call(ApiKey::SaslHandshake, 1, &request).map(|it: SaslHandshakeResponse| it.error_code)
    };
    let token = provider.token("ada", &json!({}))?;
    let log_in = |raw: &mut RawClient| {
        ensure!(begin(raw)? == 0);
        let auth_bytes = format!("n,,\x01auth=Bearer {token}\x01\x01").into();
        let answer: SaslAuthenticateResponse =
            raw.call(ApiKey::SaslAuthenticate, 2, &SaslAuthenticateRequest { auth_bytes })?;
        ensure!(answer.error_code == 0 && 0 < answer.session_lifetime_ms, "{answer:?}");
        Ok(())
    };
    let mut hasty = RawClient::connect(address)?;
    log_in(&mut hasty)?;
    let begun = Instant::now();
    log_in(&mut hasty)?;
    let refused = begin(&mut hasty)? == ErrorCode::IllegalSaslState.code();
    ensure!(
        refused || Duration::from_secs(1) <= begun.elapsed(),
        "re-authenticated twice within a second"
    );
    let mut unfinished = RawClient::connect(address)?;
    let lists = |raw: &mut RawClient| {
        raw.exchange(ApiKey::ListGroups, 0, &[]).is_ok_and(|answer| {
            !answer.starts_with(&ErrorCode::IllegalSaslState.code().to_be_bytes())
        })
    };
    log_in(&mut unfinished)?;
    ensure!(lists(&mut unfinished) && begin(&mut unfinished)? == 0);
    ensure!(!lists(&mut unfinished), "a request was served during re-authentication");
    Ok(())
}
