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

static DESCRIPTIONS: LazyLock<BTreeMap<&str, &str>> =
    LazyLock::new(|| description_entries().collect());

/// Looks up a field's description under `Struct.Field`, and then under the field name alone.
pub(super) fn description(struct_name: &str, field: &str) -> Option<&'static str> {
    let exact = DESCRIPTIONS.get(&*format!("{struct_name}.{field}"));
    exact.or_else(|| DESCRIPTIONS.get(field)).copied()
}

fn description_entries() -> impl Iterator<Item = (&'static str, &'static str)> {
    let lines = TABLES.into_iter().flat_map(str::lines);
    lines.filter(|line| !line.starts_with('#')).filter_map(|line| line.split_once(": "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_description_refers_to_an_existing_field() {
        let root = crate::workspace::root();
        let mut code = String::new();
        for path in crate::source::list_files(&root, ".schema").unwrap() {
            code.push_str(&std::fs::read_to_string(root.join(path)).unwrap());
        }
        let names: std::collections::BTreeSet<&str> =
            code.split(|c: char| !c.is_alphanumeric()).collect();
        for (key, description) in description_entries() {
            assert!(key.split('.').all(|name| names.contains(name)), "no schema defines {key}");
            assert!(
                description.ends_with('.'),
                "the description of {key} does not end with a period"
            );
        }
        assert_eq!(description_entries().count(), DESCRIPTIONS.len(), "a field is described twice");
    }

    #[test]
    fn struct_specific_description_takes_precedence() {
        assert_eq!(description("TopicRecord", "TopicId"), description("FetchTopic", "TopicId"));
        assert_ne!(description("AclCreation", "Host"), description("Coordinator", "Host"));
        assert_eq!(description("TopicRecord", "NoSuchField"), None);
    }
}
