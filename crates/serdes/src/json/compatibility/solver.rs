//! Finds the verdicts of pairs of subschemas that depend on each other.
//!
//! A pair counts as compatible until its rules fail. Then the pairs that relied on it are checked again. A verdict
//! changes at most once, so this ends, with the greatest fixed point.

use std::collections::{BTreeMap, VecDeque};

use super::Outcome;
use super::check::Check;
use super::view::{Graphs, Pair};
use crate::{Budget, Policy};

/// Beyond this depth a new pair is queued, so that no chain of references overflows the stack.
const RECURSION_MAX: usize = 40;
/// A pair takes about 100 bytes, and is visited in two passes.
const STEPS_PER_PAIR: usize = 12;

pub(super) struct Solver<'g> {
    pub(super) graphs: Graphs<'g>,
    pub(super) policy: Policy,
    pub(super) budget: &'g mut Budget,
    verdicts: BTreeMap<Pair, Verdict>,
    pending: VecDeque<Pair>,
    depth: usize,
}

#[derive(Default)]
struct Verdict {
    has_failed: bool,
    is_pending: bool,
    /// The pairs that were told that this one is compatible.
    dependents: Vec<Pair>,
}

impl<'g> Solver<'g> {
    pub(super) fn new(graphs: Graphs<'g>, policy: Policy, budget: &'g mut Budget) -> Self {
        Self {
            graphs,
            policy,
            budget,
            verdicts: BTreeMap::new(),
            pending: VecDeque::new(),
            depth: 0,
        }
    }

    pub(super) fn resolve(&mut self, pair: Pair) -> Outcome<Pair> {
        Ok(Pair {
            writer: self.graphs.resolve(pair.writer, self.budget)?,
            reader: self.graphs.resolve(pair.reader, self.budget)?,
        })
    }

    /// The final verdict of a resolved pair. No check may be in progress.
    pub(super) fn solve(&mut self, pair: Pair) -> Outcome<bool> {
        self.discover(pair)?;

        while let Some(next) = self.pending.pop_front() {
            let verdict = self.verdict(next);
            verdict.is_pending = false;

            if !verdict.has_failed {
                self.evaluate(next)?;
            }
        }

        Ok(!self.verdict(pair).has_failed)
    }

    /// The verdict of a resolved pair so far. `dependent` is checked again if it changes.
    pub(super) fn assume(&mut self, pair: Pair, dependent: Pair) -> Outcome<bool> {
        self.discover(pair)?;

        let verdict = self.verdict(pair);
        if !verdict.has_failed && verdict.dependents.last() != Some(&dependent) {
            verdict.dependents.push(dependent);
        }
        Ok(!verdict.has_failed)
    }

    fn discover(&mut self, pair: Pair) -> Outcome {
        self.budget.spend(2)?;
        if self.verdicts.contains_key(&pair) {
            return Ok(());
        }

        self.budget.spend(STEPS_PER_PAIR)?;
        self.verdicts.insert(pair, Verdict::default());

        if self.depth == RECURSION_MAX {
            self.enqueue(pair);
            return Ok(());
        }
        self.evaluate(pair)
    }

    fn evaluate(&mut self, pair: Pair) -> Outcome {
        self.depth += 1;
        let is_compatible = Check::silent(self, pair).run()?;
        self.depth -= 1;

        if !is_compatible {
            let verdict = self.verdict(pair);
            verdict.has_failed = true;

            for dependent in std::mem::take(&mut verdict.dependents) {
                self.enqueue(dependent);
            }
        }
        Ok(())
    }

    fn enqueue(&mut self, pair: Pair) {
        if !std::mem::replace(&mut self.verdict(pair).is_pending, true) {
            self.pending.push_back(pair);
        }
    }

    fn verdict(&mut self, pair: Pair) -> &mut Verdict {
        self.verdicts.entry(pair).or_default()
    }
}
