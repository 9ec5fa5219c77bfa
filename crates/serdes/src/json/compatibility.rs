//! Decides by Confluent's rules whether a reader's schema accepts a writer's data.
//!
//! The rules for a pair of subschemas depend on other pairs, possibly in cycles. The [`Solver`] first finds the verdict
//! of every pair that matters. A second pass over the same rules then writes the messages.

mod arrays;
mod check;
mod content_model;
mod matching;
mod objects;
mod rules;
mod scalars;
mod solver;
mod unions;
mod view;

use std::collections::{BTreeSet, VecDeque};

use self::check::{Check, Report};
use self::solver::Solver;
use self::view::{Graphs, Pair, Side, View};
use super::graph::{Graph, NodeId};
use crate::{Budget, Comparison, Policy, TooComplex};

/// A longer path loses its beginning.
const PATH_BYTES_MAX: usize = 400;
/// Every queued pair has a copy of its path, so the budget also bounds their memory.
const PATH_BYTES_PER_STEP: usize = 16;

type Outcome<T = ()> = Result<T, TooComplex>;

pub(super) fn compare(
    reader: &Graph,
    writer: &Graph,
    policy: Policy,
    budget: &mut Budget,
) -> Outcome<Comparison> {
    let mut solver = Solver::new(Graphs { reader, writer }, policy, budget);
    let root = solver.resolve(Pair {
        writer: View::whole(Side::Writer, NodeId::ROOT),
        reader: View::whole(Side::Reader, NodeId::ROOT),
    })?;

    let is_compatible = solver.solve(root)?;
    let mut comparison = explain(&mut solver, root)?;

    // In a cycle of unions, each pair may leave the message to the next.
    if !is_compatible && comparison.is_compatible() {
        comparison
            .add_problem(|| "at $: the reader does not accept all the writer's values".into());
    }

    if reader.dynamic_anchors.len() > 1 {
        comparison.add_warning(|| {
            "at $: the reader's dynamic references were compared as if they were static".into()
        });
    }
    Ok(comparison)
}

/// Visits each pair that contributes to the root's verdict once, at its shortest path.
fn explain(solver: &mut Solver<'_>, root: Pair) -> Outcome<Comparison> {
    let mut comparison = Comparison::default();
    let mut visited = BTreeSet::from([root]);
    let mut pending = VecDeque::from([(root, "$".to_owned())]);

    while let Some((pair, path)) = pending.pop_front() {
        let mut report = Report { comparison: &mut comparison, path: &path, parts: Vec::new() };
        Check::reporting(solver, pair, &mut report).run()?;

        for part in report.parts {
            if visited.insert(part.pair) {
                // Where the roles are swapped, messages name only the place of the `not` or `if`.
                let step = if pair.is_negated() { "" } else { &part.step };
                let path = extend_path(&path, step);

                solver.budget.spend(path.len() / PATH_BYTES_PER_STEP)?;
                pending.push_back((part.pair, path));
            }
        }
    }

    Ok(comparison)
}

fn extend_path(path: &str, step: &str) -> String {
    let start = path.ceil_char_boundary(path.len().saturating_sub(PATH_BYTES_MAX));
    let ellipsis = if start > 0 { "..." } else { "" };

    [ellipsis, path.get(start..).unwrap_or_default(), step].concat()
}
