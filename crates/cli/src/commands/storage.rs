//! The `ottla storage` subcommands that need no log directory. `format` and `info` are implemented in the binary.

use ottla_admin::{Exit, Failure};
use ottla_cli_support::random_uuid;
use ottla_metadata::features::{Feature, METADATA_VERSION, MetadataVersion};
use serde::Serialize;

use crate::args::{StorageCommand, parse_feature_level};
use crate::output::{Render, Text};
use crate::terminal::Terminal;

pub(crate) fn run(command: &StorageCommand, terminal: Terminal) -> Result<Exit, Failure> {
    match command {
        StorageCommand::RandomUuid => {
            terminal.print(&RandomUuidOutput { uuid: random_uuid()?.to_string() })?
        }
        StorageCommand::VersionMapping { release_version } => {
            terminal.print(&version_mapping(release_version.as_deref())?)?;
        }
        StorageCommand::FeatureDependencies { features } => {
            let levels = features.iter().map(|text| parse_feature_level(text));
            let levels = levels.collect::<Result<Vec<_>, _>>()?;
            terminal.print(&feature_dependency_rows(&levels)?)?;
        }
        StorageCommand::Format(_) | StorageCommand::Info(_) => {
            return Err(Failure::usage("this command is only available in the `ottla` binary"));
        }
    }
    Ok(Exit::Ok)
}

#[derive(Serialize)]
struct RandomUuidOutput {
    uuid: String,
}

impl Render for RandomUuidOutput {
    fn text(&self, text: &mut Text) {
        text.line(&self.uuid);
    }
}

#[derive(Serialize)]
struct FeatureLevelRow {
    feature: &'static str,
    level: i16,
    #[serde(skip_serializing_if = "Option::is_none")]
    release: Option<&'static str>,
}

impl Render for Vec<FeatureLevelRow> {
    /// Matches the output of `kafka-storage version-mapping`.
    fn text(&self, text: &mut Text) {
        for row in self {
            let release = row.release.map(|name| format!(" ({name})")).unwrap_or_default();
            text.line(format!("{}={}{release}", row.feature, row.level));
        }
    }
}

fn version_mapping(release: Option<&str>) -> Result<Vec<FeatureLevelRow>, Failure> {
    let version = match release {
        None => MetadataVersion::LATEST,
        Some(text) => MetadataVersion::parse(text).ok_or_else(|| unknown_release_failure(text))?,
    };
    let metadata_version = FeatureLevelRow {
        feature: METADATA_VERSION,
        level: version.level(),
        release: Some(version.name()),
    };
    let others = Feature::ALL.iter().map(|feature| FeatureLevelRow {
        feature: feature.name(),
        level: feature.default_level(version),
        release: None,
    });
    Ok(std::iter::once(metadata_version).chain(others).collect())
}

fn unknown_release_failure(text: &str) -> Failure {
    let mut known: Vec<&str> = MetadataVersion::supported().map(MetadataVersion::release).collect();
    known.dedup();
    Failure::new(Exit::NotFound, format!("unknown release {text:?}"))
        .with_hint(format!("Supported releases: {}.", known.join(", ")))
}

#[derive(Serialize)]
struct FeatureDependencyRow {
    feature: String,
    level: i16,
    needs: Vec<(&'static str, i16)>,
}

impl Render for Vec<FeatureDependencyRow> {
    fn text(&self, text: &mut Text) {
        for row in self {
            if row.needs.is_empty() {
                text.line(format!("{}={} has no dependencies.", row.feature, row.level));
                continue;
            }
            text.line(format!("{}={} requires:", row.feature, row.level));
            for (name, level) in &row.needs {
                text.line(format!("    {name}={level}"));
            }
        }
    }
}

fn feature_dependency_rows(levels: &[(String, i16)]) -> Result<Vec<FeatureDependencyRow>, Failure> {
    let lookup = |(name, level): &(String, i16)| {
        let needs = if name == METADATA_VERSION {
            MetadataVersion::from_level(*level).map(|_| Vec::new())
        } else {
            let feature = Feature::from_name(name);
            let feature = feature.ok_or_else(|| unknown_feature_failure(name))?;
            let found = feature.levels().iter().find(|known| known.level == *level);
            found.map(|found| found.needs.to_vec())
        };
        let missing = || Failure::new(Exit::NotFound, format!("{name} has no level {level}"));
        Ok(FeatureDependencyRow {
            feature: name.clone(),
            level: *level,
            needs: needs.ok_or_else(missing)?,
        })
    };
    levels.iter().map(lookup).collect()
}

fn unknown_feature_failure(name: &str) -> Failure {
    let names: Vec<&str> = Feature::ALL.iter().map(|feature| feature.name()).collect();
    let failure = Failure::new(Exit::NotFound, format!("unknown feature {name:?}"))
        .with_hint(format!("Features: {METADATA_VERSION}, {}.", names.join(", ")));
    ottla_admin::suggest::with_suggestion(name, names.into_iter(), failure)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn to_text(value: &impl Render) -> String {
        let mut text = Text::default();
        value.text(&mut text);
        text.into_string()
    }

    #[test]
    fn version_mapping_matches_kafka_storage() {
        assert_eq!(
            to_text(&version_mapping(Some("4.3-IV0")).unwrap()),
            "\
metadata.version=30 (4.3-IV0)
kraft.version=1
transaction.version=2
group.version=1
eligible.leader.replicas.version=1
share.version=1
streams.version=1
"
        );
        let failure = version_mapping(Some("1.0")).err().unwrap();
        assert!(failure.hint.unwrap().contains("4.3"), "{}", failure.message);
    }

    #[test]
    fn feature_dependencies_match_kafka_storage() {
        let lookup = |name: &str, level| feature_dependency_rows(&[(name.to_owned(), level)]);
        assert_eq!(
            to_text(&lookup("eligible.leader.replicas.version", 1).unwrap()),
            "eligible.leader.replicas.version=1 requires:\n    metadata.version=23\n"
        );
        assert_eq!(
            to_text(&lookup("group.version", 1).unwrap()),
            "group.version=1 has no dependencies.\n"
        );
        assert!(lookup("group.version", 9).is_err());
        let misspelt = lookup("group.versoin", 1).err().unwrap();
        assert!(misspelt.hint.unwrap().starts_with("Did you mean group.version?"));
    }
}
