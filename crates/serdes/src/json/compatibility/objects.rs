//! The rules for objects.

use std::collections::BTreeMap;

use super::Outcome;
use super::check::Check;
use super::content_model::{Container, ContentModel, Undeclared};
use super::view::{Part, View};
use crate::json::graph::{Graph, NodeId, ObjectRules};
use crate::json::path::{Quoted, Step};
use crate::json::pattern::MatchError;
use crate::json::validator;
use crate::{Budget, TooComplex};

/// The candidates for a counterexample.
const EXAMPLES: [&str; 8] = ["\"text\"", "1", "null", "true", "0.5", "\"\"", "[]", "{}"];
/// The budget for trying them.
const EXAMPLE_STEPS: usize = 100;

const LENIENT_HINT: &str = "set compatibilityPolicy=LENIENT to allow this";

impl<'g> Check<'_, 'g, '_> {
    pub(super) fn compare_objects(&mut self) -> Outcome {
        let none = ObjectRules::default();
        let writer = self.writer.object.as_deref().unwrap_or(&none);
        let reader = self.reader.object.as_deref().unwrap_or(&none);

        for (name, &schema) in &reader.properties {
            self.pay_for(name)?;

            match writer.properties.get(name) {
                Some(&written) => self.require_property(name, written, schema)?,
                None => self.compare_added_property(name, schema, writer, reader)?,
            }
        }

        for (name, &schema) in &writer.properties {
            self.pay_for(name)?;

            if !reader.properties.contains_key(name) {
                self.compare_removed_property(name, schema, reader)?;
            }
        }

        self.compare_required(writer, reader)?;
        self.compare_dependencies(writer, reader)?;
        self.compare_undeclared(Container::Object, undeclared(writer), undeclared(reader))?;
        self.compare_counts("Properties", writer.count, reader.count);

        self.warn_about_patterns(writer, reader)?;
        self.warn_if_narrowed("propertyNames", writer.names, reader.names)
    }

    fn require_property(&mut self, name: &str, writer: NodeId, reader: NodeId) -> Outcome {
        self.require(self.pair_of(writer, reader), Some(Step::Property(name)))
    }

    fn compare_added_property(
        &mut self,
        name: &str,
        schema: NodeId,
        writer: &ObjectRules,
        reader: &ObjectRules,
    ) -> Outcome {
        let model = self.model_for(name, self.pair.writer, writer)?;
        let is_anything = self.part_of(self.pair.reader.at(schema))? == Part::Anything;
        let is_open = model == ContentModel::Open && writer.patterns.is_empty();
        if is_open && is_anything {
            return Ok(());
        }

        if let ContentModel::Schema(written) = model {
            self.require_property(name, written, schema)?;
        }

        if reader.required.contains(name) && !self.has_default(schema) {
            self.problem(&|| {
                let name = Quoted(name);
                format!(
                    "the reader requires the property {name} without a default, but the writer \
                     does not declare it"
                )
            });
        } else if model == ContentModel::Open && !is_anything && !self.is_lenient() {
            if self.is_reporting() {
                self.solver.budget.spend(EXAMPLE_STEPS)?;
            }

            let graph = self.graphs.graph(self.pair.reader);
            let message = || describe_added_to_open_model(graph, name, schema);

            // Confluent's rules take any object with `patternProperties` for closed.
            if is_open { self.problem(&message) } else { self.warning(&message) }
        }
        Ok(())
    }

    fn compare_removed_property(
        &mut self,
        name: &str,
        schema: NodeId,
        reader: &ObjectRules,
    ) -> Outcome {
        let reason = match self.model_for(name, self.pair.reader, reader)? {
            ContentModel::Schema(read) => return self.require_property(name, schema, read),
            ContentModel::Open if reader.patterns.is_empty() => return Ok(()),
            ContentModel::Open => "none of its patternProperties matches it",
            ContentModel::Closed => "its content model is closed",
        };

        if !self.is_lenient() && self.part_of(self.pair.writer.at(schema))? != Part::Nothing {
            self.problem(&|| {
                let name = Quoted(name);
                format!(
                    "the reader lacks the writer's property {name}, and {reason}; {LENIENT_HINT}"
                )
            });
        }
        Ok(())
    }

    /// What an object allows for a name that it does not declare.
    fn model_for(&mut self, name: &str, view: View, rules: &ObjectRules) -> Outcome<ContentModel> {
        let patterns = &self.graphs.graph(view).patterns;

        for property in &rules.patterns {
            match patterns.is_match(property.pattern, name, self.solver.budget) {
                Ok(true) => return Ok(ContentModel::Schema(property.schema)),
                Ok(false) => {}
                Err(MatchError::TooComplex) => return Err(TooComplex),
                Err(MatchError::Unsupported(reason)) => self.problem(&|| {
                    let source = Quoted(patterns.source(property.pattern));
                    format!(
                        "the property {} cannot be matched against the pattern {source}: {reason}",
                        Quoted(name)
                    )
                }),
            }
        }

        self.content_model(view, undeclared(rules))
    }

    fn compare_required(&mut self, writer: &ObjectRules, reader: &ObjectRules) -> Outcome {
        for name in &reader.required {
            self.pay_for(name)?;
            if writer.required.contains(name) {
                continue;
            }

            let message = || {
                format!(
                    "the reader requires the property {}, but the writer does not",
                    Quoted(name)
                )
            };
            let schema = reader.properties.get(name).copied();

            if schema.is_some_and(|it| self.has_default(it)) {
                self.warning(&|| {
                    format!(
                        "{}; only a consumer that applies defaults can read such data",
                        message()
                    )
                });
            } else if schema.is_some() && writer.properties.contains_key(name) {
                self.problem(&|| format!("{}; give it a default, or leave it optional", message()));
            } else if !self.has_failed() {
                // Confluent's rules look only at declared properties. Most new ones have been reported already.
                self.warning(&message);
            }
        }
        Ok(())
    }

    fn has_default(&self, schema: NodeId) -> bool {
        self.graphs.node(self.pair.reader.at(schema)).has_default
    }

    fn compare_dependencies(&mut self, writer: &ObjectRules, reader: &ObjectRules) -> Outcome {
        for (trigger, names) in &reader.dependent_required {
            self.pay_for(trigger)?;
            let written = writer.dependent_required.get(trigger);

            for name in names {
                self.pay_for(name)?;

                if !written.is_some_and(|it| it.contains(name)) {
                    self.problem(&|| {
                        format!(
                            "only the reader requires {} if {} is present",
                            Quoted(name),
                            Quoted(trigger)
                        )
                    });
                }
            }
        }

        for (trigger, &schema) in &reader.dependent_schemas {
            self.pay_for(trigger)?;

            match writer.dependent_schemas.get(trigger) {
                Some(&written) => self.require(self.pair_of(written, schema), None)?,
                None => self.problem(&|| {
                    format!("only the reader has a schema that depends on {}", Quoted(trigger))
                }),
            }
        }
        Ok(())
    }

    fn warn_about_patterns(&mut self, writer: &ObjectRules, reader: &ObjectRules) -> Outcome {
        if !self.is_reporting() {
            return Ok(());
        }

        let mut written = self.patterns_by_source(self.pair.writer, writer)?;
        for (source, schema) in self.patterns_by_source(self.pair.reader, reader)? {
            self.warn_if_narrowed("patternProperties", written.remove(source), Some(schema))?;
        }

        if let Some(source) = written.keys().next()
            && self.content_model(self.pair.reader, undeclared(reader))? != ContentModel::Open
        {
            self.warning(&|| {
                let source = Quoted(source);
                format!(
                    "the reader lacks the writer's patternProperties {source}, and may \
                     reject such properties"
                )
            });
        }
        Ok(())
    }

    fn patterns_by_source(
        &mut self,
        view: View,
        rules: &ObjectRules,
    ) -> Outcome<BTreeMap<&'g str, NodeId>> {
        let mut schemas = BTreeMap::new();

        for property in &rules.patterns {
            let source = self.graphs.graph(view).patterns.source(property.pattern);
            self.pay_for(source)?;
            schemas.insert(source, property.schema);
        }

        Ok(schemas)
    }
}

fn undeclared(rules: &ObjectRules) -> Undeclared {
    Undeclared { additional: rules.additional, unevaluated: rules.unevaluated }
}

fn describe_added_to_open_model(reader: &Graph, name: &str, schema: NodeId) -> String {
    let name = Quoted(name);
    let budget = &mut Budget::new(EXAMPLE_STEPS as u64);
    let is_rejected = |example: &&str| validator::rejects(reader, schema, example, budget);

    let consequence = match EXAMPLES.into_iter().find(is_rejected) {
        Some(example) => {
            format!("its data may contain {{{name}: {example}}}, which the reader rejects")
        }
        None => "its data may have any value there".to_owned(),
    };

    format!(
        "the reader adds the property {name}, but the writer's content model is open, so {consequence}; \
         {LENIENT_HINT}, or use \"additionalProperties\": false from a subject's first version on"
    )
}
