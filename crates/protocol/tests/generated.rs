//! Checks every generated message in every version against the schema table.

ottla_testkit::codec_tests! {
    crate: ottla_protocol,
    tables: &[include_str!("../schemas/rpc.schema"), include_str!("../schemas/data.schema")],
    round_trips: 50,
    corrupt_inputs: 700_000,
    golden: (include_str!("golden/generated.txt"), &[]),
}
