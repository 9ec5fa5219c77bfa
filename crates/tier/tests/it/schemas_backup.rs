//! The format of the copy of `_schemas`.

use bytes::Bytes;
use ottla_tier::{Backup, SchemasBackup, SchemasHeader, SchemasRecord};
use ottla_types::{Offset, Timestamp, TopicId, Uuid};

const OBJECT: &[u8] = include_bytes!("backup-1.schemas");

#[test]
fn copy_of_version_1_is_read_and_written() {
    let copy = SchemasBackup::decode(OBJECT).unwrap();
    let expected = [
        SchemasRecord::new(Offset(3), Some("key".into()), Some(Bytes::from_static(b"\xff\n"))),
        SchemasRecord::new(Offset(8), Some("".into()), None),
    ];
    assert_eq!(copy.records, expected);
    assert_eq!((copy.header.end_offset, copy.header.is_managed), (9, true));
    assert_eq!(copy.header.last_checksum, Some(expected[1].checksum(Timestamp(1_798_999_999_000))));

    let mut lines = vec![copy.header.encode()];
    lines.extend(copy.records.iter().map(SchemasRecord::encode));
    lines.push(SchemasBackup::encode_trailer(2));
    assert_eq!(lines.concat(), OBJECT);
}

#[test]
fn changed_truncated_or_reordered_copy_is_rejected() {
    for at in 0..OBJECT.len() - 1 {
        let mut changed = OBJECT.to_vec();
        changed[at] ^= 1;
        assert!(SchemasBackup::decode(&changed).is_err(), "byte {at}");
        assert!(SchemasBackup::decode(&OBJECT[..at]).is_err(), "length {at}");
    }

    let lines = Vec::from_iter(OBJECT.split_inclusive(|byte| *byte == b'\n'));
    for order in [&[0, 1, 3][..], &[0, 2, 1, 3], &[0, 1, 1, 3]] {
        let object = Vec::from_iter(order.iter().map(|at| lines[*at])).concat();
        assert!(SchemasBackup::decode(&object).is_err(), "{order:?}");
    }

    let newer = r#"{"version":2}"#;
    let newer = format!("{:08x} {newer}\n", ottla_record::crc32c(newer.as_bytes()));
    assert!(SchemasBackup::decode(newer.as_bytes()).unwrap_err().contains("newer release"));
}

#[test]
fn largest_header_fits_its_fixed_size() {
    let mut header = SchemasHeader::default();
    header.time_ms = i64::MIN;
    header.start_offset = u64::MAX;
    header.end_offset = u64::MAX;
    header.max_timestamp = Some(i64::MIN);
    header.last_checksum = Some(u32::MAX);

    assert_eq!(header.encode().len(), SchemasHeader::BYTES);
    assert_eq!(SchemasHeader::decode(&header.encode()), Ok(header));
}

#[test]
fn truncation_at_either_end_is_a_loss() {
    let stored = SchemasHeader::decode(OBJECT).unwrap();

    for (start, end, is_same, is_loss) in
        [(0, 9, true, false), (0, 10, false, false), (0, 8, false, true), (1, 20, false, true)]
    {
        let mut current = stored;
        current.time_ms += 1;
        current.start_offset = start;
        current.end_offset = end;

        assert_eq!(current.has_same_state(&stored), is_same, "{current:?}");
        assert_eq!(current.has_lost_records_since(&stored), is_loss, "{current:?}");
    }
}

#[test]
fn key_belongs_to_one_backup_and_is_not_taken_for_one() {
    let [backup, topic] = [1, 2].map(|byte| TopicId(Uuid([byte; 16])));
    let key = SchemasBackup::key("p/", backup, topic);
    assert_eq!(SchemasBackup::parse_key("p/", backup, &key), Some(topic));
    assert_eq!(SchemasBackup::parse_key("p/", topic, &key), None);

    let confirmation = SchemasBackup::confirmation_key(&key);
    assert_eq!(SchemasBackup::parse_key("p/", backup, &confirmation), None);
    assert_eq!([key, confirmation].map(|it| Backup::parse_key("p/", &it)), [None, None]);
}
