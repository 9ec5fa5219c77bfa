//! Random schemas, and random changes to them.
//!
//! The results in `oracle/` belong to these cases: after a change here, record them again.

use ottla_testkit::Random;
use serde_json::{Value, json};

pub(super) const PRIMITIVES: &[&str] =
    &["null", "boolean", "int", "long", "float", "double", "bytes", "string"];
const TEXTS: &[&str] = &["", "a", "b c", "\"\\/\n\t\u{1f}\u{7f}", "é", "\u{ff5e}", "😀"];
const NUMBERS: &[f64] =
    &[0.0, -0.0, 0.1, 1.0, -2.5, 0.001, 0.000_25, 1e7, 9_999_999.5, 1.234_567_891e-20];
const LOGICAL_TYPES: &[&str] =
    &["decimal", "decimal", "uuid", "date", "time-millis", "timestamp-micros", "duration", "other"];

/// A schema, and a changed copy that may be invalid. Both have the same imports.
pub(super) struct Case {
    pub(super) imports: Vec<Value>,
    pub(super) original: Value,
    pub(super) changed: Value,
    /// Whether Confluent's normalization may change the original's meaning, or skip an imported definition.
    pub(super) is_normalized_differently: bool,
}

impl Case {
    pub(super) fn generate(random: &mut Random) -> Self {
        let mut generator = Generator {
            random,
            named: Vec::new(),
            names_used: 0,
            is_normalized_differently: false,
        };
        let import_count = *generator.random.choose(&[0, 0, 0, 1, 2]);
        let imports = (0..import_count).map(|_| generator.named_type(1, "").schema).collect();
        let imported_names = generator.names_used;
        let original = match generator.random.below(4) {
            0 => generator.any_type(3, "").schema,
            _ => generator.record(3, "").schema,
        };
        let is_reference = generator.names_used == imported_names;
        let is_normalized_differently =
            generator.is_normalized_differently || is_reference && import_count > 0;

        let mut changed = original.clone();
        for _ in 0..=random.below(2) {
            change(&mut changed, random);
        }
        Self { imports, original, changed, is_normalized_differently }
    }

    pub(super) fn import_texts(&self) -> Vec<String> {
        self.imports.iter().map(Value::to_string).collect()
    }
}

struct Generator<'a> {
    random: &'a mut Random,
    /// The named types so far, each with its full name as its schema.
    named: Vec<Typed>,
    names_used: usize,
    is_normalized_differently: bool,
}

#[derive(Clone)]
struct Typed {
    schema: Value,
    /// A valid default, if one is known.
    example: Option<Value>,
    /// What must be unique in a union.
    identity: String,
}

impl Generator<'_> {
    fn any_type(&mut self, depth: u32, namespace: &str) -> Typed {
        if depth > 0 && self.random.once_in(4) {
            self.union(depth, namespace)
        } else {
            self.branch(depth, namespace)
        }
    }

    fn union(&mut self, depth: u32, namespace: &str) -> Typed {
        let mut branches: Vec<Typed> = Vec::new();
        for _ in 0..=self.random.below(4) {
            let named_before = self.named.len();
            let branch = self.branch(depth, namespace);
            if branches.iter().all(|it| it.identity != branch.identity) {
                branches.push(branch);
            } else {
                self.named.truncate(named_before);
            }
        }

        let chosen = if self.random.once_in(20) { branches.len() - 1 } else { 0 };
        self.is_normalized_differently |= chosen > 0;

        // Java fails on an object as the default if one of the branches is an enclosing record.
        let is_complete = branches.iter().all(|it| it.example.is_some());
        let example = branches[chosen].example.clone().filter(|it| is_complete || !it.is_object());
        let schema = branches.into_iter().map(|it| it.schema).collect();
        Typed { schema, example, identity: "union".to_owned() }
    }

    fn branch(&mut self, depth: u32, namespace: &str) -> Typed {
        match self.random.below(8) {
            0 | 1 if depth > 0 => self.named_type(depth - 1, namespace),
            2 if depth > 0 => self.collection(depth - 1, namespace),
            3 if !self.named.is_empty() => self.reference(namespace),
            _ => self.primitive(),
        }
    }

    fn reference(&mut self, namespace: &str) -> Typed {
        let mut target = self.random.choose(&self.named).clone();
        let is_open = target.example.is_none();

        match target.identity.rsplit_once('.') {
            Some((own, simple)) if own == namespace => target.schema = json!(simple),
            None if is_open && !namespace.is_empty() => return self.primitive(),
            None if !namespace.is_empty() => self.is_normalized_differently = true,
            _ => {}
        }
        if self.random.once_in(10) {
            target.schema = json!({"type": target.schema, "ignored": 1});
        }
        target
    }

    fn primitive(&mut self) -> Typed {
        let name = *self.random.choose(PRIMITIVES);
        let example = match name {
            "null" => Value::Null,
            "boolean" => json!(true),
            "int" => json!(self.random.choose(&[0, -1, i32::MAX])),
            "long" => json!(self.random.choose(&[7, i64::MIN])),
            "float" | "double" if self.random.once_in(3) => {
                json!(self.random.choose(&[1, 16_777_217]))
            }
            "float" | "double" => json!(self.random.choose(NUMBERS)),
            "bytes" => json!("\u{0}\u{ff}"),
            _ => json!(self.random.choose(TEXTS)),
        };

        let schema =
            if self.random.once_in(3) { self.decorate(json!({"type": name})) } else { json!(name) };
        Typed { schema, example: Some(example), identity: name.to_owned() }
    }

    fn collection(&mut self, depth: u32, namespace: &str) -> Typed {
        let item = self.any_type(depth, namespace);

        if self.random.once_in(2) {
            let schema = self.decorate(json!({"type": "array", "items": item.schema}));
            let example = Some(item.example.into_iter().collect());
            Typed { schema, example, identity: "array".to_owned() }
        } else {
            let schema = self.decorate(json!({"type": "map", "values": item.schema}));
            let example =
                Some(item.example.map_or_else(|| json!({}), |it| json!({"z": it, "a": it})));
            Typed { schema, example, identity: "map".to_owned() }
        }
    }

    fn named_type(&mut self, depth: u32, namespace: &str) -> Typed {
        if self.random.once_in(2) {
            return self.record(depth, namespace);
        }

        let (mut schema, index) = self.declare(namespace);
        if self.random.once_in(2) {
            schema["type"] = json!("fixed");
            schema["size"] = json!(self.random.choose(&[0, 1, 4, 12, 16]));
        } else {
            schema["type"] = json!("enum");
            schema["symbols"] = json!(["B", "A", "C"][..=self.random.index(3)]);
            if self.random.once_in(3) {
                schema["default"] = json!("B");
            }
        }

        self.named[index].example = Some(json!("B"));
        Typed { schema: self.decorate(schema), ..self.named[index].clone() }
    }

    fn record(&mut self, depth: u32, namespace: &str) -> Typed {
        let (mut schema, index) = self.declare(namespace);
        let full_name = self.named[index].identity.clone();
        let namespace = full_name.rsplit_once('.').map_or("", |it| it.0);

        let mut fields = Vec::new();
        let mut example = Some(json!({}));
        for name in &["z", "b", "a", "_c"][..self.random.index(5)] {
            let typed = self.any_type(depth, namespace);
            fields.push(self.field(name, &typed));
            example = example.zip(typed.example).map(|(mut object, value)| {
                object[name] = value;
                object
            });
        }

        schema["type"] = json!(if self.random.once_in(20) { "error" } else { "record" });
        schema["fields"] = json!(fields);
        self.named[index].example = example;
        Typed { schema: self.decorate(schema), ..self.named[index].clone() }
    }

    fn field(&mut self, name: &str, typed: &Typed) -> Value {
        let mut field = json!({"name": name, "type": typed.schema});

        if let Some(example) = &typed.example
            && self.random.once_in(2)
        {
            field["default"] = example.clone();
        }
        if ["float", "double"].contains(&typed.identity.as_str()) && self.random.once_in(5) {
            field["default"] = json!(self.random.choose(&["NaN", "-Infinity", " 1.5f", "1e2"]));
        }
        if self.random.once_in(8) {
            field["order"] = json!(self.random.choose(&["ascending", "DESCENDING", "ignore"]));
        }
        if self.random.once_in(8) {
            field["aliases"] = json!(["y", "x-1", "y"][..self.random.index(4)]);
        }
        self.decorate(field)
    }

    /// The naming attributes of a new type, and its index in `named`.
    fn declare(&mut self, enclosing: &str) -> (Value, usize) {
        self.names_used += 1;
        let simple = format!("T{}", self.names_used);
        let namespace = *self.random.choose(&[enclosing, enclosing, enclosing, "n", "n.m", "o"]);
        let namespace = if self.random.once_in(30) { "" } else { namespace };
        self.is_normalized_differently |= namespace.is_empty() && !enclosing.is_empty();

        let full_name =
            if namespace.is_empty() { simple.clone() } else { format!("{namespace}.{simple}") };
        let mut schema = match self.random.below(3) {
            0 if namespace == enclosing => json!({"name": simple}),
            1 if !namespace.is_empty() => json!({"name": full_name, "namespace": "ignored"}),
            _ => json!({"name": simple, "namespace": namespace}),
        };
        if self.random.once_in(6) {
            schema["aliases"] = json!(["o.Z", "Y", "n.Y", "n.int"][..self.random.index(5)]);
        }

        self.named.push(Typed { schema: json!(full_name), example: None, identity: full_name });
        (schema, self.named.len() - 1)
    }

    /// Adds a doc and properties, and shuffles the attributes.
    fn decorate(&mut self, mut object: Value) -> Value {
        if self.random.once_in(5) {
            object["doc"] = json!(self.random.choose(TEXTS));
        }
        while self.random.once_in(5) {
            let key = *self.random.choose(&["p", "P", "connect.name", "\u{ff5e}", "😀"]);
            object[key] = self.property(2);
        }
        if self.random.once_in(15) {
            object["avro.java.string"] = json!("String");
        }
        if self.random.once_in(4) {
            object["logicalType"] = json!(self.random.choose(LOGICAL_TYPES));
            object["precision"] = json!(self.random.choose(&[0, 2, 3, 9, 10]));
            if self.random.once_in(2) {
                object["scale"] = json!(self.random.choose(&[0, 2, 4]));
            }
        }

        let mut members: Vec<_> = object.as_object().cloned().into_iter().flatten().collect();
        self.random.shuffle(&mut members);
        members.into_iter().collect()
    }

    fn property(&mut self, depth: u32) -> Value {
        match self.random.below(6) {
            0 if depth > 0 => json!({"z": self.property(depth - 1), "a": self.property(depth - 1)}),
            1 if depth > 0 => json!([self.property(depth - 1), null, false]),
            2 => json!(self.random.choose(NUMBERS)),
            3 => json!(self.random.choose(&[0, -5, i64::MAX])),
            _ => json!(self.random.choose(TEXTS)),
        }
    }
}

/// Changes one of the types in `schema`.
fn change(schema: &mut Value, random: &mut Random) {
    let mut pointers = Vec::new();
    collect_types(schema, String::new(), &mut pointers);
    let target =
        schema.pointer_mut(&pointers[random.index(pointers.len())]).expect("a collected pointer");

    let list = ["fields", "symbols"].into_iter().find(|key| target.get(key).is_some());
    match (random.below(10), list) {
        (0, _) => *target = json!(["null", target]),
        (1, _) if target.get("name").is_some() => rename_type(target, random),
        (2..6, Some("fields")) => change_field(target, random),
        (_, Some("fields")) => {
            let field = match random.below(2) {
                0 => json!({"name": "added", "type": "int"}),
                _ => json!({"name": "optional", "type": ["null", "int"], "default": null}),
            };
            change_list(&mut target["fields"], field, random);
        }
        (_, Some(key)) => change_list(&mut target[key], json!("D"), random),
        _ if target.is_array() => change_list(target, json!(random.choose(PRIMITIVES)), random),
        _ if target.get("size").is_some() => target["size"] = json!(4),
        _ => *target = json!(random.choose(PRIMITIVES)),
    }
}

fn collect_types(schema: &Value, pointer: String, pointers: &mut Vec<String>) {
    for (index, branch) in schema.as_array().into_iter().flatten().enumerate() {
        collect_types(branch, format!("{pointer}/{index}"), pointers);
    }
    for (index, field) in schema["fields"].as_array().into_iter().flatten().enumerate() {
        collect_types(&field["type"], format!("{pointer}/fields/{index}/type"), pointers);
    }
    for key in ["items", "values"] {
        if let Some(item) = schema.get(key) {
            collect_types(item, format!("{pointer}/{key}"), pointers);
        }
    }
    pointers.push(pointer);
}

fn rename_type(named: &mut Value, random: &mut Random) {
    if random.once_in(2) {
        named["aliases"] = json!([named["name"]]);
    }

    match random.below(3) {
        0 => named["namespace"] = json!(random.choose(&["other", "in-valid"])),
        _ => named["name"] = json!(random.choose(&["Y", "o.Z", "Renamed", "Ré"])),
    }
}

fn change_field(record: &mut Value, random: &mut Random) {
    let fields = record["fields"].as_array_mut().expect("a record has fields");
    if fields.is_empty() {
        return;
    }

    let index = random.index(fields.len());
    let field = &mut fields[index];
    if random.once_in(2) {
        field["aliases"] = json!([field["name"]]);
    }
    field["name"] = json!(random.choose(&["y", "renamed", "a"]));
}

fn change_list(list: &mut Value, new: Value, random: &mut Random) {
    let list = list.as_array_mut().expect("a list");
    match random.below(4) {
        0 => list.reverse(),
        1 if !list.is_empty() => drop(list.remove(random.index(list.len()))),
        _ => list.insert(random.index(list.len() + 1), new),
    }
}
