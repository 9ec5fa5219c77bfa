//! GSSAPI with a real KDC: Kafka's client and Ottla's, each against Kafka and against Ottla.
#![allow(clippy::disallowed_methods, reason = "the test writes the files that the tools read")]

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use ottla_conformance::ensure_java;
use ottla_sys::{GssContext, GssCredential, GssSource};
use ottla_testkit::{
    Java, Kind, Node, NodeOptions, Process, Ran, free_port, note_skip, ottla_binary, peers_folder,
    run_bounded, wait_until,
};

const LIMIT: Duration = Duration::from_secs(60);
const REALM: &str = "OTTLA.TEST";
const MODULE: &str = "com.sun.security.auth.module.Krb5LoginModule required useKeyTab=true";

/// A private Kerberos realm with keytabs for the service `kafka/localhost` and two users.
struct Realm {
    folder: PathBuf,
    _centre: Process,
}

impl Realm {
    /// Returns `None` if the Kerberos binaries have not been downloaded.
    fn start(test: &str, folder: &Path) -> Result<Option<Self>> {
        let programs = peers_folder().join("kerberos/usr/sbin");
        if !programs.join("krb5kdc").is_file() {
            note_skip(test, "kerberos", &format!("{} does not exist", programs.display()));
            return Ok(None);
        }
        fs::create_dir_all(folder)?;
        let (port, here) = (free_port()?, folder.display());
        let plugins = libraries()?.join("krb5/plugins/kdb");
        fs::write(
            folder.join("krb5.conf"),
            format!(
                "[libdefaults]\ndefault_realm = {REALM}\ndns_lookup_kdc = false\ndns_lookup_realm = false\n\
                 dns_canonicalize_hostname = false\nrdns = false\nudp_preference_limit = 1\n\
                 [realms]\n{REALM} = {{\nkdc = 127.0.0.1:{port}\n}}\n\
                 [dbmodules]\ndb_module_dir = {}\n{REALM} = {{\ndb_library = db2\ndatabase_name = {here}/keys\n}}\n",
                plugins.display()
            ),
        )?;
        fs::write(
            folder.join("kdc.conf"),
            format!(
                "[kdcdefaults]\nkdc_listen = 127.0.0.1:{port}\nkdc_tcp_listen = 127.0.0.1:{port}\n\
                 [realms]\n{REALM} = {{\nkey_stash_file = {here}/stash\nacl_file = {here}/acl\n}}\n"
            ),
        )?;
        let command = |program: &str| -> Result<Command> {
            let mut command = Command::new(programs.join(program));
            command.envs(environment(folder)?);
            Ok(command)
        };
        let run = |program: &str, arguments: &[&str]| -> Result<()> {
            let ran = run_bounded(command(program)?.args(arguments), "", LIMIT)?;
            ensure!(ran.code == Some(0), "{program} {arguments:?}: {}{}", ran.stdout, ran.stderr);
            Ok(())
        };
        run("kdb5_util", &["create", "-s", "-r", REALM, "-P", "master"])?;
        for user in ["kafka/localhost", "ada", "eve"] {
            let file = keytab(folder, user);
            run("kadmin.local", &["-r", REALM, "-q", &format!("addprinc -randkey {user}")])?;
            let keep = format!("ktadd -k {} {user}", file.display());
            run("kadmin.local", &["-r", REALM, "-q", &keep])?;
            ensure!(file.is_file(), "no keytab for {user}");
        }
        // Change this user's keys, which makes the keytab stale.
        run("kadmin.local", &["-r", REALM, "-q", "change_password -randkey eve"])?;
        let mut centre = Process::start(command("krb5kdc")?.arg("-n"), &folder.join("centre.log"))?;
        wait_until("the KDC to listen", LIMIT, || {
            centre.ended().is_some() || std::net::TcpStream::connect(("127.0.0.1", port)).is_ok()
        })?;
        ensure!(centre.ended().is_none(), "{}", centre.tail());
        Ok(Some(Self { folder: folder.to_path_buf(), _centre: centre }))
    }

    /// Returns the JVM flag that points to the realm's `krb5.conf`.
    fn flag(&self) -> String {
        format!("-Djava.security.krb5.conf={}", self.folder.join("krb5.conf").display())
    }

    /// Writes a client config that uses this user's keytab, and returns its path.
    fn client(&self, user: &str) -> Result<String> {
        let path = self.folder.join(format!("{user}.properties"));
        let keytab = keytab(&self.folder, user);
        let text = format!(
            "security.protocol=SASL_PLAINTEXT\nsasl.mechanism=GSSAPI\nsasl.kerberos.service.name=kafka\n\
             sasl.jaas.config={MODULE} storeKey=true keyTab=\"{}\" principal=\"{user}@{REALM}\";\n",
            keytab.display()
        );
        fs::write(&path, text)?;
        Ok(path.to_str().context("path")?.to_owned())
    }
}

fn keytab(folder: &Path, user: &str) -> PathBuf {
    folder.join(format!("{}.keytab", user.replace('/', "-")))
}

/// Returns the directory of the downloaded libraries, whose name depends on the CPU architecture.
fn libraries() -> Result<PathBuf> {
    let all = peers_folder().join("kerberos/usr/lib");
    let found = fs::read_dir(&all)?.filter_map(|entry| Some(entry.ok()?.path()));
    let mut found = found.filter(|path| path.join("krb5/plugins/kdb").is_dir());
    found.next().with_context(|| format!("no libraries in {}", all.display()))
}

fn environment(folder: &Path) -> Result<Vec<(String, String)>> {
    let text = |path: PathBuf| path.display().to_string();
    // Some packages install their libraries in /lib, others in /usr/lib.
    let (own, name) = (libraries()?, libraries()?);
    let name = name.file_name().context("the library directory has no name")?;
    let other = peers_folder().join("kerberos/lib").join(name);
    Ok(vec![
        ("LD_LIBRARY_PATH".into(), format!("{}:{}", text(own), text(other))),
        ("KRB5_CONFIG".into(), text(folder.join("krb5.conf"))),
        ("KRB5_KDC_PROFILE".into(), text(folder.join("kdc.conf"))),
    ])
}

/// Starts a node on which `ada` is the only authorized user. Returns it with the address of its GSSAPI listener.
fn start(kind: Kind, realm: &Realm) -> Result<(Node, String)> {
    let keytab = keytab(&realm.folder, "kafka/localhost");
    let module = format!(
        "{MODULE} storeKey=true keyTab=\"{}\" principal=\"kafka/localhost@{REALM}\";",
        keytab.display()
    );
    let mut options = NodeOptions::default()
        .with(
            "listener.security.protocol.map",
            "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,TICKETS:SASL_PLAINTEXT",
        )
        .with("sasl.enabled.mechanisms", "GSSAPI")
        .with("sasl.kerberos.service.name", "kafka")
        .with("listener.name.tickets.gssapi.sasl.jaas.config", &module)
        .with("authorizer.class.name", "org.apache.kafka.metadata.authorizer.StandardAuthorizer")
        .with("super.users", "User:ANONYMOUS;User:ada");
    options.jvm = vec!["-Xmx512m".into(), realm.flag()];
    options.environment = environment(&realm.folder)?;
    options.listeners = vec!["TICKETS"];
    let node = Node::start(kind, options)?;
    let address = node.listener("TICKETS")?.to_owned();
    Ok((node, address))
}

/// Creates a topic with Kafka's tool, or with Ottla's.
fn create(realm: &Realm, with: Kind, address: &str, user: &str, topic: &str) -> Result<Ran> {
    let settings = realm.client(user)?;
    let words = ["--bootstrap-server", address, "--command-config", &settings];
    let mut command = match with {
        Kind::Kafka => {
            let java = Java::find()?.with_flags(&["-Xmx256m", &realm.flag()]);
            let mut command = java.command(&[], "org.apache.kafka.tools.TopicCommand");
            command.args(words).args(["--create", "--topic", topic]);
            command
        }
        Kind::Ottla => {
            let mut command = Command::new(ottla_binary()?);
            command.args(words).args(["topic", "create", topic]);
            command.envs(environment(&realm.folder)?);
            command
        }
    };
    run_bounded(&mut command, "", LIMIT)
}

/// Re-executes itself with environment variables that point the GSSAPI library to the realm.
#[test]
fn one_program_has_several_users() -> Result<()> {
    let test = "kerberos::one_program_has_several_users";
    let Some(folder) = std::env::var_os("OTTLA_REALM").map(PathBuf::from) else {
        let folder = ottla_testkit::Folder::new("realm")?;
        let Some(realm) = Realm::start(test, folder.path())? else { return Ok(()) };
        let mut again = Command::new(std::env::current_exe()?);
        again.args(["--exact", test]).envs(environment(&realm.folder)?);
        let ran = run_bounded(again.env("OTTLA_REALM", &realm.folder), "", LIMIT)?;
        ensure!(ran.stdout.contains("1 passed"), "{}{}", ran.stdout, ran.stderr);
        return Ok(());
    };
    for user in ["ada", "kafka/localhost", "ada"] {
        let (keytab, name) = (keytab(&folder, user), format!("{user}@{REALM}"));
        let credential = GssCredential::client(Some(&name), GssSource::Keytab(&keytab))?;
        assert_eq!(credential.user(), name);
        let step = GssContext::new().initiate(&credential, "kafka@localhost", &[])?;
        ensure!(!step.message.is_empty() && !step.is_done, "{step:?}");
    }
    Ok(())
}

#[test]
fn tickets_open_the_door_in_all_combinations() -> Result<()> {
    ensure_java!();
    let folder = ottla_testkit::Folder::new("realm")?;
    let test = "kerberos::tickets_open_the_door_in_all_combinations";
    let Some(realm) = Realm::start(test, folder.path())? else { return Ok(()) };
    for server in [Kind::Ottla, Kind::Kafka] {
        let (node, address) = start(server, &realm)?;
        for client in [Kind::Ottla, Kind::Kafka] {
            let pair = format!("{client:?} client against {server:?}");
            let ran = create(&realm, client, &address, "ada", &format!("{client:?}"))?;
            ensure!(ran.code == Some(0), "{pair}: {}{}\n{}", ran.stdout, ran.stderr, node.tail());
            let ran = create(&realm, client, &address, "eve", "other")?;
            let said = format!("{}{}", ran.stdout, ran.stderr);
            ensure!(ran.code != Some(0) && !said.contains("Created"), "{pair}: {said}");
            println!("{pair} with a stale keytab: {said}");
        }
    }
    Ok(())
}
