//! Summarizes what a response reveals about the client's permissions: error codes, authorized operations, and the names
//! of the resources that were not filtered out. Nothing else is compared here; `differential` covers the rest.

use serde_json::{Map, Value as Json};

/// Lists that the broker does not filter by permission, so the names of their elements are left out of the summary.
const UNFILTERED_LISTS: [&str; 9] = [
    "acls",
    "apiKeys",
    "brokers",
    "configs",
    "endpoints",
    "finalizedFeatures",
    "matchingAcls",
    "partitions",
    "supportedFeatures",
];

/// Fields that identify a list element.
const NAME_FIELDS: [&str; 10] = [
    "name",
    "topic",
    "topicName",
    "topicId",
    "groupId",
    "resourceName",
    "transactionalId",
    "key",
    "user",
    "principalName",
];

pub(crate) fn summarize_response(response: &Json) -> String {
    match response {
        Json::Object(fields) => summarize_fields(fields),
        // The connection was closed.
        other => other.as_str().unwrap_or_default().to_owned(),
    }
}

fn summarize_fields(fields: &Map<String, Json>) -> String {
    let parts = fields.iter().filter_map(|(name, value)| match value {
        _ if name.ends_with("rrorCode") => Some(value.to_string()),
        _ if name.ends_with("uthorizedOperations") => Some(format!("operations={value}")),
        Json::Array(items) => summarize_list(name, items),
        _ => None,
    });
    parts.collect::<Vec<_>>().join(" ")
}

fn summarize_list(name: &str, items: &[Json]) -> Option<String> {
    if items.is_empty() {
        return Some(format!("no {name}"));
    }
    let mut parts: Vec<String> =
        items.iter().filter_map(Json::as_object).map(|item| summarize_item(name, item)).collect();
    parts.sort();
    parts.dedup();
    parts.retain(|part| !part.is_empty());
    (!parts.is_empty()).then(|| format!("{name}[{}]", parts.join(", ")))
}

fn summarize_item(list: &str, item: &Map<String, Json>) -> String {
    let named = NAME_FIELDS.iter().find_map(|name| item.get(*name)?.as_str());
    match named.filter(|_| !UNFILTERED_LISTS.contains(&list)) {
        Some(name) => format!("{name} {}", summarize_fields(item)).trim_end().to_owned(),
        None => summarize_fields(item),
    }
}

#[test]
fn summary_keeps_only_codes_and_names() {
    let topic = |name: &str, code: i16| serde_json::json!({"name": name, "errorCode": code, "isInternal": false, "partitions": []});
    let response = serde_json::json!({
        "throttleTimeMs": 0, "controllerId": 1, "topics": [topic("u", 29), topic("t", 0)],
        "brokers": [{"host": "localhost", "port": 1}], "clusterAuthorizedOperations": 5,
    });
    let expected = "topics[t 0 no partitions, u 29 no partitions] operations=5";
    assert_eq!(summarize_response(&response), expected);
}
