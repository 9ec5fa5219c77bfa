//! The permissions that each request needs, and what a denied caller can learn.

use std::cell::RefCell;

use ottla_registry::{Access, Operation, Resource};

use crate::harness::Registry;
use crate::script::run;

/// Permissions such as `Describe s` and `AlterConfigs cluster`.
#[derive(Default)]
struct Grants {
    permissions: Vec<&'static str>,
    audited: RefCell<Vec<String>>,
}

impl Grants {
    fn new(permissions: &[&'static str]) -> Self {
        Self { permissions: permissions.to_vec(), ..Self::default() }
    }
}

impl Access for Grants {
    fn require(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.audited.borrow_mut().push(permission(operation, resource));
        self.allows(operation, resource)
    }

    fn allows(&self, operation: Operation, resource: Resource<'_>) -> bool {
        self.permissions.contains(&permission(operation, resource).as_str())
    }
}

fn permission(operation: Operation, resource: Resource<'_>) -> String {
    match resource {
        Resource::Subject(subject) => format!("{operation:?} {subject}"),
        _ => format!("{operation:?} cluster"),
    }
}

fn populated() -> Registry {
    let mut registry = Registry::default();
    registry.run(r#"
        POST /subjects/r/versions $EMPTY => {"id":1}
        POST /subjects/o/versions {"schema":$OUTER,"references":[{"name":"R","subject":"r","version":1}]} => {"id":2}
        POST /subjects/t/versions {"schema":$TOP,"references":[{"name":"O","subject":"o","version":1}]} => {"id":3}
        POST /subjects/s/versions $INT => {"id":4}
        POST /subjects/u/versions $INT => {"id":4}
        POST /subjects/:.c:x/versions $LONG => {"id":1}
        PUT /config/a {"alias":"s"} => ok
        PUT /mode/i {"mode":"IMPORT"} => ok
    "#);
    registry
}

#[test]
fn each_request_needs_exactly_its_permissions() {
    let cases: &[(&str, &[&str])] = &[
        ("GET /subjects/s/versions", &["Describe s"]),
        ("GET /subjects/:.:s/versions/1", &["Describe s"]),
        ("GET /contexts/c/subjects/x/versions/1/schema", &["Describe :.c:x"]),
        ("GET /subjects/r/versions/1/referencedby", &["Describe r"]),
        ("GET /schemas/ids/3", &["Describe t"]),
        ("POST /subjects/s $INT", &["Describe s"]),
        ("POST /compatibility/subjects/s/versions $INT", &["Describe s"]),
        ("POST /subjects/s/versions $LONG", &["Write s"]),
        ("POST /subjects/s/versions?force=true $TEXT", &["Write s", "AlterConfigs s"]),
        ("POST /subjects/a/versions $LONG", &["Write a", "Write s"]),
        (
            r#"POST /subjects/n/versions {"schema":$OUTER,"references":[{"name":"R","subject":"r","version":1}]}"#,
            &["Write n", "Describe r"],
        ),
        (
            r#"POST /subjects/i/versions {"schema":$TEXT,"id":9}"#,
            &["Write i", "AlterConfigs cluster"],
        ),
        ("DELETE /subjects/s", &["Delete s"]),
        ("DELETE /subjects/a/versions/1", &["Delete a", "Delete s"]),
        ("DELETE /contexts/empty", &["AlterConfigs cluster"]),
        ("GET /config/a", &["DescribeConfigs a"]),
        ("GET /mode", &["DescribeConfigs cluster"]),
        ("DELETE /config/a", &["AlterConfigs a"]),
        (r#"PUT /config/b {"alias":"s"}"#, &["AlterConfigs b", "Describe s"]),
        (r#"PUT /config/:.c {"normalize":true}"#, &["AlterConfigs cluster"]),
        (r#"PUT /mode/s {"mode":"READONLY"}"#, &["AlterConfigs s"]),
        (r#"PUT /mode/n {"mode":"IMPORT"}"#, &["AlterConfigs n", "AlterConfigs cluster"]),
    ];

    for (request, permissions) in cases {
        let mut registry = populated();
        for index in 0..permissions.len() {
            let mut grants = Grants::new(permissions);
            grants.permissions.remove(index);
            registry.run_as(&grants, &format!("{request} => error 40301"));
        }

        let grants = Grants::new(permissions);
        registry.run_as(&grants, &format!("{request} => ok"));
        assert_eq!(*grants.audited.borrow(), *permissions, "{request}");
    }
}

#[test]
fn denial_precedes_parsing_and_hides_what_exists() {
    populated().run_as(&Grants::new(&["Write n"]), r#"
        POST /subjects/s/versions {"schema":"{"} => error 40301
        POST /subjects/n/versions {"schema":"{","references":[{"name":"R","subject":"unknown","version":-1}]} => error 40301
        GET /subjects/unknown/versions/1 => error 40301
        GET /subjects/s/versions/9 => error 40301
        GET /schemas/ids/4 => error 40301 does not exist, or
        GET /schemas/ids/99 => error 40301 does not exist, or
        GET /schemas/ids/4?subject=s => error 40301
        GET /associations/resources/-/s => []
    "#);

    let grants = Grants::new(&["Describe s", "Describe x", "Describe cluster"]);
    populated().run_as(
        &grants,
        "
        GET /schemas/ids/3?subject=s => error 40403
        GET /schemas/ids/99?subject=s => error 40403
        GET /schemas/ids/1?subject=x => error 40403
        GET /subjects/x/versions/1 => error 40401
        ",
    );
    assert_eq!(grants.audited.borrow()[0], "Describe t");
}

#[test]
fn lists_are_filtered() {
    let grants = Grants::new(&["Describe s", "Describe r", "Delete r"]);

    populated().run_as(
        &grants,
        r#"
        GET /subjects => ["r","s"]
        GET /subjects?offset=1 => ["s"]
        GET /schemas?subjectPrefix=:*: => [{"subject":"r"},{"subject":"s"}]
        GET /schemas?aliases=true => [{"subject":"r"},{"subject":"s","aliases":null}]
        GET /contexts => ["."]
        GET /schemas/ids/4/subjects => ["s"]
        GET /schemas/ids/4/versions => [{"subject":"s"}]
        GET /subjects/r/versions/1/referencedby => []
        DELETE /subjects/r => error 42206 by another subject
        "#,
    );
}

#[test]
fn reader_of_a_schema_may_read_its_references() {
    let mut registry = populated();
    registry.run("POST /subjects/r/versions $DEFAULT => ok");

    registry.run_as(
        &Grants::new(&["Describe t"]),
        r#"
        GET /schemas/ids/1 => {"schema":$EMPTY}
        GET /schemas/ids/1/subjects => []
        GET /subjects/o/versions/1 => {"id":2}
        GET /subjects/r/versions/1?deleted=true => {"id":1}
        GET /subjects/r/versions/2 => error 40301
        GET /subjects/r/versions/latest => error 40301
        GET /subjects/r/versions => error 40301
        "#,
    );
}

#[test]
fn entering_import_mode_needs_permission_for_what_it_deletes() {
    let mut registry = run("
        POST /subjects/s/versions $INT => ok
        DELETE /subjects/s => ok
    ");

    let grants = Grants::new(&["AlterConfigs cluster"]);
    registry.run_as(&grants, r#"PUT /mode {"mode":"IMPORT"} => error 40301 Delete"#);
}

#[test]
fn alias_does_not_reveal_its_target() {
    let mut registry = populated();
    let grants = Grants::new(&["Describe a"]);

    let error = registry.send_as(&grants, "GET", "/subjects/a/versions", "").unwrap_err();
    assert!(error.code() == 40301 && !error.to_string().contains(r#""s""#), "{error}");
    registry.run_as(&grants, "GET /schemas?aliases=true => []");
}

#[test]
fn read_from_another_context_is_audited() {
    let grants = Grants::new(&["Describe x", "Describe :.c:x"]);

    populated().run_as(&grants, r#"GET /subjects/x/versions/1 => {"subject":":.c:x"}"#);
    assert_eq!(*grants.audited.borrow(), grants.permissions);
}

#[test]
fn schema_by_id_names_only_a_subject_that_the_caller_may_describe() {
    let mut registry = run(r#"
        POST /subjects/:.c:a/versions $EMPTY => {"id":1}
        POST /subjects/:.c:b/versions $EMPTY => {"id":1}
        POST /subjects/:.c:o/versions {"schema":$OUTER,"references":[{"name":"R","subject":"a","version":1}]} => ok
    "#);

    for (permission, subject) in [("Describe :.c:b", r#"":.c:b""#), ("Describe :.c:o", "null")] {
        let line = format!(r#"GET /schemas/ids/1?subject=:.c:a => {{"subject":{subject}}}"#);
        registry.run_as(&Grants::new(&[permission]), &line);
    }
}
