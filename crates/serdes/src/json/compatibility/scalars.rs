//! The rules for listed values, numbers, strings and counts.

use super::Outcome;
use super::check::Check;
use crate::json::decimal::Decimal;
use crate::json::graph::{Bound, CountLimits, NumberRules, ValueSet};
use crate::json::path::{Quoted, clip};

impl Check<'_, '_, '_> {
    pub(super) fn compare_constants(&mut self) -> Outcome {
        self.compare_values(
            "const",
            self.writer.constant.as_deref(),
            self.reader.constant.as_deref(),
        )
    }

    pub(super) fn compare_enums(&mut self) -> Outcome {
        let writer = self.writer.enumeration.as_deref();
        self.compare_values("enum", writer, self.reader.enumeration.as_deref())
    }

    fn compare_values(
        &mut self,
        keyword: &str,
        writer: Option<&ValueSet>,
        reader: Option<&ValueSet>,
    ) -> Outcome {
        let Some((writer, reader)) = writer.zip(reader) else { return Ok(()) };

        for key in &writer.keys {
            self.pay_for(key)?;

            if !reader.keys.contains(key) {
                self.problem(&|| {
                    format!(
                        "the reader's {keyword} does not allow the writer's value {}",
                        clip(key)
                    )
                });
                break;
            }
        }
        Ok(())
    }

    pub(super) fn compare_numbers(&mut self) -> Outcome {
        let Some(reader) = self.reader.number.as_deref() else { return Ok(()) };
        let none = NumberRules::default();
        let writer = self.writer.number.as_deref().unwrap_or(&none);

        for bound in &reader.bounds {
            self.compare_bounds(
                writer.bounds.iter().find(|it| it.keyword == bound.keyword),
                bound,
            )?;
        }

        let Some(divisor) = reader.multiple_of.as_deref() else { return Ok(()) };
        let multiple = writer.multiple_of.as_deref();
        self.pay_for(divisor)?;
        self.pay_for(multiple.unwrap_or_default())?;

        let is_divisible = match multiple {
            Some(it) => {
                Decimal::new(it).is_multiple_of(Decimal::new(divisor), self.solver.budget)?
            }
            None => false,
        };
        if !is_divisible {
            self.problem(&|| narrowed("multipleOf", multiple.map(clip), &clip(divisor)));
        }
        Ok(())
    }

    fn compare_bounds(&mut self, writer: Option<&Bound>, reader: &Bound) -> Outcome {
        let message =
            || narrowed(reader.keyword, writer.map(|it| clip(&it.limit)), &clip(&reader.limit));
        let Some(writer) = writer else {
            self.problem(&message);
            return Ok(());
        };

        self.pay_for(&writer.limit)?;
        self.pay_for(&reader.limit)?;
        let order = Decimal::new(&reader.limit).compare(Decimal::new(&writer.limit));

        if order.is_ne() && order.is_lt() == reader.is_upper {
            self.problem(&message);
        } else if order.is_eq() && reader.is_exclusive && !writer.is_exclusive {
            self.warning(&|| {
                format!("the reader's {} is exclusive, but the writer's is not", reader.keyword)
            });
        }
        Ok(())
    }

    pub(super) fn compare_strings(&mut self) -> Outcome {
        let Some(reader) = self.reader.string.as_deref() else { return Ok(()) };
        let writer = self.writer.string.as_deref();
        self.compare_counts(
            "Length",
            writer.map(|it| it.length).unwrap_or_default(),
            reader.length,
        );

        let Some(pattern) = reader.pattern else { return Ok(()) };
        let reader = self.graphs.graph(self.pair.reader).patterns.source(pattern);
        let writer_patterns = &self.graphs.graph(self.pair.writer).patterns;
        let writer = writer.and_then(|it| it.pattern).map(|it| writer_patterns.source(it));

        self.pay_for(reader)?;
        if writer != Some(reader) {
            let quote = |source| Quoted(source).to_string();
            self.problem(&|| narrowed("pattern", writer.map(quote), &quote(reader)));
        }
        Ok(())
    }

    /// The keywords are `min` and `max`, followed by `subject`.
    pub(super) fn compare_counts(
        &mut self,
        subject: &str,
        writer: CountLimits,
        reader: CountLimits,
    ) {
        let describe = |prefix, writer: Option<u64>, reader: u64| {
            narrowed(
                &format!("{prefix}{subject}"),
                writer.map(|it| it.to_string()),
                &reader.to_string(),
            )
        };

        if let Some(min) = reader.min
            && writer.min.is_none_or(|it| it < min)
        {
            self.problem(&|| describe("min", writer.min, min));
        }

        if let Some(max) = reader.max
            && writer.max.is_none_or(|it| it > max)
        {
            self.problem(&|| describe("max", writer.max, max));
        }
    }
}

fn narrowed(keyword: &str, writer: Option<String>, reader: &str) -> String {
    let writer = writer.as_deref().unwrap_or("none");
    format!("the reader has {keyword} {reader}, but the writer has {writer}")
}
