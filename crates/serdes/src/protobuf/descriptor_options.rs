//! Converts the options of descriptors. As in Confluent's registry, only standard options and its own are kept.

use std::sync::LazyLock;

use super::ast::{Entry, File, Key, Setting, Value};
use super::imports::Imported;
use super::scalar::Scalar;
use super::types::{Kind, Member, Node, NodeId, Types};
use super::wire::{Malformed, Record, Writer};
use super::{link, literal};

/// The standard options that Confluent's text for a descriptor lacks.
const UNPRINTED: [&str; 7] = [
    "deprecated_legacy_json_field_conflicts",
    "lazy",
    "message_set_wire_format",
    "removal_error",
    "uninterpreted_option",
    "unverified_lazy",
    "weak",
];

/// The layouts of the options.
static LAYOUTS: LazyLock<Types> = LazyLock::new(|| {
    let mut imported = Imported::default();
    let loaded = imported.load(vec!["confluent/meta.proto".to_owned()], &[]);
    let linked = loaded.and_then(|()| link::link(&File::default(), &imported));
    linked.expect("the built-in files are valid").types
});

/// What an option can be set on.
#[derive(Clone, Copy)]
pub(super) struct Target {
    /// The field of its descriptor that holds the options.
    number: i32,
    message: &'static str,
    /// Confluent's option for documentation, tags and parameters.
    meta: Option<&'static str>,
}

impl Target {
    pub(super) const FILE: Self = Self::new(8, "FileOptions", Some("confluent.file_meta"));
    pub(super) const MESSAGE: Self = Self::new(7, "MessageOptions", Some("confluent.message_meta"));
    pub(super) const FIELD: Self = Self::new(8, "FieldOptions", Some("confluent.field_meta"));
    pub(super) const ONEOF: Self = Self::new(2, "OneofOptions", None);
    pub(super) const EXTENSION_RANGE: Self = Self::new(3, "ExtensionRangeOptions", None);
    pub(super) const ENUM: Self = Self::new(3, "EnumOptions", Some("confluent.enum_meta"));
    pub(super) const ENUM_VALUE: Self =
        Self::new(3, "EnumValueOptions", Some("confluent.enum_value_meta"));
    pub(super) const SERVICE: Self = Self::new(3, "ServiceOptions", None);
    pub(super) const METHOD: Self = Self::new(4, "MethodOptions", None);

    const fn new(number: i32, message: &'static str, meta: Option<&'static str>) -> Self {
        Self { number, message, meta }
    }

    /// The options in `descriptor`.
    pub(super) fn decode(self, descriptor: &Record<'_>) -> Result<Vec<Setting>, Malformed> {
        let mut settings = Vec::new();
        if descriptor.string(self.number).is_none() {
            return Ok(settings);
        }
        let record = descriptor.record(self.number)?;

        for entry in decode_message(self.layout(), &record)? {
            let values = entry.value.into_items().into_iter();
            settings.extend(values.map(|it| Setting::standard(&entry.key.name, it)));
        }

        if let Some(meta) = self.meta_extension()
            && let Some(field) = meta.fields.first()
            && let Some(mut value) = decode_field(field, &record)?
            && tidy_meta(&mut value)
        {
            let key = Key { name: meta.full_name.clone(), is_extension: true };
            settings.push(Setting { key, path: Vec::new(), value });
        }
        Ok(settings)
    }

    /// Adds the options to `descriptor`. Parts of one message are written separately, and readers merge them.
    pub(super) fn encode(self, settings: &[Setting], descriptor: &mut Writer) {
        let mut options = Writer::default();
        for setting in settings {
            let field = if !setting.key.is_extension {
                field_named(self.layout(), &setting.key)
            } else if self.meta == Some(setting.key.name.trim_start_matches('.')) {
                self.meta_extension().and_then(|it| it.fields.first())
            } else {
                None
            };

            if let Some(field) = field {
                encode_field(field, &setting.nested_value(), &mut options);
            }
        }

        if !options.0.is_empty() {
            descriptor.message(self.number, &options);
        }
    }

    fn layout(self) -> &'static Node {
        let path = ["google", "protobuf", self.message];
        node(path.iter().fold(Types::ROOT, |scope, name| LAYOUTS.inner_scope(scope, name)))
    }

    fn meta_extension(self) -> Option<&'static Node> {
        LAYOUTS.resolve_extension(Types::ROOT, self.meta?)
    }
}

fn decode_message(layout: &Node, record: &Record<'_>) -> Result<Vec<Entry>, Malformed> {
    let mut fields: Vec<&Member> =
        layout.fields.iter().filter(|it| !UNPRINTED.contains(&it.name.as_str())).collect();
    fields.sort_by_key(|it| it.position);

    let mut entries = Vec::new();
    for field in fields {
        entries.extend(
            decode_field(field, record)?.map(|value| Entry { key: Key::field(&field.name), value }),
        );
    }
    Ok(entries)
}

fn decode_field(field: &Member, record: &Record<'_>) -> Result<Option<Value>, Malformed> {
    let number = field.number;
    let is_list = field.is_repeated() || matches!(field.kind, Kind::Map(_));

    let mut values: Vec<Value> = match field.kind {
        Kind::Message(id) if !is_list && record.string(number).is_some() => {
            vec![Value::Map(decode_message(node(id), &record.record(number)?)?)]
        }
        Kind::Message(id) | Kind::Map(id) => {
            let decode = |bytes| decode_message(node(id), &Record::read(bytes)?).map(Value::Map);
            record.strings(number).map(decode).collect::<Result<_, _>>()?
        }
        Kind::Scalar(Scalar::String) => {
            record.strings(number).map(|it| Value::Text(it.to_vec())).collect()
        }
        kind => record
            .integers(number)?
            .into_iter()
            .filter_map(|it| word_for(kind, it))
            .map(Value::Word)
            .collect(),
    };
    Ok(if is_list && !values.is_empty() { Some(Value::List(values)) } else { values.pop() })
}

fn word_for(kind: Kind, number: i32) -> Option<String> {
    match kind {
        Kind::Enum(id) => node(id).values.iter().find(|it| *it.1 == number).map(|it| it.0.clone()),
        Kind::Scalar(Scalar::Bool) => Some((number != 0).to_string()),
        _ => Some(number.to_string()),
    }
}

/// Brings a `confluent.Meta` into Confluent's form. Returns whether anything is left of it.
fn tidy_meta(meta: &mut Value) -> bool {
    let Value::Map(entries) = meta else { return false };

    for entry in entries.iter_mut().filter(|it| it.key.is("params")) {
        let Value::List(params) = &mut entry.value else { continue };
        for param in params {
            // The parameters of decimals have their value first.
            if let Value::Map(pair) = param
                && let [Entry { value: Value::Text(key), .. }, _] = &pair[..]
                && matches!(&key[..], b"precision" | b"scale")
            {
                pair.reverse();
            }
        }
    }

    entries.retain(|it| it.value != Value::Text(Vec::new()));
    !entries.is_empty()
}

/// A value of the wrong type is left out.
fn encode_field(field: &Member, value: &Value, out: &mut Writer) {
    match (field.kind, value) {
        (_, Value::List(items)) => items.iter().for_each(|it| encode_field(field, it, out)),
        (Kind::Message(id) | Kind::Map(id), Value::Map(entries)) => {
            let mut message = Writer::default();
            for entry in entries {
                if let Some(field) = field_named(node(id), &entry.key) {
                    encode_field(field, &entry.value, &mut message);
                }
            }
            out.message(field.number, &message);
        }
        (Kind::Scalar(Scalar::String), Value::Text(bytes)) => {
            out.string(field.number, &String::from_utf8_lossy(bytes));
        }
        (kind, Value::Word(word)) => {
            if let Some(number) = number_for(kind, word) {
                out.integer(field.number, number);
            }
        }
        _ => {}
    }
}

fn number_for(kind: Kind, word: &str) -> Option<i32> {
    match kind {
        Kind::Enum(id) => node(id).values.get(word).copied(),
        Kind::Scalar(Scalar::Bool) => word.parse::<bool>().ok().map(i32::from),
        Kind::Scalar(Scalar::Int32) => i32::try_from(literal::integer(word)?).ok(),
        _ => None,
    }
}

fn field_named<'a>(layout: &'a Node, key: &Key) -> Option<&'a Member> {
    layout.fields.iter().find(|it| key.is(&it.name))
}

fn node(id: NodeId) -> &'static Node {
    let types: &Types = &LAYOUTS;
    &types[id]
}
