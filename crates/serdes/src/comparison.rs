//! The result of comparing a reader's schema with a writer's.

/// The most messages of each kind in one comparison.
const MESSAGES_MAX: usize = 20;

/// Confluent's `compatibilityPolicy`, which affects only JSON Schema.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Policy {
    /// The reader must accept all that the writer accepts.
    #[default]
    Strict,
    /// Optional properties may also be added and removed in an open content model.
    Lenient,
}

/// Whether a reader can read a writer's data. Each message names the field and the rule, and calls the two schemas
/// "the reader" and "the writer".
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Comparison {
    /// The incompatibilities, at most 20.
    pub problems: Vec<String>,
    /// Compatible changes that silently alter values, such as another decimal scale; at most 20.
    pub warnings: Vec<String>,
}

impl Comparison {
    /// Whether there is no problem.
    pub fn is_compatible(&self) -> bool {
        self.problems.is_empty()
    }

    pub(crate) fn add_problem(&mut self, message: impl FnOnce() -> String) {
        add_bounded(&mut self.problems, message);
    }

    pub(crate) fn add_warning(&mut self, message: impl FnOnce() -> String) {
        add_bounded(&mut self.warnings, message);
    }
}

fn add_bounded(messages: &mut Vec<String>, message: impl FnOnce() -> String) {
    if messages.len() < MESSAGES_MAX {
        let message = message();
        if !messages.contains(&message) {
            messages.push(message);
        }
    }
}
