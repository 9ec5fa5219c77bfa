//! Chooses the rules for a pair by the kinds of its two parts.

use super::Outcome;
use super::check::Check;
use super::view::{Part, declared_types};
use crate::json::graph::{Applicators, Node, NodeId, Type};
use crate::json::path::Quoted;

impl<'g> Check<'_, 'g, '_> {
    pub(super) fn compare(&mut self) -> Outcome {
        self.warn_about_annotations()?;

        match (self.pair.writer.part, self.pair.reader.part) {
            (Part::Nothing, _) | (_, Part::Anything) => Ok(()),
            (Part::Typed(writer), Part::Typed(reader)) => self.compare_types(writer, reader),
            (Part::Const, Part::Const) => self.compare_constants(),
            (Part::Enum, Part::Enum) => self.compare_enums(),
            (Part::Not, Part::Not) => self.compare_negations(),
            (Part::Conditional, Part::Conditional) => self.warn_about_conditionals(),
            (writer, reader) => match (writer.combinator(), reader.combinator()) {
                (Some(writer), Some(reader)) => self.compare_combinations(writer, reader),
                (Some(writer), None) => self.compare_combined_writer(writer),
                (None, Some(reader)) => self.compare_combined_reader(reader),
                (None, None) => {
                    self.report_different_kinds();
                    Ok(())
                }
            },
        }
    }

    fn compare_types(&mut self, writer: Type, reader: Type) -> Outcome {
        let is_widened = writer == Type::Integer && reader == Type::Number;
        if writer != reader && !is_widened {
            self.report_different_kinds();
            return Ok(());
        }

        if declared_types(self.reader).contains(&reader)
            && !declared_types(self.writer).contains(&writer)
        {
            self.warning(&|| {
                format!("the reader requires type {}, which the writer does not", reader.name())
            });
        }

        match reader {
            Type::Null | Type::Boolean => Ok(()),
            Type::Integer | Type::Number => self.compare_numbers(),
            Type::String => self.compare_strings(),
            Type::Array => self.compare_arrays(),
            Type::Object => self.compare_objects(),
        }
    }

    pub(super) fn describe_kinds(&self) -> impl Fn() -> String + use<'g> {
        let Self { graphs, pair, .. } = *self;

        move || {
            let reader = graphs.describe(pair.reader);
            format!("the reader has {reader}, but the writer has {}", graphs.describe(pair.writer))
        }
    }

    pub(super) fn report_different_kinds(&mut self) {
        let message = self.describe_kinds();

        // Kafka Connect's converter once changed how it declares decimals.
        if self.is_connect_bytes() {
            self.warning(&|| format!("{}; this is accepted for connect.type bytes", message()));
        } else {
            self.problem(&message);
        }
    }

    pub(super) fn is_connect_bytes(&self) -> bool {
        self.writer.is_connect_bytes
            && self.reader.is_connect_bytes
            && self.graphs.is_whole(self.pair.writer)
            && self.graphs.is_whole(self.pair.reader)
    }

    fn compare_negations(&mut self) -> Outcome {
        let negated = |node: &Node| node.applicators.as_ref()?.not;
        let Some((writer, reader)) = negated(self.writer).zip(negated(self.reader)) else {
            return Ok(());
        };

        let swapped = self.pair_of(writer, reader).swapped();
        if self.holds(swapped)? {
            return self.require(swapped, None);
        }

        self.problem(&|| "the reader's not excludes values that the writer's does not".into());
        Ok(())
    }

    fn warn_about_conditionals(&mut self) -> Outcome {
        if !self.is_reporting() {
            return Ok(());
        }

        let none = Applicators::default();
        let writer = self.writer.applicators.as_deref().unwrap_or(&none);
        let reader = self.reader.applicators.as_deref().unwrap_or(&none);

        if reader.condition.is_some() && !self.are_equivalent(writer.condition, reader.condition)? {
            self.warning(&|| {
                "the reader has another if, and may reject the writer's values".into()
            });
        }

        self.warn_if_narrowed("then", writer.then, reader.then)?;
        self.warn_if_narrowed("else", writer.otherwise, reader.otherwise)
    }

    fn are_equivalent(&mut self, writer: Option<NodeId>, reader: Option<NodeId>) -> Outcome<bool> {
        let Some((writer, reader)) = writer.zip(reader) else { return Ok(false) };
        let pair = self.pair_of(writer, reader);

        if !self.holds(pair)? || !self.holds(pair.swapped())? {
            return Ok(false);
        }

        // Their warnings show the differences that the verdicts miss.
        self.require(pair, None)?;
        self.require(pair.swapped(), None)?;
        Ok(true)
    }

    fn warn_about_annotations(&mut self) -> Outcome {
        if !self.is_reporting() {
            return Ok(());
        }

        for (role, node) in [("reader", self.reader), ("writer", self.writer)] {
            if let Some(keyword) = node.unusable_keyword {
                self.warning(&|| {
                    format!(
                        "the {role}'s {keyword} is malformed or unsupported, and was not compared"
                    )
                });
            }
        }

        let Some(reader) = self.reader.format.as_deref() else { return Ok(()) };
        let writer = self.writer.format.as_deref();
        self.pay_for(reader)?;

        let is_leaf = matches!(self.pair.writer.part, Part::Typed(own) if own != Type::Null);
        if is_leaf && writer != Some(reader) {
            self.warning(&|| {
                let writer = writer.map_or_else(|| "none".to_owned(), |it| Quoted(it).to_string());
                format!("the reader's format is {}, but the writer's is {writer}", Quoted(reader))
            });
        }
        Ok(())
    }
}
