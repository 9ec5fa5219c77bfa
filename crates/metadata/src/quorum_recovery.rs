//! Makes an image safe to continue from when later changes to it may have been lost with the quorum's majority.
//!
//! Partition logs and clients may hold leader epochs and producer ids from the lost changes, so both skip ahead. The
//! ISRs may be outdated too: a leader elected from one could make a more complete replica truncate its log.

use ottla_types::{LeaderEpoch, NodeId, Offset, ProducerId};

use crate::generated::{MetadataRecord, PartitionRecord, ProducerIdsRecord};
use crate::image::topic::NO_LEADER;
use crate::image::{ApplyError, ClusterImage, PartitionState, SnapshotLoader};
use crate::record::Record;

/// More than the changes that one partition can have had in the lost metadata.
const PARTITION_EPOCH_GAP: i32 = 1_000_000;
/// What a recovery adds to the quorum's epoch; must match `SnapshotId::after_recovery` in `ottla_quorum`.
const QUORUM_EPOCH_GAP: u32 = 10_000_000;
/// The unit of what a recovery adds to the metadata offset, and how many multiples it chooses from; as in `ottla_quorum`.
const OFFSET_GAP: u64 = 10_000_000_000;
const BRANCHES: u64 = 4096;
/// The leader epochs that one recovery can use before it reaches those of the next branch.
const EPOCHS_PER_BRANCH: u32 = 1800;
/// Ten million producer id blocks.
const PRODUCER_ID_GAP: i64 = 10_000_000_000;

/// How replicated partitions get their first leader after a forced recovery of the quorum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum RecoveryElection {
    /// Wait for all replicas, and elect the one with the longest log (KIP-966).
    LongestLog,
    /// Trust the recorded ISR and ELR.
    RecordedIsr,
}

impl ClusterImage {
    /// The image that a recovered quorum starts with at `end` and `epoch`: all brokers are fenced, and no partition has
    /// a leader. An open metadata transaction is dropped.
    ///
    /// # Errors
    /// An epoch or the next producer id would overflow.
    pub fn for_recovered_quorum(
        &self,
        end: Offset,
        epoch: LeaderEpoch,
        election: RecoveryElection,
    ) -> Result<Self, ApplyError> {
        let image = self.stable();
        let first_epoch = LeaderEpoch(first_partition_epoch(end, epoch)).to_wire();

        let mut loader = SnapshotLoader::new(end, epoch);
        for record in image.snapshot() {
            let mut message = record.message().clone();
            match &mut message {
                MetadataRecord::RegisterBroker(broker) => broker.fenced = true,
                MetadataRecord::Partition(partition) => {
                    reset_partition(partition, election, image.elr_enabled())?;
                    partition.leader_epoch = partition.leader_epoch.max(first_epoch);
                }
                _ => {}
            }
            loader.add(&Record::versioned(message, record.version()))?;
        }

        let next_producer_id = image.recovered_next_producer_id(end)?;
        loader.add(&Record::new(ProducerIdsRecord {
            broker_id: -1,
            broker_epoch: -1,
            next_producer_id,
        }))?;
        Ok(loader.finish())
    }

    /// A producer id far above those of this image, for a recovered quorum that starts at `end`.
    fn recovered_next_producer_id(&self, end: Offset) -> Result<i64, ApplyError> {
        let after_gap = self
            .next_producer_id()
            .map_or(0, ProducerId::to_wire)
            .checked_add(PRODUCER_ID_GAP)
            .ok_or(ApplyError::BadField { record: "ProducerIds", field: "NextProducerId" })?;

        // Each recovery of the same quorum has its own range of offsets, which serves for its producer ids too.
        let range_start = Offset(end.0 - end.0 % OFFSET_GAP);
        Ok(after_gap.max(range_start.to_wire()))
    }

    /// Whether a partition waits for the logs to be compared after a recovery, or for an eligible replica that has not
    /// registered since.
    pub(crate) fn awaits_replicas_after_recovery(&self, state: &PartitionState) -> bool {
        if self.initial_partition_epoch() == 0 || state.leader.is_some() {
            return false;
        }

        if state.leader_epoch.0 == self.initial_partition_epoch() {
            return true;
        }

        // A broker's epoch is the offset of its registration.
        let recovered_at = self.end().0 - self.end().0 % OFFSET_GAP;
        let is_absent =
            |node: &NodeId| self.broker(*node).is_some_and(|it| it.epoch.0 < recovered_at);

        if state.has_eligible_replica() || !state.last_known_elr.is_empty() {
            return state.isr.iter().chain(&state.elr).chain(&state.last_known_elr).any(is_absent);
        }

        state.replicas.iter().any(is_absent)
    }

    /// The leader epoch and partition epoch of a new partition; 0 unless the quorum has been recovered.
    ///
    /// The lost metadata may have had the same partition. A replica that still has its log finds the divergence only if
    /// the new records have a higher epoch.
    pub(crate) fn initial_partition_epoch(&self) -> u32 {
        first_partition_epoch(self.end(), self.epoch())
    }
}

/// Differs between two recoveries of the same quorum, whose leaders write different records at the same offsets. The
/// next recovery is above both.
fn first_partition_epoch(end: Offset, quorum_epoch: LeaderEpoch) -> u32 {
    let recoveries = quorum_epoch.0 / QUORUM_EPOCH_GAP;
    if recoveries == 0 {
        return 0;
    }

    let branch = u32::try_from(end.0 / OFFSET_GAP % BRANCHES).expect("it is below 4,096");
    recoveries * QUORUM_EPOCH_GAP + branch * EPOCHS_PER_BRANCH
}

fn reset_partition(
    partition: &mut PartitionRecord,
    election: RecoveryElection,
    elr_enabled: bool,
) -> Result<(), ApplyError> {
    let skip = |epoch: i32, field| {
        epoch
            .checked_add(PARTITION_EPOCH_GAP)
            .ok_or(ApplyError::BadField { record: "Partition", field })
    };
    partition.leader_epoch = skip(partition.leader_epoch, "LeaderEpoch")?;
    partition.partition_epoch = skip(partition.partition_epoch, "PartitionEpoch")?;
    let leader = std::mem::replace(&mut partition.leader, NO_LEADER);
    if election == RecoveryElection::LongestLog && partition.replicas.len() > 1 {
        partition.isr.clear();
        partition.eligible_leader_replicas = None;
        partition.last_known_elr = None;
    } else if elr_enabled && leader != NO_LEADER {
        // The state that fencing all ISR members at once would give.
        partition.eligible_leader_replicas.get_or_insert_default().append(&mut partition.isr);
        partition.last_known_elr = Some(vec![leader]);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use ottla_types::Uuid;

    use super::*;
    use crate::features::{METADATA_VERSION, MetadataVersion};
    use crate::generated::{FeatureLevelRecord, RegisterBrokerRecord, TopicRecord};

    fn recover(
        replicas: &[i32],
        leader_epoch: i32,
        elr: i16,
        election: RecoveryElection,
    ) -> Result<ClusterImage, ApplyError> {
        let feature = |name: &str, feature_level| {
            Record::new(FeatureLevelRecord { name: name.into(), feature_level })
        };
        let (topic_id, replicas, isr) = (Uuid([7; 16]), replicas.to_vec(), replicas.to_vec());
        let records = [
            feature(METADATA_VERSION, MetadataVersion::LATEST.level()),
            feature("eligible.leader.replicas.version", elr),
            Record::new(RegisterBrokerRecord { broker_id: 1, fenced: false, ..Default::default() }),
            Record::new(TopicRecord { name: "orders".into(), topic_id }),
            Record::new(PartitionRecord {
                topic_id,
                replicas,
                isr,
                leader: 1,
                leader_epoch,
                partition_epoch: 9,
                partition_id: 0,
                ..Default::default()
            }),
            Record::new(ProducerIdsRecord {
                broker_id: 1,
                broker_epoch: 0,
                next_producer_id: 2000,
            }),
        ];
        let image = ClusterImage::from_snapshot(&records, Offset(10), LeaderEpoch(1)).unwrap();
        image.for_recovered_quorum(Offset(500), LeaderEpoch(50), election)
    }

    #[test]
    fn first_election_is_never_unclean_even_if_no_eligible_replica_is_absent() {
        let image = recover(&[2, 3], 4, 1, RecoveryElection::RecordedIsr).unwrap();
        let end = Offset(4000 * OFFSET_GAP);
        let epoch = LeaderEpoch(QUORUM_EPOCH_GAP);
        let image = image.for_recovered_quorum(end, epoch, RecoveryElection::RecordedIsr).unwrap();

        let mut state = PartitionState::clone(
            image.topic("orders").unwrap().partitions.values().next().unwrap(),
        );
        state.last_known_elr = vec![NodeId(2)];
        assert!(image.awaits_replicas_after_recovery(&state));

        state.leader_epoch.0 += 1;
        assert!(!image.awaits_replicas_after_recovery(&state));
    }

    #[test]
    fn ids_skip_ahead_and_only_trusted_replicas_stay_eligible() {
        use RecoveryElection::{LongestLog, RecordedIsr};
        for (replicas, elr, election, sizes) in [
            (&[1, 2][..], 1, LongestLog, [0, 0, 0]),
            (&[1, 2], 0, LongestLog, [0, 0, 0]),
            (&[1, 2], 1, RecordedIsr, [0, 2, 1]),
            (&[1, 2], 0, RecordedIsr, [2, 0, 0]),
            (&[1], 1, LongestLog, [0, 1, 1]),
            (&[1], 0, LongestLog, [1, 0, 0]),
        ] {
            let image = recover(replicas, 4, elr, election).unwrap();
            let state = image.topic("orders").unwrap().partitions.values().next().unwrap();
            assert_eq!([&state.isr, &state.elr, &state.last_known_elr].map(Vec::len), sizes);
            assert_eq!(
                (state.leader, state.leader_epoch.0, state.partition_epoch.0),
                (None, 1_000_004, 1_000_009)
            );
            assert_eq!(image.next_producer_id().unwrap().to_wire(), 10_000_002_000);
            assert!(image.broker(NodeId(1)).unwrap().fenced);
        }
    }

    #[test]
    fn new_partitions_skip_one_epoch_gap_per_recovery() {
        for (quorum_epoch, expected) in [
            (1, 0),
            (9_999_999, 0),
            (10_000_001, 10_000_000),
            (20_000_007, 20_000_000),
            (i32::MAX.unsigned_abs(), 2_140_000_000),
        ] {
            let image = SnapshotLoader::new(Offset(1), LeaderEpoch(quorum_epoch)).finish();
            assert_eq!(image.initial_partition_epoch(), expected);
        }
    }

    #[test]
    fn two_recoveries_share_no_epoch_or_producer_id_and_the_next_is_above_both() {
        let election = RecoveryElection::LongestLog;
        let lost = recover(&[1], 4, 1, election).unwrap();
        let ids = |recoveries: u32, branch| {
            let end = Offset((u64::from(recoveries) * BRANCHES + branch) * OFFSET_GAP + 70);
            let epoch = LeaderEpoch(recoveries * QUORUM_EPOCH_GAP + 3);
            let image = lost.for_recovered_quorum(end, epoch, election).unwrap();
            let state = image.topic("orders").unwrap().partitions.values().next().unwrap();

            [
                i64::from(state.leader_epoch.0),
                image.initial_partition_epoch().into(),
                image.next_producer_id().unwrap().to_wire(),
            ]
        };

        let ascending = [ids(1, 0), ids(1, 1), ids(1, 4095), ids(2, 0), ids(214, 4095)];
        for pair in ascending.windows(2) {
            assert!(pair[0].iter().zip(pair[1]).all(|(low, high)| low + 1000 < high), "{pair:?}");
        }
    }

    #[test]
    fn overflowing_leader_epoch_is_an_error() {
        assert!(recover(&[1], i32::MAX - 5, 1, RecoveryElection::LongestLog).is_err());
    }
}
