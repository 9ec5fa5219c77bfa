//! The enums used in an ACL, with Kafka's codes and names.

use std::fmt;
use std::str::FromStr;

/// A code or name that is not valid in an ACL.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown {kind} `{value}`")]
pub struct UnknownName {
    /// The kind of value that was expected, such as `operation`.
    pub kind: &'static str,
    /// The unknown code or name.
    pub value: String,
}

/// The protocol code for ANY in a filter.
const ANY: i8 = 1;

/// Compares two names ignoring case and underscores, as Kafka's tools do.
fn names_match(a: &str, b: &str) -> bool {
    let normalized = |text| str::bytes(text).filter(|&b| b != b'_').map(|b| b.to_ascii_uppercase());
    normalized(a).eq(normalized(b))
}

macro_rules! names {
    (
        $(#[$doc:meta])* $type:ident, $kind:literal;
        $($(#[$about:meta])* $variant:ident = $code:literal, $upper:literal;)+
    ) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $type {
            $($(#[$about])* $variant,)+
        }

        impl $type {
            /// All variants, ordered by code.
            pub const ALL: &[Self] = &[$(Self::$variant,)+];

            /// The protocol code.
            pub const fn code(self) -> i8 {
                match self {
                    $(Self::$variant => $code,)+
                }
            }

            /// The upper-case name, as Kafka's tools print it in an ACL.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $upper,)+
                }
            }

            /// The CamelCase name, as used in Kafka's documentation.
            pub const fn title(self) -> &'static str {
                match self {
                    $(Self::$variant => stringify!($variant),)+
                }
            }

            /// Converts from the protocol code in an ACL.
            ///
            /// # Errors
            ///
            /// Fails if the code is unknown or valid only in a filter.
            pub fn from_code(code: i8) -> Result<Self, UnknownName> {
                let found = Self::ALL.iter().find(|one| one.code() == code);
                found.copied().ok_or_else(|| UnknownName { kind: $kind, value: code.to_string() })
            }

            /// Converts from the protocol code in a filter. Returns `None` for ANY.
            ///
            /// # Errors
            ///
            /// Fails if the code is unknown.
            pub fn from_filter_code(code: i8) -> Result<Option<Self>, UnknownName> {
                if code == ANY { Ok(None) } else { Self::from_code(code).map(Some) }
            }
        }

        impl fmt::Display for $type {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(self.name())
            }
        }

        impl FromStr for $type {
            type Err = UnknownName;

            fn from_str(text: &str) -> Result<Self, UnknownName> {
                let found = Self::ALL.iter().find(|one| names_match(one.name(), text));
                found.copied().ok_or_else(|| UnknownName { kind: $kind, value: text.to_owned() })
            }
        }
    };
}

names! {
    /// The type of resource that an ACL protects.
    ResourceType, "resource type";
    /// A topic, identified by name.
    Topic = 2, "TOPIC";
    /// A group, identified by group id.
    Group = 3, "GROUP";
    /// The cluster, whose name is [`CLUSTER_NAME`](crate::CLUSTER_NAME).
    Cluster = 4, "CLUSTER";
    /// A transactional id.
    TransactionalId = 5, "TRANSACTIONAL_ID";
    /// A delegation token, identified by token id.
    DelegationToken = 6, "DELEGATION_TOKEN";
    /// A user on whose behalf others create delegation tokens, such as `User:alice`.
    User = 7, "USER";
}

names! {
    /// How an ACL's resource name is matched.
    PatternType, "pattern type";
    /// Matches the exact name, or any name if it is `*`.
    Literal = 3, "LITERAL";
    /// Matches every name with this prefix.
    Prefixed = 4, "PREFIXED";
}

names! {
    /// An operation on a resource.
    Operation, "operation";
    /// All operations.
    All = 2, "ALL";
    /// Read records, or use a group's offsets.
    Read = 3, "READ";
    /// Write records.
    Write = 4, "WRITE";
    /// Create a resource.
    Create = 5, "CREATE";
    /// Delete a resource or its records.
    Delete = 6, "DELETE";
    /// Alter a resource, for example its partition count.
    Alter = 7, "ALTER";
    /// Describe a resource. Implied by `Read`, `Write`, `Delete` and `Alter`.
    Describe = 8, "DESCRIBE";
    /// Send inter-broker requests.
    ClusterAction = 9, "CLUSTER_ACTION";
    /// Describe a resource's configuration. Implied by `AlterConfigs`.
    DescribeConfigs = 10, "DESCRIBE_CONFIGS";
    /// Alter a resource's configuration.
    AlterConfigs = 11, "ALTER_CONFIGS";
    /// Produce idempotently. Also granted to a client that may write to any topic.
    IdempotentWrite = 12, "IDEMPOTENT_WRITE";
    /// Create delegation tokens for another user.
    CreateTokens = 13, "CREATE_TOKENS";
    /// Describe another user's delegation tokens.
    DescribeTokens = 14, "DESCRIBE_TOKENS";
    /// Prepare transactions that an external coordinator commits (KIP-939).
    TwoPhaseCommit = 15, "TWO_PHASE_COMMIT";
}

names! {
    /// Whether an ACL allows or denies access.
    Permission, "permission type";
    /// Denies access, overriding any ACL that allows it.
    Deny = 2, "DENY";
    /// Allows access.
    Allow = 3, "ALLOW";
}

impl Operation {
    /// Whether an ACL that allows this operation also allows `requested`.
    pub const fn allows(self, requested: Self) -> bool {
        match requested {
            Self::Describe => matches!(
                self,
                Self::All | Self::Describe | Self::Read | Self::Write | Self::Delete | Self::Alter
            ),
            Self::DescribeConfigs => {
                matches!(self, Self::All | Self::DescribeConfigs | Self::AlterConfigs)
            }
            _ => self.covers(requested),
        }
    }

    /// Whether this operation equals `requested` or is `All`. DENY ACLs are matched this way, because denying one
    /// operation does not deny any other.
    pub const fn covers(self, requested: Self) -> bool {
        matches!(self, Self::All) || self.code() == requested.code()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn codes_and_names_round_trip() {
        for &operation in Operation::ALL {
            assert_eq!(Operation::from_code(operation.code()).unwrap(), operation);
            assert_eq!(operation.name().parse::<Operation>().unwrap(), operation);
            assert_eq!(operation.title().parse::<Operation>().unwrap(), operation);
        }
        assert_eq!("transactionalid".parse(), Ok(ResourceType::TransactionalId));
        assert_eq!("Transactional_Id".parse(), Ok(ResourceType::TransactionalId));
        assert_eq!(PatternType::Prefixed.to_string(), "PREFIXED");
    }

    #[test]
    fn filter_codes_are_invalid_in_acls() {
        assert_eq!(ResourceType::from_filter_code(1), Ok(None));
        assert_eq!(ResourceType::from_filter_code(2), Ok(Some(ResourceType::Topic)));
        assert_eq!(
            ResourceType::from_code(1).unwrap_err().to_string(),
            "unknown resource type `1`"
        );
        assert!(Permission::from_filter_code(0).is_err());
        assert!(Operation::from_filter_code(16).is_err());
        assert!("reading".parse::<Operation>().is_err());
    }
}
