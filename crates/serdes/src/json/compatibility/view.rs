//! The shape in which Confluent's rules see a subschema.
//!
//! A subschema consists of parts, such as an `enum` and the type `string` with its keywords. One with several parts is
//! their `allOf`, and a list of types is their `anyOf`. Only parts of the same kind are compared with each other.

use super::Outcome;
use crate::json::graph::{Applicators, Graph, Node, NodeId, Type};
use crate::{Budget, TooComplex};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Pair {
    pub(super) writer: View,
    pub(super) reader: View,
}

impl Pair {
    /// Whether the roles are swapped, as inside `not`.
    pub(super) fn is_negated(self) -> bool {
        self.writer.side == Side::Reader
    }

    pub(super) fn swapped(self) -> Self {
        Self { writer: self.reader, reader: self.writer }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct View {
    pub(super) node: NodeId,
    pub(super) part: Part,
    side: Side,
}

impl View {
    pub(super) fn whole(side: Side, node: NodeId) -> Self {
        Self { node, part: Part::Whole, side }
    }

    /// Another subschema of the same graph.
    pub(super) fn at(self, node: NodeId) -> Self {
        Self::whole(self.side, node)
    }
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Side {
    Writer,
    Reader,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Part {
    /// Once resolved, a subschema with several parts.
    Whole,
    Anything,
    Nothing,
    /// A type with its keywords, or the keywords alone if the subschema does not declare the type.
    Typed(Type),
    TypeList,
    Const,
    Enum,
    Branches(Combinator),
    Not,
    Conditional,
    /// It is resolved to its target. A dynamic reference is compared like a static one.
    Reference(NodeId),
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Combinator {
    All,
    Any,
    One,
}

impl Part {
    pub(super) fn combinator(self) -> Option<Combinator> {
        match self {
            Self::Whole => Some(Combinator::All),
            Self::TypeList => Some(Combinator::Any),
            Self::Branches(combinator) => Some(combinator),
            _ => None,
        }
    }
}

impl Combinator {
    pub(super) fn keyword(self) -> &'static str {
        match self {
            Self::All => "allOf",
            Self::Any => "anyOf",
            Self::One => "oneOf",
        }
    }

    fn branches(self, applicators: &Applicators) -> Option<&[NodeId]> {
        match self {
            Self::All => applicators.all_of.as_deref(),
            Self::Any => applicators.any_of.as_deref(),
            Self::One => applicators.one_of.as_deref(),
        }
    }
}

#[derive(Clone, Copy)]
pub(super) struct Graphs<'g> {
    pub(super) writer: &'g Graph,
    pub(super) reader: &'g Graph,
}

impl<'g> Graphs<'g> {
    pub(super) fn graph(self, view: View) -> &'g Graph {
        if view.side == Side::Writer { self.writer } else { self.reader }
    }

    pub(super) fn node(self, view: View) -> &'g Node {
        self.graph(view).node(view.node)
    }

    /// Follows references, and replaces a subschema that has one part with that part.
    pub(super) fn resolve(self, mut view: View, budget: &mut Budget) -> Outcome<View> {
        // Only dynamic references can form a cycle; the compiler rejects the others.
        for _ in 0..=self.graph(view).nodes.len() {
            view.part = match view.part {
                Part::Whole => only_part(self.node(view)),
                part => part,
            };

            let Part::Reference(target) = view.part else { return Ok(view) };
            budget.spend(1)?;
            view = view.at(target);
        }

        Err(TooComplex)
    }

    /// The branches of a resolved view that has a [combinator](Part::combinator).
    pub(super) fn branches(self, view: View, budget: &mut Budget) -> Outcome<Vec<View>> {
        let node = self.node(view);

        let branches: Vec<_> = match view.part {
            Part::Branches(combinator) => {
                let ids = node.applicators.as_deref().and_then(|it| combinator.branches(it));
                ids.into_iter().flatten().map(|&it| view.at(it)).collect()
            }
            Part::TypeList => declared_types(node)
                .iter()
                .map(|&it| View { part: Part::Typed(it), ..view })
                .collect(),
            _ => parts(node).into_iter().map(|part| View { part, ..view }).collect(),
        };

        budget.spend(branches.len())?;
        Ok(branches)
    }

    /// Whether a resolved view is all there is to its subschema.
    pub(super) fn is_whole(self, view: View) -> bool {
        only_part(self.node(view)) == view.part
    }

    /// Describes a resolved view for a message.
    pub(super) fn describe(self, view: View) -> String {
        let node = self.node(view);

        match view.part {
            Part::Whole => {
                let parts =
                    parts(node).into_iter().map(|part| self.describe(View { part, ..view }));
                parts.collect::<Vec<_>>().join(" with ")
            }
            Part::Typed(own) if declared_types(node).contains(&own) => {
                format!("type {}", own.name())
            }
            Part::Typed(own) => format!("{} keywords", own.name()),
            Part::TypeList => {
                format!("type {}", node.types.as_ref().map(|it| it.describe()).unwrap_or_default())
            }
            Part::Branches(combinator) => combinator.keyword().to_owned(),
            Part::Anything => "no constraints".to_owned(),
            Part::Nothing => "the schema false".to_owned(),
            Part::Const => "const".to_owned(),
            Part::Enum => "enum".to_owned(),
            Part::Not => "not".to_owned(),
            Part::Conditional => "if".to_owned(),
            Part::Reference(_) => "$ref".to_owned(),
        }
    }
}

pub(super) fn declared_types(node: &Node) -> &[Type] {
    node.types.as_ref().map_or(&[], |it| &it.allowed)
}

fn only_part(node: &Node) -> Part {
    if node.literal == Some(false) {
        return Part::Nothing;
    }

    match parts(node).as_slice() {
        [] => Part::Anything,
        [part] => *part,
        _ => Part::Whole,
    }
}

fn parts(node: &Node) -> Vec<Part> {
    let mut parts = Vec::new();
    let declared = declared_types(node);

    match &node.types {
        Some(types) if types.is_list => parts.push(Part::TypeList),
        _ => parts.extend(declared.iter().copied().map(Part::Typed)),
    }

    for (group, is_present) in [
        (Type::Number, node.number.is_some() && !declared.contains(&Type::Integer)),
        (Type::String, node.string.is_some()),
        (Type::Array, node.array.is_some()),
        (Type::Object, node.object.is_some()),
    ] {
        if is_present && !declared.contains(&group) {
            parts.push(Part::Typed(group));
        }
    }

    parts.extend(node.constant.is_some().then_some(Part::Const));
    parts.extend(node.enumeration.is_some().then_some(Part::Enum));
    parts.extend(node.reference.map(Part::Reference));

    if let Some(applicators) = &node.applicators {
        add_applicator_parts(applicators, &mut parts);
    }
    parts
}

fn add_applicator_parts(applicators: &Applicators, parts: &mut Vec<Part>) {
    for combinator in [Combinator::All, Combinator::Any, Combinator::One] {
        if combinator.branches(applicators).is_some() {
            parts.push(Part::Branches(combinator));
        }
    }

    let conditional = applicators.condition.or(applicators.then).or(applicators.otherwise);
    parts.extend(conditional.map(|_| Part::Conditional));
    parts.extend(applicators.not.map(|_| Part::Not));
    parts.extend(applicators.dynamic_reference.as_ref().map(|it| Part::Reference(it.target)));
}
