//! Secured listeners: which clients can authenticate, and which errors the others receive.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{
    Node, NodeKind, NodeOptions, Process, ProgramOutput, Role, free_port, run_with_timeout,
    tls_store_path,
};

use crate::support::{
    check_failure, command, formatted_node, launch, node_set, run_ok_with_config,
};

const TIMEOUT: Duration = Duration::from_secs(40);
pub(crate) const PLAIN_LOGIN_MODULE: &str =
    "org.apache.kafka.common.security.plain.PlainLoginModule";

/// A node with one secured client listener.
pub(crate) struct SecuredNode {
    pub(crate) node: Node,
    pub(crate) process: Process,
    pub(crate) address: String,
}

impl SecuredNode {
    pub(crate) fn start(protocol: &str, options: NodeOptions) -> Result<Self> {
        Self::start_with_protocols((protocol, "PLAINTEXT"), options)
    }

    fn start_with_protocols(
        (protocol, controller_protocol): (&str, &str),
        options: NodeOptions,
    ) -> Result<Self> {
        let (port, controller) = (free_port()?, free_port()?);
        let listeners = format!("CLIENTS://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}");
        let map = format!("CLIENTS:{protocol},CONTROLLER:{controller_protocol}");
        let options = options
            .with_property("listeners", &listeners)
            .with_property("advertised.listeners", &format!("CLIENTS://127.0.0.1:{port}"))
            .with_property("listener.security.protocol.map", &map)
            .with_property("inter.broker.listener.name", "CLIENTS")
            .with_property("controller.quorum.voters", &format!("1@127.0.0.1:{controller}"));
        let node = formatted_node(options)?;
        let process = launch(&node, "own.log")?;
        process.wait_for_output(" ready", TIMEOUT)?;
        Ok(Self { node, process, address: format!("127.0.0.1:{port}") })
    }

    pub(crate) fn write_client_config(&self, name: &str, settings: &[&str]) -> Result<PathBuf> {
        let path = self.node.dir().join(name);
        fs::write(&path, settings.join("\n"))?;
        Ok(path)
    }

    /// Runs a client command with this properties file.
    pub(crate) fn run(
        &self,
        client: &PathBuf,
        arguments: &[&str],
        stdin: &str,
    ) -> Result<ProgramOutput> {
        let mut command = command(&["-b", &self.address, "--timeout", "10"]);
        run_with_timeout(
            command.arg("--command-config").arg(client).args(arguments),
            stdin,
            TIMEOUT,
        )
    }
}

/// Client properties for authenticating with SASL/PLAIN.
pub(crate) fn plain_client_config(user: &str, password: &str) -> [String; 3] {
    [
        "security.protocol=SASL_PLAINTEXT".to_owned(),
        "sasl.mechanism=PLAIN".to_owned(),
        format!(
            "sasl.jaas.config={PLAIN_LOGIN_MODULE} required username=\"{user}\" password=\"{password}\";"
        ),
    ]
}

#[test]
fn plain_authentication_requires_a_valid_password() -> Result<()> {
    let users = format!(
        "{PLAIN_LOGIN_MODULE} required username=\"admin\" password=\"admin's\" user_admin=\"admin's\" user_ada=\"hush\";"
    );
    let options = NodeOptions::default()
        .with_property("sasl.enabled.mechanisms", "PLAIN")
        .with_property("sasl.mechanism.inter.broker.protocol", "PLAIN")
        .with_property("listener.name.clients.plain.sasl.jaas.config", &users);
    let node = SecuredNode::start("SASL_PLAINTEXT", options)?;
    let settings = |user, password| plain_client_config(user, password);
    let client = |name: &str, settings: &[String]| {
        node.write_client_config(name, &settings.iter().map(String::as_str).collect::<Vec<_>>())
    };
    let ada = client("ada", &settings("ada", "hush"))?;
    let produced = node.run(&ada, &["produce", "t"], "a\nb\n")?;
    ensure!(produced.code == Some(0), "{}", produced.stderr);
    let read = node.run(&ada, &["consume", "t", "--from-beginning", "--exit-at-end"], "")?;
    ensure!(read.stdout == "a\nb\n", "{}{}", read.stdout, read.stderr);

    for (name, settings) in
        [("wrong", settings("ada", "hash")), ("unknown", settings("eve", "hush"))]
    {
        let result = node.run(&client(name, &settings)?, &["topic", "list"], "")?;
        check_failure(name, &result, 5, &["Invalid username or password"])?;
    }
    let anonymous = node.write_client_config("open", &[])?;
    let result = node.run(&anonymous, &["topic", "list"], "")?;
    ensure!(result.code != Some(0), "an unauthenticated client was served: {}", result.stdout);
    let log = node.process.output();
    ensure!(log.contains("failed authentication: invalid username or password"), "{log}");
    ensure!(!log.contains("hush") && !log.contains("hash"), "a password is in the log: {log}");
    Ok(())
}

#[test]
fn tools_read_credentials_from_a_jaas_file_or_config_provider() -> Result<()> {
    let options = NodeOptions::default()
        .with_property("sasl.enabled.mechanisms", "PLAIN")
        .with_property("sasl.mechanism.inter.broker.protocol", "PLAIN")
        .with_property(
            "sasl.jaas.config",
            &format!("{PLAIN_LOGIN_MODULE} required username=ada password=hush user_ada=hush;"),
        );
    let node = SecuredNode::start("SASL_PLAINTEXT", options)?;
    let [protocol, mechanism, jaas] = plain_client_config("ada", "${env:WORD}");
    let file = node.write_client_config(
        "jaas",
        &[&format!(
            "KafkaClient {{ {PLAIN_LOGIN_MODULE} required username=ada password=\"${{word}}\"; }};"
        )],
    )?;
    let java = format!("-Djava.security.auth.login.config={} -Dword=hush", file.display());
    for (settings, variable, value) in [
        (&[&*protocol, &mechanism][..], "KAFKA_OPTS", &*java),
        (&[&protocol, &mechanism, &jaas], "WORD", "hush"),
    ] {
        let client = node.write_client_config("client", settings)?;
        for (name, args) in [
            ("ottla", &["topic", "list", "-b"][..]),
            ("kafka-topics", &["--list", "--bootstrap-server"]),
        ] {
            let mut command = command(args);
            command
                .arg0(name)
                .args([&node.address, "--command-config"])
                .arg(&client)
                .env(variable, value);
            let result = run_with_timeout(&mut command, "", TIMEOUT)?;
            ensure!(result.code == Some(0), "{name} with {variable}: {result:?}");
        }
    }
    Ok(())
}

#[test]
fn mutual_tls_listener_requires_trusted_certificates() -> Result<()> {
    let options = NodeOptions::default()
        .with_property("ssl.keystore.location", &tls_store_path("server.jks"))
        .with_property("ssl.keystore.password", "secret")
        .with_property("ssl.key.password", "key-secret")
        .with_property("ssl.truststore.location", &tls_store_path("trust.jks"))
        .with_property("ssl.truststore.password", "secret")
        .with_property("ssl.client.auth", "required");
    let node = SecuredNode::start("SSL", options)?;
    let trust = format!("ssl.truststore.location={}", tls_store_path("trust.p12"));
    let keystore = format!("ssl.keystore.location={}", tls_store_path("client.p12"));
    let passwords = ["ssl.truststore.password=secret", "ssl.keystore.password=secret"];
    let client_settings = ["security.protocol=SSL", &trust, &keystore, passwords[0], passwords[1]];
    let client = node.write_client_config("known", &client_settings)?;
    let lines: String = (0..20_000).map(|n| format!("{n} of many lines\n")).collect();
    let produced = node.run(&client, &["produce", "t"], &lines)?;
    ensure!(produced.code == Some(0), "{}", produced.stderr);
    let read = node.run(&client, &["consume", "t", "--from-beginning", "--exit-at-end"], "")?;
    ensure!(read.stdout == lines, "{} bytes: {}", read.stdout.len(), read.stderr);

    let change = |to: &str| {
        let set = format!("listener.name.clients.ssl.keystore.location={to}");
        node.run(&client, &["config", "alter", "broker", "1", "--set", &set], "")
    };
    check_failure("a missing key store", &change("/there/is/none.jks")?, 1, &["none.jks"])?;
    let result = change(&tls_store_path("../stores/server.jks"))?;
    ensure!(result.code == Some(0), "{}{}", result.stdout, result.stderr);
    let expected = "reloaded TLS certificates";
    node.process.wait_for_output(expected, TIMEOUT)?;

    let unknown = node.write_client_config(
        "unknown",
        &[client_settings[0], client_settings[1], client_settings[3]],
    )?;
    let result = node.run(&unknown, &["topic", "list"], "")?;
    ensure!(result.code != Some(0), "a client without a certificate was served: {}", result.stdout);
    let other = format!("ssl.truststore.location={}", tls_store_path("self-signed.pem"));
    let distrusting = node.write_client_config(
        "distrusting",
        &[client_settings[0], &other, "ssl.truststore.type=PEM", &keystore, client_settings[4]],
    )?;
    let result = node.run(&distrusting, &["topic", "list"], "")?;
    check_failure("a client that trusts a different CA", &result, 4, &["certificate"])
}

#[test]
fn scram_users_added_by_format_exist_at_first_startup() -> Result<()> {
    let mut options = NodeOptions::default()
        .with_property("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-512")
        .with_property("sasl.mechanism.inter.broker.protocol", "PLAIN")
        .with_property(
            "listener.name.clients.plain.sasl.jaas.config",
            &format!("{PLAIN_LOGIN_MODULE} required username=\"broker\" password=\"b\" user_broker=\"b\";"),
        );
    options.format_arguments =
        ["--add-scram", "SCRAM-SHA-512=[name=ada,password=hush]"].map(str::to_owned).into();
    let node = SecuredNode::start("SASL_PLAINTEXT", options)?;
    let client = |name: &str, password: &str| {
        let jaas_config = format!(
            "sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
             username=\"ada\" password=\"{password}\";"
        );
        let settings =
            ["security.protocol=SASL_PLAINTEXT", "sasl.mechanism=SCRAM-SHA-512", &jaas_config];
        node.write_client_config(name, &settings)
    };
    let result = node.run(&client("right", "hush")?, &["topic", "create", "t"], "")?;
    ensure!(result.code == Some(0), "{}", result.stderr);
    let result = node.run(&client("wrong", "hash")?, &["topic", "list"], "")?;
    check_failure(
        "a wrong password",
        &result,
        5,
        &["invalid credentials with SASL mechanism SCRAM-SHA-512"],
    )
}

/// Properties block number `index` (from 1) of `docs/operate/security.md`, with its paths changed to the test key stores.
fn documented_properties(index: usize) -> Vec<(String, String)> {
    let page = include_str!("../../../../docs/operate/security.md")
        .replace("/etc/ottla/", &tls_store_path(""));
    let block = page.split("```properties\n").nth(index).unwrap().split("```").next().unwrap();
    let pair = |line: &str| line.split_once('=').map(|(k, v)| (k.to_owned(), v.to_owned()));
    block.lines().filter_map(pair).collect()
}

#[test]
fn documented_setup_enforces_acls() -> Result<()> {
    let mut options =
        NodeOptions { properties: documented_properties(1), ..NodeOptions::default() };
    options.format_arguments =
        ["--add-scram", "SCRAM-SHA-512=[name=admin,password=first]"].map(str::to_owned).into();
    let node = SecuredNode::start_with_protocols(("SASL_SSL", "SASL_SSL"), options)?;
    let settings: Vec<String> =
        documented_properties(2).iter().map(|(k, v)| format!("{k}={v}")).collect();
    let client = |name: &str, settings: &[String]| {
        node.write_client_config(name, &settings.iter().map(String::as_str).collect::<Vec<_>>())
    };
    let admin = client("admin", &settings)?;
    let user = |text: &String| text.replace("admin", "ada").replace("first", "hush");
    let ada = client("ada", &settings.iter().map(user).collect::<Vec<_>>())?;
    let succeeds = |client, arguments: &[&str], stdin: &str| -> Result<String> {
        let result = node.run(client, arguments, stdin)?;
        ensure!(result.code == Some(0), "{arguments:?}: {}", result.stderr);
        Ok(result.stdout)
    };
    succeeds(&admin, &["user", "add", "ada"], "hush\n")?;
    succeeds(&admin, &["produce", "orders"], "one\n")?;
    let read = ["consume", "orders", "--from-beginning", "--exit-at-end"];
    let result = node.run(&ada, &read, "")?;
    ensure!(
        result.code != Some(0) && !result.stdout.contains("one"),
        "{}{}",
        result.stdout,
        result.stderr
    );
    succeeds(&admin, &["acl", "grant", "ada", "read", "describe", "--topic", "orders"], "")?;
    succeeds(&admin, &["acl", "grant", "ada", "read", "--group", "billing"], "")?;
    let listed = succeeds(&admin, &["acl", "list"], "")?;
    ensure!(listed.contains("orders") && listed.contains("billing"), "{listed}");
    ensure!(succeeds(&ada, &read, "")? == "one\n", "ada must be able to read after the grant");
    let result = node.run(&ada, &["produce", "orders"], "two\n")?;
    check_failure("ada may not write", &result, 5, &["topic orders"])?;
    check_failure(
        "deleting the current user",
        &node.run(&admin, &["user", "delete", "admin"], "")?,
        2,
        &["--yes"],
    )?;
    succeeds(&admin, &["user", "delete", "ada"], "")?;
    let log = node.process.output();
    ensure!(log.contains("Principal = User:ada is Denied operation = Describe"), "{log}");
    Ok(())
}

/// Each connection between the nodes is encrypted and authenticated, and must re-authenticate every second.
#[test]
fn nodes_form_a_cluster_over_sasl_ssl_with_reauthentication() -> Result<()> {
    let users = format!(
        "{PLAIN_LOGIN_MODULE} required username=\"node\" password=\"n\" user_node=\"n\" user_ada=\"hush\";"
    );
    let options = NodeOptions::default()
        .with_property("listener.security.protocol.map", "PLAINTEXT:SASL_SSL,CONTROLLER:SASL_SSL")
        .with_property("sasl.enabled.mechanisms", "PLAIN")
        .with_property("sasl.mechanism.inter.broker.protocol", "PLAIN")
        .with_property("sasl.mechanism.controller.protocol", "PLAIN")
        .with_property("sasl.jaas.config", &users)
        .with_property("connections.max.reauth.ms", "1000")
        .with_property("ssl.keystore.location", &tls_store_path("server.jks"))
        .with_property("ssl.keystore.password", "secret")
        .with_property("ssl.key.password", "key-secret")
        .with_property("ssl.truststore.location", &tls_store_path("trust.jks"))
        .with_property("ssl.truststore.password", "secret")
        .with_property(
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        )
        .with_property("super.users", "User:node;User:ada")
        .with_property("broker.session.timeout.ms", "3000")
        .with_property("broker.heartbeat.interval.ms", "500");
    let nodes = node_set(3, Role::Combined, &options).format()?;
    let start = |node| launch(node, "own.log");
    let mut processes = nodes.iter().map(start).collect::<Result<Vec<_>>>()?;
    for process in &processes {
        process.wait_for_output(" ready", TIMEOUT)?;
    }
    let client = nodes[0].dir().join("ada");
    let [_, mechanism, jaas_config] = plain_client_config("ada", "hush");
    let trust = format!("ssl.truststore.location={}", tls_store_path("trust.jks"));
    let settings = [
        "security.protocol=SASL_SSL",
        &mechanism,
        &jaas_config,
        &trust,
        "ssl.truststore.password=secret",
    ];
    fs::write(&client, settings.join("\n"))?;
    let bootstrap = nodes.bootstrap_servers();
    let succeeds =
        |arguments: &[&str], stdin: &str| run_ok_with_config(&client, &bootstrap, arguments, stdin);
    succeeds(&["topic", "create", "t", "-r", "3", "--config", "min.insync.replicas=2"], "")?;
    let mut sent = String::new();
    for round in 0..5 {
        let line = format!("round {round}\n");
        succeeds(&["produce", "t", "--acks", "all"], &line)?;
        sent += &line;
        if round == 2 {
            // The election needs the idle connections between the followers, whose sessions have expired.
            let quorum = succeeds(&["--json", "quorum", "describe"], "")?;
            let leader = serde_json::from_str::<serde_json::Value>(&quorum)?["leader"].as_u64();
            processes[usize::try_from(leader.context("no leader")?)? - 1].kill9()?;
        }
        // Sessions expire meanwhile, and the nodes re-authenticate.
        std::thread::park_timeout(Duration::from_millis(700));
    }
    let read = succeeds(&["consume", "t", "--from-beginning", "--exit-at-end"], "")?;
    ensure!(read == sent, "{read}");
    Ok(())
}

#[test]
fn static_voter_is_reached_by_the_name_in_its_certificate() -> Result<()> {
    // The certificate has no IP address.
    let options = NodeOptions::default()
        .with_property("listener.security.protocol.map", "PLAINTEXT:PLAINTEXT,CONTROLLER:SSL")
        .with_property("ssl.keystore.type", "PEM")
        .with_property("ssl.keystore.location", &tls_store_path("self-signed.pem"))
        .with_property("ssl.truststore.type", "PEM")
        .with_property("ssl.truststore.location", &tls_store_path("self-signed.pem"));
    let mut node = formatted_node(options)?;

    let voter = format!("1@{}", node.controller_address().replace("127.0.0.1", "localhost"));
    node.set_property("controller.quorum.voters", &voter)?;
    node.start_as(NodeKind::Ottla)?;

    node.ottla("topic create t", "").map(drop)
}
