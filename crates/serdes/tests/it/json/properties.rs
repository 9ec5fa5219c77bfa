//! Seeded properties of generated schemas, and a mutation fuzzer.

use ottla_serdes::{Budget, Origin, PayloadError, Policy, Schema, SchemaType};
use ottla_testkit::{Random, ReplayHint, case_count, seed};
use serde_json::{Map, Value, json};

use super::{compare, parse};

const NAMES: [&str; 3] = ["a", "b", "ab"];
const TYPES: [&str; 7] = ["null", "boolean", "integer", "number", "string", "array", "object"];
/// The keywords with gaps in Confluent's rules that have no warning: the branches of a `oneOf` can come to overlap in
/// part, and a change elsewhere can leave more to an `unevaluated*` keyword.
const UNSOUND_KEYWORDS: [&str; 2] = ["oneOf", "unevaluated"];

fn for_each_seed(default_count: u64, check: &mut dyn FnMut(&mut Random)) {
    let first = seed(1);

    for seed in first..first + case_count(default_count) {
        let _hint = ReplayHint::new(format!(
            "OTTLA_SEED={seed} OTTLA_CASES=1 cargo test -p ottla-serdes json"
        ));
        check(&mut Random::new(seed));
    }
}

#[test]
fn compatible_reader_accepts_the_writers_documents() {
    let mut checked = 0;

    for_each_seed(500, &mut |random| {
        let original = random_root(random);
        let mut changed = original.clone();
        for _ in 0..=random.below(2) {
            change(random, &mut changed);
        }

        let texts = [original.to_string(), changed.to_string()];
        let [first, second] = texts.each_ref().map(|it| try_parse(it));
        let Some((first, second)) = first.zip(second) else { return };

        if !texts.iter().any(|text| UNSOUND_KEYWORDS.iter().any(|it| text.contains(it))) {
            checked += check_soundness(random, &first, &second);
            checked += check_soundness(random, &second, &first);
        }
    });

    assert!(checked > 0 || case_count(500) < 10);
}

/// Returns the number of documents that were checked.
fn check_soundness(random: &mut Random, reader: &Schema, writer: &Schema) -> usize {
    let strict = compare(reader, writer, Policy::Strict);
    if !strict.is_compatible() {
        return 0;
    }

    assert!(compare(reader, writer, Policy::Lenient).is_compatible());
    if !strict.warnings.is_empty() {
        return 0;
    }

    let mut checked = 0;
    for _ in 0..20 {
        let document = random_document(random, 2).to_string();

        if validate(writer, document.as_bytes()).is_ok() {
            let outcome = validate(reader, document.as_bytes());
            assert_eq!(outcome, Ok(()), "{document}\n{}\n{}", writer.render(), reader.render());
            checked += 1;
        }
    }
    checked
}

#[test]
fn schema_is_compatible_with_its_normalized_form() {
    for_each_seed(200, &mut |random| {
        let text = random_root(random).to_string();
        let schema = parse(&text);
        let normalized = parse(&schema.normalize());

        assert_eq!(schema.render(), text);
        assert_eq!(normalized.render(), normalized.normalize());
        assert!(compare(&schema, &normalized, Policy::Strict).is_compatible(), "{text}");
    });
}

#[test]
fn mutated_schemas_and_payloads_are_handled() {
    for_each_seed(1000, &mut |random| {
        let text = random_root(random).to_string();
        let mutated = String::from_utf8_lossy(&mutate(random, &text)).into_owned();
        let Ok(schema) = Schema::parse(SchemaType::Json, &mutated, &[], Origin::Stored) else {
            return;
        };

        let rendered = schema.render();
        let again = Schema::parse(SchemaType::Json, &rendered, &[], Origin::Stored).unwrap();
        assert_eq!(again.render(), rendered);

        let original = parse(&text);
        for (reader, writer) in [(&schema, &original), (&original, &schema)] {
            let outcome =
                reader.compare_as_reader(writer, Policy::Strict, &mut Budget::new(20_000));
            assert!(outcome.is_err() || outcome.is_ok_and(|it| it.problems.len() <= 20));
        }

        let document = random_document(random, 2).to_string();
        let payload = mutate(random, &document);
        assert_eq!(validate(&schema, &payload), validate(&again, &payload));
    });
}

#[test]
fn parser_agrees_with_serde_json() {
    let anything = parse("true");

    for_each_seed(2000, &mut |random| {
        let document = random_document(random, 3).to_string();
        let payload = mutate(random, &document);
        let ours = validate(&anything, &payload).map_err(|it| it.to_string());
        let theirs = serde_json::from_slice::<Value>(&payload).map_err(|it| it.to_string());

        match (ours, theirs) {
            (Err(ours), Ok(_)) => {
                assert!(ours.contains("twice") || ours.contains("digits"), "{ours}")
            }
            (Ok(()), Err(theirs)) => assert!(theirs.contains("out of range"), "{theirs}"),
            _ => {}
        }
    });
}

fn try_parse(text: &str) -> Option<Schema> {
    Schema::parse(SchemaType::Json, text, &[], Origin::New).ok()
}

fn validate(schema: &Schema, payload: &[u8]) -> Result<(), PayloadError> {
    schema.validate(&[], payload, &mut Budget::for_payload(payload.len()))
}

fn mutate(random: &mut Random, text: &str) -> Vec<u8> {
    const PIECES: [&str; 24] = [
        "\"", "\\\\", "\\u00e9", "\\ud800", "{", "}", "[", "]", ",", ":", "-", "0", ".5", "e99",
        "é", "#", "%", "/", "~", "(?", "{2,}", "*", " ", "true",
    ];
    let mut bytes = text.as_bytes().to_vec();

    for _ in 0..=random.below(2) {
        let start = random.index(bytes.len() + 1);
        let end = bytes.len().min(start + random.index(3));
        let piece = if random.once_in(8) {
            random.bytes(1)
        } else {
            random.choose(&PIECES).as_bytes().to_vec()
        };
        bytes.splice(start..end, piece);
    }

    bytes
}

fn random_root(random: &mut Random) -> Value {
    let is_2020 = random.once_in(2);
    let mut root = Generator { random, is_2020 }.keywords(2);

    let draft = if is_2020 { "draft/2020-12" } else { "draft-07" };
    root.insert("$schema".into(), json!(format!("https://json-schema.org/{draft}/schema")));
    root.into()
}

/// Adds, replaces or removes keywords in the root or in one of its subschemas.
fn change(random: &mut Random, root: &mut Value) {
    let is_2020 = root["$schema"].as_str().is_some_and(|it| it.contains("2020"));
    let mut pointers = Vec::new();
    collect_objects(root, String::new(), &mut pointers);

    let pointer = random.choose(&pointers);
    let object = root.pointer_mut(pointer).and_then(Value::as_object_mut).expect("an object");
    let names: Vec<_> = object.keys().filter(|it| *it != "$schema").cloned().collect();

    if !names.is_empty() && random.once_in(2) {
        object.remove(random.choose(&names));
    } else {
        object.extend(Generator { random, is_2020 }.keywords(1));
    }
}

fn collect_objects(value: &Value, pointer: String, pointers: &mut Vec<String>) {
    for (position, item) in value.as_array().into_iter().flatten().enumerate() {
        collect_objects(item, format!("{pointer}/{position}"), pointers);
    }

    if let Some(members) = value.as_object() {
        for (name, member) in members {
            collect_objects(member, format!("{pointer}/{name}"), pointers);
        }
        pointers.push(pointer);
    }
}

struct Generator<'r> {
    random: &'r mut Random,
    is_2020: bool,
}

impl Generator<'_> {
    fn keywords(&mut self, depth: u32) -> Map<String, Value> {
        let group = self.random.below(if depth == 0 { 2 } else { 6 });
        let mut keywords = Map::new();

        for _ in 0..=self.random.below(3) {
            let (name, value) = match group {
                0 => self.general_keyword(),
                1 => self.scalar_keyword(),
                2 => self.array_keyword(depth),
                3 => self.applicator(depth),
                _ => self.object_keyword(depth),
            };
            keywords.insert(name.to_owned(), value);
        }

        keywords
    }

    fn general_keyword(&mut self) -> (&'static str, Value) {
        match self.random.below(6) {
            0 => ("type", json!([self.random.choose(&TYPES), self.random.choose(&TYPES)])),
            1 => {
                ("enum", json!([random_document(self.random, 0), random_document(self.random, 0)]))
            }
            2 => (*self.random.choose(&["const", "default"]), random_document(self.random, 0)),
            _ => ("type", json!(self.random.choose(&TYPES))),
        }
    }

    fn scalar_keyword(&mut self) -> (&'static str, Value) {
        let limits = [
            "minimum",
            "maximum",
            "exclusiveMinimum",
            "exclusiveMaximum",
            "minLength",
            "maxLength",
        ];

        match self.random.below(6) {
            0 => ("pattern", json!(self.random.choose(&["^a", "b$", "^[a-c]{2}"]))),
            1 => ("multipleOf", json!(self.random.choose(&[0.5, 1.5, 2.0]))),
            _ => (*self.random.choose(&limits), json!(self.random.below(3))),
        }
    }

    fn array_keyword(&mut self, depth: u32) -> (&'static str, Value) {
        let counts = ["minItems", "maxItems", "minContains", "maxContains"];

        match self.random.below(12) {
            0..3 => (if self.is_2020 { "prefixItems" } else { "items" }, self.list(depth)),
            3..6 => ("items", self.part(depth)),
            6 | 7 => (*self.random.choose(&["additionalItems", "contains"]), self.part(depth)),
            8 => (
                *self.random.choose(&["uniqueItems", "unevaluatedItems"]),
                json!(self.random.once_in(2)),
            ),
            9 => ("type", json!("array")),
            _ => (*self.random.choose(&counts), json!(self.random.below(3))),
        }
    }

    fn object_keyword(&mut self, depth: u32) -> (&'static str, Value) {
        let name = *self.random.choose(&NAMES);
        let other = *self.random.choose(&NAMES);
        let [on_names, on_schemas] = if self.is_2020 {
            ["dependentRequired", "dependentSchemas"]
        } else {
            ["dependencies"; 2]
        };

        match self.random.below(14) {
            0..4 => ("properties", json!({ name: self.part(depth), other: self.part(depth) })),
            4..7 => ("additionalProperties", self.part(depth)),
            7 => ("patternProperties", json!({ name: self.part(depth) })),
            8 => ("required", json!([name])),
            9 => (on_names, json!({ name: [other] })),
            10 => (on_schemas, json!({ name: self.schema(depth) })),
            11 => (
                *self.random.choose(&["propertyNames", "unevaluatedProperties"]),
                self.schema(depth),
            ),
            12 => ("type", json!("object")),
            _ => (
                *self.random.choose(&["minProperties", "maxProperties"]),
                json!(self.random.below(3)),
            ),
        }
    }

    fn applicator(&mut self, depth: u32) -> (&'static str, Value) {
        if self.random.once_in(2) {
            return (*self.random.choose(&["allOf", "anyOf", "anyOf", "oneOf"]), self.list(depth));
        }
        (*self.random.choose(&["not", "if", "then", "else"]), self.schema(depth))
    }

    fn list(&mut self, depth: u32) -> Value {
        (0..=self.random.below(3)).map(|_| self.schema(depth)).collect()
    }

    /// The schema of an item or property, which may be the root again.
    fn part(&mut self, depth: u32) -> Value {
        if self.random.once_in(8) { json!({ "$ref": "#" }) } else { self.schema(depth) }
    }

    fn schema(&mut self, depth: u32) -> Value {
        if self.random.once_in(4) {
            self.random.once_in(3).into()
        } else {
            self.keywords(depth - 1).into()
        }
    }
}

fn random_document(random: &mut Random, depth: u32) -> Value {
    let length = random.below(4);

    match random.below(if depth == 0 { 4 } else { 9 }) {
        0 => random.choose(&[Value::Null, Value::Bool(true)]).clone(),
        1 => json!(length),
        2 => json!(random.choose(&[-1.0, 0.5, 1.5, 2.0])),
        3 => json!(random.choose(&["", "a", "b", "ab", "é\n\""])),
        4 | 5 => (0..length).map(|_| random_document(random, depth - 1)).collect(),
        _ => (0..length)
            .map(|_| (*random.choose(&["a", "b", "ab", "c"]), random_document(random, depth - 1)))
            .collect(),
    }
}
