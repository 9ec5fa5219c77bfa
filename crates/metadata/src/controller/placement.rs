//! Assigns the replicas of new partitions to brokers, spread across racks.
//!
//! Source: Kafka's `StripedReplicaPlacer`. Racks, and the brokers within a rack, are used round-robin from a random
//! start that advances by one with every partition. The first replica is always on an unfenced broker. With N unfenced
//! brokers, the order is shuffled every N partitions, so that the same brokers are not always paired.

use std::collections::BTreeMap;

use ottla_types::NodeId;

use super::Seed;
use super::rng::Rng;

/// A broker that can host new replicas.
#[derive(Clone, Debug)]
pub(super) struct UsableBroker {
    pub(super) id: NodeId,
    pub(super) rack: Option<String>,
    pub(super) fenced: bool,
}

/// The fenced or the unfenced brokers of one rack, used round-robin from a rotating start.
#[derive(Default)]
struct BrokerRing {
    brokers: Vec<NodeId>,
    index: usize,
    offset: usize,
    round: usize,
}

impl BrokerRing {
    fn initialize(&mut self, rng: &mut Rng) {
        if !self.brokers.is_empty() {
            self.brokers.sort_unstable();
            self.offset = rng.next_below(self.brokers.len());
        }
    }

    fn next(&mut self, round: usize) -> Option<NodeId> {
        if self.brokers.is_empty() {
            return None;
        }
        if self.round != round {
            self.round = round;
            self.index = 0;
            self.offset = (self.offset + 1) % self.brokers.len();
        }
        if self.index >= self.brokers.len() {
            return None;
        }
        let broker = self.brokers[(self.index + self.offset) % self.brokers.len()];
        self.index += 1;
        Some(broker)
    }
}

#[derive(Default)]
struct Rack {
    fenced: BrokerRing,
    unfenced: BrokerRing,
}

impl Rack {
    fn next(&mut self, round: usize) -> Option<NodeId> {
        self.unfenced.next(round).or_else(|| self.fenced.next(round))
    }
}

struct RackPlacer<'a> {
    rng: &'a mut Rng,
    racks: Vec<Rack>,
    /// The number of unfenced brokers.
    unfenced: usize,
    /// The number of partitions placed since the last shuffle.
    round: usize,
    /// The index of the rack at which the next partition starts.
    offset: usize,
}

impl<'a> RackPlacer<'a> {
    fn new(brokers: &[UsableBroker], rng: &'a mut Rng) -> Self {
        let mut by_name: BTreeMap<Option<&str>, Rack> = BTreeMap::new();
        let mut unfenced = 0;
        for broker in brokers {
            let rack = by_name.entry(broker.rack.as_deref()).or_default();
            if broker.fenced {
                rack.fenced.brokers.push(broker.id);
            } else {
                rack.unfenced.brokers.push(broker.id);
                unfenced += 1;
            }
        }
        let mut racks: Vec<Rack> = by_name.into_values().collect();
        for rack in &mut racks {
            rack.fenced.initialize(rng);
            rack.unfenced.initialize(rng);
        }
        let offset = rng.next_below(racks.len());
        Self { rng, racks, unfenced, round: 0, offset }
    }

    /// Places the replicas of the next partition. Requires an unfenced broker, and at least as many brokers as
    /// replicas.
    fn place(&mut self, replicas: usize) -> Vec<NodeId> {
        if self.round == self.unfenced && self.unfenced > 1 {
            self.shuffle();
            self.round = 0;
        }
        if self.offset == self.racks.len() {
            self.offset = 0;
        }

        let (first_rack, first_broker) = self.next_unfenced();
        let mut placed = Vec::with_capacity(replicas);
        placed.push(first_broker);

        let mut rack_to_skip = Some(first_rack);
        let mut at = self.offset;
        while placed.len() < replicas {
            // On the first pass, skip the rack that already has the first replica.
            if rack_to_skip == Some(at) {
                rack_to_skip = None;
            } else if let Some(broker) = self.racks[at].next(self.round) {
                placed.push(broker);
            }
            at = (at + 1) % self.racks.len();
        }

        self.round += 1;
        self.offset += 1;
        placed
    }

    /// The broker for a partition's first replica, which must be unfenced, and the index of its rack.
    fn next_unfenced(&mut self) -> (usize, NodeId) {
        let mut at = self.offset;
        loop {
            if let Some(broker) = self.racks[at].unfenced.next(self.round) {
                return (at, broker);
            }
            at = (at + 1) % self.racks.len();
        }
    }

    fn shuffle(&mut self) {
        self.rng.shuffle(&mut self.racks);
        for rack in &mut self.racks {
            self.rng.shuffle(&mut rack.fenced.brokers);
            self.rng.shuffle(&mut rack.unfenced.brokers);
        }
    }
}

/// Returns the replicas of each new partition, or Kafka's error message.
pub(super) fn place(
    brokers: &[UsableBroker],
    partitions: usize,
    replicas: i16,
    rng: &mut Rng,
) -> Result<Vec<Vec<NodeId>>, String> {
    let Some(replica_count) =
        usize::try_from(replicas).ok().filter(|replica_count| *replica_count > 0)
    else {
        return Err(format!(
            "Invalid replication factor {replicas}: the replication factor must be positive."
        ));
    };
    if brokers.iter().all(|broker| broker.fenced) {
        return Err(
            "All brokers are currently fenced, or have all their log directories cordoned."
                .to_owned(),
        );
    }
    if replica_count > brokers.len() {
        return Err(format!(
            "The target replication factor of {replicas} cannot be reached because only {} \
             broker(s) are registered or some brokers have all their log directories cordoned.",
            brokers.len()
        ));
    }

    let mut racks = RackPlacer::new(brokers, rng);
    Ok((0..partitions).map(|_| racks.place(replica_count)).collect())
}

/// Returns the replicas of each partition of a topic, as a controller would place them on these brokers and racks.
///
/// # Errors
/// Fails with Kafka's message if there are not enough brokers.
pub fn propose_replicas(
    brokers: &[(NodeId, Option<String>)],
    partitions: usize,
    replicas: i16,
    seed: Seed,
) -> Result<Vec<Vec<NodeId>>, String> {
    let usable = |(id, rack): &(NodeId, Option<String>)| UsableBroker {
        id: *id,
        rack: rack.clone(),
        fenced: false,
    };
    let brokers: Vec<UsableBroker> = brokers.iter().map(usable).collect();
    place(&brokers, partitions, replicas, &mut Rng::new(seed))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn parse_brokers(text: &str) -> Vec<UsableBroker> {
        text.split_whitespace()
            .map(|spec| {
                let (id, rack) = spec.trim_end_matches('!').split_once('@').unwrap_or((spec, ""));
                let id = id.trim_end_matches('!').parse().unwrap();
                let rack = (!rack.is_empty()).then(|| rack.to_owned());
                UsableBroker { id: NodeId(id), rack, fenced: spec.ends_with('!') }
            })
            .collect()
    }

    #[test]
    fn placement_errors_give_the_reason() {
        let mut rng = Rng::new([7; 4]);
        let error =
            |text: &str, replicas, rng: &mut Rng| place(&parse_brokers(text), 1, replicas, rng);
        let too_few = error("0 1", 3, &mut rng).unwrap_err();
        assert!(too_few.contains("only 2 broker(s) are registered"), "{too_few}");
        let fenced = error("0! 1!", 1, &mut rng).unwrap_err();
        assert!(fenced.starts_with("All brokers are currently fenced"), "{fenced}");
        assert!(error("0", 0, &mut rng).is_err());
        assert!(error("", 1, &mut rng).is_err());
    }

    #[test]
    fn spreads_replicas_across_racks_and_leaders_across_brokers() {
        for seed in 1..200 {
            let mut rng = Rng::new([seed, 2, 3, 4]);
            let usable = parse_brokers("0@a 1@a 2@b 3@b 4@c 5@c!");
            let placed = place(&usable, 60, 3, &mut rng).unwrap();
            let rack = |id: &NodeId| usable.iter().find(|b| b.id == *id).unwrap().rack.clone();
            let mut leaders = [0; 6];
            for replicas in &placed {
                let racks: BTreeSet<_> = replicas.iter().map(rack).collect();
                assert_eq!(racks.len(), 3, "seed {seed}: {replicas:?}");
                leaders[replicas[0].0 as usize] += 1;
            }
            assert_eq!(leaders[5], 0, "seed {seed}: a fenced broker is a leader");
            assert!(leaders[..5].iter().all(|count| *count >= 1), "seed {seed}: {leaders:?}");
        }
    }

    #[test]
    fn replicas_of_a_partition_are_distinct() {
        for seed in 1..200 {
            let mut rng = Rng::new([seed, 0, 0, 9]);
            let placed = place(&parse_brokers("0 1 2! 3 4"), 40, 5, &mut rng).unwrap();
            for replicas in placed {
                let distinct: BTreeSet<_> = replicas.iter().collect();
                assert_eq!(distinct.len(), 5, "seed {seed}: {replicas:?}");
            }
        }
    }
}
