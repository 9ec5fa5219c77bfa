//! The bounds on sizes, references and work.

use std::cell::Cell;
use std::sync::Arc;

use ottla_registry::limits::{
    BODY_BYTES_MAX, CACHED_BYTES_MAX, CONTEXTS_MAX, CONTRACT_BYTES_MAX, NAME_BYTES_MAX,
};
use ottla_registry::{Access, Operation, Record, Request, Resource, SchemaId, SchemaKey};
use ottla_serdes::limits::{IMPORTS_MAX, TEXT_BYTES_MAX};
use serde_json::{Value, json};

use crate::harness::Registry;
use crate::script::run;

/// Counts the decisions.
#[derive(Default)]
struct DenyAll(Cell<usize>);

impl Access for DenyAll {
    fn require(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.allows(operation, resource)
    }

    fn allows(&self, _: Operation, _: Resource<'_>) -> bool {
        self.0.set(self.0.get() + 1);
        false
    }
}

fn store(registry: &mut Registry, subject: &str, version: usize, value: &Value) {
    let key = json!({"keytype": "SCHEMA", "subject": subject, "version": version, "magic": 1});
    assert!(registry.append(Record::new(key.to_string().into(), Some(value.to_string().into()))));
}

#[test]
fn rejects_oversized_requests() {
    let name = "n".repeat(NAME_BYTES_MAX + 1);
    let reference = json!({"name": "n", "subject": "s", "version": 1});

    for (subject, body, code) in [
        ("s", " ".repeat(BODY_BYTES_MAX + 1), 42209),
        ("s", format!(r#"{{"schema":"{}"}}"#, "x".repeat(TEXT_BYTES_MAX + 1)), 42209),
        ("s", json!({"references": vec![reference; IMPORTS_MAX + 1]}).to_string(), 42209),
        (
            "s",
            json!({"references": [{"name": name, "subject": "s", "version": 1}]}).to_string(),
            42209,
        ),
        (
            "s",
            json!({"metadata": {"sensitive": ["x".repeat(CONTRACT_BYTES_MAX)]}}).to_string(),
            42209,
        ),
        ("s", format!(r#"{{"x":{}"#, "[".repeat(100_000)), 400),
        (&name, json!({"schema": "\"int\""}).to_string(), 42208),
    ] {
        let url = format!("/subjects/{subject}/versions");
        let error = Registry::default().send("POST", &url, &body).unwrap_err();
        assert_eq!(error.code(), code, "{error}");
    }
}

#[test]
fn full_registry_accepts_only_known_schemas() {
    let mut registry = run("POST /subjects/s/versions $INT => ok");
    registry.settings.text_bytes_max = registry.state.stats().text_bytes + 1;

    registry.run(
        r#"
        POST /subjects/t/versions $EMPTY => error 42209 all schemas together
        POST /subjects/t/versions $INT => {"id":1}
        "#,
    );
}

#[test]
fn limits_the_number_of_contexts() {
    let mut registry = Registry::default();
    for index in 0..CONTEXTS_MAX {
        store(&mut registry, &format!(":.c{index}:s"), 1, &json!({"id": 1, "schema": "\"int\""}));
    }

    registry.run(
        "
        POST /subjects/:.new:s/versions $INT => error 42209 contexts
        POST /subjects/:.c1:t/versions $INT => ok
        POST /subjects/t/versions $INT => ok
        ",
    );
}

#[test]
fn reference_cycles_end_and_long_chains_are_rejected() {
    let mut registry = Registry::default();
    let mut link = |subject, version: usize, id, target: usize| {
        let reference =
            json!({"name": format!("n{target}"), "subject": subject, "version": target});
        let value =
            json!({"id": id, "schemaType": "JSON", "schema": "{}", "references": [reference]});
        store(&mut registry, subject, version, &value);
    };

    link("cycle", 1, 1, 2);
    link("cycle", 2, 2, 1);
    for version in 1..=2 * IMPORTS_MAX {
        link("chain", version, version + 2, version + 1);
    }

    registry.run(
        "
        GET /schemas/ids/1?format=resolved => ok
        GET /schemas/ids/3?format=resolved => error 42209
        GET /schemas/ids/3 => ok
        DELETE /subjects/cycle => [1,2]
        ",
    );
}

#[test]
fn bounds_the_work_for_many_large_versions() {
    let mut registry = Registry::default();
    // The metadata counts as work, but is quicker to handle in a test than a long text.
    let metadata =
        json!({"tags": {"path": (0..30_000).map(|it| it.to_string()).collect::<Vec<_>>()}});
    store(&mut registry, "s", 1, &json!({"id": 1, "schema": "\"int\"", "metadata": metadata}));
    for version in 2..=70 {
        store(&mut registry, "s", version, &json!({"id": 1, "schema": "\"int\""}));
    }

    registry.run(
        r#"
        POST /subjects/s {"schema":"\"long\"","metadata":{}} => error 40403 the nearest is version 70
        POST /compatibility/subjects/s/versions {"schema":"\"long\""} => {"is_compatible":true}
        PUT /config/s {"compatibility":"BACKWARD_TRANSITIVE"} => ok
        POST /compatibility/subjects/s/versions {"schema":"\"long\""} => error 42209 not transitive
        "#,
    );
}

#[test]
fn cache_counts_the_memory_of_short_schemas() {
    let mut registry = Registry::default();
    let ids = 1..=50;
    for id in ids.clone() {
        let schema = json!({"pattern": format!("^{id}[^a]{{9000}}b")}).to_string();
        store(&mut registry, "s", id, &json!({"id": id, "schemaType": "JSON", "schema": schema}));
    }

    let compile = |id: usize| {
        let stored = registry.state.find(SchemaKey::Id(SchemaId(id.try_into().unwrap()))).unwrap();
        Arc::downgrade(&registry.cache.compile(&registry.state, stored).unwrap())
    };
    let compiled: Vec<_> = ids.map(compile).collect();

    let kept: Vec<_> = compiled.iter().filter_map(|it| it.upgrade()).collect();
    assert!((1..compiled.len()).contains(&kept.len()));
    assert!(kept.iter().map(|it| it.memory_bytes()).sum::<usize>() <= CACHED_BYTES_MAX);
}

#[test]
fn cache_evicts_what_was_not_used() {
    let mut registry = Registry::default();
    let metadata = json!({"sensitive": ["x".repeat(1 << 20)]});
    store(&mut registry, "large", 1, &json!({"id": 1, "schema": "\"int\"", "metadata": metadata}));

    let ids = 2..=2 * (CACHED_BYTES_MAX >> 20);
    let references = json!([{"name": "n", "subject": "large", "version": 1}]);
    for id in ids.clone() {
        store(
            &mut registry,
            "s",
            id,
            &json!({"id": id, "schema": "\"int\"", "references": references}),
        );
    }

    let compile = |id: usize| {
        let stored = registry.state.find(SchemaKey::Id(SchemaId(id.try_into().unwrap()))).unwrap();
        Arc::downgrade(&registry.cache.compile(&registry.state, stored).unwrap())
    };
    let compiled: Vec<_> = ids.map(compile).collect();

    let kept = compiled.iter().filter(|it| it.strong_count() > 0).count();
    assert_eq!(kept, (CACHED_BYTES_MAX >> 20) - 1);
    assert_eq!(compiled.last().unwrap().strong_count(), 1);
}

#[test]
fn bounds_the_records_of_one_write() {
    let mut registry = Registry::default();
    let subject = "s".repeat(4000);
    for version in 1..=1050 {
        store(&mut registry, &subject, version, &json!({"id": 1, "schema": "\"int\""}));
    }

    registry.run(&format!(
        "
        DELETE /subjects/{subject} => ok
        DELETE /subjects/{subject}?permanent=true => error 42209 one at a time
        DELETE /subjects/{subject}/versions/1?permanent=true => 1
        "
    ));
}

#[test]
fn lists_at_most_a_thousand_schemas() {
    let mut registry = Registry::default();
    for version in 1..=1005 {
        store(&mut registry, "s", version, &json!({"id": 1, "schema": "\"int\""}));
    }

    assert_eq!(registry.get("/schemas?limit=5000").as_array().unwrap().len(), 1000);
    assert_eq!(registry.get("/schemas?offset=1000").as_array().unwrap().len(), 5);
}

#[test]
fn only_small_reads_by_id_are_quick() {
    let mut registry = Registry::default();
    let references = json!([{"name": "n", "subject": "s", "version": 3}]);
    store(&mut registry, "s", 1, &json!({"id": 1, "schema": "1", "references": references}));
    store(&mut registry, "s", 2, &json!({"id": 2, "schema": " ".repeat(100_000)}));
    store(&mut registry, "s", 3, &json!({"id": 3, "schema": "3"}));
    for index in 0..100 {
        store(&mut registry, &format!("t{index}"), 1, &json!({"id": 4, "schema": "4"}));
    }

    for (path, query, expected) in [
        ("/schemas/types", "", true),
        ("/schemas/ids/1", "subject=s", true),
        ("/schemas/ids/9", "", true),
        ("/schemas/ids/1", "format=resolved", false),
        ("/schemas/ids/2", "", false),
        ("/schemas/ids/3", "", false),
        ("/schemas/ids/4/schema", "", false),
        ("/subjects", "", false),
    ] {
        let request = Request::parse("GET", path, query, b"").unwrap();
        assert_eq!(request.is_quick(&registry.state), expected, "{path}?{query}");
    }
}

#[test]
fn guid_in_many_contexts_searches_its_referrers_once() {
    let mut registry = Registry::default();
    let mut references = Vec::new();
    for index in 0..50 {
        let subject = format!(":.c{index}:s");
        store(&mut registry, &subject, 1, &json!({"id": 1, "schema": "1"}));
        references.push(json!({"name": subject, "subject": subject, "version": 1}));
    }
    for version in 1..=50 {
        store(
            &mut registry,
            "s",
            version,
            &json!({"id": 1, "schema": "2", "references": references}),
        );
    }

    let guid = registry.get("/contexts/c0/schemas/ids/1")["guid"].as_str().unwrap().to_owned();
    let path = format!("/schemas/guids/{guid}");
    assert!(!Request::parse("GET", &path, "", b"").unwrap().is_quick(&registry.state));

    let access = DenyAll::default();
    registry.run_as(&access, &format!("GET {path} => error 40301"));
    assert!(access.0.get() < 110, "{} decisions", access.0.get());
}
