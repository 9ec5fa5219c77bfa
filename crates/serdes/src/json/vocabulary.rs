//! The keywords that each draft has.

use super::document::{Member, Value};
use super::graph::Draft;

/// The name, group, first draft and last draft of each keyword that is read, sorted by name. All others are ignored.
const KEYWORDS: &[(&str, Group, Draft, Draft)] = &[
    ("$defs", Group::Annotation, Draft::V2019, Draft::V2020),
    ("$dynamicRef", Group::Applicator, Draft::V2020, Draft::V2020),
    ("$id", Group::Annotation, Draft::V6, Draft::V2020),
    ("$recursiveRef", Group::Applicator, Draft::V2019, Draft::V2019),
    ("$ref", Group::General, Draft::V4, Draft::V2020),
    ("additionalItems", Group::Array, Draft::V4, Draft::V2019),
    ("additionalProperties", Group::Object, Draft::V4, Draft::V2020),
    ("allOf", Group::Applicator, Draft::V4, Draft::V2020),
    ("anyOf", Group::Applicator, Draft::V4, Draft::V2020),
    ("connect.type", Group::Annotation, Draft::V4, Draft::V2020),
    ("const", Group::General, Draft::V6, Draft::V2020),
    ("contains", Group::Array, Draft::V6, Draft::V2020),
    ("default", Group::Annotation, Draft::V4, Draft::V2020),
    ("dependencies", Group::Object, Draft::V4, Draft::V7),
    ("dependentRequired", Group::Object, Draft::V2019, Draft::V2020),
    ("dependentSchemas", Group::Object, Draft::V2019, Draft::V2020),
    ("description", Group::Annotation, Draft::V4, Draft::V2020),
    ("else", Group::Applicator, Draft::V7, Draft::V2020),
    ("enum", Group::General, Draft::V4, Draft::V2020),
    ("exclusiveMaximum", Group::Number, Draft::V4, Draft::V2020),
    ("exclusiveMinimum", Group::Number, Draft::V4, Draft::V2020),
    ("format", Group::Annotation, Draft::V4, Draft::V2020),
    ("id", Group::Annotation, Draft::V4, Draft::V4),
    ("if", Group::Applicator, Draft::V7, Draft::V2020),
    ("items", Group::Array, Draft::V4, Draft::V2020),
    ("maxContains", Group::Array, Draft::V2019, Draft::V2020),
    ("maxItems", Group::Array, Draft::V4, Draft::V2020),
    ("maxLength", Group::String, Draft::V4, Draft::V2020),
    ("maxProperties", Group::Object, Draft::V4, Draft::V2020),
    ("maximum", Group::Number, Draft::V4, Draft::V2020),
    ("minContains", Group::Array, Draft::V2019, Draft::V2020),
    ("minItems", Group::Array, Draft::V4, Draft::V2020),
    ("minLength", Group::String, Draft::V4, Draft::V2020),
    ("minProperties", Group::Object, Draft::V4, Draft::V2020),
    ("minimum", Group::Number, Draft::V4, Draft::V2020),
    ("multipleOf", Group::Number, Draft::V4, Draft::V2020),
    ("not", Group::Applicator, Draft::V4, Draft::V2020),
    ("oneOf", Group::Applicator, Draft::V4, Draft::V2020),
    ("pattern", Group::String, Draft::V4, Draft::V2020),
    ("patternProperties", Group::Object, Draft::V4, Draft::V2020),
    ("prefixItems", Group::Array, Draft::V2020, Draft::V2020),
    ("properties", Group::Object, Draft::V4, Draft::V2020),
    ("propertyNames", Group::Object, Draft::V6, Draft::V2020),
    ("required", Group::Object, Draft::V4, Draft::V2020),
    ("then", Group::Applicator, Draft::V7, Draft::V2020),
    ("title", Group::Annotation, Draft::V4, Draft::V2020),
    ("type", Group::General, Draft::V4, Draft::V2020),
    ("unevaluatedItems", Group::Array, Draft::V2019, Draft::V2020),
    ("unevaluatedProperties", Group::Object, Draft::V2019, Draft::V2020),
    ("uniqueItems", Group::Array, Draft::V4, Draft::V2020),
];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Group {
    Annotation,
    General,
    Number,
    String,
    Array,
    Object,
    Applicator,
}

#[derive(Clone, Copy)]
pub(super) struct Keyword<'d> {
    pub(super) name: &'static str,
    pub(super) group: Group,
    pub(super) value: Value<'d>,
}

pub(super) fn find_keyword<'d>(member: &Member<'d>, draft: Draft) -> Option<Keyword<'d>> {
    let position = KEYWORDS.binary_search_by_key(&&*member.name, |it| it.0).ok()?;
    let &(name, group, first, last) = KEYWORDS.get(position)?;

    (first..=last).contains(&draft).then_some(Keyword { name, group, value: member.value })
}
