//! Checks our codec against Apache Kafka's generated codec: the same JSON maps to the same bytes, in both directions.
//!
//! Compares random values of every message in every version that Kafka 4.3.1 supports. With `OTTLA_GOLDEN` set, it also
//! writes Kafka's bytes to the crates' golden files.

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

/// Fields that Kafka 4.4 added to existing versions; 4.3.1 skips them.
const NEWER_FIELDS: &[(&str, &[&str])] = &[
    ("ConsumerGroupCurrentMemberAssignmentValue", &["AssignmentEpochs"]),
    ("StreamsGroupCurrentMemberAssignmentValue", &["AssignmentEpochs"]),
    (
        "StreamsGroupMetadataValue",
        &[
            "LastAssignmentConfigs",
            "StoredDescriptionTopologyEpoch",
            "FailedDescriptionTopologyEpoch",
        ],
    ),
];

/// Fields of old versions that Kafka 4.4 renamed: message, new name, name in 4.3.1.
const RENAMED_FIELDS: &[(&str, &str, &str)] = &[
    ("StreamsGroupHeartbeatResponse", "acceptableRecoveryLagLegacy", "acceptableRecoveryLag"),
    ("TxnOffsetCommitRequest", "generationIdOrMemberEpoch", "generationId"),
];

/// Messages that Kafka 4.3.1 does not have in any version.
const ABSENT_MESSAGES: &[&str] = &[
    "AbortedTxn",
    "StreamsGroupTopologyDescriptionUpdateRequest",
    "StreamsGroupTopologyDescriptionUpdateResponse",
    "UnregisterControllerRecord",
    "UnregisterControllerRequest",
    "UnregisterControllerResponse",
];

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

fn codec_crates() -> [CodecCrate; 5] {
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
codecs_of!(record, ottla_record);
codecs_of!(log, ottla_log);

/// A test case: one value of a message version, as JSON and as the hex-encoded bytes that our codec writes.
struct Case<'a> {
    krate: &'a CodecCrate,
    shape: MessageVersion<'a>,
    json: Json,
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
        format!("{}.{}{suffix}", self.krate.package, message.name)
    }

    fn oracle_input_line(&self) -> String {
        format!(
            "{}\t{}\t{}\t{}\n",
            self.java_class_name(),
            self.shape.version,
            self.json,
            self.encoded
        )
    }
}

#[test]
fn every_message_encodes_like_kafka() -> Result<()> {
    ensure_java!();
    let crates = codec_crates();
    let (seed, values) = (seed(3), case_count(20));
    let _replay = ReplayHint::new(format!(
        "OTTLA_SEED={seed} OTTLA_CASES={values} cargo test -p ottla-conformance --test it codec_oracle"
    ));
    let cases = random_cases(&crates, seed, values)?;
    let responses = run_oracle(&cases)?;
    let mut compared: BTreeMap<&str, u64> = BTreeMap::new();
    let mut differences: BTreeMap<&str, String> = BTreeMap::new();
    for (case, response) in cases.iter().zip(responses.lines()) {
        let name = case.shape.message.name.as_str();
        match check_same_encoding(case, response) {
            Ok(present) => *compared.entry(name).or_default() += u64::from(present),
            Err(error) => {
                let text = || format!("{name} v{}: {error:#}\n{}", case.shape.version, case.json);
                differences.entry(name).or_insert_with(text);
            }
        }
    }
    let mismatches: Vec<String> = differences.into_values().collect();
    ensure!(
        mismatches.is_empty(),
        "{} messages differ:\n{}",
        mismatches.len(),
        mismatches.join("\n")
    );
    let missing: Vec<&str> =
        compared.iter().filter(|(_, count)| **count < values).map(|(name, _)| *name).collect();
    ensure!(missing == ABSENT_MESSAGES, "messages that were never compared: {missing:?}");
    eprintln!("{} values of {} messages", compared.values().sum::<u64>(), compared.len());
    match std::env::var_os("OTTLA_GOLDEN") {
        Some(_) => write_golden(&cases, &responses),
        None => Ok(()),
    }
}

fn random_cases(crates: &[CodecCrate], seed: u64, values: u64) -> Result<Vec<Case<'_>>> {
    let mut random = Random::new(seed);
    let mut cases = Vec::new();
    for krate in crates {
        for (shape, codec) in krate.table.message_versions() {
            for at in 0..=values {
                let value =
                    if at == 0 { shape.default_value() } else { shape.random_value(&mut random) };
                let value = without_newer_fields(shape, value);
                let recoded = (codec.recode)(shape.encode(&value), shape.version);
                let recoded =
                    recoded.map_err(|error| anyhow::anyhow!("{}: {error}", codec.name))?;
                ensure!(
                    recoded.debug == shape.to_debug_string(&value),
                    "{} v{}",
                    codec.name,
                    shape.version
                );
                cases.push(Case {
                    krate,
                    shape,
                    json: with_4_3_field_names(shape, shape.to_json(&value)),
                    encoded: to_hex(&recoded.bytes),
                });
            }
        }
    }
    Ok(cases)
}

fn without_newer_fields(shape: MessageVersion<'_>, value: Value) -> Value {
    match NEWER_FIELDS.iter().find(|(message, _)| *message == shape.message.name) {
        Some((_, fields)) => shape.reset_fields(&value, fields),
        None => value,
    }
}

fn with_4_3_field_names(shape: MessageVersion<'_>, mut json: Json) -> Json {
    let renamed = RENAMED_FIELDS.iter().filter(|(message, ..)| *message == shape.message.name);
    for (_, new, old) in renamed {
        let Some(fields) = json.as_object_mut() else { continue };
        if let Some(value) = fields.remove(*new) {
            fields.insert((*old).to_owned(), value);
        }
    }
    json
}

fn run_oracle(cases: &[Case<'_>]) -> Result<String> {
    let mut input = String::new();
    cases.iter().for_each(|case| input.push_str(&case.oracle_input_line()));
    let output = Java::find()?.run(ORACLE, &[], &input, ORACLE_TIMEOUT)?;
    ensure!(output.code == Some(0), "the oracle exited with {:?}\n{}", output.code, output.stderr);
    ensure!(
        output.stdout.lines().count() == cases.len(),
        "the oracle returned {} responses\n{}",
        output.stdout.lines().count(),
        output.stderr
    );
    Ok(output.stdout)
}

/// Returns whether Kafka supports this message version. Fails if the encodings differ.
fn check_same_encoding(case: &Case<'_>, response: &str) -> Result<bool> {
    match response.split('\t').collect::<Vec<_>>()[..] {
        ["absent"] => Ok(false),
        ["ok", bytes, json] => {
            ensure!(bytes == case.encoded, "Kafka writes {bytes}\nwe write     {}", case.encoded);
            let decoded: Json = serde_json::from_str(json)?;
            check_decoded(case.shape, &case.json, &decoded)?;
            Ok(true)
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
# message version bytes, written by Apache Kafka 4.3.1. Renewed by:
# OTTLA_GOLDEN=1 cargo test -p ottla-conformance --test it codec_oracle
";
