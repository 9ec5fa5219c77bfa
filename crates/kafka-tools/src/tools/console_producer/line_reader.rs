//! The input reader of `kafka-console-producer`: reads lines from stdin and parses them into records.
//!
//! Other reader classes are not supported: a plug-in would need a JVM.

use bytes::Bytes;
use ottla_client::OutgoingRecord;
use regex::Regex;
use tokio::sync::mpsc;

use crate::connect::Properties;
use crate::early_exit::{EarlyExit, ToolResult};
use crate::input::Lines;

/// Splits lines into headers, key and value.
#[derive(Debug)]
pub(super) struct LineReader {
    key: Option<String>,
    headers: Option<String>,
    headers_separator: Regex,
    headers_key_separator: String,
    ignore_error: bool,
    null_marker: Option<String>,
    line_number: u64,
}

impl LineReader {
    pub(super) fn new(properties: &Properties) -> ToolResult<Self> {
        let text = |key: &str, default: &str| properties.get(key).unwrap_or(default).to_owned();
        let key_separator = text("key.separator", "\t");
        let headers_delimiter = text("headers.delimiter", "\t");
        let headers_separator = text("headers.separator", ",");
        let headers_key_separator = text("headers.key.separator", ":");
        let null_marker = properties.get("null.marker").map(str::to_owned);

        let header_settings = [
            ("headers.delimiter", &headers_delimiter),
            ("headers.separator", &headers_separator),
            ("headers.key.separator", &headers_key_separator),
        ];
        for (index, setting) in header_settings.into_iter().enumerate() {
            check_differs(setting, header_settings.into_iter().skip(index + 1))?;
        }
        if let Some(marker) = &null_marker {
            check_differs(("null.marker", marker), [("key.separator", &key_separator)])?;
            check_differs(("null.marker", marker), header_settings)?;
        }

        let headers_separator = ottla_pattern::Dialect::Java
            .compile(&headers_separator)
            .map_err(|error| EarlyExit::illegal_argument(format!("headers.separator: {error}")))?;
        Ok(Self {
            key: properties.is_true("parse.key").then_some(key_separator),
            headers: properties.is_true("parse.headers").then_some(headers_delimiter),
            headers_separator,
            headers_key_separator,
            ignore_error: properties.is_true("ignore.error"),
            null_marker,
            line_number: 0,
        })
    }

    pub(super) fn parse_record(&mut self, line: &str) -> ToolResult<OutgoingRecord> {
        self.line_number += 1;
        let headers = self.headers.as_deref();
        let (headers, rest) = self.split_off_field(line, line, headers, "headers delimiter")?;
        let (key, value) =
            self.split_off_field(line, rest, self.key.as_deref(), "key separator")?;
        let headers = headers.filter(|text| !self.is_null(text));
        Ok(OutgoingRecord {
            key: key.and_then(|text| self.to_nullable_bytes(text)),
            value: self.to_nullable_bytes(value),
            headers: headers.map_or_else(|| Ok(Vec::new()), |text| self.parse_headers(text))?,
            ..OutgoingRecord::default()
        })
    }

    fn split_off_field<'a>(
        &self,
        line: &str,
        rest: &'a str,
        separator: Option<&str>,
        name: &str,
    ) -> ToolResult<(Option<&'a str>, &'a str)> {
        let Some(separator) = separator else { return Ok((None, rest)) };
        match rest.split_once(separator) {
            Some((split_part, rest)) => Ok((Some(split_part), rest)),
            None if self.ignore_error => Ok((None, rest)),
            None => {
                let number = self.line_number;
                Err(kafka_exception(format!("No {name} found on line number {number}: '{line}'")))
            }
        }
    }

    fn parse_headers(&self, headers: &str) -> ToolResult<Vec<(Bytes, Option<Bytes>)>> {
        let mut pairs: Vec<&str> = self.headers_separator.split(headers).collect();
        // Like Java's `split`: trailing empty strings are dropped, but empty input yields one empty string.
        while pairs.len() > 1 && pairs.last() == Some(&"") {
            pairs.pop();
        }
        let header = |pair: &str| match pair.split_once(self.headers_key_separator.as_str()) {
            None if self.ignore_error => Ok((Bytes::copy_from_slice(pair.as_bytes()), None)),
            None => Err(kafka_exception(format!(
                "No header key separator found in pair '{pair}' on line number {}",
                self.line_number
            ))),
            Some((key, _)) if self.is_null(key) => Err(kafka_exception(format!(
                "Header keys should not be equal to the null marker '{key}' as they can't be null"
            ))),
            Some((key, value)) => {
                Ok((Bytes::copy_from_slice(key.as_bytes()), self.to_nullable_bytes(value)))
            }
        };
        pairs.into_iter().map(header).collect()
    }

    fn is_null(&self, text: &str) -> bool {
        self.null_marker.as_deref() == Some(text)
    }

    fn to_nullable_bytes(&self, text: &str) -> Option<Bytes> {
        (!self.is_null(text)).then(|| Bytes::copy_from_slice(text.as_bytes()))
    }
}

/// A property's name and value.
type Setting<'a> = (&'a str, &'a String);

/// Fails if one of `others` has the same value as `setting`.
fn check_differs<'a>(
    setting: Setting<'a>,
    others: impl IntoIterator<Item = Setting<'a>>,
) -> ToolResult<()> {
    let (name, value) = setting;
    for (other_name, other_value) in others {
        if value == other_value {
            return Err(kafka_exception(format!("{name} and {other_name} may not be equal")));
        }
    }
    Ok(())
}

fn kafka_exception(message: String) -> EarlyExit {
    EarlyExit::Exception { class: "org.apache.kafka.common.KafkaException".to_owned(), message }
}

/// Reads stdin line by line on a separate thread.
pub(super) fn stdin_lines(prompt: bool) -> mpsc::Receiver<std::io::Result<String>> {
    let (sender, lines) = mpsc::channel(1024);
    std::thread::spawn(move || {
        let mut input = Lines::new(std::io::stdin().lock());
        loop {
            if prompt {
                crate::output::print_bytes(b">");
            }
            if input.next().is_none_or(|line| sender.blocking_send(line).is_err()) {
                return;
            }
        }
    });
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(properties: &[&str], line: &str, expected: &str) {
        let mut settings = Properties::default();
        settings.extend(properties);
        let record = LineReader::new(&settings).and_then(|mut reader| reader.parse_record(line));
        let text = |bytes: Option<Bytes>| {
            bytes.map_or_else(|| "null".to_owned(), |b| String::from_utf8(b.to_vec()).unwrap())
        };
        let actual = match record {
            Err(EarlyExit::Exception { message, .. }) => message,
            Err(other) => format!("{other:?}"),
            Ok(record) => {
                let headers = record.headers.into_iter();
                let headers: Vec<_> = headers
                    .map(|(key, value)| format!("{}={}", text(Some(key)), text(value)))
                    .collect();
                format!("{}|{}|{}", headers.join("+"), text(record.key), text(record.value))
            }
        };
        assert_eq!(actual, expected, "{properties:?} {line}");
    }

    #[test]
    fn lines_parse_into_records() {
        check(&[], "a\tb", "|null|a\tb");
        check(&["parse.key=true"], "a\tb", "|a|b");
        check(&["parse.key=TRUE", "key.separator=:"], "a:b:c", "|a|b:c");
        check(&["parse.key=true"], "ab", "No key separator found on line number 1: 'ab'");
        check(&["parse.key=true", "ignore.error=true"], "ab", "|null|ab");
        check(&["parse.headers=true", "parse.key=true"], "h:1,i:2\tk\tv", "h=1+i=2|k|v");
        check(&["parse.headers=true", "null.marker=N"], "h:N\tN", "h=null|null|null");
        check(&["parse.headers=true", "null.marker=N"], "N\tv", "|null|v");
        check(
            &["parse.headers=true"],
            "h\tv",
            "No header key separator found in pair 'h' on line number 1",
        );
        check(
            &["headers.separator=:"],
            "",
            "headers.separator and headers.key.separator may not be equal",
        );
    }
}
