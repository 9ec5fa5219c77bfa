//! Checks every generated message in every version against the schema table.

ottla_testkit::codec_tests! {
    crate: ottla_log,
    tables: &[include_str!("../schemas/storage.schema")],
    round_trips: 100,
    corrupt_inputs: 50_000,
    golden: (include_str!("golden/generated.txt"), &[]),
}
