//! The regular expressions of a schema, with limits on their memory and on the work of a match.
//!
//! A pattern is compiled on first use, within an equal share of the schema's limit. Room for it counts as the
//! schema's memory from the start. Compiling is not charged to a payload's budget, because its verdict must not depend
//! on whether it is the first.

mod size;

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock};

use regex::{Regex, RegexBuilder};

use super::ecma::{self, Clause, TranslateError};
use super::text_steps;
use crate::memory::HeapSize;
use crate::{Budget, TooComplex};

/// The total of the size limits of one schema's patterns.
const SCHEMA_BYTES_MAX: usize = 32 << 20;
const PATTERN_BYTES_MAX: usize = 4 << 20;
/// With a smaller share, a pattern's fixed overhead would exceed it. This allows 2,048 patterns.
const PATTERN_BYTES_MIN: usize = 16 << 10;
/// A size limit applies to each of the forward automaton, the reverse automaton and a thread's cache.
const COPIES_PER_LIMIT: usize = 3;
const CACHE_BYTES_MAX: usize = 128 << 10;
/// The `regex` crate checks its size limit only after it has built a syntax tree, with these estimated sizes.
const TREE_BYTES_PER_BYTE: usize = 32;
const TREE_BYTES_PER_UNICODE_PROPERTY: usize = 16 << 10;
/// At worst, a match advances every active state for every byte.
const STATE_ADVANCES_PER_STEP: usize = 16;

const TOO_LARGE: &str = "it exceeds its share of the memory for the schema's patterns";

#[derive(Clone, Copy, Debug)]
pub(super) struct PatternId(usize);

#[derive(Debug, Default)]
pub(super) struct Patterns {
    ids: BTreeMap<Arc<str>, PatternId>,
    patterns: Vec<Pattern>,
}

#[derive(Debug)]
struct Pattern {
    source: Arc<str>,
    /// The total of its clauses' size limits, if its share is large enough.
    needed_bytes: usize,
    compiled: OnceLock<Result<Vec<Matcher>, &'static str>>,
}

/// A compiled [`Clause`].
#[derive(Debug)]
struct Matcher {
    regex: Regex,
    must_match: bool,
    active_states: usize,
    length: Option<RangeInclusive<usize>>,
}

pub(super) enum MatchError {
    TooComplex,
    /// The pattern cannot be evaluated, for this reason.
    Unsupported(&'static str),
}

impl From<TooComplex> for MatchError {
    fn from(_: TooComplex) -> Self {
        Self::TooComplex
    }
}

impl Patterns {
    /// Checks only the syntax. An unsupported pattern fails when it is matched.
    pub(super) fn add(&mut self, source: &str) -> Result<PatternId, &'static str> {
        if let Some(&id) = self.ids.get(source) {
            return Ok(id);
        }

        let needed_bytes = match ecma::translate(source) {
            Ok(clauses) => clauses.iter().map(needed_bytes).fold(0, usize::saturating_add),
            Err(TranslateError::Unsupported(_)) => 0,
            Err(TranslateError::Invalid(problem)) => return Err(problem),
        };

        let id = PatternId(self.patterns.len());
        let source = Arc::<str>::from(source);
        self.ids.insert(Arc::clone(&source), id);
        self.patterns.push(Pattern { source, needed_bytes, compiled: OnceLock::new() });
        Ok(id)
    }

    pub(super) fn source(&self, id: PatternId) -> &str {
        self.patterns.get(id.0).map_or("", |it| &it.source)
    }

    /// Whether the pattern matches any part of `text`.
    pub(super) fn is_match(
        &self,
        id: PatternId,
        text: &str,
        budget: &mut Budget,
    ) -> Result<bool, MatchError> {
        budget.spend(text_steps(text))?;

        let pattern = self.patterns.get(id.0).ok_or(MatchError::Unsupported("it is unknown"))?;
        let compiled =
            pattern.compiled.get_or_init(|| compile(&pattern.source, self.share_bytes()));

        for matcher in compiled.as_ref().map_err(|reason| MatchError::Unsupported(reason))? {
            let advances = matcher.active_states.saturating_mul(text.len() + 1);
            budget.spend(1 + advances / STATE_ADVANCES_PER_STEP)?;

            let has_length =
                matcher.length.as_ref().is_none_or(|it| it.contains(&text.chars().count()));
            if !has_length || matcher.regex.is_match(text) != matcher.must_match {
                return Ok(false);
            }
        }

        Ok(true)
    }

    /// The total size limit of the patterns that have been compiled, which stands for the work of that.
    pub(super) fn compiled_bytes(&self) -> usize {
        let compiled = self.patterns.iter().filter(|it| it.compiled.get().is_some());
        compiled.map(|it| self.limit_bytes(it)).sum()
    }

    fn limit_bytes(&self, pattern: &Pattern) -> usize {
        pattern.needed_bytes.min(self.share_bytes())
    }

    fn share_bytes(&self) -> usize {
        PATTERN_BYTES_MAX.min(SCHEMA_BYTES_MAX / self.patterns.len().max(1))
    }
}

impl HeapSize for Patterns {
    fn heap_bytes(&self) -> usize {
        // Twice its size covers the spare capacity of the list, and once more its entry in the index.
        let bytes = |it: &Pattern| {
            3 * size_of::<Pattern>() + it.source.len() + COPIES_PER_LIMIT * self.limit_bytes(it)
        };
        self.patterns.iter().map(bytes).sum()
    }
}

fn needed_bytes(clause: &Clause) -> usize {
    size::automaton_bytes(&clause.regex).saturating_add(PATTERN_BYTES_MIN)
}

fn compile(source: &str, share_bytes: usize) -> Result<Vec<Matcher>, &'static str> {
    let clauses = ecma::translate(source).map_err(|error| match error {
        TranslateError::Invalid(reason) | TranslateError::Unsupported(reason) => reason,
    })?;

    let bytes_max = share_bytes / clauses.len().max(1);
    clauses.iter().map(|it| compile_clause(it, bytes_max)).collect()
}

fn compile_clause(clause: &Clause, bytes_max: usize) -> Result<Matcher, &'static str> {
    let properties = clause.regex.matches(r"\p").count() + clause.regex.matches(r"\P").count();
    let tree_bytes =
        clause.regex.len() * TREE_BYTES_PER_BYTE + properties * TREE_BYTES_PER_UNICODE_PROPERTY;
    if tree_bytes.max(PATTERN_BYTES_MIN) > bytes_max {
        return Err(TOO_LARGE);
    }

    // For an unanchored pattern, the `regex` crate also builds tables of literals, which its size limit does not cover.
    let mut builder = RegexBuilder::new(&format!("^(?s:.)*(?:{})", clause.regex));
    let bytes_max = bytes_max.min(needed_bytes(clause));
    builder.size_limit(bytes_max).dfa_size_limit(bytes_max.min(CACHE_BYTES_MAX));

    match builder.build() {
        Ok(regex) => Ok(Matcher {
            regex,
            must_match: clause.must_match,
            active_states: clause.active_states,
            length: clause.length.clone(),
        }),
        Err(regex::Error::CompiledTooBig(_)) => Err(TOO_LARGE),
        Err(_) => Err("it has an unknown Unicode property or too large a count"),
    }
}
