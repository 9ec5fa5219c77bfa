//! Checks that the cost of a metadata change, measured in memory, does not depend on the number of groups.

use std::time::Duration;

use ottla_group::{ConsumerGroupHeartbeat, GroupConfig, HeartbeatKind, Request, Response};
use ottla_testkit::CountingAllocator;

use crate::harness::Harness;

#[global_allocator]
static MEMORY: CountingAllocator = CountingAllocator;

#[test]
fn topic_change_does_not_visit_the_groups() {
    let [few, many] = [1, 300].map(|groups| {
        let mut harness = Harness::new(GroupConfig::default());
        for number in 0..groups {
            let heartbeat = ConsumerGroupHeartbeat {
                group: format!("g{number}").as_str().into(),
                member: "m".into(),
                beat: HeartbeatKind::Join,
                instance: None,
                rack: None,
                rebalance_timeout: Some(Duration::from_secs(60)),
                topics: Some(vec!["t".into()]),
                regex: None,
                assignor: None,
                owned: Some(Vec::new()),
                client_id: "c".into(),
                client_host: "/h".into(),
            };
            let response = harness.handle(Request::ConsumerGroupHeartbeat(Box::new(heartbeat)));
            assert!(matches!(response, Response::ConsumerGroupHeartbeat(Ok(_))));
        }
        CountingAllocator::measure(|| harness.set_topic("other", 1)).1
    });
    assert_eq!(few, many);
}
