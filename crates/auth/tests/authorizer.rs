//! Compares the authorizer with a linear scan of the ACLs after arbitrary changes.

#![allow(clippy::unwrap_used, clippy::indexing_slicing, reason = "tests may panic")]

use std::collections::BTreeMap;

use ottla_auth::{
    Acl, Action, Authorizer, Client, Decision, Operation, PatternType, Permission, Principal,
    ResourceType, WILDCARD,
};
use ottla_testkit::scaled;
use ottla_types::Uuid;
use proptest::prelude::*;

const OPERATIONS: [Operation; 6] = [
    Operation::All,
    Operation::Read,
    Operation::Write,
    Operation::Describe,
    Operation::AlterConfigs,
    Operation::DescribeConfigs,
];
const TYPES: [ResourceType; 2] = [ResourceType::Topic, ResourceType::Group];

/// A reference model of Kafka's documented rules.
struct NaiveAuthorizer {
    acls: BTreeMap<Uuid, Acl>,
    allows_by_default: bool,
}

impl NaiveAuthorizer {
    fn matches_client(acl: &Acl, client: Client<'_>) -> bool {
        (acl.principal == *client.principal || acl.principal.as_str() == "User:*")
            && (acl.host == client.host || acl.host == WILDCARD)
    }

    fn authorize(&self, client: Client<'_>, action: Action<'_>) -> bool {
        if client.principal.name() == "root" {
            return true;
        }
        let resource_acls = || {
            self.acls.values().filter(|acl| {
                let matches_name = match acl.pattern_type {
                    PatternType::Literal => {
                        acl.resource_name == action.name || acl.resource_name == WILDCARD
                    }
                    PatternType::Prefixed => action.name.starts_with(&acl.resource_name),
                };
                acl.resource_type == action.resource_type && matches_name
            })
        };
        let has_acl = |permission, operations: &[Operation]| {
            resource_acls().any(|acl| {
                Self::matches_client(acl, client)
                    && acl.permission == permission
                    && (operations.contains(&acl.operation) || acl.operation == Operation::All)
            })
        };
        let implying = match action.operation {
            Operation::Describe => vec![
                Operation::Describe,
                Operation::Read,
                Operation::Write,
                Operation::Delete,
                Operation::Alter,
            ],
            Operation::DescribeConfigs => {
                vec![Operation::DescribeConfigs, Operation::AlterConfigs]
            }
            other => vec![other],
        };
        !has_acl(Permission::Deny, &[action.operation])
            && (has_acl(Permission::Allow, &implying)
                || self.allows_by_default && resource_acls().next().is_none())
    }

    /// Mirrors the default method of Kafka's `Authorizer` interface.
    fn authorize_by_type(
        &self,
        client: Client<'_>,
        operation: Operation,
        kind: ResourceType,
    ) -> bool {
        let action = Action { operation, resource_type: kind, name: "hardcode" };
        if self.authorize(client, action) {
            return true;
        }
        let patterns = |permission| {
            let acls = self.acls.values().filter(move |acl| {
                acl.resource_type == kind
                    && Self::matches_client(acl, client)
                    && [operation, Operation::All].contains(&acl.operation)
                    && acl.permission == permission
            });
            acls.map(|acl| (acl.pattern_type, acl.resource_name.as_str())).collect::<Vec<_>>()
        };
        let (allowed, denied) = (patterns(Permission::Allow), patterns(Permission::Deny));
        let all_names = (PatternType::Literal, WILDCARD);
        if denied.contains(&all_names) {
            return false;
        }
        allowed.contains(&all_names)
            || allowed.iter().any(|&(pattern, name)| {
                let is_denied =
                    pattern == PatternType::Literal && denied.contains(&(pattern, name));
                let mut prefixes = (1..=name.len()).map(|end| &name[..end]);
                !is_denied
                    && !prefixes.any(|prefix| denied.contains(&(PatternType::Prefixed, prefix)))
            })
    }
}

fn acls() -> impl Strategy<Value = Acl> {
    let name = prop_oneof![1 => Just("*".to_owned()), 6 => "[ab]{1,4}", 3 => "a{8}[ab]{1,3}", 1 => "h(ard(code)?)?"];
    let principal = prop::sample::select(vec!["User:a", "User:b", "User:*", "Group:a"]);
    let host = prop::sample::select(vec!["*", "*", "10.0.0.1", "10.0.0.2"]);
    let rest = (
        prop::sample::select(TYPES.to_vec()),
        prop::bool::ANY,
        prop::sample::select(OPERATIONS.to_vec()),
        prop::bool::weighted(0.3),
    );
    (name, principal, host, rest).prop_map(
        |(name, principal, host, (kind, prefixed, operation, deny))| Acl {
            resource_type: kind,
            resource_name: name,
            pattern_type: if prefixed { PatternType::Prefixed } else { PatternType::Literal },
            principal: principal.parse().unwrap(),
            host: host.to_owned(),
            operation,
            permission: if deny { Permission::Deny } else { Permission::Allow },
        },
    )
}

fn ids() -> impl Strategy<Value = Uuid> {
    (0_u64..24).prop_map(|id| Uuid::from_parts(1, id))
}

/// Ids to remove, and ACLs to add.
type Change = (Vec<Uuid>, Vec<(Uuid, Acl)>);

fn changes() -> impl Strategy<Value = Vec<Change>> {
    let change = (prop::collection::vec(ids(), 0..4), prop::collection::vec((ids(), acls()), 0..6));
    prop::collection::vec(change, 1..6)
}

fn assert_same_decisions(naive: &NaiveAuthorizer, authorizer: &Authorizer) {
    // The long names differ only after their first eight bytes, so the index alone cannot tell them apart.
    let names = [
        "a",
        "b",
        "ab",
        "aba",
        "abab",
        "bb",
        "bbbb",
        "abba",
        "c",
        "aaaaa",
        "aaaaaaaaab",
        "aaaaaaaabba",
        "*",
    ];
    for principal in ["User:a", "User:b", "User:c", "Group:a", "User:root"] {
        let principal: Principal = principal.parse().unwrap();
        for host in ["10.0.0.1", "10.0.0.3"] {
            let client = Client { principal: &principal, host };
            for (operation, resource_type) in
                OPERATIONS.iter().flat_map(|&o| TYPES.map(|kind| (o, kind)))
            {
                for name in names {
                    let action = Action { operation, resource_type, name };
                    assert_same_decision_for_action(naive, authorizer, client, action);
                }
                let decision =
                    authorizer.authorize_by_resource_type(client, operation, resource_type);
                let expected = naive.authorize_by_type(client, operation, resource_type);
                let acls = naive.acls.values();
                assert_eq!(
                    decision.is_allowed(),
                    expected,
                    "{client:?} {operation} {resource_type} {decision}\n{:#?}",
                    acls.collect::<Vec<_>>()
                );
            }
        }
    }
}

fn assert_same_decision_for_action(
    naive: &NaiveAuthorizer,
    authorizer: &Authorizer,
    client: Client<'_>,
    action: Action<'_>,
) {
    let decision = authorizer.authorize(client, action);
    let acls: Vec<_> = naive.acls.values().collect();
    let expected = naive.authorize(client, action);
    assert_eq!(decision.is_allowed(), expected, "{client:?} {action:?} {decision}\n{acls:#?}");
    if let Decision::Allowed(acl) | Decision::Denied(acl) = decision {
        assert!(acls.contains(&acl));
    }
    // Removing the reported DENY ACLs and adding the reported missing ACL must make the action allowed.
    let obstacles = authorizer.denial_reasons(client, action);
    assert_eq!(obstacles == Default::default(), expected);
    let removed = naive.acls.iter().filter(|(_, acl)| obstacles.denials.contains(acl));
    let mut changed = authorizer.clone();
    changed.apply_changes(
        removed.map(|(&id, _)| id),
        obstacles.missing.map(|acl| (Uuid::from_parts(2, 0), acl)),
    );
    assert!(changed.authorize(client, action).is_allowed());
}

proptest! {
    #![proptest_config(ProptestConfig { cases: scaled(200), ..ProptestConfig::default() })]

    #[test]
    fn decisions_match_linear_scan(changes in changes(), allows_by_default: bool) {
        let mut naive = NaiveAuthorizer { acls: BTreeMap::new(), allows_by_default };
        let mut authorizer = Authorizer::new([Principal::user("root")], allows_by_default);
        for (removed, added) in changes {
            let before = authorizer.clone();
            let count = before.len();
            authorizer.apply_changes(removed.iter().copied(), added.iter().cloned());
            naive.acls.retain(|id, _| !removed.contains(id));
            naive.acls.extend(added);
            assert_same_decisions(&naive, &authorizer);
            prop_assert_eq!(authorizer.len(), naive.acls.len());
            prop_assert_eq!(before.len(), count);
        }
    }
}

#[test]
fn decision_reports_the_matching_rule() {
    let alice = Principal::user("alice");
    let allow = Acl::allow(alice.clone(), Operation::Write, ResourceType::Topic, "orders");
    let deny = Acl {
        permission: Permission::Deny,
        pattern_type: PatternType::Prefixed,
        ..Acl::allow(Principal::everyone(), Operation::Read, ResourceType::Topic, "or")
    };
    let mut authorizer = Authorizer::new([Principal::user("root")], true);
    authorizer
        .apply_changes([], [(Uuid::ONE, allow.clone()), (Uuid::from_parts(0, 2), deny.clone())]);
    let decide = |principal: &Principal, operation, name| {
        let action = Action { operation, resource_type: ResourceType::Topic, name };
        authorizer.authorize(Client { principal, host: "10.0.0.1" }, action).to_string()
    };
    assert_eq!(decide(&Principal::user("root"), Operation::Read, "orders"), "SuperUser");
    assert_eq!(decide(&alice, Operation::Describe, "orders"), format!("MatchingAcl(acl={allow})"));
    assert_eq!(decide(&alice, Operation::Read, "orders"), format!("MatchingAcl(acl={deny})"));
    assert_eq!(decide(&alice, Operation::Alter, "orders"), "DefaultDeny");
    assert_eq!(decide(&alice, Operation::Alter, "bills"), "DefaultAllow");
}
