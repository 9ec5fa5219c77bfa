//! ACL evaluation with the semantics of Kafka's `StandardAuthorizer`.
//!
//! Rules are indexed by principal, so a decision examines only the rules of the client and of `User:*`, regardless of
//! how many others exist. Deciding does not allocate. The caller chooses which permissions a request requires.

mod table;

use std::fmt;
use std::hash::BuildHasherDefault;
use std::sync::Arc;

use imbl::shared_ptr::DefaultSharedPtr;
use imbl::{GenericHashMap, OrdMap};
use ottla_types::Uuid;

use crate::Principal;
use crate::acl::{Acl, AclFilter, Operation, PatternType, Permission, ResourceType};
use crate::principal::PrehashedHasher;
use table::{StoredAcl, Table};

/// The client being authorized.
#[derive(Clone, Copy, Debug)]
pub struct Client<'a> {
    /// The authenticated principal.
    pub principal: &'a Principal,
    /// The client address as formatted by [`host_name`](crate::host_name).
    pub host: &'a str,
}

/// An operation on a resource that needs authorization.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Action<'a> {
    /// The requested operation.
    pub operation: Operation,
    /// The resource type.
    pub resource_type: ResourceType,
    /// The resource name; [`CLUSTER_NAME`](crate::CLUSTER_NAME) for the cluster.
    pub name: &'a str,
}

/// The result of an authorization check, with the rule that determined it.
///
/// `Display` uses the format of Kafka's authorizer log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision<'a> {
    /// The client is in `super.users`.
    SuperUser,
    /// This ACL allows the action and no ACL denies it.
    Allowed(&'a Acl),
    /// This ACL denies the action.
    Denied(&'a Acl),
    /// There is no ACL for the resource, and `allow.everyone.if.no.acl.found` is set.
    AllowedByDefault,
    /// No ACL allows the action.
    DeniedByDefault,
}

impl Decision<'_> {
    /// Whether the action is allowed.
    pub const fn is_allowed(self) -> bool {
        matches!(self, Self::SuperUser | Self::Allowed(_) | Self::AllowedByDefault)
    }
}

impl fmt::Display for Decision<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SuperUser => f.write_str("SuperUser"),
            Self::Allowed(acl) | Self::Denied(acl) => write!(f, "MatchingAcl(acl={acl})"),
            Self::AllowedByDefault => f.write_str("DefaultAllow"),
            Self::DeniedByDefault => f.write_str("DefaultDeny"),
        }
    }
}

/// The reasons why an action is denied; empty if it is allowed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DenialReasons<'a> {
    /// The DENY ACLs that would have to be deleted.
    pub denials: Vec<&'a Acl>,
    /// The narrowest ACL that would allow the action, if no existing ACL does.
    pub missing: Option<Acl>,
}

/// The rules of one principal: a table for each [`ResourceType`].
#[derive(Clone, Default)]
struct Rules([Arc<Table>; ResourceType::ALL.len()]);

impl Rules {
    fn table(&self, kind: ResourceType) -> Option<&Table> {
        self.0.get(table_index(kind)).map(|table| &**table)
    }

    fn change(&mut self, kind: ResourceType, change: impl Fn(&mut Table)) {
        self.0.get_mut(table_index(kind)).map(Arc::make_mut).into_iter().for_each(change);
    }

    fn is_empty(&self) -> bool {
        self.0.iter().all(|table| table.is_empty())
    }
}

fn table_index(kind: ResourceType) -> usize {
    kind as usize
}

/// The resource patterns that have any ACL.
#[derive(Clone, Default)]
struct Patterns {
    /// One rule for each pattern.
    rules: Rules,
    /// The ACL of that rule, which may have been deleted since, and the pattern's number of ACLs.
    counts: OrdMap<PatternKey, (Arc<StoredAcl>, usize)>,
}

/// The table index, whether the pattern is a prefix, and the resource name.
type PatternKey = (usize, bool, Arc<str>);

impl Patterns {
    fn key(acl: &Acl) -> PatternKey {
        let is_prefixed = acl.pattern_type == PatternType::Prefixed;
        (table_index(acl.resource_type), is_prefixed, acl.resource_name.as_str().into())
    }

    fn insert(&mut self, stored: &Arc<StoredAcl>) {
        let (_, count) = self.counts.entry(Self::key(&stored.acl)).or_insert_with(|| {
            self.rules.change(stored.acl.resource_type, |table| table.insert(Arc::clone(stored)));
            (Arc::clone(stored), 0)
        });
        *count += 1;
    }

    fn remove(&mut self, acl: &Acl) {
        let key = Self::key(acl);
        let (first, count) = self.counts.get_mut(&key).expect("every stored ACL is counted");
        *count -= 1;
        if *count == 0 {
            self.rules.change(acl.resource_type, |table| table.remove(first));
            self.counts.remove(&key);
        }
    }
}

type RulesByPrincipal =
    GenericHashMap<Principal, Rules, BuildHasherDefault<PrehashedHasher>, DefaultSharedPtr>;

/// The ACLs of a cluster, indexed for authorization.
///
/// Clones are cheap and share unchanged data: to update, modify a clone and swap it in.
#[derive(Clone, Default)]
pub struct Authorizer {
    super_users: Arc<[Principal]>,
    by_id: OrdMap<Uuid, Arc<StoredAcl>>,
    by_principal: RulesByPrincipal,
    /// The rules of `User:*`.
    everyone: Rules,
    /// `None` unless `allow.everyone.if.no.acl.found` is set.
    patterns: Option<Patterns>,
}

impl fmt::Debug for Authorizer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authorizer")
            .field("super_users", &self.super_users)
            .field("acls", &self.by_id.len())
            .field("allows_by_default", &self.patterns.is_some())
            .finish_non_exhaustive()
    }
}

impl Authorizer {
    /// Creates an authorizer without ACLs. `allows_by_default` is `allow.everyone.if.no.acl.found`.
    pub fn new(super_users: impl IntoIterator<Item = Principal>, allows_by_default: bool) -> Self {
        Self {
            super_users: super_users.into_iter().collect(),
            patterns: allows_by_default.then(Patterns::default),
            ..Self::default()
        }
    }

    /// Number of ACLs.
    pub fn len(&self) -> usize {
        self.by_id.len()
    }

    /// Whether there are no ACLs.
    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// The ACLs that match `filter`, with their ids, ordered by id.
    pub fn acls<'a>(&'a self, filter: &'a AclFilter) -> impl Iterator<Item = (Uuid, &'a Acl)> {
        let acls = self.by_id.iter().map(|(&id, stored)| (id, &stored.acl));
        acls.filter(|(_, acl)| filter.matches(acl))
    }

    /// Removes and adds ACLs. Unknown ids in `removed` are ignored; an added ACL replaces any ACL with the same id.
    pub fn apply_changes(
        &mut self,
        removed: impl IntoIterator<Item = Uuid>,
        added: impl IntoIterator<Item = (Uuid, Acl)>,
    ) {
        removed.into_iter().for_each(|id| self.remove(id));
        for (id, acl) in added {
            self.remove(id);
            let stored = Arc::new(StoredAcl { id, acl });
            self.change_table(&stored.acl, |table| table.insert(Arc::clone(&stored)));
            self.patterns.iter_mut().for_each(|patterns| patterns.insert(&stored));
            self.by_id.insert(id, stored);
        }
    }

    fn remove(&mut self, id: Uuid) {
        if let Some(stored) = self.by_id.remove(&id) {
            self.change_table(&stored.acl, |table| table.remove(&stored));
            self.patterns.iter_mut().for_each(|patterns| patterns.remove(&stored.acl));
        }
    }

    /// Changes the table that `acl` belongs in.
    fn change_table(&mut self, acl: &Acl, change: impl Fn(&mut Table)) {
        if acl.principal.is_everyone() {
            return self.everyone.change(acl.resource_type, change);
        }
        let rules = self.by_principal.entry(acl.principal.clone()).or_default();
        rules.change(acl.resource_type, change);
        if rules.is_empty() {
            self.by_principal.remove(&acl.principal);
        }
    }

    /// Decides whether `client` may perform `action`.
    pub fn authorize(&self, client: Client<'_>, action: Action<'_>) -> Decision<'_> {
        if self.super_users.contains(client.principal) {
            return Decision::SuperUser;
        }

        let mut allowed = None;
        for table in self.tables(client.principal, action.resource_type) {
            let Action { operation, name, .. } = action;
            if let Some(acl) =
                table.find_deny_or_record_allow(name, operation, client.host, &mut allowed)
            {
                return Decision::Denied(acl);
            }
        }

        let all = self.patterns.as_ref().and_then(|all| all.rules.table(action.resource_type));
        match allowed {
            Some(acl) => Decision::Allowed(acl),
            None if all.is_some_and(|all| !all.has_rules_for(action.name)) => {
                Decision::AllowedByDefault
            }
            None => Decision::DeniedByDefault,
        }
    }

    /// Decides whether `client` may perform `operation` on at least one resource of the type, whether or not that
    /// resource exists.
    ///
    /// Unlike in [`authorize`](Self::authorize), no operation implies another.
    pub fn authorize_by_resource_type(
        &self,
        client: Client<'_>,
        operation: Operation,
        resource_type: ResourceType,
    ) -> Decision<'_> {
        // Like Kafka, first authorize a made-up resource name. That handles super users, `*` ACLs and default access.
        let decision =
            self.authorize(client, Action { operation, resource_type, name: "hardcode" });
        if decision.is_allowed() {
            return decision;
        }

        let tables = || self.tables(client.principal, resource_type);
        let explicit_acls =
            || tables().flat_map(|table| table.explicit_acls(operation, client.host));
        let mut allowing = explicit_acls().filter(|acl| acl.permission == Permission::Allow);
        let is_not_denied =
            |acl: &&Acl| !tables().any(|table| table.denies_pattern(acl, operation, client.host));
        if let Some(acl) = allowing.find(is_not_denied) {
            return Decision::Allowed(acl);
        }

        let mut denials = explicit_acls().filter(|acl| acl.permission == Permission::Deny);
        denials
            .find(|acl| acl.is_for_all_names())
            .map_or(Decision::DeniedByDefault, Decision::Denied)
    }

    /// Returns the ACL changes needed for `client` to be allowed to perform `action`.
    pub fn denial_reasons(&self, client: Client<'_>, action: Action<'_>) -> DenialReasons<'_> {
        if self.authorize(client, action).is_allowed() {
            return DenialReasons::default();
        }
        let tables = self.tables(client.principal, action.resource_type);
        let (allowing, denials): (Vec<_>, Vec<_>) = tables
            .flat_map(|table| table.matching_acls(action.name, action.operation, client.host))
            .partition(|acl| acl.permission == Permission::Allow);
        let missing = allowing.is_empty().then(|| Acl {
            host: client.host.to_owned(),
            ..Acl::allow(
                client.principal.clone(),
                action.operation,
                action.resource_type,
                action.name,
            )
        });
        DenialReasons { denials, missing }
    }

    /// The tables that apply to a principal: its own and that of `User:*`.
    fn tables(&self, principal: &Principal, kind: ResourceType) -> impl Iterator<Item = &Table> {
        let own_rules = self.by_principal.get(principal);
        own_rules.into_iter().chain([&self.everyone]).filter_map(move |rules| rules.table(kind))
    }
}
