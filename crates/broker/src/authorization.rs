//! Authorizes requests against the cluster's ACLs.
//!
//! Every decision uses the current ACLs, so a request that has waited never uses stale ones. Handlers authorize through
//! the methods of [`RequestContext`]; [`table`] lists the permissions that each API requires.

mod acls;
mod audit;
mod table;
#[cfg(test)]
pub(crate) mod testing;

use std::sync::Arc;

use ottla_auth::{
    Acl, Action, CLUSTER_NAME, Client, Decision, Operation, PatternType, Permission, Principal,
    ResourceType,
};
use ottla_config::AuthorizerConfig;
use ottla_links::NodeContext;
use ottla_metadata::ImageDelta;
use ottla_types::{ErrorCode, MonoTime, TopicId};

use crate::authentication::Identity;
use crate::request::RequestContext;
use acls::{AclStore, Acls};
pub use audit::AUDIT_LOGGER;
use audit::{AuditLog, Entry};
use table::Refused;

/// The node's authorizer; everything is allowed if none is configured.
#[derive(Debug)]
pub(crate) struct Authorization(Option<Arc<Rules>>);

#[derive(Debug)]
struct Rules {
    acls: AclStore,
    audit: AuditLog,
}

impl Authorization {
    /// Allows only super users until [`Self::complete_loading`].
    ///
    /// # Errors
    /// Fails if `super.users` is malformed.
    pub(crate) fn new(config: Option<&AuthorizerConfig>) -> Result<Self, String> {
        let Some(config) = config else { return Ok(Self(None)) };
        let parse = |user: &String| {
            user.parse::<Principal>().map_err(|error| format!("super.users: {error}"))
        };
        let super_users = config.super_users.iter().map(parse).collect::<Result<Vec<_>, _>>()?;
        let acls = AclStore::new(super_users, config.allows_without_acl);
        Ok(Self(Some(Arc::new(Rules { acls, audit: AuditLog::default() }))))
    }

    /// Starts using the ACLs. Call this once the metadata includes all ACLs committed before the node started.
    pub(crate) fn complete_loading(&self) {
        self.0.iter().for_each(|rules| rules.acls.complete_loading());
    }

    /// Whether the ACLs are loaded. Until then, only super users are allowed.
    pub(crate) fn is_loaded(&self) -> bool {
        self.0.as_ref().is_none_or(|rules| rules.acls.is_loaded())
    }

    /// Completes when the ACLs are loaded.
    pub(crate) async fn loaded(&self) {
        if let Some(rules) = &self.0 {
            rules.acls.loaded().await;
        }
    }

    /// Whether an authorizer is configured.
    pub(crate) fn is_on(&self) -> bool {
        self.0.is_some()
    }

    /// Applies ACL changes, before the metadata image that contains them is published.
    pub(crate) fn apply(&self, delta: &ImageDelta) {
        let Some(rules) = self.0.as_ref().filter(|_| !delta.acls.is_empty()) else { return };
        let removed = delta.acls.iter().filter(|(_, change)| change.new.is_none());
        let added = delta.acls.iter().filter_map(|(id, change)| {
            let acl = change.new.as_ref()?;
            let read = acl_of(acl);
            if read.is_none() {
                // Logged as an error because the ignored ACL might be a DENY rule.
                tracing::error!(%id, ?acl, "ignoring ACL with an unknown code");
            }
            Some((*id, read?))
        });
        rules.acls.change(removed.map(|(id, _)| *id), added);
    }

    /// A client's permissions for one request.
    pub(crate) fn rights(
        &self,
        identity: Arc<Identity>,
        api: &'static str,
        now: MonoTime,
    ) -> Rights {
        Rights { identity, rules: self.0.clone(), api, now }
    }
}

/// Converts an ACL from the metadata; `None` if it contains an unknown code.
pub(crate) fn acl_of(acl: &ottla_metadata::Acl) -> Option<Acl> {
    Some(Acl {
        resource_type: ResourceType::from_code(acl.resource_type).ok()?,
        resource_name: acl.resource_name.clone(),
        pattern_type: PatternType::from_code(acl.pattern_type).ok()?,
        principal: acl.principal.parse().ok()?,
        host: acl.host.clone(),
        operation: Operation::from_code(acl.operation).ok()?,
        permission: Permission::from_code(acl.permission_type).ok()?,
    })
}

/// The permissions of the client that sent a request.
#[derive(Clone, Debug)]
pub(crate) struct Rights {
    pub(crate) identity: Arc<Identity>,
    rules: Option<Arc<Rules>>,
    api: &'static str,
    now: MonoTime,
}

impl Rights {
    /// Whether the client may perform the operation. A denial is written to the audit log.
    pub(crate) fn allow(&self, operation: Operation, kind: ResourceType, name: &str) -> bool {
        self.decide(operation, kind, name, true)
    }

    /// Like [`Self::allow`], but a denial is not logged. Used to filter responses.
    pub(crate) fn shows(&self, operation: Operation, kind: ResourceType, name: &str) -> bool {
        self.decide(operation, kind, name, false)
    }

    /// Whether an authorizer is configured; without one, every client may do everything.
    pub(crate) fn are_limited(&self) -> bool {
        self.rules.is_some()
    }

    /// Whether the client may perform the operation on the cluster.
    pub(crate) fn allow_cluster(&self, operation: Operation) -> bool {
        self.allow(operation, ResourceType::Cluster, CLUSTER_NAME)
    }

    /// Whether the client may perform the operation on at least one resource of this type.
    pub(crate) fn allow_some(&self, operation: Operation, kind: ResourceType) -> bool {
        let Some(rules) = &self.rules else { return true };
        match &**rules.acls.current() {
            Acls::Loading(super_users) => super_users.contains(&self.identity.principal),
            Acls::Loaded(acls) => {
                acls.authorize_by_resource_type(self.client(), operation, kind).is_allowed()
            }
        }
    }

    /// Whether the client is denied everything for now, because the ACLs are not loaded.
    pub(crate) fn awaits_acls(&self) -> bool {
        self.rules.as_ref().is_some_and(|rules| {
            matches!(&**rules.acls.current(), Acls::Loading(users) if !users.contains(&self.identity.principal))
        })
    }

    /// The client's authorized operations on a resource, as a bit field indexed by operation code (KIP-430).
    pub(crate) fn operations(&self, kind: ResourceType, name: &str) -> i32 {
        let possible = match kind {
            ResourceType::Topic => &[
                Operation::Read,
                Operation::Write,
                Operation::Create,
                Operation::Describe,
                Operation::Delete,
                Operation::Alter,
                Operation::DescribeConfigs,
                Operation::AlterConfigs,
            ][..],
            ResourceType::Group => &[
                Operation::Read,
                Operation::Describe,
                Operation::Delete,
                Operation::DescribeConfigs,
                Operation::AlterConfigs,
            ],
            ResourceType::Cluster => &[
                Operation::Create,
                Operation::ClusterAction,
                Operation::DescribeConfigs,
                Operation::AlterConfigs,
                Operation::IdempotentWrite,
                Operation::Alter,
                Operation::Describe,
            ],
            _ => &[],
        };
        let allowed = possible.iter().filter(|operation| self.shows(**operation, kind, name));
        allowed.fold(0, |bits, operation| bits | 1 << operation.code())
    }

    fn client(&self) -> Client<'_> {
        Client { principal: &self.identity.principal, host: &self.identity.host }
    }

    fn decide(&self, operation: Operation, kind: ResourceType, name: &str, logged: bool) -> bool {
        let Some(rules) = &self.rules else { return true };
        let action = Action { operation, resource_type: kind, name };
        let acls = rules.acls.current();
        let decision = match &**acls {
            Acls::Loaded(acls) => Some(acls.authorize(self.client(), action)),
            Acls::Loading(users) => {
                users.contains(&self.identity.principal).then_some(Decision::SuperUser)
            }
        };
        let is_allowed = decision.is_some_and(Decision::is_allowed);
        let rule: &dyn std::fmt::Display = match &decision {
            Some(decision) => decision,
            None => &"AuthorizerNotReady",
        };
        rules.audit.decided(&Entry { rights: self, action, is_allowed, rule }, logged);
        is_allowed
    }
}

/// Authorization checks, driven by the permissions that the request's API requires.
impl RequestContext {
    /// Checks the topic permission that the API requires.
    pub(crate) fn check_topic(&self, name: &str) -> Result<(), ErrorCode> {
        self.check(ResourceType::Topic, name)
    }

    /// Like [`Self::check_topic`], but identifies the topic by `id` if it is set.
    pub(crate) fn check_topic_at(
        &self,
        node: &NodeContext,
        id: Option<TopicId>,
        name: &str,
    ) -> Result<(), ErrorCode> {
        if !self.rights.are_limited() {
            return Ok(());
        }
        let Some(id) = id else { return self.check_topic(name) };
        // A partition may be open before the image that contains its topic is published. Without a topic name, deny
        // access.
        let image = node.image.load();
        let topic = image.topic_by_id(id).ok_or(ErrorCode::UnknownTopicId)?;
        self.check_topic(&topic.name)
    }

    /// Checks the group permission that the API requires.
    pub(crate) fn check_group(&self, id: &str) -> Result<(), ErrorCode> {
        self.check(ResourceType::Group, id)
    }

    /// Checks the transactional id permission that the API requires.
    pub(crate) fn check_transactional_id(&self, id: &str) -> Result<(), ErrorCode> {
        self.check(ResourceType::TransactionalId, id)
    }

    /// Checks the cluster permission that the API requires.
    pub(crate) fn check_cluster(&self) -> Result<(), ErrorCode> {
        self.check(ResourceType::Cluster, CLUSTER_NAME)
    }

    /// Whether a listing may include this topic. Unlike with [`Self::check_topic`], a denial is not logged.
    pub(crate) fn shows_topic(&self, name: &str) -> bool {
        self.rights.shows(Operation::Describe, ResourceType::Topic, name)
    }

    /// Whether the client may create a topic, including through auto-creation.
    pub(crate) fn may_create(&self, topic: &str) -> bool {
        self.rights.shows(Operation::Create, ResourceType::Cluster, CLUSTER_NAME)
            || self.rights.allow(Operation::Create, ResourceType::Topic, topic)
    }

    /// The client's authorized operations on a topic, as a bit field.
    pub(crate) fn topic_operations(&self, name: &str) -> i32 {
        self.rights.operations(ResourceType::Topic, name)
    }

    /// The client's authorized operations on a group, as a bit field.
    pub(crate) fn group_operations(&self, id: &str) -> i32 {
        self.rights.operations(ResourceType::Group, id)
    }

    /// The client's authorized operations on the cluster, as a bit field; 0 if it may not describe the cluster.
    pub(crate) fn cluster_operations(&self) -> i32 {
        match self.check_cluster() {
            Ok(()) => self.rights.operations(ResourceType::Cluster, CLUSTER_NAME),
            Err(_) => 0,
        }
    }

    fn check(&self, kind: ResourceType, name: &str) -> Result<(), ErrorCode> {
        if !self.rights.are_limited() {
            return Ok(());
        }
        let needs = table::needs(self.api).unwrap_or_default().iter();
        for need in needs.filter(|need| need.kind == kind) {
            let is_logged = matches!(need.refused, Refused::Answer | Refused::Item);
            if self.rights.decide(need.operation, kind, name, is_logged) {
                return Ok(());
            }
            if need.refused != Refused::Otherwise {
                break;
            }
        }
        Err(table::error_code(kind))
    }
}

#[cfg(test)]
mod tests {
    use ottla_metadata::{Acl as Stored, Changed};
    use ottla_protocol::ApiKey;
    use ottla_types::Uuid;

    use super::*;

    fn stored(operation: Operation, topic: &str) -> Arc<Stored> {
        Arc::new(Stored {
            resource_type: ResourceType::Topic.code(),
            resource_name: topic.to_owned(),
            pattern_type: PatternType::Literal.code(),
            principal: "User:ada".to_owned(),
            host: "*".to_owned(),
            operation: operation.code(),
            permission_type: Permission::Allow.code(),
        })
    }

    fn ada(authorization: &Authorization) -> Rights {
        let (principal, host) = (Principal::user("ada"), "10.0.0.1".to_owned());
        let identity = Arc::new(Identity { principal, by_token: false, host });
        authorization.rights(identity, "Produce", MonoTime::ZERO)
    }

    #[test]
    fn rights_are_those_of_the_newest_metadata() {
        let config = AuthorizerConfig {
            super_users: vec!["User:root".to_owned()],
            allows_without_acl: false,
        };
        let authorization = Authorization::new(Some(&config)).unwrap();
        authorization.complete_loading();
        let may_write = |rights: &Rights| rights.allow(Operation::Write, ResourceType::Topic, "t");
        let before = ada(&authorization);
        assert!(!may_write(&before));
        let change = |old, new| ImageDelta {
            acls: vec![(Uuid::ONE, Changed { old, new })],
            ..Default::default()
        };
        let acl = stored(Operation::Write, "t");
        authorization.apply(&change(None, Some(acl.clone())));
        let after = ada(&authorization);
        assert!(
            may_write(&after) && may_write(&before),
            "a request that has waited sees the change"
        );
        assert!(after.allow_some(Operation::Write, ResourceType::Topic));
        let bits = after.operations(ResourceType::Topic, "t");
        assert_eq!(bits, 1 << Operation::Write.code() | 1 << Operation::Describe.code());
        authorization.apply(&change(Some(acl), None));
        assert!(!may_write(&ada(&authorization)));
    }

    #[test]
    fn only_super_users_are_allowed_until_the_acls_are_loaded() {
        for (super_user, is_allowed) in [("User:root", false), ("User:ada", true)] {
            let super_users = vec![super_user.to_owned()];
            let config = AuthorizerConfig { super_users, allows_without_acl: true };
            let authorization = Authorization::new(Some(&config)).unwrap();
            let change = Changed { old: None, new: Some(stored(Operation::Write, "t")) };
            authorization
                .apply(&ImageDelta { acls: vec![(Uuid::ONE, change)], ..Default::default() });
            let rights = ada(&authorization);
            let decisions = || {
                [
                    rights.allow(Operation::Write, ResourceType::Topic, "t"),
                    rights.allow_cluster(Operation::Describe),
                    rights.allow_some(Operation::Write, ResourceType::Topic),
                    !rights.awaits_acls(),
                ]
            };
            assert_eq!(decisions(), [is_allowed; 4]);
            authorization.complete_loading();
            assert_eq!(decisions(), [true; 4]);
        }
    }

    #[test]
    fn an_api_is_served_by_its_row() {
        let (cluster, topic) = (ResourceType::Cluster, ResourceType::Topic);
        let may = |api, operation, kind, name| {
            testing::request_of(api, 0, Some(&[(operation, kind, name)]))
        };
        let produce = may(ApiKey::Produce, Operation::Write, topic, "t");
        assert_eq!(produce.check_topic("t"), Ok(()));
        assert_eq!(produce.check_topic("u"), Err(ErrorCode::TopicAuthorizationFailed));
        // Either permission is sufficient.
        for operation in [Operation::Alter, Operation::ClusterAction] {
            let markers = may(ApiKey::WriteTxnMarkers, operation, cluster, CLUSTER_NAME);
            assert_eq!(markers.check_cluster(), Ok(()));
        }
        let markers = may(ApiKey::WriteTxnMarkers, Operation::Create, cluster, CLUSTER_NAME);
        assert_eq!(markers.check_cluster(), Err(ErrorCode::ClusterAuthorizationFailed));
        // A resource type that is missing from the API's row is denied, unless there is no authorizer.
        assert!(markers.check_group("g").is_err());
        let free = testing::request_of(ApiKey::WriteTxnMarkers, 0, None);
        assert_eq!((free.check_group("g"), free.cluster_operations()), (Ok(()), 0x1fa0));
        assert_eq!((free.topic_operations("t"), free.group_operations("g")), (0x0df8, 0x0d48));
    }

    #[test]
    fn topics_are_created_by_a_right_to_the_cluster_or_the_topic() {
        let (cluster, topic) = (ResourceType::Cluster, ResourceType::Topic);
        let may = |kind, name| {
            let may = [(Operation::Create, kind, name)];
            let ctx = testing::request_of(ApiKey::Metadata, 9, Some(&may));
            (ctx.may_create("t"), ctx.may_create("u"))
        };
        assert_eq!(may(cluster, CLUSTER_NAME), (true, true));
        assert_eq!(may(topic, "t"), (true, false));
    }

    #[test]
    fn without_an_authorizer_everything_is_allowed() {
        let rights = ada(&Authorization::new(None).unwrap());
        assert!(rights.allow_cluster(Operation::Alter));
        let config =
            AuthorizerConfig { super_users: vec!["root".to_owned()], allows_without_acl: false };
        let error = Authorization::new(Some(&config)).unwrap_err();
        assert!(error.starts_with("super.users: "), "{error}");
    }
}
