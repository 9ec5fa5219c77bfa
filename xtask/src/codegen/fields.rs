//! Field descriptions, from the tables in `crates/*/schemas/fields.txt`.

use std::collections::BTreeMap;
use std::sync::LazyLock;

const TABLES: [&str; 6] = [
    include_str!("../../../crates/protocol/schemas/fields.txt"),
    include_str!("../../../crates/metadata/schemas/fields.txt"),
    include_str!("../../../crates/group/schemas/fields.txt"),
    include_str!("../../../crates/txn/schemas/fields.txt"),
    include_str!("../../../crates/record/schemas/fields.txt"),
    include_str!("../../../crates/log/schemas/fields.txt"),
];

static MEANINGS: LazyLock<BTreeMap<&str, &str>> = LazyLock::new(|| lines().collect());

/// Returns the description of this struct's field, falling back to the one for all fields with that name.
pub(super) fn meaning(inner: &str, field: &str) -> Option<&'static str> {
    let exact = MEANINGS.get(&*format!("{inner}.{field}"));
    exact.or_else(|| MEANINGS.get(field)).copied()
}

fn lines() -> impl Iterator<Item = (&'static str, &'static str)> {
    let lines = TABLES.into_iter().flat_map(str::lines);
    lines.filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(": "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_line_is_about_a_field_that_there_is() {
        let root = crate::workspace::root();
        let mut code = String::new();
        for path in crate::source::files(&root, ".schema").unwrap() {
            code.push_str(&std::fs::read_to_string(root.join(path)).unwrap());
        }
        let names: std::collections::BTreeSet<&str> =
            code.split(|c: char| !c.is_alphanumeric()).collect();
        for (key, meaning) in lines() {
            assert!(key.split('.').all(|name| names.contains(name)), "no schema defines {key}");
            assert!(meaning.ends_with('.'), "the description of {key} does not end with a period");
        }
        assert_eq!(lines().count(), MEANINGS.len(), "a field is described twice");
    }

    #[test]
    fn the_line_of_a_struct_comes_before_the_general_one() {
        assert_eq!(meaning("TopicRecord", "TopicId"), meaning("FetchTopic", "TopicId"));
        assert_ne!(meaning("AclCreation", "Host"), meaning("Coordinator", "Host"));
        assert_eq!(meaning("TopicRecord", "NoSuchField"), None);
    }
}
