//! Explains whether a user is authorized for an operation, by which rule, and how to allow it.
//!
//! Runs the brokers' authorizer (`ottla_auth::Authorizer`) locally on their ACLs and on the broker configs that the
//! caller is allowed to read.

use ottla_auth::{
    Acl, AclFilter, Action, Authorizer, CLUSTER_NAME, Client, Decision, Operation, PatternFilter,
    PatternType, Permission, Principal, ResourceType, WILDCARD,
};
use ottla_client::{Admin, ClientError, ConfigResource, ResourceType as ConfigType};
use ottla_types::{ErrorCode, Uuid};
use serde::Serialize;

use super::AclRow;
use crate::Failure;
use crate::text::shell_quote;

const SUPER_USERS: &str = "super.users";
/// The broker config that allows access to a resource without ACLs.
pub const ALLOW_IF_NO_ACL: &str = "allow.everyone.if.no.acl.found";

/// The operation to authorize: who performs it, on which resource, and from which host.
#[derive(Debug)]
pub struct AccessQuery {
    /// The user.
    pub principal: Principal,
    /// What the user wants to do.
    pub operation: Operation,
    /// The resource's type.
    pub resource_type: ResourceType,
    /// The resource's name.
    pub name: String,
    /// The client's IP address, or `*` to ignore host-specific ACLs.
    pub host: String,
}

/// The ACLs and authorizer configs fetched from the brokers.
#[derive(Debug, Default)]
pub struct AuthorizerState {
    /// At least those that may affect the decision.
    pub acls: Vec<Acl>,
    /// `None` if the caller is not allowed to read this config.
    pub super_users: Option<Vec<Principal>>,
    /// `None` if the caller is not allowed to read this config.
    pub allows_without_acl: Option<bool>,
}

/// The decision on an [`AccessQuery`].
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Explanation {
    /// Such as `User:alice`.
    pub principal: String,
    /// As on the command line, such as `describe-configs`.
    pub operation: String,
    /// Such as `TOPIC`.
    pub resource_type: &'static str,
    /// The resource's name.
    pub resource: String,
    /// The client's IP address, or `*`.
    pub host: String,
    /// Whether the operation is authorized.
    pub allowed: bool,
    /// The kind of rule that determined the result.
    pub reason: Reason,
    /// The deciding ACLs: one that allows the access, or all that deny it.
    pub acls: Vec<AclRow>,
    /// Commands that would allow the access.
    pub commands: Vec<String>,
    /// Notes about configs and ACLs that the decision ignored.
    pub notes: Vec<String>,
}

/// The kinds of rule that decide on an access. Scripts rely on the serialized names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Reason {
    /// The brokers have no authorizer, and allow everything.
    #[serde(rename = "no authorizer")]
    NoAuthorizer,
    /// The user is in `super.users`.
    #[serde(rename = "super user")]
    SuperUser,
    /// An ALLOW ACL matches, and no DENY ACL.
    #[serde(rename = "allowed by ACL")]
    AllowedByAcl,
    /// A DENY ACL matches.
    #[serde(rename = "denied by ACL")]
    DeniedByAcl,
    /// The resource has no ACLs, and [`ALLOW_IF_NO_ACL`] is true.
    #[serde(rename = "no ACL is for it")]
    AllowedByDefault,
    /// No ACL allows the access.
    #[serde(rename = "no ACL allows it")]
    DeniedByDefault,
}

/// Fetches the cluster's ACLs and authorizer configs, and explains the decision on `query`.
pub async fn explain_access(admin: &Admin, query: &AccessQuery) -> Result<Explanation, Failure> {
    let acls = match fetch_relevant_acls(admin, query).await {
        Ok(acls) => acls,
        Err(error) if error.code() == Some(ErrorCode::SecurityDisabled) => {
            return Ok(query.new_explanation(Reason::NoAuthorizer));
        }
        Err(error) => return Err(error.into()),
    };

    let configs = fetch_authorizer_configs(admin).await?;
    Ok(query.explain(AuthorizerState { acls, ..configs }))
}

/// Fetches the ACLs that may affect the decision.
async fn fetch_relevant_acls(admin: &Admin, query: &AccessQuery) -> Result<Vec<Acl>, ClientError> {
    let mut found = Vec::new();
    for (resource_type, name) in query.resources() {
        let filter = AclFilter {
            resource_type: Some(resource_type),
            resource_name: name.map(str::to_owned),
            pattern: if name.is_some() { PatternFilter::Match } else { PatternFilter::Any },
            ..AclFilter::default()
        };
        found.extend(admin.describe_acls(&filter).await?);
    }
    Ok(found)
}

/// Fetches a broker's `super.users` and `allow.everyone.if.no.acl.found`; each is `None` if it cannot be read.
async fn fetch_authorizer_configs(admin: &Admin) -> Result<AuthorizerState, Failure> {
    let metadata = admin.client().metadata(Some(&[]), false).await?;
    let Some(broker) = metadata.brokers.first() else { return Ok(AuthorizerState::default()) };

    let broker = ConfigResource::new(ConfigType::Broker, broker.id.to_string());
    let keys = [SUPER_USERS, ALLOW_IF_NO_ACL];
    let configs = match admin.describe_configs(&broker, Some(&keys), false).await {
        Ok(configs) => configs,
        Err(error) if error.code().is_some() => return Ok(AuthorizerState::default()),
        Err(error) => return Err(error.into()),
    };

    // An unset key is absent; a hidden key is present without a value.
    let value = |key: &str| match configs.iter().find(|config| config.name == key) {
        None => Some(String::new()),
        Some(config) => config.value.clone(),
    };
    let super_users = value(SUPER_USERS).and_then(|text| Principal::parse_list(&text).ok());
    let allows_without_acl =
        value(ALLOW_IF_NO_ACL).map(|text| text.trim().eq_ignore_ascii_case("true"));
    Ok(AuthorizerState { acls: Vec::new(), super_users, allows_without_acl })
}

impl AccessQuery {
    fn client(&self) -> Client<'_> {
        Client { principal: &self.principal, host: &self.host }
    }

    fn action(&self) -> Action<'_> {
        let Self { operation, resource_type, name, .. } = self;
        Action { operation: *operation, resource_type: *resource_type, name }
    }

    /// The resources whose ACLs apply; a name of `None` means all resources of that type.
    fn resources(&self) -> Vec<(ResourceType, Option<&str>)> {
        let resource = (self.resource_type, Some(self.name.as_str()));
        match (self.operation, self.resource_type) {
            (Operation::Create, ResourceType::Topic) => {
                vec![resource, (ResourceType::Cluster, Some(CLUSTER_NAME))]
            }
            (Operation::IdempotentWrite, _) => vec![resource, (ResourceType::Topic, None)],
            _ => vec![resource],
        }
    }

    /// Authorizes the query as a broker does, including two implied permissions: Create on the cluster allows creating
    /// any topic, and Write on at least one topic allows IdempotentWrite.
    fn decide<'a>(&self, authorizer: &'a Authorizer) -> Decision<'a> {
        let direct = authorizer.authorize(self.client(), self.action());
        if direct.is_allowed() {
            return direct;
        }

        let implied = match (self.operation, self.resource_type) {
            (operation @ Operation::Create, ResourceType::Topic) => {
                let resource_type = ResourceType::Cluster;
                let action = Action { operation, resource_type, name: CLUSTER_NAME };
                authorizer.authorize(self.client(), action)
            }
            (Operation::IdempotentWrite, _) => {
                let write = Operation::Write;
                let topic = ResourceType::Topic;
                authorizer.authorize_by_resource_type(self.client(), write, topic)
            }
            _ => direct,
        };
        if implied.is_allowed() { implied } else { direct }
    }

    /// Explains the decision that a broker with this state would make.
    pub fn explain(&self, state: AuthorizerState) -> Explanation {
        let hidden_configs_note = state.hidden_configs_note();
        let has_host_acls = self.ignores_host_acls(&state.acls);
        let authorizer = state.into_authorizer();

        let decision = self.decide(&authorizer);
        let reason = match decision {
            Decision::SuperUser => Reason::SuperUser,
            Decision::Allowed(_) => Reason::AllowedByAcl,
            Decision::Denied(_) => Reason::DeniedByAcl,
            Decision::AllowedByDefault => Reason::AllowedByDefault,
            Decision::DeniedByDefault => Reason::DeniedByDefault,
        };

        let mut explanation = self.new_explanation(reason);
        if let Decision::Allowed(acl) = decision {
            explanation.acls.push(AclRow::from(acl));
        }

        if !decision.is_allowed() {
            let obstacles = authorizer.denial_reasons(self.client(), self.action());
            explanation.acls.extend(obstacles.denials.iter().map(|acl| AclRow::from(*acl)));
            let revoked =
                obstacles.denials.into_iter().map(|acl| format_acl_command("revoke", acl));
            let granted = obstacles.missing.iter().map(|acl| format_acl_command("grant", acl));
            explanation.commands = revoked.chain(granted).collect();
            explanation.notes.extend(hidden_configs_note);
        }

        if has_host_acls {
            let note = "Host-specific ACLs were ignored; use --host ADDRESS to include them.";
            explanation.notes.push(note.to_owned());
        }

        explanation
    }

    fn new_explanation(&self, reason: Reason) -> Explanation {
        Explanation {
            principal: self.principal.to_string(),
            operation: operation_name(self.operation),
            resource_type: self.resource_type.name(),
            resource: self.name.clone(),
            host: self.host.clone(),
            allowed: reason.is_allowed(),
            reason,
            acls: Vec::new(),
            commands: Vec::new(),
            notes: Vec::new(),
        }
    }

    /// Whether this user has host-specific ACLs that are ignored because no host was specified.
    fn ignores_host_acls(&self, acls: &[Acl]) -> bool {
        let applies_to_user =
            |acl: &&Acl| acl.principal == self.principal || acl.principal.is_everyone();
        self.host == WILDCARD && acls.iter().filter(applies_to_user).any(|acl| acl.host != WILDCARD)
    }
}

impl Reason {
    fn is_allowed(self) -> bool {
        match self {
            Self::NoAuthorizer | Self::SuperUser | Self::AllowedByAcl | Self::AllowedByDefault => {
                true
            }
            Self::DeniedByAcl | Self::DeniedByDefault => false,
        }
    }
}

impl AuthorizerState {
    /// A note that lists the configs that the caller may not read, if there are any.
    fn hidden_configs_note(&self) -> Option<String> {
        let mut hidden = Vec::new();
        if self.super_users.is_none() {
            hidden.push(SUPER_USERS);
        }
        if self.allows_without_acl.is_none() {
            hidden.push(ALLOW_IF_NO_ACL);
        }
        if hidden.is_empty() {
            return None;
        }

        Some(format!(
            "Access may still be allowed by {}, which you cannot read from the brokers; check their \
             server.properties. On Ottla, reading these configs requires describe-configs on the cluster.",
            hidden.join(" or ")
        ))
    }

    fn into_authorizer(self) -> Authorizer {
        let super_users = self.super_users.unwrap_or_default();
        let mut authorizer =
            Authorizer::new(super_users, self.allows_without_acl.unwrap_or_default());

        let numbered = (1..).zip(self.acls).map(|(id, acl)| (Uuid::from_parts(0, id), acl));
        authorizer.apply_changes([], numbered);
        authorizer
    }
}

/// The command-line name of an operation, such as `describe-configs`.
fn operation_name(operation: Operation) -> String {
    operation.name().to_lowercase().replace('_', "-")
}

/// The command line that grants or revokes an ACL.
fn format_acl_command(verb: &str, acl: &Acl) -> String {
    let kind = acl.principal.kind();
    let name = acl.principal.name();
    let is_plain = kind == Principal::USER_TYPE && !name.contains(':') && !name.starts_with('-');
    let user = shell_quote(if is_plain { name } else { acl.principal.as_str() });
    let resource = match acl.resource_type {
        ResourceType::Cluster => "--cluster".to_owned(),
        other => {
            let option = other.name().to_lowercase().replace('_', "-");
            // A name that starts with `-` would be parsed as an option.
            let separator = if acl.resource_name.starts_with('-') { '=' } else { ' ' };
            format!("--{option}{separator}{}", shell_quote(&acl.resource_name))
        }
    };

    let mut line = format!("ottla acl {verb} {user} {} {resource}", operation_name(acl.operation));
    if acl.pattern_type == PatternType::Prefixed {
        line.push_str(" --prefixed");
    }
    if acl.host != WILDCARD {
        line.push_str(&format!(" --host {}", shell_quote(&acl.host)));
    }
    if acl.permission == Permission::Deny {
        line.push_str(" --deny");
    }
    line
}
