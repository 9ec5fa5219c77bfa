//! The names of records, enums and fixed types.

use super::model::Primitive;
use crate::memory::heap_size_of_fields;

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Name {
    full: String,
    /// The offset in `full` of the part after the namespace.
    simple_start: usize,
}

impl Name {
    /// `namespace` applies if `name` has no dot. The empty namespace is the null namespace.
    pub(super) fn new(name: &str, namespace: &str) -> Self {
        let (namespace, simple) = name.rsplit_once('.').unwrap_or((namespace, name));
        if namespace.is_empty() {
            return Self { full: simple.to_owned(), simple_start: 0 };
        }
        Self { full: format!("{namespace}.{simple}"), simple_start: namespace.len() + 1 }
    }

    pub(super) fn full(&self) -> &str {
        &self.full
    }

    pub(super) fn simple(&self) -> &str {
        self.full.get(self.simple_start..).unwrap_or_default()
    }

    pub(super) fn namespace(&self) -> &str {
        self.full.get(..self.simple_start.saturating_sub(1)).unwrap_or_default()
    }

    /// How Java spells a reference to this name inside `namespace`.
    pub(super) fn relative_to(&self, namespace: &str) -> &str {
        let simple = self.simple();
        let is_keyword = Primitive::from_name(simple).is_some()
            || ["record", "enum", "array", "map", "union", "fixed"].contains(&simple);

        if self.namespace() == namespace && !is_keyword { simple } else { &self.full }
    }
}

pub(super) fn is_identifier(text: &str) -> bool {
    text.starts_with(|it: char| !it.is_ascii_digit())
        && text.bytes().all(|it| it.is_ascii_alphanumeric() || it == b'_')
}

heap_size_of_fields! {
    Name { full }
}
