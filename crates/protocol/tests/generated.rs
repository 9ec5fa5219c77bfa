//! Checks every generated message in every version against the schema table.

ottla_testkit::codec_tests! {
    crate: ottla_protocol,
    tables: &[include_str!("../schemas/rpc.schema"), include_str!("../schemas/data.schema")],
    round_trips: 50,
    corrupt_inputs: 700_000,
    // The listed messages have no golden bytes: Kafka 4.4 added them, and the file was recorded from 4.3.1.
    golden: (include_str!("golden/generated.txt"), &[
        "StreamsGroupTopologyDescriptionUpdateRequest",
        "StreamsGroupTopologyDescriptionUpdateResponse",
        "UnregisterControllerRequest",
        "UnregisterControllerResponse",
    ]),
}
