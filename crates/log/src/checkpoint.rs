//! Kafka's small text files: checkpoints, `meta.properties`, and the clean-shutdown file.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use ottla_types::{
    BrokerEpoch, DirectoryId, NodeId, Offset, PartitionIndex, TopicId, TopicName, TopicPartition,
    Uuid,
};

/// Returns the entry lines of a checkpoint file, which consists of a version (must be 0), a count, and that many lines.
///
/// Kafka creates a checkpoint empty and writes it later, so an empty file has no entries.
pub(crate) fn parse_entry_lines(text: &str) -> Result<Vec<&str>, String> {
    if text.is_empty() {
        return Ok(Vec::new());
    }

    let mut lines = text.lines();
    match lines.next() {
        Some("0") => {}
        other => return Err(format!("unsupported version {other:?}, expected 0")),
    }

    let count: usize = lines
        .next()
        .and_then(|count| count.parse().ok())
        .ok_or_else(|| "missing or invalid entry count".to_owned())?;

    let entries: Vec<&str> = lines.filter(|line| !line.is_empty()).collect();
    if entries.len() == count {
        Ok(entries)
    } else {
        Err(format!("found {} entries, but the header says {count}", entries.len()))
    }
}

/// Offsets by partition, as stored in a log directory's checkpoint files.
pub type Offsets = BTreeMap<TopicPartition, Offset>;

pub(crate) fn parse_offsets(text: &str) -> Result<Offsets, String> {
    let mut entries: Vec<(TopicPartition, Offset)> = Vec::new();
    for line in parse_entry_lines(text)? {
        let entry = parse_offset_entry(line, entries.last().map(|(previous, _)| &previous.topic));
        entries.push(entry.ok_or_else(|| format!("malformed line {line:?}"))?);
    }
    // Collecting fills the map's nodes, whereas inserting in order leaves them half empty.
    Ok(entries.into_iter().collect())
}

/// Shares the name of the previous entry's topic if it is the same.
fn parse_offset_entry(
    line: &str,
    previous: Option<&TopicName>,
) -> Option<(TopicPartition, Offset)> {
    let mut fields = line.split_ascii_whitespace();
    let [Some(topic), Some(partition), Some(offset), None] = std::array::from_fn(|_| fields.next())
    else {
        return None;
    };
    let shared = previous.filter(|name| name.as_str() == topic).cloned();
    let topic = shared.or_else(|| TopicName::parse(topic).ok())?;
    let partition = PartitionIndex::from_wire(partition.parse().ok()?)?;
    Some((TopicPartition::new(topic, partition), Offset::from_wire(offset.parse().ok()?)?))
}

pub(crate) fn render_offsets(offsets: &Offsets) -> String {
    let mut text = format!("0\n{}\n", offsets.len());
    for (partition, offset) in offsets {
        let _ = writeln!(text, "{} {} {offset}", partition.topic, partition.partition);
    }
    text
}

/// Parses `partition.metadata`, which contains the topic id of a partition directory.
pub(crate) fn parse_topic_id(text: &str) -> Result<TopicId, String> {
    let mut lines = text.lines();
    if lines.next() != Some("version: 0") {
        return Err("the first line is not `version: 0`".to_owned());
    }

    let id = lines.next().and_then(|line| line.strip_prefix("topic_id: "));
    let id = id.ok_or_else(|| "missing topic_id".to_owned())?;
    id.parse().map(TopicId).map_err(|_| format!("malformed topic_id {id:?}"))
}

pub(crate) fn render_topic_id(id: TopicId) -> String {
    format!("version: 0\ntopic_id: {id}")
}

/// Whether a crash left only a prefix of `partition.metadata`. Such a file is treated as missing: the first flush syncs
/// it, so a partial file means that the log never had durable records.
pub(crate) fn is_partial_metadata(text: &[u8]) -> bool {
    let written = text.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1);
    let complete = render_topic_id(TopicId::default());
    // Do not compare the topic id itself: it may belong to an earlier topic with the same name.
    let fixed = complete.len() - TopicId::default().to_string().len();
    written < complete.len()
        && text.iter().zip(complete.bytes()).take(written.min(fixed)).all(|(a, b)| *a == b)
}

/// The contents of the clean-shutdown marker, `.kafka_cleanshutdown`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CleanShutdown {
    /// The epoch that the broker was registered with.
    pub broker_epoch: Option<BrokerEpoch>,
}

impl CleanShutdown {
    pub(crate) fn render(self) -> String {
        let epoch = BrokerEpoch::option_to_wire(self.broker_epoch);
        format!("{{\"version\":0,\"brokerEpoch\":{epoch}}}")
    }

    // Older Kafka versions leave the file empty. It still marks a clean shutdown, but without a broker epoch.
    pub(crate) fn parse(text: &str) -> Self {
        let number = text.split_once("\"brokerEpoch\"").and_then(|(_, rest)| {
            let rest = rest.trim_start().strip_prefix(':')?.trim_start();
            let end = rest.find(|c: char| !(c.is_ascii_digit() || c == '-')).unwrap_or(rest.len());
            rest.get(..end)?.parse().ok()
        });
        Self { broker_epoch: number.and_then(BrokerEpoch::from_wire) }
    }
}

/// `meta.properties`: the cluster and node that a log directory belongs to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MetaProperties {
    /// The cluster id.
    pub cluster_id: String,
    /// The node id.
    pub node_id: NodeId,
    /// The directory id; absent before Kafka 3.7.
    pub directory_id: Option<DirectoryId>,
    /// All other properties, unchanged. Includes `version=0` if the file was written in ZooKeeper mode.
    pub other: BTreeMap<String, String>,
}

impl MetaProperties {
    /// Parses the file.
    ///
    /// # Errors
    /// Returns the reason why the file is malformed.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut properties = BTreeMap::new();
        // An editor may have added a byte-order mark or changed the line ends.
        for line in text.trim_start_matches('\u{feff}').split(['\n', '\r']).map(str::trim_start) {
            if line.is_empty() || line.starts_with(['#', '!']) {
                continue;
            }
            let (key, value) = line.split_once(['=', ':']).ok_or("line without '='")?;
            // Remove the backslashes with which Java escapes separators such as `=` and `:`.
            properties.insert(key.trim().to_owned(), value.trim().replace('\\', ""));
        }

        let mut take = |key: &str| properties.remove(key);
        let version = take("version").unwrap_or_else(|| ZOOKEEPER_VERSION.to_owned());
        let (is_zookeeper, id_key) = match version.as_str() {
            "1" => (false, "node.id"),
            // Migrating a broker to KRaft leaves the file at version 0.
            ZOOKEEPER_VERSION => (true, "broker.id"),
            newer => {
                return Err(format!(
                    "unsupported version {newer}: a newer release wrote the file, and this release reads up to \
                     version 1"
                ));
            }
        };

        // The first releases of Kafka had no cluster id.
        let cluster_id = take("cluster.id").or_else(|| is_zookeeper.then(String::new));
        let cluster_id = cluster_id.ok_or("missing cluster.id")?;

        let node_id = take(id_key).ok_or_else(|| format!("missing {id_key}"))?;
        let node_id = node_id.parse().ok().and_then(NodeId::from_wire);
        let node_id = node_id.ok_or_else(|| format!("invalid {id_key}"))?;

        let directory_id = take("directory.id").map(|id| id.parse::<Uuid>()).transpose();
        let directory_id = directory_id.map_err(|_| "invalid directory.id")?.map(DirectoryId);

        // `is_from_zookeeper` looks for this key.
        if is_zookeeper {
            properties.insert("version".to_owned(), version);
        }
        Ok(Self { cluster_id, node_id, directory_id, other: properties })
    }

    /// Whether a broker wrote the file in ZooKeeper mode. The broker may have been migrated to KRaft since, because
    /// that migration leaves the file unchanged. Ottla writes the KRaft version.
    pub fn is_from_zookeeper(&self) -> bool {
        self.other.contains_key("version")
    }

    pub(crate) fn render(&self) -> String {
        let mut text = String::from("#\n");
        let _ = writeln!(text, "cluster.id={}", self.cluster_id);
        if let Some(id) = self.directory_id {
            let _ = writeln!(text, "directory.id={id}");
        }
        let _ = writeln!(text, "node.id={}", self.node_id);
        for (key, value) in self.other.iter().filter(|(key, _)| *key != "version") {
            let _ = writeln!(text, "{key}={value}");
        }
        text.push_str("version=1\n");
        text
    }
}

/// Version of `meta.properties` in ZooKeeper mode.
const ZOOKEEPER_VERSION: &str = "0";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn meta_properties_may_be_saved_by_any_editor() {
        let clean = "#\nversion=1\ncluster.id=a\nnode.id=3\n";
        for saved in [format!("\u{feff}{}", clean.replace('\n', "\r\n")), clean.replace('\n', "\r")]
        {
            assert_eq!(
                MetaProperties::parse(&saved).unwrap(),
                MetaProperties::parse(clean).unwrap()
            );
        }
    }

    #[test]
    fn offset_checkpoint_round_trips() {
        let text = "0\n2\n__consumer_offsets 3 7\na.b-c 0 12\n";
        assert_eq!(render_offsets(&parse_offsets(text).unwrap()), text);
        assert!(parse_offsets("").unwrap().is_empty());
        for bad in ["0\n", "2\n0\n", "0\n1\n", "0\n1\nt 0\n", "0\n1\nt 0 -1\n", "0\n1\nt x 1\n"] {
            assert!(parse_offsets(bad).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn meta_properties_and_topic_id_round_trip() {
        let text = "#\n#Mon Jan 05 10:00:00 UTC 2026\nnode.id=3\ndirectory.id=\
                    8ZzOTAnSTcyI8vnUR8wpbg\nversion=1\ncluster.id=4L6g3nShT-eMCtK--X86sw\n";
        let meta = MetaProperties::parse(text).unwrap();
        assert_eq!(meta.node_id, NodeId(3));
        assert_eq!(meta.cluster_id, "4L6g3nShT-eMCtK--X86sw");
        assert_eq!(MetaProperties::parse(&meta.render()).unwrap(), meta);
        for bad in ["", "version=0\n", "version=1\ncluster.id=x\n", "version=1\nnode.id=1\n"] {
            assert!(MetaProperties::parse(bad).is_err(), "{bad:?}");
        }
        let newer = MetaProperties::parse("version=2\ncluster.id=x\nnode.id=1\n").unwrap_err();
        assert!(newer.contains("unsupported version 2") && newer.contains("newer"), "{newer}");
        let id = TopicId("8ZzOTAnSTcyI8vnUR8wpbg".parse().unwrap());
        assert_eq!(parse_topic_id(&render_topic_id(id)), Ok(id));
        assert!(parse_topic_id("version: 1\ntopic_id: x").is_err());
    }

    #[test]
    fn zookeeper_meta_properties_are_recognized() {
        let text = "#\nversion=0\nbroker.id=2\ncluster.id=em9va2VlcGVyLWJyb2tlcg\n";
        let meta = MetaProperties::parse(text).unwrap();
        assert_eq!((meta.node_id, &*meta.cluster_id), (NodeId(2), "em9va2VlcGVyLWJyb2tlcg"));
        assert!(meta.is_from_zookeeper() && meta.directory_id.is_none());
        // The first releases of Kafka wrote only this line.
        assert!(MetaProperties::parse("broker.id=2\n").unwrap().is_from_zookeeper());
        // A rewritten file has the KRaft version.
        let written = MetaProperties::parse(&meta.render()).unwrap();
        assert_eq!((written.is_from_zookeeper(), written.node_id), (false, NodeId(2)));
    }

    #[test]
    fn clean_shutdown_marker_stores_the_broker_epoch() {
        let clean = CleanShutdown { broker_epoch: Some(BrokerEpoch(12)) };
        assert_eq!(clean.render(), "{\"version\":0,\"brokerEpoch\":12}");
        assert_eq!(CleanShutdown::parse(&clean.render()), clean);
        for none in ["", "{\"version\":0,\"brokerEpoch\":-1}", "{\"brokerEpoch\":"] {
            assert_eq!(CleanShutdown::parse(none), CleanShutdown { broker_epoch: None });
        }
    }
}
