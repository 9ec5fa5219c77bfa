//! Encodes keys and values with the schemas of a registry.

use bytes::Bytes;
use clap::Args;
use ottla_admin::{Exit, Failure};
use ottla_client::OutgoingRecord;
use ottla_transcoder::{RecordPart, SchemaEncoder, SchemaRegistry, Transcoder};

use super::record::ParsedLine;
use crate::args::ConnectionArgs;
use crate::registry_args::RegistryArgs;
use crate::terminal::Terminal;

/// The options of `ottla produce` that select schemas.
#[derive(Debug, Args)]
pub(super) struct SchemaArgs {
    /// Read each value as JSON, and encode it with a schema from the registry; the default is the latest version of the
    /// subject TOPIC-value
    #[arg(long, value_name = "SUBJECT[:VERSION]", num_args = 0..=1, require_equals = true, default_missing_value = "")]
    value_schema: Option<String>,
    /// Like --value-schema, for keys; the default subject is TOPIC-key
    #[arg(long, value_name = "SUBJECT[:VERSION]", num_args = 0..=1, require_equals = true, default_missing_value = "")]
    key_schema: Option<String>,
    /// Protobuf message of the values; the default is the schema's first
    #[arg(long, value_name = "NAME", requires = "value_schema")]
    message: Option<String>,
    /// Protobuf message of the keys; the default is the schema's first
    #[arg(long, value_name = "NAME", requires = "key_schema")]
    key_message: Option<String>,
    #[command(flatten)]
    registry: RegistryArgs,
}

impl SchemaArgs {
    /// The parts of each record that are encoded.
    pub(super) fn parts(&self) -> Vec<RecordPart> {
        let parts = [RecordPart::Key, RecordPart::Value];

        parts.into_iter().filter(|part| self.schema(*part).is_some()).collect()
    }

    fn schema(&self, part: RecordPart) -> Option<&str> {
        match part {
            RecordPart::Key => self.key_schema.as_deref(),
            RecordPart::Value => self.value_schema.as_deref(),
        }
    }

    fn message(&self, part: RecordPart) -> Option<&str> {
        match part {
            RecordPart::Key => self.key_message.as_deref(),
            RecordPart::Value => self.message.as_deref(),
        }
    }
}

/// Encodes records as the options say; without a schema, it leaves them as they are.
#[derive(Default)]
pub(super) struct RecordEncoder {
    transcoder: Transcoder,
    parts: Vec<PartEncoder>,
}

struct PartEncoder {
    part: RecordPart,
    subject: String,
    encoder: SchemaEncoder,
}

impl RecordEncoder {
    /// Fetches and compiles the schemas.
    pub(super) async fn load(
        args: &SchemaArgs,
        topic: &str,
        connection: &ConnectionArgs,
        terminal: Terminal,
    ) -> Result<Self, Failure> {
        let mut loaded = Self::default();
        let parts = args.parts();
        if parts.is_empty() {
            args.registry.reject_unused("--value-schema or --key-schema")?;
            return Ok(loaded);
        }

        let registry = SchemaRegistry::new(args.registry.client(connection, terminal).await?, 0);
        for part in parts {
            let (subject, version) = split_version(args.schema(part).unwrap_or_default());
            let subject = match subject {
                "" => format!("{topic}-{}", part.name()),
                named => named.to_owned(),
            };

            let schema = registry.subject(&subject, version).await?;
            let compiled = SchemaEncoder::compile(&loaded.transcoder, schema, args.message(part));
            let encoder = compiled.await.map_err(|reason| {
                Failure::new(Exit::Failed, format!("subject {subject}: {reason}"))
            })?;

            loaded.parts.push(PartEncoder { part, subject, encoder });
        }
        Ok(loaded)
    }

    /// Encodes the records of `lines` in place. Nulls stay null, and a line that does not match becomes an error.
    pub(super) async fn encode(&self, lines: &mut [ParsedLine]) {
        for PartEncoder { part, subject, encoder } in &self.parts {
            let texts = lines.iter_mut().filter_map(|line| text_of(line, *part).cloned());
            let texts = Vec::from_iter(texts);
            let mut results = encoder.encode_all(&self.transcoder, &texts).await.into_iter();

            for line in lines.iter_mut() {
                let Some(text) = text_of(line, *part) else { continue };
                match results.next().expect("each text has a result") {
                    Ok(encoded) => *text = encoded,
                    Err(reason) => *line = Err(mismatch(*part, subject, &reason)),
                }

                // A copied header would take precedence over the new id.
                if let Ok(Some(record)) = line {
                    record.headers.retain(|(name, _)| name != part.header());
                }
            }
        }
    }
}

fn text_of(line: &mut ParsedLine, part: RecordPart) -> Option<&mut Bytes> {
    let OutgoingRecord { key, value, .. } = line.as_mut().ok()?.as_mut()?;

    match part {
        RecordPart::Key => key.as_mut(),
        RecordPart::Value => value.as_mut(),
    }
}

fn mismatch(part: RecordPart, subject: &str, reason: &str) -> Failure {
    let part = part.name();
    let failure = Failure::usage(format!("the {part} does not match subject {subject}: {reason}"));

    if reason.starts_with("invalid JSON") {
        return failure.with_hint(format!("Each {part} must be JSON, with quotes around strings."));
    }
    failure
}

/// Splits `SUBJECT[:VERSION]`. A subject may contain colons, as one in a context does.
fn split_version(text: &str) -> (&str, Option<u32>) {
    match text.rsplit_once(':') {
        Some((subject, "latest")) => (subject, None),
        Some((subject, version)) => version.parse().map_or((text, None), |it| (subject, Some(it))),
        None => (text, None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_number_or_latest_is_a_version() {
        for (text, expected) in [
            ("", ("", None)),
            (":2", ("", Some(2))),
            ("orders-value:latest", ("orders-value", None)),
            (":.prod:orders-value", (":.prod:orders-value", None)),
            (":.prod:orders-value:3", (":.prod:orders-value", Some(3))),
        ] {
            assert_eq!(split_version(text), expected);
        }
    }
}
