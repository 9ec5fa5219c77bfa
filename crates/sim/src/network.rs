//! A simulated network with delay, loss, duplication, and one-way or two-way link failures.

use std::collections::BTreeSet;

use ottla_testkit::Random;

/// How unreliable the network is.
#[derive(Clone, Copy, Debug)]
pub struct Weather {
    /// Lost messages per thousand.
    pub loss: u64,
    /// Duplicated messages per thousand.
    pub duplication: u64,
    /// The usual upper bound of the delay, in microseconds.
    pub delay_us: u64,
    /// One message in this many is delayed up to a hundred times longer.
    pub stray_one_in: u64,
}

impl Weather {
    /// A network without loss, duplication or long delays.
    pub const CALM: Self =
        Self { loss: 0, duplication: 0, delay_us: 1_000, stray_one_in: u64::MAX };
}

/// The links between nodes.
#[derive(Debug)]
pub struct Network {
    weather: Weather,
    cut: BTreeSet<(usize, usize)>,
}

impl Network {
    /// Creates a network with all links up.
    pub fn new(weather: Weather) -> Self {
        Self { weather, cut: BTreeSet::new() }
    }

    /// Changes the network conditions.
    pub fn set_weather(&mut self, weather: Weather) {
        self.weather = weather;
    }

    /// Cuts the link from one node to another; the reverse direction is unaffected.
    pub fn cut(&mut self, from: usize, to: usize) {
        self.cut.insert((from, to));
    }

    /// Cuts a node off from all others.
    pub fn isolate(&mut self, node: usize, nodes: usize) {
        for other in (0..nodes).filter(|other| *other != node) {
            self.cut(node, other);
            self.cut(other, node);
        }
    }

    /// Restores all links.
    pub fn mend(&mut self) {
        self.cut.clear();
    }

    /// Whether the link from `from` to `to` is up.
    pub fn reaches(&self, from: usize, to: usize) -> bool {
        !self.cut.contains(&(from, to))
    }

    /// The delay in nanoseconds of each delivered copy of a message; there are zero, one or two copies.
    pub fn deliveries(&self, random: &mut Random, from: usize, to: usize) -> Vec<u64> {
        if !self.reaches(from, to) || random.below(1000) < self.weather.loss {
            return Vec::new();
        }
        let copies = if random.below(1000) < self.weather.duplication { 2 } else { 1 };
        let mut delays = Vec::new();
        for _ in 0..copies {
            let stray = random.once_in(self.weather.stray_one_in);
            let longest = self.weather.delay_us * if stray { 100 } else { 1 };
            delays.push((50 + random.below(longest.max(1))) * 1_000);
        }
        delays
    }
}
