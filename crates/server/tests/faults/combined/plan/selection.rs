//! Selects the operations and faults of a plan.

use ottla_testkit::Random;

use crate::combined::feature::{Feature, Features};
use crate::combined::options::Options;

/// One seed in this many is a full run. Those take over a third of the CPU time.
const FULL_RUN_INTERVAL: u64 = 6;

/// Operations that share code or data, and therefore meet more often than others. A small run has one of these lists:
/// its first operation, and half of the others.
const SUBSYSTEMS: [&[Feature]; 5] = [
    &[
        Feature::Compaction,
        Feature::Transactions,
        Feature::ConfigChanges,
        Feature::DirectoryMoves,
        Feature::PolicyChanges,
    ],
    &[
        Feature::TieredStorage,
        Feature::DelayedRetention,
        Feature::ShortDefaultRetention,
        Feature::TieringChanges,
        Feature::TieringToggles,
        Feature::TierRebuild,
        Feature::ReadOnlyTopic,
    ],
    &[
        Feature::ConsumerGroups,
        Feature::Transactions,
        Feature::ShareConsumers,
        Feature::StoredEntries,
        Feature::ExactlyOnce,
        Feature::GroupChurn,
    ],
    &[
        Feature::Reassignments,
        Feature::DeleteRecords,
        Feature::FollowerFetching,
        Feature::UncleanElections,
    ],
    &[
        Feature::VoterChanges,
        Feature::DynamicQuorum,
        Feature::LargeMetadata,
        Feature::ReplaceMetadata,
    ],
];

/// The first feature of each pair has no effect without the second.
pub(super) const PREREQUISITES: [(Feature, Feature); 5] = [
    (Feature::InternalTopicMoves, Feature::DirectoryMoves),
    (Feature::DeadLetters, Feature::ShareConsumers),
    (Feature::PolicyChanges, Feature::Compaction),
    (Feature::DelayedRetention, Feature::RetentionTime),
    (Feature::TransactionVersions, Feature::Transactions),
];

/// The fault or procedure of a small simulated run. It repeats that fault under few operations, at a third of the cost of
/// a full run. The seeds cycle through all of them.
pub(super) fn focus_of(seed: u64, options: &Options) -> Option<Feature> {
    if !options.is_simulated
        || options.scales
        || options.only.is_some()
        || seed.is_multiple_of(FULL_RUN_INTERVAL)
    {
        return None;
    }

    let is_candidate = |feature: &Feature| {
        (feature.is_fault() || feature.is_procedure())
            && !options.excludes(*feature)
            && options.shape.is_none_or(|shape| feature.fits_cluster_size(shape.0, shape.1))
    };
    let candidates = Vec::from_iter(Feature::all().filter(is_candidate));

    let position = (seed - seed / FULL_RUN_INTERVAL).checked_rem(candidates.len() as u64)?;
    candidates.get(usize::try_from(position).ok()?).copied()
}

/// Whether a small run with this focus may have this size. Full runs have each fault in all sizes.
pub(super) fn suits_focus(focus: Feature, (brokers, controllers): (u32, u32)) -> bool {
    match focus {
        // Other faults do not test whether a controller that still responds gives up its leadership.
        Feature::HungDisk => (brokers, controllers) == (1, 3) || (brokers, controllers) == (3, 0),
        // Another broker would take over the work that is stalled.
        Feature::RejectedTopic | Feature::FreeByTiering => brokers == 1 && controllers <= 1,
        _ => brokers + controllers <= 4,
    }
}

/// Draws up to half of the operations and a quarter of the faults on average: a feature that is always present would
/// mask others.
pub(super) fn draw_features(
    random: &mut Random,
    options: &Options,
    shape: (u32, u32),
    focus: Option<Feature>,
) -> Features {
    let is_allowed = |it: &Feature| {
        !options.excludes(*it)
            && it.fits_cluster_size(shape.0, shape.1)
            && (options.is_simulated || !it.needs_simulation())
            && (!options.scales || it.allows_scaling())
    };
    if let Some(only) = &options.only {
        return only.iter().copied().filter(is_allowed).collect();
    }

    let operation_rarity = *random.choose(&[2, 3, 6]);
    let drawn = Feature::all()
        .filter(|feature| *feature != Feature::SchemaRegistry)
        .filter(|feature| random.once_in(rarity(*feature, operation_rarity)));
    let mut features: Features = drawn.filter(is_allowed).collect();

    // One feature of such a class rules out untiered topics, single replicas or `os` durability.
    for is_in_class in
        [Feature::needs_store, Feature::destroys_replicas, Feature::loses_unsynced_data]
    {
        if random.below(5) < 3 {
            features.retain(|feature| !is_in_class(*feature));
        }
    }

    if let Some(focus) = focus {
        features.retain(|feature| {
            let is_costly = feature.is_fault() || feature.is_procedure() || feature.needs_store();
            random.once_in(if is_costly { 8 } else { 3 })
        });
        features.insert(focus);

        if focus.is_procedure() && is_allowed(&Feature::PowerCut) && random.once_in(2) {
            features.insert(Feature::PowerCut);
        }

        // Only quorum operations repay the cost of several dedicated controllers.
        let mut subsystems = Vec::from_iter(SUBSYSTEMS.into_iter().filter(|it| is_allowed(&it[0])));
        if shape.1 > 1 {
            subsystems.retain(|it| it[0] == Feature::VoterChanges);
        }

        random.shuffle(&mut subsystems);
        if let Some([first, others @ ..]) = subsystems.first() {
            features.insert(*first);
            features.extend(
                others
                    .iter()
                    .chain(&[Feature::Kill])
                    .filter(|it| is_allowed(it) && random.once_in(2)),
            );
        }
    }

    // A node without metadata starts from a snapshot only if the log has been trimmed.
    if features.contains(&Feature::ReplaceMetadata)
        && focus.is_some()
        && is_allowed(&Feature::LargeMetadata)
    {
        features.insert(Feature::LargeMetadata);
    }

    for (feature, prerequisite) in PREREQUISITES {
        if features.contains(&feature) && is_allowed(&prerequisite) {
            features.insert(prerequisite);
        }
    }

    if features.iter().any(|it| it.reclaims_disk_space())
        && focus != Some(Feature::StaleQuorumRecovery)
    {
        features.remove(&Feature::StaleQuorumRecovery);
    }

    // The store keeps the records that a rollback discards, so they would be imported.
    if features.contains(&Feature::ClusterRestore) {
        features.remove(&Feature::ReadOnlyTopic);
    }

    let is_stale = features.contains(&Feature::StaleQuorumRecovery);
    let is_compatible = |feature: &Feature| !is_stale || !feature.needs_latest_metadata();
    features.retain(is_compatible);

    let faults = Vec::from_iter(
        Feature::all().filter(|it| it.is_fault() && is_allowed(it) && is_compatible(it)),
    );
    if !faults.is_empty() && !features.iter().any(|feature| feature.is_fault()) {
        features.insert(*random.choose(&faults));
    }

    // Without eligible leader replicas, or with a lower minimum, the last member of the ISR must keep its log.
    if features.iter().any(|it| it.destroys_replicas()) {
        features.remove(&Feature::VersionUpgrades);
        features.remove(&Feature::MinIsrChanges);
    }
    features
}

/// Whether a plan gets `schema-registry`. It has its own random stream, so that it changes nothing else in the plan.
pub(super) fn draws_registry(seed: u64, options: &Options, features: &Features) -> bool {
    options.only.is_none()
        && !options.excludes(Feature::SchemaRegistry)
        && !features.contains(&Feature::Tls)
        && Random::new(seed.rotate_left(32)).once_in(4)
}

/// A feature is drawn once in this many plans.
fn rarity(feature: Feature, operation_rarity: u64) -> u64 {
    match feature {
        Feature::Kill | Feature::ProxyRestart | Feature::ShortDefaultRetention => 2,
        Feature::UncleanElections | Feature::HungDisk => 3,
        Feature::EncryptedSegments => 8,
        Feature::DelayedRetention
        | Feature::FailedReads
        | Feature::FlakyDisk
        | Feature::FreeByTiering => 4,
        _ if feature.needs_store() => 3,
        _ if feature.reclaims_disk_space() => 16,
        Feature::Compaction
        | Feature::Transactions
        | Feature::ConsumerGroups
        | Feature::DynamicQuorum
        | Feature::UnusualConfigs
        | Feature::VoterChanges => 2,
        Feature::LargeRecords
        | Feature::LargeMetadata
        | Feature::StreamsGroups
        | Feature::DeadLetters
        | Feature::GroupChurn
        | Feature::ExactlyOnce
        | Feature::PlacementCommands
        | Feature::Balancer
        | Feature::InspectionCommands
        | Feature::VersionUpgrades
        | Feature::TransactionVersions => 5,
        Feature::Tls | Feature::Sasl | Feature::StaleQuorumRecovery => 8,
        _ if feature.destroys_replicas() || feature.loses_unsynced_data() => 2,
        _ if feature.is_procedure() => 6,
        _ if feature.is_fault() => 4,
        _ => operation_rarity,
    }
}
