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
            (Self::Type(wanted), ..) if wanted != pattern_type => false,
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

/// Whether a filter field matches `value`.
fn takes<T: PartialEq + ?Sized>(wanted: Option<&T>, value: &T) -> bool {
    wanted.is_none_or(|wanted| wanted == value)
}

impl AclFilter {
    /// Whether the filter matches `acl`.
    pub fn matches(&self, acl: &Acl) -> bool {
        takes(self.resource_type.as_ref(), &acl.resource_type)
            && self.pattern.matches(
                self.resource_name.as_deref(),
                acl.pattern_type,
                &acl.resource_name,
            )
            && takes(self.principal.as_deref(), acl.principal.as_str())
            && takes(self.host.as_deref(), &acl.host)
            && takes(self.operation.as_ref(), &acl.operation)
            && takes(self.permission.as_ref(), &acl.permission)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The sample topic ACLs that match a filter with this name and pattern.
    fn taken(name: Option<&str>, pattern: PatternFilter) -> Vec<String> {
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
    fn match_finds_what_is_for_a_resource_and_the_others_compare_names() {
        let all = ["Literal:orders", "Literal:*", "Prefixed:or", "Prefixed:orders", "Literal:or"];
        assert_eq!(taken(None, PatternFilter::Any), all);
        assert_eq!(taken(None, PatternFilter::Match), all);
        assert_eq!(taken(Some("orders"), PatternFilter::Match), all[..4]);
        assert_eq!(
            taken(Some("orders"), PatternFilter::Any),
            ["Literal:orders", "Prefixed:orders"]
        );
        let literal = PatternFilter::Type(PatternType::Literal);
        assert_eq!(taken(Some("*"), literal), ["Literal:*"]);
        assert_eq!(taken(Some("orders"), literal), ["Literal:orders"]);
        let prefixed = PatternFilter::Type(PatternType::Prefixed);
        assert_eq!(taken(Some("or"), prefixed), ["Prefixed:or"]);
        assert_eq!(taken(None, prefixed), ["Prefixed:or", "Prefixed:orders"]);
    }

    #[test]
    fn the_rest_is_compared_as_it_is_written() {
        let acl = Acl::allow("User:*".parse().unwrap(), Operation::All, ResourceType::Topic, "t");
        let with = |change: fn(&mut AclFilter)| {
            let mut filter = AclFilter::default();
            change(&mut filter);
            filter.matches(&acl)
        };
        assert!(with(|_| ()));
        assert!(!with(|f| f.principal = Some("User:a".into())));
        assert!(!with(|f| f.host = Some("10.0.0.1".into())));
        assert!(!with(|f| f.operation = Some(Operation::Read)));
        assert!(!with(|f| f.permission = Some(Permission::Deny)));
        assert!(!with(|f| f.resource_type = Some(ResourceType::Group)));
    }

    #[test]
    fn codes_are_those_of_kafka() {
        for code in 1..=4 {
            assert_eq!(PatternFilter::from_code(code).unwrap().code(), code);
        }
        assert!(PatternFilter::from_code(0).is_err());
    }
}
