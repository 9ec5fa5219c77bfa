//! `ottla jmx`: Kafka's MBeans as JMX tools see them, read from the node's `/jolokia/` endpoint.

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::{Value, json};

use crate::exit::{Exit, Failure};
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

/// Arguments of `ottla jmx list`.
#[derive(Debug, Args)]
pub(crate) struct ListArgs {
    #[command(flatten)]
    http: HttpArgs,
}

#[derive(Serialize)]
#[serde(transparent)]
struct Read(Value);

impl Render for Read {
    fn text(&self, text: &mut Text) {
        write(text, "", &self.0);
    }
}

/// Writes one line per value, prefixed with its path.
fn write(text: &mut Text, path: &str, value: &Value) {
    let below =
        |name: &str| if path.is_empty() { name.to_owned() } else { format!("{path} {name}") };
    match value {
        Value::Object(map) => map.iter().for_each(|(name, value)| write(text, &below(name), value)),
        Value::Array(all) => all.iter().for_each(|value| write(text, path, value)),
        Value::String(word) => text.line(below(word)),
        value => text.line(below(&value.to_string())),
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
    let answer = http.ask("/jolokia/", Some(request.to_string())).await?;
    let mut answer: Value = serde_json::from_slice(&answer).map_err(|error| {
        Failure::new(Exit::Failed, format!("invalid response from /jolokia/: {error}"))
    })?;
    match answer.get("status").and_then(Value::as_u64) {
        Some(200) => {
            terminal.print(&Read(answer.get_mut("value").map(Value::take).unwrap_or_default()))?;
            Ok(Exit::Ok)
        }
        status => {
            let said = answer
                .get("error")
                .and_then(Value::as_str)
                .unwrap_or("request rejected")
                .to_owned();
            let exit = if status == Some(404) { Exit::NotFound } else { Exit::Failed };
            Err(Failure::new(exit, said)
                .with_hint("Run `ottla jmx search` to list all object names."))
        }
    }
}
