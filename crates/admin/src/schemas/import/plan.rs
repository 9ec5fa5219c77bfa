//! Decides which versions an import writes, and in which order.

use std::collections::{BTreeMap, BTreeSet};

use super::ids::HighestIds;
use crate::schemas::DifferenceKind;
use crate::schemas::compare::compare_version;
use crate::schemas::snapshot::{Entry, Snapshot, VersionKey};

/// The writes that give the target all versions of the source.
#[derive(Debug, Default)]
pub(super) struct VersionPlan {
    /// Each version follows those that it references.
    pub(super) registrations: Vec<VersionKey>,
    /// The soft deletes, which follow all registrations. Each version precedes those that it references.
    pub(super) deletions: Vec<VersionKey>,
    /// If there are any, nothing may be written.
    pub(super) conflicts: Vec<String>,
    /// The conflicts that the user may accept: one for each id that the target has used, but has no schema for.
    pub(super) deleted_ids: Vec<String>,
}

pub(super) fn plan_versions(
    source: &Snapshot,
    target: &Snapshot,
    highest_ids: &HighestIds,
) -> VersionPlan {
    let mut plan = VersionPlan::default();
    let ordered = order_by_references(source);

    for &(key, entry) in &ordered {
        let existing = target.versions.get(key);
        match compare_version(key, existing, Some(entry)) {
            None => continue,
            Some(it) if it.kind == DifferenceKind::OnlyThere => {
                plan.registrations.push(key.clone());
            }
            // An interrupted import has registered it, or the source has deleted it since.
            Some(it) if it.kind == DifferenceKind::Deleted && entry.is_deleted => {}
            Some(it) => plan.conflicts.push(format!("{key}: {}", it.detail)),
        }

        if entry.is_deleted {
            plan.deletions.push(key.clone());
        }
    }
    plan.deletions.reverse();

    let placed = BTreeSet::from_iter(ordered.iter().map(|(key, _)| *key));
    let cyclic = source.versions.keys().filter(|key| !placed.contains(key));
    plan.conflicts.extend(cyclic.map(|key| format!("{key}: its references form a cycle")));

    plan.conflicts.extend(find_reused_ids(source, target));
    plan.conflicts.extend(find_missing_references(source, target));
    plan.deleted_ids = find_deleted_ids(&ordered, target, highest_ids);
    plan
}

/// Orders the versions by id, which is about the order of their registration, but each after those that it references.
/// Omits those that depend on a cycle.
fn order_by_references(source: &Snapshot) -> Vec<(&VersionKey, &Entry)> {
    let mut waiting_for = BTreeMap::new();
    let mut referrers: BTreeMap<VersionKey, Vec<_>> = BTreeMap::new();
    let mut ready = BTreeMap::new();

    for (key, entry) in &source.versions {
        let referenced = entry.definition.references.iter().map(|it| key.resolve(it));
        let referenced =
            BTreeSet::from_iter(referenced.filter(|it| source.versions.contains_key(it)));

        if referenced.is_empty() {
            ready.insert((&entry.id, key), entry);
        }
        waiting_for.insert(key, referenced.len());
        for referenced in referenced {
            referrers.entry(referenced).or_default().push((key, entry));
        }
    }

    let mut ordered = Vec::new();
    while let Some(((_, key), entry)) = ready.pop_first() {
        ordered.push((key, entry));

        for (referrer, entry) in referrers.remove(key).unwrap_or_default() {
            let count = waiting_for.entry(referrer).or_insert(1);
            *count -= 1;
            if *count == 0 {
                ready.insert((&entry.id, referrer), entry);
            }
        }
    }
    ordered
}

/// The new versions whose id names another schema in the target, or in another version of the source.
fn find_reused_ids(source: &Snapshot, target: &Snapshot) -> Vec<String> {
    let owners = [(target.by_id(), "this"), (source.by_id(), "the other")];
    let new = source.versions.iter().filter(|(key, _)| !target.versions.contains_key(key));

    let conflicts = new.filter_map(|(key, entry)| {
        owners.iter().find_map(|(owners, registry)| {
            let (owner, owned) = owners.get(&entry.id)?;
            (owned.definition != entry.definition).then(|| {
                format!(
                    "{key}: {} names another schema in {registry} registry, that of {owner}",
                    entry.id
                )
            })
        })
    });
    conflicts.collect()
}

/// An interrupted import leaves such an id too if a schema references a higher one, but that cannot be distinguished.
fn find_deleted_ids(
    ordered: &[(&VersionKey, &Entry)],
    target: &Snapshot,
    highest_ids: &HighestIds,
) -> Vec<String> {
    let mut known = BTreeSet::from_iter(target.by_id().into_keys());
    let mut found = Vec::new();

    for &(key, Entry { id, .. }) in ordered {
        let is_used = highest_ids.get(&id.context).is_some_and(|highest| id.id <= *highest);
        if is_used && known.insert(id) {
            found.push(format!(
                "{key}: {id} is hard-deleted or reserved in this registry, so records may have it for another schema"
            ));
        }
    }
    found
}

fn find_missing_references(source: &Snapshot, target: &Snapshot) -> Vec<String> {
    let exists =
        |key: &VersionKey| source.versions.contains_key(key) || target.versions.contains_key(key);
    let mut conflicts = Vec::new();

    for (key, entry) in source.versions.iter().filter(|(key, _)| !target.versions.contains_key(key))
    {
        let referenced = entry.definition.references.iter().map(|it| key.resolve(it));
        conflicts.extend(referenced.filter(|it| !exists(it)).map(|missing| {
            format!("{key}: it references {missing}, which does not exist or may not be read")
        }));
    }
    conflicts
}

#[cfg(test)]
mod tests {
    use super::*;

    fn plan(source: &str, target: &str) -> VersionPlan {
        plan_versions(&Snapshot::parse(source), &Snapshot::parse(target), &HighestIds::new())
    }

    #[test]
    fn every_used_id_without_a_schema_is_a_conflict() {
        for (source, target, highest, expected) in [
            ("a 1 1 x, a 2 2 y", "", 0, 0),
            ("a 1 1 x, b 1 1 x, a 2 2 y", "", 1, 1),
            ("a 1 1 x, a 2 2 y, a 3 3 z", "a 1 1 x, a 3 3 z", 3, 1),
            ("a 1 1 x", "b 1 1 x deleted", 5, 0),
            (":.c:a 1 1 x", "", 5, 0),
            ("a 1 1 x r=b:1, b 1 2 y", "", 2, 2),
            ("a 1 1 x r=b:1, b 1 2 y", "b 1 2 y", 2, 1),
            ("a 1 1 x r=b:1, b 1 2 y, c 1 3 z", "b 1 2 y", 3, 2),
        ] {
            let highest = HighestIds::from([(String::new(), highest)]);
            let plan = plan_versions(&Snapshot::parse(source), &Snapshot::parse(target), &highest);

            assert_eq!(plan.deleted_ids.len(), expected, "{source} into {target}");
        }
    }

    #[test]
    fn references_are_registered_first_and_deleted_last() {
        for (source, target, registrations, deletions) in [
            ("a 1 2 x, b 1 1 y", "", "b:1 a:1", ""),
            ("a 1 1 x r=b:1, b 1 2 y r=c:4 s=c:4, c 4 3 z", "", "c:4 b:1 a:1", ""),
            ("a 1 1 x r=b:1 deleted, b 1 2 y deleted", "", "b:1 a:1", "a:1 b:1"),
            (":.c:a 1 1 x r=b:1 s=:.:d:1, :.c:b 1 2 y, d 1 1 z", "", "d:1 :.c:b:1 :.c:a:1", ""),
            // An interrupted import, a complete one, and a target with its own subjects.
            ("a 1 1 x deleted, a 2 2 y", "a 1 1 x", "a:2", "a:1"),
            ("a 1 1 x deleted, a 2 2 y", "a 1 1 x deleted, a 2 2 y", "", ""),
            ("a 1 1 x, :.c:a 1 2 x", "b 1 1 x, b 2 2 y", "a:1 :.c:a:1", ""),
        ] {
            let plan = plan(source, target);
            let names = |keys: &[VersionKey]| {
                Vec::from_iter(keys.iter().map(|it| format!("{}:{}", it.subject, it.version)))
                    .join(" ")
            };

            assert_eq!(plan.conflicts, [""; 0], "{source}");
            assert_eq!(names(&plan.registrations), registrations, "{source}");
            assert_eq!(names(&plan.deletions), deletions, "{source}");
        }
    }

    #[test]
    fn conflicts_are_found() {
        for (source, target, expected) in [
            ("a 1 1 x", "a 1 2 x", "id 2 here, but 1 in the other"),
            ("a 1 1 x", "a 1 1 y", "different schemas"),
            ("a 1 1 x", "a 1 1 x deleted", "soft-deleted only in this"),
            ("a 1 1 x", "b 1 1 y deleted", "id 1 names another schema in this registry"),
            ("a 1 1 x, b 1 1 y", "", "id 1 names another schema in the other registry"),
            ("a 1 1 x r=b:2, b 1 2 y", "", "references version 2 of subject b"),
            ("a 1 1 x r=a:1", "", "cycle"),
        ] {
            let conflicts = plan(source, target).conflicts;

            assert!(matches!(&conflicts[..], [only] if only.contains(expected)), "{conflicts:?}");
        }
    }
}
