//! Which classic members a consumer group admits, and what the check costs.

use std::time::Duration;

use ottla_group::{
    GroupConfig, GroupError, JoinGroup, LeaveGroup, LeavingMember, Request, Response,
};
use ottla_testkit::CountingAllocator;
use ottla_types::Uuid;

use super::OwnedPartitions;
use super::wire::encode_subscription;
use crate::harness::Harness;

const TIMEOUT: Duration = Duration::from_secs(45);
const REJECTED: Option<GroupError> = Some(GroupError::InconsistentGroupProtocol);

/// A group with one member, which uses the consumer protocol.
fn consumer_group() -> Harness {
    let mut harness = Harness::new(GroupConfig::default());
    harness.join_consumer_group("g");
    harness
}

/// Joins as a static classic member, and returns the error.
fn join(harness: &mut Harness, instance: u64, protocols: &[&str]) -> Option<GroupError> {
    let metadata = encode_subscription(&OwnedPartitions::new());
    let request = JoinGroup {
        group: "g".into(),
        member: "".into(),
        instance: Some(instance.to_string().as_str().into()),
        client_id: "c".into(),
        client_host: "/h".into(),
        session_timeout: TIMEOUT,
        rebalance_timeout: TIMEOUT,
        protocol_type: "consumer".into(),
        protocols: protocols.iter().map(|name| ((*name).into(), metadata.clone())).collect(),
        random: Uuid::from_parts(1, instance),
        member_id_required: true,
        skip_assignment: true,
        reason: None,
    };
    match harness.handle(Request::JoinGroup(request)) {
        Response::JoinGroup(response) => response.error,
        other => panic!("{other:?}"),
    }
}

#[test]
fn classic_member_needs_a_protocol_that_all_others_support() {
    let mut harness = consumer_group();
    assert_eq!(join(&mut harness, 1, &["x", "x", "y"]), None);
    assert_eq!(join(&mut harness, 2, &["z", "y"]), None);
    assert_eq!(join(&mut harness, 3, &["x", "z"]), REJECTED);
    let mut harness = harness.reload_from_log();
    assert_eq!(join(&mut harness, 3, &["x", "z"]), REJECTED);

    let second = LeavingMember { member: "".into(), instance: Some("2".into()), reason: None };
    harness.handle(Request::LeaveGroup(LeaveGroup { group: "g".into(), members: vec![second] }));
    harness.fail_appends = true;
    assert!(join(&mut harness, 4, &["y"]).is_some());
    harness.fail_appends = false;
    assert_eq!(join(&mut harness, 3, &["z"]), REJECTED);
    assert_eq!(join(&mut harness, 3, &["x", "z"]), None, "neither member 2 nor 4 counts");
}

#[test]
fn admission_check_allocates_nothing_per_member() {
    let [few, many] = [1, 300].map(|members| {
        let mut harness = consumer_group();
        (0..members).for_each(|instance| assert_eq!(join(&mut harness, instance, &["x"]), None));
        let (error, memory) = CountingAllocator::measure(|| join(&mut harness, 999, &["y"]));
        assert_eq!(error, REJECTED);
        memory
    });
    assert_eq!(few, many);
}
