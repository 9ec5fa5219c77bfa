//! GSSAPI with a real KDC: Kafka's client and Ottla's, each against Kafka and against Ottla.
#![allow(clippy::disallowed_methods, reason = "the test writes the files that the tools read")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_conformance::ensure_java;
use ottla_sys::{GssContext, GssCredential, GssError, GssSource};
use ottla_testkit::{
    Java, Node, NodeKind, NodeOptions, Process, ProgramOutput, free_port, ottla_binary, peer_path,
    report_skip, run_with_timeout, wait_for, wait_until,
};

const TIMEOUT: Duration = Duration::from_secs(60);
const REALM: &str = "OTTLA.TEST";
const LOGIN_MODULE: &str = "com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true";

// The resolver reads these as 127.0.0.1, whose reverse name is `localhost`. So they act as DNS aliases, without DNS.
const ALIAS: &str = "0x7f.1";
const ALIAS_WITHOUT_PRINCIPAL: &str = "0x7f.0.1";
/// `[domain_realm]` maps it to a realm that does not exist.
const FOREIGN_ALIAS: &str = "0x7f.0.0.1";

/// A private Kerberos realm with keytabs for the service `kafka/localhost` and two users.
struct Realm {
    dir: PathBuf,
    _kdc: Process,
}

impl Realm {
    /// Returns `None` if the Kerberos binaries have not been downloaded.
    fn start(test: &str, dir: &Path) -> Result<Option<Self>> {
        if !has_kdc(test) {
            return Ok(None);
        }
        fs::create_dir_all(dir)?;
        let (port, dir_name) = (free_port()?, dir.display());
        let plugins = library_dir()?.join("krb5/plugins/kdb");
        fs::write(
            dir.join("krb5.conf"),
            format!(
                "[libdefaults]\ndefault_realm = {REALM}\ndns_lookup_kdc = false\ndns_lookup_realm = false\n\
                 udp_preference_limit = 1\n[domain_realm]\n{FOREIGN_ALIAS} = OTHER.TEST\n\
                 [realms]\n{REALM} = {{\nkdc = 127.0.0.1:{port}\n}}\n\
                 [dbmodules]\ndb_module_dir = {}\n{REALM} = {{\ndb_library = db2\ndatabase_name = {dir_name}/keys\n}}\n",
                plugins.display()
            ),
        )?;
        fs::write(
            dir.join("kdc.conf"),
            format!(
                "[kdcdefaults]\nkdc_listen = 127.0.0.1:{port}\nkdc_tcp_listen = 127.0.0.1:{port}\n\
                 [realms]\n{REALM} = {{\nkey_stash_file = {dir_name}/stash\nacl_file = {dir_name}/acl\n}}\n"
            ),
        )?;
        run_program(dir, "kdb5_util", &["create", "-s", "-r", REALM, "-P", "master"])?;
        for user in ["kafka/localhost", "ada", "eve"] {
            add_principal(dir, user, "1h")?;
        }
        // Change the keys of `eve` in the KDC, so that her keytab is stale.
        run_program(dir, "kadmin.local", &["-r", REALM, "-q", "change_password -randkey eve"])?;
        let mut kdc = Process::start(program(dir, "krb5kdc")?.arg("-n"), &dir.join("centre.log"))?;
        wait_until("the KDC to listen", TIMEOUT, || {
            kdc.exit_status().is_some() || std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()
        })?;
        ensure!(kdc.exit_status().is_none(), "{}", kdc.output_tail());
        Ok(Some(Self { dir: dir.to_path_buf(), _kdc: kdc }))
    }

    /// Returns the JVM flag that points to the realm's `krb5.conf`.
    fn jvm_flag(&self) -> String {
        format!("-Djava.security.krb5.conf={}", self.dir.join("krb5.conf").display())
    }

    /// Writes a client config that uses this user's keytab, and returns its path.
    fn client_config(&self, user: &str) -> Result<String> {
        let path = self.dir.join(format!("{user}.properties"));
        let keytab = keytab(&self.dir, user);
        let text = format!(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=GSSAPI\nsasl.kerberos.service.name=kafka\n\
             sasl.jaas.config={LOGIN_MODULE} storeKey=true keyTab=\"{}\" principal=\"{user}@{REALM}\";\n",
            keytab.display()
        );
        fs::write(&path, text)?;
        Ok(path.to_str().context("path")?.to_owned())
    }
}

/// Reports the test as skipped if the Kerberos binaries have not been downloaded.
fn has_kdc(test: &str) -> bool {
    let kdc = peer_path("kerberos/usr/sbin/krb5kdc");
    if !kdc.is_file() {
        report_skip(test, "kerberos", &format!("{} does not exist", kdc.display()));
    }
    kdc.is_file()
}

fn program(dir: &Path, name: &str) -> Result<Command> {
    let mut command = Command::new(peer_path("kerberos/usr/sbin").join(name));
    command.envs(kerberos_env_vars(dir)?);
    Ok(command)
}

fn run_program(dir: &Path, name: &str, arguments: &[&str]) -> Result<()> {
    let output = run_with_timeout(program(dir, name)?.args(arguments), "", TIMEOUT)?;
    ensure!(output.code == Some(0), "{name} {arguments:?}: {}{}", output.stdout, output.stderr);
    Ok(())
}

/// Creates a principal and its keytab.
fn add_principal(dir: &Path, user: &str, ticket_lifetime: &str) -> Result<()> {
    let file = keytab(dir, user);
    for query in [
        format!("addprinc -randkey -maxlife {ticket_lifetime} {user}"),
        format!("ktadd -k {} {user}", file.display()),
    ] {
        run_program(dir, "kadmin.local", &["-r", REALM, "-q", &query])?;
    }

    ensure!(file.is_file(), "no keytab for {user}");
    Ok(())
}

fn keytab(dir: &Path, user: &str) -> PathBuf {
    dir.join(format!("{}.keytab", user.replace('/', "-")))
}

/// Returns the directory of the downloaded libraries, whose name depends on the CPU architecture.
fn library_dir() -> Result<PathBuf> {
    let lib_root = peer_path("kerberos/usr/lib");
    let found = fs::read_dir(&lib_root)?.filter_map(|entry| Some(entry.ok()?.path()));
    let mut found = found.filter(|path| path.join("krb5/plugins/kdb").is_dir());
    found.next().with_context(|| format!("no libraries in {}", lib_root.display()))
}

fn kerberos_env_vars(dir: &Path) -> Result<Vec<(String, String)>> {
    let text = |path: PathBuf| path.display().to_string();
    // Some packages install their libraries in /lib, others in /usr/lib.
    let (usr_lib, name) = (library_dir()?, library_dir()?);
    let name = name.file_name().context("the library directory has no name")?;
    let lib = peer_path("kerberos/lib").join(name);
    Ok(vec![
        ("LD_LIBRARY_PATH".into(), format!("{}:{}", text(usr_lib), text(lib))),
        ("KRB5_CONFIG".into(), text(dir.join("krb5.conf"))),
        ("KRB5_KDC_PROFILE".into(), text(dir.join("kdc.conf"))),
    ])
}

/// Starts a node on which `ada` is the only authorized user. Returns it with the address of its GSSAPI listener.
fn start_gssapi_node(kind: NodeKind, realm: &Realm) -> Result<(Node, String)> {
    let keytab = keytab(&realm.dir, "kafka/localhost");
    let module = format!(
        "{LOGIN_MODULE} storeKey=true keyTab=\"{}\" principal=\"kafka/localhost@{REALM}\";",
        keytab.display()
    );
    let mut options = NodeOptions::default()
        .with_property(
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,TICKETS:SASL_PLAINTEXT",
        )
        .with_property("sasl.enabled.mechanisms", "GSSAPI")
        .with_property("sasl.kerberos.service.name", "kafka")
        .with_property("listener.name.tickets.gssapi.sasl.jaas.config", &module)
        .with_property(
            "authorizer.class.name",
            "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
        )
        .with_property("super.users", "User:ANONYMOUS;User:ada");
    options.jvm = vec!["-Xmx512m".into(), realm.jvm_flag()];
    options.environment = kerberos_env_vars(&realm.dir)?;
    options.listeners = vec!["TICKETS"];
    let node = Node::start(kind, options)?;
    let address = node.listener("TICKETS")?.to_owned();
    Ok((node, address))
}

fn create_topic(
    realm: &Realm,
    client_kind: NodeKind,
    address: &str,
    user: &str,
    topic: &str,
) -> Result<ProgramOutput> {
    let settings = realm.client_config(user)?;
    let args = ["--bootstrap-server", address, "--command-config", &settings];
    let mut command = match client_kind {
        NodeKind::Kafka => {
            let java = Java::find()?.with_flags(&["-Xmx256m", &realm.jvm_flag()]);
            let mut command = java.command(&[], "org.apache.kafka.tools.TopicCommand");
            command.args(args).args(["--create", "--topic", topic]);
            command
        }
        NodeKind::Ottla => {
            let mut command = Command::new(ottla_binary()?);
            command.args(args).args(["topic", "create", topic]);
            command.envs(kerberos_env_vars(&realm.dir)?);
            command
        }
    };
    run_with_timeout(&mut command, "", TIMEOUT)
}

/// Reruns the test in a child process, with environment variables that point the GSSAPI library to the realm.
fn with_realm(test: &str, body: impl FnOnce(Realm) -> Result<()>) -> Result<()> {
    if let Some(dir) = std::env::var_os("OTTLA_REALM") {
        return body(Realm::start(test, dir.as_ref())?.context("no KDC")?);
    }
    if !has_kdc(test) {
        return Ok(());
    }

    let dir = ottla_testkit::TempDir::new("realm")?;
    let mut child = Command::new(std::env::current_exe()?);
    child.args(["--exact", test]).envs(kerberos_env_vars(dir.path())?);
    let output = run_with_timeout(child.env("OTTLA_REALM", dir.path()), "", TIMEOUT * 2)?;

    ensure!(output.stdout.contains("1 passed"), "{}{}", output.stdout, output.stderr);
    Ok(())
}

fn client_credential(user: &str, keytab: &Path) -> Result<GssCredential, GssError> {
    GssCredential::client(Some(&format!("{user}@{REALM}")), GssSource::Keytab(keytab))
}

#[test]
fn one_process_uses_keytabs_of_several_users() -> Result<()> {
    with_realm("kerberos::one_process_uses_keytabs_of_several_users", |realm| {
        for user in ["ada", "kafka/localhost", "ada"] {
            let credential = client_credential(user, &keytab(&realm.dir, user))?;
            assert_eq!(credential.user(), format!("{user}@{REALM}"));
            let step = GssContext::new().initiate(&credential, "kafka@localhost", &[])?;
            ensure!(!step.message.is_empty() && !step.is_done, "{step:?}");
        }
        Ok(())
    })
}

#[test]
fn java_service_principal_is_tried_before_the_canonical_one() -> Result<()> {
    with_realm("kerberos::java_service_principal_is_tried_before_the_canonical_one", |realm| {
        for host in [ALIAS, FOREIGN_ALIAS] {
            add_principal(&realm.dir, &format!("kafka/{host}"), "1h")?;
        }
        let ada = client_credential("ada", &keytab(&realm.dir, "ada"))?;

        for (host, expected) in [
            ("LOCALHOST", "localhost"),
            ("127.0.0.1", "localhost"),
            (ALIAS, ALIAS),
            (ALIAS_WITHOUT_PRINCIPAL, "localhost"),
            (FOREIGN_ALIAS, "localhost"),
        ] {
            let principal = format!("kafka/{expected}");
            let server = GssCredential::server(&principal, Some(&keytab(&realm.dir, &principal)))?;
            let service = format!("kafka@{host}");
            let mut client = GssContext::new();

            let ticket = client.initiate(&ada, &service, &[]).context(host)?;
            let reply = GssContext::new().accept(&server, &ticket.message).context(host)?;
            ensure!(client.initiate(&ada, &service, &reply.message)?.is_done, "{host}");
        }

        let error = GssContext::new().initiate(&ada, &format!("other@{ALIAS}"), &[]).unwrap_err();
        ensure!(error.to_string().contains(&format!("other/{ALIAS}@{REALM} not found")), "{error}");
        Ok(())
    })
}

#[test]
fn unusable_keytab_is_named_with_the_cause() -> Result<()> {
    with_realm("kerberos::unusable_keytab_is_named_with_the_cause", |realm| {
        for (user, owner, cause) in [
            ("ada", "nobody", "No such file"),
            ("ada", "eve", "No key table entry found for ada@"),
            ("eve", "eve", "failed to obtain a ticket"),
        ] {
            let keytab = keytab(&realm.dir, owner);
            let error = client_credential(user, &keytab).unwrap_err().to_string();

            ensure!(error.contains(cause) && error.contains(&*keytab.to_string_lossy()), "{error}");
        }
        Ok(())
    })
}

#[test]
fn ticket_expiry_during_a_kdc_outage_reports_the_outage() -> Result<()> {
    with_realm("kerberos::ticket_expiry_during_a_kdc_outage_reports_the_outage", |realm| {
        add_principal(&realm.dir, "bob", "3s")?;
        let keytab = keytab(&realm.dir, "bob");
        client_credential("bob", &keytab)?;

        drop(realm);
        let error =
            wait_for("the ticket to expire", TIMEOUT, || client_credential("bob", &keytab).err())?;

        ensure!(error.to_string().contains("Cannot contact any KDC"), "{error}");
        Ok(())
    })
}

#[test]
fn gssapi_authenticates_every_client_and_server_pair() -> Result<()> {
    ensure_java!();
    let dir = ottla_testkit::TempDir::new("realm")?;
    let test = "kerberos::gssapi_authenticates_every_client_and_server_pair";
    let Some(realm) = Realm::start(test, dir.path())? else { return Ok(()) };
    for server in [NodeKind::Ottla, NodeKind::Kafka] {
        let (node, address) = start_gssapi_node(server, &realm)?;
        for client in [NodeKind::Ottla, NodeKind::Kafka] {
            let pair = format!("{client:?} client against {server:?}");
            let output = create_topic(&realm, client, &address, "ada", &format!("{client:?}"))?;
            ensure!(
                output.code == Some(0),
                "{pair}: {}{}\n{}",
                output.stdout,
                output.stderr,
                node.output_tail()
            );
            let output = create_topic(&realm, client, &address, "eve", "other")?;
            let text = format!("{}{}", output.stdout, output.stderr);
            ensure!(output.code != Some(0) && !text.contains("Created"), "{pair}: {text}");
            println!("{pair} with a stale keytab: {text}");
        }
    }
    Ok(())
}
