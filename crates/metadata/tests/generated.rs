//! Checks every generated message in every version against the schema table.

ottla_testkit::codec_tests! {
    crate: ottla_metadata,
    tables: &[include_str!("../schemas/metadata.schema")],
    round_trips: 100,
    corrupt_inputs: 100_000,
    golden: (include_str!("golden/generated.txt"), &[]),
}
