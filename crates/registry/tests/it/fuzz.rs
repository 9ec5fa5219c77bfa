//! Mutated requests and records must not cause a panic, an unreadable record, or inconsistent counts.

use ottla_registry::Record;
use ottla_testkit::Random;
use serde_json::Value;

use crate::harness::{Registry, for_each_seed};
use crate::script::expand;

const REQUESTS: &[[&str; 3]] = &[
    ["POST", "/subjects/s/versions?normalize=true", r#"{"schema":$EMPTY}"#],
    ["POST", "/contexts/c/subjects/s/versions", r#"{"schema":$INT,"id":1,"version":1}"#],
    [
        "POST",
        "/subjects/o/versions",
        r#"{"schema":$OUTER,"references":[{"name":"R","subject":"s","version":1}]}"#,
    ],
    [
        "POST",
        "/subjects/s/versions",
        r#"{"metadata":{"properties":{"a":"1"}},"ruleSet":{"domainRules":[{"name":"r","type":"X"}]}}"#,
    ],
    ["POST", "/subjects/:.c:p/versions", r#"{"schemaType":"PROTOBUF","schema":$PROTO}"#],
    ["POST", "/subjects/s?deleted=true&format=resolved", r#"{"schema":$TEXT}"#],
    [
        "POST",
        "/compatibility/subjects/s/versions/1?verbose=true",
        r#"{"schemaType":"JSON","schema":$PROPERTY}"#,
    ],
    ["PUT", "/config/s", r#"{"compatibility":"FULL","alias":"o","compatibilityGroup":"a"}"#],
    ["PUT", "/mode/:.c:?force=true", r#"{"mode":"IMPORT"}"#],
    ["GET", "/schemas/ids/1/versions?subject=s&offset=1&limit=1", ""],
    ["GET", "/subjects?subjectPrefix=:*:s", ""],
    ["DELETE", "/subjects/s/versions/1", ""],
    ["DELETE", "/subjects/s?permanent=true", ""],
    ["DELETE", "/mode?recursive=true", ""],
];

const RECORDS: &[[&str; 2]] = &[
    [
        r#"{"keytype":"SCHEMA","subject":"s","version":1,"magic":1}"#,
        r#"{"id":1,"schema":$INT,"deleted":true}"#,
    ],
    [
        r#"{"keytype":"SCHEMA","subject":":.c:s","version":1,"magic":0}"#,
        r#"{"id":1,"schema":$OUTER,"references":[{"name":"R","subject":"s","version":1}]}"#,
    ],
    [r#"{"keytype":"SCHEMA","subject":"o","version":1,"seq":1}"#, r#"{"id":1,"schema":$LONG}"#],
    [r#"{"keytype":"SCHEMA","subject":"t","version":1}"#, r#"{"id":1,"schema":$TEXT}"#],
    [r#"{"keytype":"DELETE_SUBJECT","subject":"s"}"#, r#"{"version":1}"#],
    [r#"{"keytype":"CLEAR_SUBJECT","subject":"s"}"#, "{}"],
    [r#"{"keytype":"CONFIG","subject":"s"}"#, r#"{"alias":"s","compatibilityLevel":"NONE"}"#],
    [r#"{"keytype":"CONTEXT","context":".c"}"#, "{}"],
    [r#"{"keytype":"NOOP", "magic":0}"#, r#"{"version":1,"highestIds":{".":1}}"#],
];

/// Replacements that keep most inputs well-formed.
const EDITS: &[[&str; 2]] = &[
    ["1", "0"],
    ["1", "2"],
    ["1", "-1"],
    ["1", "2147483647"],
    ["1", "-2147483648"],
    ["1", "99999999999999999999"],
    ["\"s\"", "\"\""],
    ["\"s\"", "\":.\""],
    ["\"s\"", "\":.c\""],
    ["\"s\"", "null"],
    ["/s", "/:*:"],
    [":.c", ":..é"],
    [":.c", ":.__GLOBAL"],
    ["true", "false"],
];

#[test]
fn survives_mutated_requests_and_records() {
    for_each_seed(60, |random| {
        let mut registry = Registry::default();

        for _ in 0..100 {
            if random.once_in(3) {
                let [key, value] = random.choose(RECORDS).map(|it| mutate(random, it));
                let value = (!random.once_in(4)).then(|| value.into_bytes());
                registry.append(Record::new(key.into_bytes(), value));
                continue;
            }

            let [method, url, body] = *random.choose(REQUESTS);
            if let Err(error) = registry.send(method, &mutate(random, url), &mutate(random, body)) {
                assert!((400..500).contains(&error.status()), "{error}");
                serde_json::from_str::<Value>(&error.body()).unwrap();
            }
        }

        for record in registry.state.repairs() {
            registry.append(record);
        }
        assert_eq!(registry.state.repairs(), []);
        assert_counts_match_lists(&mut registry);
    });
}

fn assert_counts_match_lists(registry: &mut Registry) {
    let stats = registry.state.stats();
    let mut count = |url| registry.get(url).as_array().unwrap().len();

    assert_eq!(count("/subjects"), stats.subjects);
    assert_eq!(count("/schemas?subjectPrefix=:*:"), stats.versions);
    assert_eq!(
        count("/schemas?subjectPrefix=:*:&deleted=true"),
        stats.versions + stats.deleted_versions
    );

    let obstacles = registry.state.takeover_obstacles().concat();
    assert_eq!(obstacles.contains("unreadable"), stats.unreadable_records > 0);
}

fn mutate(random: &mut Random, text: &str) -> String {
    let mut text = expand(text);

    for _ in 0..random.below(4) {
        let [from, to] = random.choose(EDITS);
        let positions: Vec<usize> = text.match_indices(from).map(|it| it.0).collect();
        if !positions.is_empty() {
            let start = *random.choose(&positions);
            text.replace_range(start..start + from.len(), to);
        }
    }

    let mut bytes = text.into_bytes();
    if !bytes.is_empty() && random.once_in(6) {
        let index = random.index(bytes.len());
        bytes[index] = random.bytes(1)[0];
    }
    String::from_utf8_lossy(&bytes).into_owned()
}
