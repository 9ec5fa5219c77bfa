//! Reads a `FileDescriptorProto`. The numbers are those of `google/protobuf/descriptor.proto` in the table.
//!
//! As in Confluent's registry, the entry types of maps stay nested messages, and a group becomes a message field. So
//! the message indexes that the client writes remain valid.

use std::collections::BTreeSet;

use super::ast::{
    Argument, Enum, EnumValue, Extend, ExtensionRanges, Field, FieldType, File, FileImport,
    ImportKind, Label, Message, Method, Oneof, Range, Reserved, Service, Syntax, Value, Visibility,
};
use super::descriptor_options::Target;
use super::literal;
use super::scalar::Scalar;
use super::wire::{Malformed, Record};
use crate::SchemaError;
use crate::limits::DEPTH_MAX;

pub(super) fn decode(bytes: &[u8]) -> Result<File, SchemaError> {
    let record = Record::read(bytes).map_err(malformed)?;
    let syntax = syntax(&record)?;

    let package = match record.string(2) {
        None | Some([]) => String::new(),
        Some(_) => dotted_name(&record, 2)?,
    };
    Ok(File {
        syntax,
        package,
        imports: imports(&record)?,
        options: Target::FILE.decode(&record).map_err(malformed)?,
        messages: each(&record, 4, &|it| message(it, syntax, 1))?,
        enums: each(&record, 5, &enumeration)?,
        extends: extends(&record, 7, syntax)?,
        services: each(&record, 6, &service)?,
    })
}

fn syntax(file: &Record<'_>) -> Result<Syntax, SchemaError> {
    match (file.string(12).unwrap_or_default(), file.integer(14)) {
        (b"", _) => Ok(Syntax::Unstated),
        (b"proto2", _) => Ok(Syntax::Proto2),
        (b"proto3", _) => Ok(Syntax::Proto3),
        (b"editions", Some(1000)) => Ok(Syntax::Edition2023),
        (b"editions", Some(1001)) => Ok(Syntax::Edition2024),
        _ => Err(invalid("its syntax or edition is unknown")),
    }
}

fn imports(file: &Record<'_>) -> Result<Vec<FileImport>, SchemaError> {
    let public = BTreeSet::from_iter(file.integers(10).map_err(malformed)?);
    let weak = BTreeSet::from_iter(file.integers(11).map_err(malformed)?);

    let mut imports = Vec::new();
    for (path, index) in file.strings(3).zip(0..) {
        let kind = if public.contains(&index) {
            ImportKind::Public
        } else if weak.contains(&index) {
            ImportKind::Weak
        } else {
            ImportKind::Plain
        };
        imports.push(FileImport { kind, path: text(path)? });
    }
    for path in file.strings(15) {
        imports.push(FileImport { kind: ImportKind::Option, path: text(path)? });
    }

    imports.sort_by_key(|it| it.kind);
    Ok(imports)
}

fn message(record: &Record<'_>, syntax: Syntax, depth: usize) -> Result<Message, SchemaError> {
    if depth > DEPTH_MAX {
        return Err(SchemaError::TooLarge(Malformed::TooDeep.to_string()));
    }

    let mut message = Message {
        name: name(record)?,
        visibility: visibility(record.integer(11)),
        reserved: reserved(each(record, 9, &|it| Ok(half_open_range(it)))?, record, 10)?,
        options: Target::MESSAGE.decode(record).map_err(malformed)?,
        fields: Vec::new(),
        oneofs: each(record, 8, &oneof)?,
        extension_ranges: each(record, 5, &extension_ranges)?,
        extends: extends(record, 6, syntax)?,
        messages: each(record, 3, &|it| message(it, syntax, depth + 1))?,
        enums: each(record, 4, &enumeration)?,
    };

    for bytes in record.strings(2) {
        add_field(&mut message, &Record::read(bytes).map_err(malformed)?, syntax)?;
    }
    // This drops the oneofs that only mark proto3's optional fields.
    message.oneofs.retain(|it| !it.fields.is_empty());
    Ok(message)
}

fn add_field(
    message: &mut Message,
    record: &Record<'_>,
    syntax: Syntax,
) -> Result<(), SchemaError> {
    let field = field(record, syntax)?;

    match record.integer(9) {
        Some(index) if !record.is_true(17) => {
            let oneof = usize::try_from(index).ok().and_then(|it| message.oneofs.get_mut(it));
            let oneof =
                oneof.ok_or_else(|| invalid("a field is in a oneof that does not exist"))?;
            oneof.fields.push(Field { label: None, ..field });
        }
        _ => message.fields.push(field),
    }
    Ok(())
}

fn field(record: &Record<'_>, syntax: Syntax) -> Result<Field, SchemaError> {
    let label = match record.integer(4) {
        Some(3) => Some(Label::Repeated),
        Some(2) if syntax.is_proto2() => Some(Label::Required),
        _ if syntax.is_proto2() || record.is_true(17) => Some(Label::Optional),
        _ => None,
    };
    let type_name = match record.integer(5).and_then(Scalar::name_of) {
        Some(name) if record.string(6).is_none_or(<[u8]>::is_empty) => name.to_owned(),
        _ => dotted_name(record, 6)?,
    };
    let default = match record.string(7) {
        Some(bytes) if syntax != Syntax::Proto3 => Some(default(&type_name, bytes)?),
        _ => None,
    };

    Ok(Field {
        label,
        field_type: FieldType::Named(type_name),
        name: name(record)?,
        number: record.integer(3).unwrap_or(0),
        options: Target::FIELD.decode(record).map_err(malformed)?,
        default,
        json_name: record.string(10).map(text).transpose()?,
    })
}

fn default(type_name: &str, bytes: &[u8]) -> Result<Value, SchemaError> {
    let is_word = bytes.iter().all(|it| it.is_ascii_alphanumeric() || b"_.+-".contains(it));

    let value = match type_name {
        "string" => Some(Value::Text(bytes.to_vec())),
        "bytes" => literal::unescape(bytes).map(Value::Text),
        _ if is_word => Some(Value::Word(text(bytes)?)),
        _ => None,
    };
    value.ok_or_else(|| invalid("a default is not a value of its field's type"))
}

fn oneof(record: &Record<'_>) -> Result<Oneof, SchemaError> {
    Ok(Oneof {
        name: name(record)?,
        options: Target::ONEOF.decode(record).map_err(malformed)?,
        fields: Vec::new(),
    })
}

fn extension_ranges(record: &Record<'_>) -> Result<ExtensionRanges, SchemaError> {
    let options = Target::EXTENSION_RANGE.decode(record).map_err(malformed)?;
    Ok(ExtensionRanges { ranges: vec![half_open_range(record)], options })
}

fn extends(record: &Record<'_>, number: i32, syntax: Syntax) -> Result<Vec<Extend>, SchemaError> {
    let extend = |it: &Record<'_>| {
        Ok(Extend { extendee: dotted_name(it, 2)?, fields: vec![field(it, syntax)?] })
    };
    Ok(Extend::merge(each(record, number, &extend)?))
}

fn enumeration(record: &Record<'_>) -> Result<Enum, SchemaError> {
    let range =
        |it: &Record<'_>| Ok(Range::new(it.integer(1).unwrap_or(0), it.integer(2).unwrap_or(0)));

    Ok(Enum {
        name: name(record)?,
        visibility: visibility(record.integer(6)),
        reserved: reserved(each(record, 4, &range)?, record, 5)?,
        options: Target::ENUM.decode(record).map_err(malformed)?,
        values: each(record, 2, &enum_value)?,
    })
}

fn enum_value(record: &Record<'_>) -> Result<EnumValue, SchemaError> {
    let options = Target::ENUM_VALUE.decode(record).map_err(malformed)?;
    Ok(EnumValue { name: name(record)?, number: record.integer(2).unwrap_or(0), options })
}

fn service(record: &Record<'_>) -> Result<Service, SchemaError> {
    let options = Target::SERVICE.decode(record).map_err(malformed)?;
    Ok(Service { name: name(record)?, options, methods: each(record, 2, &method)? })
}

fn method(record: &Record<'_>) -> Result<Method, SchemaError> {
    Ok(Method {
        name: name(record)?,
        request: Argument { type_name: dotted_name(record, 2)?, is_stream: record.is_true(5) },
        response: Argument { type_name: dotted_name(record, 3)?, is_stream: record.is_true(6) },
        options: Target::METHOD.decode(record).map_err(malformed)?,
    })
}

/// One statement for each range, and for each name in the field `names`.
fn reserved(
    ranges: Vec<Range>,
    record: &Record<'_>,
    names: i32,
) -> Result<Vec<Vec<Reserved>>, SchemaError> {
    let ranges = ranges.into_iter().map(|it| Ok(vec![Reserved::Numbers(it)]));
    ranges.chain(record.strings(names).map(|it| Ok(vec![Reserved::Name(text(it)?)]))).collect()
}

fn half_open_range(record: &Record<'_>) -> Range {
    Range::new(record.integer(1).unwrap_or(0), record.integer(2).unwrap_or(0).saturating_sub(1))
}

fn visibility(code: Option<i32>) -> Option<Visibility> {
    [Visibility::Local, Visibility::Export].into_iter().find(|&it| code == Some(it as i32))
}

fn each<T>(
    record: &Record<'_>,
    number: i32,
    decode: &dyn Fn(&Record<'_>) -> Result<T, SchemaError>,
) -> Result<Vec<T>, SchemaError> {
    record.strings(number).map(|it| decode(&Record::read(it).map_err(malformed)?)).collect()
}

/// Names are printed without quotes, so each must be an identifier.
fn name(record: &Record<'_>) -> Result<String, SchemaError> {
    let name = text(record.string(1).unwrap_or_default())?;
    if literal::is_identifier(&name) { Ok(name) } else { Err(invalid_name(&name)) }
}

fn dotted_name(record: &Record<'_>, number: i32) -> Result<String, SchemaError> {
    let name = text(record.string(number).unwrap_or_default())?;
    let is_valid = name.strip_prefix('.').unwrap_or(&name).split('.').all(literal::is_identifier);
    if is_valid { Ok(name) } else { Err(invalid_name(&name)) }
}

fn text(bytes: &[u8]) -> Result<String, SchemaError> {
    String::from_utf8(bytes.to_vec()).map_err(|_| invalid("a string is not UTF-8"))
}

fn malformed(error: Malformed) -> SchemaError {
    invalid(&error.to_string())
}

fn invalid_name(name: &str) -> SchemaError {
    invalid(&format!("\"{name:.60}\" is not a valid name"))
}

pub(super) fn invalid(reason: &str) -> SchemaError {
    SchemaError::Invalid(format!(
        "the schema is neither .proto text nor a base64 FileDescriptorProto: {reason}"
    ))
}
