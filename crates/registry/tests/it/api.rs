//! Subjects, versions, ids, lookups, references, deletions and contexts.

use std::sync::Arc;

use ottla_registry::{
    AllowAll, ApiError, Guid, Request, RequestKind, SchemaId, SchemaKey, execute,
};

use crate::harness::Registry;
use crate::script::{expand, run};

#[test]
fn serves_static_endpoints_and_rejects_malformed_requests() {
    run(r#"
        GET / => {}
        GET /schemas/types => ["AVRO","JSON","PROTOBUF"]
        GET /v1/metadata/id => {"scope":{"path":[]}}
        GET /v1/metadata/version => {"version":"8.3.0"}
        GET /associations/resources/-/t?resourceType=topic => []
        POST /associations {} => error 404
        GET /subjects/ => []
        GET /nothing => error 404
        DELETE /config// => error 404
        PUT /subjects/s => error 405
        POST /schemas => error 405
        GET /subjects/%ff/versions => error 400
        GET /subjects?limit=x => error 400
        GET /subjects/s/versions/0 => error 42202
        GET /schemas/ids/x => error 40403
        GET /schemas/guids/1 => error 40403
        POST /subjects/s/versions [] => error 400
        POST /subjects/s/versions {"schema":1} => error 400
        POST /subjects/s/versions {} => error 42201 missing or empty
        POST /subjects/s/versions {"schema":"{"} => error 42201
        POST /subjects/s/versions {"schema":$INT,"schemaType":"XML"} => error 42201 XML
        POST /subjects/s/versions $BAD => error 42201
        POST /subjects/a%0Ab/versions $INT => error 42208
        POST /subjects/__GLOBAL/versions $INT => error 42208
        POST /subjects/:.__GLOBAL:s/versions $INT => error 42208
        POST /subjects/:.c:/versions $INT => error 42208
        GET /subjects?deleted=true => []
    "#);
}

#[test]
fn registration_of_a_descriptor_returns_no_text() {
    let body = br#"{"schemaType":"PROTOBUF","schema":"IgMKAU1iBnByb3RvMw=="}"#;
    let request = Request::parse("POST", "/subjects/s/versions", "", body).unwrap();

    let (state, cache, settings) = Default::default();
    let outcome = execute(&state, &cache, &settings, &AllowAll::default(), &request).unwrap();
    assert!(
        outcome.body.contains("\"id\":1") && !outcome.body.contains("\"schema\""),
        "{}",
        outcome.body
    );
}

#[test]
fn registers_and_reads_versions() {
    run(r#"
        POST /subjects/s/versions $SPACED => {"id":1,"version":1,"schema":$EMPTY}
        POST /subjects/s/versions {"schema":$EMPTY,"id":0,"references":null,"metadata":null,"x":1} => {"id":1,"version":1}
        POST /subjects/s/versions $DEFAULT => {"id":2,"version":2}
        POST /subjects/s/versions $EMPTY => {"id":1,"version":1}
        POST /subjects/a%2Fb+c/versions $DEFAULT => {"id":2,"version":1}
        POST /subjects/p/versions {"schemaType":"PROTOBUF","schema":$PROTO} => {"id":3}
        GET /subjects => ["a/b+c","p","s"]
        GET /subjects?offset=1&limit=1 => ["p"]
        GET /subjects?subjectPrefix=a%2F&limit=-1 => ["a/b+c"]
        GET /subjects/s/versions => [1,2]
        GET /subjects/s/versions/latest => {"subject":"s","version":2,"id":2,"schema":$DEFAULT}
        GET /subjects/s/versions/-1 => {"version":2}
        GET /subjects/s/versions/1/schema => {"name":"R","fields":[]}
        GET /subjects/s/versions/3 => error 40402
        GET /subjects/x/versions/1 => error 40401
        GET /schemas/ids/3 => {"schemaType":"PROTOBUF","schema":$PROTO,"maxId":null}
        GET /schemas/ids/1?fetchMaxId=true&format=unknown => {"schema":$EMPTY,"maxId":3}
        GET /schemas/ids/1/schema => {"name":"R"}
        GET /schemas/ids/2/subjects => ["a/b+c","s"]
        GET /schemas/ids/2/versions => [{"subject":"a/b+c","version":1},{"subject":"s","version":2}]
        GET /schemas/ids/4 => error 40403
        GET /schemas?subjectPrefix=s => [{"id":1},{"id":2}]
        GET /schemas?latestOnly=true&offset=1 => [{"subject":"p"},{"subject":"s","version":2}]
    "#);
}

/// The expected GUIDs were computed separately, from the documented byte sequence.
#[test]
fn guid_covers_text_references_metadata_and_rules() {
    run(r#"
        POST /subjects/s/versions $EMPTY => {"guid":"74eac7ad-f8e9-b2da-013c-1887a2f89163"}
        GET /schemas/guids/74eac7ad-f8e9-b2da-013c-1887a2f89163 => {"schema":$EMPTY}
        POST /subjects/:.c:s/versions $EMPTY => ok
        GET /schemas/guids/74eac7ad-f8e9-b2da-013c-1887a2f89163/ids => [{"context":".","id":1},{"context":".c","id":1}]
        POST /subjects/t/versions {"schema":$OUTER,"references":[{"name":"R","subject":"s","version":1}],"metadata":{"sensitive":["k"],"properties":{"k":"v"},"tags":{"p":["B","A"]}},"ruleSet":{"domainRules":[{"name":"n","type":"CEL","expr":"e","disabled":true}]}} => {"guid":"5b17d458-af95-11a9-6ec8-f2a253f1f432"}

        POST /subjects/u/versions {"schema":$INT,"metadata":{"properties":{"ab":"c"}}} => ok
        POST /subjects/v/versions {"schema":$INT,"metadata":{"properties":{"a":"bc"}}} => error 42201 same GUID
    "#);
}

#[test]
fn explicit_version_must_be_the_next_one() {
    run(r#"
        POST /subjects/s/versions {"schema":$INT,"version":2} => error 42201 next version
        POST /subjects/s/versions {"schema":$INT,"version":1} => {"id":1,"metadata":{"properties":{"confluent:version":"1"}}}
        POST /subjects/s/versions {"schema":$INT,"version":1} => {"id":1,"version":1}
        POST /subjects/s/versions $INT => {"id":1,"version":1}
        POST /subjects/s/versions $DEFAULT => {"id":2,"metadata":{"properties":{"confluent:version":"2"}}}
        POST /subjects/s/versions {"schema":$INT,"version":-1} => {"id":3,"version":3}
        POST /subjects/s/versions {"schema":$INT,"version":-1} => {"id":3,"version":3}
        POST /subjects/s {"schema":$INT,"metadata":{"properties":{"confluent:version":"1"}}} => {"version":1}
    "#);
}

#[test]
fn lookup_tolerates_spelling_and_names_the_nearest_version() {
    run(r#"
        POST /subjects/s $EMPTY => error 40401
        POST /subjects/s/versions $TEXT => {"id":1}
        POST /subjects/s/versions $EMPTY => {"id":2}
        POST /subjects/s $SPACED => {"subject":"s","version":2,"id":2,"schema":$EMPTY}
        POST /subjects/s $HINTED => {"version":1,"schema":$TEXT}
        POST /subjects/s $LONG => error 40403 version 1, which has `
        POST /subjects/s {"schema":$EMPTY,"metadata":{"properties":{"a":"b"}}} => error 40403 version 2, which has other metadata
        POST /subjects/s {"schema":"{"} => error 42201
        DELETE /subjects/s/versions/2 => 2
        POST /subjects/s $EMPTY => error 40403
        POST /subjects/s?deleted=true $EMPTY => {"version":2,"deleted":true}
        POST /subjects/s/versions $HINTED => {"id":3}
        POST /subjects/s $TEXT => {"id":1}
    "#);
}

#[test]
fn normalizes_by_parameter_or_config() {
    run(r#"
        POST /subjects/s/versions {"schemaType":"JSON","schema":$UNSORTED} => {"id":1,"schema":$UNSORTED}
        POST /subjects/s {"schemaType":"JSON","schema":$SORTED} => {"id":1}
        POST /subjects/t/versions?normalize=true {"schemaType":"JSON","schema":$UNSORTED} => {"id":2,"schema":$SORTED}
        PUT /config {"normalize":true} => ok
        PUT /config/u {"compatibility":"NONE"} => ok
        POST /subjects/u/versions {"schemaType":"JSON","schema":$UNSORTED} => {"id":2}
        POST /subjects/v/versions {"schemaType":"JSON","schema":"{}","references":[{"name":"a","subject":"t","version":1},{"name":"b","subject":"s","version":1}]} => {"references":[{"subject":"s"},{"subject":"t"}]}
    "#);
}

#[test]
fn references_resolve_and_prevent_deletion() {
    run(r#"
        POST /subjects/o/versions {"schema":$OUTER,"references":[{"name":"R","subject":"r","version":1}]} => error 42201 register it first
        POST /subjects/r/versions $EMPTY => {"id":1}
        POST /subjects/o/versions {"schema":$OUTER,"references":[{"name":"R","subject":"r","version":-1}]} => {"id":2,"references":[{"version":1}]}
        POST /subjects/t/versions {"schema":$TOP,"references":[{"name":"O","subject":"o","version":1}]} => {"id":3}
        POST /subjects/o $INLINED => {"id":2}
        POST /subjects/o/versions $INLINED => {"id":2}
        GET /schemas/ids/2?format=resolved => {"schema":$INLINED}
        GET /subjects/r/versions/1/referencedby => [2]
        DELETE /subjects/r => error 42206 subject "o"
        DELETE /subjects/o/versions/1 => error 42206
        DELETE /subjects/t => [1]
        DELETE /subjects/o => [1]
        GET /subjects/o/versions/1/referencedby => []
        GET /subjects/o/versions/1/referencedby?deleted=true => [3]
        GET /schemas/ids/3?format=resolved => ok
        POST /subjects/u/versions {"schema":$TOP,"references":[{"name":"O","subject":"o","version":1}]} => error 42201
        DELETE /subjects/o?permanent=true => error 42206
        DELETE /subjects/t?permanent=true => [1]
        DELETE /subjects/o?permanent=true => [1]
        DELETE /subjects/r => [1]
    "#);
}

#[test]
fn deletes_softly_and_then_permanently() {
    run(r#"
        DELETE /subjects/s => error 40401
        PUT /config/s {"compatibility":"FULL"} => ok
        POST /subjects/s/versions $INT => {"id":1}
        POST /subjects/s/versions $DEFAULT => {"id":2}
        DELETE /subjects/s?permanent=true => error 40405
        DELETE /subjects/s/versions/2?permanent=true => error 40407
        DELETE /subjects/s/versions/3 => error 40402
        DELETE /subjects/s/versions/latest => 2
        DELETE /subjects/s/versions/2 => error 40406
        GET /subjects/s/versions?deletedOnly=true => [2]
        GET /subjects/s/versions?deletedAsNegative=true => [1,-2]
        GET /subjects/s/versions/2 => error 40402
        GET /schemas/ids/2 => {"schema":$DEFAULT}
        GET /schemas/ids/2/versions => []
        DELETE /subjects/s => [1]
        DELETE /subjects/s => error 40404
        GET /subjects => []
        GET /subjects?deletedOnly=true => ["s"]
        GET /subjects/s/versions => error 40401
        GET /config/s => {"compatibilityLevel":"FULL"}
        POST /subjects/s/versions $INT => {"id":1,"version":3}
        GET /subjects/s/versions?deleted=true => [2,3]
        DELETE /subjects/s/versions/2?permanent=true => 2
        GET /schemas/ids/2 => error 40403
        DELETE /subjects/s => [3]
        DELETE /subjects/s?permanent=true => [3]
        GET /config/s => error 40408
        COMPACT
        POST /subjects/s/versions $INT => {"id":3,"version":1}
    "#);
}

#[test]
fn contexts_have_their_own_ids_and_references() {
    run(r#"
        POST /subjects/s/versions $INT => {"id":1}
        POST /subjects/:.c:r/versions $EMPTY => {"id":1}
        POST /contexts/c/subjects/o/versions {"schema":$OUTER,"references":[{"name":"R","subject":"r","version":1}]} => {"id":2}
        GET /contexts => [".",".c"]
        GET /contexts?contextPrefix=.c => [".c"]
        GET /subjects => ["s",":.c:o",":.c:r"]
        GET /subjects?subjectPrefix= => ["s"]
        GET /contexts/.c/subjects => [":.c:o",":.c:r"]
        GET /schemas => [{"subject":"s"}]
        GET /subjects/:.::.:s/versions/1 => {"subject":"s"}
        GET /schemas/ids/1 => {"schema":$INT}
        GET /schemas/ids/1?subject=:.c: => {"schema":$EMPTY}
        GET /schemas/ids/1?subject=r => {"schema":$EMPTY}
        GET /schemas/ids/1?subject=unknown => {"schema":$INT}
        GET /schemas/ids/2 => error 40403
        GET /contexts/.c/schemas/ids/2?referenceFormat=qualified => {"references":[{"subject":":.c:r"}]}
        GET /subjects/r/versions/1 => {"subject":":.c:r"}
        DELETE /subjects/r => error 40401
        DELETE /contexts/.c => error 42211
        DELETE /subjects/:.c:o => ok
        DELETE /subjects/:.c:o?permanent=true => ok
        DELETE /subjects/:.c:r => ok
        DELETE /subjects/:.c:r?permanent=true => ok
        DELETE /contexts/.c => ok
        COMPACT
        GET /contexts => ["."]
        POST /subjects/:.c:r/versions $INT => {"id":3}
    "#);
}

#[test]
fn id_that_is_chosen_among_contexts_is_provisional() {
    let mut registry = run("POST /subjects/s/versions $INT => ok");
    assert!(!registry.send("GET", "/schemas/ids/1?subject=t", "").unwrap().is_provisional);

    registry.run("POST /subjects/:.c:r/versions $EMPTY => ok");
    for (subject, expected) in
        [("", false), ("s", false), (":.c:r", false), ("r", true), ("t", true)]
    {
        let outcome =
            registry.send("GET", &format!("/schemas/ids/1?subject={subject}"), "").unwrap();
        assert_eq!(outcome.is_provisional, expected, "{subject}");
    }
}

#[test]
fn harmful_change_warns_or_is_rejected() {
    let body = expand(r#"{"schema":$MICROS}"#);
    let mut registry = run("POST /subjects/s/versions $MILLIS => ok");

    let checked = registry.send("POST", "/compatibility/subjects/s/versions", &body).unwrap();
    assert_eq!((checked.body.as_str(), checked.warnings.len()), (r#"{"is_compatible":true}"#, 1));

    registry.settings.rejects_warnings = true;
    registry.run("POST /subjects/s/versions $MICROS => error 40901 timestamp-micros");

    registry.settings.rejects_warnings = false;
    let registered = registry.send("POST", "/subjects/s/versions", &body).unwrap();
    assert_eq!(registered.warnings, checked.warnings);
    assert_eq!(registered.audit.unwrap(), r#"registered version 2 of subject "s" with id 2"#);
}

#[test]
fn finds_schemas_for_validation_only_in_their_subject() {
    let registry = run("
        POST /subjects/:.c:s/versions $LONG => ok
        POST /subjects/s/versions $INT => ok
        POST /subjects/t/versions $EMPTY => ok
        DELETE /subjects/s => ok
    ");
    let state = &registry.state;
    let id = SchemaKey::Id(SchemaId(1));
    let guid = state.find(id).unwrap().guid();

    for key in [id, SchemaKey::Guid(guid)] {
        assert_eq!(state.find_in_subject("s", key).unwrap().id(), SchemaId(1));
        for other in ["t", "unknown", ":.c:s"] {
            assert!(state.find_in_subject(other, key).is_none(), "{other}");
        }
    }

    assert_eq!(Guid::parse(&guid.to_string()), Some(guid));
    assert!(state.find(SchemaKey::Guid(Guid([0; 16]))).is_none());
}

#[test]
fn cache_notices_that_a_reference_has_changed() {
    let mut registry = Registry::default();
    let compile = |registry: &Registry| {
        let stored = registry.state.find(SchemaKey::Id(SchemaId(2))).unwrap();
        registry.cache.compile(&registry.state, stored)
    };

    registry.run(r#"
        PUT /mode {"mode":"IMPORT"} => ok
        POST /subjects/o/versions {"id":2,"schema":$OUTER,"references":[{"name":"R","subject":"r","version":1}]} => ok
    "#);
    assert_eq!(compile(&registry).unwrap_err().code(), 42201);

    registry.run(r#"POST /subjects/r/versions {"id":1,"schema":$EMPTY} => ok"#);
    let first = compile(&registry).unwrap();
    assert!(Arc::ptr_eq(&first, &compile(&registry).unwrap()));

    registry.run(r#"RECORD {"keytype":"SCHEMA","subject":"r","version":1,"magic":1} | {"id":1,"schema":$INT}"#);
    assert_ne!(compile(&registry).unwrap().lookup_key(), first.lookup_key());
}

#[test]
fn classifies_requests_and_errors() {
    for (method, path, query, kind, may_parse) in [
        ("GET", "/schemas/types", "", RequestKind::Static, false),
        ("GET", "/schemas/ids/1", "subject=s", RequestKind::ById, false),
        ("GET", "/schemas/ids/1/schema", "format=serialized", RequestKind::ById, true),
        ("GET", "/schemas/ids/1", "fetchMaxId=true", RequestKind::Read, false),
        ("GET", "/schemas/ids/1/versions", "", RequestKind::Read, false),
        ("POST", "/subjects/s", "", RequestKind::Read, true),
        ("POST", "/subjects/s/versions", "", RequestKind::Write, true),
        ("PUT", "/config", "", RequestKind::Write, false),
    ] {
        let request = Request::parse(method, path, query, b"{}").unwrap();
        assert_eq!((request.kind(), request.may_parse_schemas()), (kind, may_parse), "{path}");
    }

    assert_eq!(ApiError::new(405, "").status(), 405);
    assert_eq!(ApiError::new(40403, "").status(), 404);
    assert_eq!(ApiError::new(50001, "a\"").body(), r#"{"error_code":50001,"message":"a\""}"#);
}

#[test]
fn schema_by_id_names_the_subject_whose_context_has_its_references() {
    let mut registry = run(r#"
        POST /subjects/r/versions $INT => ok
        POST /subjects/:.c:r/versions $EMPTY => ok
        POST /subjects/:.c:o/versions {"schema":$OUTER,"references":[{"name":"R","subject":"r","version":1}]} => {"id":2}
        POST /subjects/:.c:p/versions {"schema":$OUTER,"references":[{"name":"R","subject":"r","version":1}]} => {"id":2}
        GET /schemas/ids/2?subject=:.c:p => {"subject":":.c:p","version":1,"id":2}
        GET /schemas/ids/2?subject=p => {"subject":":.c:p","version":1}
        GET /contexts/.c/schemas/ids/2 => {"subject":":.c:o","version":1}
        GET /schemas/ids/1?subject=r => {"subject":null,"version":null}
    "#);

    let guid = registry.get("/contexts/c/schemas/ids/2")["guid"].as_str().unwrap().to_owned();
    registry.run(&format!(r#"GET /schemas/guids/{guid}?subject=o => {{"subject":null}}"#));
}

#[test]
fn lists_schemas_with_their_aliases() {
    run(r#"
        POST /subjects/s/versions $INT => ok
        POST /subjects/t/versions $INT => ok
        POST /subjects/:.c:x/versions $INT => ok
        PUT /config/a {"alias":"s"} => ok
        PUT /config/b {"alias":"s"} => ok
        PUT /config/dangling {"alias":"unknown"} => ok
        PUT /config/:.c:a {"alias":"x"} => ok
        GET /schemas => [{"aliases":null},{"aliases":null}]
        GET /schemas?aliases=true => [{"subject":"s","aliases":["a","b"]},{"subject":"t","aliases":null}]
        GET /schemas?aliases=true&subjectPrefix=a => [{"subject":"s","aliases":["a"]}]
        GET /schemas?aliases=true&subjectPrefix=:*:a => [{"subject":":.c:x","aliases":[":.c:a"]},{"subject":"s"}]
        GET /schemas?subjectPrefix=a => []
    "#);
}

#[test]
fn honors_or_rejects_every_option() {
    run(r#"
        POST /subjects/s/versions {"schema":$INT,"schemaTagsToAdd":[],"schemaTagsToRemove":null,"propagateSchemaTags":false} => ok
        POST /subjects/s/versions {"schema":$INT,"schemaTagsToAdd":[{}]} => error 42201 not supported
        POST /subjects/s/versions {"schema":$INT,"schemaTagsToRemove":[{}]} => error 42201 not supported
        POST /subjects/s/versions {"schema":$INT,"propagateSchemaTags":true} => error 42201 not supported
        GET /schemas/ids/1?findTags=PII => error 400 findTags
        GET /subjects/s/versions/1?format=logical => error 400 format=logical
        GET /schemas?resourceType=topic => []
        GET /schemas?associationType=value => []
        GET /schemas?lifecycle=STRONG => []
        GET /schemas?lifecycle=STRONG&lifecycle=NONE => [{"subject":"s"}]
        POST /subjects/s/versions?force=false $TEXT => error 40901
        POST /subjects/s/versions?force=true $BAD => error 42201
        POST /subjects/s/versions?force=true $TEXT => {"version":2}
    "#);
}
