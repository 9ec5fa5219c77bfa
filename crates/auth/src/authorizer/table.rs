//! The rules for one resource type, in a radix tree of resource names.
//!
//! One descent finds all rules that apply to a name. Clones share their nodes, and a change copies only the path to its
//! name. Clients choose the names and therefore the depth of the tree, so nothing here recurses.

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

/// The rules for one resource name or name prefix. Only the root may have neither rules nor children.
#[derive(Clone, Default)]
struct Node {
    /// The part of the name after the parent's name; empty only for the root.
    label: Box<[u8]>,
    literal: Vec<Rule>,
    prefixed: Vec<Rule>,
    /// Sorted by the first byte of the child's label.
    children: Vec<(u8, Arc<Self>)>,
}

impl Node {
    fn rules_mut(&mut self, pattern_type: PatternType) -> &mut Vec<Rule> {
        match pattern_type {
            PatternType::Literal => &mut self.literal,
            PatternType::Prefixed => &mut self.prefixed,
        }
    }

    fn search(&self, first: u8) -> Result<usize, usize> {
        self.children.binary_search_by_key(&first, |(first, _)| *first)
    }

    /// The child whose label starts `rest`, and what remains of `rest` after that label.
    fn child<'n>(&self, rest: &'n [u8]) -> Option<(&Self, &'n [u8])> {
        let (_, child) = self.children.get(self.search(*rest.first()?).ok()?)?;
        Some((child, rest.strip_prefix(&*child.label)?))
    }

    /// The descendant with this name, which is created if needed.
    fn descend_or_create(&mut self, name: &[u8]) -> &mut Self {
        let mut node = self;
        let mut rest = name;
        while let Some(&first) = rest.first() {
            let at = node.search(first).unwrap_or_else(|at| {
                let mut leaf = Self::default();
                leaf.label = rest.into();
                node.children.insert(at, (first, Arc::new(leaf)));
                at
            });
            node = Arc::make_mut(&mut node.children.get_mut(at).expect("the child exists").1);
            let common = node.label.iter().zip(rest).take_while(|(a, b)| a == b).count();
            node.split_label(common);
            rest = rest.split_at(common).1;
        }
        node
    }

    /// Shortens the label to `len` bytes, by moving the node's content to a new child.
    fn split_label(&mut self, len: usize) {
        let Some(&first) = self.label.get(len) else { return };
        let mut child = std::mem::take(self);
        let (head, tail) = child.label.split_at(len);
        self.label = head.into();
        child.label = tail.into();
        self.children.push((first, Arc::new(child)));
    }

    fn has_rules(&self) -> bool {
        !self.literal.is_empty() || !self.prefixed.is_empty()
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let mut orphans = std::mem::take(&mut self.children);
        while let Some((_, child)) = orphans.pop() {
            if let Some(mut child) = Arc::into_inner(child) {
                orphans.append(&mut child.children);
            }
        }
    }
}

/// Rules for one type of resource.
#[derive(Clone, Default)]
pub(super) struct Table {
    /// Rules for the name `*`.
    wildcard_rules: Vec<Rule>,
    root: Node,
}

impl Table {
    pub(super) fn insert(&mut self, stored: Arc<StoredAcl>) {
        let rules = self.rules_mut(&stored.acl);
        rules.push(Rule::new(stored));
    }

    pub(super) fn remove(&mut self, stored: &StoredAcl) {
        self.rules_mut(&stored.acl).retain(|rule| rule.stored.id != stored.id);
        if !stored.acl.is_for_all_names() {
            self.prune(stored.acl.resource_name.as_bytes());
        }
    }

    fn rules_mut(&mut self, acl: &Acl) -> &mut Vec<Rule> {
        if acl.is_for_all_names() {
            return &mut self.wildcard_rules;
        }
        self.root.descend_or_create(acl.resource_name.as_bytes()).rules_mut(acl.pattern_type)
    }

    /// Removes the node of `name` if it is empty, along with the ancestors that lead to nothing else.
    fn prune(&mut self, name: &[u8]) {
        let is_needed = |(node, rest): &(&Node, &[u8])| {
            node.has_rules() || usize::from(!rest.is_empty()) < node.children.len()
        };
        let unneeded = self.path(name).filter(is_needed).last().map_or(name, |(_, rest)| rest);
        let Some(&first) = unneeded.first() else { return };
        let needed = name.strip_suffix(unneeded).unwrap_or_default();
        self.root.descend_or_create(needed).children.retain(|(other, _)| *other != first);
    }

    /// The nodes whose names are prefixes of `name`, shortest first, each with the rest of `name`.
    fn path<'n>(&self, name: &'n [u8]) -> impl Iterator<Item = (&Node, &'n [u8])> {
        std::iter::successors(Some((&self.root, name)), |&(node, rest)| node.child(rest))
    }

    pub(super) fn is_empty(&self) -> bool {
        self.wildcard_rules.is_empty() && !self.root.has_rules() && self.root.children.is_empty()
    }

    /// All rules, sorted by name.
    fn rules(&self) -> impl Iterator<Item = &Rule> {
        let mut root = Some(&self.root);
        let mut stack = Vec::new();
        let nodes = std::iter::from_fn(move || {
            let node = root.take().or_else(|| stack.pop())?;
            stack.extend(node.children.iter().rev().map(|(_, child)| &**child));
            Some(node)
        });
        self.wildcard_rules
            .iter()
            .chain(nodes.flat_map(|node| node.literal.iter().chain(&node.prefixed)))
    }

    /// Calls `visit` with the rules that apply to `name`, in ascending precedence: the least specific first, and among
    /// equally specific ones the newest first.
    fn visit_applicable_rules<'a>(&'a self, name: &str, mut visit: impl FnMut(&'a Rule)) {
        self.wildcard_rules.iter().rev().for_each(&mut visit);
        for (node, rest) in self.path(name.as_bytes()) {
            node.prefixed.iter().rev().for_each(&mut visit);
            if rest.is_empty() {
                node.literal.iter().rev().for_each(&mut visit);
            }
        }
    }

    /// Whether any rule applies to `name`, regardless of operation, host and permission type.
    pub(super) fn has_rules_for(&self, name: &str) -> bool {
        !self.wildcard_rules.is_empty()
            || self.path(name.as_bytes()).any(|(node, rest)| {
                !node.prefixed.is_empty() || (rest.is_empty() && !node.literal.is_empty())
            })
    }

    /// Returns the most specific ACL that denies the operation, if any. Also sets `allowed` to the most specific ACL
    /// that allows it, unless `allowed` is already set.
    pub(super) fn find_deny_or_record_allow<'a>(
        &'a self,
        name: &str,
        operation: Operation,
        host: &str,
        allowed: &mut Option<&'a Acl>,
    ) -> Option<&'a Acl> {
        let mut denying = None;
        let mut allowing = None;
        self.visit_applicable_rules(name, |rule| match rule.permission {
            _ if !rule.applies_to(operation, host) => {}
            Permission::Deny => denying = Some(&rule.stored.acl),
            Permission::Allow => allowing = Some(&rule.stored.acl),
        });
        *allowed = allowed.or(allowing);
        denying
    }

    /// The ACLs that apply to this name, operation and host, most specific first.
    pub(super) fn matching_acls(&self, name: &str, operation: Operation, host: &str) -> Vec<&Acl> {
        let mut acls = Vec::new();
        self.visit_applicable_rules(name, |rule| {
            acls.extend(rule.applies_to(operation, host).then_some(&rule.stored.acl));
        });
        acls.reverse();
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Principal, ResourceType};

    fn stored(number: u64, name: &str) -> Arc<StoredAcl> {
        let acl = Acl::allow(Principal::user("ada"), Operation::Read, ResourceType::Topic, name);
        Arc::new(StoredAcl { id: Uuid::from_parts(1, number), acl })
    }

    #[test]
    fn removing_all_rules_frees_all_nodes() {
        let names = ["orders", "ord", "orders-eu", "orders-us", "other", "*", "", "é", "è"];
        let acls: Vec<_> = (0..).zip(names).map(|(number, name)| stored(number, name)).collect();
        for first in 0..acls.len() {
            let mut table = Table::default();
            acls.iter().for_each(|acl| table.insert(acl.clone()));
            for (removed, acl) in acls.iter().cycle().skip(first).take(acls.len()).enumerate() {
                assert_eq!(table.rules().count(), acls.len() - removed);
                table.remove(acl);
            }
            assert!(table.is_empty());
        }
    }
}
