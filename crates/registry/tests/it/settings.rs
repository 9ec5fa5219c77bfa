//! Compatibility levels, configs, data contracts, aliases and modes.

use crate::harness::Registry;
use crate::script::run;

#[test]
fn level_selects_roles_and_versions() {
    // `$INT` cannot read `$EMPTY`, and neither earlier `int` can read `$LONG`.
    for (level, history, new, is_compatible) in [
        ("BACKWARD", ["$EMPTY", "$DEFAULT"], "$INT", true),
        ("BACKWARD_TRANSITIVE", ["$EMPTY", "$DEFAULT"], "$INT", false),
        ("BACKWARD_TRANSITIVE", ["$INT", "$DEFAULT"], "$LONG", true),
        ("FORWARD", ["$INT", "$DEFAULT"], "$LONG", false),
        ("FORWARD", ["$INT", "$DEFAULT"], "$EMPTY", true),
        ("FORWARD_TRANSITIVE", ["$INT", "$DEFAULT"], "$EMPTY", false),
        ("FORWARD_TRANSITIVE", ["$EMPTY", "$DEFAULT"], "$INT", true),
        ("FULL", ["$INT", "$DEFAULT"], "$EMPTY", true),
        ("FULL", ["$INT", "$DEFAULT"], "$LONG", false),
        ("FULL", ["$DEFAULT", "$EMPTY"], "$INT", false),
        ("FULL_TRANSITIVE", ["$INT", "$DEFAULT"], "$EMPTY", false),
        ("FULL_TRANSITIVE", ["$EMPTY", "$DEFAULT"], "$INT", false),
        ("NONE", ["$INT", "$DEFAULT"], "$TEXT", true),
    ] {
        let [first, second] = history;
        let result = if is_compatible { r#"{"version":3}"# } else { "error 40901" };

        Registry::default().run(&format!(
            r#"
            PUT /config/s {{"compatibility":"{level}"}} => ok
            POST /subjects/s/versions {first} => ok
            POST /subjects/s/versions {second} => ok
            POST /compatibility/subjects/s/versions {new} => {{"is_compatible":{is_compatible}}}
            POST /subjects/s/versions {new} => {result}
            "#
        ));
    }
}

#[test]
fn checks_compatibility_without_registering() {
    run(r#"
        POST /compatibility/subjects/s/versions/latest $INT => {"is_compatible":true,"messages":null}
        POST /compatibility/subjects/s/versions/1 $INT => error 40402
        PUT /config {"compatibility":"backward_transitive"} => {"compatibility":"BACKWARD_TRANSITIVE"}
        POST /subjects/s/versions $EMPTY => ok
        POST /subjects/s/versions $DEFAULT => ok
        POST /compatibility/subjects/s/versions/2?verbose=true $INT => {"is_compatible":true,"messages":[]}
        POST /compatibility/subjects/s/versions/1 $INT => {"is_compatible":false}
        POST /compatibility/subjects/s/versions {"schemaType":"JSON","schema":"{}"} => {"is_compatible":false}
        POST /compatibility/subjects/s/versions $BAD => error 42201
        POST /compatibility/subjects/s/versions?verbose=true $BAD => {"is_compatible":false}
        POST /subjects/s/versions $INT => error 40901 reading version 1
        DELETE /subjects/s/versions/1 => ok
        POST /subjects/s/versions $INT => {"version":3}
    "#);
}

#[test]
fn config_falls_back_from_subject_to_context_to_global() {
    run(r#"
        GET /config => {"compatibilityLevel":"BACKWARD"}
        GET /config/s => error 40408
        DELETE /config/s => error 40401
        PUT /config/s {"compatibility":"SIDEWAYS"} => error 42203
        PUT /config/s {"validateFields":true} => error 42203 not supported
        PUT /config/s {"normalize":"yes"} => error 42203
        PUT /config/:.__GLOBAL: {"compatibility":"NONE"} => ok
        PUT /config {"compatibility":"FULL"} => ok
        GET /config/s?defaultToGlobal=true => {"compatibilityLevel":"FULL"}
        GET /config/:.c:s?defaultToGlobal=true => {"compatibilityLevel":"NONE"}
        PUT /contexts/.c/config {"compatibility":"FORWARD"} => ok
        GET /config/:.c:s?defaultToGlobal=true => {"compatibilityLevel":"FORWARD"}
        PUT /config/s {"normalize":true,"unknown":1} => {"normalize":true,"compatibility":null,"unknown":null}
        GET /config/s => {"compatibilityLevel":"FULL","normalize":true}
        PUT /config/s {"compatibility":"NONE"} => {"compatibility":"NONE","normalize":true}
        PUT /config/s {"normalize":null} => {"compatibility":"NONE","normalize":null}
        DELETE /config/s => {"compatibilityLevel":"NONE"}
        DELETE /config => {"compatibilityLevel":"FULL"}
        GET /config/s?defaultToGlobal=true => {"compatibilityLevel":"NONE"}
    "#);
}

#[test]
fn config_relaxes_validation_and_policy() {
    run(r#"
        PUT /config/s {"validateNewSchemas":false} => ok
        POST /subjects/s/versions $BAD => {"id":1}
        DELETE /config/s => ok
        POST /subjects/s/versions?normalize=true $BAD => {"id":1}
        POST /subjects/j/versions {"schemaType":"JSON","schema":$SORTED} => ok
        POST /subjects/j/versions {"schemaType":"JSON","schema":$PROPERTY} => error 40901
        PUT /config/j {"compatibilityPolicy":"LENIENT"} => ok
        POST /subjects/j/versions {"schemaType":"JSON","schema":$PROPERTY} => {"version":2}
    "#);
}

#[test]
fn contracts_are_inherited_and_merged() {
    run(r#"
        POST /subjects/s/versions {"schema":$INT,"metadata":{"properties":{"a":"1"},"tags":null}} => {"id":1}
        POST /subjects/s/versions $INT => {"id":1}
        POST /subjects/s/versions $LONG => {"id":2,"metadata":{"properties":{"a":"1"}}}
        POST /subjects/s $LONG => {"id":2}
        POST /subjects/s/versions {"ruleSet":{"domainRules":[{"name":"r","type":"CEL","expr":"own"}]}} => {"id":3,"schema":$LONG,"ruleSet":{"domainRules":[{"kind":"TRANSFORM","mode":"WRITEREAD"}]}}
        PUT /config/s {"defaultMetadata":{"properties":{"a":"0","b":"0"}},"overrideRuleSet":{"domainRules":[{"name":"r","type":"CEL","expr":"forced"}]}} => ok
        POST /subjects/s/versions $LONG => {"id":4,"metadata":{"properties":{"a":"1","b":"0"}},"ruleSet":{"domainRules":[{"expr":"forced"}]}}
        POST /subjects/s/versions $LONG => {"id":4}
        GET /subjects/s/metadata?key=a&value=1&key=b&value=0 => {"version":4}
        GET /subjects/s/metadata?key=a&value=2 => error 40403
        GET /schemas?ruleType=CEL => [{"id":3},{"id":4}]
        POST /subjects/s/versions {"ruleSet":{"migrationRules":[{"name":"r","type":"X"}]}} => error 42210 UPGRADE
        POST /subjects/s/versions {"ruleSet":{"domainRules":[{"name":"1","type":"X"}]}} => error 42210 name
        PUT /config/s {"defaultRuleSet":{"domainRules":[{"name":"r","type":"X"},{"name":"r","type":"Y"}]}} => error 42210 two rules
        POST /subjects/s/versions {"metadata":{"properties":{"__enc__":"true"}}} => error 42201 reserved
    "#);
}

#[test]
fn compatibility_group_separates_versions() {
    run(r#"
        PUT /config/s {"compatibilityGroup":"major"} => ok
        POST /subjects/s/versions {"schema":$INT,"metadata":{"properties":{"major":"1"}}} => ok
        POST /subjects/s/versions $TEXT => error 40901
        POST /subjects/s/versions {"schema":$TEXT,"metadata":{"properties":{"major":"2"}}} => {"version":2}
        POST /subjects/s/versions {"schema":$LONG,"metadata":{"properties":{"major":"1"}}} => {"version":3}
    "#);
}

#[test]
fn alias_redirects_once() {
    run(r#"
        PUT /config/a {"alias":"s"} => {"alias":"s"}
        PUT /config {"alias":"s"} => error 42203
        POST /subjects/a/versions $INT => {"id":1}
        GET /subjects => ["s"]
        GET /subjects/a/versions/1 => {"subject":"s"}
        POST /compatibility/subjects/a/versions $TEXT => {"is_compatible":false}
        PUT /config/s {"alias":"a"} => ok
        GET /subjects/a/versions => [1]
        GET /subjects/s/versions => error 40401
        PUT /config/s {"alias":""} => ok
        GET /subjects/s/versions => [1]
    "#);
}

#[test]
fn read_only_mode_rejects_changes() {
    run(r#"
        GET /mode => {"mode":"READWRITE"}
        GET /mode/s => error 40409
        PUT /mode {"mode":"FORWARD"} => error 42204
        PUT /mode {} => error 42204
        POST /subjects/s/versions $INT => ok
        PUT /mode {"mode":"readonly"} => {"mode":"READONLY"}
        GET /mode/s?defaultToGlobal=true => {"mode":"READONLY"}
        POST /subjects/s/versions $INT => {"id":1}
        POST /subjects/s/versions $LONG => error 42205
        DELETE /subjects/s => error 42205
        DELETE /subjects/s/versions/1 => error 42205
        PUT /config/s {"compatibility":"NONE"} => error 42205
        PUT /mode/s {"mode":"READWRITE"} => ok
        POST /subjects/s/versions $LONG => {"id":2}
        PUT /mode {"mode":"READONLY_OVERRIDE"} => ok
        DELETE /subjects/s => error 42205
        DELETE /mode?recursive=true => {"mode":"READONLY_OVERRIDE"}
        DELETE /mode/s => error 40401
        DELETE /subjects/s => [1,2]
    "#);
}

#[test]
fn import_keeps_ids_versions_and_texts() {
    run(r#"
        POST /subjects/s/versions {"schema":$INT,"id":10} => error 42205 not in IMPORT mode
        POST /subjects/s/versions $INT => {"id":1}
        PUT /mode/s {"mode":"IMPORT"} => error 42205 force
        DELETE /subjects/s => ok
        PUT /mode/s {"mode":"IMPORT"} => ok
        GET /schemas/ids/1 => error 40403
        POST /subjects/s/versions $INT => error 42205 needs an id
        POST /subjects/s/versions {"schema":$SPACED,"id":10,"version":7} => {"id":10,"version":7,"schema":$SPACED}
        POST /subjects/s/versions {"schema":$SPACED,"id":10} => {"version":7}
        POST /subjects/s/versions {"schema":$INT,"id":10,"version":8} => error 42205 another schema
        POST /subjects/s/versions {"schema":$INT,"id":11,"version":7} => error 42205 has id 10
        POST /subjects/s/versions {"schema":"unparsable","id":5,"version":2} => ok
        GET /schemas/ids/5 => {"schema":"unparsable"}
        GET /subjects/s/versions => [2,7]
        DELETE /mode/s => {"mode":"IMPORT"}
        POST /subjects/s/versions $EMPTY => {"id":10,"version":7}
        POST /subjects/s/versions $DEFAULT => {"id":11,"version":8}
        PUT /config/s {"compatibility":"BACKWARD_TRANSITIVE"} => ok
        POST /compatibility/subjects/s/versions $EMPTY => error 42201 cannot compare with version 2
    "#);
}

#[test]
fn ids_and_versions_do_not_overflow() {
    run(r#"
        PUT /mode {"mode":"IMPORT"} => ok
        POST /subjects/s/versions {"schema":$INT,"id":2147483647,"version":2147483647} => error 42202
        POST /subjects/s/versions {"schema":$INT,"id":2147483647,"version":2147483646} => ok
        DELETE /mode => ok
        POST /subjects/s/versions $LONG => error 42205 no version numbers left
        POST /subjects/t/versions $LONG => error 42205 no ids left
        DELETE /subjects/s => ok
        DELETE /subjects/s?permanent=true => ok
        COMPACT
        POST /subjects/t/versions $INT => error 42205 no ids left
        POST /subjects/:.c:t/versions $INT => {"id":1}
    "#);
}
