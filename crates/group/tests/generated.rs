//! Checks every generated message in every version against the schema table.

ottla_testkit::codec_tests! {
    crate: ottla_group,
    tables: &[include_str!("../schemas/group-coordinator.schema")],
    round_trips: 100,
    corrupt_inputs: 100_000,
    golden: (include_str!("golden/generated.txt"), &[]),
}
