//! Renders a record as a line of an export.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use chrono::{DateTime, SecondsFormat};
use ottla_client::ConsumedRecord;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::decode::{Decoded, Payload};
use super::fetch::{BatchInfo, TransactionState};

/// The most bytes that one record may take in a response, after all escaping.
const RECORD_BYTES_MAX: usize = 32 << 20;

const FORMULA_STARTS: [char; 8] = ['=', '+', '-', '@', '＝', '＋', '－', '＠'];
/// Where a cell may begin within a field, for a spreadsheet that expects another separator and so ignores the quotes.
const OTHER_SEPARATORS: [char; 4] = [';', '\t', '\r', '\n'];

/// Fails if the line for this key and value may be too large. It allocates nothing, so it must be called first.
pub(crate) fn check_size(
    record: &ConsumedRecord,
    payloads: [Option<&Bytes>; 2],
) -> Result<(), String> {
    let headers = record.headers.iter().flat_map(|(name, value)| value.iter().chain([name]));

    // Binary headers are written twice in an exact export, once with replacement characters.
    let header_bytes: usize = headers.map(|it| 4 * escaped_size(it)).sum();
    let payload_bytes: usize = payloads.into_iter().flatten().map(|it| escaped_size(it)).sum();

    if header_bytes + payload_bytes > RECORD_BYTES_MAX {
        return Err(format!(
            "it may take over {} MiB as text; use `ottla consume` for it",
            RECORD_BYTES_MAX >> 20
        ));
    }
    Ok(())
}

/// An upper bound on the size of `bytes` in base64, or after they are escaped for the line and again for the response.
fn escaped_size(bytes: &[u8]) -> usize {
    let extra = |byte: &u8| match byte {
        b'\t' | b'\n' | b'\r' | b'"' | b'\\' | b';' => 3,
        ..b' ' => 6,
        _ => 0,
    };

    let as_text = bytes.len() + bytes.iter().map(extra).sum::<usize>();
    as_text.max(bytes.len().div_ceil(3) * 4)
}

/// A payload's format in an export, and its text.
fn export_text(payload: &Payload) -> (&'static str, String) {
    let content = payload.content.as_deref().unwrap_or_default();

    match (payload.format(), std::str::from_utf8(content)) {
        ("hex", _) | (_, Err(_)) => ("base64", STANDARD.encode(content)),
        (format, Ok(text)) => (format, text.to_owned()),
    }
}

/// Pairs of a name and a value, each of which is a string or `{"base64": ...}`.
fn export_headers(record: &ConsumedRecord) -> Value {
    let part = |bytes: &Bytes| match export_text(&Payload::raw(Some(bytes.clone()))) {
        ("base64", text) => json!({"base64": text}),
        (_, text) => Value::String(text),
    };

    record
        .headers
        .iter()
        .map(|(name, value)| json!([part(name), value.as_ref().map(part)]))
        .collect()
}

/// JSON payloads are copied as text, because parsing them could round numbers.
pub(super) fn decoded_line(
    record: &ConsumedRecord,
    decoded: &Decoded,
    batch: &BatchInfo,
) -> String {
    let is_json = |format: &str, text: &str| {
        !["text", "base64"].contains(&format) && serde_json::from_str::<IgnoredAny>(text).is_ok()
    };
    let [(key_format, key), (value_format, value)] =
        [&decoded.key, &decoded.value].map(|payload| match export_text(payload) {
            ("null", _) => ("null", "null".to_owned()),
            // Line breaks in valid JSON are whitespace.
            (format, text) if is_json(format, &text) => (format, text.replace(['\r', '\n'], " ")),
            (format, text) => (format, Value::String(text).to_string()),
        });

    let transaction = match batch.transaction {
        Some(state) if state != TransactionState::Committed => {
            format!(",\"transaction\":{}", json!(state))
        }
        _ => String::new(),
    };

    let ConsumedRecord { partition, offset, timestamp, .. } = record;
    let timestamp = timestamp.0;
    let headers = export_headers(record);
    format!(
        "{{\"partition\":{partition},\"offset\":{offset},\"timestamp_ms\":{timestamp},\"key_format\":\"{key_format}\",\
         \"key\":{key},\"value_format\":\"{value_format}\",\"value\":{value},\"headers\":{headers}{transaction}}}\n"
    )
}

pub(super) fn csv_line(record: &ConsumedRecord, decoded: &Decoded) -> String {
    let time = match DateTime::from_timestamp_millis(record.timestamp.0) {
        Some(time) if record.timestamp.0 >= 0 => time.to_rfc3339_opts(SecondsFormat::Millis, true),
        _ => String::new(),
    };

    let [(key_format, key), (value_format, value)] =
        [&decoded.key, &decoded.value].map(export_text);
    let [key, value, headers] =
        [key, value, export_headers(record).to_string()].map(|text| csv_field(&text));

    format!(
        "{},{},{time},{key_format},{key},{value_format},{value},{headers}\r\n",
        record.partition, record.offset
    )
}

/// Quotes a field. An apostrophe keeps a spreadsheet from reading a part of it as a formula.
fn csv_field(text: &str) -> String {
    let mut field = String::from('"');

    for (index, cell) in text.split_inclusive(OTHER_SEPARATORS).enumerate() {
        // Quotes are text in the whole field, but may enclose a later cell.
        let is_ignored = |it: char| {
            it.is_whitespace() || it.is_control() || it == '\u{feff}' || (it == '"' && index > 0)
        };
        let starts_with_separator = index == 0 && cell.starts_with(['\t', '\r', '\n']);

        if cell.trim_start_matches(is_ignored).starts_with(FORMULA_STARTS) || starts_with_separator
        {
            field.push('\'');
        }
        field.push_str(&cell.replace('"', "\"\""));
    }

    field.push('"');
    field
}

#[cfg(test)]
mod tests {
    use ottla_testkit::{Random, case_count};
    use ottla_types::{Offset, PartitionIndex, Timestamp};

    use super::*;

    fn record(value: &[u8]) -> (ConsumedRecord, Decoded) {
        let mut record = ConsumedRecord::new("t", PartitionIndex(1), Offset((1 << 53) + 1));
        record.timestamp = Timestamp(1_000);
        record.value = Some(Bytes::copy_from_slice(value));

        let decoded =
            Decoded { key: Payload::raw(None), value: Payload::raw(record.value.clone()) };
        (record, decoded)
    }

    fn csv(value: &[u8]) -> String {
        let (record, decoded) = record(value);
        csv_line(&record, &decoded)
    }

    #[test]
    fn csv_fields_cannot_be_formulas_or_end_early() {
        for formula in ["=1+1", "+1", "-1", "@SUM(A1)", " =1", "\u{feff}=1", "＝1"] {
            assert_eq!(csv_field(formula), format!("\"'{formula}\""));
        }

        let expected =
            "1,9007199254740993,1970-01-01T00:00:01.000Z,null,\"\",text,\"a\"\",=1\n\",\"[]\"\r\n";
        assert_eq!(csv(b"a\",=1\n"), expected);
        assert!(csv(b"\xf8").contains("base64,\"'+A==\""));
    }

    #[test]
    fn no_cell_is_a_formula_with_another_separator() {
        assert_eq!(csv_field("a;=1;b\n @x\t\"-2"), "\"a;'=1;b\n' @x\t'\"\"-2\"");
        assert_eq!(csv_field("\t=1"), "\"'\t'=1\"");
        assert_eq!(csv_field("a; b-1"), "\"a; b-1\"");
    }

    #[test]
    fn decoded_export_is_one_line_of_json_with_exact_numbers() {
        for (value, expected) in [
            (
                &b"{\n\"n\":123456789012345678901234567890}"[..],
                "\"value\":{ \"n\":123456789012345678901234567890}",
            ),
            (b"1,\"offset\":0\n", r#""value":"1,\"offset\":0\n""#),
            (b"\xff", r#""value_format":"base64","value":"/w==""#),
        ] {
            let (record, decoded) = record(value);
            let line = decoded_line(&record, &decoded, &BatchInfo::default());

            assert!(line.contains(expected) && line.lines().count() == 1, "{line}");
            assert_eq!(serde_json::from_str::<Value>(&line).unwrap()["offset"], (1_u64 << 53) + 1);
        }
    }

    #[test]
    fn binary_headers_are_exported_in_base64() {
        let (mut record, _) = record(b"");
        record.headers =
            vec![("a".into(), Some(Bytes::from_static(b"\0\xc8"))), ("b".into(), Some("é".into()))];

        assert_eq!(export_headers(&record), json!([["a", {"base64": "AMg="}], ["b", "é"]]));
    }

    #[test]
    fn size_estimate_bounds_every_format_in_a_response() {
        const PARTS: [&[u8]; 8] =
            [b"a", b"\"", b"\\", b"\x1b", b"\n", b";=", "é".as_bytes(), b"\xff"];
        /// The field names and numbers of a line.
        const OVERHEAD: usize = 300;
        let mut random = Random::new(ottla_testkit::seed(1));

        for _ in 0..case_count(200) {
            let pair = [*random.choose(&PARTS), *random.choose(&PARTS)];
            let bytes = pair.concat().repeat(500);

            let (mut record, decoded) = record(&bytes);
            record.headers = vec![("h".into(), record.value.clone())];

            let exact = ottla_cli::record_to_json(&record).unwrap();
            for line in [
                exact,
                csv_line(&record, &decoded),
                decoded_line(&record, &decoded, &BatchInfo::default()),
            ] {
                assert!(
                    json!(line).to_string().len() <= 5 * escaped_size(&bytes) + OVERHEAD,
                    "{pair:?}"
                );
            }
        }

        let (record, _) = record(b"");
        assert!(check_size(&record, [None, Some(&vec![b'a'; 20 << 20].into())]).is_ok());
        assert!(check_size(&record, [None, Some(&vec![0x1b; 5 << 20].into())]).is_err());
    }
}
