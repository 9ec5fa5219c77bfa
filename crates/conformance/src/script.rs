//! Runs a script of requests against a broker, and compares the responses of two brokers field by field.
//!
//! Each line is one request: `Metadata 0-13 {"topics": [{"name": "t"}]}`, with `*` for all versions and a leading `@`
//! to send it to the controller listener. Indented lines below it are directives: `keep NAME = PATH` (stores a response
//! value, which later requests can use as `{NAME}`), `until PATH = VALUE` (repeats the request until the response has
//! this value) and `differs REASON` (the responses are expected to differ). `{v}` is the version, `"batch:..."` is a
//! record batch in the syntax of the `batch` module, and `"latin1:..."` is a string encoded as ISO 8859-1.

mod batch;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use ottla_protocol::ApiKey;
use ottla_schema::Message;
use ottla_testkit::{Node, wait_for};
use serde_json::Value as Json;

use crate::json_codec;
use crate::raw::RawClient;

pub use batch::with_compressed_records;

/// How long `until` keeps repeating a request.
const UNTIL_TIMEOUT: Duration = Duration::from_secs(30);

/// One request of a script, with its directives.
#[derive(Debug)]
pub struct Step {
    /// The 1-based line number in the script.
    pub line: usize,
    /// The API.
    pub api: ApiKey,
    /// Versions in which the request is sent.
    pub versions: RangeInclusive<i16>,
    /// Whether the request is sent to the controller listener.
    pub at_controller: bool,
    text: String,
    keep: Vec<(String, String)>,
    until: Option<(String, Json)>,
    /// Why the responses of the two brokers are expected to differ.
    pub differs: Option<String>,
}

/// Parses a script.
pub fn parse(text: &str) -> Result<Vec<Step>> {
    let mut steps: Vec<Step> = Vec::new();
    for (at, line) in text.lines().enumerate() {
        let context = || format!("line {}: {line}", at + 1);
        if line.trim().is_empty() || line.starts_with('#') {
            continue;
        }
        let Some(rest) = line.strip_prefix("  ") else {
            steps.push(parse_request(at + 1, line).with_context(context)?);
            continue;
        };
        let step = steps.last_mut().with_context(context)?;
        let (directive, rest) = rest.trim().split_once(' ').with_context(context)?;
        if directive == "differs" {
            step.differs = Some(rest.to_string());
            continue;
        }
        let (left, right) = rest.split_once(" = ").with_context(context)?;
        match directive {
            "keep" => step.keep.push((left.to_string(), right.to_string())),
            "until" => {
                step.until =
                    Some((left.to_string(), serde_json::from_str(right).with_context(context)?))
            }
            _ => bail!("{}", context()),
        }
    }
    Ok(steps)
}

fn parse_request(line: usize, text: &str) -> Result<Step> {
    let (text, at_controller) = text.strip_prefix('@').map_or((text, false), |text| (text, true));
    let mut parts = text.splitn(3, ' ');
    let name = parts.next().context("no API")?;
    let versions = parts.next().context("no versions")?;
    let api =
        ApiKey::all().find(|a| a.name() == name).with_context(|| format!("unknown API {name}"))?;
    let supported = api.versions();
    let versions = match versions.split_once('-') {
        _ if versions == "*" => supported,
        Some((low, "")) => low.parse()?..=*supported.end(),
        Some((low, high)) => low.parse()?..=high.parse()?,
        None => versions.parse()?..=versions.parse()?,
    };
    let text = parts.next().unwrap_or("{}").to_string();
    Ok(Step {
        line,
        api,
        versions,
        at_controller,
        text,
        keep: Vec::new(),
        until: None,
        differs: None,
    })
}

/// A listener address and the credentials to use there.
#[derive(Clone, Debug)]
pub struct Endpoint {
    /// Address of a listener.
    pub address: String,
    /// The user name and password, if the listener requires authentication.
    pub credentials: Option<(String, String)>,
}

impl Endpoint {
    /// Creates an endpoint without authentication.
    pub fn unauthenticated(address: &str) -> Self {
        Self { address: address.to_owned(), credentials: None }
    }

    fn connect(&self) -> Result<RawClient> {
        let mut client = RawClient::connect(&self.address)?;
        if let Some((user, password)) = &self.credentials {
            client.authenticate(user, password)?;
        }
        Ok(client)
    }
}

#[derive(Debug)]
struct Connection {
    endpoint: Endpoint,
    client: RawClient,
}

impl Connection {
    fn new(endpoint: Endpoint) -> Result<Self> {
        Ok(Self { client: endpoint.connect()?, endpoint })
    }
}

/// Runs script steps against one node.
#[derive(Debug)]
pub struct ScriptRunner {
    broker: Connection,
    controller: Connection,
    variables: BTreeMap<String, String>,
    /// Node-specific values, and the placeholders that replace them in responses.
    placeholders: Vec<(String, &'static str)>,
    messages: Vec<Message>,
}

impl ScriptRunner {
    /// Connects to the node's broker and controller listeners without authentication.
    pub fn connect(node: &Node) -> Result<Self> {
        let endpoints =
            [node.bootstrap(), node.controller_address()].map(Endpoint::unauthenticated);
        Self::connect_to_endpoints(node, endpoints)
    }

    /// Connects to one endpoint for broker requests and another for controller requests.
    pub fn connect_to_endpoints(node: &Node, [broker, controller]: [Endpoint; 2]) -> Result<Self> {
        let port = |address: &str| address.rsplit(':').next().unwrap_or_default().to_string();
        let placeholders = vec![
            (node.dir().display().to_string(), "<folder>"),
            (port(node.bootstrap()), "<port>"),
            (port(node.controller_address()), "<controller port>"),
        ];
        Ok(Self {
            broker: Connection::new(broker)?,
            controller: Connection::new(controller)?,
            variables: BTreeMap::new(),
            placeholders,
            messages: ottla_schema::parse(json_codec::SCHEMA_TABLE)?,
        })
    }

    /// Reconnects the broker connection (or the controller's, if `at_controller`) with another address or user.
    pub fn switch_client(&mut self, endpoint: Endpoint, at_controller: bool) -> Result<()> {
        let connection = if at_controller { &mut self.controller } else { &mut self.broker };
        *connection = Connection::new(endpoint)?;
        Ok(())
    }

    /// Executes the lowest version of each step of a script, and returns the last response.
    pub fn run(&mut self, script: &str) -> Result<Json> {
        let mut last = Json::Null;
        for step in parse(script)? {
            last = self.execute(&step, *step.versions.start()).with_context(|| step.api)?;
        }
        Ok(last)
    }

    /// Executes one version of a step, repeats it until its `until` condition holds, and stores its `keep` values.
    pub fn execute(&mut self, step: &Step, version: i16) -> Result<Json> {
        let response = match &step.until {
            None => self.send(step, version)?,
            Some((path, expected)) => {
                let mut last = Json::Null;
                let waited = wait_for("the expected response", UNTIL_TIMEOUT, || {
                    last = self.send(step, version).unwrap_or_else(|e| format!("{e:#}").into());
                    (value_at(&last, path) == Some(expected)).then_some(())
                });
                waited.with_context(|| format!("line {} version {version}: {last}", step.line))?;
                last
            }
        };
        for (name, path) in &step.keep {
            let value = value_at(&response, path)
                .with_context(|| format!("line {}: no {path} in {response}", step.line))?;
            let text = value.as_str().map_or_else(|| value.to_string(), String::from);
            self.variables.insert(name.clone(), text);
        }
        Ok(self.normalize(response))
    }

    fn send(&mut self, step: &Step, version: i16) -> Result<Json> {
        let mut text = step.text.replace("{v}", &version.to_string());
        for (name, value) in &self.variables {
            text = text.replace(&format!("{{{name}}}"), value);
        }
        let mut json: Json =
            serde_json::from_str(&text).with_context(|| format!("line {}: {text}", step.line))?;
        batch::expand_specs(&mut json)?;
        let name = step.api.name();
        let body =
            json_codec::encode(find_message(&self.messages, name, "Request")?, version, &json)
                .with_context(|| format!("line {}", step.line))?;
        let connection = if step.at_controller { &mut self.controller } else { &mut self.broker };
        match connection.client.exchange(step.api, version, &body) {
            Ok(response) => json_codec::decode(
                find_message(&self.messages, name, "Response")?,
                version,
                response,
            ),
            Err(_) => {
                connection.client = connection.endpoint.connect()?;
                Ok("the connection was closed".into())
            }
        }
    }

    /// Replaces ports, the node's directory and `keep` values with placeholders, to make responses comparable.
    fn normalize(&self, json: Json) -> Json {
        match json {
            Json::Array(items) => items.into_iter().map(|i| self.normalize(i)).collect(),
            // Leave hex-encoded records unchanged: they may contain the digits of a port by chance.
            Json::Object(fields) => {
                fields
                    .into_iter()
                    .map(|(k, v)| {
                        if k == "records" && v.is_string() {
                            (k, v)
                        } else {
                            (k, self.normalize(v))
                        }
                    })
                    .collect()
            }
            Json::Number(number) => {
                let name = self.placeholders.iter().find(|(value, _)| number.to_string() == *value);
                name.map_or(Json::Number(number), |(_, name)| (*name).into())
            }
            Json::String(text) => {
                let placeholders = self.placeholders.iter();
                let mut text = placeholders
                    .fold(text, |text, (value, name)| text.replace(value.as_str(), name));
                // Replace only long values such as ids. A short value could also occur by chance in unrelated text.
                for (name, value) in self.variables.iter().filter(|(_, v)| v.len() >= 16) {
                    text = text.replace(value.as_str(), &format!("<{name}>"));
                }
                text.into()
            }
            other => other,
        }
    }
}

fn find_message<'a>(messages: &'a [Message], api: &str, kind: &str) -> Result<&'a Message> {
    let name = format!("{api}{kind}");
    messages.iter().find(|m| m.name == name).with_context(|| format!("unknown message {name}"))
}

/// Returns the value at a path such as `topics[0].partitions[1].errorCode`.
fn value_at<'a>(json: &'a Json, path: &str) -> Option<&'a Json> {
    let mut current = json;
    for part in path.split('.') {
        let (name, indexes) = part.split_once('[').unwrap_or((part, ""));
        current = current.get(name)?;
        for index in indexes.split(['[', ']']).filter(|i| !i.is_empty()) {
            current = current.get(index.parse::<usize>().ok()?)?;
        }
    }
    Some(current)
}

/// Returns the paths at which two responses differ, with both values.
pub fn differences(left: &Json, right: &Json) -> Vec<(String, String, String)> {
    // If only one broker closed the connection, report a single difference instead of one per response field.
    if left.is_string() != right.is_string() {
        return vec![("answer".into(), left.to_string(), right.to_string())];
    }
    let left = flatten(left);
    let right = flatten(right);
    let paths: BTreeSet<&String> = left.keys().chain(right.keys()).collect();
    let value = |side: &BTreeMap<String, String>, path: &String| {
        side.get(path).cloned().unwrap_or_else(|| "absent".into())
    };
    let mut diffs: Vec<(String, String, String)> = Vec::new();
    for path in paths {
        if value(&left, path) == value(&right, path) {
            continue;
        }
        // If one response lacks an array element, report a single difference instead of one per field of the element.
        let element = missing_element(&left, path).or_else(|| missing_element(&right, path));
        let Some(element) = element else {
            diffs.push((path.clone(), value(&left, path), value(&right, path)));
            continue;
        };
        if diffs.last().is_none_or(|(last, _, _)| *last != element) {
            let describe = |side| match missing_element(side, path) {
                Some(_) => "absent".to_string(),
                None => summarize(side, &element),
            };
            diffs.push((element.clone(), describe(&left), describe(&right)));
        }
    }
    diffs
}

/// Finds the outermost array element in `path` that is missing from the response `side`, and returns its path, such as
/// `topics[a]`.
fn missing_element(side: &BTreeMap<String, String>, path: &str) -> Option<String> {
    let ends = path.match_indices("].").map(|(at, _)| at + 1);
    let mut elements = ends.map(|end| &path[..end]);
    let is_present = |element: &&str| {
        let from = side.range((*element).to_string()..).next();
        from.is_some_and(|(path, _)| path.starts_with(*element))
    };
    elements.find(|element| !is_present(element)).map(String::from)
}

/// Formats the fields of an element on one line.
fn summarize(side: &BTreeMap<String, String>, element: &str) -> String {
    let fields =
        side.range(element.to_string()..).take_while(|(path, _)| path.starts_with(element));
    let fields: Vec<String> =
        fields.map(|(path, value)| format!("{}={value}", &path[element.len()..])).collect();
    fields.join(" ")
}

fn flatten(json: &Json) -> BTreeMap<String, String> {
    let mut flat = BTreeMap::new();
    flatten_into(json, String::new(), &mut flat);
    flat
}

fn flatten_into(json: &Json, path: String, flat: &mut BTreeMap<String, String>) {
    match json {
        Json::Object(fields) => {
            for (name, value) in fields {
                let dot = if path.is_empty() { "" } else { "." };
                flatten_into(value, format!("{path}{dot}{name}"), flat);
            }
        }
        Json::Array(items) => {
            flat.insert(format!("{path}.len"), items.len().to_string());
            let key = identity_key(items);
            let mut items: Vec<&Json> = items.iter().collect();
            if key.is_none() {
                // Without an identifying field, sort the elements so that their order does not matter.
                items.sort_by_key(|i| {
                    (i.get("resourceName").map(ToString::to_string), i.to_string())
                });
            }
            for (at, item) in items.into_iter().enumerate() {
                let label = key
                    .and_then(|k| item.get(k))
                    .map_or_else(|| at.to_string(), |v| v.to_string().replace('"', ""));
                flatten_into(item, format!("{path}[{label}]"), flat);
            }
        }
        other => drop(flat.insert(path, other.to_string())),
    }
}

/// Returns a field whose value is unique to each array element, so that elements can be matched regardless of order.
fn identity_key(items: &[Json]) -> Option<&'static str> {
    const KEYS: [&str; 17] = [
        "apiKey",
        "name",
        "topicName",
        "topic",
        "partitionIndex",
        "partition",
        "index",
        "groupId",
        "memberId",
        "nodeId",
        "brokerId",
        "replicaId",
        "key",
        "feature",
        "entityType",
        "resourceName",
        "topicId",
    ];
    KEYS.into_iter().find(|key| {
        let values: BTreeSet<String> =
            items.iter().filter_map(|i| i.get(key)).map(ToString::to_string).collect();
        !items.is_empty() && values.len() == items.len()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn parses_api_versions_and_directives() {
        let steps = parse("# note\nMetadata 1-3 {\"topics\": []}\n  keep id = topics[0].topicId\n  until a.b = 0\n").unwrap();
        assert_eq!((steps[0].api, steps[0].versions.clone()), (ApiKey::Metadata, 1..=3));
        assert_eq!(steps[0].keep, [("id".to_string(), "topics[0].topicId".to_string())]);
        assert_eq!(steps[0].until, Some(("a.b".to_string(), json!(0))));
    }

    #[test]
    fn order_of_named_elements_does_not_matter() {
        let left =
            json!({"topics": [{"name": "a", "errorCode": 0}, {"name": "b", "errorCode": 3}]});
        let right =
            json!({"topics": [{"name": "b", "errorCode": 3}, {"name": "a", "errorCode": 7}]});
        let expected = vec![("topics[a].errorCode".to_string(), "0".to_string(), "7".to_string())];
        assert_eq!(differences(&left, &right), expected);
        assert_eq!(value_at(&left, "topics[1].name"), Some(&json!("b")));
    }

    #[test]
    fn missing_element_is_one_difference() {
        let left = json!({"topics": [{"name": "a", "errorCode": 0}]});
        let right = json!({"topics": []});
        let expected = [
            ("topics.len".to_string(), "1".to_string(), "0".to_string()),
            ("topics[a]".to_string(), ".errorCode=0 .name=\"a\"".to_string(), "absent".to_string()),
        ];
        assert_eq!(differences(&left, &right), expected);
    }
}
