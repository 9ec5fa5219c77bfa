//! Shared by `kafka-features` and `kafka-storage`: maps a release to its feature levels, and lists the dependencies of
//! a feature level.

use ottla_metadata::features::{Feature, METADATA_VERSION, MetadataVersion};

/// Resolves a release such as `4.0`, or a name such as `4.0-IV1`, to its metadata version; the error is Kafka's
/// message.
pub(crate) fn parse_release(text: &str) -> Result<MetadataVersion, String> {
    MetadataVersion::parse(text).ok_or_else(|| {
        let supported = Vec::from_iter(MetadataVersion::supported().map(MetadataVersion::name));
        format!(
            "Unknown metadata.version '{text}'. Supported metadata.version are: {}",
            supported.join(", ")
        )
    })
}

/// Parses `feature=level`; the error is Kafka's message.
pub(crate) fn parse_feature_level(text: &str) -> Result<(&str, i16), String> {
    let parse_error = |reason: &str| format!("Can't parse feature=level string {text}: {reason}");
    let (name, level) =
        text.split_once('=').ok_or_else(|| parse_error("equals sign not found."))?;
    let level = level.trim();
    let number = level.parse();
    let number =
        number.map_err(|_| parse_error(&format!("unable to parse {level} as a short.")))?;
    Ok((name.trim(), number))
}

/// The output of `version-mapping`.
pub(crate) fn version_mapping(release_version: Option<&str>) -> Result<String, String> {
    let text = release_version.unwrap_or_else(|| MetadataVersion::LATEST.name());
    let version = parse_release(text)?;
    let mut lines = vec![format!("{METADATA_VERSION}={} ({text})", version.level())];
    for feature in Feature::ALL {
        lines.push(format!("{}={}", feature.name(), feature.default_level(version)));
    }
    Ok(lines.join("\n"))
}

/// Which part of a `feature=level` argument of `feature-dependencies` is unknown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum UnknownDependency {
    Feature,
    /// There is no such metadata version.
    Version,
    /// The feature has no such level.
    Level,
}

/// The output of `feature-dependencies` for one level.
pub(crate) fn describe_dependencies(name: &str, level: i16) -> Result<String, UnknownDependency> {
    if name == METADATA_VERSION {
        let version = MetadataVersion::from_level(level).ok_or(UnknownDependency::Version)?;
        return Ok(format!("{name}={level} ({}) has no dependencies.", version.name()));
    }

    let feature = Feature::from_name(name).ok_or(UnknownDependency::Feature)?;
    let found = feature.levels().iter().find(|known| known.level == level);
    let found = found.ok_or(UnknownDependency::Level)?;
    if found.needs.is_empty() {
        return Ok(format!("{name}={level} has no dependencies."));
    }

    let mut lines = vec![format!("{name}={level} requires:")];
    for (needed, needed_level) in found.needs {
        let version = match MetadataVersion::from_level(*needed_level) {
            Some(version) if *needed == METADATA_VERSION => format!(" ({})", version.name()),
            _ => String::new(),
        };
        lines.push(format!("    {needed}={needed_level}{version}"));
    }
    Ok(lines.join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_resolve_to_metadata_versions() {
        for (text, level) in [("4.0", 25), ("4.0.1.2", 25), ("4.0-IV1", 23), ("4.4", 33)] {
            assert_eq!(parse_release(text).map(MetadataVersion::level), Ok(level));
        }
        for text in ["3.0", "4.5", ""] {
            assert!(parse_release(text).unwrap_err().ends_with(", 4.4-IV1, 4.4-IV2"));
        }
    }

    #[test]
    fn describes_feature_dependencies() {
        let needed = describe_dependencies("eligible.leader.replicas.version", 1).unwrap();
        assert!(needed.ends_with("requires:\n    metadata.version=23 (4.0-IV1)"), "{needed}");
        assert_eq!(describe_dependencies("group.version", 9), Err(UnknownDependency::Level));
        assert_eq!(describe_dependencies("metadata.version", 34), Err(UnknownDependency::Version));
        assert_eq!(describe_dependencies("none", 1), Err(UnknownDependency::Feature));
    }
}
