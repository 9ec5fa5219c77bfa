//! The rules for `allOf`, `anyOf` and `oneOf`, including the implicit ones.

use std::collections::BTreeSet;

use super::Outcome;
use super::check::Check;
use super::matching::{Matching, match_all};
use super::view::{Combinator, Pair, Part, View};
use crate::json::graph::Type;
use crate::json::render;

/// The branches of both sides.
struct Branches {
    writer: Vec<View>,
    reader: Vec<View>,
}

impl Branches {
    /// Pairs a branch of the shorter list with one of the longer list.
    fn pair(&self, shorter: usize, longer: usize) -> Option<Pair> {
        let (writer, reader) = if self.writer.len() <= self.reader.len() {
            (shorter, longer)
        } else {
            (longer, shorter)
        };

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
        let mut branches = self.graphs.branches(reader, self.solver.budget)?;

        if combinator == Combinator::All && branches.len() > 1 {
            branches.clear();
        }
        self.require_any(
            &branches.into_iter().map(|reader| Pair { writer, reader }).collect::<Vec<_>>(),
        )
    }

    /// The reader must accept one branch of a writer's intersection.
    pub(super) fn compare_combined_writer(&mut self, combinator: Combinator) -> Outcome {
        let Pair { writer, reader } = self.pair;
        let mut branches = self.graphs.branches(writer, self.solver.budget)?;

        if combinator != Combinator::All && branches.len() > 1 {
            branches.clear();
        }
        self.require_any(
            &branches.into_iter().map(|writer| Pair { writer, reader }).collect::<Vec<_>>(),
        )
    }

    fn require_any(&mut self, candidates: &[Pair]) -> Outcome {
        for &pair in candidates {
            if self.holds(pair)? {
                return self.require(pair, None);
            }
        }

        if self.is_connect_bytes() || !self.explain_with_closest(candidates)? {
            self.report_different_kinds();
        }
        Ok(())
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

        let is_single_writer = branches.writer.len() == 1;
        let is_single_reader = branches.reader.len() == 1;
        let is_comparable = writer == reader
            || reader == Combinator::Any
            || is_single_writer && (is_single_reader || reader == Combinator::One)
            || is_single_reader && writer == Combinator::All;

        if !is_comparable {
            self.report_combination("which is another kind of combination");
            return Ok(());
        }

        // Equal branches count once. Finding them is expensive, and rarely changes the verdict.
        let mut matching = self.match_branches(&branches)?;
        if matching.unmatched.is_some() || has_wrong_count(&branches, writer, reader) {
            let count = branches.count();
            branches.writer = self.distinct(&branches.writer)?;
            branches.reader = self.distinct(&branches.reader)?;

            if branches.count() < count {
                matching = self.match_branches(&branches)?;
            }
        }

        if has_wrong_count(&branches, writer, reader) {
            let has_more = branches.reader.len() > branches.writer.len();
            self.report_combination(if has_more {
                "with fewer constraints"
            } else {
                "with more branches"
            });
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
        let mut candidates = Vec::new();

        for (longer, partner) in matching.partners.iter().enumerate() {
            match partner {
                Some(shorter) => {
                    if let Some(pair) = branches.pair(*shorter, longer) {
                        self.require(pair, None)?;
                    }
                }
                None => {
                    candidates.extend(matching.unmatched.and_then(|it| branches.pair(it, longer)))
                }
            }
        }

        if let Some(position) = matching.unmatched
            && !self.explain_with_closest(&candidates)?
        {
            let is_writers = branches.writer.len() <= branches.reader.len();
            self.report_unmatched(
                if is_writers { &branches.writer } else { &branches.reader },
                position,
                is_writers,
            )?;
        }
        Ok(())
    }

    fn report_unmatched(
        &mut self,
        branches: &[View],
        position: usize,
        is_writers: bool,
    ) -> Outcome {
        let graphs = self.graphs;
        let whole = if is_writers { self.pair.writer } else { self.pair.reader };
        let branch =
            graphs.resolve(branches.get(position).copied().unwrap_or(whole), self.solver.budget)?;
        let (own, other) = if is_writers { ("writer", "reader") } else { ("reader", "writer") };

        self.problem(&|| {
            format!(
                "the {own} has {}, whose branch {position} ({}) has no compatible branch of its own in the {other}",
                graphs.describe(whole),
                graphs.describe(branch)
            )
        });
        Ok(())
    }

    fn report_combination(&mut self, difference: &str) {
        let Self { graphs, pair, .. } = *self;

        self.problem(&|| {
            let reader = graphs.describe(pair.reader);
            let writer = graphs.describe(pair.writer);
            format!("the reader has {reader}, but the writer has {writer}, {difference}")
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

/// An intersection must not gain branches, and a union must not lose any.
fn has_wrong_count(branches: &Branches, writer: Combinator, reader: Combinator) -> bool {
    let gains = branches.reader.len() > branches.writer.len();
    let loses = branches.reader.len() < branches.writer.len();

    gains && reader == Combinator::All || loses && writer != Combinator::All
}

fn kind(part: Part) -> Part {
    if part == Part::Typed(Type::Integer) { Part::Typed(Type::Number) } else { part }
}
