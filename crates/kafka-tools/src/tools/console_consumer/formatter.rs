//! The formatters of `kafka-console-consumer`: which parts of a record are printed, and how.
//!
//! The formatters for Kafka's internal topics are rejected. So are all deserializers except String, Long, Integer,
//! Short and Boolean.

use ottla_client::ConsumedRecord;
use ottla_record::TimestampType;

use crate::connect::Properties;
use crate::early_exit::{EarlyExit, ToolResult};

#[derive(Debug)]
pub(in crate::tools) struct Formatter {
    silent: bool,
    timestamp: bool,
    partition: bool,
    offset: bool,
    delivery: bool,
    epoch: bool,
    headers: bool,
    key: bool,
    value: bool,
    key_separator: Vec<u8>,
    line_separator: Vec<u8>,
    headers_separator: Vec<u8>,
    null: Vec<u8>,
    /// For the key, the value and the header values, in that order.
    deserializers: [Deserializer; 3],
}

/// The deserializer for a key, value or header value.
#[derive(Clone, Copy, Debug)]
enum Deserializer {
    Bytes,
    Text,
    Integer(usize),
    Boolean,
}

const FORMATTER_PACKAGE: &str = "org.apache.kafka.tools.consumer.";
const DESERIALIZER_PACKAGE: &str = "org.apache.kafka.common.serialization.";

impl Formatter {
    /// Creates the formatter for a Java class name, configured by `properties`.
    pub(super) fn new(class: &str, properties: &Properties) -> ToolResult<Self> {
        let unknown_class = || EarlyExit::Usage(class.to_owned());
        let silent = match class.strip_prefix(FORMATTER_PACKAGE).ok_or_else(unknown_class)? {
            "DefaultMessageFormatter" | "LoggingMessageFormatter" => false,
            "NoOpMessageFormatter" => true,
            "OffsetsMessageFormatter"
            | "GroupMetadataMessageFormatter"
            | "TransactionLogMessageFormatter" => {
                return Err(EarlyExit::fail_with_stderr(format!(
                    "{class} is not supported; use kafka-dump-log to read internal topics"
                )));
            }
            _ => return Err(unknown_class()),
        };

        let is_true = |key: &str| properties.is_true(key);
        let bytes =
            |key: &str, default: &str| properties.get(key).unwrap_or(default).as_bytes().to_vec();
        let kind = |key: &str| {
            properties.get(key).map_or(Ok(Deserializer::Bytes), Deserializer::from_class_name)
        };

        Ok(Self {
            silent,
            timestamp: is_true("print.timestamp"),
            partition: is_true("print.partition"),
            offset: is_true("print.offset"),
            delivery: is_true("print.delivery"),
            epoch: is_true("print.epoch"),
            headers: is_true("print.headers"),
            key: is_true("print.key"),
            value: properties.get("print.value").is_none() || is_true("print.value"),
            key_separator: bytes("key.separator", "\t"),
            line_separator: bytes("line.separator", "\n"),
            headers_separator: bytes("headers.separator", ","),
            null: bytes("null.literal", "null"),
            deserializers: [
                kind("key.deserializer")?,
                kind("value.deserializer")?,
                kind("headers.deserializer")?,
            ],
        })
    }

    /// Appends a formatted record to `out`. `deliveries` is the delivery count, which only a share consumer has.
    pub(in crate::tools) fn write(
        &self,
        record: &ConsumedRecord,
        deliveries: Option<u16>,
        out: &mut Vec<u8>,
    ) -> ToolResult<()> {
        if self.silent {
            return Ok(());
        }
        let [key, value, headers] = self.deserializers;
        let mut columns: Vec<Vec<u8>> = Vec::new();
        if self.timestamp {
            let timestamp_type = match record.timestamp_type {
                TimestampType::CreateTime => "CreateTime",
                TimestampType::LogAppendTime => "LogAppendTime",
            };
            columns.push(format!("{timestamp_type}:{}", record.timestamp.0).into_bytes());
        }
        if self.partition {
            columns.push(format!("Partition:{}", record.partition).into_bytes());
        }
        if self.offset {
            columns.push(format!("Offset:{}", record.offset.0).into_bytes());
        }
        // Kafka's console consumer passes neither the delivery count nor the leader epoch to its formatter.
        if self.delivery {
            let count = deliveries.map_or_else(|| "NOT_PRESENT".to_owned(), |it| it.to_string());
            columns.push(format!("Delivery:{count}").into_bytes());
        }
        if self.epoch {
            columns.push(b"Epoch:NOT_PRESENT".to_vec());
        }
        if self.headers {
            let mut column = Vec::new();
            for (index, (name, value)) in record.headers.iter().enumerate() {
                if index > 0 {
                    column.extend(&self.headers_separator);
                }
                column.extend_from_slice(name);
                column.push(b':');
                column.extend(self.deserialize(headers, value.as_deref())?);
            }
            columns.push(if column.is_empty() { b"NO_HEADERS".to_vec() } else { column });
        }
        if self.key {
            columns.push(self.deserialize(key, record.key.as_deref())?);
        }
        if self.value {
            columns.push(self.deserialize(value, record.value.as_deref())?);
        }
        if !columns.is_empty() {
            out.extend(columns.join(self.key_separator.as_slice()));
            out.extend(&self.line_separator);
        }
        Ok(())
    }

    fn deserialize(&self, kind: Deserializer, bytes: Option<&[u8]>) -> ToolResult<Vec<u8>> {
        let bytes = bytes.unwrap_or(&self.null);
        let size_error = |expected: usize| EarlyExit::Exception {
            class: "org.apache.kafka.common.errors.SerializationException".to_owned(),
            message: format!("Size of data received is not {expected}"),
        };
        match kind {
            Deserializer::Bytes => Ok(bytes.to_vec()),
            Deserializer::Text => Ok(String::from_utf8_lossy(bytes).into_owned().into_bytes()),
            Deserializer::Boolean => match bytes {
                [0] => Ok(b"false".to_vec()),
                [1] => Ok(b"true".to_vec()),
                _ => Err(size_error(1)),
            },
            Deserializer::Integer(size) => {
                if bytes.len() != size {
                    return Err(size_error(size));
                }
                let is_negative = bytes.first().is_some_and(|first| *first >= 0x80);
                let start = if is_negative { -1 } else { 0 };
                let number = bytes.iter().fold(start, |n: i64, b| (n << 8) | i64::from(*b));
                Ok(number.to_string().into_bytes())
            }
        }
    }
}

impl Deserializer {
    fn from_class_name(class: &str) -> ToolResult<Self> {
        match class.strip_prefix(DESERIALIZER_PACKAGE) {
            Some("StringDeserializer") => Ok(Self::Text),
            Some("LongDeserializer") => Ok(Self::Integer(8)),
            Some("IntegerDeserializer") => Ok(Self::Integer(4)),
            Some("ShortDeserializer") => Ok(Self::Integer(2)),
            Some("BooleanDeserializer") => Ok(Self::Boolean),
            _ => Err(EarlyExit::fail_with_stderr(format!(
                "the deserializer {class} is not supported; use the String, Long, Integer, Short \
                 or Boolean deserializer from {DESERIALIZER_PACKAGE}*"
            ))),
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use ottla_types::{Offset, PartitionIndex};

    use super::*;

    fn check(properties: &[&str], expected: &str) {
        let mut settings = Properties::default();
        settings.extend(properties);
        let formatter =
            Formatter::new(&format!("{FORMATTER_PACKAGE}DefaultMessageFormatter"), &settings);
        let mut record = ConsumedRecord::new("t", PartitionIndex(1), Offset(2));
        record.value = Some(Bytes::from_static(&[0xff, 0xfe]));
        record.headers = vec![(Bytes::from_static(b"h"), None), (Bytes::from_static(b"i"), None)];
        let mut out = Vec::new();
        formatter.unwrap().write(&record, None, &mut out).unwrap();
        assert_eq!(String::from_utf8_lossy(&out), expected, "{properties:?}");
    }

    #[test]
    fn properties_select_printed_columns() {
        let short = "value.deserializer=org.apache.kafka.common.serialization.ShortDeserializer";
        check(&[short], "-2\n");
        check(&[short, "print.key=true", "null.literal=-"], "-\t-2\n");
        check(&["print.value=false"], "");
        check(
            &["print.value=false", "print.headers=true", "print.offset=true", "key.separator=|"],
            "Offset:2|h:null,i:null\n",
        );
        check(&["print.value=false", "print.epoch=true", "line.separator=;"], "Epoch:NOT_PRESENT;");
    }
}
