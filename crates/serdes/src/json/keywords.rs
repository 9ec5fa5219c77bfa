//! Compiles the keywords of one subschema.

use std::collections::{BTreeMap, BTreeSet};

use super::compiler::Compiler;
use super::document::{Kind, Member, Value};
use super::graph::{
    Applicators, ArrayRules, Bound, Draft, DynamicReference, Node, NodeId, NumberRules,
    ObjectRules, PatternProperty, StringRules, Type, Types,
};
use super::path::Quoted;
use super::pattern::PatternId;

use super::resolver::{Located, Target};
use super::uri;
use super::vocabulary::{Group, Keyword, find_keyword};
use crate::SchemaError;

enum KeywordError<'d> {
    /// A stored schema is still usable for everything but validation.
    Malformed {
        value: Value<'d>,
        problem: &'static str,
    },
    Fatal(SchemaError),
}

impl From<SchemaError> for KeywordError<'_> {
    fn from(error: SchemaError) -> Self {
        Self::Fatal(error)
    }
}

type Outcome<'d, T = ()> = Result<T, KeywordError<'d>>;

pub(super) fn is_schema(value: Value<'_>) -> bool {
    matches!(value.kind(), Kind::Object | Kind::Boolean)
}

pub(super) fn compile<'d>(
    compiler: &mut Compiler<'d>,
    schema: Located<'d>,
) -> Result<Node, SchemaError> {
    let mut node = Node {
        place: Some(schema.place()),
        resource: schema.resource,
        draft: schema.draft,
        literal: schema.value.as_bool(),
        ..Node::default()
    };

    let ignores_siblings = schema.draft < Draft::V2019 && schema.value.get("$ref").is_some();
    let mut reader = KeywordReader { compiler, schema };

    for keyword in schema.value.members().filter_map(|it| find_keyword(&it, schema.draft)) {
        if ignores_siblings && keyword.name != "$ref" && keyword.group != Group::Annotation {
            continue;
        }

        match reader.read(keyword, &mut node) {
            Ok(()) => {}
            Err(KeywordError::Fatal(error)) => return Err(error),
            Err(KeywordError::Malformed { value, problem })
                if reader.compiler.is_strict(schema) =>
            {
                return Err(reader.error(value, problem));
            }
            Err(KeywordError::Malformed { .. }) if keyword.group == Group::Annotation => {}
            Err(KeywordError::Malformed { .. }) => node.unusable_keyword = Some(keyword.name),
        }
    }

    Ok(node)
}

struct KeywordReader<'c, 'd> {
    compiler: &'c mut Compiler<'d>,
    schema: Located<'d>,
}

impl<'d> KeywordReader<'_, 'd> {
    fn read(&mut self, keyword: Keyword<'d>, node: &mut Node) -> Outcome<'d> {
        match keyword.group {
            Group::Annotation => self.annotation(keyword, node),
            Group::General => self.general(keyword, node),
            Group::Number => self.number(keyword, node.number.get_or_insert_default()),
            Group::String => self.string(keyword, node.string.get_or_insert_default()),
            Group::Array => self.array(keyword, node.array.get_or_insert_default()),
            Group::Object => self.object(keyword, node.object.get_or_insert_default()),
            Group::Applicator => self.applicator(keyword, node.applicators.get_or_insert_default()),
        }
    }

    fn annotation(&mut self, keyword: Keyword<'d>, node: &mut Node) -> Outcome<'d> {
        let value = keyword.value;

        match keyword.name {
            // As in Confluent's registry, unused definitions are checked only in the new drafts.
            "$defs" if self.compiler.is_strict(self.schema) => drop(self.schema_map(value)?),
            "$defs" => {}
            "connect.type" => node.is_connect_bytes = value.text() == "\"bytes\"",
            "default" => node.has_default = node.draft < Draft::V2019 || value.kind() != Kind::Null,
            "format" => node.format = Some(string(value)?.into()),
            _ => drop(string(value)?),
        }
        Ok(())
    }

    fn general(&mut self, keyword: Keyword<'d>, node: &mut Node) -> Outcome<'d> {
        let value = keyword.value;

        match keyword.name {
            "$ref" => {
                let target = self.target(value)?;
                node.reference = Some(self.compiler.add(target)?);
            }
            "const" => node.constant = Some(self.compiler.value_set(&mut [value].into_iter())?),
            "enum" => node.enumeration = Some(self.compiler.value_set(&mut array(value)?.items())?),
            _ => node.types = Some(types(value)?),
        }
        Ok(())
    }

    fn number(&self, keyword: Keyword<'d>, rules: &mut NumberRules) -> Outcome<'d> {
        let Keyword { name, value, .. } = keyword;
        let is_draft_4 = self.schema.draft == Draft::V4;

        if name == "multipleOf" {
            let is_positive = value.as_number().is_some_and(|it| it.sign().is_gt());
            expect(is_positive, value, "expected a number above 0")?;
            rules.multiple_of = Some(value.text().into());
            return Ok(());
        }

        let mut is_exclusive = name.starts_with("exclusive");
        if is_exclusive && is_draft_4 {
            return boolean(value).map(drop);
        }
        expect(value.kind() == Kind::Number, value, "expected a number")?;

        let is_upper = matches!(name, "maximum" | "exclusiveMaximum");
        if is_draft_4 {
            let flag = if is_upper { "exclusiveMaximum" } else { "exclusiveMinimum" };
            is_exclusive = self.schema.value.get(flag).and_then(Value::as_bool) == Some(true);
        }

        rules.bounds.push(Bound {
            keyword: name,
            limit: value.text().into(),
            is_upper,
            is_exclusive,
        });
        Ok(())
    }

    fn string(&mut self, keyword: Keyword<'d>, rules: &mut StringRules) -> Outcome<'d> {
        let value = keyword.value;

        match keyword.name {
            "minLength" => rules.length.min = Some(count(value)?),
            "maxLength" => rules.length.max = Some(count(value)?),
            _ => rules.pattern = Some(self.pattern(&string(value)?, value)?),
        }
        Ok(())
    }

    fn array(&mut self, keyword: Keyword<'d>, rules: &mut ArrayRules) -> Outcome<'d> {
        let value = keyword.value;

        match keyword.name {
            "minItems" => rules.count.min = Some(count(value)?),
            "maxItems" => rules.count.max = Some(count(value)?),
            "minContains" => rules.contains_count.min = Some(count(value)?),
            "maxContains" => rules.contains_count.max = Some(count(value)?),
            "uniqueItems" => rules.is_unique = boolean(value)?,
            "prefixItems" => rules.tuple = Some(self.schema_list(value)?),
            "additionalItems" => rules.additional = Some(self.subschema(value)?),
            "unevaluatedItems" => rules.unevaluated = Some(self.subschema(value)?),
            "contains" => {
                rules.contains = Some(self.subschema(value)?);
                if self.schema.draft >= Draft::V2019 {
                    rules.contains_count.min.get_or_insert(1);
                }
            }
            _ => self.items(value, rules)?,
        }
        Ok(())
    }

    fn items(&mut self, value: Value<'d>, rules: &mut ArrayRules) -> Outcome<'d> {
        let is_2020 = self.schema.draft == Draft::V2020;
        let has_prefix = self.schema.value.get("prefixItems").is_some();

        if is_2020 && (has_prefix || value.kind() == Kind::Boolean) {
            rules.additional = Some(self.subschema(value)?);
            rules.tuple.get_or_insert_default();
        } else if !is_2020 && value.kind() == Kind::Array {
            rules.tuple = Some(self.schema_list(value)?);
        } else {
            rules.items = Some(self.subschema(value)?);
        }
        Ok(())
    }

    fn object(&mut self, keyword: Keyword<'d>, rules: &mut ObjectRules) -> Outcome<'d> {
        let value = keyword.value;

        match keyword.name {
            "minProperties" => rules.count.min = Some(count(value)?),
            "maxProperties" => rules.count.max = Some(count(value)?),
            "required" => rules.required = names(value)?,
            "properties" => rules.properties = self.schema_map(value)?,
            "additionalProperties" => rules.additional = Some(self.subschema(value)?),
            "unevaluatedProperties" => rules.unevaluated = Some(self.subschema(value)?),
            "propertyNames" => rules.names = Some(self.subschema(value)?),
            "dependentSchemas" => rules.dependent_schemas = self.schema_map(value)?,
            "patternProperties" => {
                for member in object(value)?.members() {
                    let pattern = self.pattern(&member.name, member.value)?;
                    let schema = self.subschema(member.value)?;
                    rules.patterns.push(PatternProperty { pattern, schema });
                }
            }
            _ => self.dependencies(keyword, rules)?,
        }
        Ok(())
    }

    fn dependencies(&mut self, keyword: Keyword<'d>, rules: &mut ObjectRules) -> Outcome<'d> {
        for Member { name, value, .. } in object(keyword.value)?.members() {
            if keyword.name == "dependencies" && is_schema(value) {
                rules.dependent_schemas.insert(name.into(), self.subschema(value)?);
            } else {
                rules.dependent_required.insert(name.into(), names(value)?);
            }
        }
        Ok(())
    }

    fn applicator(&mut self, keyword: Keyword<'d>, rules: &mut Applicators) -> Outcome<'d> {
        let value = keyword.value;

        match keyword.name {
            "allOf" => rules.all_of = Some(self.schema_list(value)?),
            "anyOf" => rules.any_of = Some(self.schema_list(value)?),
            "oneOf" => rules.one_of = Some(self.schema_list(value)?),
            "not" => rules.not = Some(self.subschema(value)?),
            "if" => rules.condition = Some(self.subschema(value)?),
            "then" => rules.then = Some(self.subschema(value)?),
            "else" => rules.otherwise = Some(self.subschema(value)?),
            _ => rules.dynamic_reference = Some(self.dynamic_reference(value)?),
        }
        Ok(())
    }

    fn dynamic_reference(&mut self, value: Value<'d>) -> Outcome<'d, DynamicReference> {
        let target = self.target(value)?;
        let name = uri::decode(uri::split_fragment(&string(value)?).1);

        let anchors = &self.compiler.resolver.dynamic_anchors;
        let is_dynamic = match target {
            Target::Schema(schema) => anchors.contains_key(&(schema.resource, name.clone())),
            _ => false,
        };

        let anchor = is_dynamic.then_some(name);
        Ok(DynamicReference { target: self.compiler.add(target)?, anchor })
    }

    fn target(&mut self, value: Value<'d>) -> Outcome<'d, Target<'d>> {
        let reference = string(value)?;

        let problem = match self.compiler.resolver.resolve(self.schema.resource, &reference)? {
            Target::Unknown => {
                "is neither in this schema nor in one of its references; nothing is fetched, so \
                 register the target and list it in \"references\""
            }
            Target::Schema(target) if !is_schema(target.value) => "is not a schema",
            target => return Ok(target),
        };

        Err(self.error(value, &format!("{} {problem}", Quoted(&reference))).into())
    }

    fn schema_map(&mut self, value: Value<'d>) -> Outcome<'d, BTreeMap<String, NodeId>> {
        let mut schemas = BTreeMap::new();
        for member in object(value)?.members() {
            schemas.insert(member.name.into(), self.subschema(member.value)?);
        }
        Ok(schemas)
    }

    fn schema_list(&mut self, value: Value<'d>) -> Outcome<'d, Vec<NodeId>> {
        array(value)?.items().map(|it| self.subschema(it)).collect()
    }

    fn subschema(&mut self, value: Value<'d>) -> Outcome<'d, NodeId> {
        expect(is_schema(value), value, "expected a schema, which is an object or a boolean")?;

        let schema = self.compiler.resolver.locate(self.schema, value);
        Ok(self.compiler.add(Target::Schema(schema))?)
    }

    fn pattern(&mut self, source: &str, value: Value<'d>) -> Outcome<'d, PatternId> {
        let pattern = self.compiler.patterns.add(source);
        pattern.map_err(|problem| KeywordError::Malformed { value, problem })
    }

    fn error(&self, value: Value<'d>, problem: &str) -> SchemaError {
        self.compiler.error(Located { value, ..self.schema }.place(), problem)
    }
}

fn types(value: Value<'_>) -> Outcome<'_, Types> {
    let is_list = value.kind() == Kind::Array;
    let names = if is_list { value.items().collect() } else { vec![value] };
    let mut allowed = Vec::new();

    for value in names {
        let name = value.as_str().unwrap_or_default();
        let problem = "expected null, boolean, integer, number, string, array or object";
        let known = Type::ALL.into_iter().find(|it| it.name() == name);
        let known = known.ok_or(KeywordError::Malformed { value, problem })?;

        if !allowed.contains(&known) {
            allowed.push(known);
        }
    }

    Ok(Types { allowed: allowed.into(), is_list })
}

fn names(value: Value<'_>) -> Outcome<'_, BTreeSet<String>> {
    array(value)?.items().map(string).collect()
}

fn count(value: Value<'_>) -> Outcome<'_, u64> {
    let count = value.as_number().and_then(|it| it.to_count());
    count.ok_or(KeywordError::Malformed { value, problem: "expected an integer of at least 0" })
}

fn boolean(value: Value<'_>) -> Outcome<'_, bool> {
    value.as_bool().ok_or(KeywordError::Malformed { value, problem: "expected true or false" })
}

fn string(value: Value<'_>) -> Outcome<'_, String> {
    let text = value.as_str().map(String::from);
    text.ok_or(KeywordError::Malformed { value, problem: "expected a string" })
}

fn array(value: Value<'_>) -> Outcome<'_, Value<'_>> {
    expect(value.kind() == Kind::Array, value, "expected an array")
}

fn object(value: Value<'_>) -> Outcome<'_, Value<'_>> {
    expect(value.kind() == Kind::Object, value, "expected an object")
}

fn expect<'d>(is_valid: bool, value: Value<'d>, problem: &'static str) -> Outcome<'d, Value<'d>> {
    if is_valid { Ok(value) } else { Err(KeywordError::Malformed { value, problem }) }
}
