//! Image statistics, for metrics only.

use super::ClusterImage;
use super::topic::{LeaderRecovery, PartitionState};

/// Broker, topic and partition counts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ImageStats {
    /// Brokers that are not fenced.
    pub active_brokers: usize,
    /// Brokers that are fenced.
    pub fenced_brokers: usize,
    /// Brokers in controlled shutdown.
    pub leaving_brokers: usize,
    /// Topics.
    pub topics: usize,
    /// Partitions of all topics.
    pub partitions: usize,
    /// Partitions without a leader.
    pub offline_partitions: usize,
    /// Partitions whose leader is not the preferred replica.
    pub imbalanced_partitions: usize,
}

/// Counts of leaders elected from outside the ISR since the image was created or loaded.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Elections {
    /// Leaders that may lack committed records.
    pub unclean: u64,
    /// Leaders elected from the ELR, which have all committed records (KIP-966).
    pub eligible: u64,
}

impl Elections {
    /// Updates the counts if the partition change is an unclean election or elects an ELR member.
    pub(super) fn count_election(&mut self, old: &PartitionState, new: &PartitionState) {
        if new.leader_epoch == old.leader_epoch {
            return;
        }
        let Some(leader) = new.leader else { return };
        self.unclean += u64::from(new.recovery == LeaderRecovery::Recovering);
        self.eligible += u64::from(old.elr.contains(&leader));
    }
}

impl ClusterImage {
    /// Counts brokers, topics and partitions; takes time linear in the number of topics.
    pub fn stats(&self) -> ImageStats {
        let brokers = || self.brokers.values();
        let fenced_brokers = brokers().filter(|broker| broker.fenced).count();
        ImageStats {
            active_brokers: self.brokers.len() - fenced_brokers,
            fenced_brokers,
            leaving_brokers: brokers().filter(|broker| broker.in_controlled_shutdown).count(),
            topics: self.topics.len(),
            partitions: self.topics.values().map(|topic| topic.partitions.len()).sum(),
            offline_partitions: self.indexes.leaderless().len(),
            imbalanced_partitions: self.indexes.imbalanced().len(),
        }
    }

    /// Counts of leaders elected from outside the ISR.
    pub fn elections(&self) -> Elections {
        self.elections
    }
}
