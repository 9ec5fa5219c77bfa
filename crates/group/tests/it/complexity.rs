//! Checks that the cost of a metadata change, measured in memory, does not depend on the number of groups.

use ottla_group::GroupConfig;
use ottla_testkit::CountingAllocator;

use crate::harness::Harness;

#[global_allocator]
static MEMORY: CountingAllocator = CountingAllocator;

#[test]
fn topic_change_does_not_visit_the_groups() {
    let [few, many] = [1, 300].map(|groups| {
        let mut harness = Harness::new(GroupConfig::default());
        for number in 0..groups {
            harness.join_consumer_group(&format!("g{number}"));
        }
        CountingAllocator::measure(|| harness.set_topic("other", 1)).1
    });
    assert_eq!(few, many);
}
