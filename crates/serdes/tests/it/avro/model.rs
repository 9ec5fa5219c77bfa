//! A second, naive implementation of Avro's data: it writes random values, and resolves them by the specification.

use std::collections::HashMap;

use ottla_testkit::Random;
use serde_json::Value;

use super::generate::PRIMITIVES;

/// Some recursive types have no finite value.
const DEPTH_MAX: u32 = 12;

/// A schema in which every named type is replaced with its full name.
pub(super) struct Model {
    root: Value,
    definitions: HashMap<String, Value>,
}

/// What resolution needs to know of a value.
pub(super) struct Datum<'a> {
    /// The writer's type; never a union.
    schema: &'a Value,
    symbol: Option<&'a Value>,
    /// The fields or the items.
    children: Vec<Self>,
}

impl Model {
    pub(super) fn new(imports: &[Value], schema: &Value) -> Self {
        let mut model = Self { root: Value::Null, definitions: HashMap::new() };
        for text in imports.iter().chain([schema]) {
            model.root = model.flatten(text, "");
        }
        model
    }

    fn flatten(&mut self, schema: &Value, namespace: &str) -> Value {
        if let Some(branches) = schema.as_array() {
            return branches.iter().map(|it| self.flatten(it, namespace)).collect();
        }

        let mut flat = schema.clone();
        match keyword(schema) {
            "array" => flat["items"] = self.flatten(&schema["items"], namespace),
            "map" => flat["items"] = self.flatten(&schema["values"], namespace),
            "record" | "enum" | "fixed" => return self.define(flat, namespace).into(),
            name if PRIMITIVES.contains(&name) || self.definitions.contains_key(name) => {
                return name.into();
            }
            name => return qualify(name, namespace).into(),
        }
        flat
    }

    fn define(&mut self, mut schema: Value, enclosing: &str) -> String {
        let name =
            qualify(text(&schema["name"]), schema["namespace"].as_str().unwrap_or(enclosing));
        let namespace = name.rsplit_once('.').map_or("", |it| it.0);

        schema["name"] = name.clone().into();
        schema["aliases"] =
            list(&schema["aliases"]).iter().map(|it| qualify(text(it), namespace)).collect();
        for field in schema["fields"].as_array_mut().into_iter().flatten() {
            field["type"] = self.flatten(&field["type"], namespace);
        }

        self.definitions.insert(name.clone(), schema);
        name
    }

    fn definition<'a>(&'a self, schema: &'a Value) -> &'a Value {
        schema.as_str().and_then(|name| self.definitions.get(name)).unwrap_or(schema)
    }

    pub(super) fn is_raw_bytes(&self) -> bool {
        self.root == "bytes"
    }

    /// Appends a random value to `out`. `None` if none was found.
    pub(super) fn write(&self, random: &mut Random, out: &mut Vec<u8>) -> Option<Datum<'_>> {
        Writer { model: self, random }.value(&self.root, 0, out)
    }

    pub(super) fn reads(&self, datum: &Datum<'_>) -> bool {
        self.reads_as(&self.root, datum)
    }

    fn reads_as(&self, reader: &Value, datum: &Datum<'_>) -> bool {
        let reader = self.definition(reader);
        let writer = datum.schema;
        let simple = |schema: &Value| text(&schema["name"]).rsplit('.').next().map(str::to_owned);
        let names_match = || {
            simple(reader) == simple(writer) || list(&reader["aliases"]).contains(&writer["name"])
        };

        match (keyword(reader), keyword(writer)) {
            ("union", _) => list(reader).iter().any(|branch| self.reads_as(branch, datum)),
            ("array", "array") | ("map", "map") => {
                datum.children.iter().all(|item| self.reads_as(&reader["items"], item))
            }
            ("fixed", "fixed") => names_match() && reader["size"] == writer["size"],
            ("enum", "enum") => {
                let is_symbol = |it| list(&reader["symbols"]).contains(it);
                names_match()
                    && (datum.symbol.is_some_and(is_symbol) || is_symbol(&reader["default"]))
            }
            ("record", "record") => {
                names_match()
                    && list(&reader["fields"]).iter().all(|it| self.reads_field(it, datum))
            }
            ("long", "int") | ("float", "int" | "long") | ("double", "int" | "long" | "float") => {
                true
            }
            ("bytes", "string") | ("string", "bytes") => true,
            (reader, writer) => reader == writer,
        }
    }

    fn reads_field(&self, field: &Value, record: &Datum<'_>) -> bool {
        let position = list(&record.schema["fields"]).iter().position(|written| {
            written["name"] == field["name"] || list(&field["aliases"]).contains(&written["name"])
        });

        match position {
            Some(position) => self.reads_as(&field["type"], &record.children[position]),
            None => field.get("default").is_some(),
        }
    }
}

struct Writer<'a, 'r> {
    model: &'a Model,
    random: &'r mut Random,
}

impl<'a> Writer<'a, '_> {
    fn value(&mut self, schema: &'a Value, depth: u32, out: &mut Vec<u8>) -> Option<Datum<'a>> {
        let schema = self.model.definition(schema);
        let mut datum = Datum { schema, symbol: None, children: Vec::new() };

        match keyword(schema) {
            _ if depth > DEPTH_MAX => return None,
            "union" => {
                let branch = self.choose(schema, out)?;
                return self.value(branch, depth, out);
            }
            "enum" => datum.symbol = Some(self.choose(&schema["symbols"], out)?),
            "fixed" => out.extend(self.random.bytes(schema["size"].as_u64()?.try_into().ok()?)),
            "record" => {
                for field in list(&schema["fields"]) {
                    datum.children.push(self.value(&field["type"], depth + 1, out)?);
                }
            }
            "array" | "map" => {
                while depth < 4 && self.random.once_in(2) {
                    datum.children.extend(self.block(schema, depth + 1, out)?);
                }
                out.push(0);
            }
            primitive => self.primitive(primitive, out),
        }
        Some(datum)
    }

    fn block(
        &mut self,
        schema: &'a Value,
        depth: u32,
        out: &mut Vec<u8>,
    ) -> Option<Vec<Datum<'a>>> {
        let mut items = Vec::new();
        let mut bytes = Vec::new();
        for _ in 0..=self.random.below(2) {
            if keyword(schema) == "map" {
                self.primitive("string", &mut bytes);
            }
            items.push(self.value(&schema["items"], depth, &mut bytes)?);
        }

        let count = i64::try_from(items.len()).ok()?;
        if self.random.once_in(2) {
            write_long(count, out);
        } else {
            write_long(-count, out);
            write_long(bytes.len().try_into().ok()?, out);
        }
        out.extend(bytes);
        Some(items)
    }

    fn choose(&mut self, choices: &'a Value, out: &mut Vec<u8>) -> Option<&'a Value> {
        let index = self.random.index(list(choices).len().max(1));
        write_long(index.try_into().ok()?, out);
        choices.get(index)
    }

    fn primitive(&mut self, name: &str, out: &mut Vec<u8>) {
        let number = self.random.next_u64().cast_signed();
        match name {
            "null" => {}
            "boolean" => out.push(u8::from(number < 0)),
            "int" => write_long(number >> (32 + self.random.below(32)), out),
            "long" => write_long(number >> self.random.below(64), out),
            "float" => out.extend(self.random.bytes(4)),
            "double" => out.extend(self.random.bytes(8)),
            "bytes" => out.extend(b"\x04\xff\x00"),
            "string" => out.extend(self.random.choose(&["\0", "\u{2}a", "\u{6}€"]).bytes()),
            _ => panic!("unknown type {name}"),
        }
    }
}

pub(super) fn write_long(number: i64, out: &mut Vec<u8>) {
    let mut zigzag = ((number << 1) ^ (number >> 63)).cast_unsigned();
    while zigzag >= 0x80 {
        out.push(zigzag.to_be_bytes()[7] | 0x80);
        zigzag >>= 7;
    }
    out.push(zigzag.to_be_bytes()[7]);
}

fn keyword(schema: &Value) -> &str {
    match schema.get("type").unwrap_or(schema).as_str() {
        None => "union",
        Some("error") => "record",
        Some(keyword) => keyword,
    }
}

fn qualify(name: &str, namespace: &str) -> String {
    if name.contains('.') || namespace.is_empty() {
        name.to_owned()
    } else {
        format!("{namespace}.{name}")
    }
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}
