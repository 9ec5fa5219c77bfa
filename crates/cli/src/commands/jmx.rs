//! `ottla jmx`: Kafka's MBeans as JMX tools see them, read from the node's `/jolokia/` endpoint.

use clap::{Args, Subcommand};
use ottla_admin::{Exit, Failure};
use serde::Serialize;
use serde_json::{Value, json};

use crate::http::HttpArgs;
use crate::output::{Render, Text};
use crate::terminal::Terminal;

/// Commands of `ottla jmx`.
#[derive(Debug, Subcommand)]
pub(crate) enum JmxCommand {
    /// Show the attributes of an MBean, or of all MBeans that match a pattern
    Read {
        /// Object name, such as kafka.server:type=ReplicaManager,name=LeaderCount; may contain * and ?
        #[arg(value_name = "MBEAN")]
        bean: String,

        /// Attribute name, such as Count; defaults to all attributes
        #[arg(value_name = "ATTRIBUTE")]
        attribute: Option<String>,

        #[command(flatten)]
        http: HttpArgs,
    },
    /// List the object names that match a pattern
    Search {
        /// Pattern, for example kafka.server:type=BrokerTopicMetrics,*
        #[arg(value_name = "PATTERN", default_value = "*:*")]
        pattern: String,

        #[command(flatten)]
        http: HttpArgs,
    },
    /// List all MBeans and their attributes
    List(ListArgs),
}

impl JmxCommand {
    pub(crate) fn http_args(&mut self) -> &mut HttpArgs {
        match self {
            Self::Read { http, .. } | Self::Search { http, .. } | Self::List(ListArgs { http }) => {
                http
            }
        }
    }
}

/// Arguments of `ottla jmx list`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    http: HttpArgs,
}

#[derive(Serialize)]
#[serde(transparent)]
struct JolokiaValue(Value);

impl Render for JolokiaValue {
    fn text(&self, text: &mut Text) {
        write_flattened(text, "", &self.0);
    }
}

/// Writes one line per value, prefixed with its path.
fn write_flattened(text: &mut Text, path: &str, value: &Value) {
    let with_path =
        |name: &str| if path.is_empty() { name.to_owned() } else { format!("{path} {name}") };
    match value {
        Value::Object(map) => {
            map.iter().for_each(|(name, value)| write_flattened(text, &with_path(name), value))
        }
        Value::Array(all) => all.iter().for_each(|value| write_flattened(text, path, value)),
        Value::String(string) => text.line(with_path(string)),
        value => text.line(with_path(&value.to_string())),
    }
}

pub(crate) async fn run(command: JmxCommand, terminal: Terminal) -> Result<Exit, Failure> {
    let (http, request) = match &command {
        JmxCommand::Read { bean, attribute: Some(attribute), http } => {
            (http, json!({"type": "read", "mbean": bean, "attribute": attribute}))
        }
        JmxCommand::Read { bean, attribute: None, http } => {
            (http, json!({"type": "read", "mbean": bean}))
        }
        JmxCommand::Search { pattern, http } => (http, json!({"type": "search", "mbean": pattern})),
        JmxCommand::List(ListArgs { http }) => (http, json!({"type": "list"})),
    };

    let response = http.send("/jolokia/", Some(request.to_string())).await?;
    let mut response: Value = serde_json::from_slice(&response).map_err(|error| {
        Failure::new(Exit::Failed, format!("invalid response from /jolokia/: {error}"))
    })?;

    match response.get("status").and_then(Value::as_u64) {
        Some(200) => {
            terminal.print(&JolokiaValue(
                response.get_mut("value").map(Value::take).unwrap_or_default(),
            ))?;
            Ok(Exit::Ok)
        }
        status => {
            let message = response
                .get("error")
                .and_then(Value::as_str)
                .unwrap_or("request rejected")
                .to_owned();
            let exit = if status == Some(404) { Exit::NotFound } else { Exit::Failed };
            Err(Failure::new(exit, message)
                .with_hint("Run `ottla jmx search` to list all object names."))
        }
    }
}
