//! Tests the generated code against the schema tables, for every message and version.
//!
//! The `conformance` crate compares against Kafka's own encoding, and produces the golden bytes used here.

use bytes::Bytes;
use ottla_codec::{Message, Reader, decode_exact, encode_to_bytes};
use ottla_testkit::CountingAllocator;
use ottla_testkit::codec::{Codec, CodecTable, Recoded};

#[global_allocator]
static MEMORY: CountingAllocator = CountingAllocator;

const TABLES: &[&str] =
    &[include_str!("../schemas/rpc.schema"), include_str!("../schemas/data.schema")];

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
            [$(codec::<ottla_protocol::generated::$name>(),)*]
        };
    }
    CodecTable::new(TABLES, &ottla_protocol::for_each_message!(codecs))
}

fn codec<M: Message + std::fmt::Debug>() -> Codec {
    Codec { name: M::NAME, versions: M::VERSIONS, recode: recode::<M>, decode: decodes::<M> }
}

#[test]
fn every_message_round_trips() {
    table().check_round_trips("ottla-protocol", 50);
}

#[test]
fn encoding_matches_kafka_golden_bytes() {
    // These messages were added in Kafka 4.4; the golden bytes are from 4.3.1.
    let absent = [
        "StreamsGroupTopologyDescriptionUpdateRequest",
        "StreamsGroupTopologyDescriptionUpdateResponse",
        "UnregisterControllerRequest",
        "UnregisterControllerResponse",
    ];
    table().check_golden(include_str!("golden/generated.txt"), &absent);
}

#[test]
fn unsupported_versions_are_errors() {
    table().check_unsupported_versions();
}

#[test]
fn corrupt_input_uses_bounded_memory_and_never_panics() {
    table().check_corrupt_input("ottla-protocol", 700_000, 1 << 20);
}
