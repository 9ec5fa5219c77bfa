//! Checks every generated message in every version against the schema table.

ottla_testkit::codec_tests! {
    crate: ottla_protocol,
    tables: &[include_str!("../schemas/rpc.schema"), include_str!("../schemas/data.schema")],
    round_trips: 50,
    corrupt_inputs: 700_000,
    // Kafka 4.4 added these messages, and the golden bytes are from 4.3.1.
    golden: (include_str!("golden/generated.txt"), &[
        "StreamsGroupTopologyDescriptionUpdateRequest",
        "StreamsGroupTopologyDescriptionUpdateResponse",
        "UnregisterControllerRequest",
        "UnregisterControllerResponse",
    ]),
}
