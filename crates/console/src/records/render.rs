//! Renders a record for the list, for the detail view, or as a line of an export.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use chrono::{DateTime, SecondsFormat};
use ottla_client::ConsumedRecord;
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::{Value, json};

use super::decode::{Decoded, Payload};

/// How much of a key or value is sent, in bytes. Longer ones can be downloaded.
const PREVIEW_BYTES: usize = 300;
const DETAIL_BYTES: usize = 1 << 20;
const DETAIL_HEADERS_MAX: usize = 200;
const HEADER_BYTES: usize = 4 << 10;

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Output {
    /// A row of the list.
    Preview,
    /// The exact record, as `ottla consume --json` prints it.
    Ndjson,
    /// A line of JSON with the decoded key and value.
    Decoded,
    /// `partition,offset,timestamp,key_format,key,value_format,value,headers`; the page writes that header line.
    Csv,
}

impl Output {
    /// Returns the rendered record and its approximate size in bytes.
    pub(super) fn render(self, record: &ConsumedRecord, decoded: &Decoded) -> (Value, usize) {
        let line = match self {
            Self::Preview => return (render(record, decoded, PREVIEW_BYTES, 0), 4 * PREVIEW_BYTES),
            Self::Ndjson => {
                ottla_cli::record_to_json(record).expect("a record has only strings and integers")
                    + "\n"
            }
            Self::Decoded => decoded_line(record, decoded),
            Self::Csv => csv_line(record, decoded),
        };
        let size = line.len();
        (Value::String(line), size)
    }
}

pub(crate) fn render_detail(record: &ConsumedRecord, decoded: &Decoded) -> Value {
    render(record, decoded, DETAIL_BYTES, DETAIL_HEADERS_MAX)
}

fn render(
    record: &ConsumedRecord,
    decoded: &Decoded,
    bytes_max: usize,
    headers_max: usize,
) -> Value {
    let part = |bytes: Option<&Bytes>| payload(bytes, &Payload::raw(bytes.cloned()), HEADER_BYTES);
    let headers = record
        .headers
        .iter()
        .take(headers_max)
        .map(|(name, value)| [part(Some(name)), part(value.as_ref())]);
    json!({
        "partition": record.partition.0,
        "offset": record.offset.0,
        "timestamp": record.timestamp.0,
        "key": payload(record.key.as_ref(), &decoded.key, bytes_max),
        "value": payload(record.value.as_ref(), &decoded.value, bytes_max),
        "headerCount": record.headers.len(),
        "headers": Vec::from_iter(headers),
    })
}

fn payload(original: Option<&Bytes>, payload: &Payload, bytes_max: usize) -> Value {
    let (format, content) = (payload.format(), payload.content.as_deref().unwrap_or_default());
    let mut length = content.len().min(if format == "hex" { bytes_max / 4 } else { bytes_max });
    let is_continuation = |at: usize| content.get(at).is_some_and(|byte| byte & 0xc0 == 0x80);
    length -= (0..3)
        .take_while(|back| format != "hex" && *back < length && is_continuation(length - back))
        .count();
    let (shown, rest) = content.split_at(length);
    let text: String = match format {
        "hex" => shown.iter().map(|byte| format!("{byte:02x}")).collect(),
        _ => String::from_utf8_lossy(shown).into_owned(),
    };
    json!({
        "format": format,
        "text": text,
        "truncated": !rest.is_empty(),
        "bytes": original.map_or(0, Bytes::len),
        "schemaId": payload.schema_id,
        "error": payload.error,
    })
}

/// A payload's format in an export, and its text.
fn export_text(payload: &Payload) -> (&'static str, String) {
    let content = payload.content.as_deref().unwrap_or_default();
    match (payload.format(), std::str::from_utf8(content)) {
        ("hex", _) | (_, Err(_)) => ("base64", STANDARD.encode(content)),
        (format, Ok(text)) => (format, text.to_owned()),
    }
}

fn export_headers(record: &ConsumedRecord) -> Value {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    record
        .headers
        .iter()
        .map(|(name, value)| json!([text(name), value.as_ref().map(text)]))
        .collect()
}

/// JSON payloads are copied as text, because parsing them could round numbers.
fn decoded_line(record: &ConsumedRecord, decoded: &Decoded) -> String {
    let [(key_format, key), (value_format, value)] =
        [&decoded.key, &decoded.value].map(|payload| match export_text(payload) {
            ("null", _) => ("null", "null".to_owned()),
            (format, text)
                if !["text", "base64"].contains(&format)
                    && serde_json::from_str::<IgnoredAny>(&text).is_ok() =>
            {
                // Line breaks in valid JSON are whitespace.
                (format, text.replace(['\r', '\n'], " "))
            }
            (format, text) => (format, json!(text).to_string()),
        });
    let ConsumedRecord { partition, offset, timestamp, .. } = record;
    let (timestamp, headers) = (timestamp.0, export_headers(record));
    format!(
        "{{\"partition\":{partition},\"offset\":{offset},\"timestamp_ms\":{timestamp},\"key_format\":\"{key_format}\",\
         \"key\":{key},\"value_format\":\"{value_format}\",\"value\":{value},\"headers\":{headers}}}\n"
    )
}

fn csv_line(record: &ConsumedRecord, decoded: &Decoded) -> String {
    let time =
        DateTime::from_timestamp_millis(record.timestamp.0).filter(|_| 0 <= record.timestamp.0);
    let time = time.map(|it| it.to_rfc3339_opts(SecondsFormat::Millis, true)).unwrap_or_default();
    let [(key_format, key), (value_format, value)] =
        [&decoded.key, &decoded.value].map(export_text);
    let [key, value, headers] =
        [key, value, export_headers(record).to_string()].map(|text| csv_field(&text));
    format!(
        "{},{},{time},{key_format},{key},{value_format},{value},{headers}\r\n",
        record.partition, record.offset
    )
}

/// Quotes a field. An apostrophe keeps a spreadsheet from reading it as a formula.
fn csv_field(text: &str) -> String {
    let start =
        text.trim_start_matches(|c: char| c.is_whitespace() || c.is_control() || c == '\u{feff}');
    let is_formula = start.starts_with(['=', '+', '-', '@', '＝', '＋', '－', '＠'])
        || text.starts_with(['\t', '\r', '\n']);
    format!("\"{}{}\"", if is_formula { "'" } else { "" }, text.replace('"', "\"\""))
}

#[cfg(test)]
mod tests {
    use ottla_types::{Offset, PartitionIndex, Timestamp};

    use super::*;

    fn rendered(output: Output, value: &[u8]) -> Value {
        let mut record = ConsumedRecord::new("t", PartitionIndex(1), Offset((1 << 53) + 1));
        (record.timestamp, record.value) = (Timestamp(1_000), Some(Bytes::copy_from_slice(value)));
        output
            .render(
                &record,
                &Decoded { key: Payload::raw(None), value: Payload::raw(record.value.clone()) },
            )
            .0
    }

    #[test]
    fn csv_fields_cannot_be_formulas_or_end_early() {
        for formula in ["=1+1", "+1", "-1", "@SUM(A1)", " =1", "\t=1", "\r=1", "\u{feff}=1", "＝1"]
        {
            assert_eq!(csv_field(formula), format!("\"'{formula}\""));
        }
        let expected =
            "1,9007199254740993,1970-01-01T00:00:01.000Z,null,\"\",text,\"a\"\",=1\n\",\"[]\"\r\n";
        assert_eq!(rendered(Output::Csv, b"a\",=1\n"), expected);
        assert!(rendered(Output::Csv, b"\xf8").as_str().unwrap().contains("base64,\"'+A==\""));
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
            let line = rendered(Output::Decoded, value);
            let line = line.as_str().unwrap();
            assert!(line.contains(expected) && line.lines().count() == 1, "{line}");
            assert_eq!(serde_json::from_str::<Value>(line).unwrap()["offset"], (1_u64 << 53) + 1);
        }
    }

    #[test]
    fn previews_are_cut_between_characters() {
        for padding in 0..4 {
            let value = "a".repeat(padding) + &"😀".repeat(1_000);
            let preview = &rendered(Output::Preview, value.as_bytes())["value"];
            assert!(
                value.starts_with(preview["text"].as_str().unwrap())
                    && preview["truncated"] == true
            );
        }
    }
}
