//! The operations and faults that a run can include, and their command-line names.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result};

/// An operation or a fault; docs/internals/testing/simulation.md describes each.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Feature {
    DirectoryMoves,
    Reassignments,
    InternalTopicMoves,
    Compaction,
    RetentionTime,
    RetentionSize,
    DeleteRecords,
    RecreateTopics,
    AddPartitions,
    ConfigChanges,
    MinIsrChanges,
    Transactions,
    ShareConsumers,
    DeadLetters,
    LargeRecords,
    RandomTimestamps,
    TieredStorage,
    ConsumerGroups,
    StreamsGroups,
    FollowerFetching,
    UncleanElections,
    TieringChanges,
    TieringToggles,
    ReadOnlyTopic,
    LargeMetadata,
    ShortDefaultRetention,
    DelayedRetention,
    Tls,
    Sasl,
    S3,
    EncryptedSegments,
    DynamicQuorum,
    VoterChanges,
    PlacementCommands,
    Balancer,
    InspectionCommands,
    TransactionVersions,
    VersionUpgrades,
    UnusualConfigs,
    BrokerConfigChanges,
    StoredEntries,
    ExactlyOnce,
    GroupChurn,
    PolicyChanges,
    FinalCleanup,
    SchemaRegistry,
    ReplaceMetadata,
    ReplaceBroker,
    QuorumRecovery,
    StaleQuorumRecovery,
    BrokerRestore,
    ClusterRestore,
    TierRestore,
    TierRebuild,
    ProxyRestart,
    Kill,
    KillAll,
    Restart,
    Pause,
    NetworkPartition,
    SlowDisk,
    PowerCut,
    FullDisk,
    NearlyFullDisk,
    FreeByRetention,
    FreeByDeleteRecords,
    FreeByTopicDeletion,
    DescriptorLimit,
    ConnectionFlood,
    LostPartition,
    LostLogDirectory,
    SymlinkPartition,
    StoreOutage,
    HungDisk,
    FailedFsync,
    FailedReads,
    FailedDisk,
    FlakyDisk,
    FullFileTable,
    LongOutage,
    Panic,
    CorruptSegment,
    StoreErrors,
    RejectedTopic,
    FreeByTiering,
    SlowNetwork,
    ConnectionResets,
    ClockSkew,
    LostIndexes,
    OfflineRepair,
    OfflineMove,
}

pub(super) type Features = BTreeSet<Feature>;

const NAMES: &[(Feature, &str)] = &[
    (Feature::DirectoryMoves, "directory-moves"),
    (Feature::Reassignments, "reassignments"),
    (Feature::InternalTopicMoves, "internal-topic-moves"),
    (Feature::Compaction, "compaction"),
    (Feature::RetentionTime, "retention-time"),
    (Feature::RetentionSize, "retention-size"),
    (Feature::DeleteRecords, "delete-records"),
    (Feature::RecreateTopics, "recreate-topics"),
    (Feature::AddPartitions, "add-partitions"),
    (Feature::ConfigChanges, "config-changes"),
    (Feature::MinIsrChanges, "min-isr-changes"),
    (Feature::Transactions, "transactions"),
    (Feature::ShareConsumers, "share-consumers"),
    (Feature::DeadLetters, "dead-letters"),
    (Feature::LargeRecords, "large-records"),
    (Feature::RandomTimestamps, "random-timestamps"),
    (Feature::TieredStorage, "tiered-storage"),
    (Feature::ConsumerGroups, "consumer-groups"),
    (Feature::StreamsGroups, "streams-groups"),
    (Feature::FollowerFetching, "follower-fetching"),
    (Feature::UncleanElections, "unclean-elections"),
    (Feature::TieringChanges, "tiering-changes"),
    (Feature::TieringToggles, "tiering-toggles"),
    (Feature::ReadOnlyTopic, "read-only-topic"),
    (Feature::LargeMetadata, "large-metadata"),
    (Feature::ShortDefaultRetention, "short-default-retention"),
    (Feature::DelayedRetention, "delayed-retention"),
    (Feature::Tls, "tls"),
    (Feature::Sasl, "sasl"),
    (Feature::S3, "s3"),
    (Feature::EncryptedSegments, "encrypted-segments"),
    (Feature::DynamicQuorum, "dynamic-quorum"),
    (Feature::VoterChanges, "voter-changes"),
    (Feature::PlacementCommands, "placement-commands"),
    (Feature::Balancer, "balancer"),
    (Feature::InspectionCommands, "inspection-commands"),
    (Feature::TransactionVersions, "transaction-versions"),
    (Feature::VersionUpgrades, "version-upgrades"),
    (Feature::UnusualConfigs, "unusual-configs"),
    (Feature::BrokerConfigChanges, "broker-config-changes"),
    (Feature::StoredEntries, "stored-entries"),
    (Feature::ExactlyOnce, "exactly-once"),
    (Feature::GroupChurn, "group-churn"),
    (Feature::PolicyChanges, "policy-changes"),
    (Feature::FinalCleanup, "final-cleanup"),
    (Feature::SchemaRegistry, "schema-registry"),
    (Feature::ReplaceMetadata, "replace-metadata"),
    (Feature::ReplaceBroker, "replace-broker"),
    (Feature::QuorumRecovery, "quorum-recovery"),
    (Feature::StaleQuorumRecovery, "stale-quorum-recovery"),
    (Feature::BrokerRestore, "broker-restore"),
    (Feature::ClusterRestore, "cluster-restore"),
    (Feature::TierRestore, "tier-restore"),
    (Feature::TierRebuild, "tier-rebuild"),
    (Feature::ProxyRestart, "proxy-restart"),
    (Feature::Kill, "kill"),
    (Feature::KillAll, "kill-all"),
    (Feature::Restart, "restart"),
    (Feature::Pause, "pause"),
    (Feature::NetworkPartition, "network-partition"),
    (Feature::SlowDisk, "slow-disk"),
    (Feature::PowerCut, "power-cut"),
    (Feature::FullDisk, "full-disk"),
    (Feature::NearlyFullDisk, "nearly-full-disk"),
    (Feature::FreeByRetention, "free-by-retention"),
    (Feature::FreeByDeleteRecords, "free-by-delete-records"),
    (Feature::FreeByTopicDeletion, "free-by-topic-deletion"),
    (Feature::DescriptorLimit, "descriptor-limit"),
    (Feature::ConnectionFlood, "connection-flood"),
    (Feature::LostPartition, "lost-partition"),
    (Feature::LostLogDirectory, "lost-log-directory"),
    (Feature::SymlinkPartition, "symlink-partition"),
    (Feature::StoreOutage, "store-outage"),
    (Feature::HungDisk, "hung-disk"),
    (Feature::FailedFsync, "failed-fsync"),
    (Feature::FailedReads, "failed-reads"),
    (Feature::FailedDisk, "failed-disk"),
    (Feature::FlakyDisk, "flaky-disk"),
    (Feature::FullFileTable, "full-file-table"),
    (Feature::LongOutage, "long-outage"),
    (Feature::Panic, "panic"),
    (Feature::CorruptSegment, "corrupt-segment"),
    (Feature::StoreErrors, "store-errors"),
    (Feature::RejectedTopic, "rejected-topic"),
    (Feature::FreeByTiering, "free-by-tiering"),
    (Feature::SlowNetwork, "slow-network"),
    (Feature::ConnectionResets, "connection-resets"),
    (Feature::ClockSkew, "clock-skew"),
    (Feature::LostIndexes, "lost-indexes"),
    (Feature::OfflineRepair, "offline-repair"),
    (Feature::OfflineMove, "offline-move"),
];

impl Feature {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        NAMES.iter().map(|(feature, _)| *feature)
    }

    pub(super) fn name(self) -> &'static str {
        NAMES.iter().find(|(feature, _)| *feature == self).map_or("", |(_, name)| name)
    }

    /// Whether the fault schedule injects this feature. Operator actions on a stopped node count as faults.
    pub(super) fn is_fault(self) -> bool {
        Self::Kill <= self
    }

    /// Whether this feature is a sequence of steps that starts from a healthy cluster, after the faults of a phase.
    pub(super) fn is_procedure(self) -> bool {
        matches!(
            self,
            Self::ReplaceMetadata
                | Self::ReplaceBroker
                | Self::QuorumRecovery
                | Self::StaleQuorumRecovery
                | Self::BrokerRestore
                | Self::ClusterRestore
                | Self::ProxyRestart
        )
    }

    pub(super) fn needs_store(self) -> bool {
        self.needs_s3()
            || matches!(
                self,
                Self::TieredStorage
                    | Self::TieringChanges
                    | Self::TieringToggles
                    | Self::ReadOnlyTopic
                    | Self::EncryptedSegments
                    | Self::StoreOutage
                    | Self::TierRestore
                    | Self::TierRebuild
                    | Self::FreeByTiering
            )
    }

    pub(super) fn needs_s3(self) -> bool {
        matches!(self, Self::S3 | Self::StoreErrors | Self::RejectedTopic)
    }

    pub(super) fn needs_simulation(self) -> bool {
        matches!(
            self,
            Self::ProxyRestart
                | Self::HungDisk
                | Self::FailedFsync
                | Self::FailedReads
                | Self::FailedDisk
                | Self::FlakyDisk
                | Self::FullFileTable
                | Self::LongOutage
                | Self::Panic
                | Self::SlowNetwork
                | Self::ConnectionResets
                | Self::ClockSkew
        )
    }

    pub(super) fn causes_io_errors(self) -> bool {
        matches!(self, Self::FailedFsync | Self::FailedReads | Self::FailedDisk | Self::FlakyDisk)
    }

    pub(super) fn loses_unsynced_data(self) -> bool {
        self == Self::PowerCut || self.causes_io_errors()
    }

    /// Whether this feature fills a disk with a topic, and then frees space through Kafka's APIs.
    pub(super) fn reclaims_disk_space(self) -> bool {
        matches!(
            self,
            Self::FreeByRetention
                | Self::FreeByDeleteRecords
                | Self::FreeByTopicDeletion
                | Self::FreeByTiering
        )
    }

    /// Random reassignments would keep undoing the operator's, and a disk that stays full would block them. A
    /// procedure expects all brokers.
    pub(super) fn allows_scaling(self) -> bool {
        !self.reassigns()
            && !matches!(
                self,
                Self::TierRestore
                    | Self::TierRebuild
                    | Self::InspectionCommands
                    | Self::TransactionVersions
                    | Self::VersionUpgrades
            )
            && !self.reclaims_disk_space()
            && !self.is_procedure()
    }

    fn reassigns(self) -> bool {
        matches!(self, Self::Reassignments | Self::PlacementCommands | Self::Balancer)
    }

    /// Whether the checks need the metadata changes that this feature makes during a phase.
    pub(super) fn needs_latest_metadata(self) -> bool {
        self.reassigns()
            || self.reclaims_disk_space()
            || matches!(
                self,
                Self::RecreateTopics
                    | Self::AddPartitions
                    | Self::ShareConsumers
                    | Self::StoredEntries
                    | Self::GroupChurn
                    | Self::DeadLetters
                    | Self::TieringToggles
            )
    }

    pub(super) fn fills_a_disk(self) -> bool {
        self.reclaims_disk_space() || matches!(self, Self::FullDisk | Self::NearlyFullDisk)
    }

    pub(super) fn destroys_replicas(self) -> bool {
        matches!(
            self,
            Self::LostPartition
                | Self::LostLogDirectory
                | Self::CorruptSegment
                | Self::ReplaceBroker
                | Self::BrokerRestore
        )
    }

    /// Whether this feature is possible, and loses no data, in a cluster of this size.
    pub(super) fn fits_cluster_size(self, brokers: u32, controllers: u32) -> bool {
        let voters = if controllers == 0 { brokers } else { controllers };

        match self {
            Self::NetworkPartition => brokers + controllers > 1,
            Self::FollowerFetching | Self::UncleanElections => brokers > 1,
            Self::VoterChanges => voters > 1,
            Self::ReplaceMetadata => controllers > 0 || voters >= 3,
            Self::BrokerRestore | Self::ReplaceBroker => {
                brokers > 1 && (controllers > 0 || voters >= 3)
            }
            Self::ProxyRestart => brokers > 1 && controllers > 0,
            _ if self.destroys_replicas() || self.reassigns() => brokers > 1,
            _ => true,
        }
    }
}

pub(super) fn parse(list: &str) -> Result<Features> {
    let find = |name| {
        Feature::all().find(|feature| feature.name() == name).with_context(|| {
            let nearest = ottla_config::nearest(name, Feature::all().map(|feature| feature.name()));
            let hint = nearest.map_or_else(
                || "see docs/internals/testing/simulation.md".to_owned(),
                |it| format!("did you mean {it}?"),
            );
            format!("unknown operation or fault {name:?}; {hint}")
        })
    };
    list.split(',').filter(|name| !name.is_empty()).map(find).collect()
}

pub(super) fn join(features: &Features) -> String {
    Vec::from_iter(features.iter().map(|feature| feature.name())).join(",")
}

#[test]
fn every_name_is_parsed_and_documented() {
    let all: Features = Feature::all().collect();
    assert_eq!(parse(&join(&all)).unwrap(), all);
    assert!(parse("kill,pouse").unwrap_err().to_string().ends_with("did you mean pause?"));
    let manual = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/internals/testing/simulation.md");
    let manual = std::fs::read_to_string(manual).unwrap();
    for name in Feature::all().map(Feature::name) {
        assert!(
            manual.contains(&format!("`{name}`")),
            "docs/internals/testing/simulation.md does not mention {name}"
        );
    }
}
