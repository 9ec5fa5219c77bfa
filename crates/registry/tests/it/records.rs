//! The exact bytes of the records that are written, which other registries must be able to read.

use crate::harness::Registry;
use crate::script::expand;

#[test]
fn writes_records_in_confluents_format() {
    let mut registry = Registry::default();
    registry.run(r#"
        PUT /config {"compatibility":"NONE"} => ok
        PUT /config {"compatibility":"NONE"} => ok
        PUT /mode/s {"mode":"READWRITE"} => ok
        POST /subjects/s/versions $INT => ok
        POST /subjects/s/versions $INT => ok
        POST /subjects/:.c:j/versions {"schemaType":"JSON","schema":"{}","metadata":{"properties":{"a":"b"}}} => ok
        POST /subjects/s/versions $LONG => ok
        DELETE /subjects/s/versions/2 => ok
        DELETE /subjects/s => ok
        DELETE /subjects/s?permanent=true => ok
    "#);

    let expected = r#"
{"keytype":"CONFIG","magic":0} | {"compatibilityLevel":"NONE"}
{"keytype":"MODE","subject":"s","magic":0} | {"subject":"s","mode":"READWRITE"}
{"keytype":"SCHEMA","subject":"s","version":1,"magic":1} | {"subject":"s","version":1,"id":1,"schema":$INT,"deleted":false}
{"keytype":"CONTEXT","tenant":"default","context":".c","magic":0} | {"tenant":"default","context":".c"}
{"keytype":"SCHEMA","subject":":.c:j","version":1,"magic":1} | {"subject":":.c:j","version":1,"id":1,"schemaType":"JSON","metadata":{"properties":{"a":"b"}},"schema":"{}","deleted":false}
{"keytype":"SCHEMA","subject":"s","version":2,"magic":1} | {"subject":"s","version":2,"id":2,"schema":$LONG,"deleted":false}
{"keytype":"SCHEMA","subject":"s","version":2,"magic":1} | {"subject":"s","version":2,"id":2,"schema":$LONG,"deleted":true}
{"keytype":"DELETE_SUBJECT","subject":"s","magic":0} | {"subject":"s","version":2}
{"keytype":"NOOP", "magic":0} | {"version":1,"highestIds":{".":2,".c":1}}
{"keytype":"SCHEMA","subject":"s","version":2,"magic":1} | null
{"keytype":"SCHEMA","subject":"s","version":1,"magic":1} | null
{"keytype":"MODE","subject":"s","magic":0} | null
"#;

    let written = registry.log.values().map(|record| {
        let value = str::from_utf8(record.value.as_deref().unwrap_or(b"null")).unwrap();
        format!("{} | {value}", str::from_utf8(&record.key).unwrap())
    });
    assert_eq!(written.collect::<Vec<_>>(), expand(expected).trim().lines().collect::<Vec<_>>());
}
