//! Tests the generated code against the schema table: every message in every version.
//!
//! The `conformance` crate compares the encoding with the bytes that Kafka writes.

use bytes::Bytes;
use ottla_codec::{Message, Reader, decode_exact, encode_to_bytes};
use ottla_testkit::CountingAllocator;
use ottla_testkit::codec::{Codec, CodecTable, Recoded};

#[global_allocator]
static MEMORY: CountingAllocator = CountingAllocator;

const TABLES: &[&str] = &[include_str!("../schemas/transaction-coordinator.schema")];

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
            [$(codec::<ottla_txn::generated::$name>(),)*]
        };
    }
    CodecTable::new(TABLES, &ottla_txn::for_each_message!(codecs))
}

fn codec<M: Message + std::fmt::Debug>() -> Codec {
    Codec { name: M::NAME, versions: M::VERSIONS, recode: recode::<M>, decode: decodes::<M> }
}

#[test]
fn every_message_survives_a_round_trip() {
    table().check_round_trips("ottla-txn", 100);
}

#[test]
fn versions_that_do_not_exist_are_errors() {
    table().check_unsupported_versions();
}

#[test]
fn corrupt_bytes_use_little_memory_and_never_panic() {
    table().check_corrupt_input("ottla-txn", 100_000, 1 << 20);
}
