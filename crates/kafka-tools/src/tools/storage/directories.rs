//! Inspects log directories for `kafka-storage`: which are formatted, and what problems they have.
//!
//! Files are only read, without taking the directory lock, so this also works while a node is running.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs;
use std::io::ErrorKind;
use std::path::Path;

use ottla_config::BrokerConfig;
use ottla_types::Uuid;

use crate::early_exit::{EarlyExit, ToolResult};
use crate::java::{HASH_MAP_CAPACITY, sort_in_hash_map_order};
use crate::output::print_line;

/// The node's log and metadata directories, sorted.
pub(super) fn configured_directories(config: &BrokerConfig) -> Vec<String> {
    let mut all: BTreeSet<String> = config.dirs.log_dirs.iter().cloned().collect();
    all.insert(config.dirs.metadata_log_dir.clone());
    all.into_iter().collect()
}

/// The contents of a `meta.properties` file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct MetaProperties {
    version: i32,
    cluster_id: Option<String>,
    node_id: Option<i32>,
    directory_id: Option<String>,
}

impl MetaProperties {
    fn parse(text: &str) -> Result<Self, String> {
        let entries = ottla_config::properties::parse(text).map_err(|error| error.to_string())?;
        // If a key is repeated, its last value wins.
        let get = |key: &str| {
            entries.iter().rev().find(|entry| entry.key == key).map(|entry| entry.value.clone())
        };

        let version = get("version").unwrap_or_else(|| "0".to_owned());
        let version = match version.trim().parse() {
            Ok(version @ (0 | 1)) => version,
            Ok(other) => return Err(format!("Unknown meta.properties version number {other}")),
            Err(_) => return Err(format!("Invalid meta.properties version string '{version}'")),
        };

        let key = if version == 0 { "broker.id" } else { "node.id" };
        let node_id = get(key).map(|value| {
            let invalid = |_| format!("Unable to read {key} as a base-10 number.");
            value.trim().parse::<i32>().map_err(invalid)
        });
        let node_id = node_id.transpose()?;
        if version == 1 && node_id.is_none() {
            return Err(format!("Failed to find {key}"));
        }

        let cluster_id = get("cluster.id");
        let directory_id = get("directory.id");
        if let Some(id) = directory_id.as_ref().filter(|id| id.parse::<Uuid>().is_err()) {
            return Err(format!("Unable to read directory.id as a Uuid: {id}"));
        }
        if version == 1 && cluster_id.is_none() {
            return Err("cluster.id was not found.".to_owned());
        }

        Ok(Self { version, cluster_id, node_id, directory_id })
    }

    /// Reads a directory's `meta.properties`; `None` if the directory is not formatted.
    fn load(directory: &str) -> Result<Option<Self>, String> {
        match fs::read_to_string(meta_properties_path(directory)) {
            Ok(text) => Self::parse(&text).map(Some),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Formats the properties like a Java `TreeMap`.
    fn to_java_string(&self) -> String {
        let node = if self.version == 0 { "broker.id" } else { "node.id" };
        let mut parts = vec![("version", self.version.to_string())];
        parts.extend(self.cluster_id.clone().map(|id| ("cluster.id", id)));
        parts.extend(self.directory_id.clone().map(|id| ("directory.id", id)));
        parts.extend(self.node_id.map(|id| (node, id.to_string())));
        parts.sort();
        let parts: Vec<_> = parts.iter().map(|(key, value)| format!("{key}={value}")).collect();
        format!("{{{}}}", parts.join(", "))
    }
}

fn meta_properties_path(directory: &str) -> String {
    format!("{}/meta.properties", directory.trim_end_matches('/'))
}

/// Prints the output of `kafka-storage info`.
pub(super) fn print_info(directories: &[String]) -> ToolResult<()> {
    let mut found = Vec::new();
    let mut problems = Vec::new();
    let mut first: Option<MetaProperties> = None;
    for directory in directories {
        let path = Path::new(directory);
        if !path.is_dir() {
            let problem = if path.exists() { "is not a directory" } else { "does not exist" };
            problems.push(format!("{directory} {problem}"));
            continue;
        }

        found.push(directory.as_str());
        let meta = match MetaProperties::load(directory) {
            Ok(Some(meta)) => meta,
            Ok(None) => {
                problems.push(format!("{directory} is not formatted."));
                continue;
            }
            Err(reason) => {
                problems
                    .push(format!("Error loading {}: {reason}", meta_properties_path(directory)));
                continue;
            }
        };

        // The first formatted directory is the reference for the others.
        match &first {
            None => first = Some(meta),
            Some(first) if meta.cluster_id != first.cluster_id => {
                problems.push("Mismatched cluster IDs between storage directories.".to_owned());
            }
            Some(first) if meta.node_id != first.node_id => {
                problems.push("Mismatched node IDs between storage directories.".to_owned());
            }
            Some(_) => {}
        }
    }

    if first.as_ref().is_some_and(|meta| meta.version == 0) {
        problems.push(
            "The kafka configuration file appears to be for a cluster in KRaft mode, but the \
             directories are formatted for legacy mode."
                .to_owned(),
        );
    }

    print_section("Found log directory:", "Found log directories:", &found);
    if let Some(meta) = first {
        print_line(&format!("Found metadata: {}\n", meta.to_java_string()));
    }
    print_section("Found problem:", "Found problems:", &problems);

    if problems.is_empty() {
        return Ok(());
    }
    Err(EarlyExit::Exit { out: String::new(), err: String::new(), code: 1 })
}

fn print_section(singular_title: &str, plural_title: &str, lines: &[impl Display]) {
    match lines {
        [] => return,
        [_] => print_line(singular_title),
        _ => print_line(plural_title),
    }

    for line in lines {
        print_line(&format!("  {line}"));
    }
    print_line("");
}

#[derive(Clone, Debug)]
pub(super) struct FormattedDirectory {
    pub path: String,
    meta: MetaProperties,
}

/// The directories for `kafka-storage format`, by state. Each list is in Java `HashMap` order.
#[derive(Clone, Debug, Default)]
pub(super) struct DirectoryScan {
    pub formatted: Vec<FormattedDirectory>,
    /// Directories that are not formatted or do not exist.
    pub empty: Vec<String>,
    pub unreadable: Vec<String>,
}

impl DirectoryScan {
    pub(super) fn scan(directories: &[String]) -> Self {
        let mut found = Self::default();
        for path in directories.iter().cloned() {
            match MetaProperties::load(&path) {
                Ok(Some(meta)) => found.formatted.push(FormattedDirectory { path, meta }),
                Ok(None) => found.empty.push(path),
                Err(_) => found.unreadable.push(path),
            }
        }
        sort_in_hash_map_order(&mut found.formatted, HASH_MAP_CAPACITY, |it| &it.path);
        sort_in_hash_map_order(&mut found.empty, HASH_MAP_CAPACITY, |path| path);
        sort_in_hash_map_order(&mut found.unreadable, HASH_MAP_CAPACITY, |path| path);
        found
    }

    /// Checks that all formatted directories belong to this cluster and node.
    pub(super) fn verify(&self, cluster_id: &str, node_id: i32) -> Result<(), String> {
        for FormattedDirectory { path, meta } in &self.formatted {
            let file = meta_properties_path(path);
            if let Some(found) = meta.cluster_id.as_ref().filter(|found| *found != cluster_id) {
                return Err(format!(
                    "Invalid cluster.id in: {file}. Expected {cluster_id}, but read {found}"
                ));
            }
            if let Some(found) = meta.node_id.filter(|found| *found != node_id) {
                return Err(format!(
                    "Stored node id {found} doesn't match previous node id {node_id} in {file}. If \
                     you moved your data, make sure your configured node id matches. A new node \
                     needs a new directory in log.dirs."
                ));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn meta_properties_parse_as_in_kafka() {
        let check = |text: &str, expected: &str| {
            let found = MetaProperties::parse(text)
                .map_or_else(|error| error, |meta| meta.to_java_string());
            assert_eq!(found, expected, "{text:?}");
        };
        let directory = "ZLlRlUU4g7FGVMl2JyFeYg";
        check(
            &format!("version=1\nnode.id=1\ncluster.id=c\ndirectory.id={directory}\n"),
            &format!("{{cluster.id=c, directory.id={directory}, node.id=1, version=1}}"),
        );
        check("garbage", "{version=0}");
        check("broker.id=3", "{broker.id=3, version=0}");
        check("version=2", "Unknown meta.properties version number 2");
        check("version=x", "Invalid meta.properties version string 'x'");
        check("version=1\ncluster.id=c", "Failed to find node.id");
        check("version=1\nnode.id=x", "Unable to read node.id as a base-10 number.");
        check("version=1\nnode.id=1", "cluster.id was not found.");
    }
}
