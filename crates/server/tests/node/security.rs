//! Secured listeners: which clients can authenticate, and which errors the others receive.

use std::fs;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Kind, Node, NodeOptions, Process, Ran, free_port, run_bounded, wait_until};

use crate::support::{binary, check_failure, command, formatted, properties, succeeds_with};

const LIMIT: Duration = Duration::from_secs(40);
const PLAIN: &str = "org.apache.kafka.common.security.plain.PlainLoginModule";

/// A node with one secured client listener.
pub(crate) struct Secured {
    pub(crate) node: Node,
    pub(crate) process: Process,
    address: String,
}

impl Secured {
    pub(crate) fn start(protocol: &str, options: NodeOptions) -> Result<Self> {
        Self::with((protocol, "PLAINTEXT"), options)
    }

    fn with((protocol, controllers): (&str, &str), options: NodeOptions) -> Result<Self> {
        let (port, controller) = (free_port()?, free_port()?);
        let listeners = format!("CLIENTS://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}");
        let map = format!("CLIENTS:{protocol},CONTROLLER:{controllers}");
        let options = options
            .with("listeners", &listeners)
            .with("advertised.listeners", &format!("CLIENTS://127.0.0.1:{port}"))
            .with("listener.security.protocol.map", &map)
            .with("inter.broker.listener.name", "CLIENTS")
            .with("controller.quorum.voters", &format!("1@127.0.0.1:{controller}"));
        let node = formatted(options)?;
        let arguments = ["server", &properties(&node)];
        let process = Process::start(&mut command(&arguments), &node.folder().join("own.log"))?;
        wait_until("the node to be ready", LIMIT, || process.output().contains(" ready"))
            .with_context(|| tail(&process.output()))?;
        Ok(Self { node, process, address: format!("127.0.0.1:{port}") })
    }

    /// Writes a client properties file.
    pub(crate) fn client(&self, name: &str, settings: &[&str]) -> Result<PathBuf> {
        let path = self.node.folder().join(name);
        fs::write(&path, settings.join("\n"))?;
        Ok(path)
    }

    /// Runs a client command with this properties file.
    pub(crate) fn run(&self, client: &PathBuf, arguments: &[&str], stdin: &str) -> Result<Ran> {
        let mut command = command(&["-b", &self.address, "--timeout", "10"]);
        run_bounded(command.arg("--command-config").arg(client).args(arguments), stdin, LIMIT)
    }
}

/// The last lines of a log.
fn tail(log: &str) -> String {
    let last: Vec<_> = log.lines().rev().take(20).collect();
    last.into_iter().rev().collect::<Vec<_>>().join("\n")
}

/// Client properties for authenticating with SASL/PLAIN.
fn with_password(user: &str, password: &str) -> [String; 3] {
    [
        "security.protocol=SASL_PLAINTEXT".to_owned(),
        "sasl.mechanism=PLAIN".to_owned(),
        format!("sasl.jaas.config={PLAIN} required username=\"{user}\" password=\"{password}\";"),
    ]
}

#[test]
fn only_users_with_their_password_get_in() -> Result<()> {
    let users = format!(
        "{PLAIN} required username=\"admin\" password=\"admin's\" user_admin=\"admin's\" user_ada=\"hush\";"
    );
    let options = NodeOptions::default()
        .with("sasl.enabled.mechanisms", "PLAIN")
        .with("sasl.mechanism.inter.broker.protocol", "PLAIN")
        .with("listener.name.clients.plain.sasl.jaas.config", &users);
    let node = Secured::start("SASL_PLAINTEXT", options)?;
    let settings = |user, password| with_password(user, password);
    let client = |name: &str, settings: &[String]| {
        node.client(name, &settings.iter().map(String::as_str).collect::<Vec<_>>())
    };
    let ada = client("ada", &settings("ada", "hush"))?;
    let produced = node.run(&ada, &["produce", "t"], "a\nb\n")?;
    ensure!(produced.code == Some(0), "{}", produced.stderr);
    let read = node.run(&ada, &["consume", "t", "--from-beginning", "--exit-at-end"], "")?;
    ensure!(read.stdout == "a\nb\n", "{}{}", read.stdout, read.stderr);

    for (name, settings) in
        [("wrong", settings("ada", "hash")), ("unknown", settings("eve", "hush"))]
    {
        let ran = node.run(&client(name, &settings)?, &["topic", "list"], "")?;
        check_failure(name, &ran, 5, &["Invalid username or password"])?;
    }
    let open = node.client("open", &[])?;
    let ran = node.run(&open, &["topic", "list"], "")?;
    ensure!(ran.code != Some(0), "an unauthenticated client was served: {}", ran.stdout);
    let log = node.process.output();
    ensure!(
        log.contains("authentication failed: the user is unknown or the password is wrong"),
        "{log}"
    );
    ensure!(!log.contains("hush") && !log.contains("hash"), "a password is in the log: {log}");
    Ok(())
}

#[test]
fn tools_take_their_login_from_a_jaas_file_or_a_config_provider() -> Result<()> {
    let options = NodeOptions::default()
        .with("sasl.enabled.mechanisms", "PLAIN")
        .with("sasl.mechanism.inter.broker.protocol", "PLAIN")
        .with(
            "sasl.jaas.config",
            &format!("{PLAIN} required username=ada password=hush user_ada=hush;"),
        );
    let node = Secured::start("SASL_PLAINTEXT", options)?;
    let [protocol, mechanism, jaas] = with_password("ada", "${env:WORD}");
    let file = node.client(
        "jaas",
        &[&format!("KafkaClient {{ {PLAIN} required username=ada password=\"${{word}}\"; }};")],
    )?;
    let java = format!("-Djava.security.auth.login.config={} -Dword=hush", file.display());
    for (settings, variable, value) in [
        (&[&*protocol, &mechanism][..], "KAFKA_OPTS", &*java),
        (&[&protocol, &mechanism, &jaas], "WORD", "hush"),
    ] {
        let client = node.client("client", settings)?;
        for (name, words) in [
            ("ottla", &["topic", "list", "-b"][..]),
            ("kafka-topics", &["--list", "--bootstrap-server"]),
        ] {
            let mut command = command(words);
            command
                .arg0(name)
                .args([&node.address, "--command-config"])
                .arg(&client)
                .env(variable, value);
            let ran = run_bounded(&mut command, "", LIMIT)?;
            ensure!(ran.code == Some(0), "{name} with {variable}: {ran:?}");
        }
    }
    Ok(())
}

/// The path of a key store or trust store in the `tls` crate, whose README explains how it was created. Every password
/// is `secret`.
fn store(name: &str) -> String {
    format!("{}/../tls/tests/stores/{name}", env!("CARGO_MANIFEST_DIR"))
}

#[test]
fn certificates_open_an_encrypted_listener() -> Result<()> {
    let options = NodeOptions::default()
        .with("ssl.keystore.location", &store("server.jks"))
        .with("ssl.keystore.password", "secret")
        .with("ssl.key.password", "key-secret")
        .with("ssl.truststore.location", &store("trust.jks"))
        .with("ssl.truststore.password", "secret")
        .with("ssl.client.auth", "required");
    let node = Secured::start("SSL", options)?;
    let trust = format!("ssl.truststore.location={}", store("trust.p12"));
    let own = format!("ssl.keystore.location={}", store("client.p12"));
    let passwords = ["ssl.truststore.password=secret", "ssl.keystore.password=secret"];
    let known = ["security.protocol=SSL", &trust, &own, passwords[0], passwords[1]];
    let client = node.client("known", &known)?;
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
    let ran = change(&store("../stores/server.jks"))?;
    ensure!(ran.code == Some(0), "{}{}", ran.stdout, ran.stderr);
    let says = "new certificates are in use";
    wait_until(says, LIMIT, || node.process.output().contains(says))?;

    let unknown = node.client("unknown", &[known[0], known[1], known[3]])?;
    let ran = node.run(&unknown, &["topic", "list"], "")?;
    ensure!(ran.code != Some(0), "a client without a certificate was served: {}", ran.stdout);
    let other = format!("ssl.truststore.location={}", store("self-signed.pem"));
    let distrusting =
        node.client("distrusting", &[known[0], &other, "ssl.truststore.type=PEM", &own, known[4]])?;
    let ran = node.run(&distrusting, &["topic", "list"], "")?;
    check_failure("a client that trusts a different CA", &ran, 4, &["certificate"])
}

#[test]
fn scram_users_are_there_from_the_first_start() -> Result<()> {
    let mut options = NodeOptions::default()
        .with("sasl.enabled.mechanisms", "PLAIN,SCRAM-SHA-512")
        .with("sasl.mechanism.inter.broker.protocol", "PLAIN")
        .with(
            "listener.name.clients.plain.sasl.jaas.config",
            &format!("{PLAIN} required username=\"broker\" password=\"b\" user_broker=\"b\";"),
        );
    options.format_arguments =
        ["--add-scram", "SCRAM-SHA-512=[name=ada,password=hush]"].map(str::to_owned).into();
    let node = Secured::start("SASL_PLAINTEXT", options)?;
    let client = |name: &str, password: &str| {
        let login = format!(
            "sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required \
             username=\"ada\" password=\"{password}\";"
        );
        let settings = ["security.protocol=SASL_PLAINTEXT", "sasl.mechanism=SCRAM-SHA-512", &login];
        node.client(name, &settings)
    };
    let ran = node.run(&client("right", "hush")?, &["topic", "create", "t"], "")?;
    ensure!(ran.code == Some(0), "{}", ran.stderr);
    let ran = node.run(&client("wrong", "hash")?, &["topic", "list"], "")?;
    check_failure(
        "a wrong password",
        &ran,
        5,
        &["invalid credentials with SASL mechanism SCRAM-SHA-512"],
    )
}

/// A properties block from `docs/security.md`, using the stores in the `tls` crate.
fn documented(at: usize) -> Vec<(String, String)> {
    let page = include_str!("../../../../docs/security.md").replace("/etc/ottla/", &store(""));
    let block = page.split("```properties\n").nth(at).unwrap().split("```").next().unwrap();
    let pair = |line: &str| line.split_once('=').map(|(k, v)| (k.to_owned(), v.to_owned()));
    block.lines().filter_map(pair).collect()
}

#[test]
fn the_page_leads_to_users_with_rights() -> Result<()> {
    let mut options = NodeOptions { properties: documented(1), ..NodeOptions::default() };
    options.format_arguments =
        ["--add-scram", "SCRAM-SHA-512=[name=admin,password=first]"].map(str::to_owned).into();
    let node = Secured::with(("SASL_SSL", "SASL_SSL"), options)?;
    let settings: Vec<String> = documented(2).iter().map(|(k, v)| format!("{k}={v}")).collect();
    let client = |name: &str, settings: &[String]| {
        node.client(name, &settings.iter().map(String::as_str).collect::<Vec<_>>())
    };
    let admin = client("admin", &settings)?;
    let user = |text: &String| text.replace("admin", "ada").replace("first", "hush");
    let ada = client("ada", &settings.iter().map(user).collect::<Vec<_>>())?;
    let succeeds = |client, arguments: &[&str], stdin: &str| -> Result<String> {
        let ran = node.run(client, arguments, stdin)?;
        ensure!(ran.code == Some(0), "{arguments:?}: {}", ran.stderr);
        Ok(ran.stdout)
    };
    succeeds(&admin, &["user", "add", "ada"], "hush\n")?;
    succeeds(&admin, &["produce", "orders"], "one\n")?;
    let read = ["consume", "orders", "--from-beginning", "--exit-at-end"];
    let ran = node.run(&ada, &read, "")?;
    ensure!(ran.code != Some(0) && !ran.stdout.contains("one"), "{}{}", ran.stdout, ran.stderr);
    succeeds(&admin, &["acl", "grant", "ada", "read", "describe", "--topic", "orders"], "")?;
    succeeds(&admin, &["acl", "grant", "ada", "read", "--group", "billing"], "")?;
    let listed = succeeds(&admin, &["acl", "list"], "")?;
    ensure!(listed.contains("orders") && listed.contains("billing"), "{listed}");
    ensure!(succeeds(&ada, &read, "")? == "one\n", "ada must be able to read after the grant");
    let ran = node.run(&ada, &["produce", "orders"], "two\n")?;
    check_failure("ada may not write", &ran, 5, &["topic orders"])?;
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
fn nodes_that_log_in_at_each_other_are_a_cluster() -> Result<()> {
    let users = format!(
        "{PLAIN} required username=\"node\" password=\"n\" user_node=\"n\" user_ada=\"hush\";"
    );
    let options = NodeOptions::default()
        .with("listener.security.protocol.map", "PLAINTEXT:SASL_SSL,CONTROLLER:SASL_SSL")
        .with("sasl.enabled.mechanisms", "PLAIN")
        .with("sasl.mechanism.inter.broker.protocol", "PLAIN")
        .with("sasl.mechanism.controller.protocol", "PLAIN")
        .with("sasl.jaas.config", &users)
        .with("connections.max.reauth.ms", "1000")
        .with("ssl.keystore.location", &store("server.jks"))
        .with("ssl.keystore.password", "secret")
        .with("ssl.key.password", "key-secret")
        .with("ssl.truststore.location", &store("trust.jks"))
        .with("ssl.truststore.password", "secret")
        .with("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")
        .with("super.users", "User:node;User:ada")
        .with("broker.session.timeout.ms", "3000")
        .with("broker.heartbeat.interval.ms", "500");
    binary();
    let nodes = Node::prepare_together(3, &options)?;
    let start = |node: &Node| {
        node.format(Kind::Ottla)?;
        let log = node.folder().join("own.log");
        Process::start(&mut command(&["server", &properties(node)]), &log)
    };
    let mut processes = nodes.iter().map(start).collect::<Result<Vec<_>>>()?;
    for process in &processes {
        wait_until("all nodes to be ready", LIMIT, || process.output().contains(" ready"))
            .with_context(|| tail(&process.output()))?;
    }
    let client = nodes[0].folder().join("ada");
    let [_, mechanism, login] = with_password("ada", "hush");
    let trust = format!("ssl.truststore.location={}", store("trust.jks"));
    let settings = [
        "security.protocol=SASL_SSL",
        &mechanism,
        &login,
        &trust,
        "ssl.truststore.password=secret",
    ];
    fs::write(&client, settings.join("\n"))?;
    let at = nodes.iter().map(Node::bootstrap).collect::<Vec<_>>().join(",");
    let succeeds = |arguments: &[&str], stdin: &str| succeeds_with(&client, &at, arguments, stdin);
    succeeds(&["topic", "create", "t", "-r", "3", "--config", "min.insync.replicas=2"], "")?;
    let mut sent = String::new();
    for round in 0..5 {
        let line = format!("round {round}\n");
        succeeds(&["produce", "t", "--acks", "all"], &line)?;
        sent += &line;
        if round == 2 {
            processes[1].kill9()?;
        }
        // Sessions expire meanwhile, and the nodes re-authenticate.
        std::thread::park_timeout(Duration::from_millis(700));
    }
    let read = succeeds(&["consume", "t", "--from-beginning", "--exit-at-end"], "")?;
    ensure!(read == sent, "{read}");
    Ok(())
}
