//! Authorizes requests against the cluster's ACLs.
//!
//! Every decision uses the current ACLs, so a request that has waited never uses stale ones. Handlers authorize through
//! the methods of [`RequestContext`]; [`api_permissions`] lists the permissions that each API requires.

mod acls;
mod api_permissions;
mod audit;
#[cfg(test)]
pub(crate) mod testing;

use std::sync::Arc;

use ottla_auth::{
    Acl, Action, CLUSTER_NAME, Client, Decision, Operation, PatternType, Permission, Principal,
    ResourceType,
};
use ottla_config::AuthorizerConfig;
use ottla_metadata::ImageDelta;
use ottla_node_context::NodeContext;
use ottla_types::{ErrorCode, MonoTime, TopicId};

use crate::authentication::ClientIdentity;
use crate::request::RequestContext;
use acls::{AclState, AclStore};
use api_permissions::OnDenial;
pub use audit::AUDIT_LOGGER;
use audit::{AuditEntry, AuditLog};

/// The node's authorizer; everything is allowed if none is configured.
#[derive(Clone, Debug)]
pub(crate) struct Authorization(Option<Arc<AuthorizerState>>);

#[derive(Clone, Debug)]
struct AuthorizerState {
    acls: Arc<AclStore>,
    audit: Arc<AuditLog>,
}

impl Authorization {
    /// Creates the authorizer, which allows only super users until [`Self::complete_loading`] is called.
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
        Ok(Self(Some(Arc::new(AuthorizerState { acls: acls.into(), audit: Arc::default() }))))
    }

    /// The same authorizer with a reference count of its own, because every request clones it.
    pub(crate) fn for_connection(&self) -> Self {
        Self(self.0.as_deref().cloned().map(Arc::new))
    }

    /// Starts using the ACLs. Call this once the metadata includes all ACLs committed before the node started.
    pub(crate) fn complete_loading(&self) {
        self.0.iter().for_each(|state| state.acls.complete_loading());
    }

    /// Whether the ACLs are loaded. Until then, only super users are allowed.
    pub(crate) fn is_loaded(&self) -> bool {
        self.0.as_ref().is_none_or(|state| state.acls.is_loaded())
    }

    /// Completes when the ACLs are loaded.
    pub(crate) async fn wait_until_loaded(&self) {
        if let Some(state) = &self.0 {
            state.acls.wait_until_loaded().await;
        }
    }

    /// Whether an authorizer is configured.
    pub(crate) fn is_enabled(&self) -> bool {
        self.0.is_some()
    }

    /// Applies ACL changes, before the metadata image that contains them is published.
    pub(crate) fn apply(&self, delta: &ImageDelta) {
        let Some(state) = self.0.as_ref() else { return };
        if delta.acls.is_empty() {
            return;
        }

        let removed = delta.acls.iter().filter(|(_, change)| change.new.is_none());
        let added = delta.acls.iter().filter_map(|(id, change)| {
            let acl = change.new.as_ref()?;
            let parsed = parse_acl(acl);
            if parsed.is_none() {
                // Logged as an error because the ignored ACL might be a DENY rule.
                tracing::error!(%id, ?acl, "ignoring an ACL with an unknown code or a malformed principal");
            }
            Some((*id, parsed?))
        });

        state.acls.apply_changes(removed.map(|(id, _)| *id), added);
    }

    /// A client's permissions for one request.
    pub(crate) fn permissions(
        &self,
        identity: Arc<ClientIdentity>,
        api: &'static str,
        now: MonoTime,
    ) -> Permissions {
        Permissions { identity, state: self.0.clone(), api, now }
    }
}

/// Converts an ACL from the metadata; `None` if it has an unknown code or a malformed principal.
pub(crate) fn parse_acl(acl: &ottla_metadata::Acl) -> Option<Acl> {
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
pub(crate) struct Permissions {
    pub(crate) identity: Arc<ClientIdentity>,
    state: Option<Arc<AuthorizerState>>,
    api: &'static str,
    now: MonoTime,
}

impl Permissions {
    /// Whether the client may perform the operation. A denial is written to the audit log.
    pub(crate) fn allows(&self, operation: Operation, kind: ResourceType, name: &str) -> bool {
        self.decide(operation, kind, name, true)
    }

    /// Like [`Self::allows`], but a denial is not logged. Used to filter responses.
    pub(crate) fn allows_silently(
        &self,
        operation: Operation,
        kind: ResourceType,
        name: &str,
    ) -> bool {
        self.decide(operation, kind, name, false)
    }

    /// For a resource with two names: whether the decision for `name` takes precedence over that for `other`. A DENY ACL
    /// wins, then an ALLOW ACL; `allow.everyone.if.no.acl.found` applies only if neither name has an ACL.
    pub(crate) fn overrules(
        &self,
        operation: Operation,
        kind: ResourceType,
        name: &str,
        other: &str,
    ) -> bool {
        let Some(state) = &self.state else { return false };
        let acls = state.acls.current();
        let AclState::Loaded(acls) = &**acls else { return false };

        let precedence = |name| match acls
            .authorize(self.client(), Action { operation, resource_type: kind, name })
        {
            Decision::AllowedByDefault => 0,
            Decision::DeniedByDefault => 1,
            Decision::Allowed(_) | Decision::SuperUser => 2,
            Decision::Denied(_) => 3,
        };
        precedence(name) > precedence(other)
    }

    /// Whether an authorizer is configured; without one, every client may do everything.
    pub(crate) fn has_authorizer(&self) -> bool {
        self.state.is_some()
    }

    /// Whether the client may perform the operation on the cluster.
    pub(crate) fn allows_on_cluster(&self, operation: Operation) -> bool {
        self.allows(operation, ResourceType::Cluster, CLUSTER_NAME)
    }

    /// Whether the client may perform the operation on at least one resource of this type.
    pub(crate) fn allows_on_any(&self, operation: Operation, kind: ResourceType) -> bool {
        let Some(state) = &self.state else { return true };
        match &**state.acls.current() {
            AclState::Loading(super_users) => super_users.contains(&self.identity.principal),
            AclState::Loaded(acls) => {
                acls.authorize_by_resource_type(self.client(), operation, kind).is_allowed()
            }
        }
    }

    /// Whether the client is denied everything for now, because the ACLs are not loaded.
    pub(crate) fn is_waiting_for_acls(&self) -> bool {
        self.state.as_ref().is_some_and(|state| {
            matches!(&**state.acls.current(), AclState::Loading(users) if !users.contains(&self.identity.principal))
        })
    }

    /// The client's authorized operations on a resource, as a bit field indexed by operation code (KIP-430).
    pub(crate) fn authorized_operations(&self, kind: ResourceType, name: &str) -> i32 {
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

        let allowed =
            possible.iter().filter(|operation| self.allows_silently(**operation, kind, name));
        allowed.fold(0, |bits, operation| bits | 1 << operation.code())
    }

    fn client(&self) -> Client<'_> {
        Client { principal: &self.identity.principal, host: &self.identity.host }
    }

    fn decide(
        &self,
        operation: Operation,
        kind: ResourceType,
        name: &str,
        log_denial: bool,
    ) -> bool {
        let Some(state) = &self.state else { return true };
        let action = Action { operation, resource_type: kind, name };
        let acls = state.acls.current();
        let decision = match &**acls {
            AclState::Loaded(acls) => Some(acls.authorize(self.client(), action)),
            AclState::Loading(users) => {
                users.contains(&self.identity.principal).then_some(Decision::SuperUser)
            }
        };
        let is_allowed = decision.is_some_and(Decision::is_allowed);
        let rule: &dyn std::fmt::Display = match &decision {
            Some(decision) => decision,
            None => &"AuthorizerNotReady",
        };
        state
            .audit
            .log_decision(&AuditEntry { permissions: self, action, is_allowed, rule }, log_denial);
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
    pub(crate) fn check_topic_by_id_or_name(
        &self,
        node: &NodeContext,
        id: Option<TopicId>,
        name: &str,
    ) -> Result<(), ErrorCode> {
        if !self.permissions.has_authorizer() {
            return Ok(());
        }
        let Some(id) = id else { return self.check_topic(name) };
        // Reject an id that is not in the published image, even though the topic's partitions may already be open: the
        // ACLs cannot be checked without the topic name.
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
    pub(crate) fn may_describe_topic(&self, name: &str) -> bool {
        self.permissions.allows_silently(Operation::Describe, ResourceType::Topic, name)
    }

    /// Whether the client may create a topic, including through auto-creation.
    pub(crate) fn may_create(&self, topic: &str) -> bool {
        self.permissions.allows_silently(Operation::Create, ResourceType::Cluster, CLUSTER_NAME)
            || self.permissions.allows(Operation::Create, ResourceType::Topic, topic)
    }

    /// The client's authorized operations on a topic, as a bit field.
    pub(crate) fn topic_operations(&self, name: &str) -> i32 {
        self.permissions.authorized_operations(ResourceType::Topic, name)
    }

    /// The client's authorized operations on a group, as a bit field.
    pub(crate) fn group_operations(&self, id: &str) -> i32 {
        self.permissions.authorized_operations(ResourceType::Group, id)
    }

    /// The client's authorized operations on the cluster, as a bit field; 0 if it may not describe the cluster.
    pub(crate) fn cluster_operations(&self) -> i32 {
        match self.check_cluster() {
            Ok(()) => self.permissions.authorized_operations(ResourceType::Cluster, CLUSTER_NAME),
            Err(_) => 0,
        }
    }

    fn check(&self, kind: ResourceType, name: &str) -> Result<(), ErrorCode> {
        if !self.permissions.has_authorizer() {
            return Ok(());
        }
        let requirements =
            api_permissions::required_permissions(self.api).unwrap_or_default().iter();
        for requirement in requirements.filter(|requirement| requirement.kind == kind) {
            let is_logged =
                matches!(requirement.on_denial, OnDenial::FailRequest | OnDenial::FailItem);
            if self.permissions.decide(requirement.operation, kind, name, is_logged) {
                return Ok(());
            }
            if requirement.on_denial != OnDenial::TryNext {
                break;
            }
        }
        Err(api_permissions::error_code(kind))
    }
}

#[cfg(test)]
mod tests {
    use ottla_metadata::{Acl as Stored, Changed};
    use ottla_protocol::ApiKey;
    use ottla_types::Uuid;

    use super::*;

    fn stored_acl(operation: Operation, topic: &str) -> Arc<Stored> {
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

    fn permissions_of_ada(authorization: &Authorization) -> Permissions {
        let (principal, host) = (Principal::user("ada"), "10.0.0.1".to_owned());
        let identity = Arc::new(ClientIdentity { principal, by_token: false, host });
        authorization.permissions(identity, "Produce", MonoTime::ZERO)
    }

    #[test]
    fn permissions_follow_the_latest_acls() {
        let config = AuthorizerConfig {
            super_users: vec!["User:root".to_owned()],
            allows_without_acl: false,
        };
        let authorization = Authorization::new(Some(&config)).unwrap();
        authorization.complete_loading();
        let may_write = |permissions: &Permissions| {
            permissions.allows(Operation::Write, ResourceType::Topic, "t")
        };
        let before = permissions_of_ada(&authorization);
        assert!(!may_write(&before));
        let change = |old, new| ImageDelta {
            acls: vec![(Uuid::ONE, Changed { old, new })],
            ..Default::default()
        };
        let acl = stored_acl(Operation::Write, "t");
        authorization.apply(&change(None, Some(acl.clone())));
        let after = permissions_of_ada(&authorization);
        assert!(
            may_write(&after) && may_write(&before),
            "a request that has waited sees the change"
        );
        assert!(after.allows_on_any(Operation::Write, ResourceType::Topic));
        let bits = after.authorized_operations(ResourceType::Topic, "t");
        assert_eq!(bits, 1 << Operation::Write.code() | 1 << Operation::Describe.code());
        authorization.apply(&change(Some(acl), None));
        assert!(!may_write(&permissions_of_ada(&authorization)));
    }

    #[test]
    fn only_super_users_are_allowed_until_the_acls_are_loaded() {
        for (super_user, is_allowed) in [("User:root", false), ("User:ada", true)] {
            let super_users = vec![super_user.to_owned()];
            let config = AuthorizerConfig { super_users, allows_without_acl: true };
            let authorization = Authorization::new(Some(&config)).unwrap();
            let change = Changed { old: None, new: Some(stored_acl(Operation::Write, "t")) };
            authorization
                .apply(&ImageDelta { acls: vec![(Uuid::ONE, change)], ..Default::default() });
            let permissions = permissions_of_ada(&authorization);
            let decisions = || {
                [
                    permissions.allows(Operation::Write, ResourceType::Topic, "t"),
                    permissions.allows_on_cluster(Operation::Describe),
                    permissions.allows_on_any(Operation::Write, ResourceType::Topic),
                    !permissions.is_waiting_for_acls(),
                ]
            };
            assert_eq!(decisions(), [is_allowed; 4]);
            authorization.complete_loading();
            assert_eq!(decisions(), [true; 4]);
        }
    }

    #[test]
    fn checks_use_the_permissions_that_the_api_requires() {
        let (cluster, topic) = (ResourceType::Cluster, ResourceType::Topic);
        let with_acl = |api, operation, kind, name| {
            testing::request_context(api, 0, Some(&[(operation, kind, name)]))
        };
        let produce = with_acl(ApiKey::Produce, Operation::Write, topic, "t");
        assert_eq!(produce.check_topic("t"), Ok(()));
        assert_eq!(produce.check_topic("u"), Err(ErrorCode::TopicAuthorizationFailed));
        // Either permission is sufficient.
        for operation in [Operation::Alter, Operation::ClusterAction] {
            let markers = with_acl(ApiKey::WriteTxnMarkers, operation, cluster, CLUSTER_NAME);
            assert_eq!(markers.check_cluster(), Ok(()));
        }
        let markers = with_acl(ApiKey::WriteTxnMarkers, Operation::Create, cluster, CLUSTER_NAME);
        assert_eq!(markers.check_cluster(), Err(ErrorCode::ClusterAuthorizationFailed));
        // A resource type that is missing from the API's row is denied, unless there is no authorizer.
        assert!(markers.check_group("g").is_err());
        let no_authorizer = testing::request_context(ApiKey::WriteTxnMarkers, 0, None);
        assert_eq!(
            (no_authorizer.check_group("g"), no_authorizer.cluster_operations()),
            (Ok(()), 0x1fa0)
        );
        assert_eq!(
            (no_authorizer.topic_operations("t"), no_authorizer.group_operations("g")),
            (0x0df8, 0x0d48)
        );
    }

    #[test]
    fn topic_creation_needs_create_on_the_cluster_or_the_topic() {
        let (cluster, topic) = (ResourceType::Cluster, ResourceType::Topic);
        let with_acl = |kind, name| {
            let with_acl = [(Operation::Create, kind, name)];
            let ctx = testing::request_context(ApiKey::Metadata, 9, Some(&with_acl));
            (ctx.may_create("t"), ctx.may_create("u"))
        };
        assert_eq!(with_acl(cluster, CLUSTER_NAME), (true, true));
        assert_eq!(with_acl(topic, "t"), (true, false));
    }

    #[test]
    fn without_an_authorizer_everything_is_allowed() {
        let permissions = permissions_of_ada(&Authorization::new(None).unwrap());
        assert!(permissions.allows_on_cluster(Operation::Alter));
        let config =
            AuthorizerConfig { super_users: vec!["root".to_owned()], allows_without_acl: false };
        let error = Authorization::new(Some(&config)).unwrap_err();
        assert!(error.starts_with("super.users: "), "{error}");
    }
}
