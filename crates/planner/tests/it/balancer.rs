//! When automatic balancing acts, and when it must not.

use std::collections::BTreeSet;
use std::time::Duration;

use ottla_planner::{Balancer, BalancerEvent, BalancerRules, Cluster, Plan};
use ottla_types::NodeId;

use crate::model::*;

struct World {
    cluster: Cluster,
    known: BTreeSet<NodeId>,
    balancer: Balancer,
    rules: BalancerRules,
    second: u64,
    disk_gib: [u64; 6],
}

impl World {
    /// Six brokers, of which the first `used` share 60 replicas. The delay is 10 s, and a broker is dead after 30 s.
    fn new(used: u32) -> Self {
        let replicas =
            Vec::from_iter((0..30).map(|index| [index % used + 1, (index + 1) % used + 1]));
        let cluster = example(6, &Vec::from_iter(replicas.iter().map(|it| &it[..])));
        let mut rules = BalancerRules::default();
        (rules.delay, rules.dead_timeout) =
            (Duration::from_secs(10), Some(Duration::from_secs(30)));
        (rules.dead_brokers_max, rules.moves_per_broker) = (1, 1);
        Self {
            cluster,
            known: (1..=used).map(NodeId).collect(),
            balancer: Balancer::default(),
            rules,
            second: 0,
            disk_gib: [100; 6],
        }
    }

    /// Returns the plans that started and the triggers that were blocked.
    fn run(&mut self, seconds: u64) -> String {
        let mut log = Vec::new();
        for _ in 0..seconds {
            self.second += 1;
            let before = self.cluster.clone();
            self.cluster
                .partitions
                .values_mut()
                .filter(|it| it.adding.iter().all(|id| before.is_up(*id)))
                .for_each(complete);
            size_disks(&mut self.cluster, |id, _| self.disk_gib[id as usize - 1] * GIB);
            let output =
                self.balancer.step(at(self.second), &self.cluster, &self.known, &self.rules);
            self.known = output.known_brokers.unwrap_or_else(|| self.known.clone());
            perform(&mut self.cluster, &output.actions);
            output
                .actions
                .reassign
                .iter()
                .for_each(|(name, _)| self.balancer.scheduler().unwrap().confirm(name));
            log.extend(output.events.iter().filter_map(|event| match event {
                BalancerEvent::Started(trigger, _) => Some(trigger.to_string()),
                BalancerEvent::Blocked(trigger, _) => Some(format!("blocked: {trigger}")),
                BalancerEvent::FewerRacks(_, names) => {
                    Some(format!("{} in fewer racks", names.len()))
                }
                _ => None,
            }));
        }
        log.join("; ")
    }

    fn replicas(&self) -> Vec<u64> {
        Plan::default().loads(&self.cluster).values().map(|it| it.replicas).collect()
    }
}

#[test]
fn new_brokers_are_filled_once_even_across_a_failover() {
    let mut world = World::new(3);
    assert_eq!(world.run(10), "");
    assert_eq!(world.run(3), "new brokers 4, 5, 6");
    world.balancer = Balancer::default();
    assert_eq!(world.run(200), "new brokers 4, 5, 6");
    assert_eq!(world.replicas(), [10; 6]);
    // An operator's own placement is kept, also by the next controller.
    (world.cluster, world.balancer) = (World::new(3).cluster, Balancer::default());
    assert_eq!(world.run(200), "");
}

#[test]
fn only_a_long_unplanned_downtime_evacuates_a_broker() {
    let mut world = World::new(6);
    for is_up in [false, true, false, true, false] {
        set_up(&mut world.cluster, 6, is_up);
        assert_eq!(world.run(25), "");
    }
    broker(&mut world.cluster, 6).in_maintenance = true;
    assert_eq!(world.run(200), "");
    broker(&mut world.cluster, 6).in_maintenance = false;
    assert_eq!(world.run(25), "");
    assert_eq!(world.run(200), "dead broker 6");
    assert_eq!((world.replicas()[5], world.balancer.stats().completed_moves), (0, 10));
    set_up(&mut world.cluster, 6, true);
    assert_eq!(world.run(200), "new broker 6");
    assert_eq!(world.replicas(), [10; 6]);
}

#[test]
fn evacuation_reports_the_partitions_that_lose_a_rack() {
    let mut world = World::new(6);
    broker(&mut world.cluster, 6).rack = Some("other".to_owned());
    set_up(&mut world.cluster, 6, false);
    assert_eq!(world.run(200), "dead broker 6; 10 in fewer racks");
}

#[test]
fn outage_is_not_evacuated() {
    let mut world = World::new(6);
    [2, 4].into_iter().for_each(|id| set_up(&mut world.cluster, id, false));
    assert_eq!(world.run(200), "blocked: dead brokers 2, 4");
    world.rules.dead_brokers_max = 6;
    assert_eq!(world.run(200), "dead brokers 2, 4");
    set_up(&mut world.cluster, 6, false);
    assert_eq!(world.run(200), "blocked: dead broker 6");
}

#[test]
fn full_disk_is_freed_to_below_the_threshold_and_drains_are_completed() {
    let mut world = World::new(6);
    world.disk_gib[0] = 11;
    assert_eq!(world.run(200), "disk above the threshold on broker 1");
    broker(&mut world.cluster, 3).is_draining = true;
    assert_eq!(world.run(200), "draining broker 3");
    assert_eq!((world.replicas()[0], world.replicas()[2]), (8, 0));
}

#[test]
fn balancer_comes_to_rest_after_any_failures() {
    for_each_seed(|random| {
        let mut world = World::new(3);
        let mut down = 1;
        for _ in 0..5 {
            set_up(&mut world.cluster, down, true);
            world.run(1 + random.below(20));
            down = *random.choose(&[1, 2, 3, 4, 5, 6]);
            set_up(&mut world.cluster, down, false);
            world.run(random.below(45));
            if random.once_in(3) {
                world.balancer = Balancer::default();
            }
        }
        world.run(150);
        assert_eq!(world.run(40), "");
        assert!(
            world.cluster.partitions.values().all(|it| it.replicas.len() == 2 && it.isr.len() == 2)
        );
        assert_eq!(world.replicas().iter().filter(|count| **count == 0).count(), 1);
    });
}
