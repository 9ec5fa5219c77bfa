//! Checks a payload against a message type by walking its wire format.

use super::types::{Framing, Kind, Member, Node, NodeId, Types};
use super::wire::{Malformed, Reader, Tag, WireType};
use crate::limits::DEPTH_MAX;
use crate::{Budget, PayloadError};

const BYTES_PER_STEP: usize = 64;

pub(super) fn validate(
    types: &Types,
    message: NodeId,
    payload: &[u8],
    budget: &mut Budget,
) -> Result<(), PayloadError> {
    // This pays for strings, packed values and unknown groups. Each byte is read once.
    budget.spend(payload.len() / BYTES_PER_STEP)?;

    let mut validator = Validator { types, budget, depth: 0, seen_required: Vec::new() };
    validator.message(message, &mut Reader(payload), None)
}

struct Validator<'a> {
    types: &'a Types,
    budget: &'a mut Budget,
    depth: usize,
    /// A flag for each required field of the messages that are being read, outermost first.
    seen_required: Vec<bool>,
}

/// Why a field's value is invalid.
enum Fault {
    Malformed(Malformed),
    WireType(WireType),
    NotUtf8,
    /// An error in a nested message, which names its own place.
    Nested(PayloadError),
}

impl Validator<'_> {
    /// Reads to the end of `reader`, or of the group with the number `group`.
    fn message(
        &mut self,
        id: NodeId,
        reader: &mut Reader<'_>,
        group: Option<i32>,
    ) -> Result<(), PayloadError> {
        let message = &self.types[id];
        self.depth += 1;
        if self.depth > DEPTH_MAX {
            return Err(PayloadError::TooComplex);
        }

        let flags_start = self.seen_required.len();
        self.budget.spend(1 + message.required_fields / BYTES_PER_STEP)?;
        self.seen_required.resize(flags_start + message.required_fields, false);

        while let Some(tag) = reader.tag(group).map_err(|it| malformed(message, it))? {
            self.budget.spend(1)?;
            let Some(field) = message.field(tag.number) else {
                reader.skip(tag, self.depth).map_err(|it| malformed(message, it))?;
                continue;
            };

            self.value(field, tag, reader).map_err(|it| describe(message, field, it))?;
            if let Some(seen) =
                field.required_index.and_then(|it| self.seen_required.get_mut(flags_start + it))
            {
                *seen = true;
            }
        }

        if message.required_fields > 0 {
            check_required(message, self.seen_required.get(flags_start..).unwrap_or_default())?;
            self.seen_required.truncate(flags_start);
        }
        self.depth -= 1;
        Ok(())
    }

    fn value(&mut self, field: &Member, tag: Tag, reader: &mut Reader<'_>) -> Result<(), Fault> {
        let expected = match field.kind {
            Kind::Scalar(scalar) => scalar.wire_type(),
            Kind::Enum(_) => WireType::Varint,
            Kind::Message(id) | Kind::Map(id) => {
                return self.nested(id, field.framing, tag, reader);
            }
            Kind::Unknown => tag.wire_type,
        };

        if tag.wire_type != expected {
            // Readers accept a repeated number packed or not, whatever its options say.
            if tag.wire_type == WireType::Bytes && field.is_repeated() {
                return Ok(check_packed(expected, reader.bytes()?)?);
            }
            return Err(Fault::WireType(tag.wire_type));
        }

        if field.requires_utf8 {
            return str::from_utf8(reader.bytes()?).map(drop).map_err(|_| Fault::NotUtf8);
        }
        Ok(reader.skip(tag, self.depth)?)
    }

    fn nested(
        &mut self,
        id: NodeId,
        framing: Framing,
        tag: Tag,
        reader: &mut Reader<'_>,
    ) -> Result<(), Fault> {
        let result = match (tag.wire_type, framing) {
            (WireType::Bytes, Framing::Length | Framing::Either) => {
                self.message(id, &mut Reader(reader.bytes()?), None)
            }
            (WireType::GroupStart, Framing::Group | Framing::Either) => {
                self.message(id, reader, Some(tag.number))
            }
            (found, _) => return Err(Fault::WireType(found)),
        };
        result.map_err(Fault::Nested)
    }
}

fn check_packed(item: WireType, bytes: &[u8]) -> Result<(), Malformed> {
    let item_bytes = match item {
        WireType::Fixed32 => 4,
        WireType::Fixed64 => 8,
        _ => {
            let mut reader = Reader(bytes);
            while !reader.0.is_empty() {
                reader.varint()?;
            }
            return Ok(());
        }
    };
    if bytes.len().is_multiple_of(item_bytes) { Ok(()) } else { Err(Malformed::Truncated) }
}

fn check_required(message: &Node, seen: &[bool]) -> Result<(), PayloadError> {
    let Some(missing) = seen.iter().position(|&it| !it) else { return Ok(()) };

    let field = message.fields.iter().find(|it| it.required_index == Some(missing));
    let name = field.map_or("", |it| &it.name);
    Err(PayloadError::Invalid(format!(
        "message {}: the required field {name} is missing",
        message.full_name
    )))
}

#[cold]
fn describe(message: &Node, field: &Member, fault: Fault) -> PayloadError {
    let rule = match fault {
        Fault::Nested(error) => return error,
        Fault::Malformed(Malformed::TooDeep) => return PayloadError::TooComplex,
        Fault::Malformed(error) => error.to_string(),
        Fault::WireType(found) => {
            format!("its type is {}, but the payload has {}", field.type_name, found.description())
        }
        Fault::NotUtf8 => "the string is not UTF-8".to_owned(),
    };
    PayloadError::Invalid(format!(
        "message {}, field {} ({}): {rule}",
        message.full_name, field.name, field.number
    ))
}

#[cold]
fn malformed(message: &Node, error: Malformed) -> PayloadError {
    match error {
        Malformed::TooDeep => PayloadError::TooComplex,
        _ => PayloadError::Invalid(format!("message {}: {error}", message.full_name)),
    }
}

impl From<Malformed> for Fault {
    fn from(error: Malformed) -> Self {
        Self::Malformed(error)
    }
}
