//! Decides which of the source's ACLs a mirror adds and removes.
//!
//! Only literal ACLs are added: a prefix or a wildcard would also open this cluster's own resources.

use std::collections::{BTreeMap, BTreeSet};

use ottla_auth::{Acl, Operation, PatternType, Permission, Principal, ResourceType};

/// A user who does not exist. An ACL for it marks the one beside it as a fence.
const FENCE_MARKER: &str = "ottla-mirror-fence";

/// The resources whose ACLs are copied.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct AclScope {
    /// The mirrored topics that exist on the source.
    pub topics: BTreeSet<String>,
    /// This cluster's topics that are still mirrors, including those that the source has deleted.
    pub local_topics: BTreeSet<String>,
    /// The groups with offsets in them.
    pub groups: BTreeSet<String>,
    /// The transactional ids that the source knows.
    pub transactional_ids: BTreeSet<String>,
    /// The topics that have been promoted. Their ACLs belong to this cluster.
    pub promoted_topics: BTreeSet<String>,
    /// The groups with offsets in those.
    pub promoted_groups: BTreeSet<String>,
    /// The principal on this cluster for one on the source.
    pub principals: BTreeMap<String, String>,
}

/// The changes to this cluster's ACLs. Apply them in the order of the fields, so that no step grants too much.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct AclPlan {
    /// The DENY ACLs to add.
    pub add_denies: Vec<Acl>,
    /// The ALLOW ACLs to remove.
    pub remove_allows: Vec<Acl>,
    /// The ALLOW ACLs to add.
    pub add_allows: Vec<Acl>,
    /// The DENY ACLs to remove.
    pub remove_denies: Vec<Acl>,
    /// The ACLs that stay, but are no longer the mirror's.
    pub release: Vec<Acl>,
}

/// The ACLs with which a promotion denies all writes to a topic of the source, in the order in which they are added. The
/// first one tells the second from an administrator's, so that neither is copied.
pub fn fence_acls(topic: &str) -> [Acl; 2] {
    [Principal::user(FENCE_MARKER), Principal::everyone()].map(|principal| Acl {
        permission: Permission::Deny,
        ..Acl::allow(principal, Operation::Write, ResourceType::Topic, topic)
    })
}

/// The ACLs of the fences among `acls`.
fn find_fences(acls: &[Acl]) -> BTreeSet<Acl> {
    let marker = Principal::user(FENCE_MARKER);
    let markers = acls.iter().filter(|acl| acl.principal == marker);

    markers.flat_map(|acl| fence_acls(&acl.resource_name)).collect()
}

/// Plans the ACLs. `source` and `target` are all ACLs of the two clusters, and `owned` those that the mirror has added.
pub fn plan_acls(
    source: &[Acl],
    target: &BTreeSet<Acl>,
    owned: &BTreeSet<Acl>,
    scope: &AclScope,
) -> AclPlan {
    let fences = find_fences(source);
    let source = source.iter().filter(|acl| !fences.contains(acl));
    let source = Vec::from_iter(source.map(|acl| map_principal(acl, &scope.principals)));
    let mut wanted = wanted_acls(&source, scope);
    let mut plan = AclPlan::default();

    let promoted_writers = writers(target.iter().filter(|acl| {
        acl.resource_type == ResourceType::Topic
            && scope.promoted_topics.contains(&acl.resource_name)
    }));
    let allows_writer = |acl: &&Acl| {
        acl.resource_type == ResourceType::TransactionalId
            && acl.permission == Permission::Allow
            && includes(&promoted_writers, &acl.principal)
    };
    let promoted_ids = target.iter().filter(allows_writer).map(|acl| acl.resource_name.as_str());
    let promoted_ids = BTreeSet::from_iter(promoted_ids);

    let mut idle = BTreeSet::new();
    for acl in owned.difference(&wanted) {
        // An id's DENY limits the promoted writer, whereas another principal's ALLOW can still be revoked.
        let is_for_promoted_writer = match acl.permission {
            Permission::Allow => allows_writer(&acl),
            Permission::Deny => promoted_ids.contains(acl.resource_name.as_str()),
        };

        match ownership(acl, scope, is_for_promoted_writer) {
            Ownership::Released => plan.release.push(acl.clone()),
            Ownership::Abandoned => plan.remove(acl),
            Ownership::Kept => drop(idle.insert(acl.clone())),
        }
    }

    // An ACL that the source still implies stays, even if its group or transactional id is idle. So do its limits.
    let mut implied = BTreeSet::new();
    for kind in [ResourceType::Topic, ResourceType::Group, ResourceType::TransactionalId] {
        let names = idle.iter().filter(|it| it.resource_type == kind);
        implied.extend(narrow(&source, kind, &names.map(|it| it.resource_name.clone()).collect()));
    }
    wanted.extend(implied.iter().filter(|acl| acl.permission == Permission::Deny).cloned());

    for acl in idle.difference(&implied) {
        // The mirror of a topic that the source has deleted still has its records.
        let protects_copy = acl.permission == Permission::Deny
            && acl.resource_type == ResourceType::Topic
            && !scope.topics.contains(&acl.resource_name);
        if !protects_copy {
            plan.remove(acl);
        }
    }

    for acl in wanted.difference(target) {
        match acl.permission {
            Permission::Deny => plan.add_denies.push(acl.clone()),
            Permission::Allow => plan.add_allows.push(acl.clone()),
        }
    }
    plan
}

impl AclPlan {
    fn remove(&mut self, acl: &Acl) {
        match acl.permission {
            Permission::Allow => self.remove_allows.push(acl.clone()),
            Permission::Deny => self.remove_denies.push(acl.clone()),
        }
    }
}

/// What becomes of an ACL that the mirror has added, and would not add now.
enum Ownership {
    /// The application of a promoted topic may need it here, although the source is being cleaned up.
    Released,
    /// Its topic is no longer mirrored, and another may get the name.
    Abandoned,
    /// It still follows the source.
    Kept,
}

/// Only positive evidence releases an ACL, because a list of the source's groups may be incomplete.
fn ownership(acl: &Acl, scope: &AclScope, is_for_promoted_writer: bool) -> Ownership {
    let name = &acl.resource_name;

    match acl.resource_type {
        ResourceType::Topic if scope.promoted_topics.contains(name) => Ownership::Released,
        ResourceType::Topic
            if !scope.topics.contains(name) && !scope.local_topics.contains(name) =>
        {
            Ownership::Abandoned
        }
        ResourceType::Group
            if scope.promoted_groups.contains(name) && !scope.groups.contains(name) =>
        {
            Ownership::Released
        }
        ResourceType::TransactionalId if is_for_promoted_writer => Ownership::Released,
        ResourceType::Topic | ResourceType::Group | ResourceType::TransactionalId => {
            Ownership::Kept
        }
        // A mirror never adds these, whatever its state says.
        _ => Ownership::Released,
    }
}

/// Whether an ACL for `principal` applies to one of `principals`.
fn includes(principals: &BTreeSet<Principal>, principal: &Principal) -> bool {
    principals.contains(principal)
        || principals.iter().any(|it| it.is_everyone() || principal.is_everyone())
}

/// The principals that these ACLs allow to write.
fn writers<'a>(acls: impl Iterator<Item = &'a Acl>) -> BTreeSet<Principal> {
    let allows_write =
        |acl: &&Acl| acl.permission == Permission::Allow && acl.operation.allows(Operation::Write);
    acls.filter(allows_write).map(|acl| acl.principal.clone()).collect()
}

fn wanted_acls(source: &[Acl], scope: &AclScope) -> BTreeSet<Acl> {
    let mut wanted = narrow(source, ResourceType::Topic, &scope.topics);

    // Nothing else links a transactional id to a topic.
    let writers = writers(wanted.iter());

    let is_named = |acl: &&Acl| {
        acl.resource_type == ResourceType::TransactionalId
            && acl.pattern_type == PatternType::Literal
            && !acl.is_for_all_names()
    };
    let mut ids = scope.transactional_ids.clone();
    ids.extend(source.iter().filter(is_named).map(|acl| acl.resource_name.clone()));

    let mut on_ids = narrow(source, ResourceType::TransactionalId, &ids);
    on_ids.retain(|acl| acl.permission == Permission::Deny || includes(&writers, &acl.principal));
    let allowed = on_ids.iter().filter(|acl| acl.permission == Permission::Allow);
    let allowed = BTreeSet::from_iter(allowed.map(|acl| acl.resource_name.clone()));

    wanted.extend(on_ids.into_iter().filter(|acl| allowed.contains(&acl.resource_name)));
    wanted.extend(narrow(source, ResourceType::Group, &scope.groups));
    wanted
}

/// One literal ACL for each of `names` to which an ACL applies.
fn narrow(acls: &[Acl], kind: ResourceType, names: &BTreeSet<String>) -> BTreeSet<Acl> {
    let mut narrowed = BTreeSet::new();

    for acl in acls.iter().filter(|acl| acl.resource_type == kind) {
        let start = if acl.is_for_all_names() { "" } else { acl.resource_name.as_str() };
        let is_prefix = acl.pattern_type == PatternType::Prefixed || acl.is_for_all_names();
        let applies = |name: &&String| *name == start || (is_prefix && name.starts_with(start));

        // A literal ACL for a group named `*` would be a wildcard.
        let matching = names.range(start.to_owned()..).take_while(applies);
        narrowed.extend(matching.filter(|name| *name != ottla_auth::WILDCARD).map(|name| Acl {
            resource_name: name.clone(),
            pattern_type: PatternType::Literal,
            ..acl.clone()
        }));
    }
    narrowed
}

fn map_principal(acl: &Acl, principals: &BTreeMap<String, String>) -> Acl {
    let mapped = principals.get(acl.principal.as_str()).and_then(|it| it.parse().ok());
    Acl { principal: mapped.unwrap_or_else(|| acl.principal.clone()), ..acl.clone() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A name that ends in `+` is a prefix.
    fn allow(user: &str, operation: Operation, kind: ResourceType, name: &str) -> Acl {
        let pattern_type =
            if name.ends_with('+') { PatternType::Prefixed } else { PatternType::Literal };
        Acl {
            pattern_type,
            ..Acl::allow(Principal::user(user), operation, kind, name.trim_end_matches('+'))
        }
    }

    fn topic(user: &str, operation: Operation, name: &str) -> Acl {
        allow(user, operation, ResourceType::Topic, name)
    }

    fn deny(acl: Acl) -> Acl {
        Acl { permission: Permission::Deny, ..acl }
    }

    fn scope() -> AclScope {
        AclScope {
            topics: ["orders".to_owned()].into(),
            groups: ["billing".to_owned(), "*".to_owned()].into(),
            transactional_ids: ["shop-1".to_owned(), "other-1".to_owned()].into(),
            principals: [("User:old".to_owned(), "User:new".to_owned())].into(),
            ..AclScope::default()
        }
    }

    #[test]
    fn added_acls_are_literal_and_only_for_mirrored_resources() {
        let source = [
            topic("old", Operation::Write, "ord+"),
            topic("reader", Operation::Read, "payments"),
            deny(topic("intern", Operation::All, "*")),
            allow("reader", Operation::Read, ResourceType::Group, "*"),
            allow("old", Operation::Write, ResourceType::TransactionalId, "shop-+"),
            allow("reader", Operation::Write, ResourceType::TransactionalId, "other-1"),
            allow("old", Operation::Alter, ResourceType::Cluster, "kafka-cluster"),
        ];
        let plan = plan_acls(&source, &BTreeSet::new(), &BTreeSet::new(), &scope());

        assert_eq!(plan.add_denies, [deny(topic("intern", Operation::All, "orders"))]);
        assert_eq!(
            BTreeSet::from_iter(plan.add_allows),
            [
                topic("new", Operation::Write, "orders"),
                allow("reader", Operation::Read, ResourceType::Group, "billing"),
                allow("new", Operation::Write, ResourceType::TransactionalId, "shop-1"),
            ]
            .into()
        );
    }

    #[test]
    fn only_owned_acls_are_removed_and_none_of_a_promoted_or_deleted_topic_that_protects_it() {
        let revoked = topic("a", Operation::Read, "orders");
        let promoted = topic("a", Operation::Read, "moved");
        let owned = BTreeSet::from([
            revoked.clone(),
            promoted.clone(),
            deny(topic("b", Operation::Read, "deleted")),
        ]);
        let mut target = owned.clone();
        target.insert(topic("operator", Operation::Read, "orders"));

        let scope = AclScope {
            promoted_topics: ["moved".to_owned()].into(),
            local_topics: ["deleted".to_owned()].into(),
            ..scope()
        };
        let expected =
            AclPlan { remove_allows: vec![revoked], release: vec![promoted], ..AclPlan::default() };
        assert_eq!(plan_acls(&[], &target, &owned, &scope), expected);
    }

    #[test]
    fn fence_is_not_copied_but_an_administrators_deny_is() {
        let [marker, deny] = fence_acls("orders");
        let added = |source: &[Acl]| {
            plan_acls(source, &BTreeSet::new(), &BTreeSet::new(), &scope()).add_denies
        };

        assert_eq!(added(&[marker, deny.clone()]), []);
        assert_eq!(added(std::slice::from_ref(&deny)), [deny]);
    }

    #[test]
    fn acls_of_a_topic_that_is_no_longer_mirrored_are_removed_and_those_of_the_cluster_never() {
        let source = [topic("a", Operation::Read, "*")];
        let abandoned = topic("a", Operation::Read, "excluded");
        let forged = deny(allow("a", Operation::Alter, ResourceType::Cluster, "kafka-cluster"));
        let owned = BTreeSet::from([abandoned.clone(), forged.clone()]);

        let plan = plan_acls(&source, &owned, &owned, &AclScope::default());
        let expected =
            AclPlan { remove_allows: vec![abandoned], release: vec![forged], ..AclPlan::default() };
        assert_eq!(plan, expected);
    }

    #[test]
    fn group_that_is_not_listed_still_follows_the_source_after_a_promotion() {
        let group = |name| allow("a", Operation::Read, ResourceType::Group, name);
        let owned = BTreeSet::from([group("idle"), group("moved"), group("revoked")]);
        let source = [group("idle"), deny(group("id+"))];

        let scope = AclScope {
            promoted_topics: ["t".to_owned()].into(),
            promoted_groups: ["moved".to_owned()].into(),
            ..AclScope::default()
        };
        let expected = AclPlan {
            add_denies: vec![deny(group("idle"))],
            remove_allows: vec![group("revoked")],
            release: vec![group("moved")],
            ..AclPlan::default()
        };
        assert_eq!(plan_acls(&source, &owned, &owned, &scope), expected);
    }

    #[test]
    fn transactional_id_of_a_promoted_topic_is_released_with_its_denies() {
        let id = |user| allow(user, Operation::Write, ResourceType::TransactionalId, "shop-1");
        let owned = BTreeSet::from([id("app"), deny(id("intern"))]);
        let mut target = owned.clone();
        target.insert(topic("*", Operation::Write, "t"));

        let scope = AclScope { promoted_topics: ["t".to_owned()].into(), ..AclScope::default() };
        let expected = AclPlan { release: Vec::from_iter(owned.clone()), ..AclPlan::default() };
        assert_eq!(plan_acls(&[], &target, &owned, &scope), expected);
    }

    #[test]
    fn deny_stays_beside_an_allow_that_was_released_earlier_and_other_allows_are_revoked() {
        let id = |user| allow(user, Operation::Write, ResourceType::TransactionalId, "shop-1");
        let owned = BTreeSet::from([id("other"), deny(id("intern"))]);
        let mut target = owned.clone();
        target.extend([id("app"), topic("app", Operation::Write, "t")]);

        let scope = AclScope { promoted_topics: ["t".to_owned()].into(), ..AclScope::default() };
        let expected = AclPlan {
            remove_allows: vec![id("other")],
            release: vec![deny(id("intern"))],
            ..AclPlan::default()
        };
        assert_eq!(plan_acls(&[], &target, &owned, &scope), expected);
    }
}
