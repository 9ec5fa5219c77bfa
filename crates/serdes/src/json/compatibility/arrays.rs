//! The rules for arrays.

use super::Outcome;
use super::check::Check;
use super::content_model::{Container, ContentModel, Undeclared};
use super::view::Part;
use crate::json::graph::{ArrayRules, NodeId};
use crate::json::path::Step;

impl Check<'_, '_, '_> {
    pub(super) fn compare_arrays(&mut self) -> Outcome {
        let none = ArrayRules::default();
        let writer = self.writer.array.as_deref().unwrap_or(&none);
        let reader = self.reader.array.as_deref().unwrap_or(&none);

        match (writer.items, reader.items) {
            (_, None) => {}
            (Some(writer), Some(reader)) => {
                self.require(self.pair_of(writer, reader), Some(Step::AnyItem))?;
            }
            (None, Some(_)) => {
                self.problem(&|| {
                    "the reader has one schema for all items, but the writer has none".into()
                });
            }
        }

        self.compare_tuples(writer, reader)?;
        self.compare_undeclared(Container::Array, undeclared(writer), undeclared(reader))?;
        self.compare_counts("Items", writer.count, reader.count);
        self.compare_counts("Contains", writer.contains_count, reader.contains_count);

        if reader.is_unique && !writer.is_unique {
            self.problem(&|| "the reader has uniqueItems, but the writer does not".into());
        }

        self.warn_about_arrays(writer, reader)
    }

    fn compare_tuples(&mut self, writer: &ArrayRules, reader: &ArrayRules) -> Outcome {
        let writer_tuple = writer.tuple.as_deref().unwrap_or_default();
        let reader_tuple = reader.tuple.as_deref().unwrap_or_default();
        let writer_model = self.content_model(self.pair.writer, undeclared(writer))?;
        let reader_model = self.content_model(self.pair.reader, undeclared(reader))?;

        for position in 0..writer_tuple.len().max(reader_tuple.len()) {
            self.solver.budget.spend(1)?;

            match (writer_tuple.get(position), reader_tuple.get(position)) {
                (Some(&writer), Some(&reader)) => self.require_item(position, writer, reader)?,
                (Some(&writer), None) => {
                    self.compare_removed_item(position, writer, reader_model)?
                }
                (None, Some(&reader)) => self.compare_added_item(position, writer_model, reader)?,
                (None, None) => {}
            }
        }
        Ok(())
    }

    fn compare_removed_item(
        &mut self,
        position: usize,
        writer: NodeId,
        model: ContentModel,
    ) -> Outcome {
        if let ContentModel::Schema(reader) = model {
            return self.require_item(position, writer, reader);
        }

        if model == ContentModel::Closed
            && self.part_of(self.pair.writer.at(writer))? != Part::Nothing
        {
            self.problem(&|| {
                format!("the reader's closed tuple lacks the writer's item {position}")
            });
        }
        Ok(())
    }

    fn compare_added_item(
        &mut self,
        position: usize,
        model: ContentModel,
        reader: NodeId,
    ) -> Outcome {
        if let ContentModel::Schema(writer) = model {
            return self.require_item(position, writer, reader);
        }

        if model == ContentModel::Open
            && self.part_of(self.pair.reader.at(reader))? != Part::Anything
        {
            self.problem(&|| {
                format!(
                    "the reader constrains item {position}, which the writer's open tuple does not"
                )
            });
        }
        Ok(())
    }

    fn require_item(&mut self, position: usize, writer: NodeId, reader: NodeId) -> Outcome {
        self.require(self.pair_of(writer, reader), Some(Step::Item(position)))
    }

    fn warn_about_arrays(&mut self, writer: &ArrayRules, reader: &ArrayRules) -> Outcome {
        if writer.tuple.is_none() && writer.additional.is_some() && reader.tuple.is_some() {
            self.warning(&|| {
                "the writer's additionalItems has no effect without a tuple, so the reader may \
                 reject its items"
                    .into()
            });
        }

        self.warn_if_narrowed("contains", writer.contains, reader.contains)
    }
}

fn undeclared(rules: &ArrayRules) -> Undeclared {
    Undeclared { additional: rules.additional, unevaluated: rules.unevaluated }
}
