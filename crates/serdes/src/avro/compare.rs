//! Decides whether a reader's schema can read a writer's data, and explains the verdict.
//!
//! Pairs of types form a graph, which has cycles if the types are recursive. Every pair counts as compatible until a
//! mismatch reaches it. Nothing here recurses, and the verdict takes time linear in the size of the graph.

use std::collections::{HashMap, HashSet};

use super::message::{PathStep, place};
use super::model::{Kind, Type};
use super::resolution::{Nested, Pair, Resolution, Resolver};
use super::{AvroSchema, warnings};
use crate::{Budget, Comparison, TooComplex};

/// Bounds memory. Two versions of a schema have about as many pairs as types.
const PAIRS_MAX: usize = 400_000;
/// Bounds the time spent on messages that turn out to be duplicates.
const MESSAGE_ATTEMPTS_MAX: usize = 200;

pub(super) fn compare(
    reader: &AvroSchema,
    writer: &AvroSchema,
    budget: &mut Budget,
) -> Result<Comparison, TooComplex> {
    let root = Pair { reader: reader.root, writer: writer.root };
    let mut resolver = Resolver::new(&reader.types, &writer.types, budget);
    let graph = Graph::build(root, &mut resolver)?;

    let mut report = Report::default();
    let mut seen_records = HashSet::new();
    let mut stack = vec![Visit { nested: Nested { pair: root, step: None }, path_length: 0 }];
    while let Some(Visit { nested: Nested { pair, step }, path_length }) = stack.pop() {
        // A record is explained once. Only records can form cycles.
        let reader_type = reader.types.get(pair.reader);
        let writer_type = writer.types.get(pair.writer);
        if matches!(reader_type.kind, Kind::Record(_)) && !seen_records.insert(pair) {
            continue;
        }

        let resolution = resolver.resolve(pair)?;
        report.path.truncate(path_length);
        report.path.extend(step);
        report.add_problems(&resolution, reader_type, writer_type);
        if resolution.mismatches.is_empty() {
            report.add_warnings(&warnings::find(reader, writer, pair, &resolution));
        }

        let path_length = report.path.len();
        let followed = graph.followed_pairs(resolution).into_iter().rev();
        stack.extend(followed.map(|nested| Visit { nested, path_length }));
    }
    Ok(report.comparison)
}

struct Visit<'a> {
    nested: Nested<'a>,
    /// The length of the path to the enclosing pair.
    path_length: usize,
}

#[derive(Default)]
struct Graph {
    indexes: HashMap<Pair, usize>,
    nodes: Vec<Node>,
}

struct Node {
    pair: Pair,
    /// The nodes that have this one as a nested pair, once for each time.
    parents: Vec<usize>,
    /// How many more nested pairs must fail for this one to fail. Zero if it is incompatible.
    failures_left: usize,
}

impl Graph {
    fn build(root: Pair, resolver: &mut Resolver<'_>) -> Result<Self, TooComplex> {
        let mut graph = Self::default();
        let mut failed = Vec::new();
        graph.node_of(root)?;

        let mut index = 0;
        while let Some(node) = graph.nodes.get_mut(index) {
            let resolution = resolver.resolve(node.pair)?;
            if !resolution.mismatches.is_empty() {
                node.failures_left = 0;
                failed.push(index);
            } else if resolution.is_choice {
                node.failures_left = resolution.nested.len();
            }

            for nested in resolution.nested {
                graph.node_of(nested.pair)?.parents.push(index);
            }
            index += 1;
        }

        graph.propagate(failed);
        Ok(graph)
    }

    fn node_of(&mut self, pair: Pair) -> Result<&mut Node, TooComplex> {
        let index = *self.indexes.entry(pair).or_insert(self.nodes.len());
        if index == self.nodes.len() && index < PAIRS_MAX {
            self.nodes.push(Node { pair, parents: Vec::new(), failures_left: 1 });
        }
        self.nodes.get_mut(index).ok_or(TooComplex)
    }

    fn propagate(&mut self, mut failed: Vec<usize>) {
        while let Some(index) = failed.pop() {
            let parents = self.nodes.get_mut(index).map(|it| std::mem::take(&mut it.parents));

            for parent in parents.unwrap_or_default() {
                let Some(node) = self.nodes.get_mut(parent) else { continue };
                if node.failures_left == 1 {
                    failed.push(parent);
                }
                node.failures_left = node.failures_left.saturating_sub(1);
            }
        }
    }

    /// Of a choice, only the best compatible branch is followed, if there is one. So a mismatch is reached exactly if
    /// the root is incompatible.
    fn followed_pairs<'a>(&self, mut resolution: Resolution<'a>) -> Vec<Nested<'a>> {
        if resolution.is_choice
            && let Some(chosen) =
                resolution.nested.iter().position(|it| self.is_compatible(it.pair))
        {
            return vec![resolution.nested.swap_remove(chosen)];
        }
        resolution.nested
    }

    fn is_compatible(&self, pair: Pair) -> bool {
        let node = self.indexes.get(&pair).and_then(|index| self.nodes.get(*index));
        node.is_some_and(|it| it.failures_left > 0)
    }
}

#[derive(Default)]
struct Report<'a> {
    comparison: Comparison,
    path: Vec<PathStep<'a>>,
    problem_attempts: usize,
    warning_attempts: usize,
}

impl<'a> Report<'a> {
    fn add_problems(&mut self, resolution: &Resolution<'a>, reader: &Type, writer: &Type) {
        for mismatch in
            resolution.mismatches.iter().take(MESSAGE_ATTEMPTS_MAX - self.problem_attempts)
        {
            let path_length = self.path.len();
            self.path.extend(mismatch.field().map(PathStep::Field));

            let describe =
                || format!("{}: {}", place(&self.path), mismatch.describe(reader, writer));
            self.comparison.add_problem(describe);
            self.problem_attempts += 1;
            self.path.truncate(path_length);
        }
    }

    fn add_warnings(&mut self, warnings: &[warnings::Warning<'_>]) {
        for warning in warnings.iter().take(MESSAGE_ATTEMPTS_MAX - self.warning_attempts) {
            self.comparison
                .add_warning(|| format!("{}: {}", place(&self.path), warning.describe()));
            self.warning_attempts += 1;
        }
    }
}
