//! Topics that Confluent, Karapace or Redpanda wrote.

use crate::harness::Registry;
use crate::script::run;

#[test]
fn reads_confluents_records() {
    let registry = run(r#"
        RECORD {"keytype":"NOOP","magic":0} | null
        RECORD {"keytype":"SCHEMA","subject":"o","version":1,"magic":1} | {"subject":"o","version":1,"id":2,"references":[{"name":"R","subject":"r","version":1}],"schema":$OUTER,"deleted":false,"ts":1,"offset":1}
        RECORD {"keytype":"SCHEMA","subject":"r","version":1,"magic":0} | {"subject":"r","version":1,"id":1,"schema":$EMPTY}
        RECORD {"keytype":"SCHEMA","subject":"x","version":1,"magic":1} | {"subject":"x","version":1,"id":3,"schemaType":"XSD","schema":"<a/>"}
        RECORD {"keytype":"SCHEMA","subject":"b","version":1,"magic":1} | {"subject":"b","version":1,"id":4,"schema":$BAD}
        RECORD {"keytype":"CONFIG","subject":null,"magic":0} | {"compatibilityLevel":"FULL"}
        GET /schemas/ids/2?format=resolved => {"schema":$INLINED}
        GET /schemas/ids/3 => {"schemaType":"XSD","schema":"<a/>"}
        POST /subjects/b/versions $BAD => {"id":4}
        GET /config => {"compatibilityLevel":"FULL"}
        DELETE /config => ok
        COMPACT
        GET /config => {"compatibilityLevel":"BACKWARD"}
    "#);

    assert_eq!(registry.state.takeover_obstacles(), [""; 0]);
}

#[test]
fn hard_delete_removes_every_spelling() {
    let registry = run(r#"
        RECORD {"subject":"s","version":1,"magic":1,"keytype":"SCHEMA"} | {"subject":"s","version":1,"id":1,"schema":$SPACED,"deleted":false}
        RECORD {"keytype":"SCHEMA","subject":"s","version":1,"magic":0} | {"subject":"s","version":1,"id":1,"schema":$SPACED,"deleted":false}
        RECORD {"subject":"s","magic":0,"keytype":"CONFIG"} | {"compatibilityLevel":"NONE"}
        POST /subjects/s/versions $EMPTY => {"id":1,"schema":$SPACED}
        DELETE /subjects/s/versions/1 => ok
        DELETE /subjects/s/versions/1?permanent=true => ok
    "#);

    assert_eq!(registry.log.len(), 1, "only the highest ids remain");
}

#[test]
fn finds_json_that_karapace_sorted() {
    run(r#"
        RECORD {"keytype":"SCHEMA","subject":"s","version":1,"magic":1} | {"subject":"s","version":1,"id":1,"schema":$SORTED,"deleted":false,"schemaType":"JSON"}
        POST /subjects/s/versions {"schemaType":"JSON","schema":$UNSORTED} => {"id":1,"version":1}
    "#);
}

#[test]
fn karapaces_empty_value_is_a_tombstone() {
    let mut registry = run(r#"
        RECORD {"keytype":"SCHEMA","subject":"s","version":1,"magic":1} | {"id":1,"schema":$INT,"deleted":true}
        RECORD {"keytype":"CONFIG","subject":"t","magic":0} | {"compatibilityLevel":"NONE"}
    "#);

    for mut record in registry.log.clone().into_values() {
        record.value = Some(Vec::new());
        assert!(registry.append(record));
    }
    assert_eq!(registry.state.takeover_obstacles(), [""; 0]);

    registry.run(
        "
        GET /subjects?deleted=true => []
        GET /schemas/ids/1 => error 40403
        GET /config/t => error 40408
        ",
    );
}

#[test]
fn repairs_deletions_that_compaction_would_undo() {
    let mut registry = Registry::default();
    registry.run(
        r#"
        RECORD {"keytype":"SCHEMA","subject":"s","version":1,"magic":1} | {"id":7,"schema":$INT}
        RECORD {"subject":"s","version":1,"magic":1,"keytype":"SCHEMA"} | null
        RECORD {"keytype":"SCHEMA","subject":"t","version":1,"magic":0} | {"id":8,"schema":$LONG}
        RECORD {"keytype":"SCHEMA","subject":"t","version":1,"magic":1} | null
    "#,
    );

    for record in registry.state.repairs() {
        registry.append(record);
    }
    assert_eq!(registry.state.repairs(), []);

    registry.run(
        r#"
        COMPACT
        GET /subjects?deleted=true => []
        POST /subjects/s/versions $INT => {"id":9}
        "#,
    );
}

#[test]
fn cleared_versions_stay_deleted_when_their_subject_is_deleted_again() {
    run(r#"
        RECORD {"keytype":"SCHEMA","subject":"s","version":1,"magic":1} | {"id":1,"schema":$INT}
        RECORD {"keytype":"SCHEMA","subject":"s","version":2,"magic":1} | {"id":2,"schema":$LONG}
        RECORD {"keytype":"DELETE_SUBJECT","subject":"s","magic":0} | {"subject":"s","version":2}
        RECORD {"keytype":"CLEAR_SUBJECT","subject":"s","magic":0} | {"subject":"s"}
        GET /schemas/ids/2 => error 40403
        POST /subjects/s/versions $TEXT => {"id":3,"version":1}
        DELETE /subjects/s => [1]
        COMPACT
        GET /subjects/s/versions?deleted=true => [1]
    "#);
}

#[test]
fn discards_the_races_that_redpanda_lost() {
    let mut registry = run(r#"
        RECORD {"keytype":"SCHEMA","subject":"s","version":1,"magic":1,"seq":0,"node":0} | {"subject":"s","version":1,"id":1,"schema":$INT,"deleted":false}
        RECORD {"keytype":"SCHEMA","subject":"s","version":1,"magic":1,"seq":0,"node":1} | {"subject":"s","version":1,"id":1,"schema":$LONG,"deleted":false}
        RECORD {"keytype":"SCHEMA","subject":"t","version":1,"magic":1,"seq":2,"node":1} | {"subject":"t","version":1,"id":2,"schema":$LONG,"deleted":false}
        RECORD {"keytype":"DELETE_SUBJECT","subject":"t","magic":0,"seq":3,"node":1} | {"subject":"t"}
        GET /subjects => ["s"]
        GET /schemas/ids/1 => {"schema":$INT}
        RECORD {"keytype":"SCHEMA","subject":"t","version":1,"magic":1,"seq":2,"node":1} | null
        GET /schemas/ids/2 => error 40403
    "#);
    assert_eq!(registry.state.takeover_obstacles(), [""; 0]);
    assert!(registry.state.handback_warnings().concat().contains("Redpanda discarded"));

    registry.run(
        "
        DELETE /subjects/s => ok
        DELETE /subjects/s?permanent=true => ok
        COMPACT
        ",
    );
    assert!(!registry.state.handback_warnings().concat().contains("Redpanda discarded"));
}

#[test]
fn first_text_of_an_id_wins_until_it_is_deleted() {
    let mut registry = run(r#"
        RECORD {"keytype":"SCHEMA","subject":"s","version":1,"magic":1} | {"id":1,"schema":$INT}
        RECORD {"keytype":"SCHEMA","subject":"t","version":1,"magic":1} | {"id":1,"schema":$LONG}
        RECORD {"keytype":"DELETE_SUBJECT","subject":"t","magic":0} | {"subject":"t","version":1}
        GET /schemas/ids/1 => {"schema":$INT}
        GET /subjects?deleted=true => ["s"]
    "#);
    assert!(registry.state.takeover_obstacles()[0].contains(r#"subject "t" with id 1"#));

    registry.run(
        r#"
        RECORD {"keytype":"SCHEMA","subject":"s","version":1,"magic":1} | null
        COMPACT
        GET /subjects?deletedOnly=true => ["t"]
        "#,
    );
    assert_eq!(registry.state.takeover_obstacles(), [""; 0]);
}

#[test]
fn reports_obstacles_until_a_tombstone_removes_them() {
    let schema_key = r#"{"keytype":"SCHEMA","subject":"s","version":1,"magic":1}"#;

    for (key, value, obstacle) in [
        ("garbage", "{}", "offset 0 of _schemas is unreadable: invalid key"),
        (r#"{"keytype":"FUTURE"}"#, "{}", "unknown keytype"),
        (schema_key, r#"{"schema":"x"}"#, "no valid id"),
        (r#"{"keytype":"MODE","magic":0}"#, r#"{"mode":"X"}"#, "no known mode"),
        (r#"{"keytype":"NOOP", "magic":0}"#, r#"{"version":2}"#, "upgrade Ottla"),
        (r#"{"keytype":"ASSOC","tenant":"default","subject":"s"}"#, "{}", "associations"),
        (
            schema_key,
            r#"{"id":1,"schema":"x","metadata":{"properties":{"__enc__":"true"}}}"#,
            "encrypted",
        ),
        (r#"{"keytype":"CONFIG","magic":0}"#, r#"{"validateFields":true}"#, "validateFields"),
        (r#"{"keytype":"CONFIG","magic":0,"seq":9,"node":0}"#, "{}", "without its offsets"),
    ] {
        let mut registry = Registry::default();
        registry.run(&format!("RECORD {key} | {value}"));

        let obstacles = registry.state.takeover_obstacles();
        assert!(obstacles.len() == 1 && obstacles[0].contains(obstacle), "{obstacles:?}");

        registry.run(&format!("RECORD {key} | null"));
        assert_eq!(registry.state.takeover_obstacles(), [""; 0], "{key}");
        assert_eq!(registry.state.stats().unreadable_records, 0);
    }
}

#[test]
fn warns_about_features_that_other_registries_lack() {
    let plain = r#"
        POST /subjects/s/versions $INT => ok
        POST /subjects/p/versions {"schemaType":"PROTOBUF","schema":$PROTO} => ok
        PUT /config/s {"compatibility":"FULL"} => ok
    "#;
    assert_eq!(run(plain).state.handback_warnings(), [""; 0]);

    for (script, warning) in [
        ("POST /subjects/:.c:s/versions $INT => ok", "named contexts"),
        (r#"POST /subjects/s/versions {"schema":$INT,"ruleSet":{}} => ok"#, "rule sets"),
        (
            r#"POST /subjects/s/versions {"schemaType":"PROTOBUF","schema":"edition = \"2023\"; message A {}"} => ok"#,
            "edition",
        ),
        (
            r#"RECORD {"keytype":"SCHEMA","subject":"s","version":1} | {"id":1,"schemaType":"PROTOBUF","schema":"// a\n /* b */ edition=\"2023\";"}"#,
            "edition",
        ),
        (r#"PUT /config/a {"alias":"s"} => ok"#, "configs other than"),
        (r#"PUT /mode {"mode":"READONLY"} => ok"#, "modes"),
        (
            "POST /subjects/s/versions $INT => ok\nDELETE /subjects/s => ok\nDELETE /subjects/s?permanent=true => ok",
            "highest id",
        ),
    ] {
        let warnings = run(script).state.handback_warnings();
        assert!(warnings.len() == 1 && warnings[0].contains(warning), "{warnings:?}");
    }
}

#[test]
fn warns_about_references_into_the_default_context() {
    let registry = run(r#"
        POST /subjects/r/versions $EMPTY => ok
        POST /subjects/:.c:r/versions $EMPTY => ok
        POST /subjects/:.c:o/versions {"schema":$OUTER,"references":[{"name":"R","subject":"r","version":1}]} => ok
        POST /subjects/:.c:p/versions {"schema":$OUTER,"references":[{"name":"R","subject":":.:r","version":1}]} => ok
    "#);

    let warnings = registry.state.handback_warnings().concat();
    assert!(warnings.contains("cannot resolve: 1, such as id 3"), "{warnings}");
}

#[test]
fn same_text_with_another_type_or_references_is_a_conflict() {
    for difference in
        [r#""schemaType":"JSON""#, r#""references":[{"name":"R","subject":"r","version":2}]"#]
    {
        let registry = run(&format!(
            r#"
            RECORD {{"keytype":"SCHEMA","subject":"s","version":1,"magic":1}} | {{"id":1,"schema":$OUTER}}
            RECORD {{"keytype":"SCHEMA","subject":"t","version":1,"magic":1}} | {{"id":1,"schema":$OUTER,{difference}}}
            GET /subjects => ["s"]
        "#
        ));
        assert!(registry.state.takeover_obstacles()[0].contains(r#"subject "t" with id 1"#));
    }
}
