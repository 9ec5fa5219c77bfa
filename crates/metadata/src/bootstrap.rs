//! The bootstrap records of a new cluster, as `kafka-storage format` writes them.
//!
//! This module only creates the records; the quorum writes them to a checkpoint file.

mod scram;

use std::collections::BTreeMap;

pub use scram::ScramArgumentError;

use crate::features::{Feature, FeatureError, METADATA_VERSION, MetadataVersion};
use crate::generated::FeatureLevelRecord;
use crate::record::Record;

/// The finalized feature levels of a new cluster, and the records that contain them.
#[derive(Clone, Debug, PartialEq)]
pub struct Bootstrap {
    levels: BTreeMap<String, i16>,
    extra: Vec<Record>,
}

/// Why formatting a directory failed. The messages match those of Kafka's tool.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum BootstrapError {
    /// Both the release version and the metadata.version level were specified.
    #[error("Use --release-version instead of --feature metadata.version=X to avoid ambiguity.")]
    VersionTwice,
    /// The metadata.version level is unknown.
    #[error(
        "No MetadataVersion with feature level {0}. Valid feature levels are from {min} to {max}.",
        min = MetadataVersion::MINIMUM.level(),
        max = MetadataVersion::MAXIMUM.level()
    )]
    NoSuchVersion(i16),
    /// The level exists, but this server does not support it yet.
    #[error("metadata.version {0} is not yet stable.")]
    NotStable(MetadataVersion),
    /// The feature is unknown.
    #[error("Unsupported feature: {0}. Supported features are: {1}")]
    NoSuchFeature(String, String),
    /// The level is invalid for the feature.
    #[error(transparent)]
    Feature(#[from] FeatureError),
    /// A dynamic quorum needs kraft.version 1.
    #[error(
        "Cannot set kraft.version to 0 if controller.quorum.voters is empty and one of the flags --standalone, --initial-controllers, or --no-initial-controllers is used. For dynamic controllers support, try removing the --feature flag for kraft.version."
    )]
    KraftTooLow,
    /// A static quorum cannot have kraft.version 1.
    #[error(
        "Cannot set kraft.version to {0} unless controller.quorum.voters is empty and one of the flags --standalone, --initial-controllers, or --no-initial-controllers is used. For dynamic controllers support, try using one of --standalone, --initial-controllers, or --no-initial-controllers and removing controller.quorum.voters."
    )]
    KraftTooHigh(i16),
    /// The records contain no metadata.version.
    #[error("No FeatureLevelRecord for metadata.version was found in the bootstrap metadata")]
    NoVersion,
}

impl Bootstrap {
    /// Determines the feature levels. `specified` holds the levels that the operator specified, `release` is the
    /// release version, if any, and `dynamic_quorum` is true if the voter set is stored in the log.
    pub fn new(
        release: Option<MetadataVersion>,
        specified: &BTreeMap<String, i16>,
        dynamic_quorum: bool,
    ) -> Result<Self, BootstrapError> {
        let version = match (release, specified.get(METADATA_VERSION).copied()) {
            (Some(_), Some(_)) => return Err(BootstrapError::VersionTwice),
            (None, Some(level)) => {
                MetadataVersion::from_level(level).ok_or(BootstrapError::NoSuchVersion(level))?
            }
            (Some(version), None) => version,
            (None, None) => MetadataVersion::LATEST,
        };
        if version > MetadataVersion::MAXIMUM {
            return Err(BootstrapError::NotStable(version));
        }

        let mut levels = BTreeMap::from([(METADATA_VERSION.to_owned(), version.level())]);
        for name in specified.keys().filter(|name| *name != METADATA_VERSION) {
            if Feature::from_name(name).is_none() {
                let mut names: Vec<&str> = Feature::ALL.iter().map(|f| f.name()).collect();
                names.sort_unstable();
                return Err(BootstrapError::NoSuchFeature(name.clone(), names.join(", ")));
            }
        }

        for feature in Feature::ALL.iter().copied() {
            let requested = specified.get(feature.name()).copied();
            let level = match feature {
                Feature::Kraft => kraft_level(requested, dynamic_quorum)?,
                _ => requested.unwrap_or_else(|| feature.default_level(version)),
            };
            levels.insert(feature.name().to_owned(), level);
        }

        for feature in Feature::ALL.iter().copied() {
            feature.check(levels[feature.name()], &levels)?;
        }

        Ok(Self { levels, extra: Vec::new() })
    }

    /// Reads the records of a bootstrap checkpoint.
    pub fn from_records(records: Vec<Record>) -> Result<Self, BootstrapError> {
        let mut levels = BTreeMap::new();
        let mut extra = Vec::new();
        for record in records {
            match record.message() {
                crate::MetadataRecord::FeatureLevel(feature) => {
                    levels.insert(feature.name.to_string(), feature.feature_level);
                }
                _ => extra.push(record),
            }
        }
        let level = *levels.get(METADATA_VERSION).ok_or(BootstrapError::NoVersion)?;
        MetadataVersion::from_level(level).ok_or(BootstrapError::NoSuchVersion(level))?;
        Ok(Self { levels, extra })
    }

    /// Adds a record other than a feature level, such as a SCRAM credential.
    pub fn push(&mut self, record: Record) {
        self.extra.push(record);
    }

    /// The cluster's initial metadata version.
    pub fn metadata_version(&self) -> MetadataVersion {
        MetadataVersion::from_level(self.level(METADATA_VERSION))
            .expect("checked when the bootstrap was built")
    }

    /// The level of a feature; 0 if it is disabled.
    pub fn level(&self, feature: &str) -> i16 {
        self.levels.get(feature).copied().unwrap_or(0)
    }

    /// All levels, including `kraft.version`, which has no metadata record.
    pub fn levels(&self) -> &BTreeMap<String, i16> {
        &self.levels
    }

    /// The records in Kafka's order: metadata.version, the other enabled features sorted by name, and then the records
    /// added with `push`. `kraft.version` is omitted, because it is stored in a control record.
    pub fn records(&self) -> Vec<Record> {
        let feature = |name: &str, level: i16| {
            Record::new(FeatureLevelRecord { name: name.into(), feature_level: level })
        };
        let first = feature(METADATA_VERSION, self.level(METADATA_VERSION));
        let others = self.levels.iter().filter(|(name, level)| {
            **level > 0 && *name != METADATA_VERSION && *name != Feature::Kraft.name()
        });
        std::iter::once(first)
            .chain(others.map(|(name, level)| feature(name, *level)))
            .chain(self.extra.iter().cloned())
            .collect()
    }
}

fn kraft_level(requested: Option<i16>, dynamic_quorum: bool) -> Result<i16, BootstrapError> {
    match (requested, dynamic_quorum) {
        (Some(0), true) => Err(BootstrapError::KraftTooLow),
        (Some(level), false) if level > 0 => Err(BootstrapError::KraftTooHigh(level)),
        (Some(level), _) => Ok(level),
        (None, dynamic) => Ok(i16::from(dynamic)),
    }
}
