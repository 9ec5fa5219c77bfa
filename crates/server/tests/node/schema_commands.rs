//! `ottla schema` and the doctor's check of it, with a broker's own registry.

use std::time::Duration;

use anyhow::Result;
use ottla_testkit::{DevNode, Process, TempDir, free_port, wait_until};
use serde_json::{Value, json};

use crate::support::{binary, command, run_line};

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
    target.expect(&format!("{import} --dry-run"), "", 0, "5 new");
    target.expect(&compare, "", 10, "5 differences");

    target.expect(&import, "", 0, "imported 5 versions");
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
    wait_until("the group to have a member", Duration::from_secs(30), || {
        let group =
            run_line(registry.node.bootstrap(), "group describe schema-registry --json", "");
        group.is_ok_and(|it| it.stdout.contains("Stable"))
    })?;
    registry.expect("schema take-over --yes", "", 7, "group schema-registry has 1 member");

    registry.run("config alter topic _schemas --set cleanup.policy=delete", "");
    registry.expect("schema take-over --yes --group other", "", 7, "cleanup.policy=delete");
    registry.run("config alter topic _schemas --set cleanup.policy=compact", "");

    registry.expect("schema take-over --yes --group other", "", 0, "managed by Ottla");
    registry.expect("schema register money -", MONEY, 0, "with id 2");
    registry.expect("doctor", "", 0, "is current and managed by Ottla; 2 subjects");
    Ok(())
}
