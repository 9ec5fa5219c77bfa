//! Renders types and bounds from rustdoc's JSON as Rust, using public paths. `None` means that user code cannot name
//! the type.

use std::collections::BTreeMap;

use serde_json::Value;

pub(super) struct Syntax<'a> {
    /// The rustdoc JSON of one crate.
    pub(super) json: &'a Value,
    /// The shortest public path of each of our items, keyed by its definition path.
    pub(super) public: &'a BTreeMap<String, String>,
    /// The type that `Self` refers to.
    pub(super) own: String,
}

pub(super) fn all(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub(super) fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the name and content of an externally tagged enum value.
pub(super) fn kind(value: &Value) -> (&str, &Value) {
    let only = value.as_object().and_then(|object| object.iter().next());
    only.map_or(("", &Value::Null), |(name, inner)| (name, inner))
}

/// Renders the declared type and const parameters as a turbofish: `::<S, N>`.
pub(super) fn arguments(generics: &Value) -> String {
    let named = all(&generics["params"]).map(|one| text(&one["name"]));
    let named: Vec<_> =
        named.filter(|name| !name.starts_with('\'') && !name.starts_with("impl ")).collect();
    enclosed("::<", &named, ">")
}

pub(super) fn enclosed<T: std::borrow::Borrow<str>>(
    open: &str,
    parts: &[T],
    close: &str,
) -> String {
    if parts.is_empty() { String::new() } else { format!("{open}{}{close}", parts.join(", ")) }
}

fn joined(list: &Value, between: &str, each: impl Fn(&Value) -> Option<String>) -> Option<String> {
    Some(all(list).map(each).collect::<Option<Vec<_>>>()?.join(between))
}

impl<'a> Syntax<'a> {
    pub(super) fn item(&self, id: &Value) -> &'a Value {
        &self.json["index"][id.to_string()]
    }

    /// Renders a type annotation for `let`, or `_` if the type cannot be written there.
    pub(super) fn inferred(&self, of: &Value) -> String {
        self.of(of).filter(|text| !text.contains("impl ")).unwrap_or_else(|| "_".to_owned())
    }

    pub(super) fn of(&self, of: &Value) -> Option<String> {
        let (what, it) = kind(of);
        Some(match what {
            "" => "()".to_owned(),
            "resolved_path" => self.path(it)?,
            "generic" if it == "Self" => self.own.clone(),
            "generic" | "primitive" => text(it).to_owned(),
            "tuple" => format!("({})", joined(it, " ", |one| Some(self.of(one)? + ","))?),
            "slice" => format!("[{}]", self.of(it)?),
            "array" => format!("[{}; {}]", self.of(&it["type"])?, text(&it["len"])),
            "borrowed_ref" => {
                let life =
                    it["lifetime"].as_str().map(|name| format!("{name} ")).unwrap_or_default();
                format!(
                    "&{life}{}{}",
                    if it["is_mutable"] == true { "mut " } else { "" },
                    self.of(&it["type"])?
                )
            }
            "impl_trait" => format!("(impl {})", self.bounds(it)?),
            "dyn_trait" => {
                format!("(dyn {})", joined(&it["traits"], " + ", |one| self.path(&one["trait"]))?)
            }
            "qualified_path" => format!(
                "<{} as {}>::{}",
                self.of(&it["self_type"])?,
                self.path(&it["trait"])?,
                text(&it["name"])
            ),
            _ => return None,
        })
    }

    pub(super) fn path(&self, path: &Value) -> Option<String> {
        let defined = &self.json["paths"][path["id"].to_string()]["path"];
        let name = match all(defined).map(text).collect::<Vec<_>>()[..] {
            ["std", "os", "fd", .., name] => format!("std::os::fd::{name}"),
            ["core", "sync", "atomic", name] => format!("std::sync::atomic::{name}"),
            [
                "core" | "alloc",
                "option" | "result" | "vec" | "string" | "clone" | "marker" | "default",
                name,
            ] => name.to_owned(),
            ["std" | "core" | "alloc", module, .., name] => format!("std::{module}::{name}"),
            ["bytes", .., name] => format!("bytes::{name}"),
            _ => self.public.get(&defined.to_string())?.clone(),
        };
        let (form, it) = kind(&path["args"]);
        if form == "parenthesized" {
            return Some(format!(
                "{name}({}) -> {}",
                joined(&it["inputs"], ", ", |one| self.of(one))?,
                self.of(&it["output"])?
            ));
        }
        let given = all(&it["args"]).map(|one| match kind(one) {
            ("type", of) => self.of(of),
            (_, other) => Some(text(other.get("expr").unwrap_or(other)).to_owned()),
        });
        let fixed = all(&it["constraints"]).map(|one| {
            Some(format!(
                "{} = {}",
                text(&one["name"]),
                self.of(one["binding"]["equality"].get("type")?)?
            ))
        });
        Some(name + &enclosed("<", &given.chain(fixed).collect::<Option<Vec<_>>>()?, ">"))
    }

    fn bounds(&self, bounds: &Value) -> Option<String> {
        joined(bounds, " + ", |one| match kind(one) {
            ("outlives", life) => Some(text(life).to_owned()),
            (_, it) => Some(format!(
                "{}{}",
                if it["modifier"] == "maybe" { "?" } else { "" },
                self.path(&it["trait"])?
            )),
        })
    }

    /// Renders `<...>` and ` where ...` for these declarations combined.
    pub(super) fn generics(&self, declarations: &[&Value]) -> Option<(String, String)> {
        let mut parameters = Vec::new();
        for one in declarations.iter().flat_map(|generics| all(&generics["params"])) {
            let name = text(&one["name"]);
            match kind(&one["kind"]) {
                ("lifetime", _) => parameters.insert(0, name.to_owned()),
                ("const", it) => {
                    parameters.push(format!("const {name}: {}", self.of(&it["type"])?))
                }
                (_, it) => {
                    let bounds = self.bounds(&it["bounds"])?;
                    parameters
                        .extend((it["is_synthetic"] != true).then(|| format!("{name}: {bounds}")));
                }
            }
        }
        let predicates = declarations
            .iter()
            .flat_map(|generics| all(&generics["where_predicates"]))
            .map(|one| {
                let one = one.get("bound_predicate")?;
                Some(format!("{}: {}", self.of(&one["type"])?, self.bounds(&one["bounds"])?))
            });
        Some((
            enclosed("<", &parameters, ">"),
            enclosed(" where ", &predicates.collect::<Option<Vec<_>>>()?, ""),
        ))
    }
}
