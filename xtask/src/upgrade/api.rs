//! Reads a release's rustdoc JSON and generates Rust code that uses each of its public items, one per line.
//!
//! Compiling that code against the current crates checks backward compatibility, and accepts aliases and re-exports.
//! Not covered: new required trait methods, and functions whose bounds need third-party types.

mod syntax;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::Result;
use serde_json::Value;

use self::syntax::{TypeRenderer, elements, str_value, variant};
use crate::{dag, process};

/// Generates the contents of `api.txt` for the embeddable crates of the workspace at `source`.
pub(super) fn generate_api_usages(source: &Path, target: &Path) -> Result<String> {
    let names = std::fs::read_dir(source.join("crates"))?
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok());
    let names: BTreeSet<String> = names.filter(|name| dag::is_embeddable(name)).collect();
    let mut doc =
        process::cargo(source, &["doc", "--locked", "--no-deps", "--lib", "--target-dir"]);
    doc.arg(target).args(names.iter().map(|name| format!("--package=ottla-{name}")));
    // The JSON format is unstable, but pinned by the revision's rust-toolchain.toml.
    process::run(
        doc.env("RUSTC_BOOTSTRAP", "1")
            .env("RUSTDOCFLAGS", "-Zunstable-options --output-format json"),
    )?;
    let (mut crates, mut public) = (Vec::new(), BTreeMap::new());
    for name in &names {
        let json: Value =
            serde_json::from_slice(&std::fs::read(target.join(format!("doc/ottla_{name}.json")))?)?;
        let mut found = Vec::new();
        collect_item_paths(&json, &json["root"], &format!("ottla_{name}"), &mut found);
        found.sort_by_key(|(path, _)| (path.len(), path.clone()));
        for (path, id) in found.iter().filter(|(_, id)| json["index"][id].is_object()) {
            public.entry(json["paths"][id]["path"].to_string()).or_insert_with(|| path.clone());
        }
        crates.push((json, found));
    }
    let mut lines = BTreeSet::new();
    for (json, found) in &crates {
        for (path, id) in found {
            let syntax = TypeRenderer { json, public_paths: &public, self_type: path.clone() };
            let mut uses = vec![format!("use {path};")];
            if public.get(&json["paths"][id]["path"].to_string()) == Some(path) {
                uses.extend(item_usage(syntax, &json["index"][id]));
            }
            lines.extend(uses.into_iter().map(|line| (path, format!("works! {{ {line} }}\n"))));
        }
    }
    Ok(lines.into_iter().map(|(_, line)| line).collect())
}

/// The lines of `uses` that no other release beside `baseline_dir` has. The tests compile the files of all releases.
pub(super) fn filter_new_usages(uses: &str, baseline_dir: &Path) -> Result<String> {
    let mut recorded = String::new();
    for entry in std::fs::read_dir(baseline_dir.join(".."))? {
        let file = entry?.path().join("api.txt");
        if file.exists() && file.parent().and_then(Path::file_name) != baseline_dir.file_name() {
            recorded.push_str(&std::fs::read_to_string(file)?);
        }
    }
    let recorded: BTreeSet<&str> = recorded.split_inclusive('\n').collect();
    Ok(uses.split_inclusive('\n').filter(|line| !recorded.contains(line)).collect())
}

/// Collects the paths under a module, with the ids of their items.
fn collect_item_paths(json: &Value, module: &Value, path: &str, found: &mut Vec<(String, String)>) {
    for id in elements(&json["index"][module.to_string()]["inner"]["module"]["items"]) {
        let item = &json["index"][id.to_string()];
        let export = item["inner"].get("use").unwrap_or(item);
        let mut child_path = path.to_owned();
        if export["is_glob"] != true {
            child_path = format!("{path}::{}", str_value(&export["name"]));
            found.push((child_path.clone(), export["id"].to_string()));
        }
        collect_item_paths(json, &export["id"], &child_path, found);
    }
}

fn item_usage(mut syntax: TypeRenderer<'_>, item: &Value) -> Vec<String> {
    let (path, (item_kind, inner)) = (syntax.self_type.clone(), variant(&item["inner"]));
    match item_kind {
        "function" | "constant" => member_usage(&syntax, &path, item, &[]).into_iter().collect(),
        "struct" | "enum" => {
            let mut lines = destructuring_usage(&syntax, item).unwrap_or_default();
            let mut traits = BTreeSet::new();
            for entry in elements(&inner["impls"])
                .map(|id| &syntax.item(id)["inner"]["impl"])
                .collect::<Vec<_>>()
            {
                let Some(self_type) = syntax.render_type(&entry["for"]) else { continue };
                syntax.self_type = self_type;
                if entry["trait"].is_null() {
                    let members = elements(&entry["items"]).map(|id| syntax.item(id));
                    let usage = |it: &Value| {
                        member_usage(
                            &syntax,
                            &format!("<{}>::{}", syntax.self_type, str_value(&it["name"])),
                            it,
                            &[&entry["generics"]],
                        )
                    };
                    lines.extend(members.filter_map(usage));
                } else if syntax.self_type == path && is_public_api(entry) {
                    // A lifetime cannot be elided in a bound.
                    let with_static_lifetime = |name: String| name.replace('&', "&'static ");
                    let with_static_lifetime =
                        |name| with_static_lifetime(name).replace("'static '", "'");
                    traits.extend(syntax.render_path(&entry["trait"]).map(with_static_lifetime));
                }
            }
            let traits = traits.into_iter().reduce(|entry, other| format!("{entry} + {other}"));
            lines
                .into_iter()
                .chain(traits.map(|traits| format!("fn f() where {path}: {traits} {{}}")))
                .collect()
        }
        "trait" if elements(&inner["generics"]["params"]).next().is_none() => {
            "Own".clone_into(&mut syntax.self_type);
            let members = elements(&inner["items"]).map(|id| syntax.item(id));
            let bound = serde_json::json!([{"trait_bound": {"trait": {"id": item["id"]}}}]);
            let self_type = serde_json::json!({"params": [{"name": "Own", "kind": {"type": {"bounds": bound}}}]});
            members
                .filter_map(|it| {
                    member_usage(
                        &syntax,
                        &format!("<Own as {path}>::{}", str_value(&it["name"])),
                        it,
                        &[&self_type],
                    )
                })
                .collect()
        }
        _ => Vec::new(),
    }
}

/// Whether a trait implementation is part of the public API. Among compiler-generated implementations, only `Send` and
/// `Sync` count.
fn is_public_api(implementation: &Value) -> bool {
    let name = str_value(&implementation["trait"]["path"]);
    let is_generated = implementation["is_synthetic"] == true || name.starts_with("Structural");
    let is_plain = implementation["is_negative"] == false
        && elements(&implementation["generics"]["params"]).next().is_none();
    is_plain && (!is_generated || ["Send", "Sync"].contains(&name))
}

/// Generates code that calls a function or reads a constant, with explicit types.
fn member_usage(
    syntax: &TypeRenderer<'_>,
    path: &str,
    item: &Value,
    outer: &[&Value],
) -> Option<String> {
    let (item_kind, inner) = variant(&item["inner"]);
    let (generics, bounds) = syntax.render_generics(&[outer, &[&inner["generics"]]].concat())?;
    if item_kind != "function" {
        return (item_kind != "assoc_type").then(|| {
            format!(
                "fn f{generics}(){bounds} {{ let _: {} = {path}; }}",
                syntax.let_annotation(&inner["type"])
            )
        });
    }
    let (mut parameters, mut arguments) = (Vec::new(), Vec::new());
    for (input, name) in elements(&inner["sig"]["inputs"]).zip('a'..) {
        let parameter = syntax.render_type(&input[1]).map(|ty| format!("{name}: {ty}"));
        arguments.push(if parameter.is_some() { name.to_string() } else { "panic!()".to_owned() });
        parameters.extend(parameter);
    }
    let (head, tail) =
        if inner["header"]["is_async"] == true { ("async ", ".await") } else { ("", "") };
    let (output, generic_arguments) =
        (syntax.let_annotation(&inner["sig"]["output"]), syntax::turbofish(&inner["generics"]));
    let (parameters, arguments) = (parameters.join(", "), arguments.join(", "));
    Some(format!(
        "{head}fn f{generics}({parameters}){bounds} {{ let _: {output} = {path}{generic_arguments}({arguments}){tail}; }}"
    ))
}

/// Generates code that destructures a struct or each enum variant, plus an exhaustive match if user code can write one.
fn destructuring_usage(syntax: &TypeRenderer<'_>, item: &Value) -> Option<Vec<String>> {
    let (path, (item_kind, inner)) = (&syntax.self_type, variant(&item["inner"]));
    let (generics, bounds) = syntax.render_generics(&[&inner["generics"]])?;
    let parameter_names: Vec<_> = elements(&inner["generics"]["params"])
        .map(|parameter| str_value(&parameter["name"]))
        .collect();
    let head = format!(
        "fn f{generics}(it: &{path}{}){bounds}",
        syntax::join_in_delimiters("<", &parameter_names, ">")
    );
    let is_non_exhaustive = |item: &Value| item["attrs"].to_string().contains("non_exhaustive");
    let variants = elements(&inner["variants"])
        .map(|id| syntax.item(id))
        .map(|it| (format!("{path}::{}", str_value(&it["name"])), it));
    let shapes: Vec<_> =
        if item_kind == "enum" { variants.collect() } else { vec![(path.clone(), item)] };
    let (mut lines, mut patterns, mut is_exhaustive) =
        (Vec::new(), Vec::new(), !is_non_exhaustive(item));
    for (name, shape) in shapes {
        let form = variant(&variant(&shape["inner"]).1["kind"]).1;
        let ids = form.get("fields").unwrap_or(form);
        is_exhaustive &= !is_non_exhaustive(shape)
            && form["has_stripped_fields"] != true
            && !elements(ids).any(Value::is_null);
        let (mut bindings, mut ignored, mut types) = (String::new(), String::new(), String::new());
        for (at, field) in
            elements(ids).filter(|id| !id.is_null()).map(|id| syntax.item(id)).enumerate()
        {
            let label = str_value(&field["name"]);
            let raw = if ["type", "match"].contains(&label) { "r#" } else { "" };
            bindings += &format!("{raw}{label}: f{at}, ");
            ignored += &format!("{raw}{label}: _, ");
            types += &format!(
                "let _: &{} = f{at}; ",
                syntax.let_annotation(&field["inner"]["struct_field"])
            );
        }
        if item_kind == "enum" || !bindings.is_empty() {
            lines.push(format!("{head} {{ if let {name} {{ {bindings}.. }} = it {{ {types}}} }}"));
        }
        patterns.push(format!("{name} {{ {ignored}}}"));
    }
    lines.extend(
        (is_exhaustive && !patterns.is_empty())
            .then(|| format!("{head} {{ match it {{ {} => {{}} }} }}", patterns.join(" | "))),
    );
    Some(lines)
}
