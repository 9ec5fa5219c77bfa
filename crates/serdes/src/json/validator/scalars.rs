//! The keywords that do not apply subschemas: types, listed values, numbers and strings.

use std::cmp::Ordering;

use super::mismatch::{Failure, Rule};
use super::{Outcome, Validator};
use crate::TooComplex;
use crate::json::decimal::Decimal;
use crate::json::document::{Kind, Value};
use crate::json::graph::{CountLimits, Draft, Node, NumberRules, StringRules, Type, ValueSet};
use crate::json::pattern::{MatchError, PatternId};
use crate::json::{BYTES_PER_STEP, render, text_steps};

impl<'g> Validator<'g, '_> {
    pub(super) fn check_scalar_keywords(
        &mut self,
        node: &'g Node,
        value: Value<'_>,
    ) -> Outcome<'g> {
        if value.kind() == Kind::Number {
            self.budget.spend(value.text().len() / BYTES_PER_STEP)?;
        }

        if let Some(types) = &node.types
            && !types.allowed.iter().any(|&it| has_type(value, it, node.draft))
        {
            return Err(Rule::Type(types).into());
        }

        if let Some(values) = &node.constant {
            self.check_listed(values, "const", value)?;
        }
        if let Some(values) = &node.enumeration {
            self.check_listed(values, "enum", value)?;
        }

        if let Some(rules) = &node.number
            && let Some(number) = value.as_number()
        {
            self.check_number(rules, number)?;
        }

        match (&node.string, value.kind()) {
            (Some(rules), Kind::String) => self.check_string(rules, value),
            _ => Ok(()),
        }
    }

    fn check_listed(
        &mut self,
        values: &ValueSet,
        keyword: &'static str,
        value: Value<'_>,
    ) -> Outcome<'g> {
        if values.has_containers || !value.is_container() {
            self.key.clear();
            render::write_key(value, &mut self.key, self.budget)?;

            if values.keys.contains(&self.key) {
                return Ok(());
            }
        }

        Err(Rule::NotListed { keyword }.into())
    }

    fn check_number(&mut self, rules: &'g NumberRules, number: Decimal<'_>) -> Outcome<'g> {
        for bound in &rules.bounds {
            self.budget.spend(text_steps(&bound.limit))?;

            let is_within = match number.compare(Decimal::new(&bound.limit)) {
                Ordering::Less => bound.is_upper,
                Ordering::Equal => !bound.is_exclusive,
                Ordering::Greater => !bound.is_upper,
            };
            if !is_within {
                return Err(Rule::Number { keyword: bound.keyword, limit: &bound.limit }.into());
            }
        }

        if let Some(divisor) = &rules.multiple_of {
            self.budget.spend(text_steps(divisor))?;

            if !number.is_multiple_of(Decimal::new(divisor), self.budget)? {
                return Err(Rule::Number { keyword: "multipleOf", limit: divisor }.into());
            }
        }
        Ok(())
    }

    fn check_string(&mut self, rules: &StringRules, value: Value<'_>) -> Outcome<'g> {
        self.budget.spend(text_steps(value.text()))?;
        let text = value.as_str().unwrap_or_default();

        check_count(text.chars().count(), rules.length, ["minLength", "maxLength"])?;

        match rules.pattern {
            Some(pattern) if !self.matches_pattern(pattern, &text)? => {
                Err(Rule::Pattern(self.graph.patterns.source(pattern)).into())
            }
            _ => Ok(()),
        }
    }

    pub(super) fn matches_pattern(&mut self, pattern: PatternId, text: &str) -> Outcome<'g, bool> {
        let patterns = &self.graph.patterns;

        patterns.is_match(pattern, text, self.budget).map_err(|error| match error {
            MatchError::TooComplex => TooComplex.into(),
            MatchError::Unsupported(reason) => {
                Failure::unsupported_pattern(patterns.source(pattern), reason)
            }
        })
    }
}

/// `keywords` name the minimum and the maximum.
pub(super) fn check_count(
    count: usize,
    limits: CountLimits,
    keywords: [&'static str; 2],
) -> Outcome<'static> {
    let [min_keyword, max_keyword] = keywords;
    let count = count as u64;

    match (limits.min, limits.max) {
        (Some(limit), _) if count < limit => {
            Err(Rule::Count { keyword: min_keyword, limit }.into())
        }
        (_, Some(limit)) if count > limit => {
            Err(Rule::Count { keyword: max_keyword, limit }.into())
        }
        _ => Ok(()),
    }
}

fn has_type(value: Value<'_>, expected: Type, draft: Draft) -> bool {
    match (expected, value.kind()) {
        // In draft 4, `1.0` is not an integer.
        (Type::Integer, Kind::Number) => {
            !value.text().contains(['.', 'e', 'E'])
                || draft > Draft::V4 && value.as_number().is_some_and(Decimal::is_integer)
        }
        (Type::Null, Kind::Null)
        | (Type::Boolean, Kind::Boolean)
        | (Type::Number, Kind::Number)
        | (Type::String, Kind::String)
        | (Type::Array, Kind::Array)
        | (Type::Object, Kind::Object) => true,
        _ => false,
    }
}
