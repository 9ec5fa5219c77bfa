//! Renders types and bounds from rustdoc's JSON as Rust, using public paths. `None` means that user code cannot name
//! the type.

use std::collections::BTreeMap;

use serde_json::Value;

pub(super) struct TypeRenderer<'a> {
    /// The rustdoc JSON of one crate.
    pub(super) json: &'a Value,
    /// The shortest public path of each of our items, keyed by its definition path.
    pub(super) public_paths: &'a BTreeMap<String, String>,
    /// The type that `Self` refers to.
    pub(super) self_type: String,
}

pub(super) fn elements(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

pub(super) fn str_value(value: &Value) -> &str {
    value.as_str().unwrap_or_default()
}

/// Returns the name and content of an externally tagged enum value.
pub(super) fn variant(value: &Value) -> (&str, &Value) {
    let only = value.as_object().and_then(|object| object.iter().next());
    only.map_or(("", &Value::Null), |(name, inner)| (name, inner))
}

/// Renders the declared type and const parameters as a turbofish: `::<S, N>`.
pub(super) fn turbofish(generics: &Value) -> String {
    let names = elements(&generics["params"]).map(|entry| str_value(&entry["name"]));
    let names: Vec<_> =
        names.filter(|name| !name.starts_with('\'') && !name.starts_with("impl ")).collect();
    join_in_delimiters("::<", &names, ">")
}

pub(super) fn join_in_delimiters<T: std::borrow::Borrow<str>>(
    open: &str,
    parts: &[T],
    close: &str,
) -> String {
    if parts.is_empty() { String::new() } else { format!("{open}{}{close}", parts.join(", ")) }
}

fn join_rendered(
    list: &Value,
    separator: &str,
    render: impl Fn(&Value) -> Option<String>,
) -> Option<String> {
    Some(elements(list).map(render).collect::<Option<Vec<_>>>()?.join(separator))
}

impl<'a> TypeRenderer<'a> {
    pub(super) fn item(&self, id: &Value) -> &'a Value {
        &self.json["index"][id.to_string()]
    }

    /// Renders a type annotation for `let`, or `_` if the type cannot be written there.
    pub(super) fn let_annotation(&self, ty: &Value) -> String {
        self.render_type(ty)
            .filter(|text| !text.contains("impl "))
            .unwrap_or_else(|| "_".to_owned())
    }

    pub(super) fn render_type(&self, ty: &Value) -> Option<String> {
        let (type_kind, it) = variant(ty);
        Some(match type_kind {
            "" => "()".to_owned(),
            "resolved_path" => self.render_path(it)?,
            "generic" if it == "Self" => self.self_type.clone(),
            "generic" | "primitive" => str_value(it).to_owned(),
            "tuple" => format!(
                "({})",
                join_rendered(it, " ", |entry| Some(self.render_type(entry)? + ","))?
            ),
            "slice" => format!("[{}]", self.render_type(it)?),
            "array" => format!("[{}; {}]", self.render_type(&it["type"])?, str_value(&it["len"])),
            "borrowed_ref" => {
                let lifetime =
                    it["lifetime"].as_str().map(|name| format!("{name} ")).unwrap_or_default();
                format!(
                    "&{lifetime}{}{}",
                    if it["is_mutable"] == true { "mut " } else { "" },
                    self.render_type(&it["type"])?
                )
            }
            "impl_trait" => format!("(impl {})", self.render_bounds(it)?),
            "dyn_trait" => {
                let traits =
                    join_rendered(&it["traits"], " + ", |entry| self.render_path(&entry["trait"]))?;
                let bound = if it["lifetime"] == "'static" { " + 'static" } else { "" };
                format!("(dyn {traits}{bound})")
            }
            "qualified_path" => format!(
                "<{} as {}>::{}",
                self.render_type(&it["self_type"])?,
                self.render_path(&it["trait"])?,
                str_value(&it["name"])
            ),
            _ => return None,
        })
    }

    pub(super) fn render_path(&self, path: &Value) -> Option<String> {
        let definition_path = &self.json["paths"][path["id"].to_string()]["path"];
        let name = match elements(definition_path).map(str_value).collect::<Vec<_>>()[..] {
            ["std", "os", "fd", .., name] => format!("std::os::fd::{name}"),
            ["core", "sync", "atomic", name] => format!("std::sync::atomic::{name}"),
            [
                "core" | "alloc",
                "option" | "result" | "vec" | "string" | "clone" | "marker" | "default",
                name,
            ] => name.to_owned(),
            ["std" | "core" | "alloc", module, .., name] => format!("std::{module}::{name}"),
            ["bytes", .., name] => format!("bytes::{name}"),
            _ => self.public_paths.get(&definition_path.to_string())?.clone(),
        };
        let (form, it) = variant(&path["args"]);
        if form == "parenthesized" {
            return Some(format!(
                "{name}({}) -> {}",
                join_rendered(&it["inputs"], ", ", |entry| self.render_type(entry))?,
                self.render_type(&it["output"])?
            ));
        }
        let generic_arguments = elements(&it["args"]).map(|entry| match variant(entry) {
            ("type", ty) => self.render_type(ty),
            (_, other) => Some(str_value(other.get("expr").unwrap_or(other)).to_owned()),
        });
        let constraints = elements(&it["constraints"]).map(|entry| {
            Some(format!(
                "{} = {}",
                str_value(&entry["name"]),
                self.render_type(entry["binding"]["equality"].get("type")?)?
            ))
        });
        Some(
            name + &join_in_delimiters(
                "<",
                &generic_arguments.chain(constraints).collect::<Option<Vec<_>>>()?,
                ">",
            ),
        )
    }

    fn render_bounds(&self, bounds: &Value) -> Option<String> {
        join_rendered(bounds, " + ", |entry| match variant(entry) {
            ("outlives", lifetime) => Some(str_value(lifetime).to_owned()),
            (_, it) => Some(format!(
                "{}{}",
                if it["modifier"] == "maybe" { "?" } else { "" },
                self.render_path(&it["trait"])?
            )),
        })
    }

    /// Merges these generics declarations into one parameter list (`<...>`) and one ` where ...` clause.
    pub(super) fn render_generics(&self, declarations: &[&Value]) -> Option<(String, String)> {
        let mut parameters = Vec::new();
        for entry in declarations.iter().flat_map(|generics| elements(&generics["params"])) {
            let name = str_value(&entry["name"]);
            match variant(&entry["kind"]) {
                ("lifetime", _) => parameters.insert(0, name.to_owned()),
                ("const", it) => {
                    parameters.push(format!("const {name}: {}", self.render_type(&it["type"])?))
                }
                (_, it) => {
                    let bounds = self.render_bounds(&it["bounds"])?;
                    parameters
                        .extend((it["is_synthetic"] != true).then(|| format!("{name}: {bounds}")));
                }
            }
        }
        let predicates = declarations
            .iter()
            .flat_map(|generics| elements(&generics["where_predicates"]))
            .map(|entry| {
                let entry = entry.get("bound_predicate")?;
                Some(format!(
                    "{}: {}",
                    self.render_type(&entry["type"])?,
                    self.render_bounds(&entry["bounds"])?
                ))
            });
        Some((
            join_in_delimiters("<", &parameters, ">"),
            join_in_delimiters(" where ", &predicates.collect::<Option<Vec<_>>>()?, ""),
        ))
    }
}
