//! Generates a program from rustdoc's JSON that uses every public item of a release, one per line.
//!
//! The compiler then checks that the items still work, so aliases and re-exports are accepted just as they are in user
//! code. Not covered: new required trait methods, and functions whose bounds need third-party types.

mod syntax;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use anyhow::Result;
use serde_json::Value;

use self::syntax::{Syntax, all, kind, text};
use crate::{dag, process};

/// Generates the lines for the embeddable crates of the workspace at `source`.
pub(super) fn uses(source: &Path, target: &Path) -> Result<String> {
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
        walk(&json, &json["root"], &format!("ottla_{name}"), &mut found);
        found.sort_by_key(|(path, _)| (path.len(), path.clone()));
        for (path, id) in found.iter().filter(|(_, id)| json["index"][id].is_object()) {
            public.entry(json["paths"][id]["path"].to_string()).or_insert_with(|| path.clone());
        }
        crates.push((json, found));
    }
    let mut lines = BTreeSet::new();
    for (json, found) in &crates {
        for (path, id) in found {
            let syntax = Syntax { json, public: &public, own: path.clone() };
            let mut uses = vec![format!("use {path};")];
            if public.get(&json["paths"][id]["path"].to_string()) == Some(path) {
                uses.extend(item(syntax, &json["index"][id]));
            }
            lines.extend(uses.into_iter().map(|line| (path, format!("works! {{ {line} }}\n"))));
        }
    }
    Ok(lines.into_iter().map(|(_, line)| line).collect())
}

/// Collects the paths under a module, with the ids of their items.
fn walk(json: &Value, module: &Value, path: &str, found: &mut Vec<(String, String)>) {
    for id in all(&json["index"][module.to_string()]["inner"]["module"]["items"]) {
        let item = &json["index"][id.to_string()];
        let export = item["inner"].get("use").unwrap_or(item);
        let mut below = path.to_owned();
        if export["is_glob"] != true {
            below = format!("{path}::{}", text(&export["name"]));
            found.push((below.clone(), export["id"].to_string()));
        }
        walk(json, &export["id"], &below, found);
    }
}

fn item(mut syntax: Syntax<'_>, item: &Value) -> Vec<String> {
    let (path, (what, inner)) = (syntax.own.clone(), kind(&item["inner"]));
    match what {
        "function" | "constant" => member(&syntax, &path, item, &[]).into_iter().collect(),
        "struct" | "enum" => {
            let mut lines = shapes(&syntax, item).unwrap_or_default();
            let mut traits = BTreeSet::new();
            for one in
                all(&inner["impls"]).map(|id| &syntax.item(id)["inner"]["impl"]).collect::<Vec<_>>()
            {
                let Some(own) = syntax.of(&one["for"]) else { continue };
                syntax.own = own;
                if one["trait"].is_null() {
                    let members = all(&one["items"]).map(|id| syntax.item(id));
                    let of = |it: &Value| {
                        member(
                            &syntax,
                            &format!("<{}>::{}", syntax.own, text(&it["name"])),
                            it,
                            &[&one["generics"]],
                        )
                    };
                    lines.extend(members.filter_map(of));
                } else if syntax.own == path && is_promised(one) {
                    // A lifetime cannot be elided in a bound.
                    let named = |name: String| name.replace('&', "&'static ");
                    let named = |name| named(name).replace("'static '", "'");
                    traits.extend(syntax.path(&one["trait"]).map(named));
                }
            }
            let traits = traits.into_iter().reduce(|one, other| format!("{one} + {other}"));
            lines
                .into_iter()
                .chain(traits.map(|traits| format!("fn f() where {path}: {traits} {{}}")))
                .collect()
        }
        "trait" if all(&inner["generics"]["params"]).next().is_none() => {
            "Own".clone_into(&mut syntax.own);
            let members = all(&inner["items"]).map(|id| syntax.item(id));
            let bound = serde_json::json!([{"trait_bound": {"trait": {"id": item["id"]}}}]);
            let own = serde_json::json!({"params": [{"name": "Own", "kind": {"type": {"bounds": bound}}}]});
            members
                .filter_map(|it| {
                    member(&syntax, &format!("<Own as {path}>::{}", text(&it["name"])), it, &[&own])
                })
                .collect()
        }
        _ => Vec::new(),
    }
}

/// Whether a trait implementation is part of the public API. Of the compiler-generated ones, only `Send` and `Sync`
/// are.
fn is_promised(implementation: &Value) -> bool {
    let name = text(&implementation["trait"]["path"]);
    let is_added = implementation["is_synthetic"] == true || name.starts_with("Structural");
    let is_plain = implementation["is_negative"] == false
        && all(&implementation["generics"]["params"]).next().is_none();
    is_plain && (!is_added || ["Send", "Sync"].contains(&name))
}

/// Generates code that calls a function or reads a constant, with explicit types.
fn member(syntax: &Syntax<'_>, path: &str, item: &Value, outer: &[&Value]) -> Option<String> {
    let (what, inner) = kind(&item["inner"]);
    let (generics, bounds) = syntax.generics(&[outer, &[&inner["generics"]]].concat())?;
    if what != "function" {
        return (what != "assoc_type").then(|| {
            format!(
                "fn f{generics}(){bounds} {{ let _: {} = {path}; }}",
                syntax.inferred(&inner["type"])
            )
        });
    }
    let (mut parameters, mut arguments) = (Vec::new(), Vec::new());
    for (input, name) in all(&inner["sig"]["inputs"]).zip('a'..) {
        let known = syntax.of(&input[1]).map(|of| format!("{name}: {of}"));
        arguments.push(if known.is_some() { name.to_string() } else { "panic!()".to_owned() });
        parameters.extend(known);
    }
    let (head, tail) =
        if inner["header"]["is_async"] == true { ("async ", ".await") } else { ("", "") };
    let (output, given) =
        (syntax.inferred(&inner["sig"]["output"]), syntax::arguments(&inner["generics"]));
    let (parameters, arguments) = (parameters.join(", "), arguments.join(", "));
    Some(format!(
        "{head}fn f{generics}({parameters}){bounds} {{ let _: {output} = {path}{given}({arguments}){tail}; }}"
    ))
}

/// Generates code that destructures a struct or each enum variant, plus an exhaustive match if user code can write one.
fn shapes(syntax: &Syntax<'_>, item: &Value) -> Option<Vec<String>> {
    let (path, (what, inner)) = (&syntax.own, kind(&item["inner"]));
    let (generics, bounds) = syntax.generics(&[&inner["generics"]])?;
    let named: Vec<_> = all(&inner["generics"]["params"]).map(|one| text(&one["name"])).collect();
    let head = format!("fn f{generics}(it: &{path}{}){bounds}", syntax::enclosed("<", &named, ">"));
    let is_open = |item: &Value| item["attrs"].to_string().contains("non_exhaustive");
    let variants = all(&inner["variants"])
        .map(|id| syntax.item(id))
        .map(|it| (format!("{path}::{}", text(&it["name"])), it));
    let shapes: Vec<_> =
        if what == "enum" { variants.collect() } else { vec![(path.clone(), item)] };
    let (mut lines, mut whole, mut is_closed) = (Vec::new(), Vec::new(), !is_open(item));
    for (name, shape) in shapes {
        let form = kind(&kind(&shape["inner"]).1["kind"]).1;
        let ids = form.get("fields").unwrap_or(form);
        is_closed &=
            !is_open(shape) && form["has_stripped_fields"] != true && !all(ids).any(Value::is_null);
        let (mut bound, mut ignored, mut types) = (String::new(), String::new(), String::new());
        for (at, field) in all(ids).filter(|id| !id.is_null()).map(|id| syntax.item(id)).enumerate()
        {
            let label = text(&field["name"]);
            let raw = if ["type", "match"].contains(&label) { "r#" } else { "" };
            bound += &format!("{raw}{label}: f{at}, ");
            ignored += &format!("{raw}{label}: _, ");
            types +=
                &format!("let _: &{} = f{at}; ", syntax.inferred(&field["inner"]["struct_field"]));
        }
        if what == "enum" || !bound.is_empty() {
            lines.push(format!("{head} {{ if let {name} {{ {bound}.. }} = it {{ {types}}} }}"));
        }
        whole.push(format!("{name} {{ {ignored}}}"));
    }
    lines.extend(
        (is_closed && !whole.is_empty())
            .then(|| format!("{head} {{ match it {{ {} => {{}} }} }}", whole.join(" | "))),
    );
    Some(lines)
}
