//! Converts a line of input to a record.

use std::collections::{BTreeMap, BTreeSet};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use ottla_admin::Failure;
use ottla_client::OutgoingRecord;
use ottla_transcoder::RecordPart;
use ottla_types::{PartitionIndex, Timestamp};
use serde::de::IgnoredAny;
use serde::{Deserialize, Deserializer};
use serde_json::{Map, Value};

use super::input::{Item, find};
use super::{InputFormat, ProduceArgs};
use crate::format::unescape;
use crate::units::EPOCH_SECONDS;

/// A record, or `None` for a line that is skipped.
pub(super) type ParsedLine = Result<Option<OutgoingRecord>, Failure>;

/// Parses lines as the options say.
pub(super) struct RecordParser<'a> {
    args: &'a ProduceArgs,
    separator: Option<Vec<u8>>,
    /// The parts that are JSON, to be encoded with a schema.
    encoded: Vec<RecordPart>,
    /// The warnings that were already returned.
    warned: BTreeSet<&'static str>,
}

impl<'a> RecordParser<'a> {
    pub(super) fn new(args: &'a ProduceArgs) -> Self {
        let separator = args.key_separator.as_deref().map(unescape);
        Self { args, separator, encoded: args.schemas.parts(), warned: BTreeSet::new() }
    }

    /// One result for each item; one that is not a line has no record.
    pub(super) fn parse_all(&self, items: &[Item]) -> Vec<ParsedLine> {
        let parse = |item: &Item| match item {
            Item::Line(line) => self.parse(line),
            _ => Ok(None),
        };
        items.iter().map(parse).collect()
    }

    fn parse(&self, line: &Bytes) -> ParsedLine {
        let args = self.args;
        let is_blank = line.trim_ascii().is_empty();
        let needs_json = args.input == InputFormat::Json
            || (self.encoded.contains(&RecordPart::Value) && !args.null);
        if is_blank && (args.skip_blank_lines || needs_json) {
            return Ok(None);
        }

        let mut record = OutgoingRecord::default();
        if args.input == InputFormat::Json {
            record = parse_record(line, &self.encoded, args.keep_partition)?;
        } else if let Some(separator) = &self.separator {
            let Some(at) = find(line, separator) else {
                return if is_blank { Ok(None) } else { Err(missing_separator(line, separator)) };
            };
            record.key = Some(line.slice(..at));
            record.value = Some(line.slice(at + separator.len()..));
        } else {
            record.key = args.key.clone().map(Bytes::from);
            record.value = Some(line.clone());
        }

        if args.null && record.value.as_ref().is_some_and(Bytes::is_empty) {
            record.value = None;
        }

        let header = |(key, value): &(String, String)| {
            (Bytes::from(key.clone()), Some(Bytes::from(value.clone())))
        };
        record.headers.extend(args.headers.iter().map(header));
        record.partition = args.partition.map(PartitionIndex).or(record.partition);
        Ok(Some(record))
    }

    /// A warning if a line that is sent as it is probably holds a mistake. Each kind of warning is returned once.
    pub(super) fn check(&mut self, line: &[u8], record: &OutgoingRecord) -> Option<&'static str> {
        let args = self.args;
        let warning = if record.timestamp.is_some_and(|time| EPOCH_SECONDS.contains(&time.0)) {
            "`timestamp_ms` is in early 1970, so retention may delete the record at once; if it is in seconds, \
             multiply it by 1000"
        } else if args.whole || args.input == InputFormat::Json {
            return None;
        } else if line.is_empty() && !args.null {
            "a blank line is sent as an empty record; --skip-blank-lines skips such lines"
        } else if args.delimiter.is_none() && memchr::memchr(b'\r', line).is_some() {
            "a carriage return inside a line is sent as part of the record; --delimiter sets what ends a record"
        } else if line.starts_with(b"{\"topic\":\"") && find(line, b",\"timestamp_ms\":").is_some()
        {
            "the line looks like output of `ottla consume --json`, but is sent as a value; to copy keys, headers \
             and timestamps, use --input json"
        } else {
            return None;
        };
        self.warned.insert(warning).then_some(warning)
    }
}

fn missing_separator(line: &[u8], separator: &[u8]) -> Failure {
    let (start, rest) = line.split_at(line.len().min(MAX_QUOTED_BYTES));
    let separator = String::from_utf8_lossy(separator);
    let start = String::from_utf8_lossy(start);
    let more = if rest.is_empty() { "" } else { "..." };
    Failure::usage(format!("key separator {separator:?} not found in line {start:?}{more}"))
}

const MAX_QUOTED_BYTES: usize = 200;

/// A record as `ottla consume --json` prints it. Unknown fields are rejected, so that a misspelt field is not lost.
#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with key, value, headers and timestamp_ms")]
struct JsonRecord {
    key: Option<String>,
    key_base64: Option<String>,
    /// The outer option is `None` if the field is missing; only an explicit null is a tombstone.
    #[serde(default, deserialize_with = "present")]
    value: Option<Option<String>>,
    value_base64: Option<String>,
    headers: Option<Vec<JsonHeader>>,
    headers_base64: Option<Vec<JsonHeader>>,
    timestamp_ms: Option<i64>,
    partition: Option<u32>,
    #[serde(rename = "topic")]
    _topic: Option<IgnoredAny>,
    #[serde(rename = "offset")]
    _offset: Option<IgnoredAny>,
    #[serde(rename = "delivery_count")]
    _delivery_count: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "a header as [key, value]")]
struct JsonHeader {
    key: String,
    value: Option<String>,
}

fn present<'de, D: Deserializer<'de>>(field: D) -> Result<Option<Option<String>>, D::Error> {
    Option::deserialize(field).map(Some)
}

/// Parses one line of `ottla produce --input json`.
///
/// # Errors
/// Fails if the line is not a valid record.
pub fn parse_json_record(line: &[u8], keep_partition: bool) -> Result<OutgoingRecord, Failure> {
    parse_record(line, &[], keep_partition)
}

/// The `encoded` parts are any JSON instead of strings, and the record gets their text.
fn parse_record(
    line: &[u8],
    encoded: &[RecordPart],
    keep_partition: bool,
) -> Result<OutgoingRecord, Failure> {
    let parsed = match encoded {
        [] => serde_json::from_slice::<JsonRecord>(line).map_err(|error| describe(&error)),
        _ => parse_with_embedded_json(line, encoded),
    };

    parsed.and_then(|json| json.into_record(keep_partition)).map_err(|message| {
        Failure::usage(message).with_hint(
            r#"Each line must be one object, such as {"key":"k","value":"v","headers":[["h","1"]]}."#,
        )
    })
}

fn parse_with_embedded_json(line: &[u8], encoded: &[RecordPart]) -> Result<JsonRecord, String> {
    let mut texts = split_object(line)?;
    let mut fields = Map::new();

    for name in encoded.iter().map(|part| part.name()) {
        if texts.get(&format!("{name}_base64")).is_some_and(|text| text.starts_with('"')) {
            return Err(format!("--{name}-schema needs JSON in `{name}`, not `{name}_base64`"));
        }
        if texts.contains_key(&format!("{name}_error")) {
            return Err(format!("the record has `{name}_error`, so its {name} was not decoded"));
        }

        // A null with a schema id was decoded from bytes, so it is no tombstone.
        let had_schema = texts.remove(&format!("{name}_schema_id")).is_some();
        if let Some(text) = texts.remove(name) {
            fields.insert(name.to_owned(), (had_schema || text != "null").then_some(text).into());
        }
    }

    for (name, text) in texts {
        fields.insert(name, serde_json::from_str(text).map_err(|error| describe(&error))?);
    }
    serde_json::from_value(Value::Object(fields)).map_err(|error| describe(&error))
}

/// The text of each field of an object. Parsing and printing it again would change its numbers.
fn split_object(line: &[u8]) -> Result<BTreeMap<String, &str>, String> {
    serde_json::from_slice::<BTreeMap<String, IgnoredAny>>(line).map_err(|it| describe(&it))?;
    let mut rest = str::from_utf8(line).map_err(|error| format!("invalid JSON record: {error}"))?;
    let mut texts = BTreeMap::new();

    while let Some(name) = take_value(&mut rest)
        && let Some(text) = take_value(&mut rest)
    {
        texts.insert(serde_json::from_str(name).map_err(|error| describe(&error))?, text);
    }
    Ok(texts)
}

/// Takes the next name or value from the rest of a valid object, with the punctuation before it.
fn take_value<'a>(rest: &mut &'a str) -> Option<&'a str> {
    let start = rest.trim_start().strip_prefix(['{', ':', ','])?.trim_start();
    let mut values = serde_json::Deserializer::from_str(start).into_iter::<IgnoredAny>();
    values.next()?.ok()?;

    let (text, after) = start.split_at_checked(values.byte_offset())?;
    *rest = after;
    Some(text)
}

fn describe(error: &serde_json::Error) -> String {
    // The parser sees one line, so its line number is always 1.
    let text = error.to_string();
    let reason = text.rsplit_once(" at line ").map_or(text.as_str(), |(reason, _)| reason);
    let reason: String = reason.chars().take(MAX_QUOTED_BYTES).collect();

    match error.line() {
        0 => format!("invalid JSON record: {reason}"),
        _ => format!("invalid JSON record at column {}: {reason}", error.column()),
    }
}

impl JsonRecord {
    fn into_record(self, keep_partition: bool) -> Result<OutgoingRecord, String> {
        if self.value.is_none() && self.value_base64.is_none() {
            return Err("the record has no `value`; a tombstone has \"value\":null".to_owned());
        }
        if keep_partition && self.partition.is_none() {
            return Err("the record has no `partition`, which --keep-partition requires".to_owned());
        }

        let timestamp = match self.timestamp_ms.map(Timestamp) {
            Some(Timestamp::NONE) => None,
            Some(Timestamp(..0)) => return Err("`timestamp_ms` is negative".to_owned()),
            timestamp => timestamp,
        };

        let is_base64 = self.headers_base64.is_some();
        let bytes = |text: String| match is_base64 {
            true => decode_base64("headers", &text),
            false => Ok(Bytes::from(text)),
        };
        let header =
            |header: JsonHeader| Ok((bytes(header.key)?, header.value.map(bytes).transpose()?));
        let headers = self.headers_base64.or(self.headers).unwrap_or_default();

        Ok(OutgoingRecord {
            key: text_or_base64("key", self.key, self.key_base64)?,
            value: text_or_base64("value", self.value.flatten(), self.value_base64)?,
            headers: headers.into_iter().map(header).collect::<Result<_, String>>()?,
            partition: if keep_partition { self.partition.map(PartitionIndex) } else { None },
            timestamp,
        })
    }
}

fn text_or_base64(
    field: &str,
    text: Option<String>,
    base64: Option<String>,
) -> Result<Option<Bytes>, String> {
    match (text, base64) {
        (Some(_), Some(_)) => Err(format!("the record has both `{field}` and `{field}_base64`")),
        (_, Some(encoded)) => decode_base64(field, &encoded).map(Some),
        (text, None) => Ok(text.map(Bytes::from)),
    }
}

fn decode_base64(field: &str, text: &str) -> Result<Bytes, String> {
    STANDARD
        .decode(text)
        .map(Bytes::from)
        .map_err(|_| format!("`{field}_base64` is not valid base64"))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct TestCli {
        #[command(flatten)]
        args: ProduceArgs,
    }

    fn args(options: &str) -> ProduceArgs {
        TestCli::try_parse_from(["x", "t"].into_iter().chain(options.split_whitespace()))
            .unwrap()
            .args
    }

    fn describe(options: &str, line: &'static str) -> String {
        let text = |bytes: Option<Bytes>| {
            bytes.map_or_else(|| "null".to_owned(), |bytes| bytes.escape_ascii().to_string())
        };
        let record = match RecordParser::new(&args(options)).parse(&Bytes::from(line)) {
            Ok(Some(record)) => record,
            Ok(None) => return "skipped".to_owned(),
            Err(failure) => return failure.message,
        };
        let mut words = vec![text(record.key), text(record.value)];
        let headers = record.headers.into_iter();
        words.extend(headers.map(|(key, value)| format!("{}={}", text(Some(key)), text(value))));
        words.extend(record.partition.map(|index| format!("p{index}")));
        words.extend(record.timestamp.map(|time| format!("@{}", time.0)));
        words.join(" ")
    }

    #[test]
    fn lines_are_split_into_key_and_value() {
        for (options, line, expected) in [
            ("", "hello", "null hello"),
            ("", "", "null "),
            ("--skip-blank-lines", " ", "skipped"),
            ("--key a", "v", "a v"),
            ("-K :", "k:v:w", "k v:w"),
            ("-K =>", "k=>v", "k v"),
            (r"-K \t", "k\tv", "k v"),
            (r"-K \", r"k\v", "k v"),
            ("-K : -Z", "k:", "k null"),
            ("-K :", "k:", "k "),
            ("-K :", " ", "skipped"),
            ("-K :", "kv", "key separator \":\" not found in line \"kv\""),
            ("-H a=1 -H b= -p 3", "v", "null v a=1 b= p3"),
        ] {
            assert_eq!(describe(options, line), expected, "{options} {line}");
        }
    }

    #[test]
    fn json_lines_give_all_fields_or_a_reason() {
        for (options, line, expected) in [
            (
                "",
                r#"{"topic":"a","partition":1,"offset":2,"timestamp_ms":3,"key":"k","value":null}"#,
                "k null @3",
            ),
            ("--keep-partition", r#"{"partition":1,"value":"","timestamp_ms":-1}"#, "null  p1"),
            (
                "-H c=2",
                r#"{"value":"v","headers":[["a",null],{"key":"b","value":"1"}]}"#,
                "null v a=null b=1 c=2",
            ),
            (
                "",
                r#"{"value_base64":"/w==","headers":[["h","?"]],"headers_base64":[["aA==","/g=="]]}"#,
                r"null \xff h=\xfe",
            ),
            ("", "", "skipped"),
            ("", r#"{"key":"k"}"#, "the record has no `value`"),
            ("", r#"{"vaule":"v"}"#, "invalid JSON record at column 8: unknown field `vaule`"),
            ("", r#"{"value":{"a":1}}"#, "invalid JSON record at column 9: invalid type: map"),
            ("", r#"{"value_base64":"?"}"#, "`value_base64` is not valid base64"),
            ("", r#"{"value":"v","timestamp_ms":-2}"#, "`timestamp_ms` is negative"),
            ("--value-schema", r#"{"key":"k","value":[1],"value_schema_id":3}"#, "k [1]"),
            (
                "--key-schema --value-schema",
                r#" { "key" : 19.90 , "value":[123456789012345678901234567890, 1e400],"timestamp_ms":3}"#,
                "19.90 [123456789012345678901234567890, 1e400] @3",
            ),
            ("--value-schema", r#"{"key":"k","value":null}"#, "k null"),
            ("--key-schema", r#"{"key":"k","value":"v"}"#, r#"\"k\" v"#),
            (
                "--value-schema",
                r#"{"value_base64":"AA=="}"#,
                "--value-schema needs JSON in `value`",
            ),
            (
                "",
                r#"{"value":"v","value_schema_id":3}"#,
                "invalid JSON record at column 30: unknown",
            ),
            ("--keep-partition", r#"{"value":"v"}"#, "the record has no `partition`"),
        ] {
            let actual = describe(&format!("--input json {options}"), line);
            let is_error = expected.contains(['`', ':']);
            assert!(
                actual == expected || is_error && actual.starts_with(expected),
                "{line}: {actual}"
            );
        }
    }

    #[test]
    fn doubtful_lines_get_one_warning_per_kind() {
        let args = args("");
        let mut parser = RecordParser::new(&args);
        assert_eq!(parser.check(b"plain", &OutgoingRecord::default()), None);
        for line in ["", "a\rb", r#"{"topic":"t","partition":0,"offset":0,"timestamp_ms":1}"#] {
            assert!(parser.check(line.as_bytes(), &OutgoingRecord::default()).is_some(), "{line}");
            assert_eq!(parser.check(line.as_bytes(), &OutgoingRecord::default()), None, "{line}");
        }
    }
}
