//! Checks every generated message in every version against the schema table.

ottla_testkit::codec_tests! {
    crate: ottla_group,
    tables: &[include_str!("../schemas/group-coordinator.schema")],
    round_trips: 100,
    corrupt_inputs: 100_000,
    golden: (include_str!("golden/generated.txt"), &[]),
}

/// Kafka always writes this tagged field, and marks the null struct with a zero byte.
#[test]
fn null_classic_member_metadata_written_by_kafka_is_decoded() {
    use ottla_group::generated::ConsumerGroupMemberMetadataValue as Member;

    let member = Member { subscribed_topic_names: vec!["orders".into()], ..Member::default() };
    let mut bytes = ottla_codec::encode_to_bytes(&member, 0).unwrap().to_vec();
    assert_eq!(bytes.pop(), Some(0), "the number of tagged fields");
    // One tagged field: tag 0, size 1, value 0.
    bytes.extend([1, 0, 1, 0]);
    assert_eq!(ottla_codec::decode_exact::<Member>(bytes.into(), 0).unwrap(), member);
}
