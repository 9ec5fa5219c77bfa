//! Decodes random messages from all tables to JSON. The expected values come from the schema interpreter that also
//! checks the generated code.

use bytes::Bytes;
use ottla_codec::Reader;
use ottla_schema::{JsonStyle, parse};
use ottla_testkit::wire::MessageVersion;
use ottla_testkit::{Random, ReplayHint, case_count, seed};

const TABLES: [&str; 6] = [
    include_str!("../../group/schemas/group-coordinator.schema"),
    include_str!("../../log/schemas/storage.schema"),
    include_str!("../../metadata/schemas/metadata.schema"),
    include_str!("../../protocol/schemas/rpc.schema"),
    include_str!("../../record/schemas/control.schema"),
    include_str!("../../txn/schemas/transaction-coordinator.schema"),
];

#[test]
fn json_matches_kafka_converters() {
    let (seed, values) = (seed(1), case_count(20));
    let _replay = ReplayHint::new(format!(
        "OTTLA_SEED={seed} OTTLA_CASES={values} cargo test -p ottla-schema"
    ));
    let mut random = Random::new(seed);
    for message in TABLES.iter().flat_map(|table| parse(table).unwrap()) {
        for version in message.versions.low..=message.versions.high {
            let shape = MessageVersion { message: &message, version };
            for _ in 0..values {
                let value = shape.random_value(&mut random);
                let mut reader = Reader::new(Bytes::from(shape.encode(&value)));
                let json = message.read_json(version, &mut reader, JsonStyle::Kafka).unwrap();
                assert_eq!(json, shape.to_json(&value), "{} version {version}", message.name);
                assert!(reader.is_empty(), "{} version {version}", message.name);
            }
        }
    }
}
