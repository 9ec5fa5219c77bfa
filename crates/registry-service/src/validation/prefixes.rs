//! A fast check of the usual batch: uncompressed, and with the schema ids at the start of its keys or values.
//!
//! It only accepts. Whatever is unusual or invalid is left to the general check, which takes several times as long for each
//! record.

use ottla_record::{Batch, Compression};
use ottla_registry::SchemaId;

/// With more, the general check decides.
const HEADERS_MAX: usize = 100;

/// Whether the batch is well formed, no header can hold a schema id, and `accepts` each record's key and value.
pub(super) fn all_records(
    batch: &Batch,
    mut accepts: impl FnMut(Option<&[u8]>, Option<&[u8]>) -> bool,
) -> bool {
    let header = batch.header();
    if !matches!(header.compression(), Ok(Compression::None)) {
        return false;
    }

    let body = batch.body();
    let mut rest = &body[..];
    for _ in 0..header.record_count {
        if !read_record(&mut rest).is_some_and(|[key, value]| accepts(key, value)) {
            return false;
        }
    }
    rest.is_empty()
}

/// The id after the magic byte 0.
pub(super) fn schema_id(data: &[u8]) -> Option<SchemaId> {
    let [0, id @ ..] = *data.first_chunk::<5>()? else { return None };
    Some(SchemaId(i32::from_be_bytes(id)))
}

/// Returns the key and the value.
#[inline]
fn read_record<'a>(rest: &mut &'a [u8]) -> Option<[Option<&'a [u8]>; 2]> {
    let mut record = read_nullable(rest)??;

    // The attributes, the timestamp delta and the offset delta.
    record.split_off_first()?;
    read_varint(&mut record)?;
    read_length(&mut record)?;

    let key = read_nullable(&mut record)?;
    let value = read_nullable(&mut record)?;

    let headers = read_length(&mut record).filter(|count| *count <= HEADERS_MAX)?;
    for _ in 0..headers {
        if read_nullable(&mut record)??.ends_with(b"_schema_id") {
            return None;
        }
        read_nullable(&mut record)?;
    }
    record.is_empty().then_some([key, value])
}

/// The outer `None` is a failure, and the inner one a null.
#[inline]
#[allow(clippy::option_option, reason = "a failure has no details")]
fn read_nullable<'a>(rest: &mut &'a [u8]) -> Option<Option<&'a [u8]>> {
    let zigzag = read_varint(rest)?;
    if zigzag % 2 == 1 {
        return Some(None);
    }
    rest.split_off(..zigzag / 2).map(Some)
}

#[inline]
fn read_length(rest: &mut &[u8]) -> Option<usize> {
    read_varint(rest).filter(|zigzag| zigzag % 2 == 0).map(|zigzag| zigzag / 2)
}

/// Reads at most four bytes, and leaves the zigzag encoding to the caller.
#[inline]
fn read_varint(rest: &mut &[u8]) -> Option<usize> {
    let mut value = 0;

    for shift in [0, 7, 14, 21] {
        let byte = *rest.split_off_first()?;
        value |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(value);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ottla_record::{BatchBuilder, DecompressLimits, NewRecord};
    use ottla_types::Timestamp;

    use super::*;

    type Pair = [Option<Vec<u8>>; 2];

    fn batch_with_header(name: &str) -> Bytes {
        let mut batch = BatchBuilder::new(Compression::None);
        batch.push_pair(Timestamp(5), None, Some(&[7; 70]));
        batch.push(&NewRecord {
            timestamp: Timestamp(1),
            key: Some(b"key"),
            value: None,
            headers: &[(name.as_bytes(), Some(b"x")), (b"", None)],
        });
        batch.build().unwrap()
    }

    fn scan(batch: &Batch) -> Option<Vec<Pair>> {
        let mut found = Vec::new();
        let is_accepted = all_records(batch, |key, value| {
            found.push([key, value].map(|it| it.map(<[u8]>::to_vec)));
            true
        });
        is_accepted.then_some(found)
    }

    #[test]
    fn whatever_is_accepted_has_the_same_records_for_the_general_parser() {
        let original = batch_with_header("trace");
        assert_eq!(scan(&Batch::parse(original.clone()).unwrap()).map(|it| it.len()), Some(2));

        for (at, byte) in (0..original.len()).flat_map(|at| (0..=u8::MAX).map(move |it| (at, it))) {
            let mut changed = original.to_vec();
            changed[at] = byte;
            let Ok(batch) = Batch::parse(changed.into()) else { continue };
            let Some(found) = scan(&batch) else { continue };

            let records = batch.records(&DecompressLimits::default()).unwrap().map(Result::unwrap);
            let pairs = records.map(|it| [it.key, it.value].map(|it| it.map(|it| it.to_vec())));
            assert_eq!(found, Vec::from_iter(pairs), "byte {at} is {byte}");
        }
    }

    #[test]
    fn id_in_a_header_is_left_to_the_general_check() {
        for name in ["__key_schema_id", "__value_schema_id"] {
            assert_eq!(scan(&Batch::parse(batch_with_header(name)).unwrap()), None);
        }
    }
}
