//! Serves the registry through Jolokia's protocol, so that JMX tools can read metrics over HTTP.
//!
//! Telegraf, Metricbeat and hawtio read the MBeans of a Java process as JSON over HTTP; this module gives them Kafka's
//! MBeans. Responses match those of Jolokia 2.5 attached to Apache Kafka, for single and bulk `read`, `search`, `list`
//! and `version` requests. `write` and `exec` are not supported. The module does not handle HTTP itself: the caller
//! passes the path after `/jolokia/`, or the request body.

mod bean;
mod options;
mod request;

use std::time::Duration;

use serde_json::{Map, Value, json};

use crate::object_name::ObjectName;
use crate::registry::Registry;
use bean::{Bean, Beans};
use options::Options;
use request::{Action, Request};

/// The HTTP response to a Jolokia request.
#[derive(Debug, PartialEq, Eq)]
pub struct JolokiaReply {
    /// HTTP status: 400 for an invalid request, otherwise 200, even if the body reports an MBean error.
    pub status: u16,
    /// Value of the Content-Type header.
    pub content_type: &'static str,
    /// JSON, or a plain-text error message.
    pub body: String,
}

/// Handles Jolokia requests for a registry.
#[derive(Clone, Debug)]
pub struct Jolokia {
    /// The server version to report.
    pub product_version: String,
    /// Identifies this process to clients.
    pub agent_id: String,
}

/// The Jolokia version whose responses are reproduced.
const AGENT_VERSION: &str = "2.5.0";
const PROTOCOL_VERSION: &str = "8.2";
/// Maximum number of requests in one POST.
const MAX_BULK_REQUESTS: usize = 500;
/// Maximum total size of the responses to one POST, in bytes.
const MAX_RESPONSE_BYTES: usize = 64 << 20;

/// An error, reported as a Java exception.
struct JavaException {
    kind: &'static str,
    message: String,
    status: u16,
}

impl JavaException {
    fn instance_not_found(name: impl Into<String>) -> Self {
        let kind = "javax.management.InstanceNotFoundException";
        Self { kind, message: name.into(), status: 404 }
    }

    fn attribute_not_found(message: String) -> Self {
        Self { kind: "javax.management.AttributeNotFoundException", message, status: 404 }
    }

    fn fields(&self) -> Map<String, Value> {
        let mut fields = Map::new();
        fields.insert("error_type".into(), self.kind.into());
        fields.insert(".error".into(), true.into());
        if self.kind.starts_with("javax.management.") {
            fields.insert("error_type_jmx".into(), self.kind.into());
        }
        fields.insert("error".into(), self.message.clone().into());
        fields
    }
}

impl Jolokia {
    /// Handles a GET. `path` is the decoded path after `/jolokia/`. `now` is measured from any fixed origin,
    /// `since_epoch` from the Unix epoch.
    pub fn get(
        &self,
        registry: &Registry,
        (now, since_epoch): (Duration, Duration),
        path: &str,
        query: &[(String, String)],
    ) -> JolokiaReply {
        // The path may be in the `p` parameter, for proxies that do not preserve slashes.
        let in_query = query.iter().find(|(name, _)| name == "p");
        let path = match in_query {
            Some((_, from_query)) if path.is_empty() => from_query,
            _ => path,
        };

        let request = Options::default()
            .with_query(query)
            .and_then(|options| Request::from_path(path, options));
        match request {
            Ok(request) => {
                let beans = Beans::new(registry, now, std::slice::from_ref(&request));
                reply(
                    request.options,
                    self.handle_request(&request, &beans, since_epoch).to_string(),
                )
            }
            Err(message) => bad_request(&message),
        }
    }

    /// Handles a POST without query parameters.
    pub fn post(
        &self,
        registry: &Registry,
        now: (Duration, Duration),
        body: &[u8],
    ) -> JolokiaReply {
        self.post_with(registry, now, &[], body)
    }

    /// Handles a POST with one request or an array of requests, all served from the same snapshot. Query parameters
    /// apply to every request that does not override them.
    pub fn post_with(
        &self,
        registry: &Registry,
        (now, since_epoch): (Duration, Duration),
        query: &[(String, String)],
        body: &[u8],
    ) -> JolokiaReply {
        let options = match Options::default().with_query(query) {
            Ok(options) => options,
            Err(message) => return bad_request(&message),
        };

        let Ok(body) = serde_json::from_slice::<Value>(body) else {
            return bad_request("Invalid JSON request");
        };
        let requests = body.as_array().map_or_else(|| std::slice::from_ref(&body), Vec::as_slice);
        if requests.len() > MAX_BULK_REQUESTS {
            return bad_request(&format!(
                "A bulk request may contain at most {MAX_BULK_REQUESTS} requests"
            ));
        }

        let requests = requests.iter().map(|request| Request::from_json(request, options));
        let requests = match requests.collect::<Result<Vec<_>, _>>() {
            Ok(requests) => requests,
            Err(message) => return bad_request(&message),
        };

        let beans = Beans::new(registry, now, &requests);
        let mut responses = String::new();
        for request in &requests {
            if !responses.is_empty() {
                responses.push(',');
            }
            responses.push_str(&self.handle_request(request, &beans, since_epoch).to_string());
            if responses.len() > MAX_RESPONSE_BYTES {
                return bad_request(
                    "The response is too large; split the request into smaller ones",
                );
            }
        }

        reply(options, if body.is_array() { format!("[{responses}]") } else { responses })
    }

    fn handle_request(&self, request: &Request, beans: &Beans<'_>, since_epoch: Duration) -> Value {
        let mut fields = Map::new();
        let options = request.options;
        if options.includes_request() {
            fields.insert("request".into(), request.to_json());
        }

        match self.execute(request, beans) {
            Ok(value) => {
                fields.insert(
                    "value".into(),
                    options.apply_limits(value, request.action.stringifier()),
                );
                fields.insert("status".into(), 200.into());
                fields.insert("timestamp".into(), since_epoch.as_secs().into());
            }
            Err(failure) => {
                fields.extend(options.error_fields(&failure));
                fields.insert("status".into(), failure.status.into());
            }
        }

        Value::Object(fields)
    }

    fn execute(&self, request: &Request, beans: &Beans<'_>) -> Result<Value, JavaException> {
        let options = request.options;
        match &request.action {
            Action::Version => Ok(self.version()),
            Action::Search(name) => {
                let found = beans.matching(name);
                Ok(found.map(|bean| Value::from(bean.display_name(options.canonical))).collect())
            }
            Action::Read { name, attributes, path } => {
                let value = read(beans, name, attributes.names(), options)?;
                let value = match (attributes.single(), name.is_pattern()) {
                    (Some(attribute_name), false) => {
                        value.get(attribute_name).cloned().unwrap_or_default()
                    }
                    _ => value,
                };
                Ok(value_at_path(value, path))
            }
            Action::List(path) => Ok(list_mbeans(beans, path, options)),
            // No MBean has writable attributes or operations, but a missing MBean is reported first.
            Action::Write { name, attribute } => {
                beans
                    .get(name)
                    .ok_or_else(|| JavaException::instance_not_found(name.display_name()))?;
                Err(JavaException::attribute_not_found(format!(
                    "Can't write attribute: {attribute}"
                )))
            }
            Action::Exec { name, operation } => {
                beans
                    .get(name)
                    .ok_or_else(|| JavaException::instance_not_found(name.display_name()))?;
                let kind = "java.lang.NoSuchMethodException";
                Err(JavaException { kind, message: operation.clone(), status: 500 })
            }
        }
    }

    fn version(&self) -> Value {
        json!({
            "agent": AGENT_VERSION,
            "protocol": PROTOCOL_VERSION,
            "details": {
                "agent_version": AGENT_VERSION,
                "agent_id": self.agent_id,
                "server_product": "ottla",
                "server_vendor": "Ottla",
                "server_version": self.product_version,
                "secured": false,
            },
            "id": self.agent_id,
            "config": {"agentId": self.agent_id, "agentContext": "/jolokia"},
            "info": {"proxy": {}, "jmx": {}},
        })
    }
}

/// Reads the attributes of one MBean or, for a pattern, of every matching MBean that has any of them.
fn read(
    beans: &Beans<'_>,
    name: &ObjectName,
    attributes: &[String],
    options: Options,
) -> Result<Value, JavaException> {
    if !name.is_pattern() {
        let bean = beans
            .get(name)
            .ok_or_else(|| JavaException::instance_not_found(name.display_name()))?;
        return select_attributes(bean, attributes, options.ignores_errors);
    }

    let mut found = Map::new();
    let mut has_match = false;
    for bean in beans.matching(name) {
        has_match = true;
        let mut values = bean.attributes();
        values.retain(|name, _| attributes.is_empty() || attributes.contains(name));
        if !values.is_empty() {
            found.insert(bean.display_name(options.canonical), Value::Object(values));
        }
    }

    if has_match {
        return Ok(Value::Object(found));
    }

    let text = name.display_name();
    Err(JavaException::instance_not_found(format!(
        "No MBean with pattern {text} found for READ request"
    )))
}

fn select_attributes(
    bean: &Bean,
    requested: &[String],
    ignores_errors: bool,
) -> Result<Value, JavaException> {
    let mut all = bean.attributes();
    if requested.is_empty() {
        return Ok(Value::Object(all));
    }
    let mut found = Map::new();
    for name in requested {
        let failure = || JavaException::attribute_not_found(format!("No such attribute: {name}"));
        let value = match all.remove(name) {
            Some(value) => value,
            None if ignores_errors => Value::Object(failure().fields()),
            None => return Err(failure()),
        };
        found.insert(name.clone(), value);
    }
    Ok(Value::Object(found))
}

/// The nested value at `path`; null if there is none.
fn value_at_path(mut value: Value, path: &[String]) -> Value {
    for step in path {
        value = match value {
            Value::Object(mut fields) => fields.remove(step).unwrap_or_default(),
            _ => Value::Null,
        };
    }
    value
}

/// Builds the value of a `list` response: the tree of domains and MBeans under `path`, down to `maxDepth`.
fn list_mbeans(beans: &Beans<'_>, path: &[String], options: Options) -> Value {
    let depth = if options.max_depth == 0 { usize::MAX } else { options.max_depth };

    // Domains are at depth 1, and MBeans at depth 2. Like Jolokia's agent, replace a subtree beyond the maximum depth
    // with the number 1, except when listing all domains.
    match path {
        [] => list_domains(beans, depth, options),
        [_] if depth <= 1 => json!(1),
        [domain] => {
            let mut tree = Map::new();
            for bean in beans.all().filter(|bean| bean.name.domain() == domain) {
                let description = if depth <= 2 { json!(1) } else { bean.description() };
                tree.insert(bean.name.properties(options.canonical), description);
            }
            Value::Object(tree)
        }
        [_, _, ..] if depth <= 2 => json!(1),
        [domain, properties, rest @ ..] => {
            let name = ObjectName::parse(&format!("{domain}:{properties}")).ok();
            let bean = name.and_then(|name| beans.get(&name));
            bean.map_or_else(|| json!({}), |bean| value_at_path(bean.description(), rest))
        }
    }
}

/// The tree of all domains and their MBeans. As in Jolokia's agent, the string "1" replaces a subtree beyond `depth`.
fn list_domains(beans: &Beans<'_>, depth: usize, options: Options) -> Value {
    let mut tree = Map::new();
    for bean in beans.all() {
        let domain = bean.name.domain().to_owned();
        if depth == 1 {
            tree.insert(domain, "1".into());
            continue;
        }

        let description = if depth == 2 { "1".into() } else { bean.description() };
        if let Value::Object(domain_tree) = tree.entry(domain).or_insert_with(|| json!({})) {
            domain_tree.insert(bean.name.properties(options.canonical), description);
        }
    }

    Value::Object(tree)
}

fn reply(options: Options, body: String) -> JolokiaReply {
    JolokiaReply { status: 200, content_type: options.content_type(), body }
}

fn bad_request(message: &str) -> JolokiaReply {
    let body = format!("400 (Bad Request)\n\n{message}\n");
    JolokiaReply { status: 400, content_type: "text/plain; charset=utf-8", body }
}

#[cfg(test)]
mod tests;
