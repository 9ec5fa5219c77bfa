//! The keywords for arrays and objects.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::ops::Range;

use super::marks::Marks;
use super::mismatch::Rule;
use super::scalars::check_count;
use super::{Outcome, Validator};
use crate::TooComplex;
use crate::json::document::{Member, Value};
use crate::json::graph::{ArrayRules, Draft, NodeId, ObjectRules};
use crate::json::path::Step;
use crate::json::{render, text_steps};

impl<'g> Validator<'g, '_> {
    pub(super) fn check_array(
        &mut self,
        rules: &ArrayRules,
        draft: Draft,
        array: Value<'_>,
        marks: &mut Marks,
    ) -> Outcome<'g> {
        let mut count = 0;

        for (position, item) in array.items().enumerate() {
            self.budget.spend(1)?;
            count += 1;

            let schema = match &rules.tuple {
                Some(tuple) => tuple.get(position).copied().or(rules.additional),
                None => rules.items,
            };
            if let Some(schema) = schema {
                self.check_part(schema, item, Step::Item(position))?;
                marks.set(position);
            }
        }

        check_count(count, rules.count, ["minItems", "maxItems"])?;
        if rules.is_unique {
            self.check_unique(array, count)?;
        }

        self.check_contains(rules, draft, array, marks)
    }

    fn check_contains(
        &mut self,
        rules: &ArrayRules,
        draft: Draft,
        array: Value<'_>,
        marks: &mut Marks,
    ) -> Outcome<'g> {
        let Some(schema) = rules.contains else { return Ok(()) };
        let mut count = 0;

        for (position, item) in array.items().enumerate() {
            if self.matches(schema, item, &mut Marks::untracked())? {
                count += 1;

                if draft == Draft::V2020 {
                    marks.set(position);
                }
            }
        }

        if count == 0 && rules.contains_count.min != Some(0) {
            return Err(Rule::Contains.into());
        }
        check_count(count, rules.contains_count, ["minContains", "maxContains"])
    }

    fn check_unique(&mut self, array: Value<'_>, count: usize) -> Outcome<'g> {
        let mut keys = String::new();
        let mut ranges = Vec::with_capacity(count);
        let offset = |keys: &str| u32::try_from(keys.len()).map_err(|_| TooComplex);

        for item in array.items() {
            let start = offset(&keys)?;
            render::write_key(item, &mut keys, self.budget)?;
            ranges.push(start..offset(&keys)?);
        }

        self.budget.spend(sorting_steps(count))?;
        let key = |range: &Range<u32>| keys.get(range.start as usize..range.end as usize);
        ranges.sort_unstable_by_key(key);

        let is_unique = ranges.is_sorted_by(|left, right| key(left) < key(right));
        if is_unique { Ok(()) } else { Err(Rule::UniqueItems.into()) }
    }

    pub(super) fn check_object(
        &mut self,
        rules: &'g ObjectRules,
        object: Value<'_>,
        marks: &mut Marks,
    ) -> Outcome<'g> {
        let mut count = 0;
        let mut required_count = 0;

        // Scalars come first: one of them usually rules out the wrong branches of a recursive union, which would
        // otherwise each descend into the same children.
        for (position, member) in object.members().enumerate() {
            self.budget.spend(text_steps(member.key.text()))?;
            count += 1;
            required_count += usize::from(rules.required.contains(&*member.name));

            if !member.value.is_container() && self.check_member(rules, &member)? {
                marks.set(position);
            }
        }

        check_count(count, rules.count, ["minProperties", "maxProperties"])?;

        // The payload has no duplicate names, so counting is enough in the usual case.
        let has_dependencies = rules.dependent_required.len() + rules.dependent_schemas.len() > 0;
        if required_count < rules.required.len() || has_dependencies {
            self.budget.spend(sorting_steps(count))?;
            self.check_presence(rules, object, marks)?;
        }

        for (position, member) in object.members().enumerate() {
            if member.value.is_container() && self.check_member(rules, &member)? {
                marks.set(position);
            }
        }
        Ok(())
    }

    /// Returns whether any schema applies to the property.
    fn check_member(&mut self, rules: &'g ObjectRules, member: &Member<'_>) -> Outcome<'g, bool> {
        if let Some(schema) = rules.names
            && !self.matches(schema, member.key, &mut Marks::untracked())?
        {
            return Err(Rule::PropertyNames.into());
        }

        let declared = rules.properties.get_key_value(&*member.name);
        let step = declared.map_or(Step::OtherProperty, |(name, _)| Step::Property(name));
        let mut is_evaluated = declared.is_some();

        if let Some((_, &schema)) = declared {
            self.check_part(schema, member.value, step)?;
        }

        for property in &rules.patterns {
            if self.matches_pattern(property.pattern, &member.name)? {
                self.check_part(property.schema, member.value, step)?;
                is_evaluated = true;
            }
        }

        match rules.additional {
            Some(schema) if !is_evaluated => {
                self.check_undeclared(schema, member.value, "additionalProperties")?;
                Ok(true)
            }
            _ => Ok(is_evaluated),
        }
    }

    fn check_presence(
        &mut self,
        rules: &'g ObjectRules,
        object: Value<'_>,
        marks: &mut Marks,
    ) -> Outcome<'g> {
        let mut names: Vec<_> = object.members().map(|it| it.name).collect();
        names.sort_unstable();

        if let Some(missing) = self.find_missing(&rules.required, &names)? {
            return Err(Rule::Required(missing).into());
        }

        for (trigger, required) in &rules.dependent_required {
            if self.has_name(&names, trigger)?
                && let Some(missing) = self.find_missing(required, &names)?
            {
                return Err(Rule::Dependency { trigger, missing }.into());
            }
        }

        let mut triggered = Vec::new();
        for (trigger, &schema) in &rules.dependent_schemas {
            if self.has_name(&names, trigger)? {
                triggered.push(schema);
            }
        }

        // Nested dependencies must not each hold a list of the names.
        drop(names);
        triggered.into_iter().try_for_each(|schema| self.check(schema, object, marks))
    }

    fn find_missing(
        &mut self,
        required: &'g BTreeSet<String>,
        sorted_names: &[Cow<'_, str>],
    ) -> Outcome<'g, Option<&'g str>> {
        for name in required {
            if !self.has_name(sorted_names, name)? {
                return Ok(Some(name));
            }
        }
        Ok(None)
    }

    fn has_name(&mut self, sorted_names: &[Cow<'_, str>], name: &str) -> Outcome<'g, bool> {
        self.budget.spend(text_steps(name))?;
        Ok(sorted_names.binary_search_by_key(&name, |it| it).is_ok())
    }

    /// Applies `schema` to the items or properties that are not in `marks`.
    pub(super) fn check_unevaluated(
        &mut self,
        schema: NodeId,
        value: Value<'_>,
        marks: &Marks,
    ) -> Outcome<'g> {
        for (position, item) in value.items().enumerate() {
            if !marks.contains(position) {
                self.check_part(schema, item, Step::Item(position))?;
            }
        }

        for (position, member) in value.members().enumerate() {
            if !marks.contains(position) {
                self.check_undeclared(schema, member.value, "unevaluatedProperties")?;
            }
        }
        Ok(())
    }

    fn check_undeclared(
        &mut self,
        schema: NodeId,
        value: Value<'_>,
        keyword: &'static str,
    ) -> Outcome<'g> {
        if self.graph.node(schema).literal == Some(false) {
            return Err(Rule::Undeclared { keyword }.into());
        }
        self.check_part(schema, value, Step::OtherProperty)
    }

    fn check_part(&mut self, schema: NodeId, part: Value<'_>, step: Step<'g>) -> Outcome<'g> {
        self.check(schema, part, &mut Marks::untracked()).map_err(|it| it.inside(step))
    }
}

/// A comparison costs less than a step.
fn sorting_steps(count: usize) -> usize {
    count * (count + 1).ilog2() as usize / 4
}
