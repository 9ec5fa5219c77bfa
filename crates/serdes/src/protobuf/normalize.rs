//! Rewrites a file as Confluent's `normalize=true` does. Messages keep their order, which records refer to.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use super::ast::{
    Entry, Enum, Extend, ExtensionRanges, Field, FieldType, File, Key, Message, Range, Reserved,
    Service, Setting, Syntax, Value,
};
use super::types::{Kind, Member, NodeId, Types};
use super::{EXPANDED_BYTES_MAX, literal};

/// `None` if the file would grow by more than [`EXPANDED_BYTES_MAX`].
pub(super) fn normalize(file: &File, types: &Types) -> Option<File> {
    let mut file = file.clone();
    if file.syntax == Syntax::Proto2 {
        file.syntax = Syntax::Unstated;
    }
    file.imports.sort();
    file.imports.dedup();

    let mut normalizer =
        Normalizer { types, scope: types.package, qualified_bytes: 0, fields: BTreeMap::new() };
    normalizer.options(&mut file.options);
    normalizer.definitions(&mut file.messages, &mut file.enums, &mut file.extends);
    for service in &mut file.services {
        normalizer.service(service);
    }
    normalizer.has_room(0).then_some(file)
}

struct Normalizer<'a> {
    types: &'a Types,
    scope: NodeId,
    /// The total length of the full names that were put in.
    qualified_bytes: usize,
    /// The fields of the messages that are values of options, by name.
    fields: BTreeMap<NodeId, BTreeMap<&'a str, &'a Member>>,
}

impl<'a> Normalizer<'a> {
    fn definitions(
        &mut self,
        messages: &mut Vec<Message>,
        enums: &mut [Enum],
        extends: &mut Vec<Extend>,
    ) {
        messages.retain(|it| !it.is_map_entry());
        for message in messages {
            self.message(message);
        }
        for enumeration in enums {
            self.enumeration(enumeration);
        }

        for extend in extends.iter_mut() {
            self.qualify_type(&mut extend.extendee);
        }
        *extends = Extend::merge(mem::take(extends));
        for extend in extends {
            self.fields(&mut extend.fields);
        }
    }

    fn message(&mut self, message: &mut Message) {
        let outer = self.scope;
        self.scope = self.types.inner_scope(outer, &message.name);

        split_reserved(&mut message.reserved);
        self.options(&mut message.options);
        self.fields(&mut message.fields);

        message.oneofs.retain(|it| !it.fields.is_empty());
        for oneof in &mut message.oneofs {
            self.options(&mut oneof.options);
            self.fields(&mut oneof.fields);
        }
        message.oneofs.sort_by_key(|it| it.fields.first().map(|field| field.number));

        self.extension_ranges(&mut message.extension_ranges);
        self.definitions(&mut message.messages, &mut message.enums, &mut message.extends);
        self.scope = outer;
    }

    fn fields(&mut self, fields: &mut [Field]) {
        fields.sort_by_key(|it| it.number);

        for field in fields {
            self.field_type(field);

            // These two are sorted among the options.
            let default = field.default.take().map(|it| Setting::standard("default", it));
            let json_name = field
                .json_name
                .take()
                .map(|it| Setting::standard("json_name", Value::Text(it.into())));
            field.options.extend(default.into_iter().chain(json_name));
            self.options(&mut field.options);
        }
    }

    fn field_type(&mut self, field: &mut Field) {
        let types = self.types;
        match &mut field.field_type {
            FieldType::Group(group) => self.message(group),
            FieldType::Map { value, .. } => self.qualify_type(value),
            FieldType::Named(name) => {
                if let Kind::Map(entry) = types.resolve(self.scope, name)
                    && let [key, value] = &types[entry].fields[..]
                    && self.has_room(key.type_name.len() + value.type_name.len())
                {
                    let value =
                        self.absolute_name(value.kind).unwrap_or_else(|| value.type_name.clone());
                    field.field_type = FieldType::Map { key: key.type_name.clone(), value };
                    field.label = None;
                } else {
                    self.qualify_type(name);
                }
            }
        }
    }

    fn extension_ranges(&mut self, statements: &mut Vec<ExtensionRanges>) {
        for statement in mem::take(statements) {
            for range in statement.ranges {
                let mut options = statement.options.clone();
                self.options(&mut options);
                statements.push(ExtensionRanges {
                    ranges: vec![Range::new(range.first, range.last())],
                    options,
                });
            }
        }
        statements.sort_by_key(|it| it.ranges.first().map(|range| range.first));
    }

    fn enumeration(&mut self, enumeration: &mut Enum) {
        split_reserved(&mut enumeration.reserved);
        self.options(&mut enumeration.options);

        enumeration.values.sort_by(|a, b| (a.number, &a.name).cmp(&(b.number, &b.name)));
        for value in &mut enumeration.values {
            self.options(&mut value.options);
        }
    }

    fn service(&mut self, service: &mut Service) {
        self.options(&mut service.options);
        for method in &mut service.methods {
            self.qualify_type(&mut method.request.type_name);
            self.qualify_type(&mut method.response.type_name);
            self.options(&mut method.options);
        }
    }

    /// Sorts the options, and merges those that set parts of one singular extension.
    fn options(&mut self, options: &mut Vec<Setting>) {
        let mut by_name: BTreeMap<String, Vec<Setting>> = BTreeMap::new();
        for mut setting in mem::take(options) {
            if self.qualify_extension(&mut setting.key) {
                // Confluent drops the parentheses of the inner keys.
                setting.path.iter_mut().for_each(|it| it.is_extension = false);
                setting.value = setting.nested_value();
                setting.path.clear();
            }
            by_name.entry(sort_name(&setting)).or_default().push(setting);
        }

        for (name, mut settings) in by_name {
            let extension =
                self.types.resolve_extension(Types::ROOT, &name).and_then(|it| it.fields.first());
            if let Some(extension) = extension
                && !extension.is_repeated()
                && settings.iter().all(|it| it.key.is_extension)
                && let Some(mut last) = settings.pop()
            {
                let values = settings.drain(..).map(|it| it.value).chain([last.value]);
                last.value = self.merge(Some(extension), values.collect());
                settings.push(last);
            }
            options.append(&mut settings);
        }

        for setting in options {
            match &mut setting.value {
                Value::List(items) => items.iter_mut().for_each(|it| self.value(it)),
                value => self.value(value),
            }
        }
    }

    /// The value of a field that is set to each of `values` in turn. An unknown field is taken to be repeated.
    fn merge(&mut self, field: Option<&'a Member>, mut values: Vec<Value>) -> Value {
        if values.len() > 1 && field.is_none_or(Member::is_repeated) {
            let mut seen = BTreeSet::new();
            let items = values.into_iter().flat_map(Value::into_items);
            return Value::List(items.filter(|it| seen.insert(it.clone())).collect());
        }
        if values.len() < 2 || !values.iter().all(|it| matches!(it, Value::Map(_))) {
            return values.pop().unwrap_or(Value::List(Vec::new()));
        }

        let mut by_key: BTreeMap<Key, Vec<Value>> = BTreeMap::new();
        for value in values {
            let Value::Map(entries) = value else { continue };
            for entry in entries {
                by_key.entry(entry.key).or_default().push(entry.value);
            }
        }

        let message = field.and_then(|it| it.kind.node());
        let entries = by_key.into_iter().map(|(key, values)| {
            let field = message.and_then(|it| self.field_named(it, &key.name));
            Entry { key, value: self.merge(field, values) }
        });
        Value::Map(entries.collect())
    }

    fn field_named(&mut self, message: NodeId, name: &str) -> Option<&'a Member> {
        let types = self.types;
        self.fields
            .entry(message)
            .or_insert_with(|| types[message].fields_by_name())
            .get(name)
            .copied()
    }

    fn value(&mut self, value: &mut Value) {
        match value {
            Value::Text(_) => {}
            Value::Word(word) => {
                if let Some(number) = literal::decimal(word)
                    && self.has_room(number.len())
                {
                    *word = number;
                }
            }
            Value::List(items) => {
                items.iter_mut().for_each(|it| self.value(it));
                if items.len() == 1 {
                    *value = items.remove(0);
                }
            }
            Value::Map(entries) => {
                for entry in entries.iter_mut() {
                    self.qualify_extension(&mut entry.key);
                    self.value(&mut entry.value);
                }
                entries.retain(|it| !matches!(&it.value, Value::List(items) if items.is_empty()));
                entries.sort_by_cached_key(|it| it.key.in_map());
                entries.dedup_by(|a, b| a.key == b.key);
            }
        }
    }

    fn qualify_type(&mut self, name: &mut String) {
        if let Some(absolute) = self.absolute_name(self.types.resolve(self.scope, name)) {
            *name = absolute;
        }
    }

    fn absolute_name(&mut self, kind: Kind) -> Option<String> {
        let name = self.types.absolute_name(kind)?;
        self.has_room(name.len()).then_some(name)
    }

    /// Returns whether the key names a known extension.
    fn qualify_extension(&mut self, key: &mut Key) -> bool {
        if key.is_extension
            && let Some(extension) = self.types.resolve_extension(self.scope, &key.name)
            && self.has_room(extension.full_name.len())
        {
            key.name.clone_from(&extension.full_name);
            return true;
        }
        false
    }

    /// Counts `bytes` of growth. Once there is no room, the result is discarded.
    fn has_room(&mut self, bytes: usize) -> bool {
        self.qualified_bytes = self.qualified_bytes.saturating_add(bytes);
        self.qualified_bytes <= EXPANDED_BYTES_MAX
    }
}

/// Confluent sorts by the name up to the first parenthesis or after it.
fn sort_name(setting: &Setting) -> String {
    let mut name = setting.key.name.clone();
    if !setting.key.is_extension {
        for key in setting.path.iter().take_while(|it| !it.is_extension) {
            name.push('.');
            name += &key.name;
        }
    }
    name
}

/// One statement for each range and name, in order.
fn split_reserved(statements: &mut Vec<Vec<Reserved>>) {
    for item in mem::take(statements).into_iter().flatten() {
        statements.push(vec![match item {
            Reserved::Numbers(range) => Reserved::Numbers(Range::new(range.first, range.last())),
            name @ Reserved::Name(_) => name,
        }]);
    }
    statements.sort();
}
