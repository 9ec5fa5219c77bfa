//! Code shared by the verifiable clients, which print events as JSON lines for Kafka's system tests.

use ottla_client::ConsumedRecord;
use serde_json::{Value, json};

use crate::argparse4j::{Grammar, ParsedArgs};
use crate::connect::Properties;
use crate::early_exit::ToolResult;
use crate::java_time::now;
use crate::output::{print_bytes, print_line};

/// Prints one JSON line with a timestamp, the event name, and all fields of the objects in `parts`. Returns false if
/// stdout is closed.
pub(crate) fn print_event(name: &str, parts: &[&Value]) -> bool {
    let common = json!({"timestamp": now(), "name": name});
    let fields =
        [&common].into_iter().chain(parts.iter().copied()).filter_map(Value::as_object).flatten();
    let event = Value::Object(fields.map(|(key, value)| (key.clone(), value.clone())).collect());
    print_bytes(format!("{event}\n").as_bytes())
}

pub(crate) fn print_record_data(record: &ConsumedRecord) {
    let [key, value] =
        [&record.key, &record.value].map(|it| it.as_deref().map(String::from_utf8_lossy));
    let topic = &*record.topic;
    let partition = record.partition.0;
    let offset = record.offset.0;
    let data = json!({"key": key, "value": value, "topic": topic, "partition": partition, "offset": offset});
    print_event("record_data", &[&data]);
}

/// Loads the file of `--command-config`, or of the option's `deprecated` name.
pub(crate) fn load_config_file(
    grammar: &Grammar,
    args: &ParsedArgs,
    deprecated: &str,
) -> ToolResult<Properties> {
    if args.has(deprecated) {
        if args.has("command-config") {
            return Err(grammar.reject(format!(
                "Options --{deprecated} and --command-config are mutually exclusive."
            )));
        }
        print_line(&format!(
            "Option --{deprecated} has been deprecated and will be removed in a future version. Use --command-config instead."
        ));
    }
    Properties::load_optional(args.value("command-config").or_else(|| args.value(deprecated)))
        .map_err(|exit| grammar.reject(exit.into_message()))
}
