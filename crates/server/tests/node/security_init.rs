//! `ottla security init`: a node that starts from its files as they are, and clients that log in with them.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{Folder, Java, Process, Ran, free_port, note_skip, run_bounded, wait_until};

use crate::support::{check_failure, command, http_get, json, ottla, succeeds};

const LIMIT: Duration = Duration::from_secs(60);

/// A directory that the command has made, and a node that runs on it with ports of its own.
struct Started {
    folder: Folder,
    process: Process,
    address: String,
    controller: String,
    http: String,
}

impl Started {
    fn new() -> Result<Self> {
        let folder = Folder::new("security-init")?;
        let directory = folder.path().join("secure");
        let path = |name: &str| directory.join(name).display().to_string();
        let made = json(&["security", "init", &path(""), "--user", "ada"])?;
        let token = folder.path().join("token");
        fs::write(&token, "t0ken\n")?;

        let [port, controller, http] = [free_port()?, free_port()?, free_port()?];
        let listeners = format!("CLIENTS://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}");
        let overrides = [
            format!("listeners={listeners}"),
            format!("advertised.listeners=CLIENTS://localhost:{port}"),
            format!("controller.quorum.voters=1@localhost:{controller}"),
            format!("ottla.http.listener=localhost:{http}"),
            format!("ottla.http.token.file={}", token.display()),
            format!("ottla.http.ssl.keystore.location={}", path("node-1/node.pem")),
            "ottla.http.ssl.keystore.type=PEM".to_owned(),
        ];
        let overrides: Vec<&str> = overrides.iter().flat_map(|set| ["--override", set]).collect();
        let cluster = made["clusterId"].as_str().context("no cluster id")?;
        let (file, users) = (path("node-1/server.properties"), path("node-1/first-users"));
        let users = format!("@{users}");
        let format = ["storage", "format", "-t", cluster, "-c", &file, "--add-scram", &users];
        succeeds(&[&format[..], &overrides].concat(), "")?;
        let server = [&["server", &file][..], &overrides].concat();
        let process = Process::start(&mut command(&server), &folder.path().join("log"))?;
        wait_until("it to be ready", LIMIT, || process.output().contains(" ready"))
            .with_context(|| process.output())?;
        let (address, http) = (format!("localhost:{port}"), format!("localhost:{http}"));
        Ok(Self { folder, process, address, controller: format!("localhost:{controller}"), http })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join("secure").join(name)
    }

    fn run(&self, user: &str, arguments: &[&str], stdin: &str) -> Result<Ran> {
        let mut command = command(&["-b", &self.address, "--command-config"]);
        let settings = self.path(&format!("user-{user}/client.properties"));
        run_bounded(command.arg(settings).args(arguments), stdin, LIMIT)
    }

    fn succeeds(&self, user: &str, arguments: &[&str], stdin: &str) -> Result<String> {
        let ran = self.run(user, arguments, stdin)?;
        ensure!(ran.code == Some(0), "{user} {arguments:?}: {}{}", ran.stdout, ran.stderr);
        Ok(ran.stdout)
    }
}

/// Files below a folder, with their rights.
fn files(folder: &Path, found: &mut Vec<(PathBuf, u32)>) -> Result<()> {
    for entry in fs::read_dir(folder)? {
        let path = entry?.path();
        if path.is_dir() {
            files(&path, found)?;
        } else {
            let mode = path.metadata()?.permissions().mode();
            found.push((path, mode & 0o777));
        }
    }
    Ok(())
}

#[test]
fn secrets_are_for_their_owner_and_nothing_is_overwritten() -> Result<()> {
    let folder = Folder::new("security-files")?;
    let directory = folder.path().join("secure").display().to_string();
    let init = ["security", "init", &directory, "--hosts", "a.example,b.example", "--days", "20"];
    let said = succeeds(&init, "")?;
    ensure!(said.contains("  ottla server") && said.contains("b.example:9092"), "{said}");
    let mut found = Vec::new();
    files(Path::new(&directory), &mut found)?;
    ensure!(found.len() == 2 + 2 * 5 + 7, "{found:?}");
    for (path, mode) in &found {
        let text = String::from_utf8_lossy(&fs::read(path)?).into_owned();
        let is_secret = ["PRIVATE KEY", "password"].iter().any(|word| text.contains(word));
        ensure!(*mode == if is_secret { 0o600 } else { 0o644 }, "{} {mode:o}", path.display());
    }
    check_failure("a second run", &ottla(&init)?, 7, &["is not empty", "name a new directory"])?;
    let three = ["security", "init", "new", "--nodes", "3", "--hosts", "a,b"];
    check_failure("hosts that lack", &ottla(&three)?, 2, &["3 nodes and 2 hosts"])?;

    // The node does not run, but its certificate can be judged.
    let file = format!("{directory}/node-1/server.properties");
    let doctor = |says: &str| -> Result<()> {
        let ran = ottla(&["doctor", "--config", &file, "--timeout", "1"])?;
        ensure!(ran.stdout.contains(says), "{says}: {}", ran.stdout);
        Ok(())
    };
    doctor("CLIENTS: the certificate of CN=node-1 expires in 19 days")?;
    succeeds(&["security", "renew", &directory, "--days", "90"], "")?;
    doctor("CLIENTS: the certificate of CN=node-1 is valid for 89 days")?;
    let [own, other] = [1, 2].map(|node| format!("{directory}/node-{node}/node.pem"));
    let (mine, other) = (fs::read_to_string(&own)?, fs::read_to_string(other)?);
    fs::write(&own, &other)?;
    doctor("CLIENTS: the certificate of CN=node-2 is not for a.example")?;
    let certificate = |text: &str| text.find("-----BEGIN CERTIFICATE").context("no certificate");
    let (key, chain) = (&mine[..certificate(&mine)?], &other[certificate(&other)?..]);
    fs::write(&own, format!("{key}{chain}"))?;
    doctor("the private key does not belong to the certificate of CN=node-2")
}

#[test]
fn a_node_starts_from_its_files_and_users_log_in() -> Result<()> {
    let node = Started::new()?;
    node.succeeds("admin", &["produce", "orders"], "one\n")?;
    let read = ["consume", "orders", "--from-beginning", "--exit-at-end"];
    ensure!(node.run("ada", &read, "")?.code != Some(0), "ada has no rights yet");
    // The answer says what to type, and that is all there is to do.
    let explain = ["acl", "explain", "ada", "read", "--topic", "orders"];
    let refused = node.succeeds("admin", &explain, "")?;
    ensure!(refused.starts_with("Refused: User:ada, read on topic orders.\n"), "{refused}");
    let grant = refused.lines().find_map(|line| line.trim().strip_prefix("ottla "));
    let grant: Vec<&str> = grant.context("no command")?.split(' ').collect();
    node.succeeds("admin", &grant, "")?;
    let allowed = node.succeeds("admin", &[&explain[..], &["--json"]].concat(), "")?;
    let allowed: serde_json::Value = serde_json::from_str(&allowed)?;
    ensure!(allowed["allowed"] == true && allowed["notes"] == serde_json::json!([]), "{allowed}");
    ensure!(node.succeeds("ada", &read, "")? == "one\n", "what was granted");
    let admin = node.succeeds("admin", &["acl", "explain", "admin", "all", "--cluster"], "")?;
    ensure!(admin.contains("The user is in super.users"), "{admin}");
    let doctor = node.succeeds("admin", &["doctor"], "")?;
    ensure!(doctor.ends_with("\nhealthy\n"), "{doctor}");
    // The manual's way to correct a broker's dynamic config at a controller.
    let settings = node.path("node-1/controller-client.properties").display().to_string();
    let change = format!(
        "listener.name.clients.ssl.keystore.location={}",
        node.path("node-1/node.pem").display()
    );
    let at_controller = ["--bootstrap-controller", &node.controller, "--command-config", &settings];
    let alter =
        ["--entity-type", "brokers", "--entity-name", "1", "--alter", "--add-config", &change];
    let ran = run_bounded(command(&at_controller).arg0("kafka-configs.sh").args(alter), "", LIMIT)?;
    ensure!(ran.code == Some(0), "{}{}", ran.stdout, ran.stderr);
    // Ada may not ask.
    check_failure("ada asks", &node.run("ada", &explain, "")?, 5, &[])?;

    let java = match Java::find() {
        Ok(java) => java,
        Err(why) => {
            note_skip("a_node_starts_from_its_files_and_users_log_in", "java", &why.to_string());
            return Ok(());
        }
    };
    for settings in ["client.properties", "client-before-2.7.properties"] {
        let settings = node.path(&format!("user-admin/{settings}")).display().to_string();
        let list = ["--bootstrap-server", &node.address, "--command-config", &settings, "--list"];
        let ran = java.run("org.apache.kafka.tools.TopicCommand", &list, "", LIMIT)?;
        ensure!(ran.stdout.contains("orders"), "{settings}: {}{}", ran.stdout, ran.stderr);
    }
    Ok(())
}

#[test]
fn metrics_want_the_login_and_health_does_not() -> Result<()> {
    let node = Started::new()?;
    let at = format!("https://{}", node.http);
    let ca = node.path("ca.pem").display().to_string();
    let token = node.folder.path().join("token").display().to_string();
    let get = ["metrics", "get", "ottla_certificate_expiry_timestamp_seconds", "--http", &at];
    let trusting = [&get[..], &["--http-ca", &ca]].concat();
    check_failure("no login", &ottla(&trusting)?, 5, &["wants a login", "OTTLA_HTTP_TOKEN_FILE"])?;
    let other = format!("{}/../tls/tests/stores/ca.pem", env!("CARGO_MANIFEST_DIR"));
    let distrusting = [&get[..], &["--http-ca", &other]].concat();
    check_failure("no trust", &ottla(&distrusting)?, 4, &["certificate"])?;
    let idle = (0..200).map(|_| std::net::TcpStream::connect(&node.http));
    let _idle = idle.collect::<Result<Vec<_>, _>>()?;
    let shown = succeeds(&[&trusting[..], &["--http-token-file", &token]].concat(), "")?;
    for listener in ["CLIENTS", "CONTROLLER", "ottla.http.listener"] {
        ensure!(shown.contains(listener), "{listener}: {shown}");
    }
    ensure!(http_get(&node.http, "/livez").is_err(), "it speaks TLS alone");
    let log = node.process.output();
    ensure!(!log.contains("t0ken"), "the token is in the log: {log}");
    Ok(())
}
