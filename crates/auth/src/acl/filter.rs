//! Filters that select the ACLs to describe or delete.

use super::{Acl, Operation, PatternType, Permission, ResourceType, UnknownName, WILDCARD};

/// How a filter matches resource patterns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum PatternFilter {
    /// Patterns of any type whose name equals the filter's name.
    #[default]
    Any,
    /// Patterns that apply to the named resource: its literal name, any prefix of it, and `*`.
    Match,
    /// Patterns of this type whose name equals the filter's name.
    Type(PatternType),
}

impl PatternFilter {
    /// Converts from the protocol code.
    ///
    /// # Errors
    ///
    /// Fails if the code is unknown.
    pub fn from_code(code: i8) -> Result<Self, UnknownName> {
        match code {
            1 => Ok(Self::Any),
            2 => Ok(Self::Match),
            _ => PatternType::from_code(code).map(Self::Type),
        }
    }

    /// The protocol code.
    pub const fn code(self) -> i8 {
        match self {
            Self::Any => 1,
            Self::Match => 2,
            Self::Type(pattern) => pattern.code(),
        }
    }

    /// Whether a filter with the optional resource name `name` matches an ACL's pattern.
    pub fn matches(self, name: Option<&str>, pattern_type: PatternType, pattern: &str) -> bool {
        match (self, name, pattern_type) {
            (Self::Type(expected), ..) if expected != pattern_type => false,
            (_, None, _) => true,
            (Self::Match, Some(name), PatternType::Literal) => {
                name == pattern || pattern == WILDCARD
            }
            (Self::Match, Some(name), PatternType::Prefixed) => name.starts_with(pattern),
            (Self::Any | Self::Type(_), Some(name), _) => name == pattern,
        }
    }
}

/// Selects ACLs. A field that is `None` matches any value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AclFilter {
    /// The resource type.
    pub resource_type: Option<ResourceType>,
    /// The resource name, compared according to `pattern`.
    pub resource_name: Option<String>,
    /// How the name is compared.
    pub pattern: PatternFilter,
    /// The principal, compared literally: `User:*` is not a wildcard in a filter.
    pub principal: Option<String>,
    /// The host, compared literally.
    pub host: Option<String>,
    /// The operation, compared literally: implied operations do not match.
    pub operation: Option<Operation>,
    /// The permission type.
    pub permission: Option<Permission>,
}

fn field_matches<T: PartialEq + ?Sized>(expected: Option<&T>, value: &T) -> bool {
    expected.is_none_or(|expected| expected == value)
}

impl AclFilter {
    /// The filter that matches only this ACL.
    pub fn exactly(acl: &Acl) -> Self {
        Self {
            resource_type: Some(acl.resource_type),
            resource_name: Some(acl.resource_name.clone()),
            pattern: PatternFilter::Type(acl.pattern_type),
            principal: Some(acl.principal.to_string()),
            host: Some(acl.host.clone()),
            operation: Some(acl.operation),
            permission: Some(acl.permission),
        }
    }

    /// Whether the filter matches `acl`.
    pub fn matches(&self, acl: &Acl) -> bool {
        field_matches(self.resource_type.as_ref(), &acl.resource_type)
            && self.pattern.matches(
                self.resource_name.as_deref(),
                acl.pattern_type,
                &acl.resource_name,
            )
            && field_matches(self.principal.as_deref(), acl.principal.as_str())
            && field_matches(self.host.as_deref(), &acl.host)
            && field_matches(self.operation.as_ref(), &acl.operation)
            && field_matches(self.permission.as_ref(), &acl.permission)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the sample ACLs, as `PatternType:name`, that match a filter with this resource name and pattern filter.
    fn matching_acls(name: Option<&str>, pattern: PatternFilter) -> Vec<String> {
        let acls = [
            (PatternType::Literal, "orders"),
            (PatternType::Literal, "*"),
            (PatternType::Prefixed, "or"),
            (PatternType::Prefixed, "orders"),
            (PatternType::Literal, "or"),
        ];
        let filter =
            AclFilter { resource_name: name.map(Into::into), pattern, ..AclFilter::default() };
        let acls = acls.into_iter().filter(|&(pattern_type, name)| {
            let mut acl =
                Acl::allow("User:a".parse().unwrap(), Operation::Read, ResourceType::Topic, name);
            acl.pattern_type = pattern_type;
            filter.matches(&acl)
        });
        acls.map(|(pattern, name)| format!("{}:{name}", pattern.title())).collect()
    }

    #[test]
    fn match_selects_applicable_patterns_and_other_filters_compare_names() {
        let all = ["Literal:orders", "Literal:*", "Prefixed:or", "Prefixed:orders", "Literal:or"];
        assert_eq!(matching_acls(None, PatternFilter::Any), all);
        assert_eq!(matching_acls(None, PatternFilter::Match), all);
        assert_eq!(matching_acls(Some("orders"), PatternFilter::Match), all[..4]);
        assert_eq!(
            matching_acls(Some("orders"), PatternFilter::Any),
            ["Literal:orders", "Prefixed:orders"]
        );
        let literal = PatternFilter::Type(PatternType::Literal);
        assert_eq!(matching_acls(Some("*"), literal), ["Literal:*"]);
        assert_eq!(matching_acls(Some("orders"), literal), ["Literal:orders"]);
        let prefixed = PatternFilter::Type(PatternType::Prefixed);
        assert_eq!(matching_acls(Some("or"), prefixed), ["Prefixed:or"]);
        assert_eq!(matching_acls(None, prefixed), ["Prefixed:or", "Prefixed:orders"]);
    }

    #[test]
    fn other_fields_are_compared_literally() {
        let acl = Acl::allow("User:*".parse().unwrap(), Operation::All, ResourceType::Topic, "t");
        let matches_with = |change: fn(&mut AclFilter)| {
            let mut filter = AclFilter::default();
            change(&mut filter);
            filter.matches(&acl)
        };
        assert!(matches_with(|_| ()));
        assert!(!matches_with(|f| f.principal = Some("User:a".into())));
        assert!(!matches_with(|f| f.host = Some("10.0.0.1".into())));
        assert!(!matches_with(|f| f.operation = Some(Operation::Read)));
        assert!(!matches_with(|f| f.permission = Some(Permission::Deny)));
        assert!(!matches_with(|f| f.resource_type = Some(ResourceType::Group)));
    }

    #[test]
    fn codes_match_kafka() {
        for code in 1..=4 {
            assert_eq!(PatternFilter::from_code(code).unwrap().code(), code);
        }
        assert!(PatternFilter::from_code(0).is_err());
    }
}
