//! ACLs as stored in the metadata, and filters that match them. The `auth` crate defines their semantics.
//!
//! The codes are those in Kafka's records and requests. They stay numeric here, because the image must also preserve
//! ACLs that a later version has written.

use ottla_auth::{PatternFilter, PatternType};
use ottla_types::Uuid;

use super::codes::{ANY, MATCH};
use crate::generated::AccessControlEntryRecord;

/// An access control entry.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Acl {
    /// Code of the resource type: 2 topic, 3 group, 4 cluster, 5 transactional id, 6 delegation token, 7 user.
    pub resource_type: i8,
    /// Resource name, or name prefix.
    pub resource_name: String,
    /// Code of the pattern type: 3 literal, 4 prefixed.
    pub pattern_type: i8,
    /// Principal, such as `User:alice`.
    pub principal: String,
    /// Host of the client; `*` for any.
    pub host: String,
    /// Code of the operation, such as 3 for READ.
    pub operation: i8,
    /// Code of the permission type: 2 DENY, 3 ALLOW.
    pub permission_type: i8,
}

impl Acl {
    pub(super) fn from_record(record: &AccessControlEntryRecord) -> Self {
        Self {
            resource_type: record.resource_type,
            resource_name: record.resource_name.to_string(),
            pattern_type: record.pattern_type,
            principal: record.principal.to_string(),
            host: record.host.to_string(),
            operation: record.operation,
            permission_type: record.permission_type,
        }
    }

    pub(crate) fn to_record(&self, id: Uuid) -> AccessControlEntryRecord {
        AccessControlEntryRecord {
            id,
            resource_type: self.resource_type,
            resource_name: self.resource_name.as_str().into(),
            pattern_type: self.pattern_type,
            principal: self.principal.as_str().into(),
            host: self.host.as_str().into(),
            operation: self.operation,
            permission_type: self.permission_type,
        }
    }
}

/// An ACL filter, as in DescribeAcls and DeleteAcls. Code 1 matches any value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AclFilter {
    /// Code of the resource type.
    pub resource_type: i8,
    /// Name of the resource; `None` for any.
    pub resource_name: Option<String>,
    /// Code of the pattern type; 2 (MATCH) selects every literal, wildcard or prefixed pattern that covers the name.
    pub pattern_type: i8,
    /// Principal; `None` for any.
    pub principal: Option<String>,
    /// Host; `None` for any.
    pub host: Option<String>,
    /// Code of the operation.
    pub operation: i8,
    /// Code of the permission type.
    pub permission_type: i8,
}

impl AclFilter {
    /// A filter that matches every ACL.
    pub const ALL: Self = Self {
        resource_type: ANY,
        resource_name: None,
        pattern_type: ANY,
        principal: None,
        host: None,
        operation: ANY,
        permission_type: ANY,
    };

    /// Whether the filter matches this ACL.
    pub fn matches(&self, acl: &Acl) -> bool {
        let code = |filter: i8, code: i8| filter == ANY || filter == code;
        let text =
            |filter: &Option<String>, text: &str| filter.as_deref().is_none_or(|w| w == text);
        code(self.resource_type, acl.resource_type)
            && self.matches_name(acl)
            && text(&self.principal, &acl.principal)
            && text(&self.host, &acl.host)
            && code(self.operation, acl.operation)
            && code(self.permission_type, acl.permission_type)
    }

    /// The resource name, if the filter matches only ACLs with that name and one resource type.
    pub(super) fn exact_resource_name(&self) -> Option<&str> {
        let is_exact = self.resource_type != ANY && self.pattern_type != MATCH;
        if is_exact { self.resource_name.as_deref() } else { None }
    }

    fn matches_name(&self, acl: &Acl) -> bool {
        let name = self.resource_name.as_deref();
        match (
            PatternFilter::from_code(self.pattern_type),
            PatternType::from_code(acl.pattern_type),
        ) {
            (Ok(filter), Ok(pattern_type)) => {
                filter.matches(name, pattern_type, &acl.resource_name)
            }
            // An unknown pattern type, from a later version, only matches by exact name.
            _ => {
                [ANY, MATCH, acl.pattern_type].contains(&self.pattern_type)
                    && name.is_none_or(|name| name == acl.resource_name)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::codes::{LITERAL, PREFIXED};
    use super::*;

    fn acl(pattern_type: i8, name: &str) -> Acl {
        Acl {
            resource_type: 2,
            resource_name: name.to_owned(),
            pattern_type,
            principal: "User:ada".to_owned(),
            host: "*".to_owned(),
            operation: 3,
            permission_type: 3,
        }
    }

    /// The table from KIP-290: which patterns a filter for `orders` matches.
    #[test]
    fn names_match_by_pattern() {
        let rows = [
            (LITERAL, "orders", [true, true, true, false]),
            (LITERAL, "*", [false, true, false, false]),
            (PREFIXED, "ord", [false, true, false, false]),
            (PREFIXED, "orders", [true, true, false, true]),
            (PREFIXED, "orders-", [false, false, false, false]),
        ];
        for (pattern, name, expected) in rows {
            let found = [ANY, MATCH, LITERAL, PREFIXED].map(|pattern_type| {
                let resource_name = Some("orders".to_owned());
                let filter = AclFilter { pattern_type, resource_name, ..AclFilter::ALL };
                filter.matches(&acl(pattern, name))
            });
            assert_eq!(found, expected, "{pattern} {name}");
        }
    }

    #[test]
    fn every_filter_field_must_match() {
        let acl = acl(LITERAL, "orders");
        let other = || Some("other".to_owned());
        for filter in [
            AclFilter { resource_type: 3, ..AclFilter::ALL },
            AclFilter { resource_name: other(), ..AclFilter::ALL },
            AclFilter { pattern_type: PREFIXED, ..AclFilter::ALL },
            AclFilter { principal: other(), ..AclFilter::ALL },
            AclFilter { host: other(), ..AclFilter::ALL },
            AclFilter { operation: 4, ..AclFilter::ALL },
            AclFilter { permission_type: 2, ..AclFilter::ALL },
        ] {
            assert!(!filter.matches(&acl), "{filter:?}");
        }
        assert!(AclFilter::ALL.matches(&acl));
    }
}
