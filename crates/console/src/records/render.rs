//! Renders a record for the list, for the detail view, or as a line of an export.

use bytes::Bytes;
use ottla_client::ConsumedRecord;
use ottla_transcoder::SchemaId;
use serde::Deserialize;
use serde_json::{Value, json};

use super::decode::{Decoded, Payload};
use super::{BatchInfo, Column, export};

/// How much of a key or value is sent, in bytes. Longer ones can be downloaded.
const PREVIEW_BYTES: usize = 300;
const DETAIL_BYTES: usize = 1 << 20;
const DETAIL_HEADERS_MAX: usize = 200;
const HEADER_BYTES: usize = 4 << 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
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
    /// Returns the rendered record and its approximate size in bytes, or why it is too large.
    pub(super) fn render(
        self,
        record: &ConsumedRecord,
        decoded: &Decoded,
        batch: &BatchInfo,
        columns: &[Column],
    ) -> Result<(Value, usize), String> {
        let line = match self {
            Self::Preview => {
                let cells = Vec::from_iter(columns.iter().map(|it| it.cell(record, decoded)));
                let headers_max = 0;
                let preview = render(record, decoded, batch, &cells, PREVIEW_BYTES, headers_max);
                return Ok((preview, 4 * PREVIEW_BYTES));
            }
            Self::Ndjson => {
                export::check_size(record, [record.key.as_ref(), record.value.as_ref()])?;
                ottla_cli::record_to_json(record).expect("a record has only strings and integers")
                    + "\n"
            }
            Self::Decoded | Self::Csv => {
                export::check_size(
                    record,
                    [decoded.key.content.as_ref(), decoded.value.content.as_ref()],
                )?;

                if self == Self::Csv {
                    export::csv_line(record, decoded)
                } else {
                    export::decoded_line(record, decoded, batch)
                }
            }
        };

        let size = line.len();
        Ok((Value::String(line), size))
    }
}

pub(crate) fn render_detail(
    record: &ConsumedRecord,
    decoded: &Decoded,
    batch: &BatchInfo,
) -> Value {
    render(record, decoded, batch, &[], DETAIL_BYTES, DETAIL_HEADERS_MAX)
}

fn render(
    record: &ConsumedRecord,
    decoded: &Decoded,
    batch: &BatchInfo,
    cells: &[Option<String>],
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
        "batch": batch,
        "cells": cells,
    })
}

fn payload(original: Option<&Bytes>, payload: &Payload, bytes_max: usize) -> Value {
    let format = payload.format();
    let content = payload.content.as_deref().unwrap_or_default();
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
        "schemaId": payload.schema_id.map(SchemaId::to_json),
        "error": payload.error,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn previews_are_cut_between_characters() {
        for padding in 0..4 {
            let value = "a".repeat(padding) + &"😀".repeat(1_000);
            let preview = payload(None, &Payload::raw(Some(value.clone().into())), PREVIEW_BYTES);

            assert!(
                value.starts_with(preview["text"].as_str().unwrap())
                    && preview["truncated"] == true
            );
        }
    }
}
