//! A controller's node ID, directory ID and listeners, read from its `server.properties` and `meta.properties`.
//!
//! The error messages match Kafka's, since `kafka-metadata-quorum` prints them.

use std::path::Path;

use ottla_client::HostPort;
use ottla_types::{NodeId, Uuid};

/// The identity and endpoints of a local controller.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ControllerFile {
    /// `node.id`.
    pub id: NodeId,
    /// ID of its metadata log directory.
    pub directory: Uuid,
    /// Addresses of its controller listeners, in the order of `controller.listener.names`.
    pub endpoints: Vec<(String, HostPort)>,
}

const INVALID_FILE_HINT: &str = "Is this a valid controller configuration file?";

impl ControllerFile {
    /// Reads a `server.properties`, and the `meta.properties` in its metadata log directory.
    pub fn read(path: &Path) -> Result<Self, String> {
        let text = crate::read_properties(path).map_err(|error| error.to_string())?;
        let entries = ottla_config::properties::parse(&text).map_err(|error| error.to_string())?;
        let last = |key: &str| entries.iter().rev().find(|entry| entry.key == key);
        Self::from_settings(&|key| last(key).map(|entry| entry.value.clone()))
    }

    /// Like [`Self::read`], but looks up each `server.properties` key with `setting` instead of reading the file.
    pub fn from_settings(setting: &dyn Fn(&str) -> Option<String>) -> Result<Self, String> {
        let id = node_id(setting)?;
        let directory = metadata_directory(setting)?;
        Ok(Self { id, directory: directory_id(&directory)?, endpoints: endpoints(setting)? })
    }
}

fn node_id(setting: &dyn Fn(&str) -> Option<String>) -> Result<NodeId, String> {
    let file = "in configuration file.";
    let text = setting("node.id")
        .ok_or_else(|| format!("node.id not found {file} {INVALID_FILE_HINT}"))?;
    let id: i32 = text.trim().parse().map_err(|_| format!("For input string: \"{text}\""))?;
    let id = NodeId::from_wire(id)
        .ok_or_else(|| format!("node.id was negative {file} {INVALID_FILE_HINT}"))?;
    if !setting("process.roles").unwrap_or_default().contains("controller") {
        return Err(format!(
            "process.roles did not contain 'controller' {file} {INVALID_FILE_HINT}"
        ));
    }
    Ok(id)
}

fn metadata_directory(setting: &dyn Fn(&str) -> Option<String>) -> Result<String, String> {
    if let Some(dir) = setting("metadata.log.dir") {
        return Ok(dir);
    }
    let all = setting("log.dirs");
    let first = all.as_deref().and_then(|all| all.trim().split(',').next().map(str::to_owned));
    first.ok_or_else(|| {
        format!("Neither metadata.log.dir nor log.dirs were found. {INVALID_FILE_HINT}")
    })
}

fn directory_id(directory: &str) -> Result<Uuid, String> {
    let unreadable = |_| format!("Unable to read meta.properties from {directory}");
    let bytes = std::fs::read(Path::new(directory).join("meta.properties"));
    let entries = ottla_config::properties::read(&bytes.map_err(unreadable)?);
    let entries = entries.map_err(|error| format!("{directory}: {error}"))?;
    let id = entries.iter().find(|entry| entry.key == "directory.id");
    let id = id.and_then(|entry| entry.value.parse().ok());
    id.ok_or_else(|| format!("No directory id found in {directory}"))
}

fn endpoints(setting: &dyn Fn(&str) -> Option<String>) -> Result<Vec<(String, HostPort)>, String> {
    let mut listeners = Vec::new();
    // Advertised listeners take precedence.
    for key in ["advertised.listeners", "listeners"] {
        let text = setting(key).unwrap_or_default();
        for entry in text.split(',').map(str::trim).filter(|entry| !entry.is_empty()) {
            let parse_error = || format!("Unable to parse {entry} to a broker endpoint");
            let (name, address) = entry.split_once("://").ok_or_else(parse_error)?;
            let (host, port) = address.rsplit_once(':').ok_or_else(parse_error)?;
            let port = port.parse().map_err(|_| parse_error())?;
            let host = host.trim_start_matches('[').trim_end_matches(']');
            let host = if host.is_empty() { "localhost" } else { host };
            listeners.push((name.to_uppercase(), HostPort::new(host, port)));
        }
    }

    let names = setting("controller.listener.names");
    let names = names
        .ok_or_else(|| format!("controller.listener.names was not found. {INVALID_FILE_HINT}"))?;
    let named = names.split(',').map(|name| {
        let name = name.trim().to_uppercase();
        let found = listeners.iter().find(|(listener_name, _)| *listener_name == name).cloned();
        found.ok_or_else(|| {
            format!("Cannot find information about controller listener name: {name}")
        })
    });
    named.collect()
}

#[cfg(test)]
mod tests {
    use ottla_testkit::TempDir;

    use super::*;

    #[test]
    fn reads_controller_id_and_endpoints() {
        let dir = TempDir::new("controller-file").unwrap();
        let data = dir.path().display();
        let base = format!("node.id=3\nprocess.roles=controller\nlog.dirs={data},/other\n");
        let check = |extra: &str, expected: Result<&str, &str>| {
            let path = dir.path().join("server.properties");
            std::fs::write(&path, format!("{base}{extra}")).unwrap();
            let read = ControllerFile::read(&path).map(|file| {
                let endpoints = file.endpoints.iter().map(|(name, at)| format!("{name}://{at}"));
                format!("{} {}", file.id, endpoints.collect::<Vec<_>>().join(","))
            });
            assert_eq!(read.as_deref().map_err(String::as_str), expected);
        };
        let unreadable = format!("Unable to read meta.properties from {data}");
        check("", Err(&unreadable));
        let meta = "version=1\ndirectory.id=b3R0bGEtdGVzdC1jbHVzdA\n";
        std::fs::write(dir.path().join("meta.properties"), meta).unwrap();
        let no_names = "controller.listener.names was not found. \
                        Is this a valid controller configuration file?";
        check("", Err(no_names));
        let names = "controller.listener.names=c,D\n";
        let missing = "Cannot find information about controller listener name: C";
        check(names, Err(missing));
        let listeners = "listeners=C://:9093,D://10.0.0.1:9094\n";
        check(&format!("{names}{listeners}"), Ok("3 C://localhost:9093,D://10.0.0.1:9094"));
        let advertised = "advertised.listeners=C://c.example:1\n";
        check(
            &format!("{names}{listeners}{advertised}"),
            Ok("3 C://c.example:1,D://10.0.0.1:9094"),
        );
    }
}
