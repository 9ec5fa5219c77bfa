//! `ottla schema` and the doctor's check of it, with a broker's own registry.

use std::io::{self, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use ottla_testkit::{DevNode, Process, Signal, TempDir, free_port, wait_until};
use serde_json::{Value, json};

use crate::support::{binary, command, run_line};

const TIMEOUT: Duration = Duration::from_secs(30);

const ORDER: &str = r#"{"type":"record","name":"Order","fields":[{"name":"id","type":"long"}]}"#;
const MONEY: &str = r#"{"type":"fixed","name":"Money","size":8}"#;
const NOTE: &str = r#"{"name":"note","type":"string","default":""}"#;
const REQUIRED_NOTE: &str = r#"{"name":"note","type":"string"}"#;
const TOTAL: &str = r#"{"name":"total","type":"Money"}"#;

struct Registry {
    /// Unlike the other test nodes, each has its own cluster id.
    node: DevNode,
    url: String,
}

impl Registry {
    fn start() -> Result<Self> {
        let address = format!("127.0.0.1:{}", free_port()?);
        let listener = format!("ottla.schema.registry.listener={address}");
        let overrides = [&listener, "ottla.http.listener=none", "offsets.topic.num.partitions=1"];

        binary();
        let node = DevNode::start(&overrides.map(|it| ["--override", it]).concat())?;
        Ok(Self { node, url: format!("http://{address}") })
    }

    /// Runs a command, checks its exit code and a text on stdout or stderr, and returns its stdout.
    #[track_caller]
    fn expect(&self, line: &str, stdin: &str, code: i32, text: &str) -> String {
        let result = run_line(self.node.bootstrap(), line, stdin).unwrap();
        let output = format!("{}{}", result.stdout, result.stderr);

        assert!(
            result.code == Some(code) && output.contains(text),
            "{line}: {:?}: {output}",
            result.code
        );
        result.stdout
    }

    #[track_caller]
    fn run(&self, line: &str, stdin: &str) {
        self.expect(line, stdin, 0, "");
    }

    #[track_caller]
    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.expect(&format!("{line} --json"), "", 0, "")).unwrap()
    }

    fn set_alias(&self, subject: &str, target: &str) -> Result<()> {
        let body = json!({ "alias": target }).to_string();
        let mut stream = TcpStream::connect(self.address())?;
        write!(
            stream,
            "PUT /config/{subject} HTTP/1.1\r\nHost: {}\r\nConnection: close\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\n\r\n{body}",
            self.address(),
            body.len()
        )?;

        let response = io::read_to_string(stream)?;
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        Ok(())
    }

    fn address(&self) -> &str {
        self.url.trim_start_matches("http://")
    }

    /// Runs a command through a proxy that holds its `nth` request with this prefix until the result is finished.
    fn run_until(&self, line: &str, prefix: &'static str, nth: usize) -> Result<HeldCommand> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let line = format!("{line} --registry http://{}", listener.local_addr()?);
        let (sender, held) = mpsc::channel();
        let matches = AtomicUsize::new(1);

        let hold = move |request: &[u8]| {
            if request.starts_with(prefix.as_bytes())
                && matches.fetch_add(1, Ordering::SeqCst) == nth
            {
                let (release, released) = mpsc::channel();
                sender.send(release).unwrap();
                let _ = released.recv();
            }
        };
        let address = self.address().to_owned();
        thread::spawn(move || proxy(&listener, &address, &Arc::new(hold)));

        let dir = TempDir::new("held")?;
        let words = Vec::from_iter(line.split(' '));
        let process = Process::start(&mut command(&words), &dir.path().join("log"))?;
        Ok(HeldCommand { process, release: held.recv_timeout(TIMEOUT)?, _dir: dir })
    }
}

struct HeldCommand {
    process: Process,
    release: mpsc::Sender<()>,
    _dir: TempDir,
}

impl HeldCommand {
    fn finish(mut self, code: i32, text: &str) -> Result<()> {
        self.release.send(())?;
        let status = self.process.wait(TIMEOUT)?;

        let output = self.process.output();
        assert!(status.code() == Some(code) && output.contains(text), "{status}: {output}");
        Ok(())
    }
}

fn proxy(
    listener: &TcpListener,
    address: &str,
    inspect: &Arc<impl Fn(&[u8]) + Send + Sync + 'static>,
) -> io::Result<()> {
    loop {
        let mut client = listener.accept()?.0;
        let mut server = TcpStream::connect(address)?;

        let mut from_server = server.try_clone()?;
        let mut to_client = client.try_clone()?;
        thread::spawn(move || io::copy(&mut from_server, &mut to_client));

        let inspect = Arc::clone(inspect);
        thread::spawn(move || {
            let mut buffer = [0; 4096];
            while let Ok(length @ 1..) = client.read(&mut buffer) {
                inspect(&buffer[..length]);
                server.write_all(&buffer[..length])?;
            }
            io::Result::Ok(())
        });
    }
}

fn order_with(field: &str) -> String {
    ORDER.replace("}]", &format!("}},{field}]"))
}

#[test]
fn subject_is_registered_checked_compared_and_deleted() -> Result<()> {
    let registry = Registry::start()?;
    let dir = TempDir::new("schema")?;
    let file = dir.path().join("order.avsc");
    let windows = format!("\u{feff}{}\r\n", ORDER.replace(',', ",\r\n"));
    std::fs::write(&file, Vec::from_iter(windows.encode_utf16().flat_map(u16::to_le_bytes)))?;
    let register_file = format!("register orders-value {}", file.display());
    let optional = order_with(NOTE);
    let required = order_with(REQUIRED_NOTE);
    let proto = "syntax = \"proto3\";\n// A comment\nmessage A { int32 a = 1; }";

    for (line, stdin, code, text) in [
        ("list", "", 0, "No subjects"),
        (
            "register orders-value -",
            ORDER,
            0,
            "registered as version 1 of subject orders-value, with id 1",
        ),
        (&register_file, "", 0, "already registered as version 1"),
        ("check orders-value -", &required, 10, "note"),
        ("register orders-value -", &required, 7, "note"),
        ("diff orders-value --file -", &optional, 0, r#"+    {"name": "note""#),
        ("register orders-value -", &optional, 0, "version 2"),
        ("diff orders-value", "", 0, "--- orders-value version 1 (id 1)"),
        // Version 2 has the field, but version 1 does not.
        ("check orders-value -", &required, 0, "compatible with subject orders-value (BACKWARD)"),
        ("config orders-value --compatibility backward_transitive", "", 0, "BACKWARD_TRANSITIVE"),
        ("check orders-value -", &required, 10, "incompatible"),
        ("config  --compatibility none", "", 2, "the subject is empty"),
        ("config orders-value --reset", "", 0, "reset"),
        ("config orders-value", "", 0, "BACKWARD (inherited)"),
        ("check ordres-value -", &required, 0, "Did you mean orders-value?"),
        ("show orders", "", 6, "Did you mean orders-value?"),
        ("show orders-value --version 3", "", 6, "highest version is 2"),
        ("show orders-value --version 1 --raw", "", 0, ORDER),
        ("show --id 2", "", 0, "orders-value:2"),
        ("register a/b.proto -", proto, 0, "version 1"),
        ("diff a/b.proto --file -", proto, 0, "No difference"),
        ("register n - --type avro", r#""int""#, 0, "version 1"),
        ("register n - --type avro", r#""long""#, 0, "version 2"),
        ("check n - --type avro", r#""int""#, 0, "already registered as version 1"),
        ("check n - --type avro", r#"{"type":"int"}"#, 0, "already registered as version 1"),
        ("delete n --permanent --yes", "", 0, "hard-deleted versions 1"),
        ("register s - --type avro", r#""string""#, 0, "version 1"),
        ("config s --compatibility none", "", 0, "NONE"),
        ("register s - --type avro", r#""int""#, 0, "version 2"),
        ("config s --reset", "", 0, "reset"),
        (
            "check s - --type avro",
            r#"{"type":"string","avro.java.string":"String"}"#,
            10,
            "incompatible",
        ),
        ("delete s --permanent --yes", "", 0, "hard-deleted"),
        ("register lost - --type avro --id 90", r#""bytes""#, 1, "--set IMPORT"),
        ("mode lost --set import", "", 0, "IMPORT"),
        (
            "register lost - --type avro --id 90 --version 4",
            r#""bytes""#,
            0,
            "version 4 of subject lost, with id 90",
        ),
        ("register lost - --type avro --id 91", "not JSON", 1, "42201"),
        ("register lost - --type avro --id 91", r#"{ "type": "float" }"#, 0, "with id 91"),
        ("show --id 91 --raw", "", 0, r#""float""#),
        (
            "register lost - --type avro --id 92 --verbatim",
            r#"{ "type": "null" }"#,
            0,
            "with id 92",
        ),
        ("register lost - --type avro --id 92", r#"{ "type": "null" }"#, 0, "already registered"),
        ("show --id 92 --raw", "", 0, r#"{ "type": "null" }"#),
        ("mode --set readonly", "", 0, "READONLY"),
        ("mode --reset", "", 0, "reset"),
        ("register same - --type avro", r#""float""#, 0, "with id 91"),
        ("delete same --permanent --yes", "", 0, "hard-deleted"),
        ("mode :.__GLOBAL: --set readonly", "", 0, "READONLY"),
        ("status", "", 0, "READONLY"),
        ("mode :.__GLOBAL: --reset", "", 0, "reset"),
        ("mode lost --reset", "", 0, "reset"),
        ("delete lost --permanent --yes", "", 0, "hard-deleted"),
        ("register text -", r#"{"type":"string"}"#, 2, "--type"),
        ("register text - --type json", r#"{"type":"string"}"#, 0, "version 1"),
        ("mode text --set readonly", "", 0, "READONLY"),
        ("delete text --yes", "", 1, "42205"),
        ("mode text --reset", "", 0, "reset"),
        ("delete text", "", 2, "--yes"),
        ("delete text --permanent --yes", "", 0, "hard-deleted version 1 of subject text"),
        ("delete orders-value --version latest --yes", "", 0, "soft-deleted version 2"),
        ("delete orders-value --version 2 --yes", "", 7, "--permanent"),
        ("versions orders-value", "", 0, "soft-deleted"),
        ("delete a/b.proto --yes", "", 0, "soft-deleted"),
        ("list a/ --deleted", "", 0, "PROTOBUF"),
        ("status", "", 0, "managed by Ottla"),
    ] {
        registry.expect(&format!("schema {line}"), stdin, code, text);
    }

    let row = json!({"subject": "orders-value", "schema_type": "AVRO", "version": 1, "id": 1,
        "compatibility": "BACKWARD", "deleted": false});
    assert_eq!(registry.json("schema list"), json!([row]));

    let guid = registry.json("schema show orders-value")["guid"].as_str().unwrap().to_owned();
    assert_eq!(registry.json(&format!("schema show --guid {guid}"))["schema"], ORDER);
    Ok(())
}

#[test]
fn import_copies_a_registry_and_stops_at_conflicts() -> Result<()> {
    let source = Registry::start()?;
    let target = Registry::start()?;
    let import = format!("schema import {} --yes", source.url);
    let compare = format!("schema compare {}", source.url);

    for (line, stdin) in [
        ("register old -", ORDER),
        ("register orders -", &order_with(NOTE)),
        ("register units -", MONEY),
        ("register invoices - --reference Money=units:1", &order_with(TOTAL)),
        ("register :.eu:orders -", MONEY),
        ("delete old --yes", ""),
        ("config orders --compatibility FULL", ""),
        ("mode units --set READONLY", ""),
    ] {
        source.run(&format!("schema {line}"), stdin);
    }

    target.run("schema register taken -", MONEY);
    target.expect(&import, "", 7, "id 1 names another schema");
    target.run("schema delete taken --permanent --yes", "");
    target.expect(&import, "", 7, "id 1 is hard-deleted or reserved");
    target.expect(&format!("{import} --reuse-deleted-ids --dry-run"), "", 0, "5 new");
    target.expect(&compare, "", 10, "5 differences");

    target.expect(&format!("{import} --reuse-deleted-ids"), "", 0, "imported 5 versions");
    target.expect(&compare, "", 0, "0 differences in 5 versions of 5 subjects");
    target.expect(&import, "", 0, "nothing to import");
    for line in
        ["list --deleted", "show invoices", "config orders", "mode units", "mode :.eu:", "mode"]
    {
        let line = format!("schema {line}");
        assert_eq!(target.json(&line), source.json(&line), "{line}");
    }

    source.run("schema register orders -", ORDER);
    target.expect(&import, "", 0, "1 new, 5 present");
    target.expect("schema register new - --type avro", r#""int""#, 0, "with id 5");
    target.expect(&compare, "", 10, "only in this registry");

    source.run("schema register gone - --type avro", r#""long""#);
    source.run("schema delete gone --permanent --yes", "");
    target.expect(&import, "", 0, "the schemas after id 4, up to 5, are hard-deleted");

    let mixed_up = format!("schema hand-back --yes --registry {}", source.url);
    target.expect(&mixed_up, "", 2, "belongs to cluster");
    Ok(())
}

#[test]
fn import_copies_versions_behind_aliases_and_survives_a_hangup() -> Result<()> {
    let source = Registry::start()?;
    let target = Registry::start()?;
    let import = format!("schema import {} --yes", source.url);
    let compare = format!("schema compare {}", source.url);

    source.run("schema register s -", ORDER);
    source.run("schema register s -", &order_with(NOTE));
    source.run("schema delete s --version 1 --yes", "");
    source.run("schema register s2 -", MONEY);
    source.run("schema register :.eu:dangling -", MONEY);
    source.set_alias("s", "s2")?;
    source.set_alias(":.eu:dangling", "nowhere")?;

    for options in ["--permanent", "--version 1"] {
        source.expect(
            &format!("schema delete s {options} --yes"),
            "",
            7,
            "schema config s --reset",
        );
    }

    target.set_alias("s2", "other")?;
    target.expect(&import, "", 7, "subject s2 is an alias of other");
    target.run("schema config s2 --reset", "");

    let mut held = target.run_until(&import, "POST /subjects/s2/versions", 1)?;
    target.expect("schema status", "", 0, "IMPORT: clients cannot");
    target.expect("doctor", "", 0, "is in IMPORT mode");
    held.process.signal(Signal::HUP)?;
    held.process.wait(TIMEOUT)?;
    assert_eq!(target.json("schema status")["mode"], "READWRITE");

    target.expect(&import, "", 0, "2 new, 2 present");
    target.expect(&compare, "", 0, "0 differences in 4 versions of 3 subjects");
    target.expect(&import, "", 0, "nothing to import");
    target.expect("schema show --id 2", "", 0, "note");

    target.run("schema config :.eu:dangling --reset", "");
    target.run("schema delete :.eu:dangling --permanent --yes", "");
    target.expect(&import, "", 7, "id 1 of context :.eu: is hard-deleted");
    Ok(())
}

#[test]
fn hard_delete_spares_a_version_that_was_not_confirmed() -> Result<()> {
    let registry = Registry::start()?;
    let delete = "schema delete s --permanent --yes";
    registry.run("schema register s -", ORDER);

    let held = registry.run_until(delete, "GET /subjects/s/versions?deleted=true", 2)?;
    registry.run("schema register s -", &order_with(NOTE));
    held.finish(7, "nothing was deleted")?;

    let held = registry.run_until(delete, "DELETE", 1)?;
    registry.run("schema register s -", &order_with(&NOTE.replace("note", "memo")));
    held.finish(7, "also soft-deleted version 3")?;

    registry.expect("schema show --id 3", "", 0, "memo");
    Ok(())
}

#[test]
fn doctor_reports_unsupported_registry_settings_as_one_check() -> Result<()> {
    let registry = Registry::start()?;
    let dir = TempDir::new("doctor")?;
    let file = dir.path().join("client.properties");
    let configs =
        format!("schema.registry.url={}\nbasic.auth.credentials.source=URL", registry.url);
    std::fs::write(&file, configs)?;

    let line = format!("doctor --command-config {}", file.display());
    let report = registry.expect(&line, "", 10, "must be USER_INFO or SASL_INHERIT");
    assert_eq!(report.matches("FAILED").count(), 1, "{report}");
    assert!(report.lines().any(|it| it.starts_with("ok")), "{report}");
    Ok(())
}

#[test]
fn topic_is_handed_back_and_taken_over() -> Result<()> {
    let registry = Registry::start()?;
    registry.run("topic create orders -c confluent.value.schema.validation=true", "");
    registry.expect(
        "doctor",
        "",
        0,
        "_schemas does not exist, but these topics validate schemas: orders",
    );
    registry.run("schema register orders-value -", ORDER);

    registry.expect("schema hand-back", "", 2, "--yes");
    registry.expect("schema hand-back --yes", "", 0, "read-only");
    registry.expect("schema register money -", MONEY, 1, "42205");
    registry.expect("doctor", "", 0, "is read-only");

    let words =
        ["-b", registry.node.bootstrap(), "consume", "orders", "--group", "schema-registry"];
    let dir = TempDir::new("member")?;
    let _member = Process::start(&mut command(&words), &dir.path().join("log"))?;
    wait_until("the group to have a member", TIMEOUT, || {
        let group =
            run_line(registry.node.bootstrap(), "group describe schema-registry --json", "");
        group.is_ok_and(|it| it.stdout.contains("Stable"))
    })?;
    registry.expect("schema take-over --yes", "", 7, "group schema-registry has 1 member");

    registry.run("config alter topic _schemas --set cleanup.policy=delete", "");
    registry.expect("schema take-over --yes --group other", "", 7, "cleanup.policy=delete");
    registry.run("config alter topic _schemas --set cleanup.policy=compact", "");

    registry.expect("schema take-over --yes --skip-group-check", "", 0, "managed by Ottla");
    registry.run("schema hand-back --yes", "");
    registry.expect("schema take-over --yes --group other", "", 0, "managed by Ottla");
    registry.expect("schema register money -", MONEY, 0, "with id 2");
    registry.expect("doctor", "", 0, "is current and managed by Ottla; 2 subjects");
    Ok(())
}
