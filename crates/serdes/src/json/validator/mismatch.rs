//! Why a value is not accepted. A mismatch is cheap to create, because most only rule out a branch.

use std::cmp::Ordering;
use std::fmt;

use super::Outcome;
use crate::json::graph::Types;
use crate::json::path::{Quoted, Step, clip};
use crate::{PayloadError, TooComplex};

pub(super) enum Failure<'g> {
    Mismatch(Mismatch<'g>),
    /// There is no verdict, so `not` and the unions must not treat it as one.
    Abort(PayloadError),
}

pub(super) struct Mismatch<'g> {
    rule: Rule<'g>,
    /// Innermost first.
    path: Vec<Step<'g>>,
}

/// It holds only parts of the schema, and none of the payload.
pub(super) enum Rule<'g> {
    Forbidden,
    Type(&'g Types),
    NotListed { keyword: &'static str },
    Number { keyword: &'static str, limit: &'g str },
    Count { keyword: &'static str, limit: u64 },
    Pattern(&'g str),
    UniqueItems,
    Contains,
    Required(&'g str),
    Dependency { trigger: &'g str, missing: &'g str },
    PropertyNames,
    Undeclared { keyword: &'static str },
    NoBranch { keyword: &'static str },
    SeveralBranches,
    Not,
}

impl<'g> Failure<'g> {
    pub(super) fn unusable_keyword(keyword: &str) -> Self {
        Self::Abort(PayloadError::Invalid(format!(
            "the payload cannot be validated, because a {keyword} in its schema is malformed or \
             unsupported; register a corrected schema"
        )))
    }

    pub(super) fn unsupported_pattern(source: &str, reason: &str) -> Self {
        Self::Abort(PayloadError::Invalid(format!(
            "the payload cannot be validated, because the pattern {} is unsupported: {reason}; \
             register a schema with a simpler pattern",
            Quoted(source)
        )))
    }

    /// Records that the failure is in a part of the current value.
    pub(super) fn inside(mut self, step: Step<'g>) -> Self {
        if let Self::Mismatch(mismatch) = &mut self {
            mismatch.path.push(step);
        }
        self
    }

    pub(super) fn into_error(self) -> PayloadError {
        match self {
            Self::Abort(error) => error,
            Self::Mismatch(Mismatch { rule, path }) => {
                let path: String = path.iter().rev().map(Step::to_string).collect();
                PayloadError::Invalid(format!("at ${path}: {rule}"))
            }
        }
    }
}

impl From<TooComplex> for Failure<'_> {
    fn from(_: TooComplex) -> Self {
        Self::Abort(PayloadError::TooComplex)
    }
}

impl<'g> From<Rule<'g>> for Failure<'g> {
    fn from(rule: Rule<'g>) -> Self {
        Self::Mismatch(Mismatch { rule, path: Vec::new() })
    }
}

/// The outcomes of the branches of an `anyOf` or `oneOf`.
pub(super) struct Union<'g> {
    is_exclusive: bool,
    has_match: bool,
    /// How far the value got in the branch that fits best.
    best_progress: usize,
    /// That branch's mismatch, unless another got as far.
    best: Option<Mismatch<'g>>,
}

impl<'g> Union<'g> {
    pub(super) fn any_of() -> Self {
        Self { is_exclusive: false, has_match: false, best_progress: 0, best: None }
    }

    pub(super) fn one_of() -> Self {
        Self { is_exclusive: true, ..Self::any_of() }
    }

    pub(super) fn add(&mut self, branch: Outcome<'g>) -> Outcome<'g> {
        match branch {
            Ok(()) if self.has_match && self.is_exclusive => {
                return Err(Rule::SeveralBranches.into());
            }
            Ok(()) => self.has_match = true,
            Err(Failure::Mismatch(mismatch)) => self.add_mismatch(mismatch),
            Err(abort) => return Err(abort),
        }
        Ok(())
    }

    fn add_mismatch(&mut self, mismatch: Mismatch<'g>) {
        let progress = match (&mismatch.rule, mismatch.path.len()) {
            (Rule::Type(_) | Rule::Forbidden, 0) => 0,
            // This is usually the property that selects the branch.
            (Rule::NotListed { .. }, 1) => 1,
            (_, depth) => 2 + depth,
        };

        match progress.cmp(&self.best_progress) {
            Ordering::Less => {}
            Ordering::Equal => self.best = None,
            Ordering::Greater => {
                self.best_progress = progress;
                self.best = Some(mismatch);
            }
        }
    }

    /// Whether no further branch can change the verdict.
    pub(super) fn is_satisfied_for_good(&self) -> bool {
        self.has_match && !self.is_exclusive
    }

    pub(super) fn finish(self) -> Outcome<'g> {
        if self.has_match {
            return Ok(());
        }

        let keyword = if self.is_exclusive { "oneOf" } else { "anyOf" };
        Err(self.best.map_or_else(|| Rule::NoBranch { keyword }.into(), Failure::Mismatch))
    }
}

impl fmt::Display for Rule<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Self::Forbidden => f.write_str("the schema allows no value here"),
            Self::Type(types) => write!(f, "the type must be {}", types.describe()),
            Self::NotListed { keyword } => write!(f, "the value is not allowed by {keyword}"),
            Self::Number { keyword, limit } => {
                write!(f, "the number violates {keyword} {}", clip(limit))
            }
            Self::Count { keyword, limit } => write!(f, "the value violates {keyword} {limit}"),
            Self::Pattern(source) => {
                write!(f, "the string does not match the pattern {}", Quoted(source))
            }
            Self::UniqueItems => f.write_str("two items are equal, which violates uniqueItems"),
            Self::Contains => f.write_str("no item matches the schema under contains"),
            Self::Required(name) => write!(f, "the required property {} is missing", Quoted(name)),
            Self::Dependency { trigger, missing } => {
                write!(f, "the property {} requires {}", Quoted(trigger), Quoted(missing))
            }
            Self::PropertyNames => f.write_str("a property's name violates propertyNames"),
            Self::Undeclared { keyword } => {
                write!(f, "a property is not declared, and {keyword} is false")
            }
            Self::NoBranch { keyword } => write!(f, "the value matches no branch of {keyword}"),
            Self::SeveralBranches => f.write_str("the value matches several branches of oneOf"),
            Self::Not => f.write_str("the value matches the schema under not"),
        }
    }
}
