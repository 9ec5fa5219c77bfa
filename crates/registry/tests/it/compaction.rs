//! Random writes on two registries, of which one is compacted and restarted, against a model of the ids.

use std::collections::{BTreeMap, BTreeSet};

use ottla_registry::Record;
use ottla_testkit::Random;
use serde_json::{Value, json};

use crate::harness::{Registry, for_each_seed};

const SUBJECTS: &[&str] = &["s", "s", "t", ":.c:s"];

struct Write {
    method: &'static str,
    url: String,
    body: Value,
}

/// What clients have been told about the ids of one context.
#[derive(Default)]
struct Ids {
    guids: BTreeMap<i64, Value>,
    served: BTreeSet<i64>,
}

#[test]
fn compaction_and_restarts_change_no_response_and_no_id() {
    let mut successes = BTreeMap::<&str, usize>::new();

    for_each_seed(30, |random| {
        let mut whole = Registry::default();
        let mut compacted = Registry::default();
        let mut model = BTreeMap::new();

        for record in foreign_history(random) {
            whole.append(record.clone());
            compacted.append(record);
        }
        for record in whole.state.repairs() {
            whole.append(record.clone());
            compacted.append(record);
        }
        check_ids(&mut whole, &mut model, true);

        for _ in 0..80 {
            let Write { method, url, body } = random_write(random);
            let expected = whole.send(method, &url, &body.to_string()).map(|it| it.body);
            let actual = compacted.send(method, &url, &body.to_string()).map(|it| it.body);
            assert_eq!(actual, expected, "{method} {url} {body}");

            if expected.is_ok() {
                *successes.entry(method).or_default() += 1;
                check_ids(&mut compacted, &mut model, body.get("id").is_some());
            }
            if random.once_in(8) {
                compacted.compact(random.below(compacted.end_offset + 1));
                compacted.restart();
                assert_eq!(compacted.snapshot(), whole.snapshot());
            }
        }
    });

    assert_eq!(successes.len(), 3, "{successes:?}");
}

/// An id keeps its schema. A new id is above all earlier ones, unless it is imported.
fn check_ids(registry: &mut Registry, model: &mut BTreeMap<bool, Ids>, is_import: bool) {
    let versions = registry.get("/schemas?subjectPrefix=:*:&deleted=true");

    for is_named in [false, true] {
        let ids = model.entry(is_named).or_default();
        let highest = ids.guids.keys().max().copied().unwrap_or(0);
        let mut served = BTreeSet::new();

        let in_context = |it: &&Value| it["subject"].as_str().unwrap().starts_with(':') == is_named;
        for version in versions.as_array().unwrap().iter().filter(in_context) {
            let id = version["id"].as_i64().unwrap();
            let known = ids.guids.insert(id, version["guid"].clone());

            if ids.served.contains(&id) || served.contains(&id) {
                assert_eq!(known.as_ref(), Some(&version["guid"]), "id {id} changed");
            } else {
                assert!(is_import || id > highest, "id {id} was issued again");
            }
            served.insert(id);
        }
        ids.served = served;
    }
}

fn random_write(random: &mut Random) -> Write {
    let subject = random.choose(SUBJECTS);
    let version = 1 + random.below(4);
    let permanent = random.once_in(2);
    let schema = schema(random.below(5));
    let versions = format!("/subjects/{subject}/versions");
    let write = |method, url, body| Write { method, url, body };

    match random.below(20) {
        0..=4 => write("POST", versions, json!({"schema": schema})),
        5 => {
            let reference = json!({"name": "n", "subject": "t", "version": version});
            write("POST", versions, json!({"schema": schema, "references": [reference]}))
        }
        6..=8 => write(
            "POST",
            versions,
            json!({"schema": schema, "id": 1 + random.below(12), "version": version}),
        ),
        9..=11 => write("DELETE", format!("{versions}/{version}?permanent={permanent}"), json!({})),
        12..=14 => write("DELETE", format!("/subjects/{subject}?permanent={permanent}"), json!({})),
        15 => write("PUT", format!("/mode/{subject}?force={permanent}"), json!({"mode": "IMPORT"})),
        16 => write("DELETE", format!("/mode/{subject}"), json!({})),
        17 => write("PUT", format!("/config/{subject}"), json!({"compatibility": "NONE"})),
        18 => write("DELETE", format!("/config/{subject}"), json!({})),
        _ => write("DELETE", "/contexts/c".to_owned(), json!({})),
    }
}

fn schema(number: u64) -> String {
    format!(r#"{{"type":"record","name":"R","doc":"{number}","fields":[]}}"#)
}

/// Versions, configs and their deletions, with keys in several spellings.
fn foreign_history(random: &mut Random) -> Vec<Record> {
    let mut records = Vec::new();
    let mut add = |key: Value, value: Option<Value>| {
        records.push(Record::new(key.to_string().into(), value.map(|it| it.to_string().into())));
    };

    for _ in 0..random.below(20) {
        let subject = *random.choose(&["s", "t"]);
        let version = 1 + random.below(3);
        let magic = random.below(2);
        let id = 1 + random.below(8);
        let schema_key =
            json!({"keytype": "SCHEMA", "subject": subject, "version": version, "magic": magic});
        let config_key = json!({"keytype": "CONFIG", "subject": subject, "magic": magic});

        match random.below(10) {
            0..=3 => add(
                schema_key,
                Some(json!({"id": id, "schema": schema(id), "deleted": random.once_in(4)})),
            ),
            4 | 5 => add(schema_key, None),
            6 => add(config_key, Some(json!({"compatibilityLevel": "FULL"}))),
            7 => add(config_key, None),
            8 => add(
                json!({"keytype": "DELETE_SUBJECT", "subject": subject, "magic": 0}),
                Some(json!({"version": 3})),
            ),
            _ => add(
                json!({"keytype": "CLEAR_SUBJECT", "subject": subject, "magic": 0}),
                Some(json!({})),
            ),
        }
    }
    records
}
