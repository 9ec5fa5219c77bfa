//! The rules for `allOf`, `anyOf` and `oneOf`, including the implicit ones.

use std::cmp::Ordering;
use std::collections::BTreeSet;

use super::Outcome;
use super::check::Check;
use super::matching::{Matching, match_all};
use super::view::{Combinator, Pair, Part, View};
use crate::json::graph::Type;
use crate::json::render;

/// The search for a warning must not use up the budget.
const OVERLAP_PROBES_MAX: usize = 500;

/// The branches of both sides.
struct Branches {
    writer: Vec<View>,
    reader: Vec<View>,
}

impl Branches {
    fn are_comparable(&self, writer: Combinator, reader: Combinator) -> bool {
        let is_single_writer = self.writer.len() == 1;
        let is_single_reader = self.reader.len() == 1;

        writer == reader
            || reader == Combinator::Any
            || is_single_writer && (is_single_reader || reader == Combinator::One)
            || is_single_reader && writer == Combinator::All
    }

    /// An intersection must not gain branches, and a union must not lose any.
    fn has_wrong_count(&self, writer: Combinator, reader: Combinator) -> bool {
        match self.reader.len().cmp(&self.writer.len()) {
            Ordering::Less => writer != Combinator::All,
            Ordering::Equal => false,
            Ordering::Greater => reader == Combinator::All,
        }
    }

    /// Of two lists of one length, the writer's counts as the shorter.
    fn is_writer_shorter(&self) -> bool {
        self.writer.len() <= self.reader.len()
    }

    /// Pairs a branch of the shorter list with one of the longer list.
    fn pair(&self, shorter: usize, longer: usize) -> Option<Pair> {
        let (writer, reader) =
            if self.is_writer_shorter() { (shorter, longer) } else { (longer, shorter) };
        Some(Pair { writer: *self.writer.get(writer)?, reader: *self.reader.get(reader)? })
    }

    fn count(&self) -> usize {
        self.writer.len() + self.reader.len()
    }
}

impl Check<'_, '_, '_> {
    /// One branch of a reader's union must accept the writer.
    pub(super) fn compare_combined_reader(&mut self, combinator: Combinator) -> Outcome {
        let Pair { writer, reader } = self.pair;
        let branches = self.graphs.branches(reader, self.solver.budget)?;

        if combinator == Combinator::All && branches.len() > 1 {
            self.report_different_kinds();
            return Ok(());
        }

        let candidates: Vec<_> = branches.iter().map(|&reader| Pair { writer, reader }).collect();
        match self.require_any(&candidates)? {
            Some(chosen) => {
                self.warn_about_overlap(&[writer], branches.get(chosen + 1..).unwrap_or_default())
            }
            None => Ok(()),
        }
    }

    /// The reader must accept one branch of a writer's intersection.
    pub(super) fn compare_combined_writer(&mut self, combinator: Combinator) -> Outcome {
        let Pair { writer, reader } = self.pair;
        let branches = self.graphs.branches(writer, self.solver.budget)?;

        if combinator != Combinator::All && branches.len() > 1 {
            self.report_different_kinds();
            return Ok(());
        }

        let candidates: Vec<_> = branches.iter().map(|&writer| Pair { writer, reader }).collect();
        self.require_any(&candidates).map(drop)
    }

    /// Returns the position of the first compatible candidate.
    fn require_any(&mut self, candidates: &[Pair]) -> Outcome<Option<usize>> {
        for (position, &pair) in candidates.iter().enumerate() {
            if self.holds(pair)? {
                self.require(pair, None)?;
                return Ok(Some(position));
            }
        }

        if self.is_connect_bytes() || !self.explain_with_closest(candidates)? {
            self.report_different_kinds();
        }
        Ok(None)
    }

    pub(super) fn compare_combinations(
        &mut self,
        writer: Combinator,
        reader: Combinator,
    ) -> Outcome {
        let mut branches = Branches {
            writer: self.graphs.branches(self.pair.writer, self.solver.budget)?,
            reader: self.graphs.branches(self.pair.reader, self.solver.budget)?,
        };

        if !branches.are_comparable(writer, reader) {
            self.problem(&self.describe_kinds());
            return Ok(());
        }

        // Equal branches count once. Finding them is expensive, and rarely changes the verdict.
        let mut matching = self.match_branches(&branches)?;
        if matching.unmatched.is_some() || branches.has_wrong_count(writer, reader) {
            let count = branches.count();
            branches.writer = self.distinct(&branches.writer)?;
            branches.reader = self.distinct(&branches.reader)?;

            if branches.count() < count {
                matching = self.match_branches(&branches)?;
            }
        }

        if branches.has_wrong_count(writer, reader) {
            self.report_wrong_count(&branches);
        }
        self.require_matching(&branches, &matching)
    }

    fn match_branches(&mut self, branches: &Branches) -> Outcome<Matching> {
        let shorter = branches.writer.len().min(branches.reader.len());

        match_all(shorter, branches.count() - shorter, &mut |left, right| {
            branches.pair(left, right).map_or(Ok(false), |pair| self.holds(pair))
        })
    }

    fn require_matching(&mut self, branches: &Branches, matching: &Matching) -> Outcome {
        let mut free = Vec::new();

        for (longer, partner) in matching.partners.iter().enumerate() {
            match partner.and_then(|shorter| branches.pair(shorter, longer)) {
                Some(pair) => self.require(pair, None)?,
                None => free.push(longer),
            }
        }

        if let Some(unmatched) = matching.unmatched {
            let candidates: Vec<_> =
                free.iter().filter_map(|&it| branches.pair(unmatched, it)).collect();

            if !self.explain_with_closest(&candidates)? {
                self.report_unmatched(branches, unmatched)?;
            }
        } else if branches.is_writer_shorter() {
            let added: Vec<_> =
                free.iter().filter_map(|&it| branches.reader.get(it).copied()).collect();
            self.warn_about_overlap(&branches.writer, &added)?;
        }
        Ok(())
    }

    /// A `oneOf` rejects the values of a writer's branch if one of its spare branches accepts them too.
    fn warn_about_overlap(&mut self, written: &[View], spare: &[View]) -> Outcome {
        if !self.is_reporting() || self.pair.reader.part != Part::Branches(Combinator::One) {
            return Ok(());
        }

        let pairs = spare
            .iter()
            .flat_map(|&reader| written.iter().map(move |&writer| Pair { writer, reader }));
        for pair in pairs.take(OVERLAP_PROBES_MAX) {
            if self.holds(pair)? {
                self.warning(&|| {
                    "several branches of the reader's oneOf can match the writer's values, which \
                     it then rejects; use anyOf"
                        .into()
                });
                break;
            }
        }
        Ok(())
    }

    /// `position` is in the shorter list.
    fn report_unmatched(&mut self, branches: &Branches, position: usize) -> Outcome {
        let (role, whole, list) = if branches.is_writer_shorter() {
            ("writer", self.pair.writer, &branches.writer)
        } else {
            ("reader", self.pair.reader, &branches.reader)
        };

        let graphs = self.graphs;
        let branch =
            graphs.resolve(list.get(position).copied().unwrap_or(whole), self.solver.budget)?;

        self.problem(&|| {
            let whole = graphs.describe(whole);
            let branch = graphs.describe(branch);
            format!(
                "the {role} has {whole}, whose branch {position} ({branch}) has no compatible \
                 counterpart of its own"
            )
        });
        Ok(())
    }

    fn report_wrong_count(&mut self, branches: &Branches) {
        let Self { graphs, pair, .. } = *self;
        let describe = |view: View, count: usize| match view.part {
            Part::Branches(combinator) => format!("{} of {count}", combinator.keyword()),
            _ => graphs.describe(view),
        };

        self.problem(&|| {
            let reader = describe(pair.reader, branches.reader.len());
            let writer = describe(pair.writer, branches.writer.len());
            format!("the reader has {reader}, which is narrower than the writer's {writer}")
        });
    }

    /// Reports the problems of the one incompatible candidate that is most alike, if there is one, because they say
    /// more than that no branch fits.
    fn explain_with_closest(&mut self, candidates: &[Pair]) -> Outcome<bool> {
        if !self.is_reporting() {
            return Ok(false);
        }

        let mut alike = Vec::new();
        for &candidate in candidates {
            let pair = self.solver.resolve(candidate)?;
            if kind(pair.writer.part) == kind(pair.reader.part) && !self.holds(pair)? {
                alike.push(pair);
            }
        }

        let [pair] = alike.as_slice() else { return Ok(false) };
        self.require(*pair, None)?;
        Ok(true)
    }

    fn distinct(&mut self, branches: &[View]) -> Outcome<Vec<View>> {
        let mut keys = BTreeSet::new();
        let mut distinct = Vec::new();

        for &branch in branches {
            // The parts of one subschema always differ.
            if let (Part::Whole, Some(source)) =
                (branch.part, self.graphs.graph(branch).source(branch.node))
            {
                let mut key = String::new();
                render::write_key(source, &mut key, self.solver.budget)?;

                if !keys.insert(key) {
                    continue;
                }
            }
            distinct.push(branch);
        }

        Ok(distinct)
    }
}

fn kind(part: Part) -> Part {
    if part == Part::Typed(Type::Integer) { Part::Typed(Type::Number) } else { part }
}
