//! ACLs: which principal is allowed or denied which operation on which resource, from which host.
//!
//! Codes 0 (UNKNOWN) and 1 (ANY) are not valid in an ACL: parsers reject them, and a [filter](AclFilter) uses `None`
//! where Kafka uses ANY. ACLs are evaluated by [`Authorizer`](crate::Authorizer).

mod filter;
mod subnet;
mod types;

use std::fmt;
use std::net::IpAddr;

use crate::Principal;

pub use filter::{AclFilter, PatternFilter};
pub use subnet::Subnet;
pub use types::{Operation, PatternType, Permission, ResourceType, UnknownName};

/// The name of the only resource of type [`ResourceType::Cluster`].
pub const CLUSTER_NAME: &str = "kafka-cluster";

/// Matches any host, and any resource name in a [literal](PatternType::Literal) pattern.
pub const WILDCARD: &str = "*";

/// An ACL binding: a resource pattern and an access control entry.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Acl {
    /// The resource type.
    pub resource_type: ResourceType,
    /// The resource name or name prefix.
    pub resource_name: String,
    /// Whether `resource_name` is a literal name or a prefix.
    pub pattern_type: PatternType,
    /// The principal the ACL applies to; `User:*` matches every principal.
    pub principal: Principal,
    /// The client address as formatted by [`host_name`], a [`Subnet`], or `*`.
    pub host: String,
    /// The operation that is allowed or denied.
    pub operation: Operation,
    /// Whether the operation is allowed or denied.
    pub permission: Permission,
}

impl Acl {
    /// Creates a literal ACL that allows `operation` from any host.
    pub fn allow(
        principal: Principal,
        operation: Operation,
        kind: ResourceType,
        name: &str,
    ) -> Self {
        Self {
            resource_type: kind,
            resource_name: name.to_owned(),
            pattern_type: PatternType::Literal,
            principal,
            host: WILDCARD.to_owned(),
            operation,
            permission: Permission::Allow,
        }
    }

    /// Whether the ACL applies to all resources of its type.
    pub fn is_for_all_names(&self) -> bool {
        self.pattern_type == PatternType::Literal && self.resource_name == WILDCARD
    }
}

/// Uses the format of Kafka's authorizer log.
impl fmt::Display for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            resource_type,
            resource_name,
            pattern_type,
            principal,
            host,
            operation,
            permission,
        } = self;
        write!(f, "StandardAcl(resourceType={resource_type}, resourceName={resource_name}, ")?;
        write!(f, "patternType={pattern_type}, principal={principal}, host={host}, ")?;
        write!(f, "operation={operation}, permissionType={permission})")
    }
}

impl fmt::Debug for Acl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Formats an address as Java does, which is the form ACLs use: `0:0:0:0:0:0:0:1` rather than `::1`.
///
/// The result is a new string, so compute it once per connection rather than per request.
pub fn host_name(address: IpAddr) -> String {
    match address.to_canonical() {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => address.segments().map(|segment| format!("{segment:x}")).join(":"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_formatted_as_in_java() {
        let formatted = |text: &str| host_name(text.parse().unwrap());
        assert_eq!(formatted("10.0.0.1"), "10.0.0.1");
        assert_eq!(formatted("::ffff:10.0.0.1"), "10.0.0.1");
        assert_eq!(formatted("::1"), "0:0:0:0:0:0:0:1");
        assert_eq!(formatted("2001:db8::a0"), "2001:db8:0:0:0:0:0:a0");
    }

    #[test]
    fn acl_display_matches_authorizer_log() {
        let acl = Acl::allow(Principal::user("a"), Operation::Read, ResourceType::Topic, "t");
        assert_eq!(
            acl.to_string(),
            "StandardAcl(resourceType=TOPIC, resourceName=t, patternType=LITERAL, principal=User:a, \
             host=*, operation=READ, permissionType=ALLOW)"
        );
    }
}
