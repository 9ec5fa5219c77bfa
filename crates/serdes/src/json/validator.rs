//! Checks a JSON payload against a schema, paying for every step.

mod containers;
mod marks;
mod mismatch;
mod scalars;

use self::marks::Marks;
use self::mismatch::{Failure, Rule, Union};
use super::document::{Document, Kind, Value};
use super::graph::{Applicators, DynamicReference, Graph, Node, NodeId, ResourceId};
use super::parser::{self, ParseError};
use super::text_steps;
use crate::limits::DEPTH_MAX;
use crate::{Budget, PayloadError, TooComplex};

/// The most subschemas that are being evaluated at once. It bounds the stack, also in cycles of references.
const NESTING_MAX: usize = 10 * DEPTH_MAX;

type Outcome<'g, T = ()> = Result<T, Failure<'g>>;

pub(super) fn validate(
    graph: &Graph,
    payload: &[u8],
    budget: &mut Budget,
) -> Result<(), PayloadError> {
    let document = parse_payload(payload, budget)?;

    check_document(graph, NodeId::ROOT, &document, budget).map_err(Failure::into_error)
}

/// Whether the subschema is known to reject the JSON text `example`.
pub(super) fn rejects(graph: &Graph, schema: NodeId, example: &str, budget: &mut Budget) -> bool {
    let Ok(document) = parser::parse(example.into()) else { return false };
    matches!(check_document(graph, schema, &document, budget), Err(Failure::Mismatch(_)))
}

fn check_document<'g>(
    graph: &'g Graph,
    schema: NodeId,
    document: &Document<'_>,
    budget: &mut Budget,
) -> Outcome<'g> {
    let mut validator = Validator { graph, budget, scope: Vec::new(), key: String::new() };
    validator.check(schema, document.root(), &mut Marks::untracked())
}

fn parse_payload<'p>(payload: &'p [u8], budget: &mut Budget) -> Result<Document<'p>, PayloadError> {
    let invalid = |problem, offset| {
        PayloadError::Invalid(format!("the payload is not valid JSON: {problem} at byte {offset}"))
    };

    let text = str::from_utf8(payload).map_err(|it| invalid("invalid UTF-8", it.valid_up_to()))?;
    budget.spend(text_steps(text))?;

    let document = parser::parse(text.into()).map_err(|error| match error {
        ParseError::TooDeep => PayloadError::TooComplex,
        ParseError::Syntax { offset, problem } => invalid(problem, offset),
    })?;
    budget.spend(document.tokens.len())?;

    // Consumers disagree on which of the two values counts, so one of them could evade the schema.
    match document.find_duplicate_name() {
        Some(offset) => Err(invalid("a property name occurs twice in the object", offset as usize)),
        None => Ok(document),
    }
}

struct Validator<'g, 'b> {
    graph: &'g Graph,
    budget: &'b mut Budget,
    /// The resource of each subschema that is being evaluated, outermost first.
    scope: Vec<ResourceId>,
    /// A buffer for looking up values in an `enum`.
    key: String,
}

impl<'g> Validator<'g, '_> {
    /// Adds the parts of `value` that the schema evaluates to `marks`, even if it fails.
    fn check(&mut self, schema: NodeId, value: Value<'_>, marks: &mut Marks) -> Outcome<'g> {
        self.budget.spend(1)?;
        if self.scope.len() == NESTING_MAX {
            return Err(TooComplex.into());
        }

        let node = self.graph.node(schema);
        self.scope.push(node.resource);

        let outcome = match unevaluated_schema(node, value) {
            Some(rest) => self.check_with_unevaluated(node, rest, value, marks),
            None => self.check_keywords(node, value, marks),
        };

        self.scope.pop();
        outcome
    }

    fn check_with_unevaluated(
        &mut self,
        node: &'g Node,
        rest: NodeId,
        value: Value<'_>,
        marks: &mut Marks,
    ) -> Outcome<'g> {
        let mut own_marks = marks.tracked()?;
        self.check_keywords(node, value, &mut own_marks)?;
        self.check_unevaluated(rest, value, &own_marks)?;

        marks.set_all();
        Ok(())
    }

    fn check_keywords(
        &mut self,
        node: &'g Node,
        value: Value<'_>,
        marks: &mut Marks,
    ) -> Outcome<'g> {
        if let Some(keyword) = node.unusable_keyword {
            return Err(Failure::unusable_keyword(keyword));
        }
        if node.literal == Some(false) {
            return Err(Rule::Forbidden.into());
        }

        self.check_scalar_keywords(node, value)?;

        if let (Some(rules), Kind::Array) = (&node.array, value.kind()) {
            self.check_array(rules, node.draft, value, marks)?;
        }
        if let (Some(rules), Kind::Object) = (&node.object, value.kind()) {
            self.check_object(rules, value, marks)?;
        }
        if let Some(target) = node.reference {
            self.check(target, value, marks)?;
        }

        match &node.applicators {
            Some(applicators) => self.check_applicators(applicators, value, marks),
            None => Ok(()),
        }
    }

    fn check_applicators(
        &mut self,
        rules: &Applicators,
        value: Value<'_>,
        marks: &mut Marks,
    ) -> Outcome<'g> {
        if let Some(reference) = &rules.dynamic_reference {
            let target = self.dynamic_target(reference)?;
            self.check(target, value, marks)?;
        }

        for &branch in rules.all_of.iter().flatten() {
            self.check(branch, value, marks)?;
        }
        if let Some(branches) = &rules.any_of {
            self.check_union(Union::any_of(), branches, value, marks)?;
        }
        if let Some(branches) = &rules.one_of {
            self.check_union(Union::one_of(), branches, value, marks)?;
        }

        if let Some(negated) = rules.not
            && self.matches(negated, value, &mut Marks::untracked())?
        {
            return Err(Rule::Not.into());
        }

        let Some(condition) = rules.condition else { return Ok(()) };
        let branch =
            if self.matches(condition, value, marks)? { rules.then } else { rules.otherwise };
        branch.map_or(Ok(()), |it| self.check(it, value, marks))
    }

    fn check_union(
        &mut self,
        mut union: Union<'g>,
        branches: &[NodeId],
        value: Value<'_>,
        marks: &mut Marks,
    ) -> Outcome<'g> {
        for &branch in branches {
            union.add(self.attempt(branch, value, marks))?;

            // Every matching branch contributes its marks.
            if union.is_satisfied_for_good() && !marks.is_tracked() {
                break;
            }
        }

        union.finish()
    }

    fn matches(
        &mut self,
        schema: NodeId,
        value: Value<'_>,
        marks: &mut Marks,
    ) -> Outcome<'g, bool> {
        match self.attempt(schema, value, marks) {
            Ok(()) => Ok(true),
            Err(Failure::Mismatch(_)) => Ok(false),
            Err(abort) => Err(abort),
        }
    }

    /// Like [`Self::check`], but a schema that fails leaves no marks.
    fn attempt(&mut self, schema: NodeId, value: Value<'_>, marks: &mut Marks) -> Outcome<'g> {
        if !marks.is_tracked() {
            return self.check(schema, value, marks);
        }

        let mut own_marks = marks.tracked()?;
        self.check(schema, value, &mut own_marks)?;
        marks.merge(&own_marks);
        Ok(())
    }

    fn dynamic_target(&mut self, reference: &DynamicReference) -> Outcome<'g, NodeId> {
        let Some(anchor) = &reference.anchor else { return Ok(reference.target) };

        for run in self.scope.chunk_by(|outer, inner| outer == inner) {
            self.budget.spend(text_steps(anchor) + run.len() / 16)?;

            let anchors = run.first().and_then(|it| self.graph.dynamic_anchors.get(it));
            if let Some(&target) = anchors.and_then(|it| it.get(anchor)) {
                return Ok(target);
            }
        }

        Ok(reference.target)
    }
}

fn unevaluated_schema(node: &Node, value: Value<'_>) -> Option<NodeId> {
    match value.kind() {
        Kind::Array => node.array.as_ref()?.unevaluated,
        Kind::Object => node.object.as_ref()?.unevaluated,
        _ => None,
    }
}
