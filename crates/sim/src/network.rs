//! A simulated network with delay, loss, duplication, and one-way or two-way link failures.

use std::collections::BTreeSet;

use ottla_testkit::Random;

/// How unreliable the network is.
#[derive(Clone, Copy, Debug)]
pub struct NetworkConditions {
    /// Lost messages per thousand.
    pub loss: u64,
    /// Duplicated messages per thousand.
    pub duplication: u64,
    /// The usual upper bound of the delay, in microseconds.
    pub delay_us: u64,
    /// One message in this many is delayed up to a hundred times longer.
    pub straggler_one_in: u64,
}

impl NetworkConditions {
    /// A network without loss, duplication or long delays.
    pub const RELIABLE: Self =
        Self { loss: 0, duplication: 0, delay_us: 1_000, straggler_one_in: u64::MAX };
}

/// The links between nodes.
#[derive(Debug)]
pub struct Network {
    conditions: NetworkConditions,
    cut_link: BTreeSet<(usize, usize)>,
}

impl Network {
    /// Creates a network with all links up.
    pub fn new(conditions: NetworkConditions) -> Self {
        Self { conditions, cut_link: BTreeSet::new() }
    }

    /// Changes the network conditions.
    pub fn set_conditions(&mut self, conditions: NetworkConditions) {
        self.conditions = conditions;
    }

    /// Cuts the link from one node to another; the reverse direction is unaffected.
    pub fn cut_link(&mut self, from: usize, to: usize) {
        self.cut_link.insert((from, to));
    }

    /// Cuts a node off from all others.
    pub fn isolate(&mut self, node: usize, nodes: usize) {
        for other in (0..nodes).filter(|other| *other != node) {
            self.cut_link(node, other);
            self.cut_link(other, node);
        }
    }

    /// Restores all links.
    pub fn heal(&mut self) {
        self.cut_link.clear();
    }

    /// Whether the link from `from` to `to` is up.
    pub fn is_reachable(&self, from: usize, to: usize) -> bool {
        !self.cut_link.contains(&(from, to))
    }

    /// The delay in nanoseconds of each delivered copy of a message; there are zero, one or two copies.
    pub fn delivery_delays(&self, random: &mut Random, from: usize, to: usize) -> Vec<u64> {
        if !self.is_reachable(from, to) || random.below(1000) < self.conditions.loss {
            return Vec::new();
        }
        let copies = if random.below(1000) < self.conditions.duplication { 2 } else { 1 };
        let mut delays = Vec::new();
        for _ in 0..copies {
            let is_straggler = random.once_in(self.conditions.straggler_one_in);
            let longest = self.conditions.delay_us * if is_straggler { 100 } else { 1 };
            delays.push((50 + random.below(longest.max(1))) * 1_000);
        }
        delays
    }
}
