//! Tests of generated code, covering every message of a schema table.
//!
//! A crate's `tests/generated.rs` calls [`codec_tests!`](crate::codec_tests).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use crate::memory::CountingAllocator;
use crate::seed::{Random, ReplayHint, case_count, seed};
use crate::wire::MessageVersion;
use ottla_schema::Message;

/// Defines the tests of a crate's generated messages, and the counting allocator that they need.
///
/// `golden` is a pair: Kafka's encodings of the messages (recorded by `conformance`), and the names of the messages
/// that Kafka does not have.
#[macro_export]
macro_rules! codec_tests {
    (
        crate: $krate:ident,
        tables: $tables:expr,
        round_trips: $round_trips:expr,
        corrupt_inputs: $corrupt_inputs:expr,
        $(golden: ($golden:expr, $absent:expr),)?
    ) => {
        #[global_allocator]
        static ALLOCATOR: $crate::CountingAllocator = $crate::CountingAllocator;

        fn codec<M: ottla_codec::Message + std::fmt::Debug>() -> $crate::codec::Codec {
            $crate::codec::Codec {
                name: M::NAME,
                versions: M::VERSIONS,
                recode: |bytes, version| {
                    let value: M =
                        ottla_codec::decode_exact(bytes.into(), version).map_err(|e| e.to_string())?;
                    let bytes =
                        ottla_codec::encode_to_bytes(&value, version).map_err(|e| e.to_string())?;
                    Ok($crate::codec::RoundTripResult { debug: format!("{value:?}"), bytes: bytes.to_vec() })
                },
                decode: |bytes, version| M::decode(&mut ottla_codec::Reader::new(bytes), version).is_ok(),
            }
        }

        fn table() -> $crate::codec::CodecTable {
            use $krate::generated::*;
            use $crate::codec_list;
            $crate::codec::CodecTable::new($tables, &$krate::for_each_message!(codec_list))
        }

        #[test]
        fn every_message_survives_a_round_trip() {
            table().check_round_trips(env!("CARGO_PKG_NAME"), $round_trips);
        }

        $(
            #[test]
            fn encoding_matches_kafka() {
                table().check_golden($golden, $absent);
            }
        )?

        #[test]
        fn unsupported_versions_are_rejected() {
            table().check_unsupported_versions();
        }

        #[test]
        fn corrupt_input_uses_bounded_memory_and_never_panics() {
            table().check_corrupt_input(env!("CARGO_PKG_NAME"), $corrupt_inputs, 1 << 20);
        }
    };
}

/// The callback that [`codec_tests!`](crate::codec_tests) passes to `for_each_message!`.
#[doc(hidden)]
#[macro_export]
macro_rules! codec_list {
    ($($name:ident)*) => {
        [$(codec::<$name>(),)*]
    };
}

/// Decodes bytes in the given version, and returns the value's `Debug` output and its re-encoded bytes.
pub type RoundTripFn = fn(Vec<u8>, i16) -> Result<RoundTripResult, String>;

/// A value that was decoded and re-encoded.
#[derive(Clone, Debug)]
pub struct RoundTripResult {
    /// The value's `{:?}` output.
    pub debug: String,
    /// The value, re-encoded in the same version.
    pub bytes: Vec<u8>,
}

/// The generated codec of one message.
#[derive(Clone, Copy, Debug)]
pub struct Codec {
    /// Name in the schema.
    pub name: &'static str,
    /// Lowest and highest version.
    pub versions: (i16, i16),
    /// Decodes the entire input and re-encodes the value.
    pub recode: RoundTripFn,
    /// Decodes a message from the start of the input, ignoring trailing bytes; returns whether it succeeded.
    pub decode: fn(bytes::Bytes, i16) -> bool,
}

/// The messages of a schema table with their codecs.
#[derive(Debug)]
pub struct CodecTable {
    rows: Vec<(Message, Codec)>,
}

impl CodecTable {
    /// Pairs the messages of `tables` with `codecs`.
    ///
    /// # Panics
    /// If a table is malformed, or `tables` and `codecs` do not have the same messages and versions.
    pub fn new(tables: &[&str], codecs: &[Codec]) -> Self {
        let mut unmatched: BTreeMap<&str, Codec> =
            codecs.iter().map(|codec| (codec.name, *codec)).collect();
        let mut rows = Vec::new();
        for table in tables {
            for message in ottla_schema::parse(table).expect("the schema table is well formed") {
                let codec = unmatched.remove(message.name.as_str());
                let codec = codec.unwrap_or_else(|| panic!("{} has no codec", message.name));
                let versions = (message.versions.low, message.versions.high);
                assert_eq!(codec.versions, versions, "versions of {}", message.name);
                rows.push((message, codec));
            }
        }
        assert!(
            unmatched.is_empty(),
            "codecs missing from the schema table: {:?}",
            unmatched.keys()
        );
        Self { rows }
    }

    /// Every message in every version, with its codec.
    pub fn message_versions(&self) -> impl Iterator<Item = (MessageVersion<'_>, &Codec)> {
        self.rows.iter().flat_map(|(message, codec)| {
            (message.versions.low..=message.versions.high)
                .map(move |version| (MessageVersion { message, version }, codec))
        })
    }

    /// Round-trips each message in each version `values` times: first the default value, then random ones. The
    /// interpreter in [`crate::wire`] encodes a value; the generated codec must decode it to the same value and
    /// re-encode the same bytes.
    ///
    /// # Panics
    /// On the first mismatch, printing the command that reproduces it.
    pub fn check_round_trips(&self, package: &str, values: u64) {
        let seed = seed(1);
        let values = case_count(values);
        let _replay = ReplayHint::new(format!(
            "OTTLA_SEED={seed} OTTLA_CASES={values} cargo test -p {package} round_trip"
        ));
        let mut random = Random::new(seed);
        for (shape, codec) in self.message_versions() {
            for at in 0..values {
                let value =
                    if at == 0 { shape.default_value() } else { shape.random_value(&mut random) };
                let name = codec.name;
                let version = shape.version;
                let bytes = shape.encode(&value);
                let recoded = (codec.recode)(bytes.clone(), version)
                    .unwrap_or_else(|error| panic!("{name} v{version}: {error}\n{value:?}"));
                assert_eq!(recoded.debug, shape.to_debug_string(&value), "{name} v{version}");
                assert_eq!(recoded.bytes, bytes, "{name} v{version}: {}", recoded.debug);
            }
        }
    }

    /// Checks that a version outside the supported range causes an error, not a panic.
    ///
    /// # Panics
    /// If such a version is accepted.
    pub fn check_unsupported_versions(&self) {
        for (message, codec) in &self.rows {
            for version in [message.versions.low - 1, message.versions.high + 1, i16::MIN, i16::MAX]
            {
                let result = (codec.recode)(vec![0; 64], version);
                assert!(result.is_err(), "{} accepts version {version}", codec.name);
            }
        }
    }

    /// Decodes `message version hex` lines written by Kafka, and checks that they re-encode to the same bytes. Every
    /// message must be covered except those in `absent`, which that Kafka version lacks.
    ///
    /// # Panics
    /// On the first mismatch.
    pub fn check_golden(&self, golden: &str, absent: &[&str]) {
        let mut unseen: BTreeSet<&str> = self.rows.iter().map(|row| row.0.name.as_str()).collect();
        for line in golden.lines().filter(|line| !line.starts_with('#')) {
            let columns: Vec<&str> = line.split(' ').collect();
            let [name, version, hex] = columns[..] else { panic!("malformed golden line: {line}") };
            let row = self.rows.iter().find(|(message, _)| message.name == name);
            let (_, codec) = row.unwrap_or_else(|| panic!("unknown message {name}"));
            let recoded = (codec.recode)(from_hex(hex), version.parse().expect("numeric version"))
                .unwrap_or_else(|error| panic!("{name} v{version}: {error}"));
            assert_eq!(to_hex(&recoded.bytes), hex, "{name} v{version}: {}", recoded.debug);
            unseen.remove(name);
        }
        assert_eq!(unseen, absent.iter().copied().collect(), "messages without golden bytes");
    }

    /// Decodes `count` corrupt encodings, spread over all messages and versions. A decoder must not panic, or use more
    /// memory than the input size plus `limit` bytes. [`CountingAllocator`] must be the test's global allocator.
    ///
    /// # Panics
    /// If a decoder panics or uses too much memory, printing the command that reproduces it.
    pub fn check_corrupt_input(&self, package: &str, count: u64, limit: usize) {
        let seed = seed(2);
        let count = case_count(count);
        let _replay = ReplayHint::new(format!(
            "OTTLA_SEED={seed} OTTLA_CASES={count} cargo test -p {package} corrupt"
        ));
        assert_ne!(
            CountingAllocator::measure(|| vec![1_u8; 64]).1.peak,
            0,
            "the counting allocator is not installed"
        );
        let mut random = Random::new(seed);
        let mut rejected = 0;
        let mut tried = 0;
        while tried < count {
            let _: ControlFlow<()> = self.message_versions().try_for_each(|(shape, codec)| {
                let valid = shape.encode(&shape.random_value(&mut random));
                for _ in 0..20 {
                    rejected +=
                        u64::from(!self.decode_corrupted(shape, codec, &valid, &mut random, limit));
                    tried += 1;
                }
                if tried < count { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
            });
        }
        // If most inputs still decode, the corruption is too mild to test the decoders.
        assert!(rejected > tried / 10, "only {rejected} of {tried} corrupt inputs were rejected");
    }

    fn decode_corrupted(
        &self,
        shape: MessageVersion<'_>,
        codec: &Codec,
        valid: &[u8],
        random: &mut Random,
        limit: usize,
    ) -> bool {
        let mut corrupted = valid.to_vec();
        corrupt_bytes(&mut corrupted, random);
        let frame = bytes::Bytes::from(corrupted);
        let (decoded, memory) =
            CountingAllocator::measure(|| (codec.decode)(frame.clone(), shape.version));
        assert!(
            memory.peak <= frame.len() + limit,
            "{} v{} allocated {memory:?} for {} bytes: {}",
            codec.name,
            shape.version,
            frame.len(),
            to_hex(&frame)
        );
        decoded
    }
}

/// Truncates, overwrites, inserts or appends bytes, often with values that make lengths huge.
fn corrupt_bytes(bytes: &mut Vec<u8>, random: &mut Random) {
    for _ in 0..=random.below(3) {
        let at = random.index(bytes.len() + 1);
        match random.below(6) {
            0 => bytes.truncate(at),
            1 => {
                let edge = *random.choose(&[0x00, 0x01, 0x7f, 0x80, 0xfe, 0xff]);
                bytes.get_mut(at).into_iter().for_each(|byte| *byte = edge);
            }
            2 => bytes.get_mut(at).into_iter().for_each(|byte| *byte ^= 1 << random.below(8)),
            3 => {
                let len = random.index(9);
                let new = random.bytes(len);
                bytes.splice(at..at, new);
            }
            4 => {
                let huge: &[&[u8]] = &[
                    &[0xff, 0xff, 0xff, 0xff, 0x0f],
                    &[0xff, 0xff, 0x3d],
                    &[0x7f, 0xff, 0xff, 0xff],
                    &[0x00, 0x0f, 0x42, 0x40],
                    &[0x80, 0x00, 0x00, 0x00],
                ];
                let new = *random.choose(huge);
                let end = (at + new.len()).min(bytes.len());
                bytes.splice(at..end, new.iter().copied());
            }
            _ => {
                // Append many bytes, so that a corrupt array length is not rejected just for exceeding the input.
                let fill = *random.choose(&[0x00, 0x01, 0x02, 0xff]);
                let len = random.index(4096);
                bytes.resize(bytes.len() + len, fill);
            }
        }
    }
}

/// Encodes bytes as hexadecimal.
pub fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Decodes a hexadecimal string.
///
/// # Panics
/// If the string contains other characters.
pub fn from_hex(text: &str) -> Vec<u8> {
    let digits = |at: usize| u8::from_str_radix(&text[at..at + 2], 16).expect("hexadecimal digits");
    (0..text.len()).step_by(2).map(digits).collect()
}
