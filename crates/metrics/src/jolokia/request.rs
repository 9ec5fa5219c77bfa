//! Jolokia requests: parsed from a GET path or from JSON, and echoed in responses.

use serde_json::{Map, Value, json};

use super::options::{Options, java_to_string};
use crate::definition::Definition;
use crate::object_name::ObjectName;

#[derive(Debug)]
pub(super) struct Request {
    pub(super) action: Action,
    pub(super) options: Options,
}

#[derive(Debug)]
pub(super) enum Action {
    Version,
    Search(ObjectName),
    Read { name: ObjectName, attributes: Attributes, path: Vec<String> },
    List(Vec<String>),
    Write { name: ObjectName, attribute: String },
    Exec { name: ObjectName, operation: String },
}

impl Action {
    /// Whether the result may depend on the MBeans of this definition.
    pub(super) fn selects(&self, definition: &Definition) -> bool {
        match self {
            Self::Version => false,
            Self::List(path) => path.first().is_none_or(|domain| domain == definition.domain),
            Self::Search(name)
            | Self::Read { name, .. }
            | Self::Write { name, .. }
            | Self::Exec { name, .. } => name.may_match(definition),
        }
    }

    /// The function that converts lists and maps beyond the maximum depth to strings, as in Jolokia's agent.
    pub(super) fn stringifier(&self) -> fn(&Value) -> String {
        match self {
            Self::List(_) => |_| "1".to_owned(),
            Self::Version => Value::to_string,
            _ => java_to_string,
        }
    }
}

#[derive(Debug)]
pub(super) enum Attributes {
    /// A single attribute: the response contains only its value.
    One([String; 1]),
    /// Several attributes; an empty list means all.
    Many(Vec<String>),
}

impl Attributes {
    pub(super) fn names(&self) -> &[String] {
        match self {
            Self::One(one) => one,
            Self::Many(many) => many,
        }
    }

    pub(super) fn single(&self) -> Option<&String> {
        match self {
            Self::One([one]) => Some(one),
            Self::Many(_) => None,
        }
    }

    fn to_json(&self) -> Value {
        match self {
            Self::One([one]) => one.clone().into(),
            Self::Many(many) => many.clone().into(),
        }
    }
}

impl Request {
    /// Parses a path of the form `type/argument/...`.
    ///
    /// # Errors
    /// Returns a message if the request is invalid.
    pub(super) fn from_path(path: &str, options: Options) -> Result<Self, String> {
        let mut parts = split_path(path).into_iter();
        let kind = parts.next().unwrap_or_default();
        let mut next =
            |argument: &str| parts.next().ok_or_else(|| format!("{kind} requires {argument}"));

        let action = match kind.as_str() {
            "" | "version" => Action::Version,
            "search" => Action::Search(ObjectName::parse(&next("a pattern")?)?),
            "list" => Action::List(parts.collect()),
            "read" => {
                let name = ObjectName::parse(&next("an object name")?)?;
                let attributes = match parts.next() {
                    None => Attributes::Many(Vec::new()),
                    Some(names) if names.contains(',') => {
                        Attributes::Many(names.split(',').map(str::to_owned).collect())
                    }
                    Some(name) => Attributes::One([name]),
                };
                Action::Read { name, attributes, path: parts.collect() }
            }
            "write" => {
                let name = ObjectName::parse(&next("an object name")?)?;
                Action::Write { name, attribute: next("an attribute")? }
            }
            "exec" => {
                let name = ObjectName::parse(&next("an object name")?)?;
                Action::Exec { name, operation: next("an operation")? }
            }
            other => return Err(format!("No type with name '{other}' exists")),
        };

        Ok(Self { action, options })
    }

    /// Parses one request object of a POST body; `options` come from the query string.
    ///
    /// # Errors
    /// Returns a message if the request is invalid.
    pub(super) fn from_json(request: &Value, options: Options) -> Result<Self, String> {
        let field = |name: &str| request.get(name).and_then(Value::as_str);
        let kind = field("type").ok_or("A request requires a type")?;

        let required =
            |name: &str| field(name).ok_or_else(|| format!("{kind} requests require `{name}`"));
        let path = || match request.get("path") {
            Some(Value::Array(steps)) => {
                steps.iter().filter_map(Value::as_str).map(str::to_owned).collect()
            }
            Some(Value::String(path)) => split_path(path),
            _ => Vec::new(),
        };

        let action = match kind.to_lowercase().as_str() {
            "version" => Action::Version,
            "search" => Action::Search(ObjectName::parse(required("mbean")?)?),
            "list" => Action::List(path()),
            "read" => {
                let attributes = match request.get("attribute") {
                    Some(Value::String(one)) => Attributes::One([one.clone()]),
                    Some(Value::Array(many)) => Attributes::Many(
                        many.iter().filter_map(Value::as_str).map(str::to_owned).collect(),
                    ),
                    _ => Attributes::Many(Vec::new()),
                };
                Action::Read {
                    name: ObjectName::parse(required("mbean")?)?,
                    attributes,
                    path: path(),
                }
            }
            "write" => {
                let attribute = required("attribute")?.to_owned();
                Action::Write { name: ObjectName::parse(required("mbean")?)?, attribute }
            }
            "exec" => {
                let operation = required("operation")?.to_owned();
                Action::Exec { name: ObjectName::parse(required("mbean")?)?, operation }
            }
            other => return Err(format!("No type with name '{other}' exists")),
        };

        let options = options.with_config(request.get("config").unwrap_or(&Value::Null))?;
        Ok(Self { action, options })
    }

    /// The request as it is echoed in the response.
    pub(super) fn to_json(&self) -> Value {
        let mut fields = Map::new();
        let mut put = |name: &str, value: Value| {
            fields.insert(name.to_owned(), value);
        };

        let kind = match &self.action {
            Action::Version => "version",
            Action::Search(name) => {
                put("mbean", name.display_name().into());
                "search"
            }
            Action::List(path) => {
                if !path.is_empty() {
                    put("path", join_path(path).into());
                }
                "list"
            }
            Action::Read { name, attributes, path } => {
                if !path.is_empty() {
                    put("path", join_path(path).into());
                }
                put("mbean", name.display_name().into());
                put("attribute", attributes.to_json());
                "read"
            }
            Action::Write { name, attribute } => {
                put("mbean", name.display_name().into());
                put("attribute", json!(attribute));
                "write"
            }
            Action::Exec { name, operation } => {
                put("mbean", name.display_name().into());
                put("operation", json!(operation));
                "exec"
            }
        };

        put("type", kind.into());
        Value::Object(fields)
    }
}

/// Splits a path at slashes; `!` escapes the next character.
fn split_path(path: &str) -> Vec<String> {
    let mut parts = vec![String::new()];
    let mut chars = path.chars();
    while let Some(char) = chars.next() {
        match (char, parts.last_mut()) {
            ('/', _) => parts.push(String::new()),
            ('!', Some(last)) => last.extend(chars.next()),
            (char, Some(last)) => last.push(char),
            (_, None) => {}
        }
    }
    parts.retain(|part| !part.is_empty());
    parts
}

fn join_path(path: &[String]) -> String {
    let escaped = |part: &String| part.replace('!', "!!").replace('/', "!/");
    path.iter().map(escaped).collect::<Vec<_>>().join("/")
}
