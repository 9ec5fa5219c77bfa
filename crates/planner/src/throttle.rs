//! The config changes that set and remove throttles (KIP-73) without touching those of an operator.
//!
//! The configs themselves show which throttles are *managed*, so any client can remove what a killed one left behind:
//!
//! - A managed entry in a topic's list of throttled replicas has a zero before the broker id: `7:03`. Brokers read it
//!   as `7:3`, but APPEND and SUBTRACT treat it as a different entry.
//! - A managed rate is a cluster-wide default, with a marker config of the same value. It also reaches brokers that are
//!   down, and an operator's per-broker rate takes precedence.

use std::collections::{BTreeMap, BTreeSet};

use ottla_types::{PartitionIndex, TopicName, TopicPartition};

use crate::Move;

/// The topic configs that list the throttled leaders and followers.
pub const REPLICA_KEYS: [&str; 2] =
    ["leader.replication.throttled.replicas", "follower.replication.throttled.replicas"];

/// Present while the managed rates are those that an operator has chosen for all moves in progress.
pub const PINNED_KEY: &str = "ottla.managed.throttle.pinned";

/// Configs by name. A value is `None` if the broker hides it, as Kafka does for keys that it does not know.
pub type Configs = BTreeMap<String, Option<String>>;

/// Changes by topic; `None` stands for the cluster-wide broker defaults.
pub type Changes = BTreeMap<Option<TopicName>, Vec<(&'static str, Change)>>;

/// An operation of IncrementalAlterConfigs. Exhaustive, because a caller has to apply every one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Sets the value.
    Set(String),
    /// Removes the config.
    Delete,
    /// Adds list entries.
    Append(String),
    /// Removes list entries.
    Subtract(String),
}

/// The traffic that a rate limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Traffic {
    /// Between brokers.
    Replication,
    /// Between the log directories of a broker.
    LogDirs,
}

impl Traffic {
    /// All kinds.
    pub const ALL: [Self; 2] = [Self::Replication, Self::LogDirs];

    /// Kafka's configs for the rate.
    pub fn rate_keys(self) -> &'static [&'static str] {
        match self {
            Self::Replication => {
                &["leader.replication.throttled.rate", "follower.replication.throttled.rate"]
            }
            Self::LogDirs => &["replica.alter.log.dirs.io.max.bytes.per.second"],
        }
    }

    /// The config that marks the rate as managed.
    pub fn marker_key(self) -> &'static str {
        match self {
            Self::Replication => "ottla.managed.throttle.replication.rate",
            Self::LogDirs => "ottla.managed.throttle.log.dirs.rate",
        }
    }

    /// Whether a move causes this traffic.
    pub fn is_caused_by(self, planned: &Move) -> bool {
        match self {
            Self::Replication => planned.added().next().is_some(),
            Self::LogDirs => planned.relocated().next().is_some(),
        }
    }
}

/// The current throttle configs.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Throttles {
    /// The cluster-wide broker defaults.
    pub defaults: Configs,
    /// The configs of at least the topics that are to be changed or are being reassigned.
    pub topics: BTreeMap<TopicName, Configs>,
}

impl Throttles {
    /// Throttles `moves` to `rate` bytes per second. A broker has only one rate, so while it `is_shared` with the
    /// moves of another client, it is only ever lowered.
    pub fn apply(&self, moves: &[Move], rate: u64, is_shared: impl Fn(Traffic) -> bool) -> Changes {
        let mut changes = self.list_replicas(moves);
        for traffic in Traffic::ALL {
            let current = self.value(traffic.rate_keys()[0]);
            let may_change = !self.defaults.contains_key(PINNED_KEY)
                && current != Some(rate)
                && (!is_shared(traffic) || current.is_some_and(|current| rate < current));
            let is_set = traffic.rate_keys().iter().all(|key| self.defaults.contains_key(*key));
            if moves.iter().any(|it| traffic.is_caused_by(it))
                && !self.has_operator_rate(traffic)
                && (!is_set || may_change)
            {
                changes.entry(None).or_default().extend(self.set_rate(traffic, rate));
            }
        }
        changes
    }

    /// Throttles `moves` to a rate that an operator has chosen, and that [`Self::apply`] keeps.
    pub fn pin(&self, moves: &[Move], rate: u64) -> Changes {
        let mut changes = self.list_replicas(moves);
        let defaults = changes.entry(None).or_default();
        defaults.extend(self.set_rate(Traffic::Replication, rate));
        if self.is_managed(Traffic::LogDirs) {
            defaults.extend(self.set_rate(Traffic::LogDirs, rate));
        }
        defaults.push((PINNED_KEY, Change::Set(true.to_string())));
        changes
    }

    /// Removes the managed entries of all partitions that are not `in_use`.
    pub fn release_replicas(&self, in_use: &BTreeSet<TopicPartition>) -> Changes {
        let busy_topics = BTreeSet::from_iter(in_use.iter().map(|it| &it.topic));
        let mut changes = Changes::new();
        for (topic, key) in
            self.topics.keys().flat_map(|topic| REPLICA_KEYS.map(|key| (topic, key)))
        {
            let is_unused = |entry: &&str| {
                managed_partition(topic, entry).is_some_and(|it| !in_use.contains(&it))
            };
            let (unused, kept): (Vec<_>, Vec<_>) = self.entries(topic, key).partition(is_unused);
            let change = match (unused.is_empty(), kept.is_empty()) {
                (false, false) => Change::Subtract(unused.join(",")),
                // While the topic is being reassigned, its list may have entries that are not visible here yet.
                (false, true) if !busy_topics.contains(topic) => Change::Delete,
                _ => continue,
            };
            changes.entry(Some(topic.clone())).or_default().push((key, change));
        }
        changes
    }

    /// Removes the managed rates that are not in use. A rate that an operator has changed loses only its marker.
    pub fn release_rates(&self, is_in_use: impl Fn(Traffic) -> bool) -> Changes {
        let (kept, unused): (Vec<_>, Vec<_>) = Traffic::ALL
            .into_iter()
            .filter(|it| self.is_managed(*it))
            .partition(|it| is_in_use(*it));
        let mut keys = Vec::new();
        for traffic in unused {
            keys.extend(
                traffic.rate_keys().iter().filter(|key| !self.is_operator_key(traffic, key)),
            );
            keys.push(traffic.marker_key());
        }
        keys.extend(
            (kept.is_empty() && self.defaults.contains_key(PINNED_KEY)).then_some(PINNED_KEY),
        );
        let deletions = Vec::from_iter(keys.into_iter().map(|key| (key, Change::Delete)));
        Changes::from_iter((!deletions.is_empty()).then_some((None, deletions)))
    }

    /// The partitions that have managed entries.
    pub fn managed_partitions(&self) -> BTreeSet<TopicPartition> {
        let lists = self.topics.keys().flat_map(|topic| REPLICA_KEYS.map(|key| (topic, key)));
        lists
            .flat_map(|(topic, key)| {
                self.entries(topic, key).filter_map(|it| managed_partition(topic, it))
            })
            .collect()
    }

    /// Whether any of these partitions depends on the managed replication rate.
    pub fn throttles_any<'a>(
        &self,
        partitions: impl IntoIterator<Item = &'a TopicPartition>,
    ) -> bool {
        let managed = self.managed_partitions();
        partitions.into_iter().any(|it| {
            managed.contains(it) || REPLICA_KEYS.iter().all(|key| self.lists_all(&it.topic, key))
        })
    }

    /// Whether the marker of a managed rate is set.
    pub fn is_managed(&self, traffic: Traffic) -> bool {
        self.defaults.contains_key(traffic.marker_key())
    }

    /// Whether an operator has set a cluster-wide rate, which then applies instead of a managed one.
    pub fn has_operator_rate(&self, traffic: Traffic) -> bool {
        traffic.rate_keys().iter().any(|key| self.is_operator_key(traffic, key))
    }

    fn is_operator_key(&self, traffic: Traffic, key: &str) -> bool {
        let is_changed =
            self.value(traffic.marker_key()).zip(self.value(key)).is_some_and(|(a, b)| a != b);
        self.defaults.contains_key(key) && (!self.is_managed(traffic) || is_changed)
    }

    fn value(&self, key: &str) -> Option<u64> {
        self.defaults.get(key)?.as_ref()?.trim().parse().ok()
    }

    fn set_rate(
        &self,
        traffic: Traffic,
        rate: u64,
    ) -> impl Iterator<Item = (&'static str, Change)> {
        let marker = (!self.has_operator_rate(traffic)).then_some(traffic.marker_key());
        traffic
            .rate_keys()
            .iter()
            .copied()
            .chain(marker)
            .map(move |key| (key, Change::Set(rate.to_string())))
    }

    fn list_replicas(&self, moves: &[Move]) -> Changes {
        let mut lists = BTreeMap::<_, Vec<String>>::new();
        for planned in moves.iter().filter(|it| Traffic::Replication.is_caused_by(it)) {
            let TopicPartition { topic, partition } = &planned.partition;
            // Any current replica may become the leader during the reassignment.
            for (key, ids) in
                REPLICA_KEYS.into_iter().zip([planned.from.clone(), planned.added().collect()])
            {
                lists
                    .entry((topic, key))
                    .or_default()
                    .extend(ids.iter().map(|id| format!("{partition}:0{id}")));
            }
        }

        let mut changes = Changes::new();
        for ((topic, key), entries) in lists {
            if !self.lists_all(topic, key) {
                changes
                    .entry(Some(topic.clone()))
                    .or_default()
                    .push((key, Change::Append(entries.join(","))));
            }
        }

        changes
    }

    fn lists_all(&self, topic: &TopicName, key: &str) -> bool {
        self.entries(topic, key).next() == Some("*")
    }

    fn entries<'a>(
        &'a self,
        topic: &TopicName,
        key: &str,
    ) -> impl Iterator<Item = &'a str> + use<'a> {
        let value = self.topics.get(topic).and_then(|configs| configs.get(key)?.as_deref());
        value.unwrap_or_default().split(',').map(str::trim).filter(|entry| !entry.is_empty())
    }
}

fn managed_partition(topic: &TopicName, entry: &str) -> Option<TopicPartition> {
    let (index, _) = entry.split_once(":0").filter(|(_, broker)| !broker.is_empty())?;
    Some(TopicPartition::new(topic.clone(), PartitionIndex(index.parse().ok()?)))
}
