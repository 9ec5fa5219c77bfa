//! ACLs, and why they allow or deny an operation.

mod explain;

use ottla_auth::Acl;
use serde::Serialize;

pub use self::explain::{
    ALLOW_IF_NO_ACL, AccessQuery, AuthorizerState, Explanation, Reason, explain_access,
};

/// An ACL, with Kafka's upper-case names for its enumerated values.
#[derive(Debug, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct AclRow {
    /// Such as `User:alice`.
    pub principal: String,
    /// `ALLOW` or `DENY`.
    pub permission: &'static str,
    /// Such as `DESCRIBE_CONFIGS`.
    pub operation: &'static str,
    /// Such as `TOPIC`.
    pub resource_type: &'static str,
    /// `LITERAL` or `PREFIXED`.
    pub pattern_type: &'static str,
    /// The resource's name or prefix.
    pub resource: String,
    /// The client's IP address or subnet, or `*`.
    pub host: String,
}

impl From<&Acl> for AclRow {
    fn from(acl: &Acl) -> Self {
        Self {
            principal: acl.principal.to_string(),
            permission: acl.permission.name(),
            operation: acl.operation.name(),
            resource_type: acl.resource_type.name(),
            pattern_type: acl.pattern_type.name(),
            resource: acl.resource_name.clone(),
            host: acl.host.clone(),
        }
    }
}
