//! The rules for one resource type, sorted so that one search finds all rules that apply to a name.

use std::cmp::Ordering;
use std::sync::Arc;

use ottla_types::Uuid;

use crate::acl::{Acl, Operation, PatternType, Permission, Subnet, WILDCARD};

/// An ACL with its id from the cluster metadata.
pub(super) struct StoredAcl {
    pub(super) id: Uuid,
    pub(super) acl: Acl,
}

/// An ACL with its most frequently checked fields stored inline to avoid a pointer dereference.
#[derive(Clone)]
struct Rule {
    operation: Operation,
    permission: Permission,
    is_any_host: bool,
    subnet: Option<Box<Subnet>>,
    stored: Arc<StoredAcl>,
}

impl Rule {
    fn new(stored: Arc<StoredAcl>) -> Self {
        let Acl { operation, permission, ref host, .. } = stored.acl;
        Self {
            operation,
            permission,
            is_any_host: host == WILDCARD,
            subnet: Subnet::parse(host).map(Box::new),
            stored,
        }
    }

    fn applies_to(&self, operation: Operation, host: &str) -> bool {
        let matches_operation = match self.permission {
            Permission::Allow => self.operation.allows(operation),
            Permission::Deny => self.operation.covers(operation),
        };
        matches_operation && self.matches_host(host)
    }

    fn matches_host(&self, host: &str) -> bool {
        match &self.subnet {
            Some(subnet) => host.parse().is_ok_and(|address| subnet.contains(address)),
            None => self.is_any_host || self.stored.acl.host == host,
        }
    }
}

/// The rules for one resource name or name prefix.
struct Entry {
    name: Box<str>,
    literal: Vec<Rule>,
    prefixed: Vec<Rule>,
    /// The index of the parent entry. Among the entries that have prefixed rules, the parent is the one whose name is
    /// the longest proper prefix of `name`.
    parent: Option<usize>,
}

/// Rules for one type of resource.
#[derive(Default)]
pub(super) struct Table {
    /// Rules for the name `*`.
    wildcard_rules: Vec<Rule>,
    /// Sorted by name.
    entries: Vec<Entry>,
    /// The common prefix of all names.
    common_prefix: Box<str>,
    /// For each entry, the first eight bytes of its name after the common prefix, packed by [`prefix_sort_key`]. The
    /// binary search runs on this compact array, which avoids most string comparisons.
    heads: Vec<u64>,
}

/// Packs the first eight bytes into an integer that sorts like the string.
fn prefix_sort_key(text: &[u8]) -> u64 {
    let bytes = std::array::from_fn(|at| text.get(at).copied().unwrap_or_default());
    u64::from_be_bytes(bytes)
}

fn common_prefix<'a>(a: &'a str, b: &str) -> &'a str {
    let mismatch = a.char_indices().zip(b.chars()).find(|&((_, a), b)| a != b);
    let end = mismatch.map_or_else(|| a.len().min(b.len()), |((at, _), _)| at);
    a.get(..end).unwrap_or_default()
}

impl Table {
    pub(super) fn with_changes(
        &self,
        is_removed: impl Fn(Uuid) -> bool,
        added: impl Iterator<Item = Arc<StoredAcl>>,
    ) -> Self {
        let retained = self.rules().map(|rule| &rule.stored).filter(|rule| !is_removed(rule.id));
        let mut all: Vec<_> = retained.cloned().chain(added).collect();
        all.sort_by(|a, b| a.acl.resource_name.cmp(&b.acl.resource_name));
        let mut table = Self::default();
        for stored in all {
            if stored.acl.is_for_all_names() {
                table.wildcard_rules.push(Rule::new(stored));
            } else {
                table.push(stored);
            }
        }
        table.link_parents();
        table.build_index();
        table
    }

    /// Appends a rule. Rules must be pushed in name order.
    fn push(&mut self, stored: Arc<StoredAcl>) {
        let name = &stored.acl.resource_name;
        if self.entries.last().is_none_or(|last| *last.name != **name) {
            let name = name.as_str().into();
            self.entries.push(Entry { name, literal: vec![], prefixed: vec![], parent: None });
        }
        let Some(entry) = self.entries.last_mut() else { return };
        match stored.acl.pattern_type {
            PatternType::Literal => entry.literal.push(Rule::new(stored)),
            PatternType::Prefixed => entry.prefixed.push(Rule::new(stored)),
        }
    }

    /// Sets each entry's `parent` in one pass. This works because, in sorted order, a prefix is directly followed by
    /// all the names that start with it.
    fn link_parents(&mut self) {
        let mut ancestors: Vec<(usize, Box<str>)> = Vec::new();
        for (at, entry) in self.entries.iter_mut().enumerate() {
            while ancestors.pop_if(|(_, prefix)| !entry.name.starts_with(&**prefix)).is_some() {}
            entry.parent = ancestors.last().map(|&(at, _)| at);
            if !entry.prefixed.is_empty() {
                ancestors.push((at, entry.name.clone()));
            }
        }
    }

    fn build_index(&mut self) {
        let (Some(first), Some(last)) = (self.entries.first(), self.entries.last()) else { return };
        self.common_prefix = common_prefix(&first.name, &last.name).into();
        let suffixes =
            self.entries.iter().map(|entry| entry.name.as_bytes().get(self.common_prefix.len()..));
        self.heads = suffixes.map(|rest| prefix_sort_key(rest.unwrap_or_default())).collect();
    }

    /// Returns the last entry that sorts at or before `name`, and whether it is an exact match. Returns `None` if there
    /// is no such entry, or if `name` does not start with `common_prefix`.
    fn entry_at_or_before(&self, name: &str) -> Option<(&Entry, bool)> {
        let head = prefix_sort_key(name.strip_prefix(&*self.common_prefix)?.as_bytes());
        let after = self.heads.partition_point(|&other| other <= head);
        let last = self.entries.get(after.checked_sub(1)?)?;
        match (*last.name).cmp(name) {
            Ordering::Equal => return Some((last, true)),
            Ordering::Less => return Some((last, false)),
            Ordering::Greater => {}
        }
        // Only entries with the same eight-byte head can sort after `name`.
        let first_equal = self.heads.partition_point(|&other| other < head);
        let equal = self.entries.get(first_equal..after)?;
        let after = first_equal.checked_add(equal.partition_point(|entry| *entry.name <= *name))?;
        let last = self.entries.get(after.checked_sub(1)?)?;
        Some((last, *last.name == *name))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.wildcard_rules.is_empty() && self.entries.is_empty()
    }

    fn rules(&self) -> impl Iterator<Item = &Rule> {
        let entries =
            self.entries.iter().flat_map(|entry| entry.literal.iter().chain(&entry.prefixed));
        self.wildcard_rules.iter().chain(entries)
    }

    /// Calls `visit` with the rules that apply to `name`, most specific first, until it returns `Some`.
    fn find_in_applicable_rules<'a, T>(
        &'a self,
        name: &str,
        mut visit: impl FnMut(&'a [Rule]) -> Option<T>,
    ) -> Option<T> {
        // Every prefix of `name` that has rules is either the nearest entry or one of its ancestors.
        let nearest = if self.entries.is_empty() { None } else { self.entry_at_or_before(name) };
        if let Some((nearest, is_exact)) = nearest {
            if is_exact && let Some(found) = visit(&nearest.literal) {
                return Some(found);
            }
            let mut current = Some(nearest);
            while let Some(entry) = current {
                if !entry.prefixed.is_empty()
                    && name.starts_with(&*entry.name)
                    && let Some(found) = visit(&entry.prefixed)
                {
                    return Some(found);
                }
                current = entry.parent.and_then(|parent_index| self.entries.get(parent_index));
            }
        }
        visit(&self.wildcard_rules)
    }

    /// Whether any rule applies to `name`, regardless of operation, host and permission type.
    pub(super) fn has_rules_for(&self, name: &str) -> bool {
        self.find_in_applicable_rules(name, |rules| rules.first()).is_some()
    }

    /// Returns the ACL that denies the operation, if any. Otherwise sets `allowed` to the most specific ACL that allows
    /// it, unless `allowed` is already set.
    pub(super) fn find_deny_or_record_allow<'a>(
        &'a self,
        name: &str,
        operation: Operation,
        host: &str,
        allowed: &mut Option<&'a Acl>,
    ) -> Option<&'a Acl> {
        self.find_in_applicable_rules(name, |rules| {
            for rule in rules.iter().filter(|rule| rule.applies_to(operation, host)) {
                match rule.permission {
                    Permission::Deny => return Some(&rule.stored.acl),
                    Permission::Allow => *allowed = allowed.or(Some(&rule.stored.acl)),
                }
            }
            None
        })
    }

    /// The ACLs that apply to this name, operation and host, most specific first.
    pub(super) fn matching_acls(&self, name: &str, operation: Operation, host: &str) -> Vec<&Acl> {
        let mut acls = Vec::new();
        self.find_in_applicable_rules(name, |rules| {
            let rules = rules.iter().filter(|rule| rule.applies_to(operation, host));
            acls.extend(rules.map(|rule| &rule.stored.acl));
            None::<()>
        });
        acls
    }

    /// The ACLs for `host` that list this operation or `All`. Implied operations are ignored.
    pub(super) fn explicit_acls(
        &self,
        operation: Operation,
        host: &str,
    ) -> impl Iterator<Item = &Acl> {
        let rules = self
            .rules()
            .filter(move |rule| rule.operation.covers(operation) && rule.matches_host(host));
        rules.map(|rule| &rule.stored.acl)
    }

    /// Whether a single DENY ACL denies the operation on every resource name that the ACL `pattern` matches.
    pub(super) fn denies_pattern(&self, pattern: &Acl, operation: Operation, host: &str) -> bool {
        self.matching_acls(&pattern.resource_name, operation, host).into_iter().any(|acl| {
            let covers_pattern = match pattern.pattern_type {
                _ if acl.is_for_all_names() => true,
                PatternType::Literal => !pattern.is_for_all_names(),
                PatternType::Prefixed => acl.pattern_type == PatternType::Prefixed,
            };
            acl.permission == Permission::Deny && covers_pattern
        })
    }
}
