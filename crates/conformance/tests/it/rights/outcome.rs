//! Summarizes what a response reveals about the client's permissions: error codes, authorized operations, and the names
//! of the resources that were not filtered out. Nothing else is compared here; `differential` covers the rest.

use serde_json::{Map, Value as Json};

/// Lists that a client receives either completely or not at all.
const WHOLE: [&str; 9] = [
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
const NAMES: [&str; 10] = [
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

/// Summarizes a response.
pub(crate) fn outcome(answer: &Json) -> String {
    match answer {
        Json::Object(fields) => of_fields(fields),
        // The connection was closed.
        other => other.as_str().unwrap_or_default().to_owned(),
    }
}

fn of_fields(fields: &Map<String, Json>) -> String {
    let words = fields.iter().filter_map(|(name, value)| match value {
        _ if name.ends_with("rrorCode") => Some(value.to_string()),
        _ if name.ends_with("uthorizedOperations") => Some(format!("operations={value}")),
        Json::Array(items) => of_list(name, items),
        _ => None,
    });
    words.collect::<Vec<_>>().join(" ")
}

fn of_list(name: &str, items: &[Json]) -> Option<String> {
    if items.is_empty() {
        return Some(format!("no {name}"));
    }
    let mut words: Vec<String> =
        items.iter().filter_map(Json::as_object).map(|item| of_item(name, item)).collect();
    words.sort();
    words.dedup();
    words.retain(|word| !word.is_empty());
    (!words.is_empty()).then(|| format!("{name}[{}]", words.join(", ")))
}

fn of_item(list: &str, item: &Map<String, Json>) -> String {
    let named = NAMES.iter().find_map(|name| item.get(*name)?.as_str());
    match named.filter(|_| !WHOLE.contains(&list)) {
        Some(name) => format!("{name} {}", of_fields(item)).trim_end().to_owned(),
        None => of_fields(item),
    }
}

#[test]
fn codes_and_names_are_left() {
    let topic = |name: &str, code: i16| serde_json::json!({"name": name, "errorCode": code, "isInternal": false, "partitions": []});
    let answer = serde_json::json!({
        "throttleTimeMs": 0, "controllerId": 1, "topics": [topic("u", 29), topic("t", 0)],
        "brokers": [{"host": "localhost", "port": 1}], "clusterAuthorizedOperations": 5,
    });
    let expected = "topics[t 0 no partitions, u 29 no partitions] operations=5";
    assert_eq!(outcome(&answer), expected);
}
