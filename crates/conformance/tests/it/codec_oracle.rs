//! Checks our codec against Apache Kafka's generated codec: the same JSON maps to the same bytes, in both directions.
//!
//! Compares edge values and random values of every message and record in every version, with Kafka 4.4.0. The JSON that
//! Kafka encodes lists every field: if it omitted defaults, a wrong default in our tables would go unnoticed. With
//! `OTTLA_GOLDEN` set, the test also writes Kafka's bytes to the crates' golden files.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use ottla_codec::{Message, decode_exact, encode_to_bytes};
use ottla_conformance::ensure_java;
use ottla_testkit::codec::{Codec, CodecTable, RoundTripResult, to_hex};
use ottla_testkit::wire::{MessageVersion, Value};
use ottla_testkit::{Java, Random, ReplayHint, case_count, seed};
use serde_json::Value as Json;

const ORACLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/java/codec-oracle/CodecOracle.java");
const ORACLE_TIMEOUT: Duration = Duration::from_secs(300);

fn decode_and_reencode<M: Message + std::fmt::Debug>(
    bytes: Vec<u8>,
    version: i16,
) -> Result<RoundTripResult, String> {
    let value: M = decode_exact(Bytes::from(bytes), version).map_err(|e| e.to_string())?;
    let bytes = encode_to_bytes(&value, version).map_err(|e| e.to_string())?;
    Ok(RoundTripResult { debug: format!("{value:?}"), bytes: bytes.to_vec() })
}

fn codec<M: Message + std::fmt::Debug>() -> Codec {
    let decode = |bytes, version| decode_exact::<M>(bytes, version).is_ok();
    Codec { name: M::NAME, versions: M::VERSIONS, recode: decode_and_reencode::<M>, decode }
}

/// A crate with generated code.
struct CodecCrate {
    name: &'static str,
    /// The Java package of the crate's messages.
    package: &'static str,
    table: CodecTable,
}

fn codec_crates() -> [CodecCrate; 7] {
    macro_rules! owner {
        ($name:literal, $messages:path, $package:literal, $($table:literal)*) => {{
            let tables = [$(include_str!(concat!("../../../", $name, "/schemas/", $table)),)*];
            CodecCrate { name: $name, package: $package, table: CodecTable::new(&tables, &$messages()) }
        }};
    }
    [
        owner!("protocol", protocol, "org.apache.kafka.common.message", "rpc.schema" "data.schema"),
        owner!("metadata", metadata, "org.apache.kafka.common.metadata", "metadata.schema"),
        owner!(
            "group",
            group,
            "org.apache.kafka.coordinator.group.generated",
            "group-coordinator.schema"
        ),
        owner!(
            "txn",
            txn,
            "org.apache.kafka.coordinator.transaction.generated",
            "transaction-coordinator.schema"
        ),
        owner!(
            "share",
            share,
            "org.apache.kafka.coordinator.share.generated",
            "share-coordinator.schema"
        ),
        owner!("record", record, "org.apache.kafka.common.message", "control.schema"),
        owner!(
            "log",
            log,
            "org.apache.kafka.server.log.remote.metadata.storage.generated",
            "storage.schema"
        ),
    ]
}

macro_rules! codecs_of {
    ($name:ident, $krate:ident) => {
        fn $name() -> Vec<Codec> {
            use $krate::generated::*;
            $krate::for_each_message!(codecs)
        }
    };
}

macro_rules! codecs {
    ($($message:ident)*) => { vec![$(codec::<$message>(),)*] };
}

codecs_of!(protocol, ottla_protocol);
codecs_of!(metadata, ottla_metadata);
codecs_of!(group, ottla_group);
codecs_of!(txn, ottla_txn);
codecs_of!(share, ottla_share);
codecs_of!(record, ottla_record);
codecs_of!(log, ottla_log);

/// A test case: one value of a message version, as JSON and as the hex-encoded bytes that our codec writes.
struct Case<'a> {
    krate: &'a CodecCrate,
    shape: MessageVersion<'a>,
    value: Value,
    encoded: String,
}

impl Case<'_> {
    fn java_class_name(&self) -> String {
        let message = self.shape.message;
        // Kafka's generator appends `Data` to the names of requests, responses and headers.
        let suffix = match message.kind.as_str() {
            "request" | "response" | "header" => "Data",
            _ => "",
        };
        let package = match message.name.as_str() {
            "AbortedTxn" => "org.apache.kafka.common.message",
            _ => self.krate.package,
        };
        format!("{package}.{}{suffix}", message.name)
    }

    fn oracle_input_line(&self) -> String {
        format!(
            "{}\t{}\t{}\t{}\n",
            self.java_class_name(),
            self.shape.version,
            self.shape.to_explicit_json(&self.value),
            self.encoded
        )
    }
}

#[test]
fn every_message_encodes_like_kafka() -> Result<()> {
    ensure_java!(kafka_4_4);
    let crates = codec_crates();
    let (seed, values) = (seed(3), case_count(20));
    let _replay = ReplayHint::new(format!(
        "OTTLA_SEED={seed} OTTLA_CASES={values} cargo test -p ottla-conformance --test it codec_oracle"
    ));
    let cases = test_cases(&crates, seed, values)?;
    let responses = run_oracle(&cases)?;

    let mut differences: BTreeMap<&str, String> = BTreeMap::new();
    for (case, response) in cases.iter().zip(responses.lines()) {
        let name = case.shape.message.name.as_str();
        if let Err(error) = check_same_encoding(case, response) {
            differences
                .entry(name)
                .or_insert_with(|| format!("{}{error:#}", case.oracle_input_line()));
        }
    }
    let mismatches: Vec<String> = differences.into_values().collect();
    ensure!(
        mismatches.is_empty(),
        "{} messages differ:\n{}",
        mismatches.len(),
        mismatches.join("\n")
    );
    eprintln!("{} values compared", cases.len());
    match std::env::var_os("OTTLA_GOLDEN") {
        Some(_) => write_golden(&cases, &responses),
        None => Ok(()),
    }
}

fn test_cases(crates: &[CodecCrate], seed: u64, values: u64) -> Result<Vec<Case<'_>>> {
    let mut random = Random::new(seed);
    let mut cases = Vec::new();
    for krate in crates {
        for (shape, codec) in krate.table.message_versions() {
            let random_values = (0..values).map(|_| shape.random_value(&mut random));
            for value in random_values.chain(shape.edge_values()) {
                let recoded = (codec.recode)(shape.encode(&value), shape.version);
                let recoded =
                    recoded.map_err(|error| anyhow::anyhow!("{}: {error}", codec.name))?;
                ensure!(
                    recoded.debug == shape.to_debug_string(&value),
                    "{} v{}",
                    codec.name,
                    shape.version
                );
                cases.push(Case { krate, shape, value, encoded: to_hex(&recoded.bytes) });
            }
        }
    }
    Ok(cases)
}

fn run_oracle(cases: &[Case<'_>]) -> Result<String> {
    let mut input = String::new();
    cases.iter().for_each(|case| input.push_str(&case.oracle_input_line()));
    let output = Java::kafka_4_4()?.run(ORACLE, &[], &input, ORACLE_TIMEOUT)?;
    ensure!(output.code == Some(0), "the oracle exited with {:?}\n{}", output.code, output.stderr);
    ensure!(
        output.stdout.lines().count() == cases.len(),
        "the oracle returned {} responses\n{}",
        output.stdout.lines().count(),
        output.stderr
    );
    Ok(output.stdout)
}

fn check_same_encoding(case: &Case<'_>, response: &str) -> Result<()> {
    match response.split('\t').collect::<Vec<_>>()[..] {
        ["ok", bytes, json] => {
            ensure!(bytes == case.encoded, "Kafka writes {bytes}\nwe write     {}", case.encoded);
            let decoded: Json = serde_json::from_str(json)?;
            check_decoded(case.shape, &case.shape.to_json(&case.value), &decoded)
        }
        _ => bail!("{response}"),
    }
}

/// Checks that Kafka decodes our bytes to the original value, ignoring record data, which Kafka's JSON omits.
fn check_decoded(shape: MessageVersion<'_>, original: &Json, decoded: &Json) -> Result<()> {
    let original = shape.without_records(original);
    ensure!(original == *decoded, "Kafka decodes our bytes as {decoded}");
    Ok(())
}

/// Writes one short random value per message and version, as encoded by Kafka.
fn write_golden(cases: &[Case<'_>], responses: &str) -> Result<()> {
    let mut shortest: BTreeMap<(&str, &str, i16), &str> = BTreeMap::new();
    for (case, response) in cases.iter().zip(responses.lines()) {
        let mut fields = response.split('\t');
        let (Some("ok"), Some(bytes)) = (fields.next(), fields.next()) else { continue };
        let key = (case.krate.name, case.shape.message.name.as_str(), case.shape.version);
        let preferred_len = 40..240;
        let best = shortest.entry(key).or_insert(bytes);
        if !preferred_len.contains(&best.len()) && best.len() < bytes.len().min(preferred_len.end) {
            *best = bytes;
        }
    }
    let mut texts: BTreeMap<&str, String> = BTreeMap::new();
    for ((crate_name, name, version), bytes) in shortest {
        let text = texts.entry(crate_name).or_insert_with(|| GOLDEN_HEADER.to_owned());
        writeln!(text, "{name} {version} {bytes}")?;
    }
    for (crate_name, text) in texts {
        let path =
            Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(crate_name).join("tests/golden");
        std::fs::create_dir_all(&path)?;
        std::fs::write(path.join("generated.txt"), text)?;
    }
    Ok(())
}

const GOLDEN_HEADER: &str = "\
# message version bytes, written by Apache Kafka 4.4.0. Renewed by:
# OTTLA_GOLDEN=1 cargo test -p ottla-conformance --test it codec_oracle
";
