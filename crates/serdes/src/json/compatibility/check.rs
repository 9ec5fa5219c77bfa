//! One application of the rules to one pair, and what the rules can record.

use super::Outcome;
use super::solver::Solver;
use super::view::{Graphs, Pair, Part, View};
use crate::json::graph::{Node, NodeId};
use crate::json::path::Step;
use crate::json::text_steps;
use crate::{Comparison, Policy};

/// The messages of one pair, and the pairs whose messages belong to the result too.
pub(super) struct Report<'r> {
    pub(super) comparison: &'r mut Comparison,
    pub(super) path: &'r str,
    pub(super) parts: Vec<ReportedPart>,
}

pub(super) struct ReportedPart {
    pub(super) pair: Pair,
    /// What it adds to the path.
    pub(super) step: String,
}

pub(super) struct Check<'c, 'g, 'r> {
    pub(super) solver: &'c mut Solver<'g>,
    pub(super) graphs: Graphs<'g>,
    pub(super) pair: Pair,
    pub(super) writer: &'g Node,
    pub(super) reader: &'g Node,
    is_compatible: bool,
    report: Option<&'c mut Report<'r>>,
}

impl<'c, 'g, 'r> Check<'c, 'g, 'r> {
    /// A check that only finds the verdict.
    pub(super) fn silent(solver: &'c mut Solver<'g>, pair: Pair) -> Self {
        let graphs = solver.graphs;
        let writer = graphs.node(pair.writer);
        let reader = graphs.node(pair.reader);

        Self { solver, graphs, pair, writer, reader, is_compatible: true, report: None }
    }

    pub(super) fn reporting(
        solver: &'c mut Solver<'g>,
        pair: Pair,
        report: &'c mut Report<'r>,
    ) -> Self {
        Self { report: Some(report), ..Self::silent(solver, pair) }
    }

    /// Returns whether the pair is compatible.
    pub(super) fn run(mut self) -> Outcome<bool> {
        self.solver.budget.spend(1)?;
        self.compare()?;
        Ok(self.is_compatible)
    }

    pub(super) fn has_failed(&self) -> bool {
        !self.is_compatible
    }

    pub(super) fn is_lenient(&self) -> bool {
        self.solver.policy == Policy::Lenient
    }

    /// Rules that can only warn are skipped otherwise.
    pub(super) fn is_reporting(&self) -> bool {
        self.report.is_some()
    }

    /// Pairs a subschema of the writer with one of the reader.
    pub(super) fn pair_of(&self, writer: NodeId, reader: NodeId) -> Pair {
        Pair { writer: self.pair.writer.at(writer), reader: self.pair.reader.at(reader) }
    }

    pub(super) fn part_of(&mut self, view: View) -> Outcome<Part> {
        Ok(self.graphs.resolve(view, self.solver.budget)?.part)
    }

    pub(super) fn pay_for(&mut self, text: &str) -> Outcome {
        self.solver.budget.spend(text_steps(text))
    }

    /// The verdict of another pair, which does not by itself affect this one.
    pub(super) fn holds(&mut self, pair: Pair) -> Outcome<bool> {
        let pair = self.solver.resolve(pair)?;
        if self.is_reporting() {
            self.solver.solve(pair)
        } else {
            self.solver.assume(pair, self.pair)
        }
    }

    /// Makes the verdict and the messages of another pair part of this one's.
    pub(super) fn require(&mut self, pair: Pair, step: Option<Step<'_>>) -> Outcome {
        let pair = self.solver.resolve(pair)?;
        self.is_compatible &= self.holds(pair)?;

        if let Some(report) = &mut self.report {
            let step = step.map(|it| it.to_string()).unwrap_or_default();
            report.parts.push(ReportedPart { pair, step });
        }
        Ok(())
    }

    pub(super) fn problem(&mut self, message: &dyn Fn() -> String) {
        self.is_compatible = false;

        if let Some(Report { comparison, path, .. }) = self.report.as_deref_mut() {
            comparison.add_problem(|| format!("at {path}: {}", message()));
        }
    }

    /// Records a change that Confluent's rules accept, although it can break or mislead the reader.
    pub(super) fn warning(&mut self, message: &dyn Fn() -> String) {
        let Some(Report { comparison, path, .. }) = self.report.as_deref_mut() else { return };

        comparison.add_warning(|| {
            if self.pair.is_negated() {
                return format!(
                    "at {path}: the schema under not or if has a change that is not checked"
                );
            }
            format!("at {path}: {}", message())
        });
    }

    /// Warns unless the reader's optional subschema under `keyword` accepts what the writer's does.
    pub(super) fn warn_if_narrowed(
        &mut self,
        keyword: &str,
        writer: Option<NodeId>,
        reader: Option<NodeId>,
    ) -> Outcome {
        let Some(reader) = reader else { return Ok(()) };
        if !self.is_reporting() {
            return Ok(());
        }

        if let Some(writer) = writer
            && self.holds(self.pair_of(writer, reader))?
        {
            return self.require(self.pair_of(writer, reader), None);
        }

        self.warning(&|| {
            format!("the reader adds or narrows {keyword}, and may reject the writer's values")
        });
        Ok(())
    }
}
