//! Checks the generated code against the schema table, for every version of every message.
//!
//! The golden bytes were written by Kafka, through the tests of the `conformance` crate.

use bytes::Bytes;
use ottla_codec::{Message, Reader, decode_exact, encode_to_bytes};
use ottla_testkit::CountingAllocator;
use ottla_testkit::codec::{Codec, CodecTable, Recoded};

#[global_allocator]
static MEMORY: CountingAllocator = CountingAllocator;

const TABLES: &[&str] = &[include_str!("../schemas/storage.schema")];

fn recode<M: Message + std::fmt::Debug>(bytes: Vec<u8>, version: i16) -> Result<Recoded, String> {
    let value: M = decode_exact(Bytes::from(bytes), version).map_err(|e| e.to_string())?;
    let bytes = encode_to_bytes(&value, version).map_err(|e| e.to_string())?;
    Ok(Recoded { debug: format!("{value:?}"), bytes: bytes.to_vec() })
}

fn decodes<M: Message>(bytes: Bytes, version: i16) -> bool {
    M::decode(&mut Reader::new(bytes), version).is_ok()
}

fn table() -> CodecTable {
    macro_rules! codecs {
        ($($name:ident)*) => {
            [$(codec::<ottla_log::generated::$name>(),)*]
        };
    }
    CodecTable::new(TABLES, &ottla_log::for_each_message!(codecs))
}

fn codec<M: Message + std::fmt::Debug>() -> Codec {
    Codec { name: M::NAME, versions: M::VERSIONS, recode: recode::<M>, decode: decodes::<M> }
}

#[test]
fn every_message_survives_a_round_trip() {
    table().check_round_trips("ottla-log", 100);
}

#[test]
fn encoding_matches_kafka_golden_bytes() {
    // Added in Kafka 4.4; the golden bytes are from 4.3.1.
    let absent = ["AbortedTxn"];
    table().check_golden(include_str!("golden/generated.txt"), &absent);
}

#[test]
fn unsupported_versions_are_rejected() {
    table().check_unsupported_versions();
}

#[test]
fn corrupt_input_uses_bounded_memory_and_never_panics() {
    table().check_corrupt_input("ottla-log", 50_000, 1 << 20);
}
