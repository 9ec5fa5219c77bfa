//! How a command selects its cluster and client configs: files, profiles, `-X`, and `-b` for HTTP commands.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_testkit::{
    Cluster, NodeOptions, Process, TempDir, free_port, run_with_timeout, wait_until,
};

use crate::support::{binary, check_failure, check_line, command, run_json, run_ok, running_node};

const TIMEOUT: Duration = Duration::from_secs(60);

#[test]
fn profile_and_overrides_follow_their_precedence() -> Result<()> {
    let node = running_node(NodeOptions::default())?;
    let (good, bad) = (node.bootstrap(), "bad:port");
    let check = |variables: &[(&str, &str)], line: &str, code, expected: &str| -> Result<String> {
        let mut command = command(&Vec::from_iter(line.split(' ')));
        command.env("XDG_CONFIG_HOME", node.dir()).envs(variables.iter().copied());
        let result = run_with_timeout(&mut command, "", TIMEOUT)?;
        ensure!(!format!("{}{}", result.stdout, result.stderr).contains("hunter2"), "{line}");
        check_failure(line, &result, code, &[expected])?;
        Ok(result.stdout)
    };
    check(&[], &format!("profile set local metadata.broker.list={good}"), 0, "created")?;
    check(&[("OTTLA_BROKERS", bad)], "topic create t --profile local", 0, "")?;
    check(&[("OTTLA_BROKERS", bad), ("OTTLA_PROFILE", "local")], "topic list", 2, bad)?;
    check(&[], &format!("--profile local -b {bad} topic list"), 2, bad)?;
    check(&[], "--profile locla topic list", 6, "Did you mean local?")?;
    check(&[], &format!("profile set other -b {good}"), 0, "created: 1 config")?;
    ensure!(check(&[], "profile show other", 0, "")?.contains(good));
    check(&[("OTTLA_BROKERS", good)], "profile set third", 2, "nothing to set")?;
    check(&[], &format!("version -b {good}"), 0, "warning: --brokers has no effect")?;
    check(&[], "profile use local", 0, "")?;
    ensure!(check(&[], "topic list --no-header", 0, "")?.starts_with("t "));

    // The current profile's credentials are not used for other brokers.
    check(&[], "profile set local security.protocol=sasl_plaintext sasl.password=hunter2", 0, "")?;
    check(&[], "topic list", 2, "requires sasl.username")?;
    check(&[], &format!("-b {good} topic list"), 0, "")?;
    check(
        &[],
        "topic list -X security.protocol=plaintext",
        0,
        "the sasl.* configs have no effect",
    )?;
    ensure!(check(&[], "profile show", 0, "")?.contains("sasl.password"));
    let file = node.dir().join("ottla/profiles/local.properties");
    ensure!(file.metadata()?.permissions().mode() & 0o777 == 0o600);

    // -X counts on both sides of the subcommand, and a mistake in it is an error.
    check(&[], &format!("-X bootstrap.servers={good} topic list -X linger.ms=1s"), 0, "")?;
    check(&[], "topic list -X sasl.pasword=hunter2", 2, "did you mean sasl.password?")?;
    check(&[], "version -X acks=1", 2, "only to commands that connect")?;
    check(&[], "load run missing.yaml -X acks=1", 2, "only the brokers and security")?;
    check(&[], "profile set ../x acks=1", 2, "invalid profile name")?;
    check(&[], "profile delete local --yes", 0, "")?;
    check(&[], "profile show", 6, "there is no current profile")?;
    Ok(())
}

/// UTF-16 with a byte order mark, CRLF and blank lines.
fn to_utf16(text: &str) -> Vec<u8> {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n\r\n"));
    text.encode_utf16().flat_map(u16::to_be_bytes).collect()
}

#[test]
fn errors_in_a_credentials_file_name_the_line() -> Result<()> {
    let node = ottla_testkit::Node::prepare(NodeOptions::default())?;
    let (file, config) = (node.dir().join("users"), crate::support::properties_path(&node));
    let text = "SCRAM-SHA-256=[name=ada,password=hunter2]\nSCRAM-SHA-256=[name=bob]\n";
    for (bytes, expected) in [
        (format!("\u{feff}{text}").into_bytes(), "users, line 2: "),
        (text.replace('\n', "\r").into_bytes(), "users, line 2: "),
        (to_utf16(text), "users, line 3: "),
        (b"\nSCRAM-SHA-256=[name=ada,password=hunter2\xfc]".to_vec(), "line 2 is not UTF-8"),
        (b"S\0\0\0C\0\0\0".to_vec(), "line 1 is not UTF-8"),
    ] {
        fs::write(&file, bytes)?;
        let mut format =
            command(&["storage", "format", "-t", "MkU3OEVBNTcwNTJENDM2Qg", "-c", &config]);
        let result = run_with_timeout(format.arg(format!("-S@{}", file.display())), "", TIMEOUT)?;
        check_failure(expected, &result, 2, &[expected])?;
        ensure!(!result.stderr.contains("hunter2"));
    }
    Ok(())
}

#[test]
fn librdkafka_file_and_password_work_in_any_encoding() -> Result<()> {
    let dir = TempDir::new("librdkafka")?;
    let path = |name: &str| dir.path().join("secure").join(name).display().to_string();
    let generated = run_json(&["security", "init", &path(""), "--user", "ada"])?;
    let [port, controller] = [free_port()?, free_port()?];
    let overrides = [
        format!("listeners=CLIENTS://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}"),
        format!("advertised.listeners=CLIENTS://localhost:{port}"),
        format!("controller.quorum.voters=1@localhost:{controller}"),
        format!("log.dirs={}", dir.path().join("data").display()),
        "ottla.http.listener=none".to_owned(),
        "listener.name.clients.ssl.client.auth=required".to_owned(),
    ];
    let overrides = Vec::from_iter(overrides.iter().flat_map(|set| ["--override", set]));
    let cluster = generated["clusterId"].as_str().context("no cluster id")?;
    let (file, users) = (path("node-1/server.properties"), path("node-1/first-users"));
    // The users and the CA are also saved as on Windows.
    for file in [&users, &path("ca.pem"), &path("ca-key.pem")] {
        fs::write(file, to_utf16(&fs::read_to_string(file)?))?;
    }
    run_ok(&["security", "renew", &path("")], "")?;
    let format = ["storage", "format", "-t", cluster, "-c", &file, "-S", &format!("@{users}")];
    run_ok(&[&format[..], &overrides].concat(), "")?;
    let server = [&["server", &file][..], &overrides].concat();
    let process = Process::start(&mut command(&server), &dir.path().join("log"))?;
    process.wait_for_output(" ready", TIMEOUT)?;

    let (identity, config) = (path("node-1/node.pem"), path("client.conf"));
    let text = format!(
        "{}\nmetadata.broker.list=localhost:{port}\nssl.key.location={identity}\n\
         ssl.certificate.location={identity}\nsocket.keepalive.enable=true\n",
        fs::read_to_string(path("user-admin/librdkafka.properties"))?
    );
    let run = |line: &str, stdin| {
        run_with_timeout(command(&["-F", &config]).args(line.split(' ')), stdin, TIMEOUT)
    };
    let utf16 = to_utf16(&text);
    for bytes in [text.as_bytes(), text.replace('\n', "\r").as_bytes(), &utf16] {
        fs::write(&config, bytes)?;
        let ignored = "socket.keepalive.enable is not a supported client config";
        check_failure("a librdkafka file", &run("user list", "")?, 0, &[ignored])?;
    }
    let other_ca = run("user list -X ssl.ca.pem=none", "")?;
    check_failure(
        "-X over the file's ssl.ca.location",
        &other_ca,
        2,
        &["ssl.truststore.certificates"],
    )?;
    check_failure("a new user", &run("user add bob", "\u{feff}a\\\"b\r")?, 0, &[])?;
    let as_bob = || run("topic list -X sasl.username=bob -X sasl.password=a\\\"b", "");
    wait_until("bob to authenticate", TIMEOUT, || as_bob().is_ok_and(|it| it.code == Some(0)))?;
    check_failure("a wrong password", &run("topic list -X sasl.password=x", "")?, 5, &[])
}

#[test]
fn http_commands_show_the_broker_that_is_named() -> Result<()> {
    binary();
    let cluster = Cluster::start(2, &[])?;
    for node in cluster.node_ids() {
        let brokers = cluster.bootstrap_of(node);
        let info = check_line(brokers, "metrics get kafka_broker_info", "", "showing broker")?;
        ensure!(info.contains(&format!("id=\"{node}\"")), "{info}");
        check_line(brokers, "top --seconds 1", "", &format!("showing broker {node} at "))?;
    }
    let node = running_node(NodeOptions::default())?;
    let result = crate::support::run_line(node.bootstrap(), "top", "")?;
    check_failure("no listener", &result, 6, &["broker 1 has no HTTP listener"])
}

#[test]
fn http_commands_say_which_options_do_not_select_the_node() -> Result<()> {
    // The missing file stops each command before it connects.
    for (variable, options, expected) in [
        ("OTTLA_BROKERS", "", "showing the node at 127.0.0.1:9404; select another with -b"),
        ("OTTLA_HTTP", "-b localhost:1", "--brokers has no effect: OTTLA_HTTP selects the node"),
        ("OTTLA_HTTP", "-b localhost:1 --http localhost:1", "no effect: --http selects the node"),
        ("OTTLA_HTTP_TOKEN_FILE", "", "--http-password-file /nonexistent"),
    ] {
        let mut top = command(&["top", "--http-password-file", "/nonexistent"]);
        top.args(options.split_whitespace()).env(variable, "localhost:1");
        check_failure(options, &run_with_timeout(&mut top, "", TIMEOUT)?, 2, &[expected])?;
    }
    Ok(())
}
