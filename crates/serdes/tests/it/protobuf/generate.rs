//! Random schemas, changes to them, and payloads. The encoder here shares nothing with the crate.

use ottla_testkit::Random;

use super::{delimited, varint};

const MESSAGES: [&str; 3] = ["M0", "M1", "M2"];
const SCALARS: [&str; 16] = [
    "int32", "int64", "uint32", "uint64", "bool", "E", "sint32", "sint64", "fixed32", "sfixed32",
    "float", "fixed64", "sfixed64", "double", "string", "bytes",
];

#[derive(Clone)]
pub(super) struct Model {
    is_proto3: bool,
    /// The fields of each message. A field's number is its index plus one.
    messages: [[Option<Field>; 5]; 3],
}

#[derive(Clone, Copy)]
struct Field {
    shape: Shape,
    type_name: &'static str,
}

#[derive(Clone, Copy, PartialEq)]
enum Shape {
    /// `required` in proto2, and without a label in proto3.
    Plain,
    Optional,
    Repeated,
    Map,
    Oneof(u64),
}

impl Model {
    pub(super) fn random(random: &mut Random) -> Self {
        let messages = [0, 1, 2].map(|index| [(); 5].map(|()| random_field(random, index)));
        Self { is_proto3: random.once_in(2), messages }
    }

    pub(super) fn changed(&self, random: &mut Random) -> Self {
        let mut model = self.clone();
        for _ in 0..=random.below(2) {
            let index = random.index(MESSAGES.len());
            let other = random_field(random, index);
            let field = &mut model.messages[index][random.index(5)];

            *field = match (*field, other) {
                (Some(old), Some(new)) if new.shape != Shape::Plain && random.once_in(2) => {
                    Some(Field { shape: new.shape, ..old })
                }
                (Some(old), Some(_)) => {
                    Some(Field { type_name: random.choose::<&str>(&SCALARS), ..old })
                }
                _ => other,
            };
        }
        model
    }

    pub(super) fn text(&self) -> String {
        let version = if self.is_proto3 { 3 } else { 2 };
        let mut text = format!("syntax = 'proto{version}'; package p; enum E {{ A = 0; }}");

        for (name, fields) in MESSAGES.iter().zip(&self.messages) {
            let mut plain = String::new();
            let mut oneofs = [String::new(), String::new()];
            for (field, number) in fields.iter().zip(1..) {
                let Some(field) = field else { continue };
                let declaration = format!("{} f{number} = {number}; ", self.spell(*field));
                match field.shape {
                    Shape::Oneof(0) => oneofs[0] += &declaration,
                    Shape::Oneof(_) => oneofs[1] += &declaration,
                    _ => plain += &declaration,
                }
            }

            let oneofs = oneofs.iter().enumerate().filter(|it| !it.1.is_empty());
            let oneofs: String =
                oneofs.map(|(index, body)| format!("oneof o{index} {{ {body} }}")).collect();
            text += &format!("\nmessage {name} {{ {oneofs} {plain} }}");
        }
        text
    }

    fn spell(&self, Field { shape, type_name }: Field) -> String {
        match shape {
            Shape::Plain if !self.is_proto3 => format!("required {type_name}"),
            Shape::Plain | Shape::Oneof(_) => type_name.to_owned(),
            Shape::Optional => format!("optional {type_name}"),
            Shape::Repeated => format!("repeated {type_name}"),
            Shape::Map => format!("map<int32, {type_name}>"),
        }
    }

    pub(super) fn payload(&self, random: &mut Random, message: usize, depth: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        for (field, number) in self.messages[message].iter().zip(1..) {
            let Some(field) = field else { continue };
            if field.shape != Shape::Plain && random.below(4) <= depth {
                continue;
            }

            let (wire_type, value) = self.value(random, field.type_name, depth);
            let tagged = |number: u64| [varint(number << 3 | wire_type), value.clone()].concat();
            bytes.extend(match field.shape {
                Shape::Repeated if wire_type != 2 && random.once_in(2) => {
                    delimited(number, &value.repeat(3))
                }
                Shape::Repeated => tagged(number).repeat(2),
                Shape::Map => delimited(number, &[vec![8, 1], tagged(2)].concat()),
                _ => tagged(number),
            });
        }
        bytes
    }

    /// A wire type and a value.
    fn value(&self, random: &mut Random, type_name: &str, depth: u64) -> (u64, Vec<u8>) {
        let content = match type_name {
            "fixed32" | "sfixed32" | "float" => return (5, random.bytes(4)),
            "fixed64" | "sfixed64" | "double" => return (1, random.bytes(8)),
            "string" => "é".into(),
            "bytes" => random.bytes(3),
            _ => match MESSAGES.iter().position(|&it| it == type_name) {
                Some(index) => self.payload(random, index, depth + 1),
                None => return (0, varint(random.next_u64() >> random.below(64))),
            },
        };
        (2, [varint(content.len() as u64), content].concat())
    }
}

/// A plain field refers only to later messages, so that payloads are finite.
fn random_field(random: &mut Random, message: usize) -> Option<Field> {
    let shapes = [
        Shape::Plain,
        Shape::Optional,
        Shape::Repeated,
        Shape::Map,
        Shape::Oneof(0),
        Shape::Oneof(1),
    ];
    let shape = *random.choose(&shapes);

    let first = if shape == Shape::Plain { message + 1 } else { 0 };
    let type_name = match MESSAGES.get(first + random.index(9)) {
        Some(name) => name,
        None => random.choose(&SCALARS),
    };
    (!random.once_in(5)).then_some(Field { shape, type_name })
}
