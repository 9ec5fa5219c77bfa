//! Decodes the keys and values that have a schema id to JSON, in batches.

use std::sync::Arc;

use bytes::Bytes;
use clap::ValueEnum;
use ottla_admin::Failure;
use ottla_client::ConsumedRecord;
use ottla_transcoder::{
    BATCH_BYTES_MAX, BATCH_INPUTS_MAX, RecordPart, RegistryClient, RegistryError, SchemaId,
    SchemaKey, SchemaRegistry, TaggedPayload, Transcoder,
};

const CACHED_BYTES_MAX: usize = 32 << 20;
/// No more schemas are decoded for one batch once it has this much JSON; a few bytes can decode to megabytes.
const OUTPUT_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(super) enum DecodedParts {
    Both,
    Key,
    Value,
}

/// What has become of a key or a value.
#[derive(Debug, Default)]
pub(super) enum Decoded {
    /// It is null, has no schema id, or is not to be decoded.
    #[default]
    Unchanged,
    Json {
        id: SchemaId,
        json: Bytes,
    },
    Failed(String),
}

#[derive(Debug, Default)]
pub(super) struct DecodedRecord {
    pub(super) key: Decoded,
    pub(super) value: Decoded,
}

pub(super) struct RecordDecoder {
    parts: DecodedParts,
    registry: SchemaRegistry,
    transcoder: Transcoder,
}

/// The keys or the values of a batch that have the same topic and schema id.
struct SchemaGroup {
    topic: Arc<str>,
    part: RecordPart,
    id: SchemaId,
    /// Each with the index of its record, in order.
    payloads: Vec<(usize, TaggedPayload)>,
}

impl RecordDecoder {
    pub(super) fn new(parts: DecodedParts, client: RegistryClient) -> Self {
        let registry = SchemaRegistry::new(client, CACHED_BYTES_MAX);

        Self { parts, registry, transcoder: Transcoder::default() }
    }

    /// Decodes the first records, at least one. It fails only if the registry is unavailable, which says nothing about
    /// a record.
    pub(super) async fn decode_batch(
        &self,
        records: &[&ConsumedRecord],
    ) -> Result<Vec<DecodedRecord>, Failure> {
        let batch = first_batch(records);
        let mut decoded = Vec::from_iter(batch.iter().map(|_| DecodedRecord::default()));
        let mut output_bytes = 0;

        for group in self.group_by_schema(batch, &mut decoded) {
            let is_needed = group.payloads.first().is_some_and(|(index, _)| *index == 0);
            let has_room = output_bytes < OUTPUT_BYTES_MAX || is_needed;
            let results = if has_room { self.decode_group(&group).await? } else { Vec::new() };

            // The first record without a result is left for the next batch, with all after it.
            if let Some((index, _)) = group.payloads.get(results.len()) {
                decoded.truncate(*index);
            }

            for ((index, _), result) in group.payloads.iter().zip(results) {
                if let Decoded::Json { json, .. } = &result {
                    output_bytes += json.len();
                }
                if let Some(record) = decoded.get_mut(*index) {
                    record.set(group.part, result);
                }
            }
        }
        Ok(decoded)
    }

    /// Also marks the records whose schema id is malformed.
    fn group_by_schema(
        &self,
        batch: &[&ConsumedRecord],
        decoded: &mut [DecodedRecord],
    ) -> Vec<SchemaGroup> {
        let mut groups: Vec<SchemaGroup> = Vec::new();

        for (index, (record, decoded)) in batch.iter().zip(decoded).enumerate() {
            for (part, bytes) in self.selected_parts(record) {
                let tagged = match TaggedPayload::find(part, bytes, &record.headers) {
                    Ok(Some(tagged)) => tagged,
                    Ok(None) => continue,
                    Err(reason) => {
                        decoded.set(part, Decoded::Failed(reason));
                        continue;
                    }
                };

                let id = tagged.id;
                let topic = &record.topic;
                match groups
                    .iter_mut()
                    .find(|it| it.part == part && it.id == id && it.topic == *topic)
                {
                    Some(group) => group.payloads.push((index, tagged)),
                    None => {
                        let payloads = vec![(index, tagged)];
                        groups.push(SchemaGroup { topic: Arc::clone(topic), part, id, payloads });
                    }
                }
            }
        }
        groups
    }

    fn selected_parts<'a>(
        &self,
        record: &'a ConsumedRecord,
    ) -> impl Iterator<Item = (RecordPart, &'a Bytes)> {
        let key = record.key.as_ref().map(|bytes| (RecordPart::Key, bytes));
        let value = record.value.as_ref().map(|bytes| (RecordPart::Value, bytes));

        let selected = match self.parts {
            DecodedParts::Both => [key, value],
            DecodedParts::Key => [key, None],
            DecodedParts::Value => [None, value],
        };
        selected.into_iter().flatten()
    }

    /// The results for the first payloads of the group, at least one.
    async fn decode_group(&self, group: &SchemaGroup) -> Result<Vec<Decoded>, Failure> {
        let id = group.id;
        let payloads = Vec::from_iter(group.payloads.iter().map(|(_, payload)| payload));

        let key = SchemaKey::new(id, &group.topic, group.part);
        let lookup = match self.registry.cached(&key) {
            Some(cached) => cached,
            None => self.registry.load(key).await,
        };

        let results = match lookup {
            Ok(decoder) => decoder.decode_batch(&self.transcoder, &payloads).await,
            Err(error) if is_about_schema(&error) => vec![Err(error.to_string()); payloads.len()],
            Err(error) => return Err(error.into()),
        };

        let to_decoded = |result| match result {
            Ok(json) => Decoded::Json { id, json },
            Err(reason) => Decoded::Failed(format!("schema {id}: {reason}")),
        };
        Ok(results.into_iter().map(to_decoded).collect())
    }
}

/// Whether the error concerns only one schema. Binary data that merely starts like an id can be out of its range.
fn is_about_schema(error: &RegistryError) -> bool {
    matches!(error, RegistryError::Malformed(_))
        || matches!(error.status(), Some(400 | 403 | 404 | 422))
}

/// The records whose keys, and whose values, fit in one request to the child process.
fn first_batch<'a, 'b>(records: &'a [&'b ConsumedRecord]) -> &'a [&'b ConsumedRecord] {
    let mut bytes = 0;
    let fitting = records.iter().take(BATCH_INPUTS_MAX).take_while(|record| {
        bytes += record.key.iter().chain(&record.value).map(Bytes::len).sum::<usize>();
        bytes <= BATCH_BYTES_MAX
    });

    records.get(..fitting.count().max(1)).unwrap_or_default()
}

impl DecodedRecord {
    fn set(&mut self, part: RecordPart, decoded: Decoded) {
        match part {
            RecordPart::Key => self.key = decoded,
            RecordPart::Value => self.value = decoded,
        }
    }
}
