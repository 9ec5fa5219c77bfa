//! Compares our MBeans with those of a real Kafka (through the Jolokia agent) after the same workload, using the same
//! requests. docs/reference/mbeans.md lists every difference with its reason.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use ottla_conformance::{WellBehavedClient, ensure_java, http_request};
use ottla_testkit::{
    Node, NodeKind, NodeOptions, free_port, peer_path, report_skip, run_ottla_at, run_with_timeout,
};
use serde_json::{Value, json};

use crate::metrics::run_known_workload;

const TIMEOUT: Duration = Duration::from_secs(60);
const AGENT: &str = "java/libs/jolokia-agent-jvm-2.5.0-javaagent.jar";

struct JolokiaNode {
    node: Node,
    jolokia: String,
}

impl JolokiaNode {
    fn start(kind: NodeKind) -> Result<Self> {
        let port = free_port()?;
        let jolokia = format!("127.0.0.1:{port}");
        let mut options = NodeOptions::default();
        match kind {
            NodeKind::Ottla => options = options.with_property("ottla.http.listener", &jolokia),
            NodeKind::Kafka => {
                let agent = peer_path(AGENT);
                ensure!(agent.is_file(), "{} does not exist", agent.display());
                let agent = format!("-javaagent:{}=port={port},host=127.0.0.1", agent.display());
                options.jvm.push(agent);
            }
        }
        Ok(Self { node: Node::start(kind, options)?, jolokia })
    }

    fn call(&self, request: &Value) -> Result<Value> {
        let response = http_request(&self.jolokia, "POST", "/jolokia/", &request.to_string())?;
        serde_json::from_str(&response).with_context(|| response)
    }

    /// Returns all MBeans in Kafka's domains, with their attributes.
    fn beans(&self) -> Result<BTreeMap<String, Value>> {
        let response = self.call(&json!({"type": "read", "mbean": "kafka.*:*"}))?;
        serde_json::from_value(response["value"].clone()).with_context(|| response.to_string())
    }

    /// Runs the workload that every node gets, and returns the MBeans before and after it.
    fn run_workload(&self) -> Result<[BTreeMap<String, Value>; 2]> {
        // Quota MBeans exist only once quotas are configured.
        let mut quotas = vec!["quota", "alter", "--client-defaults"];
        quotas.extend(["--set", "producer_byte_rate=1e9", "--set", "consumer_byte_rate=1e9"]);
        quotas.extend(["--set", "request_percentage=1e4", "--set", "controller_mutation_rate=1e4"]);
        run_ottla_at(self.node.bootstrap(), &quotas, "")?;
        let mut well_behaved = WellBehavedClient::start(&self.node)?;
        let before = self.beans()?;
        run_known_workload(&mut well_behaved)?;
        let after = self.beans()?;
        let read = ["consume", "honest", "--group", "g", "--from-beginning", "--count", "3"];
        run_ottla_at(self.node.bootstrap(), &read, "")?;
        Ok([before, after])
    }
}

fn find_python() -> Option<PathBuf> {
    let python = peer_path("python/bin/python");
    if !python.is_file() {
        let test = "mbeans::mbean_names_and_counts_match_kafka";
        report_skip(test, "python", &format!("{} does not exist", python.display()));
        return None;
    }
    Some(python)
}

/// Returns the MBeans as read by the `jolokia` package from PyPI.
fn read_mbeans_with_python(python: &Path, node: &JolokiaNode) -> Result<Value> {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/clients/python/with_jolokia.py");
    let url = format!("http://{}/jolokia/", node.jolokia);
    let output = run_with_timeout(Command::new(python).args([script, &url]), "", TIMEOUT)?;
    serde_json::from_str(&output.stdout).with_context(|| format!("{output:?}"))
}

/// Returns an MBean's family, which is its name without tag values: `kafka.log:type=Log,name=Size,partition,topic`.
fn mbean_family(bean: &str) -> String {
    let (domain, mut rest) = bean.split_once(':').unwrap_or((bean, ""));
    let mut properties = BTreeMap::new();
    while let Some((key, value)) = rest.split_once('=') {
        // A quoted value may contain commas.
        let end = match value.strip_prefix('"').and_then(|quoted| quoted.find('"')) {
            Some(end) => end + 2,
            None => value.find(',').unwrap_or(value.len()),
        };
        properties.insert(key, &value[..end]);
        rest = value[end..].trim_start_matches(',');
    }
    let mut family = format!("{domain}:type={}", properties.remove("type").unwrap_or_default());
    if let Some(name) = properties.remove("name") {
        family += &format!(",name={name}");
    }
    properties.keys().for_each(|tag| family += &format!(",{tag}"));
    family
}

fn attributes_by_family(beans: &BTreeMap<String, Value>) -> BTreeMap<String, BTreeSet<String>> {
    let mut all: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    // Skip the DelayedFetch MBeans, which Kafka creates only after a delayed fetch has expired.
    for (bean, attributes) in beans.iter().filter(|(bean, _)| !bean.contains("DelayedFetch")) {
        let attributes = attributes.as_object().into_iter().flat_map(|map| map.keys().cloned());
        all.entry(mbean_family(bean)).or_default().extend(attributes);
    }
    all
}

/// A row of docs/reference/mbeans.md: patterns for MBeans and attributes that exist on only one side.
struct DocumentedDifference {
    family: String,
    attributes: Vec<String>,
}

impl DocumentedDifference {
    fn parse_all(page: &str, heading: &str) -> Result<Vec<Self>> {
        let (_, table) = page.split_once(heading).context("no such table")?;
        let rows = table.lines().skip(3).take_while(|line| line.starts_with('|'));
        let row = |line: &str| {
            let cells: Vec<_> = line.split('|').map(str::trim).collect();
            let code_spans =
                |cell: &str| cell.split('`').skip(1).step_by(2).map(String::from).collect();
            let mut families: Vec<String> =
                code_spans(cells.get(1).context("the row has no MBean column")?);
            let family = families.pop().context("the row names no MBean")?;
            Ok(Self { family, attributes: code_spans(cells.get(2).context("attributes")?) })
        };
        rows.map(row).collect()
    }

    /// Returns whether the row lists this attribute of the MBean or, if `attribute` is `None`, the whole MBean.
    fn covers(&self, family: &str, attribute: Option<&str>) -> bool {
        let matches_pattern =
            |text: &str, pattern: &str| match pattern.trim_start_matches('*').strip_suffix('*') {
                Some(part) if pattern.starts_with('*') => text.contains(part),
                Some(start) => text.starts_with(start),
                None => text == pattern,
            };
        let is_listed =
            |name: &str| self.attributes.iter().any(|pattern| matches_pattern(name, pattern));
        matches_pattern(family, &self.family)
            && attribute.map_or(self.attributes.is_empty(), |name| {
                self.attributes.is_empty() || is_listed(name)
            })
    }
}

/// Returns the mismatches with docs/reference/mbeans.md: undocumented MBeans and attributes that `left` has and `right` lacks,
/// followed by the `rows` that match no actual difference.
fn undocumented_differences(
    left: &BTreeMap<String, BTreeSet<String>>,
    right: &BTreeMap<String, BTreeSet<String>>,
    rows: &[DocumentedDifference],
) -> Vec<String> {
    let mut used = BTreeSet::new();
    let mut problems = Vec::new();
    for (family, attributes) in left {
        let missing: Vec<Option<&str>> = match right.get(family) {
            Some(present) => {
                attributes.difference(present).map(|name| Some(name.as_str())).collect()
            }
            None => vec![None],
        };
        for attribute in missing {
            match rows.iter().position(|row| row.covers(family, attribute)) {
                Some(row) => drop(used.insert(row)),
                None => problems.push(format!("{family} {}", attribute.unwrap_or_default())),
            }
        }
    }
    let unused = rows.iter().enumerate().filter(|(at, _)| !used.contains(at));
    problems
        .extend(unused.map(|(_, row)| format!("documented, but not a difference: {}", row.family)));
    problems
}

/// Attributes that the workload must increase by the same amount in Kafka and in Ottla.
const COUNTERS: [(&str, &str); 9] = [
    ("kafka.server:type=BrokerTopicMetrics,name=MessagesInPerSec,topic=honest", "Count"),
    ("kafka.server:type=BrokerTopicMetrics,name=MessagesInPerSec", "Count"),
    ("kafka.server:type=BrokerTopicMetrics,name=BytesInPerSec,topic=honest", "Count"),
    ("kafka.server:type=BrokerTopicMetrics,name=TotalProduceRequestsPerSec", "Count"),
    ("kafka.network:type=RequestMetrics,name=RequestsPerSec,request=Produce,version=8", "Count"),
    ("kafka.network:type=RequestMetrics,name=RequestsPerSec,request=Heartbeat,version=3", "Count"),
    ("kafka.network:type=RequestMetrics,name=TotalTimeMs,request=Produce", "Count"),
    ("kafka.log:type=Log,name=LogEndOffset,partition=0,topic=honest", "Value"),
    ("kafka.log:type=Log,name=Size,partition=0,topic=honest", "Value"),
];

/// Returns an attribute's value. The order of key properties in the name is ignored, because it differs between agents.
fn attribute_value(beans: &BTreeMap<String, Value>, bean: &str, attribute: &str) -> Option<f64> {
    let sorted = |name: &str| {
        let mut parts: Vec<_> = name.split([':', ',']).map(String::from).collect();
        parts.sort_unstable();
        parts
    };
    let found = beans.iter().find(|(name, _)| sorted(name) == sorted(bean));
    found.and_then(|(_, attributes)| attributes[attribute].as_f64())
}

#[test]
fn mbean_names_and_counts_match_kafka() -> Result<()> {
    ensure_java!();
    if NodeKind::under_test() == NodeKind::Kafka {
        // Skip the test, which would compare Kafka with itself.
        return Ok(());
    }
    let (kafka, ottla) =
        (JolokiaNode::start(NodeKind::Kafka)?, JolokiaNode::start(NodeKind::Ottla)?);
    let [from_kafka, from_ottla] = [kafka.run_workload()?, ottla.run_workload()?];
    let increase = |[before, after]: &[BTreeMap<String, Value>; 2], bean, attribute| {
        let before = attribute_value(before, bean, attribute).unwrap_or_default();
        attribute_value(after, bean, attribute).map(|after| after - before)
    };
    for (bean, attribute) in COUNTERS {
        let [kafka, ottla] =
            [&from_kafka, &from_ottla].map(|beans| increase(beans, bean, attribute));
        ensure!(
            kafka.is_some() && kafka == ottla,
            "{bean} increased by {kafka:?} in Kafka and {ottla:?} in Ottla"
        );
    }
    if let Some(python) = find_python() {
        let [from_kafka, from_ottla] =
            [&kafka, &ottla].map(|node| read_mbeans_with_python(&python, node));
        let (from_kafka, from_ottla) = (from_kafka?, from_ottla?);
        ensure!(
            from_kafka == from_ottla,
            "the script read {from_kafka} from Kafka\nand {from_ottla} from Ottla"
        );
    }
    let page = std::fs::read_to_string(concat!(
        env!("CARGO_MANIFEST_DIR"),
        "/../../docs/reference/mbeans.md"
    ))?;
    let (from_kafka, from_ottla) =
        (attributes_by_family(&kafka.beans()?), attributes_by_family(&ottla.beans()?));
    let absent = undocumented_differences(
        &from_kafka,
        &from_ottla,
        &DocumentedDifference::parse_all(&page, "## Missing MBeans\n")?,
    );
    let added = undocumented_differences(
        &from_ottla,
        &from_kafka,
        &DocumentedDifference::parse_all(&page, "## Additional MBeans\n")?,
    );
    ensure!(
        absent.is_empty() && added.is_empty(),
        "only in Kafka: {absent:#?}\nonly in Ottla: {added:#?}"
    );
    Ok(())
}

#[test]
fn family_omits_tag_values() {
    let check = |bean, expected: &str| assert_eq!(mbean_family(bean), expected);
    check(
        "kafka.log:name=Size,partition=0,topic=a,type=Log",
        "kafka.log:type=Log,name=Size,partition,topic",
    );
    check("k:logDirectory=\"/a,b\",type=L", "k:type=L,logDirectory");
}
