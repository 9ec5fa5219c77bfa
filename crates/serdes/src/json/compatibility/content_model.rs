//! What an object or array allows beyond its declared properties or items.

use super::Outcome;
use super::check::Check;
use super::view::{Part, View};
use crate::json::graph::NodeId;
use crate::json::path::Step;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ContentModel {
    Open,
    Closed,
    /// Even an empty schema counts as one.
    Schema(NodeId),
}

/// The `additional*` and `unevaluated*` keywords of one side.
#[derive(Clone, Copy)]
pub(super) struct Undeclared {
    pub(super) additional: Option<NodeId>,
    pub(super) unevaluated: Option<NodeId>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Container {
    Array,
    Object,
}

impl Check<'_, '_, '_> {
    pub(super) fn content_model(
        &mut self,
        view: View,
        keywords: Undeclared,
    ) -> Outcome<ContentModel> {
        let additional = self.additional_model(view, keywords.additional);
        let (ContentModel::Open, Some(unevaluated)) = (additional, keywords.unevaluated) else {
            return Ok(additional);
        };

        Ok(match self.part_of(view.at(unevaluated))? {
            Part::Anything => ContentModel::Open,
            Part::Nothing => ContentModel::Closed,
            _ => ContentModel::Schema(unevaluated),
        })
    }

    fn additional_model(&self, view: View, schema: Option<NodeId>) -> ContentModel {
        let Some(schema) = schema else { return ContentModel::Open };

        match self.graphs.node(view.at(schema)).literal {
            Some(true) => ContentModel::Open,
            Some(false) => ContentModel::Closed,
            None => ContentModel::Schema(schema),
        }
    }

    pub(super) fn compare_undeclared(
        &mut self,
        container: Container,
        writer: Undeclared,
        reader: Undeclared,
    ) -> Outcome {
        let writer_model = self.additional_model(self.pair.writer, writer.additional);

        match (writer_model, self.additional_model(self.pair.reader, reader.additional)) {
            (ContentModel::Closed, _) | (_, ContentModel::Open) => {}
            (ContentModel::Schema(writer), ContentModel::Schema(reader)) => {
                self.require(self.pair_of(writer, reader), Some(container.step()))?;
            }
            _ => self.report_restricted(container, "additional"),
        }

        let Some(reader) = reader.unevaluated else { return Ok(()) };
        let Some(writer) = writer.unevaluated else {
            self.report_restricted(container, "unevaluated");
            return Ok(());
        };

        let pair = self.pair_of(writer, reader);
        match (self.part_of(pair.writer)?, self.part_of(pair.reader)?) {
            (Part::Nothing, _) | (_, Part::Anything) => {}
            (Part::Anything, _) | (_, Part::Nothing) => {
                self.report_restricted(container, "unevaluated")
            }
            _ => self.require(pair, Some(container.step()))?,
        }
        Ok(())
    }

    fn report_restricted(&mut self, container: Container, prefix: &str) {
        let subject = match container {
            Container::Object if self.is_lenient() => return,
            Container::Object => "Properties",
            Container::Array => "Items",
        };

        self.problem(&|| format!("the reader restricts {prefix}{subject} more than the writer"));
    }
}

impl Container {
    fn step(self) -> Step<'static> {
        if self == Self::Array { Step::AnyItem } else { Step::OtherProperty }
    }
}
