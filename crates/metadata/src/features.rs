//! Feature levels: the tables for `metadata.version` and the other features (KIP-584, KIP-1022).
//!
//! This module defines the levels and the dependencies between features. A cluster's finalized levels are in the image,
//! and the controller validates updates.

use std::collections::BTreeMap;
use std::fmt;

/// Name of the feature that sets the record formats and inter-broker protocol versions.
pub const METADATA_VERSION: &str = "metadata.version";

struct VersionInfo {
    level: i16,
    release: &'static str,
    name: &'static str,
    /// Whether this version changed record formats, so that a downgrade below it could lose data.
    changes_metadata: bool,
}

const fn version_info(
    level: i16,
    release: &'static str,
    name: &'static str,
    changes_metadata: bool,
) -> VersionInfo {
    VersionInfo { level, release, name, changes_metadata }
}

/// Kafka's `MetadataVersion`, level 7 and up.
#[rustfmt::skip] // one level per line
const VERSIONS: &[VersionInfo] = &[
    version_info(7, "3.3", "3.3-IV3", true),
    version_info(8, "3.4", "3.4-IV0", true),
    version_info(9, "3.5", "3.5-IV0", false),
    version_info(10, "3.5", "3.5-IV1", false),
    version_info(11, "3.5", "3.5-IV2", true),
    version_info(12, "3.6", "3.6-IV0", false),
    version_info(13, "3.6", "3.6-IV1", true),
    version_info(14, "3.6", "3.6-IV2", true),
    version_info(15, "3.7", "3.7-IV0", true),
    version_info(16, "3.7", "3.7-IV1", false),
    version_info(17, "3.7", "3.7-IV2", true),
    version_info(18, "3.7", "3.7-IV3", false),
    version_info(19, "3.7", "3.7-IV4", false),
    version_info(20, "3.8", "3.8-IV0", false),
    version_info(21, "3.9", "3.9-IV0", false),
    version_info(22, "4.0", "4.0-IV0", false),
    version_info(23, "4.0", "4.0-IV1", true),
    version_info(24, "4.0", "4.0-IV2", false),
    version_info(25, "4.0", "4.0-IV3", false),
    version_info(26, "4.1", "4.1-IV0", false),
    version_info(27, "4.1", "4.1-IV1", false),
    version_info(28, "4.2", "4.2-IV0", false),
    version_info(29, "4.2", "4.2-IV1", false),
    version_info(30, "4.3", "4.3-IV0", true),
    version_info(31, "4.4", "4.4-IV0", false),
    version_info(32, "4.4", "4.4-IV1", true),
    version_info(33, "4.4", "4.4-IV2", true),
];

/// A level of `metadata.version`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MetadataVersion(i16);

impl MetadataVersion {
    /// Lowest supported level: 3.3-IV3.
    pub const MINIMUM: Self = Self(7);
    /// The default level of a new or finalized cluster: 4.3-IV0, the highest that Kafka 4.3 and Ottla 0.1 also support.
    pub const LATEST: Self = Self(30);
    /// Highest supported level: 4.4-IV2. Levels above [`Self::LATEST`] are used only on request.
    pub const MAXIMUM: Self = Self(33);

    /// The version with this level; `None` if there is none.
    pub fn from_level(level: i16) -> Option<Self> {
        VERSIONS.iter().any(|row| row.level == level).then_some(Self(level))
    }

    /// Parses a version such as `4.3-IV0`, or a release such as `4.3` or `4.3.1`, which means that release's highest
    /// level.
    pub fn parse(text: &str) -> Option<Self> {
        if let Some(row) = VERSIONS.iter().find(|row| row.name == text) {
            return Some(Self(row.level));
        }
        let mut parts = text.split('.');
        let release = format!("{}.{}", parts.next()?, parts.next()?);
        let patch_is_a_number = parts.all(|part| part.bytes().all(|b| b.is_ascii_digit()));
        let row = VERSIONS.iter().rev().find(|row| row.release == release)?;
        patch_is_a_number.then_some(Self(row.level))
    }

    /// All supported levels, ascending.
    pub fn supported() -> impl Iterator<Item = Self> {
        VERSIONS.iter().map(|row| Self(row.level)).filter(|version| *version <= Self::MAXIMUM)
    }

    /// The number that is written to the log.
    pub fn level(self) -> i16 {
        self.0
    }

    fn table_row(self) -> &'static VersionInfo {
        let found = VERSIONS.iter().find(|row| row.level == self.0);
        found.expect("a metadata version is only built from the table")
    }

    /// Name such as `4.3-IV0`.
    pub fn name(self) -> &'static str {
        self.table_row().name
    }

    /// Release such as `4.3`.
    pub fn release(self) -> &'static str {
        self.table_row().release
    }

    /// Whether the two versions differ in record formats; the order does not matter.
    pub fn formats_differ(self, other: Self) -> bool {
        let (low, high) = if self < other { (self, other) } else { (other, self) };
        VERSIONS.iter().any(|row| row.changes_metadata && low.0 < row.level && row.level <= high.0)
    }

    /// Whether SCRAM credentials can be stored.
    pub fn supports_scram(self) -> bool {
        self >= Self(11)
    }

    /// Whether the leader epoch stays unchanged when the ISR shrinks.
    pub fn keeps_epoch_on_isr_shrink(self) -> bool {
        self >= Self(12)
    }

    /// Whether metadata transactions can be written (KIP-868).
    pub fn supports_transactions(self) -> bool {
        self >= Self(13)
    }

    /// Whether delegation tokens can be stored.
    pub fn supports_delegation_tokens(self) -> bool {
        self >= Self(14)
    }

    /// Whether controllers register (KIP-919).
    pub fn supports_controller_registration(self) -> bool {
        self >= Self(15)
    }

    /// Whether replicas are assigned to log directories (KIP-858).
    pub fn supports_directory_assignment(self) -> bool {
        self >= Self(17)
    }

    /// Whether partition records have eligible leader replicas (KIP-966).
    pub fn supports_elr(self) -> bool {
        self >= Self(23)
    }

    /// Whether log directories can be cordoned (KIP-1066).
    pub fn supports_cordoned_directories(self) -> bool {
        self >= Self(30)
    }

    /// Whether the host of an ACL can be a subnet in CIDR notation.
    pub fn supports_cidr_acls(self) -> bool {
        self >= Self(32)
    }

    /// Whether controllers can be unregistered (KIP-1312).
    pub fn supports_controller_unregistration(self) -> bool {
        self >= Self(33)
    }

    /// The RegisterBrokerRecord version to write.
    pub fn register_broker_record_version(self) -> i16 {
        match self.0 {
            30.. => 4,
            17.. => 3,
            8.. => 2,
            _ => 1,
        }
    }

    /// The PartitionRecord and PartitionChangeRecord version to write.
    pub fn partition_record_version(self) -> i16 {
        match self.0 {
            23.. => 2,
            17.. => 1,
            _ => 0,
        }
    }
}

impl fmt::Display for MetadataVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

impl fmt::Debug for MetadataVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.name(), self.0)
    }
}

/// An inclusive range of feature levels.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct VersionRange {
    /// Lowest level.
    pub min: i16,
    /// Highest level.
    pub max: i16,
}

impl VersionRange {
    /// The range for a feature that a node does not support.
    pub const DISABLED: Self = Self { min: 0, max: 0 };

    /// Whether the level is in the range.
    pub fn contains(self, level: i16) -> bool {
        (self.min..=self.max).contains(&level)
    }
}

impl fmt::Display for VersionRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.min, self.max) {
            (min, max) if min == max => write!(f, "{min}"),
            (min, i16::MAX) => write!(f, "{min}+"),
            (min, max) => write!(f, "{min}-{max}"),
        }
    }
}

/// One level of a feature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeatureLevel {
    /// The level number.
    pub level: i16,
    /// New clusters with this metadata version or a higher one get this level by default.
    pub since: MetadataVersion,
    /// Minimum levels of other features that this level requires.
    pub needs: &'static [(&'static str, i16)],
}

const fn level_since(level: i16, since: i16) -> FeatureLevel {
    FeatureLevel { level, since: MetadataVersion(since), needs: &[] }
}

/// A feature other than `metadata.version`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Feature {
    /// Format of the quorum: 0 static voters, 1 dynamic voters (KIP-853).
    Kraft,
    /// Transactions protocol (KIP-890).
    Transaction,
    /// Consumer group protocol (KIP-848).
    Group,
    /// Eligible leader replicas (KIP-966).
    EligibleLeaderReplicas,
    /// Share groups (KIP-932).
    Share,
    /// Streams groups (KIP-1071).
    Streams,
}

impl Feature {
    /// Every feature, in Kafka's order.
    pub const ALL: &[Self] = &[
        Self::Kraft,
        Self::Transaction,
        Self::Group,
        Self::EligibleLeaderReplicas,
        Self::Share,
        Self::Streams,
    ];

    /// The feature with this name.
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|feature| feature.name() == name)
    }

    /// Name such as `group.version`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Kraft => "kraft.version",
            Self::Transaction => "transaction.version",
            Self::Group => "group.version",
            Self::EligibleLeaderReplicas => "eligible.leader.replicas.version",
            Self::Share => "share.version",
            Self::Streams => "streams.version",
        }
    }

    /// All levels of the feature in Kafka 4.4, ascending.
    pub fn levels(self) -> &'static [FeatureLevel] {
        const ELR_1: FeatureLevel =
            FeatureLevel { level: 1, since: MetadataVersion(26), needs: &[(METADATA_VERSION, 23)] };
        match self {
            Self::Kraft => const { &[level_since(0, 7), level_since(1, 21)] },
            Self::Transaction => {
                const { &[level_since(0, 7), level_since(1, 24), level_since(2, 24)] }
            }
            Self::Group => const { &[level_since(0, 7), level_since(1, 22)] },
            Self::EligibleLeaderReplicas => const { &[level_since(0, 7), ELR_1] },
            Self::Share => const { &[level_since(0, 7), level_since(1, 28), level_since(2, 31)] },
            Self::Streams => const { &[level_since(0, 7), level_since(1, 29)] },
        }
    }

    /// The levels that this server supports.
    pub fn supported(self) -> VersionRange {
        let max = self.levels().iter().map(|level| level.level).max().unwrap_or(0);
        VersionRange { min: 0, max }
    }

    /// The default level of a new cluster with this metadata version.
    pub fn default_level(self, version: MetadataVersion) -> i16 {
        let reached = self.levels().iter().take_while(|level| level.since <= version);
        reached.last().map_or(0, |level| level.level)
    }

    /// Checks that the level exists and that `proposed` (name to level) satisfies its dependencies.
    pub fn check(
        self,
        requested: i16,
        proposed: &BTreeMap<String, i16>,
    ) -> Result<(), FeatureError> {
        let found = self.levels().iter().find(|level| level.level == requested);
        let Some(found) = found else {
            return Err(FeatureError::NoSuchLevel { feature: self.name(), level: requested });
        };

        let metadata = proposed.get(METADATA_VERSION).copied().unwrap_or(0);
        if requested >= 1 && metadata < MetadataVersion::MINIMUM.0 {
            return Err(FeatureError::NeedsMetadataVersion {
                feature: self.name(),
                level: requested,
            });
        }

        for (needs, at) in found.needs.iter().copied() {
            if proposed.get(needs).copied().unwrap_or(0) < at {
                return Err(FeatureError::Needs {
                    feature: self.name(),
                    level: requested,
                    needs,
                    at,
                });
            }
        }

        Ok(())
    }
}

/// Why a feature level is invalid. The messages match those of Kafka's tools.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum FeatureError {
    /// The feature has no such level.
    #[error("No feature:{feature} with feature level {level}")]
    NoSuchLevel {
        /// The feature.
        feature: &'static str,
        /// The requested level.
        level: i16,
    },
    /// Levels above zero require `metadata.version` 7 (3.3-IV3).
    #[error(
        "{feature} could not be set to {level} because it depends on metadata.version=7 (3.3-IV3)"
    )]
    NeedsMetadataVersion {
        /// The feature.
        feature: &'static str,
        /// The requested level.
        level: i16,
    },
    /// Another feature must have a higher level.
    #[error("{feature} could not be set to {level} because it depends on {needs} level {at}")]
    Needs {
        /// The feature.
        feature: &'static str,
        /// The requested level.
        level: i16,
        /// The required feature.
        needs: &'static str,
        /// The required level of that feature.
        at: i16,
    },
}

/// The range that this server supports for each feature, `metadata.version` first.
pub fn supported() -> impl Iterator<Item = (&'static str, VersionRange)> {
    let metadata =
        VersionRange { min: MetadataVersion::MINIMUM.0, max: MetadataVersion::MAXIMUM.0 };
    let others = Feature::ALL.iter().map(|feature| (feature.name(), feature.supported()));
    let mirror = (crate::mirror::FEATURE, VersionRange { min: 0, max: 1 });
    std::iter::once((METADATA_VERSION, metadata)).chain(others).chain([mirror])
}

/// A finalized feature level that this release does not support.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "this release is too {} for the cluster: {feature} is at level {level}, but this release supports \
     {supported}; {}",
    if *.level < .supported.min { "new" } else { "old" },
    if *.level < .supported.min { "raise the level with the older release first" } else { "start a newer release" }
)]
pub struct UnsupportedLevel {
    feature: String,
    level: i16,
    supported: VersionRange,
}

/// Checks that this release can run in a cluster with this level.
pub fn check_supported(feature: &str, level: i16) -> Result<(), UnsupportedLevel> {
    let entry = supported().find(|(name, _)| *name == feature);
    let supported = entry.map_or(VersionRange::DISABLED, |(_, range)| range);
    if supported.contains(level) {
        Ok(())
    } else {
        Err(UnsupportedLevel { feature: feature.to_owned(), level, supported })
    }
}

/// [`supported`] as a map, for node registration.
pub fn supported_features() -> BTreeMap<String, VersionRange> {
    supported().map(|(name, range)| (name.to_owned(), range)).collect()
}
