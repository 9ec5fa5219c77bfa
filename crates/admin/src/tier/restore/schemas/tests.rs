//! The contents of a restored `_schemas`, for made-up copies.

use ottla_registry::{SchemaId, SchemaKey};
use ottla_tier::SchemasRecord;
use ottla_types::Offset;
use serde_json::{Value, json};

use super::log::{Progress, RestoredLog, replay};

/// Version 1 of `subject`, whose schema is the Avro type `name`.
fn version(offset: u64, seq: Option<u64>, subject: &str, id: i32, name: &str) -> SchemasRecord {
    let key =
        json!({"keytype": "SCHEMA", "subject": subject, "version": 1, "magic": 1, "seq": seq});
    let schema = json!(name).to_string();
    let value = json!({"subject": subject, "version": 1, "id": id, "schema": schema});

    SchemasRecord::new(Offset(offset), Some(key.to_string().into()), Some(value.to_string().into()))
}

fn restore(copy: Option<&[SchemasRecord]>) -> (RestoredLog, Vec<SchemasRecord>) {
    let log = RestoredLog::new(copy).unwrap();
    let records = log.records_from(Offset::ZERO).collect();
    (log, records)
}

fn highest_ids(records: &[SchemasRecord]) -> Value {
    let value = records.last().unwrap().value.as_ref().unwrap();
    serde_json::from_slice::<Value>(value).unwrap()["highestIds"].take()
}

#[test]
fn gaps_are_closed_and_every_context_skips_ids() {
    let copy = [version(7, None, "a", 4, "int"), version(900, None, ":.test:b", 2, "long")];
    let (_, records) = restore(Some(&copy));

    assert_eq!(records.len(), 3);
    assert_eq!(highest_ids(&records), json!({".": 10_004, ".test": 10_002}));
    assert_eq!(highest_ids(&restore(None).1), json!({".": 1_000_000}));
}

#[test]
fn redpandas_winners_and_losers_keep_their_offsets() {
    // Without the gaps, the loser would be at its `seq`, and the winners would not.
    let copy = [
        version(2, Some(0), "loser", 1, "string"),
        version(3, Some(3), "a", 1, "int"),
        version(6, Some(6), "b", 2, "long"),
        version(50, None, "c", 3, "float"),
    ];
    let (_, records) = restore(Some(&copy));
    let state = replay(&records);

    let text = |id| state.find(SchemaKey::Id(SchemaId(id))).map(|it| it.text().to_owned());
    assert_eq!([1, 2, 3].map(|id| text(id).unwrap()), ["\"int\"", "\"long\"", "\"float\""]);
    assert_eq!((records.len(), state.stats().subjects), (9, 3));
    assert_eq!(state.stats().unreadable_records, 0);

    let sparse = [version(u64::MAX, Some(1), "a", 1, "int")];
    assert!(RestoredLog::new(Some(&sparse)).is_err());
}

#[test]
fn restore_resumes_only_on_its_own_records() {
    let copy = [version(2, Some(2), "a", 1, "int"), version(9, None, "b", 2, "long")];
    let (log, records) = restore(Some(&copy));

    for end in 0..records.len() {
        let offset = Offset(end as u64);
        assert_eq!(log.progress(&records[..end], offset), Progress::Incomplete);
        assert!(log.records_from(offset).eq(records[end..].iter().cloned()));
    }

    let foreign = [version(0, None, "x", 1, "bytes")];
    let extended = [&records[..], &[version(5, None, "c", 10_003, "float")]].concat();
    for (existing, end, expected) in [
        (&records[..], 5, Progress::Complete),
        (&records[1..3], 3, Progress::Incomplete),
        (&[], 3, Progress::Diverged),
        (&foreign, 1, Progress::Diverged),
        (&extended, 6, Progress::Diverged),
    ] {
        assert_eq!(log.progress(existing, Offset(end)), expected, "{existing:?}");
    }
}

#[test]
fn existing_registry_is_compared_by_its_ids() {
    let copy = [version(0, None, "a", 1, "int"), version(1, None, "b", 2, "long")];
    let (log, records) = restore(Some(&copy));

    for (existing, expected) in [
        (&records[..], (0, 0, false)),
        (&records[1..], (1, 0, false)),
        (&copy, (0, 0, true)),
        (&[], (2, 0, true)),
        (&[version(0, None, "a", 1, "bytes")], (1, 1, true)),
    ] {
        let ids = log.compare_ids(existing);
        assert_eq!((ids.missing, ids.conflicting, ids.may_reuse_ids), expected, "{existing:?}");
    }
}
