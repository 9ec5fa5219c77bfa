//! `cargo xtask bench registry`: the startup of a large schema registry, and the CPU time of validation on produce.

use std::fmt::Write as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use ottla_testkit::{Node, NodeKind, NodeOptions, free_address, http_get, wait_until};
use serde_json::json;

use super::results::Results;
use super::{doc_pages, raw_data};
use crate::workspace::Workspace;

const NAME: &str = "registry";
const LISTENER: &str = "ottla.schema.registry.listener";
const ROUNDS: usize = 7;
const TIMEOUT: Duration = Duration::from_secs(60);

const VERSIONS: usize = 100_000;
const VERSIONS_PER_SUBJECT: usize = 10;
const FIELDS_PER_SCHEMA: usize = 10;

/// An Avro string: twice its length, and its bytes.
const FIELD: &[u8; 20] = b"\x26nineteen characters";
const FIELDS_PER_RECORD: [usize; 2] = [5, 50];
const BYTES_PER_ROUND: usize = 500_000_000;
const VALIDATED: &str = "--config confluent.value.schema.validation=true";
/// Each topic's name, and the flags that create it.
const TOPICS: [(&str, [&str; 2]); 3] = [
    ("none", ["", ""]),
    ("id", [VALIDATED, ""]),
    ("payload", [VALIDATED, "--config ottla.schema.validation.level=payload"]),
];

/// Runs the benchmark, and updates its section of the manual.
pub(super) fn run(workspace: &Workspace) -> Result<()> {
    super::build_release_binary(workspace)?;

    let mut results = Results::default();
    measure_startup(&mut results)?;
    measure_validation(&mut results)?;

    let table = results.format_plain_table();
    println!("{table}");

    let raw = raw_data::save(workspace, NAME, serde_json::to_value(&results)?)?;
    doc_pages::update_section(&workspace.root, NAME, &table, &raw)
}

#[allow(clippy::cast_precision_loss, reason = "measurements")]
fn measure_startup(results: &mut Results) -> Result<()> {
    let address = free_address()?;
    let mut node = Node::start(NodeKind::Ottla, NodeOptions::default())?;
    node.ottla("topic create _schemas --partitions 1 --config cleanup.policy=compact", "")?;

    let (records, text_bytes) = schema_records()?;
    node.ottla("produce _schemas --key-separator |", &records)?;
    let scenario = format!("100,000 versions, {} MB of text", text_bytes / 1_000_000);

    for _ in 0..ROUNDS {
        for (contestant, listener) in [("off", "none"), ("on", &address)] {
            node.stop()?;
            node.set_property(LISTENER, listener)?;

            let start = Instant::now();
            node.start_as(NodeKind::Ottla)?;
            wait_until("the last version", TIMEOUT, || {
                let path = format!("/schemas/ids/{VERSIONS}");
                listener == "none"
                    || http_get(&address, &path).is_ok_and(|(status, _)| status == 200)
            })?;

            let values = [
                ("startup, ms", start.elapsed().as_secs_f64() * 1e3),
                ("resident memory, MB", node.usage()?.resident as f64 / 1e6),
            ];
            for (metric, value) in values {
                results.add(
                    [NAME, &scenario, metric],
                    &format!("registry {contestant}"),
                    Some(value),
                );
            }
        }
    }
    Ok(())
}

/// Records of `_schemas` as lines of `KEY|VALUE`, and the total size of their schemas.
fn schema_records() -> Result<(String, usize)> {
    let mut records = String::new();
    let mut text_bytes = 0;

    for index in 0..VERSIONS {
        let subject = format!("topic-{}-value", index / VERSIONS_PER_SUBJECT);
        let version = index % VERSIONS_PER_SUBJECT + 1;

        let text = avro_record(&format!("R{index}"), FIELDS_PER_SCHEMA);
        text_bytes += text.len();

        let key = json!({"keytype": "SCHEMA", "subject": subject, "version": version, "magic": 1});
        let value = json!({"subject": subject, "version": version, "id": index + 1, "schema": text, "deleted": false});
        writeln!(records, "{key}|{value}")?;
    }
    Ok((records, text_bytes))
}

#[allow(clippy::cast_precision_loss, reason = "measurements")]
fn measure_validation(results: &mut Results) -> Result<()> {
    let options = NodeOptions::default().with_property(LISTENER, &free_address()?);
    // Otherwise each round would fill new pages, which costs a virtual machine more than all validation.
    let options = options.with_property("log.segment.delete.delay.ms", "0");
    let node = Node::start(NodeKind::Ottla, options)?;
    let file = node.dir().join("records");

    for fields in FIELDS_PER_RECORD {
        let id = register_schema(&node, fields)?;
        let value = [&[0][..], &id.to_be_bytes(), &FIELD.repeat(fields)].concat();
        std::fs::write(&file, [&value[..], b"\n"].concat().repeat(BYTES_PER_ROUND / value.len()))?;
        let scenario = format!("Validation of {}-byte records", value.len());

        for _ in 0..ROUNDS {
            for (topic, flags) in TOPICS {
                let create = format!("topic create {topic} --partitions 1 {}", flags.join(" "));
                node.ottla(create.trim_end(), "")?;

                let before = node.cpu_time()?;
                node.ottla(&format!("produce {topic} --file {}", file.display()), "")?;
                let seconds = (node.cpu_time()? - before).as_secs_f64();

                let value = seconds / (BYTES_PER_ROUND as f64 / 1e9);
                results.add([NAME, &scenario, "broker CPU, s/GB"], topic, Some(value));
                node.ottla(&format!("topic delete {topic} --yes"), "")?;
            }
        }
    }
    Ok(())
}

/// Registers one schema for all topics, and returns its id.
fn register_schema(node: &Node, fields: usize) -> Result<u32> {
    let schema = avro_record("R", fields);

    let mut id = None;
    for (topic, _) in TOPICS {
        let output =
            node.ottla(&format!("schema register {topic}-value - --type avro --json"), &schema)?;
        id = serde_json::from_str::<serde_json::Value>(&output)?["id"].as_u64();
    }
    Ok(id.context("the registry returned no id")?.try_into()?)
}

fn avro_record(name: &str, fields: usize) -> String {
    let field =
        |number| json!({"name": format!("field_{number}"), "type": "string", "default": ""});
    let fields = Vec::from_iter((0..fields).map(field));

    json!({"type": "record", "name": name, "fields": fields}).to_string()
}
